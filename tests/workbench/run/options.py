"""The options of `./maelstrom test`, with Maelstrom's names and defaults."""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from functools import cache, partial
from pathlib import Path
from typing import Any, TypeVar

from . import schedule
from .nemesis import FAULTS, JEPSEN_KINDS, KINDS, ONLY_SIMULATED, TARGETS
from .services import TYPES
from .workloads import DEFAULT, WORKLOADS, explain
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
MOST = 10**10  # largest number of an option: 300 years in seconds
MOST_NODES = 250  # a node takes 4 open files, and a run can have 1,024
NODES = ("n1", "n2", "n3", "n4", "n5")
NAME = re.compile(r"(?!c\d+$)[\w.-]+")  # of a node; clients are c0, c1, ...
MOST_CLIENTS = 10_000
FEW = 20  # operations that a run prints without --verbose
LONG = 100  # characters of a wrong number in an error text
Number = TypeVar("Number", int, float)
CRASHED = 255
JAVA = {".java": "{path}", ".jar": "-jar {path}", ".class": "-cp {folder} {name}"}
# En dash, em dash and minus sign. Web pages and word processors put them in the place of hyphens.
LONG_DASHES = "\u2013\u2014\u2212"
NO_SSH = "the nodes run on this machine, without SSH"
WITHOUT_EFFECT = {  # Jepsen's options that change nothing here, and why
    "--username USER": NO_SSH,
    "--password PASSWORD": NO_SSH,
    "--ssh-private-key FILE": NO_SSH,
    "--strict-host-key-checking": NO_SSH,
    "--no-ssh": NO_SSH,
    "--leave-db-running": "the nodes end with the test",
    "--logging-json": "jepsen.log is text",
}


class Parser(argparse.ArgumentParser):
    """A parser that exits with Maelstrom's status for a test that could not be run."""

    def error(self, message: str) -> None:  # type: ignore[override]
        known = [name for action in self._actions for name in action.option_strings]
        like = [name for word in message.split() for name in get_close_matches(word, known, 1)]
        wrong = message.startswith("unrecognized") and like
        hint = f"; did you mean {', '.join(like)}?" if wrong else ""
        self.print_usage(sys.stderr)
        self.exit(CRASHED, f"{self.prog}: error: {message}{hint}\n")


def number(kind: type[Number], text: str, least: float = 0, most: float = MOST) -> Number:
    """Converts a number from `least` to `most`."""
    try:
        if least <= (value := kind(text)) <= most:
            return value
    except ValueError:
        pass
    name = "whole number" if kind is int else "number"
    raise argparse.ArgumentTypeError(
        f"must be a {name} from {least:g} to {most:,}, not {text[:LONG]!r}"
    )


amount = partial(number, float)
probability = partial(number, float, most=1)
count = partial(number, int, least=1)


