"""Makes the Options of a test from its command line, and says how to mend a wrong one."""

from __future__ import annotations

import argparse
import os
import re
import shutil
import sys
from collections.abc import Sequence
from functools import cache
from pathlib import Path

from workbench.cli.arguments import MAX_NUMBER_CHARS, Parser, names_in, node_names
from workbench.cli.flags import MAX_CLIENTS, extension_flags, parser
from workbench.model.options import DEFAULT_NODES, KILL_TARGETS, Options, launcher
from workbench.run.nemesis import PARTITION_KINDS, SIMULATION_FAULTS
from workbench.workloads import WORKLOADS, description

JAVA_ARGUMENTS = {".java": "{path}", ".jar": "-jar {path}", ".class": "-cp {folder} {name}"}
NO_SSH = "the nodes run on this machine, without SSH"
IGNORED_OPTIONS = {  # Jepsen's options that change nothing here, and why
    "--username USER": NO_SSH,
    "--password PASSWORD": NO_SSH,
    "--ssh-private-key FILE": NO_SSH,
    "--strict-host-key-checking": NO_SSH,
    "--no-ssh": NO_SSH,
    "--leave-db-running": "the nodes end with the test",
    "--logging-json": "jepsen.log is text",
}


def parse(argv: Sequence[str]) -> Options:
    """Parses a command line. A wrong one exits with a message and status 255."""
    argv = list(argv)
    split = argv.index("--") if "--" in argv else len(argv)
    _describe_workload(argv[:split])
    args, others = _parse_options(argv[:split])
    path = _binary(args.bin)
    node_count = args.node_count or len(args.nodes)
    concurrency = _concurrency(args, node_count)
    _check_combinations(args)
    notes: list[str] = args.notes
    if not any(word.startswith(("-w", "--workload")) for word in argv[:split]):
        notes.append(f"no -w: the workload is {args.workload}")
    per_node = WORKLOADS[args.workload].threads_per_node
    if not args.concurrency and per_node > 1:
        notes.append(f"no --concurrency: {args.workload} takes {per_node}n, {concurrency} clients")
    if "corrupt" in args.nemesis and node_count < 3:
        notes.append("--nemesis corrupt has no effect: it strikes a minority of 3 or more nodes")
    if misplaced := _misplaced_options(argv[split + 1 :]):
        notes.append(f"options of the test belong before --; the nodes get {', '.join(misplaced)}")
    overrides = {
        "bin": path,
        "node_count": node_count,
        "nodes": () if args.node_count else args.nodes,
        "concurrency": concurrency,
        "notes": tuple(notes),
        "seed": int.from_bytes(os.urandom(4), "big") if args.seed is None else args.seed,
        "args": (*others, *argv[split + 1 :]),
    }
    seed = () if args.seed is not None else ("--seed", str(overrides["seed"]))
    overrides["command"] = (launcher(), "test", *argv[:split], *seed, *argv[split:])
    return Options(**(vars(args) | overrides))


