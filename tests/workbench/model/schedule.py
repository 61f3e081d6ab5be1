"""Operations that the user lists instead of random ones: --operations '[0.1 0 :write [0 3]]'.

Each is written in EDN, as in history.edn: the time in seconds since the first operation may start,
the number of the client, and f and value of the operation. Client 4 of 3 nodes asks the node 4 mod
3, the second one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from workbench.model import edn
from workbench.model.edn import Keyword

MAX_START_SECONDS = 10_000
TIME_DECIMALS = 4  # 0.1 ms, less than the time that a message takes


class ScheduledOp(NamedTuple):
    """An operation, and when its client starts it."""

    time: float
    client: int
    f: str
    value: Any = None


def text(steps: Iterable[ScheduledOp]) -> str:
    """Returns the operations as EDN text."""
    return " ".join(
        edn.dumps([round(step.time, TIME_DECIMALS), step.client, Keyword(step.f), step.value])
        for step in steps
    )


def steps(text: str) -> list[ScheduledOp]:
    """Parses operations from EDN text. Raises ValueError for any other form."""
    operations = []
    for _, form in edn.numbered(text):
        match form:
            case [int() | float() as time, int() as client, Keyword(name=f), value] if (
                0 <= time <= MAX_START_SECONDS and client >= 0
            ):
                operations.append(ScheduledOp(time, client, f, value))
            case _:
                shape = "[SECONDS CLIENT :f VALUE], for example [0.1 0 :write [0 3]]"
                raise ValueError(f"each operation is {shape}, not {edn.dumps(form)}")
    return operations
