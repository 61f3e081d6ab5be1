"""The flags of `./maelstrom test`, and the argument types that all commands share.

FLAGS defines each flag, and `parse` turns a command line into `Options`. To add a flag, add it to
FLAGS and give `Options` a field of the same name. The field's default is the flag's default.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import secrets
import sys
from collections.abc import Collection, Sequence
from dataclasses import fields
from difflib import get_close_matches
from functools import cache, partial
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from workbench.model import schedule
from workbench.model.history import MAX_VALUE_CHARS, shorten
from workbench.model.options import (
    DATA_DIR_VARIABLE,
    DEFAULT_NODES,
    DEFAULTS,
    KILL_TARGETS,
    MAX_PRINTED_OPS,
    Options,
    Settings,
    launcher,
)
from workbench.model.protocol import SERVICE_TYPES
from workbench.run.nemesis import FAULTS, PARTITION_KINDS, SIMULATION_FAULTS
from workbench.workloads import WORKLOADS, description
from workbench.workloads.broadcast import TOPOLOGIES

CRASH_STATUS = 255  # Maelstrom's exit status for a test that could not be run
MAX_NODES = 250  # each node needs 4 file descriptors, and the usual limit is 1,024
MAX_CLIENTS = 10_000
NODE_NAME = re.compile(r"(?!c\d+$)[\w.-]+")  # c0, c1, ... are reserved for clients
Number = TypeVar("Number", int, float)


class Parser(argparse.ArgumentParser):
    """A parser that exits with status 255 on a usage error.

    argparse normally exits with status 2, but Maelstrom uses that for an unknown verdict.
    """

    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        self.exit(CRASH_STATUS, f"{self.prog}: error: {message}\n")


# Argument types. Each converts a string or raises ArgumentTypeError.


def number(kind: type[Number], text: str, least: float = 0, most: float = 10**10) -> Number:
    """Parses an int or a float between `least` and `most`, inclusive."""
    try:
        value = kind(text)
        if least <= value <= most:
            return value
    except ValueError:
        pass
    expected = "an integer" if kind is int else "a number"
    raise argparse.ArgumentTypeError(
        f"must be {expected} from {least:g} to {most:,}, not {shorten(text, MAX_VALUE_CHARS)!r}"
    )


non_negative = partial(number, float)
probability = partial(number, float, most=1)
count = partial(number, int, least=1)


def comma_list(text: str) -> tuple[str, ...]:
    """Splits at commas, dropping surrounding whitespace, empty items and duplicates."""
    items = (item.strip() for item in text.split(","))
    return tuple(dict.fromkeys(item for item in items if item))


def _choice_list(choices: Collection[str], text: str, allow_empty: bool = False) -> tuple[str, ...]:
    selected = comma_list(text)
    is_missing = not selected and not allow_empty
    has_unknown_name = any(name not in choices for name in selected)
    if is_missing or has_unknown_name:
        raise argparse.ArgumentTypeError(
            f"must be a comma-separated list of {', '.join(choices)}, not {text!r}"
        )
    return selected


def _node_names(text: str) -> tuple[str, ...]:
    names = comma_list(text)
    for name in names:
        if not NODE_NAME.fullmatch(name) or name in SERVICE_TYPES:
            raise argparse.ArgumentTypeError(
                f"invalid node name {name!r}: use a name such as n1 that does not belong to a "
                f"client (c1) or a service ({', '.join(SERVICE_TYPES)})"
            )
    return names


def _nodes_file(path: str) -> tuple[str, ...]:
    return _node_names(",".join(Path(path).read_text("utf-8").split()))


def _availability(text: str) -> float | None:
    named = {"total": 1.0, "": None}  # as in Maelstrom, an empty value is no requirement
    return named[text] if text in named else probability(text)


def consistency_models(text: str) -> tuple[str, ...]:
    """Splits a list of models at " , " (a comma with a space on each side).

    This matches Maelstrom, which treats "a,b" as a single, unknown model.
    """
    return tuple(text.split(" , "))


def _schedule(text: str) -> str:
    """Validates a schedule, and returns it unchanged."""
    try:
        schedule.parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return text


def _constants(text: str) -> tuple[tuple[str, float], ...]:
    try:
        pairs = (item.split("=") for item in comma_list(text))
        return tuple((name, json.loads(value)) for name, value in pairs)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"must be NAME=NUMBER,..., not {text!r}") from error


# The flags

DESCRIPTION = """\
Runs a program as the nodes of a cluster, sends it requests, and checks the replies.

    ./maelstrom test -w echo --bin echo.py --node-count 1 --time-limit 5
    ./maelstrom test -w broadcast --bin gossip.py --nemesis partition --rate 10
    ./maelstrom test -w broadcast --help        describe a workload's messages