def operations(text: str) -> str:
    """Checks that a text has operations."""
    try:
        schedule.steps(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return text


def availability(text: str) -> float:
    """Converts a fraction, or the word total."""
    return 1.0 if text == "total" else probability(text)


def listed(text: str) -> tuple[str, ...]:
    """Splits a text at commas, with blanks around them or not."""
    return tuple(dict.fromkeys(filter(None, re.split(r"\s*,\s*", text.strip()))))


def names(known: Collection[str], text: str) -> tuple[str, ...]:
    """Converts comma-separated names."""
    given = listed(text)
    if unknown := [name for name in given if name not in known]:
        raise argparse.ArgumentTypeError(
            f"unknown: {', '.join(unknown)}; choose from {', '.join(known)}"
        )
    return given


def node_names(text: str) -> tuple[str, ...]:
    """Converts the comma-separated names of nodes."""
    given = listed(text)
    if wrong := [name for name in given if not NAME.fullmatch(name) or name in TYPES]:
        raise argparse.ArgumentTypeError(
            f"a node cannot be named {wrong[0]!r}: take names such as n1, but not those of clients "
            f"(c1) and services ({', '.join(TYPES)})"
        )
    return given


def names_in(path: str) -> tuple[str, ...]:
    """Reads the names of nodes from a file that has one in each line."""
    return node_names(",".join(Path(path).read_text("utf-8").split()))


def models(text: str) -> tuple[str, ...]:
    """Splits the names of consistency models at commas between blanks, as Maelstrom does."""
    return tuple(text.split(" , "))


def constants(text: str) -> dict[str, float]:
    """Converts comma-separated NAME=NUMBER pairs."""
    try:
        pairs = (item.split("=") for item in filter(None, text.split(",")))
        return {name: json.loads(number) for name, number in pairs}
    except ValueError as error:
        problem = f"must be NAME=NUMBER,NAME=NUMBER, not {text!r}"
        raise argparse.ArgumentTypeError(problem) from error


def option(*short: str, group: str = "", **how: Any) -> Any:
    """Declares an option, as for `add_argument`. `group` is the heading above it in the help."""
    return field(metadata={"short": short, "group": group, "how": how})


@dataclass(frozen=True, kw_only=True)
class Options(Settings):
    """The options of a test; times are in seconds, latency is in ms.

    Each option of the command line is declared here once. Its name is that of its field.
    """

    # fmt: off
    workload: str = option(
        "-w", group="what everybody needs", choices=WORKLOADS, default=DEFAULT, metavar="WORKLOAD",
        help=f"{', '.join(WORKLOADS)}; default: %(default)s")
    bin: Path = option(  # noqa: RUF009 (a field)
        required=True, metavar="FILE", help="path of the binary that runs a node")
    node_count: int = option(type=partial(count, most=MOST_NODES), metavar="N",
        help=f"number of nodes, at most {MOST_NODES}, which are named n0, n1, ...")
    nodes: tuple[str, ...] = option(type=node_names, default=NODES, metavar="NAMES",
        help="names of the nodes, comma-separated, if there is no --node-count; Jepsen's --node "
        f"and --nodes-file name more; default: {','.join(NODES)}")
    time_limit: float = option(type=amount, default=60, metavar="SECONDS",
        help="how long clients start operations; the last reads of broadcast, g-set, kafka and the "
        "counters come 10 to 20 s later; default: %(default)s")
    rate: float = option(type=amount, default=5, metavar="N",
        help="operations a second of all clients together; default: %(default)s")
    concurrency: int = option(metavar="N",
        help="number of clients, for example 10, or 4n for 4 clients a node; default: "
        f"1n; at most {MOST_CLIENTS:,}; lin-kv needs a multiple of 2n, and takes 2n by "
        "default")
    verbose: bool = option("-v", action="store_true",
        help=f"* print each operation, also in runs of more than {FEW}, and the map of results")
    quiet: bool = option("-q", action="store_true",
        help="* print one line: the verdict, and the first reason for it")

    latency: float = option(group="latency and faults", type=amount, default=0, metavar="MS",
        help="mean latency between servers; default: %(default)s")
    latency_dist: str = option(choices=("constant", "uniform", "exponential"), default="constant",
        help="default: %(default)s")
    uneven: bool = option(action="store_true",
        help="* multiply the latency between two servers by a number from 0 to 3, another one for "
        "each two of them")
    nemesis: tuple[str, ...] = option(type=partial(names, FAULTS), default=(), metavar="FAULTS",
        help=f"faults, comma-separated: {', '.join(FAULTS)}; the real Maelstrom has no loss, "
        f"duplicate and clock; {' and '.join(ONLY_SIMULATED)} needs --simulate; default: none")
    nemesis_interval: float = option(
        type=partial(amount, least=0.001), default=10, metavar="SECONDS",
        help="average time between two steps of the nemesis; default: %(default)s")
    partition_kinds: tuple[str, ...] = option(
        type=partial(names, KINDS), default=JEPSEN_KINDS, metavar="KINDS",
        help=f"* comma-separated: {', '.join(KINDS)}; default: the first four, as in Maelstrom")
    kill_targets: tuple[str, ...] = option(
        type=partial(names, TARGETS), default=TARGETS, metavar="TARGETS",
        help=f"* number of nodes to kill at a time; comma-separated: {', '.join(TARGETS)}; "
        "default: all four")
    loss: float = option(type=probability, default=0.03, metavar="P",
        help="* probability that --nemesis loss drops a message between nodes; default: "
        "%(default)s")
    duplicate: float = option(type=probability, default=0.03, metavar="P",
        help="* probability that --nemesis duplicate delivers a message between nodes twice; "
        "default: %(default)s")
    independent_delivery: bool = option(action="store_true",
        help="* deliver messages independently, so that they overtake each other more often; the "
        "real Maelstrom delivers one message at a time to each node")

    availability: float | None = option(
        group="what must hold", type=availability, metavar="total|FRACTION",
        help="fraction of operations that must be ok for the test to be valid; a cas that finds "
        "another value is not ok")
    consistency_models: tuple[str, ...] = option(type=models, default=Settings.consistency_models,
        metavar="MODEL[ , MODEL]",
        help="consistency models that the transactions must satisfy; the commas need blanks on "
        f"both sides; default: {Settings.consistency_models[0]}")
    strict: bool = option(action="store_true",
        help="* fail the test for what the real Maelstrom lets pass and the bench warns of, such "
        "as malformed replies")

    simulate: bool = option(
        group="simulation: for programs on node.py, in virtual time", action="store_true",
        help="* run the nodes in this process and in virtual time, so that a --seed always gives "
        "the same run; the binary must be a Python program that uses node.py")
    seed: int = option(type=partial(number, int), metavar="N",
        help="* seed of the random numbers; default: a random seed")
    constants: dict[str, float] = option(  # noqa: RUF009 (a field)
        type=constants, default={}, metavar="NAME=NUMBER,...",
        help="* with --simulate: override constants of the binary, for example CHUNK_BYTES=2000")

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
    operations: str = option(type=operations, default="", metavar="'[SECONDS CLIENT :f VALUE] ...'",
        help="* do these operations, and draw none: '[0.1 0 :write [0 3]] [0.2 1 :read [0 nil]]'")
    small: bool = option(action="store_true",
        help="* repeat a small test that was found: search for no other one, and keep store/latest")
    log_stderr: bool = option(action="store_true", help="show what nodes write to stderr")
    log_net_send: bool = option(action="store_true", help="show messages as they are sent")
    log_net_recv: bool = option(action="store_true", help="show messages as they are received")
    test_count: int = option(type=count, default=1, metavar="N",
        help="maximum number of tests to run, each with the next seed; stops after the first test "
        "that is not valid")
    # fmt: on

    args: tuple[str, ...]
    command: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()  # on options that were chosen for the user, or have no effect

    @property
    def node_ids(self) -> list[str]:
        """The names of the nodes: `nodes`, or n0, n1, ... if it has not as many."""
        is_named = len(self.nodes) == self.node_count
        return [*self.nodes] if is_named else [f"n{number}" for number in range(self.node_count)]

    @property
    def timeout(self) -> float:
        """How long a client waits for a reply."""
        return WORKLOADS[self.workload].timeout or max(1.0, 10 * self.latency / 1000)

    def node_of(self, process: int) -> str:
        """Returns the node that a process talks to."""
        return self.node_ids[process % self.concurrency % self.node_count]

    @property
    def is_small(self) -> bool:
        """Whether right nodes may serve none of the operations, since they are so few."""
        return self.small or bool(self.operations)

    @property
    def shows_operations(self) -> bool:
        return self.verbose or (not self.is_small and self.rate * self.time_limit <= FEW)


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
        if declared := Options.__dataclass_fields__[name].metadata:
            if declared["group"]:
                group = p.add_argument_group(declared["group"])
            long = f"--{name.replace('_', '-')}"
            group.add_argument(*declared["short"], long, **declared["how"])
    return p


@cache
def jepsen() -> Parser:
    """Returns the parser of Jepsen's options that are accepted for its users, but not recorded."""
    p = Parser(prog=parser().prog, usage=parser().usage, add_help=False, allow_abbrev=False)
    p.add_argument("--nodes-file", type=names_in, default=())
    p.add_argument("-n", "--node", type=node_names, action="extend", default=[])
    for words in WITHOUT_EFFECT:
        name, *value = words.split()
        p.add_argument(name, dest=words, action="store" if value else "store_true")
    return p


def program() -> str:
    """Returns the launcher as the user has typed it."""
    typed = sys.argv[0]
    return typed if Path(typed).name == "maelstrom" else "./maelstrom"


def only_here() -> set[str]:
    """Returns the options that the real Maelstrom does not have."""
    marked = [action for action in parser()._actions if str(action.help).startswith("*")]
    return {name for action in marked for name in action.option_strings}


def parse(argv: Sequence[str]) -> Options:
    """Parses a command line. A wrong one exits with a message and status 255."""
    argv = list(argv)
    split = argv.index("--") if "--" in argv else len(argv)
    _explain_workload(argv[:split])
    given, others = _parsed(argv[:split])
    path = _program(given.bin)
    node_count = given.node_count or len(given.nodes)
    concurrency = _concurrency(given, node_count)
    _verify(given)
    notes: list[str] = given.notes
    if not any(word.startswith(("-w", "--workload")) for word in argv[:split]):
        notes.append(f"no -w: the workload is {given.workload}")
    each = WORKLOADS[given.workload].threads_per_node
    if not given.concurrency and each > 1:
        notes.append(f"no --concurrency: {given.workload} takes {each}n, {concurrency} clients")
    if strays := _strays(argv[split + 1 :]):
        notes.append(f"options of the test belong before --; the nodes get {', '.join(strays)}")
    computed = {
        "bin": path,
        "node_count": node_count,
        "nodes": () if given.node_count else given.nodes,
        "concurrency": concurrency,
        "notes": tuple(notes),
        "seed": int.from_bytes(os.urandom(4), "big") if given.seed is None else given.seed,
        "args": (*others, *argv[split + 1 :]),
    }
    seed = () if given.seed is not None else ("--seed", str(computed["seed"]))
    computed["command"] = (program(), "test", *argv[:split], *seed, *argv[split:])
    return Options(**(vars(given) | computed))


def _parsed(words: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
    """Parses the words before `--`. Also returns those that are no options.

    The binary gets them, as in Maelstrom (maelstrom.core/add-args).
    """
    p = parser()
    for word in words:
        if word.startswith(tuple(LONG_DASHES)):
            name = word.strip(f"-{LONG_DASHES}")
            p.error(
                f"{word} begins with a long dash, which is no hyphen: type "
                f"{'-' if len(name) == 1 else '--'}{name}"
            )
    given, others = p.parse_known_args(words)
    more, others = jepsen().parse_known_args(others)
    if any(word.startswith("-") for word in others):
        p.error(f"unrecognized arguments: {' '.join(others)}")
    nodes = () if given.nodes is NODES else given.nodes
    given.nodes = tuple(dict.fromkeys([*more.nodes_file, *nodes, *more.node])) or NODES
    given.notes = [f"{name.split()[0]} has no effect: {why}"
                   for name, why in WITHOUT_EFFECT.items() if getattr(more, name)]  # fmt: skip
    return given, others


def _strays(words: Sequence[str]) -> list[str]:
    """Returns Maelstrom's options among the arguments for the binary.

    The short ones, and those that only this bench has, are more likely meant for the binary.
    """
    known = {name for action in parser()._actions for name in action.option_strings} - only_here()
    given = [word.split("=")[0] for word in words if word.startswith("--")]
    return [name for name in given if name in known]


def _program(text: str) -> Path:
    """Returns the path of --bin, which must be a file that can be run."""
    path, why = Path(text).resolve(), ""
    if not path.is_file():
        why = f"{text} {'is a folder' if path.is_dir() else 'does not exist'}"
        near = path.glob("*") if path.is_dir() else Path().glob(f"*/{path.name}")
        programs = (file for file in sorted(near) if file.is_file() and os.access(file, os.X_OK))
        if found := next(programs, None) or shutil.which(text):
            why += f"; did you mean --bin {os.path.relpath(found) if path.is_dir() else found}?"
        if " " in text:  # nodes run in another folder, so a script needs whole paths
            words = " ".join(str(Path(word).resolve()) if Path(word).is_file() else word
                             for word in text.split())  # fmt: skip
            why += f"; it takes one file: write a script with the lines #!/bin/sh and exec {words}"
    elif path.suffix in JAVA and not path.read_bytes().startswith(b"#!"):
        start = JAVA[path.suffix].format(path=path, folder=path.parent, name=path.stem)
        why = f"takes a script: write one with the lines #!/bin/sh and exec java {start}"
    elif not os.access(path, os.X_OK):
        why = f"{text} is not executable: chmod +x {text}, or give the program that is compiled "
        why += "from it"
        if os.statvfs(path).f_flag & getattr(os, "ST_NOEXEC", 0):  # macOS does not tell
            why = f"{text} cannot be run, because its file system is mounted noexec: copy it to "
            why += "another one"
    if why:
        parser().error(f"--bin {why}")
    return path


def _verify(given: argparse.Namespace) -> None:
    """Refuses options that need --simulate, and empty lists of what the nemesis may choose from."""
    simulated = [name for name in given.nemesis if name in ONLY_SIMULATED]
    if simulated and not given.simulate:
        parser().error(f"--nemesis {','.join(simulated)} needs --simulate")
    if given.constants and not given.simulate:
        parser().error("--constants needs --simulate")
    for name, known in ("partition_kinds", KINDS), ("kill_targets", TARGETS):
        if not getattr(given, name):
            parser().error(f"--{name.replace('_', '-')} needs at least one of {', '.join(known)}")


def _explain_workload(words: Sequence[str]) -> None:
    """Prints the page of a workload and exits, if the words are `-w WORKLOAD --help`."""
    p = Parser(add_help=False, allow_abbrev=False)
    p.add_argument("-w", "--workload", nargs="?")
    p.add_argument("-h", "--help", action="store_true")
    given, _ = p.parse_known_args(words)
    if given.help and given.workload in WORKLOADS:
        print(explain(given.workload))
        print(f"Example: ./maelstrom test -w {given.workload} --bin FILE --time-limit 10 --rate 10")
        print("Options: ./maelstrom test --help")
        sys.exit(0)


def numbered(opts: Options, number: int) -> Options:
    """Returns the options of the test with this number, from 0: each test has the next seed.

    Its command repeats this test alone: of an option that is given twice, the last one counts.
    """
    if not number:
        return opts
    split = opts.command.index("--") if "--" in opts.command else len(opts.command)
    alone = ("--seed", str(opts.seed + number), "--test-count", "1")
    command = (*opts.command[:split], *alone, *opts.command[split:])
    return replace(opts, seed=opts.seed + number, command=command)


def words(opts: Options) -> list[str]:
    """Returns the shortest arguments of `./maelstrom test` that mean these options."""
    path = os.path.relpath(opts.bin)
    given = {**vars(opts), "bin": opts.bin if path.startswith("..") else path}
    del given["node_count" if len(opts.nodes) == opts.node_count else "nodes"]
    found = []
    for action in parser()._actions:
        value = given.get(action.dest)
        if value not in (None, action.default):
            found.append(action.option_strings[0])
            if isinstance(value, dict):
                value = [f"{name}={json.dumps(number)}" for name, number in value.items()]
            if isinstance(value, list | tuple):
                value = (" , " if action.type is models else ",").join(value)
            if value is not True:
                found.append(f"{value:g}" if isinstance(value, float) else str(value))
    return [*found, "--", *opts.args] if opts.args else found


def _concurrency(given: argparse.Namespace, node_count: int) -> int:
    """Returns the number of clients. Some workloads need a multiple of the number of nodes."""
    each = WORKLOADS[given.workload].threads_per_node
    text = given.concurrency or f"{each}n"
    match = re.fullmatch(r"0*([1-9][0-9]*)(n?)", text)
    clients = int(match[1][:LONG]) * (node_count if match[2] else 1) if match else 0
    if not 1 <= clients <= MOST_CLIENTS:
        parser().error(
            "argument --concurrency: must be a whole number, and may end in n (a number for each "
            f"node), for example 10 or 4n, and make 1 to {MOST_CLIENTS:,} clients, not {text!r}"
        )
    if each > 1 and clients % (each * node_count):
        parser().error(
            f"--concurrency {text} makes {clients} clients, but {given.workload} needs a multiple "
            f"of {each * node_count}, {each} for each node: {each}n, {2 * each}n, ..."
        )
    return clients
