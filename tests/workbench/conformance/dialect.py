"""What varies between correct implementations, as learned from the node under test."""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from functools import reduce
from operator import getitem
from typing import Any, NamedTuple

from workbench.model.protocol import Body

MIN_TIMEOUT, MAX_TIMEOUT = 0.15, 10.0  # seconds; the election timeouts that the tests allow for
# Clients write 9001, 9002, ..., which no other field of an entry is likely to be.
FIRST_VALUE, MAX_CLIENTS = 9001, 150
# In JSON text. Four digits take six characters, and some encoders break their lines.
BASE64 = re.compile(r"(?:[A-Za-z0-9+/]|\\+[rn]){6,}")
OWN_ID = re.compile(r"(?<![A-Za-z0-9\\])n1(?![A-Za-z0-9])")
FOUR_DIGIT_NUMBER = re.compile(r"(?<![\w.-])(\d{4})(?:\.0)?(?![\w.-])", re.ASCII)  # 9001 or 9001.0

Path = tuple[str | int, ...]  # the keys that lead to a part of a JSON value


class Position(NamedTuple):
    """Where a log ends, in the node's own numbers."""

    term: int
    at: int


class Sample(NamedTuple):
    """An entry that the node made as leader. `at` is its index, counted from 1."""

    entry: Any
    term: int
    at: int


@dataclass
class Dialect:
    """Tests count indexes from 1, as the paper does. This class translates for the node."""

    timeout: float | None = None  # seconds that the node once waited before it campaigned
    # The end of an empty log, which may differ between the two kinds of request.
    empty_in_votes: Position | None = None
    empty_in_appends: Position | None = None
    starts_with_own_term: bool = False  # whether that is its prev_log_term at the start of the log
    samples: list[Sample] = field(default_factory=list)  # of the first writes, in order
    no_op: Sample | None = None  # the entry with which it starts a term, if it has one
    # By a kind of message and one of its fields, a message in which the node sent that field
    examples: dict[tuple[str, str], Body] = field(default_factory=dict)

    @property
    def log_start(self) -> Position:
        """Where an empty log ends, in the numbers of the node's append_entries."""
        return self.empty_in_appends or self.empty_in_votes or Position(0, 0)

    def learn_log_start(self, previous: Position, term: int) -> None:
        """Learns from the previous entry in an append_entries of a node that had an empty log.

        That is the start of the log, unless the node has already appended a no-op.
        """
        is_no_op = previous.term == term and previous.at > self.log_start.at
        if not (self.empty_in_appends or is_no_op):
            self.empty_in_appends = previous
            self.starts_with_own_term = previous.term == term

    def make_entry(self, sample: Sample, term: int, index: int) -> Any:
        """Returns a sample's entry, as if it had this term and index."""
        entry = deepcopy(sample.entry)
        for path, number in _integers(sample.entry):
            if path in self._paths_of("term"):
                _set_at(entry, path, term)
            elif path in self._paths_of("at"):
                _set_at(entry, path, number + index - sample.at)
        return as_from_n2(entry)

    def term_of(self, entry: Any) -> int | None:
        """Returns the term of one of the node's entries, if it is known where to find it."""
        for path, number in _integers(entry):
            if path in self._paths_of("term"):
                return number
        return None

    def _paths_of(self, name: str) -> list[Path]:
        """Returns where all samples hold their "term", or their index ("at") from any origin."""
        if not self.samples:
            return []

        def offsets_in(sample: Sample) -> set[tuple[Path, int]]:
            expected = getattr(sample, name)
            return {(path, number - expected) for path, number in _integers(sample.entry)}

        in_all_samples = set.intersection(*map(offsets_in, self.samples))
        allowed_offsets = [0] if name == "term" else [-1, 0, 1]
        return [path for path, offset in in_all_samples if offset in allowed_offsets]


def as_from_n2(data: Any) -> Any:
    """Returns a copy of what n1 made, without any id of its own that it may use again."""

    def rename_in_base64(word: re.Match[str]) -> str:
        renamed, count = OWN_ID.subn("n2", _decode(word[0]))
        if count == 0:
            return word[0]
        return b64encode(renamed.encode("latin-1")).decode().rstrip("=")

    text = BASE64.sub(rename_in_base64, json.dumps(data))
    return json.loads(OWN_ID.sub("n2", text))


def values_in(data: Any) -> list[int]:
    """Returns the clients' values in an entry or a message, even inside JSON text or Base64."""
    text = json.dumps(data)
    decoded = [_decode(word) for word in BASE64.findall(text)]
    searchable = " ".join([text, *decoded])
    numbers = map(int, FOUR_DIGIT_NUMBER.findall(searchable))
    return [number for number in numbers if FIRST_VALUE <= number < FIRST_VALUE + MAX_CLIENTS]


def _decode(word: str) -> str:
    """Returns a character for each byte of a match of BASE64, or none if it is not Base64."""
    try:
        return b64decode(re.sub(r"\\+.", "", word) + "==").decode("latin-1")
    except ValueError:
        return ""


def _integers(value: Any, path: Path = ()) -> Iterator[tuple[Path, int]]:
    """Yields each integer that is nested in a JSON value, with its path."""
    if type(value) is int and path:
        yield path, value
    elif isinstance(value, dict | list):
        children = value.items() if isinstance(value, dict) else enumerate(value)
        for key, child in children:
            yield from _integers(child, (*path, key))


def _set_at(entry: Any, path: Path, number: int) -> None:
    parent = reduce(getitem, path[:-1], entry)
    parent[path[-1]] = number