Results are saved in store/latest. The exit status is 0 if the run is valid, 1 if
it is invalid, 2 if the verdict is unknown, and 255 if the test could not be run.

Arguments after -- are passed to the nodes, with {run} replaced by the run's folder.
Options marked with * are extensions that the real Maelstrom does not support.

Set MAELSTROM_REPORT=no to skip report.html, messages.jsonl, metadata.json and the
search for a counterexample.
"""
LENIENT_HELP = (
    'in lin-kv, ignore "key does not exist" (error 20) like the real Maelstrom, even if it proves '
    "that a write was lost"
)


class Flag:
    """The definition of a command-line flag, as arguments for argparse's `add_argument`.

    `is_extension` is True for a flag that the real Maelstrom does not support.
    """

    def __init__(
        self, name: str, help: str, short: str = "", is_extension: bool = False, **kwargs: Any
    ) -> None:
        self.names = [short, name] if short else [name]
        self.help = f"* {help}" if is_extension else help
        self.is_extension = is_extension
        self.kwargs = kwargs


FLAGS = {  # grouped by their section in --help
    "basic options": [
        Flag(
            "--workload",
            f"one of {', '.join(WORKLOADS)} (default: %(default)s)",
            short="-w",
            choices=WORKLOADS,
            metavar="WORKLOAD",
        ),
        Flag("--bin", "the executable to run as each node", required=True, metavar="FILE"),
        Flag(
            "--node-count",
            f"number of nodes, named n0, n1, ... (at most {MAX_NODES})",
            type=partial(count, most=MAX_NODES),
            metavar="N",
        ),
        Flag(
            "--nodes",
            "comma-separated node names, used unless --node-count is given; Jepsen's --node and "
            f"--nodes-file also work (default: {','.join(DEFAULT_NODES)})",
            type=_node_names,
            metavar="NAMES",
        ),
        Flag(
            "--time-limit",
            "how long clients keep starting operations; broadcast, g-set, kafka and the counters "
            "do their final reads 10 to 20 s later (default: %(default)s)",
            type=non_negative,
            metavar="SECONDS",
        ),
        Flag(
            "--rate",
            "operations per second, across all clients (default: %(default)s)",
            type=non_negative,
            metavar="N",
        ),
        Flag(
            "--concurrency",
            "number of clients, such as 10, or 4n for 4 per node; lin-kv needs a multiple of 2n "
            "(default: 2n for lin-kv, otherwise 1n)",
            metavar="N",
        ),
        Flag(
            "--verbose",
            "print the results map and every operation; by default, operations are printed only "
            f"if the run has at most {MAX_PRINTED_OPS} of them",
            short="-v",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--quiet",
            "print only the verdict and the reason for it, on one line",
            short="-q",
            is_extension=True,
            action="store_true",
        ),
    ],
    "latency and faults": [
        Flag(
            "--latency",
            "mean network latency between servers (default: %(default)s)",
            type=non_negative,
            metavar="MS",
        ),
        Flag(
            "--latency-dist",
            "latency distribution (default: %(default)s)",
            choices=("constant", "uniform", "exponential"),
        ),
        Flag(
            "--nemesis",
            f"comma-separated faults to inject: {', '.join(FAULTS)}; "
            f"{' and '.join(SIMULATION_FAULTS)} requires --simulate, and Maelstrom 0.2.4 supports "
            "only partition (default: none)",
            type=partial(_choice_list, FAULTS, allow_empty=True),
            metavar="FAULTS",
        ),
        Flag(
            "--nemesis-interval",
            "mean time between nemesis operations (default: %(default)s)",
            type=partial(non_negative, least=0.001),
            metavar="SECONDS",
        ),
        Flag(
            "--data-dirs",
            f"set ${DATA_DIR_VARIABLE} to a fresh folder for each node, which survives restarts; "
            "implied by --nemesis kill and corrupt",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--loss",
            "probability that --nemesis loss drops a message between nodes (default: %(default)s)",
            is_extension=True,
            type=probability,
            metavar="P",
        ),
        Flag(
            "--duplicate",
            "probability that --nemesis duplicate delivers a message between nodes twice "
            "(default: %(default)s)",
            is_extension=True,
            type=probability,
            metavar="P",
        ),
    ],
    "checking": [
        Flag(
            "--availability",
            "fraction of operations that must succeed for the run to be valid; a cas mismatch "
            "does not count as a success",
            type=_availability,
            metavar="total|FRACTION",
        ),
        Flag(
            "--consistency-models",
            "consistency models that transactions must satisfy; as in Maelstrom, a comma separates "
            "them only if it has a space on each side "
            f"(default: {Settings.consistency_models[0]})",
            type=consistency_models,
            metavar="MODEL[ , MODEL]",
        ),
        Flag(
            "--strict",
            "treat warnings as failures, for example malformed replies that Maelstrom tolerates, "
            "or a cluster that has stopped serving",
            is_extension=True,
            action="store_true",
        ),
        Flag("--lenient", LENIENT_HELP, is_extension=True, action="store_true"),
    ],
    "simulation": [
        Flag(
            "--simulate",
            "run the nodes in-process and in virtual time, so that the same --seed gives "
            "the same run; requires a Python program built on node.py",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--seed",
            "random seed (default: chosen at random)",
            is_extension=True,
            type=partial(number, int),
            metavar="N",
        ),
    ],
    "workload options": [
        Flag(
            "--topology",
            "network topology that broadcast suggests to the nodes (default: %(default)s)",
            choices=TOPOLOGIES,
        ),
        Flag(
            "--key-count",
            "number of keys in use by transactions at any one time (default: %(default)s)",
            type=count,
            metavar="N",
        ),
        Flag(
            "--max-txn-length",
            "maximum number of micro-operations per transaction (default: %(default)s)",
            type=count,
            metavar="N",
        ),
        Flag(
            "--max-writes-per-key",
            "number of writes after which a key is replaced by a new one (default: %(default)s)",
            type=count,
            metavar="N",
        ),
    ],
    "finding and debugging failures": [
        Flag(
            "--search",
            "search for a counterexample for up to this long after the test, even if it has "
            "passed. A counterexample makes the run invalid. By default, only a failed test is "
            "followed by a search, of up to 30 s. 0 disables it",
            is_extension=True,
            type=non_negative,
            metavar="SECONDS",
        ),
        Flag(
            "--operations",
            "run these operations instead of random ones, for example "
            "'[0.1 0 :write [0 3]] [0.2 1 :read [0 nil]]'",
            is_extension=True,
            type=_schedule,
            dest="schedule",
            metavar="'[SECONDS CLIENT :f VALUE] ...'",
        ),
        Flag(
            "--trial",
            "replay a counterexample: skip the search, and do not update store/latest",
            is_extension=True,
            action="store_true",
        ),
        Flag("--log-stderr", "print what the nodes write to stderr", action="store_true"),
        Flag("--log-net-send", "print messages as they are sent", action="store_true"),
        Flag("--log-net-recv", "print messages as they are received", action="store_true"),
        Flag(
            "--test-count",
            "run up to N tests with consecutive seeds, stopping at the first that is not valid",
            type=count,
            metavar="N",
        ),
    ],
    "stress testing (used by `make soak`)": [
        Flag(
            "--uneven",
            "scale the latency between each pair of servers by its own factor from 0 to 3",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--partition-kinds",
            f"comma-separated kinds of partition: {', '.join(PARTITION_KINDS)} (default: the "
            "first four, as in Maelstrom)",
            is_extension=True,
            type=partial(_choice_list, PARTITION_KINDS),
            metavar="KINDS",
        ),
        Flag(
            "--kill-targets",
            f"how many nodes to kill at once, comma-separated: {', '.join(KILL_TARGETS)} "
            "(default: any of these)",
            is_extension=True,
            type=partial(_choice_list, KILL_TARGETS),
            metavar="TARGETS",
        ),
        Flag(
            "--max-clock-rate",
            "maximum factor by which --nemesis clock speeds up or slows down a clock (default: "
            "%(default)s)",
            is_extension=True,
            type=partial(non_negative, least=1, most=100),
            metavar="FACTOR",
        ),
        Flag(
            "--independent-delivery",
            "delay each message independently, which reorders more of them; the real Maelstrom "
            "delivers to each node one message at a time",
            is_extension=True,
            action="store_true",
        ),
        Flag(
            "--constants",
            "override constants in the program, such as CHUNK_SIZE=2000; requires --simulate",
            is_extension=True,
            type=_constants,
            metavar="NAME=NUMBER,...",
        ),
    ],
}
FLAG_BY_NAME = {name: flag for group in FLAGS.values() for flag in group for name in flag.names}
EXTENSION_FLAGS = {name for name, flag in FLAG_BY_NAME.items() if flag.is_extension}

NO_SSH = "nodes run locally, without SSH"
# Jepsen flags that are accepted for compatibility: name -> (argparse action, why it has no effect).
IGNORED_FLAGS = {
    "--username": ("store", NO_SSH),
    "--password": ("store", NO_SSH),
    "--ssh-private-key": ("store", NO_SSH),
    "--strict-host-key-checking": ("store_true", NO_SSH),
    "--no-ssh": ("store_true", NO_SSH),
    "--leave-db-running": ("store_true", "nodes are always stopped after the test"),
    "--logging-json": ("store_true", "jepsen.log is always plain text"),
}


@cache
def _parser() -> Parser:
    parser = Parser(
        prog="maelstrom test",
        usage="maelstrom test -w WORKLOAD --bin FILE [OPTIONS] [-- NODE_ARGS]",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )

    for title, flags in FLAGS.items():
        group = parser.add_argument_group(title)
        for flag in flags:
            action = group.add_argument(*flag.names, help=flag.help, **flag.kwargs)
            action.default = DEFAULTS.get(action.dest)

    parser.set_defaults(nodes=())  # `parse` applies the default after merging the two flags below
    add_hidden = partial(parser.add_argument, help=argparse.SUPPRESS)
    add_hidden("--nodes-file", type=_nodes_file, default=())
    add_hidden("-n", "--node", type=_node_names, action="extend", default=[])
    for name, (kind, _) in IGNORED_FLAGS.items():
        add_hidden(name, dest=name, action=kind)
    return parser


# Parsing


def parse(argv: Sequence[str]) -> Options:
    """Parses the arguments of `./maelstrom test`. Exits with status 255 on a usage error."""
    split = end_of_flags(argv)
    test_args, node_args = argv[:split], argv[split + 1 :]
    _show_workload_help(test_args)
    args, positionals = _parser().parse_known_args(test_args)
    _reject_unknown_flags(positionals)
    _check_combinations(args)

    named_nodes = [*args.nodes_file, *args.nodes, *args.node]
    nodes = tuple(dict.fromkeys(named_nodes)) or DEFAULT_NODES  # without duplicates
    node_count = args.node_count or len(nodes)

    command = (launcher(), "test", *argv)
    if args.seed is None:
        args.seed = secrets.randbits(32)
        command = add_flags(command, "--seed", str(args.seed))

    values = vars(args) | {
        "bin": executable(args.bin, _parser()),
        "args": (*positionals, *node_args),  # as in maelstrom.core/add-args
        "nodes": () if args.node_count else nodes,
        "node_count": node_count,
        "concurrency": _concurrency(args.concurrency, args.workload, node_count),
        "command": command,
        "notes": _notes(args, node_count, test_args, node_args),
    }
    option_names = {field.name for field in fields(Options)}
    return Options(**{name: value for name, value in values.items() if name in option_names})


def usage_error(message: str) -> NoReturn:
    """Prints the usage line and the message, and exits with status 255."""
    _parser().error(message)


def add_flags(command: Sequence[str], *flags: str) -> tuple[str, ...]:
    """Returns the command with `flags` inserted after its own flags, before any node arguments."""
    split = end_of_flags(command)
    return (*command[:split], *flags, *command[split:])


def first_extension(argv: list[str]) -> str:
    """Returns the first flag or fault in `argv` that Maelstrom 0.2.4 does not support, or ""."""
    for arg, following in zip(argv, [*argv[1:], ""], strict=False):
        flag, _, value = arg.partition("=")
        if flag in EXTENSION_FLAGS:
            return arg
        if flag == "--nemesis":
            faults = value or following
            if any(fault != "partition" for fault in comma_list(faults)):
                return f"--nemesis {faults}"
    return ""


def end_of_flags(argv: Sequence[str]) -> int:
    """Returns the index of the "--" before the node's arguments, or else the length of `argv`."""
    return argv.index("--") if "--" in argv else len(argv)


