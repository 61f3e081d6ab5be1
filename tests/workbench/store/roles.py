"""The nodes' roles over time, from the lines that the nodes print on stderr.

raft.py prints a line in a regular form for each change of role or term, and so does the tutorial's
Raft. A node's log has it with its time, and marks each start, kill and pause.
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
DOWN, PAUSED, SILENT = "down", "paused", "silent"


class State(NamedTuple):
    """The state of a node, and the words in which the node reported it."""

    name: str  # a role, DOWN, PAUSED or SILENT
    term: int | None = None
    text: str = ""  # the role and its reason


class Span(NamedTuple):
    """A span of time, in ns, during which a node was in a state."""

    node: str
    start: int
    end: int
    state: State


def leader(states: Mapping[str, State]) -> tuple[str, int] | None:
    """Returns the leader and its term, from the nodes' last states; None if there is none.

    Of several leaders it returns that of the latest term: an old leader that is cut off may not
    know its successor.
    """
    terms = {node: state.term or 0 for node, state in states.items() if state.name == "leader"}
    return max(terms.items(), key=lambda item: item[1], default=None)


def parse_state(node: str, text: str) -> State | None:
    """Parses a line; None if it does not have a regular form, or names another node."""
    if match := TUTORIAL_ROLE_LINE.search(text):
        return State(match[1], int(match[2]), match[0])
    match = ROLE_LINE.fullmatch(text)
    if not match or match[1] != node:
        return None
    return State(match[4].removeprefix("pre-"), int(match[2]), match[3])


def spans(log: Path, until: int) -> Iterator[Span]:
    """Yields the spans of a node until the end of the run."""
    begin, state = 0, State(SILENT)
    role = state  # also during a pause
    for seconds, text in node_log.read(log):
        mark = text.removeprefix(f"{node_log.MARK_PREFIX}{log.stem}: ")
        before = state
        if mark == "paused" and state.name != DOWN:
            state = State(PAUSED)
        elif mark == "resumed":
            state = role
        elif mark == "killed" or mark.startswith("start "):
            state = role = State(DOWN if mark == "killed" else SILENT)
        elif new_role := parse_state(log.stem, text):
            role = new_role
            state = state if state.name == PAUSED else role
        time = min(int(seconds * SECOND), until)
        if state != before and time > begin:
            yield Span(log.stem, begin, time, before)
            begin = time
    if begin < until:
        yield Span(log.stem, begin, until, state)
