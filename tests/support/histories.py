"""Builds small histories, and writes them to files."""

from __future__ import annotations

from pathlib import Path

from workbench.model.edn import Keyword
from workbench.model.history import Op

MISMATCH = [Keyword("precondition-failed"), "expected 3, but had 2"]


def written(folder: Path, text: str | bytes) -> Path:
    path = folder / "history"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return path


def events(*rows: tuple[object, ...]) -> list[Op]:
    """Builds events, one second apart, from (process, type, f, value[, error]) tuples."""
    return [
        Op(process, type, f, value, index * 10**9, index, *error)  # type: ignore[arg-type]
        for index, (process, type, f, value, *error) in enumerate(rows)
    ]