def _show_workload_help(argv: Sequence[str]) -> None:
    """Handles `-w WORKLOAD --help`: prints the workload's documentation and exits."""
    parser = Parser(add_help=False, allow_abbrev=False)
    parser.add_argument("-w", "--workload", nargs="?")
    parser.add_argument("-h", "--help", action="store_true")
    args, _ = parser.parse_known_args(argv)
    if args.help and args.workload in WORKLOADS:
        print(description(args.workload))
        print(f"Example: ./maelstrom test -w {args.workload} --bin FILE --time-limit 10 --rate 10")
        print("Options: ./maelstrom test --help")
        sys.exit(0)


def _reject_unknown_flags(leftovers: list[str]) -> None:
    if unknown := [arg for arg in leftovers if arg.startswith("-")]:
        matches = [name for arg in unknown for name in get_close_matches(arg, FLAG_BY_NAME, 1)]
        hint = f"; did you mean {', '.join(matches)}?" if matches else ""
        usage_error(
            f"unrecognized arguments: {' '.join(leftovers)}{hint}\n"
            "Arguments for the node go after --."
        )


def _check_combinations(args: argparse.Namespace) -> None:
    faults = [name for name in args.nemesis if name in SIMULATION_FAULTS]
    if faults and not args.simulate:
        usage_error(f"--nemesis {','.join(faults)} requires --simulate")
    if args.constants and not args.simulate:
        usage_error("--constants requires --simulate")
    if args.search and (args.schedule or args.trial):
        flag = "--operations" if args.schedule else "--trial"
        usage_error(f"--search cannot be used with {flag}, which replays one test; remove either")


