"""The services behave like Maelstrom's, including their quirks."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from support.findings import matches
from support.simulated import findings, simulate
from workbench.model.verdict import get_in
from workbench.run.services import SEQ_KV_STATES, SeqKV, Service, Services

MISSING = {"type": "error", "code": 20, "text": "key does not exist"}
STORES = ("lin-kv", "seq-kv", "lww-kv")


def service(name: str, seed: int = 1) -> Service:
    return Services(random.Random(seed)).by_name[name]


def call(store: Service, type: str, src: str = "n0", **fields: Any) -> Any:
    """Sends a request for the key "a". Returns the value read, or else the whole reply."""
    reply = store.handle(src, {"type": type, "key": "a", **fields})
    return reply.get("value", reply)


def cas(store: Service, old: Any, new: Any, src: str = "n0", **fields: Any) -> Any:
    return call(store, "cas", src, **{**fields, "from": old, "to": new})


@pytest.mark.parametrize("name", STORES)
def test_store_supports_read_write_and_cas(name: str) -> None:
    store = service(name)
    assert call(store, "read") == MISSING
    # lww-kv sends each request to one of two replicas at random, so write often enough to reach
    # both.
    for _ in range(20):
        assert call(store, "write", value=1) == {"type": "write_ok"}
    assert call(store, "read") == 1
    rejected = cas(store, 2, 3)
    assert rejected == {"type": "error", "code": 22, "text": "current value 1 is not 2"}
    assert cas(store, 1, 3) == {"type": "cas_ok"}


@pytest.mark.parametrize("name", STORES)
def test_cas_can_create_a_key_except_in_lww_kv(name: str) -> None:
    reply = cas(service(name), 0, 1, create_if_not_exists=True)
    assert reply == (MISSING if name == "lww-kv" else {"type": "cas_ok"})


def test_keys_and_values_are_compared_by_type_and_value() -> None:
    store = service("lin-kv")
    for number, key in enumerate([1, "1", 1.0, True, None, [1], {"a": 1}]):
        assert call(store, "read", key=key) == MISSING
        call(store, "write", key=key, value=number)
    assert call(store, "read", key=1) == 0
    assert cas(store, 0.0, 1, key=1)["code"] == 22


def test_lin_kv_always_reads_the_latest_value() -> None:
    store = service("lin-kv")
    for number in range(50):
        call(store, "write", value=number)
        assert call(store, "read", f"n{number % 3}") == number


def test_seq_kv_serves_stale_reads_but_never_before_the_senders_last_write() -> None:
    store = service("seq-kv")
    for number in range(SEQ_KV_STATES - 1):
        call(store, "write", value=number)
        assert call(store, "read") == number
    first_reads = [call(store, "read", f"reader {number}") for number in range(300)]
    assert [first for first in first_reads if first == MISSING]
    assert {first for first in first_reads if first != MISSING} == {*range(SEQ_KV_STATES - 1)}
    # A write that changes the state brings its sender up to date.
    call(store, "write", "n1", key="another", value=1)
    assert call(store, "read", "n1") == SEQ_KV_STATES - 2


def test_seq_kv_can_be_made_to_read_the_oldest_allowed_state() -> None:
    for seed in range(9):
        store = service("seq-kv", seed)
        assert isinstance(store, SeqKV)
        store.reads_oldest = True
        for value in range(3):
            call(store, "write", value=value)
        assert call(store, "read") == 2 and call(store, "read", "n1") == MISSING


def test_seq_kv_may_evaluate_a_write_or_cas_on_an_old_state() -> None:
    """Rewriting an old value may have no effect, and a cas on the latest value may fail."""
    lost = rejected = 0
    for seed in range(200):
        store = service("seq-kv", seed)
        for number in (1, 2):
            call(store, "write", value=number)
        rejected += cas(store, 2, 2, "n1")["type"] == "error"
        call(store, "write", "n2", value=1)
        call(store, "write", "n3", key="another", value=1)
        lost += call(store, "read", "n3") == 2
    # A new client sees one of three states at random: no value, 1 or 2. Writing 1 has no effect if
    # it sees 1, so about a third of the 200 writes are lost.
    assert 40 < lost < 100
    # The cas fails unless the client sees 2, so about two thirds are rejected.
    assert 100 < rejected < 170


def test_half_of_lww_kv_reads_miss_a_key_that_was_written_once() -> None:
    store = service("lww-kv")
    call(store, "write", value=1)
    values = [call(store, "read") for _ in range(1000)]
    assert 400 < values.count(1) < 600 and values.count(1) + values.count(MISSING) == 1000


def test_lin_tso_counts_from_0() -> None:
    store = service("lin-tso")
    assert [call(store, "ts")["ts"] for _ in range(3)] == [0, 1, 2]


def test_unsupported_request_gets_no_reply_and_one_finding(tmp_path: Path) -> None:
    delete = 'node.every(0.1, lambda: node.send("seq-kv", {"type": "delete", "msg_id": 1}))'
    run = simulate(tmp_path, delete, "-w echo --rate 0 --time-limit 1")
    assert "error" not in {m.type for m in run.messages}
    first, *_ = findings(run)
    assert get_in(run.results, "net", "servers", "send-count") == 9
    assert matches(first, "unsupported-request", receiver="seq-kv", type="delete", count=9)
