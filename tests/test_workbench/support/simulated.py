"""Runs tests of the bench in virtual time, on small nodes whose programs are in the tests."""

from __future__ import annotations

import shlex
import tempfile
from pathlib import Path

from test_workbench.support.findings import RENDERING_FAILED
from test_workbench.support.terminal import runnable
from workbench.cli import command_line
from workbench.explain import explain
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.report.diagnostics import render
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


def problems(run: Record) -> list[Finding]:
    """Returns the protocol violation or the abort that stopped a run, if any."""
    return _renderable([*filter(None, [run.metadata.violation, run.metadata.abort])], run)


def findings(run: Record) -> list[Finding]:
    """Checks a run and returns its findings."""
    check_run(run)
    return _renderable(explain(run), run)


def _renderable(findings: list[Finding], run: Record) -> list[Finding]:
    """Asserts that each finding has the fields that its template needs."""
    for finding in findings:
        assert RENDERING_FAILED not in render(finding, run)
    return findings