def executable(text: str, parser: Parser) -> Path:
    """Returns the absolute path of --bin, after checking that it is an executable file."""
    path = Path(text).resolve()
    if not path.is_file():
        problem = "is a folder" if path.is_dir() else "does not exist"
    elif not os.access(path, os.X_OK):
        problem = f"is not executable (try chmod +x {text})"
    else:
        return path
    parser.error(
        f"--bin {text} {problem}. --bin takes the path of one executable; to run a command such "
        "as `java -jar /path/to/node.jar`, wrap it in a shell script"
    )


def _concurrency(text: str | None, workload: str, node_count: int) -> int:
    """Returns the number of clients for a --concurrency value such as "10" or "4n"."""
    per_node = WORKLOADS[workload].threads_per_node
    text = text or f"{per_node}n"
    if re.fullmatch(r"[0-9]{1,9}", text):
        clients = int(text)
    elif re.fullmatch(r"[0-9]{1,9}n", text):
        clients = int(text.removesuffix("n")) * node_count
    else:
        clients = 0  # rejected below

    if not 1 <= clients <= MAX_CLIENTS:
        usage_error(
            "argument --concurrency: must be a total such as 10, or a number per node such as 4n, "
            f"that gives 1 to {MAX_CLIENTS:,} clients, not {text!r}"
        )
    if per_node > 1 and clients % (per_node * node_count):
        usage_error(
            f"--concurrency {text} gives {clients} clients, but {workload} needs a multiple of "
            f"{per_node * node_count} ({per_node} per node); try {per_node}n or {2 * per_node}n"
        )
    return clients


