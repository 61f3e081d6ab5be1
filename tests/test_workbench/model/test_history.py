"""Pairing events into operations, and splitting histories by key."""

from __future__ import annotations

import re

import pytest

from support.histories import events
from workbench.model.edn import Keyword
from workbench.model.history import (
    HistoryError,
    Op,
    Partition,
    by_key,
    completed_operations,
    operations,
    partitions,
    shorten,
)


def test_pairs_invocations_with_completions() -> None:
    ops = events(
        (0, "invoke", "read", None),
        (1, "invoke", "write", 3),
        (1, "ok", "write", 3),
        (0, "ok", "read", 3),
        (0, "invoke", "cas", [1, 2]),
        (1, "invoke", "read", None),
        (0, "fail", "cas", None, Keyword("timed-out")),
        (1, "info", "read", None, Keyword("net-timeout")),
        (2, "invoke", "write", 4),
    )
    summaries = [
        (str(op), op.type, op.invocation.index, op.end_index, op.error) for op in operations(ops)
    ]
    assert summaries == [
        ("read 3", "ok", 0, 3, None),
        ("write 3", "ok", 1, 2, None),
        ("cas 1 to 2", "fail", 4, 6, Keyword("timed-out")),
        ("read nil", "info", 5, None, Keyword("net-timeout")),
        ("write 4", "info", 8, None, None),
    ]
    pairs = [(op.completion.index, op.invocation.index) for op in completed_operations(ops)]
    assert pairs == [(2, 1), (3, 0), (6, 4), (7, 5)]


@pytest.mark.parametrize(
    ("ops", "problem"),
    [
        ([(0, "ok", "read", 1)], "process 0 completes a read at index 0 without a matching"),
        ([(0, "invoke", "read", None), (0, "ok", "write", 1)], "completes a write at index 1"),
        ([(0, "invoke", "cas", [1, 2, 3])], "the cas at index 0 must be [from to], not [1 2 3]"),
    ],
)
def test_malformed_operations_are_reported(ops: list[tuple[object, ...]], problem: str) -> None:
    with pytest.raises(HistoryError, match=re.escape(problem)):
        operations(events(*ops))


def test_splits_a_history_by_key() -> None:
    keyed = events(
        (0, "invoke", "write", [0, 2]),
        ("nemesis", "info", "kill", None),
        (1, "invoke", "cas", [1, [3, 1]]),
        (0, "ok", "write", [0, 2]),
        (1, "fail", "cas", None),
    )
    values = {key: [op.value for op in ops] for key, ops in by_key(keyed).items()}
    assert values == {0: [2, 2], 1: [[3, 1], None]}
    single = events((0, "invoke", "write", [1, 2]), (0, "invoke", "read", None))
    assert by_key(single) == {None: single}  # the read has no key, so [1 2] is a plain value
    with pytest.raises(HistoryError, match=r"the cas at index 1 has .*not \[key \[from to\]\]"):
        by_key(events((0, "invoke", "read", [0, None]), (1, "invoke", "cas", [0, 5])))


def test_shorten_elides_the_middle() -> None:
    assert shorten("0123456789", 10) == "0123456789"
    assert shorten("0123456789", 9) == "012345…89"


def test_partitions_are_decoded_wherever_the_history_ends() -> None:
    grudge = {"n0": {"n1"}}
    events = [
        Op("nemesis", "info", "start-partition", Keyword("one"), 10, 0),
        Op("nemesis", "info", "start-partition", [Keyword("isolated"), grudge], 11, 1),
        Op("nemesis", "info", "stop-partition", None, 20, 2),
    ]
    assert list(partitions(events)) == [Partition("one", grudge, range(11, 20))]
    assert list(partitions(events[:2])) == [Partition("one", grudge, range(0))]
    assert list(partitions(events[:1])) == [Partition("one", {}, range(0))]
