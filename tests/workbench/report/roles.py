"""Reconstructs each node's Raft role over time from its log.

Both raft.py and the tutorial's Raft log a line in a fixed format whenever their role or term
changes. Starts, kills and pauses come from the "---" lines that the workbench adds to the log.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from workbench.clock import SECOND
from workbench.store import node_log

ROLE_LINE = re.compile(
    r"(\S+) term ([0-9]{1,18}): ((follower|pre-candidate|candidate|leader)(?:(?: of |, ).*)?)"
)
TUTORIAL_ROLE_LINE = re.compile(r"\b[Bb]ecame (follower|candidate|leader) for term ([0-9]{1,18})\b")
DOWN, PAUSED = "down", "paused"
SILENT = "silent"  # running, but has not logged a role yet


class State(NamedTuple):
    """A node's role or process state."""

    name: str  # a role, DOWN, PAUSED or SILENT
    term: int | None = None
    text: str = ""  # as logged, for example "follower of n0"


class Span(NamedTuple):
    """An interval (ns) during which a node stayed in one state."""

    node: str
    start: int
    end: int
    state: State


def leader(states: Mapping[str, State]) -> tuple[str, int] | None:
    """Returns (node, term) for the current leader, or None.

    The highest term wins, because a partitioned leader may not know that it has been deposed.
    """
    terms = {node: state.term or 0 for node, state in states.items() if state.name == "leader"}
    return max(terms.items(), key=lambda item: item[1], default=None)


def parse_state(node: str, text: str) -> State | None:
    """Parses a log line. Returns None unless it announces a role for this node."""
    if match := TUTORIAL_ROLE_LINE.search(text):
        role, term = match.groups()
        return State(role, int(term), match[0])
    if match := ROLE_LINE.fullmatch(text):
        named_node, term, description, role = match.groups()
        if named_node == node:
            return State(role.removeprefix("pre-"), int(term), description)
    return None


def spans(log: Path, until: int) -> Iterator[Span]:
    """Yields the consecutive spans in a node's log, from time 0 to `until` (ns)."""
    begin = 0
    state = State(SILENT)
    role = state  # the state to return to after a pause
    prefix = f"{node_log.MARK_PREFIX}{log.stem}: "
    for seconds, text in node_log.read(log):
        mark = text.removeprefix(prefix) if text.startswith(prefix) else ""
        before = state
        if mark == "paused" and state.name != DOWN:
            state = State(PAUSED)
        elif mark == "resumed":
            state = role
        elif mark == "killed":
            state = role = State(DOWN)
        elif mark.startswith("start "):
            state = role = State(SILENT)
        elif new_role := parse_state(log.stem, text):
            role = new_role
            if state.name != PAUSED:
                state = role

        time = min(int(seconds * SECOND), until)
        if state != before and time > begin:
            yield Span(log.stem, begin, time, before)
            begin = time
    if begin < until:
        yield Span(log.stem, begin, until, state)
