"""Tests for Map.apply: read, write, cas and transactions. This file needs only pytest."""

from __future__ import annotations

import json
import tracemalloc
from random import Random
from typing import Any

import pytest

from learn import chapter1
from node import Body, RPCError
from raft import Map

NOT_FOUND = {"type": "error", "code": 20, "text": "not found"}


def read(key: Any) -> Body:
    return {"type": "read", "key": key}


def write(key: Any, value: Any) -> Body:
    return {"type": "write", "key": key, "value": value}


def cas(key: Any, old: Any, new: Any) -> Body:
    return {"type": "cas", "key": key, "from": old, "to": new}


def txn(*operations: list[Any]) -> Body:
    return {"type": "txn", "txn": list(operations)}


# Operations

both_maps = pytest.mark.parametrize("Map", [Map, chapter1.Map], ids=["raft.py", "chapter1.py"])


@both_maps
def test_a_read_returns_the_value_of_a_key(Map: Any) -> None:
    state = Map({1: 2, 3: None})
    assert state.apply(read(1)) == (state, {"type": "read_ok", "value": 2})
    assert state.apply(read(3)) == (state, {"type": "read_ok", "value": None})
    assert state.apply(read(4)) == (state, NOT_FOUND)


@both_maps
def test_a_write_returns_a_new_map_and_leaves_the_old_one_unchanged(Map: Any) -> None:
    old = Map({1: 2})
    new, reply = old.apply(write(1, 5))
    assert reply == {"type": "write_ok"}
    assert (dict(old.map), dict(new.map)) == ({1: 2}, {1: 5})


@both_maps
def test_a_cas_writes_only_if_the_value_matches(Map: Any) -> None:
    old = Map({1: 2})
    new, reply = old.apply(cas(1, 2, 3))
    assert reply == {"type": "cas_ok"}
    assert (dict(old.map), dict(new.map)) == ({1: 2}, {1: 3})
    text = "expected 4, but had 2"
    assert old.apply(cas(1, 4, 3)) == (old, {"type": "error", "code": 22, "text": text})
    assert old.apply(cas(7, 2, 3)) == (old, NOT_FOUND)


# As JSON, these all differ. But Python takes most of them for false, and some for equal.
CONFUSABLE_VALUES: list[Any] = [None, False, 0, 1, True, "", [], {}]


def value_as_json(state: Map, key: Any) -> str:
    _, reply = state.apply(read(key))
    return json.dumps(reply["value"])


@pytest.mark.parametrize("value", CONFUSABLE_VALUES, ids=json.dumps)
def test_a_write_stores_its_value_whatever_the_key_held(value: Any) -> None:
    for old in Map(), *(Map({1: stored}) for stored in CONFUSABLE_VALUES):
        new, reply = old.apply(write(1, value))
        assert reply == {"type": "write_ok"}
        assert value_as_json(new, 1) == json.dumps(value), old


@pytest.mark.parametrize("stored", CONFUSABLE_VALUES, ids=json.dumps)
def test_a_cas_stores_its_value_whatever_the_key_held(stored: Any) -> None:
    for value in CONFUSABLE_VALUES:
        new, reply = Map({1: stored}).apply(cas(1, stored, value))
        assert reply == {"type": "cas_ok"}
        assert value_as_json(new, 1) == json.dumps(value)


@pytest.mark.parametrize("expected", CONFUSABLE_VALUES, ids=json.dumps)
def test_a_cas_fails_on_any_other_value_and_on_a_missing_key(expected: Any) -> None:
    other_values = [value for value in CONFUSABLE_VALUES if value is not expected]
    for stored in other_values:
        new, reply = Map({1: stored}).apply(cas(1, expected, 7))
        assert reply.get("code") == 22, stored
        assert value_as_json(new, 1) == json.dumps(stored)

    empty = Map()
    assert empty.apply(cas(1, expected, 7)) == (empty, NOT_FOUND)


