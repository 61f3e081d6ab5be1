"""Schedules: explicit operations that replace generated ones, as given to --operations.

Each operation is an EDN vector such as `[0.1 0 :write [0 3]]`: the start time in seconds after
setup, the client number, and the operation's :f and :value as in history.edn. Client i sends its
requests to node i mod node-count.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from workbench.model import edn
from workbench.model.edn import Keyword

MAX_START_SECONDS = 10_000
# Times are written with a precision of 0.1 ms, which is finer than the delay of any message.
TIME_DECIMALS = 4


class ScheduledOp(NamedTuple):
    """An operation that a given client invokes at a given time (in seconds)."""

    time: float
    client: int
    f: str
    value: Any = None


def dumps(steps: Iterable[ScheduledOp]) -> str:
    """Formats a schedule as EDN."""
    return " ".join(
        edn.dumps([round(step.time, TIME_DECIMALS), step.client, Keyword(step.f), step.value])
        for step in steps
    )


def parse(text: str) -> list[ScheduledOp]:
    """Parses a schedule. Raises ValueError if it is malformed."""
    operations = []
    for _, form in edn.read_forms(text):
        match form:
            case [int() | float() as time, int() as client, Keyword(name=f), value] if (
                0 <= time <= MAX_START_SECONDS and client >= 0
            ):
                operations.append(ScheduledOp(time, client, f, value))
            case _:
                raise ValueError(
                    "expected [SECONDS CLIENT :f VALUE], such as [0.1 0 :write [0 3]], "
                    f"but got {edn.dumps(form)}"
                )
    return operations