def _parse_options(words: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
    """Parses the words before `--`. Also returns the words that are not options.

    The binary gets those words, as in Maelstrom (maelstrom.core/add-args).
    """
    p = parser()
    args, others = p.parse_known_args(words)
    extras, others = _jepsen_parser().parse_known_args(others)
    if any(word.startswith("-") for word in others):
        p.error(f"unrecognized arguments: {' '.join(others)}")
    nodes = () if args.nodes is DEFAULT_NODES else args.nodes
    args.nodes = tuple(dict.fromkeys([*extras.nodes_file, *nodes, *extras.node])) or DEFAULT_NODES
    args.notes = [
        f"{name.split()[0]} has no effect: {why}"
        for name, why in IGNORED_OPTIONS.items()
        if getattr(extras, name)
    ]
    return args, others


def _misplaced_options(words: Sequence[str]) -> list[str]:
    """Returns Maelstrom's options among the arguments for the binary.

    Skips short options and the bench's own options, which are more likely meant for the binary.
    """
    all_flags = {name for action in parser()._actions for name in action.option_strings}
    maelstrom_flags = all_flags - extension_flags()
    flags = [word.split("=")[0] for word in words if word.startswith("--")]
    return [name for name in flags if name in maelstrom_flags]


def _binary(text: str) -> Path:
    """Returns the path of --bin, which must be a file that can be run."""
    path, why = Path(text).resolve(), ""
    if not path.is_file():
        why = f"{text} {'is a folder' if path.is_dir() else 'does not exist'}"
        files = path.glob("*") if path.is_dir() else Path().glob(f"*/{path.name}")
        programs = (file for file in sorted(files) if file.is_file() and os.access(file, os.X_OK))
        if match := next(programs, None) or shutil.which(text):
            why += f"; did you mean --bin {os.path.relpath(match) if path.is_dir() else match}?"
        if " " in text:  # nodes run in another folder, so a script needs whole paths
            words = " ".join(
                str(Path(word).resolve()) if Path(word).is_file() else word for word in text.split()
            )
            why += f"; it takes one file: write a script with the lines #!/bin/sh and exec {words}"
    elif path.suffix in JAVA_ARGUMENTS and not path.read_bytes().startswith(b"#!"):
        start = JAVA_ARGUMENTS[path.suffix].format(path=path, folder=path.parent, name=path.stem)
        why = f"takes a script: write one with the lines #!/bin/sh and exec java {start}"
    elif not os.access(path, os.X_OK):
        why = f"{text} is not executable: chmod +x {text}, or give the program that is compiled "
        why += "from it"
    if why:
        parser().error(f"--bin {why}")
    return path


def _check_combinations(args: argparse.Namespace) -> None:
    """Refuses options that need --simulate, and empty lists of what the nemesis may choose from."""
    faults = [name for name in args.nemesis if name in SIMULATION_FAULTS]
    if faults and not args.simulate:
        parser().error(f"--nemesis {','.join(faults)} needs --simulate")
    if args.constants and not args.simulate:
        parser().error("--constants needs --simulate")
    for name, choices in ("partition_kinds", PARTITION_KINDS), ("kill_targets", KILL_TARGETS):
        if not getattr(args, name):
            parser().error(f"--{name.replace('_', '-')} needs at least one of {', '.join(choices)}")


def _describe_workload(words: Sequence[str]) -> None:
    """Prints the page of a workload and exits, if the words are `-w WORKLOAD --help`."""
    p = Parser(add_help=False, allow_abbrev=False)
    p.add_argument("-w", "--workload", nargs="?")
    p.add_argument("-h", "--help", action="store_true")
    args, _ = p.parse_known_args(words)
    if args.help and args.workload in WORKLOADS:
        print(description(args.workload))
        print(f"Example: ./maelstrom test -w {args.workload} --bin FILE --time-limit 10 --rate 10")
        print("Options: ./maelstrom test --help")
        sys.exit(0)


def _concurrency(args: argparse.Namespace, node_count: int) -> int:
    """Returns the number of clients. Some workloads need a multiple of the number of nodes."""
    per_node = WORKLOADS[args.workload].threads_per_node
    text = args.concurrency or f"{per_node}n"
    match = re.fullmatch(r"0*([1-9][0-9]*)(n?)", text)
    clients = int(match[1][:MAX_NUMBER_CHARS]) if match else 0
    if match and match[2] == "n":
        clients *= node_count
    if not 1 <= clients <= MAX_CLIENTS:
        parser().error(
            "argument --concurrency: must be a whole number, and may end in n (a number for each "
            f"node), for example 10 or 4n, and make 1 to {MAX_CLIENTS:,} clients, not {text!r}"
        )
    if per_node > 1 and clients % (per_node * node_count):
        parser().error(
            f"--concurrency {text} makes {clients} clients, but {args.workload} needs a multiple "
            f"of {per_node * node_count}, {per_node} for each node: "
            f"{per_node}n, {2 * per_node}n, ..."
        )
    return clients


@cache
def _jepsen_parser() -> Parser:
    """Returns the parser of Jepsen's options that are accepted for its users, but not recorded."""
    p = Parser(prog=parser().prog, usage=parser().usage, add_help=False, allow_abbrev=False)
    p.add_argument("--nodes-file", type=names_in, default=())
    p.add_argument("-n", "--node", type=node_names, action="extend", default=[])
    for words in IGNORED_OPTIONS:
        name, *value = words.split()
        p.add_argument(name, dest=words, action="store" if value else "store_true")
    return p
