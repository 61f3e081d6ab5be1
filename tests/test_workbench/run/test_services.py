"""The services that nodes can call. Their answers are the real ones', with all their oddities."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from test_workbench.support.findings import matches
from test_workbench.support.simulated import findings, simulate
from workbench.model.verdict import get
from workbench.run.services import SEQ_KV_STATES, SeqKV, Service, Services

MISSING = {"type": "error", "code": 20, "text": "key does not exist"}
STORES = ("lin-kv", "seq-kv", "lww-kv")


def service(name: str, seed: int = 1) -> Service:
    return Services(random.Random(seed)).by_name[name]


def ask(store: Service, type: str, src: str = "n0", **fields: Any) -> Any:
    """Sends a request for the key "a". Returns the value of a read, else the reply."""
    reply = store.handle(src, {"type": type, "key": "a", **fields})
    return reply.get("value", reply)


def cas(store: Service, old: Any, new: Any, src: str = "n0", **fields: Any) -> Any:
    return ask(store, "cas", src, **{**fields, "from": old, "to": new})


@pytest.mark.parametrize("name", STORES)
def test_a_store_writes_and_compares(name: str) -> None:
    store = service(name)
    assert ask(store, "read") == MISSING
    for _ in range(20):  # so that both copies of lww-kv have it
        assert ask(store, "write", value=1) == {"type": "write_ok"}
    assert ask(store, "read") == 1
    refused = cas(store, 2, 3)
    assert refused == {"type": "error", "code": 22, "text": "current value 1 is not 2"}
    assert cas(store, 1, 3) == {"type": "cas_ok"}


@pytest.mark.parametrize("name", STORES)
def test_a_cas_can_create_a_key_but_not_in_lww_kv(name: str) -> None:
    reply = cas(service(name), 0, 1, create_if_not_exists=True)
    assert reply == (MISSING if name == "lww-kv" else {"type": "cas_ok"})


def test_keys_and_values_are_equal_if_type_and_value_are() -> None:
    store = service("lin-kv")
    for number, key in enumerate([1, "1", 1.0, True, None, [1], {"a": 1}]):
        assert ask(store, "read", key=key) == MISSING
        ask(store, "write", key=key, value=number)
    assert ask(store, "read", key=1) == 0
    assert cas(store, 0.0, 1, key=1)["code"] == 22


def test_lin_kv_shows_everybody_the_newest_value() -> None:
    store = service("lin-kv")
    for number in range(50):
        ask(store, "write", value=number)
        assert ask(store, "read", f"n{number % 3}") == number


def test_seq_kv_shows_others_old_states_but_never_older_ones_than_before() -> None:
    store = service("seq-kv")
    for number in range(SEQ_KV_STATES - 1):
        ask(store, "write", value=number)
        assert ask(store, "read") == number
    firsts = [ask(store, "read", f"reader {number}") for number in range(300)]
    assert [first for first in firsts if first == MISSING]
    assert {first for first in firsts if first != MISSING} == {*range(SEQ_KV_STATES - 1)}
    ask(store, "write", "n1", key="another", value=1)  # its sender has reached the newest state
    assert ask(store, "read", "n1") == SEQ_KV_STATES - 2


def test_a_slow_seq_kv_reads_the_oldest_state_that_the_sender_may_see() -> None:
    for seed in range(9):
        store = service("seq-kv", seed)
        assert isinstance(store, SeqKV)
        store.reads_oldest = True
        for value in range(3):
            ask(store, "write", value=value)
        assert ask(store, "read") == 2 and ask(store, "read", "n1") == MISSING


def test_a_write_or_cas_on_seq_kv_may_end_in_an_old_state() -> None:
    """A write of an old value may be lost, and a cas may fail although it expects the newest."""
    lost = refused = 0
    for seed in range(200):
        store = service("seq-kv", seed)
        for number in (1, 2):
            ask(store, "write", value=number)
        refused += cas(store, 2, 2, "n1")["type"] == "error"
        ask(store, "write", "n2", value=1)
        ask(store, "write", "n3", key="another", value=1)
        lost += ask(store, "read", "n3") == 2
    assert 40 < lost < 100  # one state of three has a 1
    assert 100 < refused < 170  # two states of three have no 2


def test_half_of_the_reads_of_lww_kv_miss_a_key_that_was_written_once() -> None:
    store = service("lww-kv")
    ask(store, "write", value=1)
    values = [ask(store, "read") for _ in range(1000)]
    assert 400 < values.count(1) < 600 and values.count(1) + values.count(MISSING) == 1000


def test_lin_tso_counts_from_0() -> None:
    store = service("lin-tso")
    assert [ask(store, "ts")["ts"] for _ in range(3)] == [0, 1, 2]


def test_unsupported_request_gets_no_reply_and_one_finding(tmp_path: Path) -> None:
    delete = 'node.every(0.1, lambda: node.send("seq-kv", {"type": "delete", "msg_id": 1}))'
    run = simulate(tmp_path, delete, "-w echo --rate 0 --time-limit 1")
    assert "error" not in {m.type for m in run.messages}
    first, *_ = findings(run)
    assert get(run.results, "net", "servers", "send-count") == 9
    assert matches(first, "unsupported-request", receiver="seq-kv", type="delete", count=9)
