"""The flags of `./maelstrom test`, with Maelstrom's names. `Options` has their defaults."""

from __future__ import annotations

import argparse
from dataclasses import replace
from functools import cache, partial
from typing import Any

from workbench.cli import arguments
from workbench.cli.arguments import (
    Parser,
    amount,
    count,
    models,
    names,
    node_names,
    number,
    probability,
)
from workbench.model.options import (
    DATA_DIR_VARIABLE,
    DEFAULT_NODES,
    DEFAULTS,
    KILL_TARGETS,
    MAX_PRINTED_OPS,
    Options,
    Settings,
)
from workbench.run.nemesis import FAULTS, PARTITION_KINDS, SIMULATION_FAULTS
from workbench.workloads import WORKLOADS
from workbench.workloads.broadcast import TOPOLOGIES

DESCRIPTION = """\
Tests a program, as the real Maelstrom does, but without a JVM:

    ./maelstrom test -w echo --bin echo.py --node-count 1 --time-limit 5
    ./maelstrom test -w broadcast --bin gossip.py --nemesis partition --rate 10
    ./maelstrom test -w broadcast --help        the requests and replies of a workload

The results are in store/latest. The exit status is 0 for a valid test, 1 for an
invalid one, 2 if that is unknown, and 255 if the test could not be run.

The real Maelstrom has no options marked with *. In the arguments for the binary,
{run} stands for the folder of the run: -- --data-dir {run}/data

Set MAELSTROM_REPORT=no to skip report.html, messages.jsonl, metadata.json and the search
for a small run.
"""
MAX_NODES = 250  # a node takes 4 open files, and a run can have 1,024
MAX_CLIENTS = 10_000
LENIENT_HELP = (
    'lin-kv: ignore "key does not exist" (error 20), as the real Maelstrom does, even if it proves '
    "that a write was lost"
)


class Flag:
    """A flag, with the arguments of `add_argument`. The real Maelstrom lacks an extension."""

    def __init__(
        self, name: str, help: str, short: str = "", is_extension: bool = False, **arguments: Any
    ) -> None:
        self.names = [short, name] if short else [name]
        self.help, self.is_extension, self.arguments = help, is_extension, arguments


