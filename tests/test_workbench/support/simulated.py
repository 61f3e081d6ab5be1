"""Runs tests of the bench in virtual time, on small nodes whose programs are in the tests."""

from __future__ import annotations

import shlex
import tempfile
from pathlib import Path

from test_workbench.support.terminal import runnable
from workbench.cli import command_line
from workbench.explain import explain
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.run.runner import Runner
from workbench.workloads import check_run

NODE = """\
import sqlite3, sys, threading, time
from node import Node, RPCError

node = Node()
{}
node.main()
"""
ECHO = """
@node.on("echo")
def echo(msg):
    node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]})
"""


def simulate(folder: Path, program: Path | str, words: str) -> Record:
    """Runs `./maelstrom test` with these words on one node, unless they have a --node-count.

    `program` is a node's path, or the lines that a program has between its Node() and main().
    """
    folder = Path(tempfile.mkdtemp(dir=folder))
    (folder / "node-logs").mkdir()
    if isinstance(program, str):
        program = runnable(folder / "program.py", NODE.format(program))
    command = f"--bin {shlex.quote(str(program))} --simulate --seed 1 --node-count 1 {words}"
    record = Record(command_line.parse(shlex.split(command)), folder)
    Runner(record).run()
    return record


def ends(run: Record) -> list[Op]:
    """The completions of the clients' operations."""
    return [op for op in run.history if op.process != "nemesis" and op.type != "invoke"]


def problems(run: Record) -> list[str]:
    """The faults that make a run invalid or worse, besides its history."""
    return [str(fault) for fault in (run.metadata.violation, run.metadata.crash) if fault]


def findings(run: Record) -> list[str]:
    """The findings on a run, as text."""
    check_run(run)
    return [str(finding) for finding in explain(run)]
