"""The options of `./maelstrom test`, with Maelstrom's names and defaults."""

from __future__ import annotations

import argparse
import json
import os
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import Any

from . import arguments
from .arguments import Parser, amount, count, models, names, node_names, number, probability
from .nemesis import FAULTS, JEPSEN_KINDS, KILL_TARGETS, PARTITION_KINDS, SIMULATION_FAULTS
from .workloads import DEFAULT_WORKLOAD, WORKLOADS
from .workloads.topology import TOPOLOGIES
from .workloads.workload import Settings

DESCRIPTION = """\
Tests a program, as the real Maelstrom does, but without a JVM:

    ./maelstrom test -w echo --bin echo.py --node-count 1 --time-limit 5
    ./maelstrom test -w broadcast --bin gossip.py --nemesis partition --rate 10
    ./maelstrom test -w broadcast --help        the requests and replies of a workload

The results are in store/latest. The exit status is 0 for a valid test, 1 for an
invalid one, 2 if that is unknown, and 255 if the test could not be run.

The real Maelstrom has no options marked with *. In the arguments for the binary,
{run} stands for the folder of the run: -- --data-dir {run}/data

Set MAELSTROM_REPORT=no to skip report.html, messages.jsonl, facts.json and the search
for a small run.
"""
MAX_NODES = 250  # a node takes 4 open files, and a run can have 1,024
DEFAULT_NODES = ("n1", "n2", "n3", "n4", "n5")
MAX_CLIENTS = 10_000
LENIENT_HELP = (
    'lin-kv: ignore "key does not exist" (error 20), as the real Maelstrom does, even if it proves '
    "that a write was lost"
)
DATA_DIR_VARIABLE = "MAELSTROM_DATA_DIR"
KILLING_FAULTS = {"kill", "corrupt"}
MAX_PRINTED_OPS = 20  # a run with more operations prints them only with --verbose


def option(*short: str, group: str = "", **keywords: Any) -> Any:
    """Declares an option, as for `add_argument`. `group` is the heading above it in the help."""
    return field(metadata={"short": short, "group": group, "keywords": keywords})