def _notes(
    args: argparse.Namespace, node_count: int, test_args: Sequence[str], node_args: Sequence[str]
) -> tuple[str, ...]:
    """Returns notes about flags that are ignored, implied, or apparently misplaced."""
    notes = [
        f"{name} has no effect: {why}"
        for name, (_, why) in IGNORED_FLAGS.items()
        if getattr(args, name)
    ]
    if not any(arg.startswith(("-w", "--workload")) for arg in test_args):
        notes.append(f"using the default workload, {args.workload}")
    per_node = WORKLOADS[args.workload].threads_per_node
    if not args.concurrency and per_node > 1:
        notes.append(f"using --concurrency {per_node}n, the default for {args.workload}")
    if "corrupt" in args.nemesis and node_count < 3:
        notes.append("--nemesis corrupt has no effect: it needs at least 3 nodes")

    # Point out test options that appear after --. Short flags and our extensions, such as --seed,
    # are exempt, because the node may well have options with those names.
    long_flags = [arg.partition("=")[0] for arg in node_args if arg.startswith("--")]
    maelstrom_flags = FLAG_BY_NAME.keys() - EXTENSION_FLAGS
    if misplaced := [name for name in long_flags if name in maelstrom_flags]:
        notes.append(f"passing {', '.join(misplaced)} to the nodes; test options go before --")
    return tuple(notes)