FLAGS = {
    "what everybody needs": [
        Flag(
            "--workload",
            f"{', '.join(WORKLOADS)}; default: %(default)s",
            short="-w",
            choices=WORKLOADS,
            metavar="WORKLOAD",
        ),
        Flag("--bin", "path of the binary that runs a node", required=True, metavar="FILE"),
        Flag(
            "--node-count",
            f"number of nodes, at most {MAX_NODES}, which are named n0, n1, ...",
            type=partial(count, most=MAX_NODES),
            metavar="N",
        ),
        Flag(
            "--nodes",
            "names of the nodes, comma-separated, if there is no --node-count; Jepsen's --node "
            f"and --nodes-file name more; default: {','.join(DEFAULT_NODES)}",
            type=node_names,
            metavar="NAMES",
        ),
        Flag(
            "--time-limit",
            "how long clients start operations; the last reads of broadcast, g-set, kafka and "
            "the counters come 10 to 20 s later; default: %(default)s",
            type=amount,
            metavar="SECONDS",
        ),
        Flag(
            "--rate",
            "operations a second of all clients together; default: %(default)s",
            type=amount,
            metavar="N",
        ),
        Flag(
            "--concurrency",
            "number of clients, for example 10, or 4n for 4 clients a node; default: 1n; at most "
            f"{MAX_CLIENTS:,}; lin-kv needs a multiple of 2n, and takes 2n by default",
            metavar="N",
        ),
        Flag(
            "--verbose",
            f"print each operation, also in runs of more than {MAX_PRINTED_OPS}, and the map of "
            "results",
            short="-v",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--quiet",
            "print one line: the verdict, and the first reason for it",
            short="-q",
            is_extension=True,
            action="store_true",
        ),
    ],
    "latency and faults": [
        Flag(
            "--latency",
            "mean latency between servers; default: %(default)s",
            type=amount,
            metavar="MS",
        ),
        Flag(
            "--latency-dist", "default: %(default)s", choices=("constant", "uniform", "exponential")
        ),
        Flag(
            "--nemesis",
            f"faults, comma-separated: {', '.join(FAULTS)}; Maelstrom 0.2.4 has only partition; "
            f"{' and '.join(SIMULATION_FAULTS)} needs --simulate; default: none",
            type=partial(names, FAULTS),
            metavar="FAULTS",
        ),
        Flag(
            "--nemesis-interval",
            "average time between two steps of the nemesis; default: %(default)s",
            type=partial(amount, least=0.001),
            metavar="SECONDS",
        ),
        Flag(
            "--data-dirs",
            f"give each node a folder in ${DATA_DIR_VARIABLE}, new for the run and kept across "
            "restarts; implied by --nemesis kill and corrupt",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--loss",
            "probability that --nemesis loss drops a message between nodes; default: %(default)s",
            is_extension=True,
            type=probability,
            metavar="P",
        ),
        Flag(
            "--duplicate",
            "probability that --nemesis duplicate delivers a message between nodes twice; "
            "default: %(default)s",
            is_extension=True,
            type=probability,
            metavar="P",
        ),
    ],
    "what must hold": [
        Flag(
            "--availability",
            "fraction of operations that must be ok for the test to be valid; a cas that finds "
            "another value is not ok",
            type=arguments.availability,
            metavar="total|FRACTION",
        ),
        Flag(
            "--consistency-models",
            "consistency models that the transactions must satisfy; the commas need blanks on "
            f"both sides; default: {Settings.consistency_models[0]}",
            type=models,
            metavar="MODEL[ , MODEL]",
        ),
        Flag(
            "--strict",
            "fail the test for what the real Maelstrom lets pass and the bench warns of, such as "
            "malformed replies",
            is_extension=True,
            action="store_true",
        ),
        Flag("--lenient", f"{LENIENT_HELP}", is_extension=True, action="store_true"),
    ],
    "simulation: for programs on node.py, in virtual time": [
        Flag(
            "--simulate",
            "run the nodes in this process and in virtual time, so that a --seed always gives "
            "the same run; the binary must be a Python program that uses node.py",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--seed",
            "seed of the random numbers; default: a random seed",
            is_extension=True,
            type=partial(number, int),
            metavar="N",
        ),
    ],
    "single workloads": [
        Flag(
            "--topology",
            "neighbours that broadcast suggests to the nodes; default: %(default)s",
            choices=TOPOLOGIES,
        ),
        Flag(
            "--key-count",
            "keys that transactions use at a time; default: %(default)s",
            type=count,
            metavar="N",
        ),
        Flag(
            "--max-txn-length",
            "maximum number of micro-operations in a transaction; default: %(default)s",
            type=count,
            metavar="N",
        ),
        Flag(
            "--max-writes-per-key",
            "maximum number of writes to a key; then another key takes its place; default: "
            "%(default)s",
            type=count,
            metavar="N",
        ),
    ],
    "more output, more tests": [
        Flag(
            "--search",
            "how long to look for a small test that fails, after this one; 0: not even beside "
            "it, for nodes that all write to one file; default: after an invalid test 15 s, or "
            "10 s with --simulate; after a valid one 5 s with --simulate, and else no longer "
            "than it lasts",
            is_extension=True,
            type=amount,
            metavar="SECONDS",
        ),
        Flag(
            "--operations",
            "do these operations, and draw none: '[0.1 0 :write [0 3]] [0.2 1 :read [0 nil]]'",
            is_extension=True,
            type=arguments.operations,
            metavar="'[SECONDS CLIENT :f VALUE] ...'",
        ),
        Flag(
            "--trial",
            "repeat a small test that was found: search for no other one, and keep store/latest",
            is_extension=True,
            action="store_true",
        ),
        Flag("--log-stderr", "show what nodes write to stderr", action="store_true"),
        Flag("--log-net-send", "show messages as they are sent", action="store_true"),
        Flag("--log-net-recv", "show messages as they are received", action="store_true"),
        Flag(
            "--test-count",
            "maximum number of tests to run, each with the next seed; stops after the first test "
            "that is not valid",
            type=count,
            metavar="N",
        ),
    ],
    "harder tests, as `make soak` draws them": [
        Flag(
            "--uneven",
            "multiply the latency between two servers by a number from 0 to 3, another one for "
            "each two of them",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--partition-kinds",
            f"comma-separated: {', '.join(PARTITION_KINDS)}; default: the first four, as in "
            "Maelstrom",
            is_extension=True,
            type=partial(names, PARTITION_KINDS),
            metavar="KINDS",
        ),
        Flag(
            "--kill-targets",
            f"number of nodes to kill at a time; comma-separated: {', '.join(KILL_TARGETS)}; "
            "default: all four",
            is_extension=True,
            type=partial(names, KILL_TARGETS),
            metavar="TARGETS",
        ),
        Flag(
            "--max-clock-rate",
            "--nemesis clock makes clocks up to this many times faster or slower; default: "
            "%(default)s, which leases tolerate",
            is_extension=True,
            type=partial(amount, least=1, most=100),
            metavar="FACTOR",
        ),
        Flag(
            "--independent-delivery",
            "deliver messages independently, so that they overtake each other more often; the "
            "real Maelstrom delivers one message at a time to each node",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--constants",
            "with --simulate: override constants of the binary, for example CHUNK_BYTES=2000",
            is_extension=True,
            type=arguments.constants,
            metavar="NAME=NUMBER,...",
        ),
    ],
}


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
    for title, flags in FLAGS.items():
        group = p.add_argument_group(title)
        for flag in flags:
            help = f"* {flag.help}" if flag.is_extension else flag.help
            action = group.add_argument(*flag.names, help=help, **flag.arguments)
            action.default = DEFAULTS.get(action.dest)
    return p


def extension_flags() -> set[str]:
    """Returns the flags that the real Maelstrom does not have."""
    flags = (flag for group in FLAGS.values() for flag in group)
    return {name for flag in flags if flag.is_extension for name in flag.names}


def first_extension(argv: list[str]) -> str:
    """Returns the first flag or fault in a command line that Maelstrom 0.2.4 lacks; "" if none."""
    for word, following in zip(argv, [*argv[1:], ""], strict=False):
        flag, _, value = word.partition("=")
        if flag in extension_flags():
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