@dataclass(frozen=True, kw_only=True)
class Options(Settings):
    """The options of a test; times are in seconds, latency is in ms.

    Each option of the command line is declared here once. Its name is that of its field.
    """

    # fmt: off
    workload: str = option(
        "-w", group="what everybody needs", choices=WORKLOADS, default=DEFAULT_WORKLOAD,
        metavar="WORKLOAD", help=f"{', '.join(WORKLOADS)}; default: %(default)s")
    bin: Path = option(  # noqa: RUF009 (a field)
        required=True, metavar="FILE", help="path of the binary that runs a node")
    node_count: int = option(type=partial(count, most=MAX_NODES), metavar="N",
        help=f"number of nodes, at most {MAX_NODES}, which are named n0, n1, ...")
    nodes: tuple[str, ...] = option(type=node_names, default=DEFAULT_NODES, metavar="NAMES",
        help="names of the nodes, comma-separated, if there is no --node-count; Jepsen's --node "
        f"and --nodes-file name more; default: {','.join(DEFAULT_NODES)}")
    time_limit: float = option(type=amount, default=60, metavar="SECONDS",
        help="how long clients start operations; the last reads of broadcast, g-set, kafka and the "
        "counters come 10 to 20 s later; default: %(default)s")
    rate: float = option(type=amount, default=5, metavar="N",
        help="operations a second of all clients together; default: %(default)s")
    concurrency: int = option(metavar="N",
        help="number of clients, for example 10, or 4n for 4 clients a node; default: "
        f"1n; at most {MAX_CLIENTS:,}; lin-kv needs a multiple of 2n, and takes 2n by "
        "default")
    verbose: bool = option("-v", action="store_true",
        help=f"* print each operation, also in runs of more than {MAX_PRINTED_OPS}, and the "
        "map of results")
    quiet: bool = option("-q", action="store_true",
        help="* print one line: the verdict, and the first reason for it")

    latency: float = option(group="latency and faults", type=amount, default=0, metavar="MS",
        help="mean latency between servers; default: %(default)s")
    latency_dist: str = option(choices=("constant", "uniform", "exponential"), default="constant",
        help="default: %(default)s")
    nemesis: tuple[str, ...] = option(type=partial(names, FAULTS), default=(), metavar="FAULTS",
        help=f"faults, comma-separated: {', '.join(FAULTS)}; Maelstrom 0.2.4 has only "
        f"partition; {' and '.join(SIMULATION_FAULTS)} needs --simulate; default: none")
    nemesis_interval: float = option(
        type=partial(amount, least=0.001), default=10, metavar="SECONDS",
        help="average time between two steps of the nemesis; default: %(default)s")
    data_dirs: bool = option(action="store_true",
        help=f"* give each node a folder in ${DATA_DIR_VARIABLE}, new for the run and kept across "
        "restarts; implied by --nemesis kill and corrupt")
    loss: float = option(type=probability, default=0.03, metavar="P",
        help="* probability that --nemesis loss drops a message between nodes; default: "
        "%(default)s")
    duplicate: float = option(type=probability, default=0.03, metavar="P",
        help="* probability that --nemesis duplicate delivers a message between nodes twice; "
        "default: %(default)s")

    availability: float | None = option(
        group="what must hold", type=arguments.availability, metavar="total|FRACTION",
        help="fraction of operations that must be ok for the test to be valid; a cas that finds "
        "another value is not ok")
    consistency_models: tuple[str, ...] = option(type=models, default=Settings.consistency_models,
        metavar="MODEL[ , MODEL]",
        help="consistency models that the transactions must satisfy; the commas need blanks on "
        f"both sides; default: {Settings.consistency_models[0]}")
    strict: bool = option(action="store_true",
        help="* fail the test for what the real Maelstrom lets pass and the bench warns of, such "
        "as malformed replies")
    lenient: bool = option(action="store_true", help=f"* {LENIENT_HELP}")

    simulate: bool = option(
        group="simulation: for programs on node.py, in virtual time", action="store_true",
        help="* run the nodes in this process and in virtual time, so that a --seed always gives "
        "the same run; the binary must be a Python program that uses node.py")
    seed: int = option(type=partial(number, int), metavar="N",
        help="* seed of the random numbers; default: a random seed")

    topology: str = option(group="single workloads", choices=TOPOLOGIES, default=Settings.topology,
        help="neighbours that broadcast suggests to the nodes; default: %(default)s")
    key_count: int = option(type=count, default=Settings.key_count, metavar="N",
        help="keys that transactions use at a time; default: %(default)s")
    max_txn_length: int = option(type=count, default=Settings.max_txn_length, metavar="N",
        help="maximum number of micro-operations in a transaction; default: %(default)s")
    max_writes_per_key: int = option(type=count, default=Settings.max_writes_per_key, metavar="N",
        help="maximum number of writes to a key; then another key takes its place; default: "
        "%(default)s")

    search: float | None = option(group="more output, more tests", type=amount, metavar="SECONDS",
        help="* how long to look for a small test that fails, after this one; 0: not even beside "
        "it, for nodes that all write to one file; default: after an invalid test 15 s, or 10 s "
        "with --simulate; after a valid one 5 s with --simulate, and else no longer than it lasts")
    operations: str = option(
        type=arguments.operations, default="", metavar="'[SECONDS CLIENT :f VALUE] ...'",
        help="* do these operations, and draw none: '[0.1 0 :write [0 3]] [0.2 1 :read [0 nil]]'")
    small: bool = option(action="store_true",
        help="* repeat a small test that was found: search for no other one, and keep store/latest")
    log_stderr: bool = option(action="store_true", help="show what nodes write to stderr")
    log_net_send: bool = option(action="store_true", help="show messages as they are sent")
    log_net_recv: bool = option(action="store_true", help="show messages as they are received")
    test_count: int = option(type=count, default=1, metavar="N",
        help="maximum number of tests to run, each with the next seed; stops after the first test "
        "that is not valid")

    uneven: bool = option(group="harder tests, as `make soak` draws them", action="store_true",
        help="* multiply the latency between two servers by a number from 0 to 3, another one for "
        "each two of them")
    partition_kinds: tuple[str, ...] = option(
        type=partial(names, PARTITION_KINDS), default=JEPSEN_KINDS, metavar="KINDS",
        help=f"* comma-separated: {', '.join(PARTITION_KINDS)}; default: the first four, as in "
        "Maelstrom")
    kill_targets: tuple[str, ...] = option(
        type=partial(names, KILL_TARGETS), default=KILL_TARGETS, metavar="TARGETS",
        help=f"* number of nodes to kill at a time; comma-separated: {', '.join(KILL_TARGETS)}; "
        "default: all four")
    max_clock_rate: float = option(type=partial(amount, least=1, most=100), default=1.04,
        metavar="FACTOR", help="* --nemesis clock makes clocks up to this many times faster or "
        "slower; default: %(default)s, which leases tolerate")
    independent_delivery: bool = option(action="store_true",
        help="* deliver messages independently, so that they overtake each other more often; the "
        "real Maelstrom delivers one message at a time to each node")
    constants: dict[str, float] = option(  # noqa: RUF009 (a field)
        type=arguments.constants, default={}, metavar="NAME=NUMBER,...",
        help="* with --simulate: override constants of the binary, for example CHUNK_BYTES=2000")
    # fmt: on

    args: tuple[str, ...]
    command: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()  # on options that were chosen for the user, or have no effect

    @property
    def node_ids(self) -> list[str]:
        """The names of the nodes: `nodes` if it has `node_count` names, else n0, n1, ..."""
        is_named = len(self.nodes) == self.node_count
        return [*self.nodes] if is_named else [f"n{number}" for number in range(self.node_count)]

    @property
    def timeout(self) -> float:
        """How long a client waits for a reply."""
        return WORKLOADS[self.workload].timeout or max(1.0, 10 * self.latency / 1000)

    @property
    def has_data_dirs(self) -> bool:
        """Whether each node gets a folder for state that must survive a kill."""
        return self.data_dirs or not KILLING_FAULTS.isdisjoint(self.nemesis)

    def node_of(self, process: int) -> str:
        """Returns the node that a process talks to."""
        return self.node_ids[process % self.concurrency % self.node_count]

    @property
    def is_small(self) -> bool:
        """Whether the test has so few operations that correct nodes may refuse them all."""
        return self.small or bool(self.operations)

    @property
    def shows_operations(self) -> bool:
        has_few_operations = self.rate * self.time_limit <= MAX_PRINTED_OPS
        return self.verbose or (has_few_operations and not self.is_small)


