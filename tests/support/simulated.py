"""Runs simulated tests in-process, usually on a small node that the test defines inline."""

from __future__ import annotations

import shlex
import tempfile
from pathlib import Path

from support.findings import RENDERING_FAILED
from support.terminal import runnable
from workbench.cli import flags
from workbench.explain import explain
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.report.diagnostics import render
from workbench.run.runner import check_run, execute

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


def simulate(folder: Path, program: Path | str, args: str) -> Record:
    """Simulates a test, on one node by default, and returns its record without a verdict.

    `program` is either a path, or source code to insert between `node = Node()` and `node.main()`.
    """
    folder = Path(tempfile.mkdtemp(dir=folder))
    if isinstance(program, str):
        program = runnable(folder / "program.py", NODE.format(program))
    command = f"--bin {shlex.quote(str(program))} --simulate --seed 1 --node-count 1 {args}"
    record = Record(flags.parse(shlex.split(command)), folder)
    execute(record)
    return record


def ends(run: Record) -> list[Op]:
    """Returns the completions of client operations."""
    return [op for op in run.history if op.process != "nemesis" and op.type != "invoke"]


def problems(run: Record) -> list[Finding]:
    """Returns the findings that stopped a run early, such as a protocol violation or a crash."""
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
