"""A breakpoint in a simulated node: the prompt shows all nodes, and takes as long as the user."""

from __future__ import annotations

import io
import re
import select
import sys
from pathlib import Path

import pytest

from test_workbench.support.findings import matches
from test_workbench.support.simulated import ends, problems, simulate
from workbench.run import simulation, virtual_node

PROGRAM = """
seen = []

def echo(msg):
    seen.append(msg["body"]["echo"])
    if len(seen) == 2:
        {}
    node.reply(msg, {{"type": "echo_ok", "echo": seen[-1]}})

def count():
    hidden = [7]
    def use():
        return hidden
    node.on("count", lambda msg: use())

count()
node.on("echo", echo, blocking={})
"""
WORDS = "-w echo --node-count 2 --concurrency 2 --rate 10 --time-limit 2"


class Slow(io.StringIO):
    """A user who types a line after half a second of real time."""

    def readline(self, *size: int) -> str:  # type: ignore[override]
        select.select([], [], [], 0.5)
        return super().readline(*size)


@pytest.fixture
def screen(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    screen = io.StringIO()
    monkeypatch.setattr(sys, "__stdout__", screen)
    monkeypatch.setattr(simulation, "MAX_TURN_SECONDS", 1)  # less than a user takes at a prompt
    monkeypatch.setattr(virtual_node, "MAX_HANDLER_SECONDS", 1)
    return screen


@pytest.mark.parametrize("blocking", [False, True])
def test_a_breakpoint_shows_all_nodes_and_q_ends_the_run(
    blocking: bool, tmp_path: Path, screen: io.StringIO, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = 'p msg["body"]["type"]\np [len(nodes[n].seen) for n in nodes]\n'
    typed += 'p nodes["n0"].hidden\nn\nc\nq\n'
    monkeypatch.setattr(sys, "__stdin__", Slow(typed))
    run = simulate(tmp_path, PROGRAM.format("breakpoint()", blocking), WORDS)
    assert re.search(r"'echo'\n.*\[(2, \d|\d, 2)\]\n", screen.getvalue(), re.DOTALL)
    assert "[7]\n" in screen.getvalue()
    assert not problems(run)
    assert matches(run.metadata.interruption, "interrupted", by="the debugger")
    assert {op.type for op in ends(run)} == {"ok"}


def test_one_q_ends_the_run_although_each_node_has_a_breakpoint(
    tmp_path: Path, screen: io.StringIO, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "__stdin__", Slow("q\n"))
    program = "node.on_init(lambda: node.every(1, lambda: [breakpoint() for _ in range(3)]))"
    run = simulate(tmp_path, program, f"{WORDS} --rate 0")
    assert run.metadata.interruption and screen.getvalue().count("(Pdb)") == 1
    assert not sys.gettrace()  # a traced thread has no time limit, so a later test would hang