@cache
def parser() -> Parser:
    """Returns the parser of the command line."""
    p = Parser(
        prog="maelstrom test",
        usage="maelstrom test -w WORKLOAD --bin FILE [OPTIONS] [-- ARGUMENTS FOR THE BINARY]",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    group = p.add_argument_group()
    for name in Options.__annotations__:  # `fields` would begin with those of Settings
        if metadata := Options.__dataclass_fields__[name].metadata:
            if metadata["group"]:
                group = p.add_argument_group(metadata["group"])
            flag = f"--{name.replace('_', '-')}"
            group.add_argument(*metadata["short"], flag, **metadata["keywords"])
    return p


def bench_only_flags() -> set[str]:
    """Returns the options that the real Maelstrom does not have."""
    actions = [action for action in parser()._actions if str(action.help).startswith("*")]
    return {name for action in actions for name in action.option_strings}


def first_extension(argv: list[str]) -> str:
    """Returns the first flag or fault in a command line that Maelstrom 0.2.4 lacks; "" if none."""
    for word, following in zip(argv, [*argv[1:], ""], strict=False):
        flag, _, value = word.partition("=")
        if flag in bench_only_flags():
            return word
        if flag == "--nemesis" and {*arguments.split_commas(value or following)} - {"partition"}:
            return f"--nemesis {value or following}"
    return ""


def for_test_number(options: Options, number: int) -> Options:
    """Returns the options of the test with this number, from 0: each test has the next seed.

    The new command repeats only this test: if an option is given twice, the last one counts.
    """
    if not number:
        return options
    split = options.command.index("--") if "--" in options.command else len(options.command)
    overrides = ("--seed", str(options.seed + number), "--test-count", "1")
    command = (*options.command[:split], *overrides, *options.command[split:])
    return replace(options, seed=options.seed + number, command=command)


def words(options: Options) -> list[str]:
    """Returns the shortest arguments of `./maelstrom test` that mean these options."""
    path = os.path.relpath(options.bin)
    values = {**vars(options), "bin": options.bin if path.startswith("..") else path}
    del values["node_count" if len(options.nodes) == options.node_count else "nodes"]
    values["data_dirs"] = options.data_dirs and KILLING_FAULTS.isdisjoint(options.nemesis)
    argv = []
    for action in parser()._actions:
        value = values.get(action.dest)
        if value not in (None, action.default):
            argv.append(action.option_strings[0])
            if isinstance(value, dict):
                value = [f"{name}={json.dumps(number)}" for name, number in value.items()]
            if isinstance(value, list | tuple):
                value = (" , " if action.type is models else ",").join(value)
            if value is not True:
                argv.append(f"{value:g}" if isinstance(value, float) else str(value))
    return [*argv, "--", *options.args] if options.args else argv