@pytest.mark.parametrize(
    ("expected", "stored", "text"),
    [
        ("a", "b c", "expected a, but had b c"),
        ("", 'it\'s "é"\n', 'expected , but had it\'s "é"\n'),
        (True, False, "expected true, but had false"),
        (-1, "-1", "expected -1, but had -1"),
        (None, 1.5, "expected , but had 1.5"),
    ],
)
def test_a_failed_cas_has_the_tutorials_text(expected: Any, stored: Any, text: str) -> None:
    assert Map({1: stored}).apply(cas(1, expected, 0))[1]["text"] == text


def test_a_failed_cas_abbreviates_large_values() -> None:
    state = Map({1: "x" * 101, 2: [1]})
    text = f"expected {{...}}, but had {'x' * 100}..."
    assert state.apply(cas(1, {"a": 1}, 0))[1]["text"] == text
    assert state.apply(cas(2, 10**99, 0))[1]["text"] == f"expected {10**99}, but had [...]"
    assert state.apply(cas(2, 10**100, 0))[1]["text"] == f"expected {10**99}..., but had [...]"


def test_a_map_shows_its_items() -> None:
    state, _ = Map({1: "a"}).apply(write(True, [2]))
    assert repr(state) == "Map({1: 'a', True: [2]})"
    assert repr(Map()) == "Map({})"


def test_an_unknown_operation_is_error_10() -> None:
    with pytest.raises(RPCError, match="error 10: no such operation: fly"):
        Map().apply({"type": "fly", "key": 1})


# Transactions


def test_a_transaction_applies_its_operations_in_order() -> None:
    first = [5]
    state, reply = Map({1: "a", 2: first}).apply(
        txn(
            ["r", 1, None],
            ["w", 1, "b"],
            ["r", 1, None],
            ["append", 2, 6],
            ["append", 3, 7],
            ["r", 2, None],
            ["r", 4, None],
        )
    )
    assert reply == {
        "type": "txn_ok",
        "txn": [
            ["r", 1, "a"],
            ["w", 1, "b"],
            ["r", 1, "b"],
            ["append", 2, 6],
            ["append", 3, 7],
            ["r", 2, [5, 6]],
            ["r", 4, None],
        ],
    }
    assert state.map == {1: "b", 2: [5, 6], 3: [7]}
    # The append must not mutate the original list, because a log entry may refer to it.
    assert first == [5]


def test_a_transaction_that_appends_to_a_non_list_changes_nothing() -> None:
    old = Map({0: 0, 1: "a"})
    text = "cannot append to key 0: its value 0 is not a list"
    reply = {"type": "error", "code": 12, "text": text}
    assert old.apply(txn(["w", 1, "b"], ["append", 0, 2])) == (old, reply)
    assert old.map == {0: 0, 1: "a"}


def test_a_transaction_quotes_a_key_as_json() -> None:
    """Python's repr would depend on its version of Unicode, so replicas could reply differently."""
    key = "\U0001fae9"
    _, reply = Map({key: True}).apply(txn(["append", key, 2]))
    assert reply["text"] == r'cannot append to key "\ud83e\udee9": its value true is not a list'
    _, reply = Map({key: ["x" * 100_000]}).apply(txn(["append", key, 2]))
    assert reply["text"] == r'the list at key "\ud83e\udee9" would exceed 100,000 bytes'


# Large maps


def test_every_version_of_a_growing_map_keeps_its_contents() -> None:
    rng, state, model = Random(1), Map(), dict[Any, int]()
    versions = []
    for value in range(5_000):
        key = rng.choice([rng.randrange(-999, 999), f"k{rng.randrange(999)}", rng.random()])
        state, _ = state.apply(write(key, value))
        model[key] = value
        if value % 500 == 0:
            versions.append((state, model.copy()))
    for version, expected in [*versions, (state, model)]:
        assert version.map == expected and len(version.map) == len(expected)


def test_keys_with_the_same_hash_remain_distinct() -> None:
    items = {number * (2**61 - 1): number for number in range(100)}
    assert Map(items).map == items


def test_a_write_copies_only_a_small_part_of_a_large_map() -> None:
    state = Map(dict.fromkeys(range(20_000)))
    tracemalloc.start()
    try:
        state.apply(write(7, 1))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10_000
