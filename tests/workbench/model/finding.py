"""A finding: something that went wrong in a run, or that its user should know."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from workbench.model.edn import Keyword, keyed

SEVERITIES = "cause", "reason", "warning", "note"  # in the order in which findings are told


@dataclass(frozen=True)
class Finding:
    """A statement about a run, with a hint and the events that show the problem."""

    text: str
    hint: str = ""
    # "cause": why operations failed. "reason": why the verdict is not valid. "warning": a fault
    # that the real Maelstrom accepts. "note": anything else.
    severity: str = "cause"
    node: str = ""
    time: int | None = None  # ns
    operations: tuple[int, ...] = ()  # indices in the history
    messages: tuple[int, ...] = ()  # ids
    topic: str = ""  # of the findings with the same cause and topic, only the first is told
    count: int = 1
    missing: bool = False  # whether it reports a lack that later operations could still fill
    is_safety: bool = False  # whether it reports wrong data, or a violated safety invariant of Raft

    @classmethod
    def from_fields(cls, fields: Mapping[str, Any]) -> Finding:
        """Makes a finding from the fields that a file has, with lists in place of tuples."""
        finding = cls(**fields)
        return replace(finding, operations=(*finding.operations,), messages=(*finding.messages,))

    def to_edn(self) -> dict[Keyword, Any]:
        """Returns the fields that are not empty, for results.edn."""
        return keyed({name: value for name, value in vars(self).items() if value})

    def __str__(self) -> str:
        more = f"\nand {self.count - 1:,} more" if self.count > 1 else ""
        return self.text + (f"\n{self.hint}" if self.hint else "") + more
