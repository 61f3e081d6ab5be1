"""Tests for the guarantees in the README. test_liveness.py and test_power_loss.py have more."""

from __future__ import annotations

import math
import re
import shutil
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

import raft
from node import Body, Message, encode
from raft import Map
from support import ROOT
from tools.cluster import (
    READ,
    WRITE_OK,
    RaftCluster,
    Single,
    chunks_of,
    close_files,
    command,
    take_snapshot,
    write,
    write_entries,
)
from workbench.run.virtual_node import Exited


def txn(*micro_ops: list[Any]) -> Body:
    return {"type": "txn", "txn": list(micro_ops)}


def started(size: int = 3, folder: Path | None = None) -> RaftCluster:
    cluster = RaftCluster(size, folder)
    cluster.advance(1)
    return cluster


def contents(cluster: RaftCluster) -> list[dict[Any, Any]]:
    return [dict(server.state_machine.map) for server in cluster.servers.values()]


def test_each_number_on_the_page_of_limits_is_that_of_its_constant() -> None:
    page = (ROOT / "tests" / "LIMITS.md").read_text("utf-8")
    writes = raft.SESSION_WINDOW // (raft.REPLY_OVERHEAD + len(encode(WRITE_OK)))
    commits = math.ceil(math.log(raft.MIN_TIMEOUT / raft.MAX_TIMEOUT, raft.DECAY))
    for phrase in (
        f"less than {raft.MAX_TIMEOUT:g} s",
        f"for {raft.MAX_TIMEOUT:g} s",
        f"from {raft.MIN_TIMEOUT:g} s to at most {raft.MAX_TIMEOUT:g} s",
        f"after {commits} commits",
        f"{raft.MAX_BACKLOG:,} are waiting",
        f"{raft.SESSION_WINDOW // (raft.MAX_REPLY_SIZE + raft.REPLY_OVERHEAD)} large transactions",
        f"{raft.MAX_REQUEST_SIZE / 1e3:g} kB of JSON",
        f"list to {raft.MAX_VALUE_SIZE / 1e3:g} kB",
        f"{raft.MAX_NESTING} levels",
        f"{raft.MAX_TXN_LENGTH:,} operations and {raft.MAX_REPLY_SIZE / 1e3:g} kB",
        f"last {raft.SESSION_WINDOW / 1e6:g} MB of replies, which is about {writes // 1000},000",
        f"over {(raft.MAX_INTEGER_KEY - 1).bit_length()} bits",
        f"add {raft.SNAPSHOT_THRESHOLD / 1e6:g} MB",
        f"{raft.MESSAGE_SIZE / 1e3:g} kB per round trip",
        # These are not the store's constants.
        *("13 times", "PID 1", "1 Mbit/s", "3.14.4", "3.14.7"),
    ):
        assert f" {phrase}" in page
        page = page.replace(phrase, "")
    prose = re.sub(r"`.*?`|\n\d\. ", "", page)  # without code, and the numbers of steps
    assert not re.findall(r"\d+", prose), "a number has no constant"


def test_the_sections_that_messages_name_are_on_the_page_of_limits() -> None:
    page = (ROOT / "tests" / "LIMITS.md").read_text("utf-8")
    titles = re.findall(r'"([\w ]+)" in tests/LIMITS', (ROOT / "raft.py").read_text("utf-8"))
    assert titles and all(f"# {title}\n" in page for title in titles)


# No request can take the cluster down

LARGE = "x" * 90_000
OVER_LIMIT = {
    "request": (write("x" * 100_000), 12),
    "key": ({"type": "read", "key": "x" * 100_001}, 12),
    "items": (write([[]] * 100_001), 12),
    "integer key": (txn(["w", 9 * (2**61 - 1), 1]), 12),
    "txn length": (txn(*[["r", 2, None]] * 1_001), 12),
    "value": (txn(["w", 2, 1], ["append", 1, LARGE]), 14),
    "reply": (txn(["w", 2, 1], *[["r", 1, None]] * 999), 14),
    "work of appends": (txn(*[["append", 1, 0]] * 999), 14),
}


@pytest.mark.parametrize(("body", "code"), OVER_LIMIT.values(), ids=OVER_LIMIT)
def test_no_request_can_take_the_cluster_down(body: Body, code: int, tmp_path: Path) -> None:
    cluster = started(folder=tmp_path)
    cluster.ask("n0", txn(["append", 1, LARGE]))
    assert cluster.ask("n1", body)["code"] == code
    cluster.start(*cluster.ids)
    cluster.advance(2)
    assert contents(cluster) == [{1: [LARGE]}] * 3


@pytest.mark.parametrize("text", ["x", "''\"", "\b", "\x7f", "\xe9", "\U0001f600"], ids=ascii)
@pytest.mark.parametrize("part", ["key", "client"])
def test_a_read_has_the_same_limit_on_its_json_as_a_write(part: str, text: str) -> None:
    cluster = started(1)
    count = raft.MAX_REQUEST_SIZE // len(encode(text)[1:-1])
    for excess, expected in (-60, ["write_ok", "read_ok"]), (1, ["error", "error"]):
        long = text * (count + excess)
        key, client = (long, "c1") if part == "key" else (1, long)
        cluster.request("n0", write(7, key), client)
        cluster.request("n0", {"type": "read", "key": key}, client)
        assert [reply["body"]["type"] for reply in cluster.inbox] == expected
        cluster.inbox.clear()


def test_the_size_limit_counts_the_whole_request() -> None:
    cluster, half = started(), "x" * (raft.MAX_REQUEST_SIZE // 2)
    assert cluster.ask("n1", write("x" * (raft.MAX_REQUEST_SIZE - 10)))["code"] == 12
    assert cluster.ask("n1", write(half)) == WRITE_OK
    assert cluster.ask("n1", {"type": "cas", "key": 1, "from": half, "to": half})["code"] == 12
    assert cluster.ask("n1", {"type": "cas", "key": 1, "from": half, "to": 0}) == {"type": "cas_ok"}


def test_unknown_fields_do_not_count_toward_the_size_of_a_request() -> None:
    assert started().ask("n1", {**write(7), "comment": 2 * LARGE}) == WRITE_OK


@pytest.mark.parametrize("body", [READ, txn(["w", 1, None])], ids=["reads", "entries"])
def test_no_request_can_take_the_cluster_down_by_making_a_turn_long(
    body: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, apply = started(), Map.apply

    def slow_apply(state: Map, op: Body) -> tuple[Map, Body]:
        cluster.time += raft.TIME_SLICE / 4.5
        return apply(state, op)

    monkeypatch.setattr(Map, "apply", slow_apply)
    bodies = [{**body, "msg_id": msg_id} for msg_id in range(20)]
    cluster.nodes["n0"].receive(*({"src": "c1", "dest": "n0", "body": body} for body in bodies))
    while not cluster.inbox:  # up to the turn in which the leader has a majority
        cluster.step()
    assert len(cluster.inbox) == 5
    cluster.advance(0.05)
    assert len(cluster.inbox) == 20


def test_no_request_can_take_the_cluster_down_by_being_retried_in_a_burst(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A cached reply can be much larger than its request, and take long to send."""
    cluster, reply = started(), raft.ReplicatedServer.reply
    body = {**txn(["w", 1, 1]), "msg_id": 1000}
    cluster.ask("n0", body)

    def slow_reply(*args: Any) -> None:
        cluster.time += raft.TIME_SLICE / 4.5
        reply(*args)

    monkeypatch.setattr(raft.ReplicatedServer, "reply", slow_reply)
    cluster.nodes["n0"].receive(*[{"src": "c1", "dest": "n0", "body": body}] * 20)
    assert len(cluster.inbox) == 5
    cluster.advance(0.05)
    assert len(cluster.inbox) == 20


def test_no_request_can_take_the_cluster_down_by_having_a_large_value_quoted() -> None:
    """A hundred small requests share a command, so each must be cheap whatever is stored."""

    class Unprintable:
        def __repr__(self) -> str:
            raise AssertionError("the whole value was formatted")

    state = Map({1: [Unprintable()], 2: {"a": Unprintable()}})
    assert state.apply({"type": "cas", "key": 1, "from": 0, "to": 1})[1]["code"] == 22
    assert state.apply(txn(["append", 2, 0]))[1]["code"] == 12


def test_no_request_can_take_the_cluster_down_by_making_its_restart_slow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Short requests that take long to apply must not pile up in the log."""
    cluster, apply = started(1), Map.apply

    def slow_apply(state: Map, op: Body) -> tuple[Map, Body]:
        cluster.time += 0.25
        return apply(state, op)

    monkeypatch.setattr(Map, "apply", slow_apply)
    for _ in range(100):
        cluster.ask("n0", txn(["append", 1, 0]))
    log = cluster.rafts["n0"].log
    assert log.last_index - log.snapshot.last.log_index < 25


# Retries and pipelining are safe

CAS = {"type": "cas", "key": 1, "from": 0, "to": 1, "msg_id": 1000}


@pytest.mark.parametrize(
    "body",
    [
        CAS,
        {**CAS, "from": 5},
        {**write(1), "msg_id": 1000},
        {**txn(["r", 1, 0], ["w", 2, 0]), "msg_id": 1000},
    ],
)
def test_retries_and_pipelining_are_safe_at_any_node(body: Body, tmp_path: Path) -> None:
    cluster = started(folder=tmp_path)
    cluster.ask("n0", write(0))
    original = cluster.ask("n0", body)
    # n1 has not applied the original request yet, so it forwards the retry to the leader.
    assert cluster.ask("n1", body) == original
    cluster.ask("n0", write(5))
    cluster.start(*cluster.ids)
    reordered = dict(reversed(body.items()))
    assert [cluster.ask(node_id, reordered) for node_id in cluster.ids] == [original] * 3
    assert cluster.ask("n0", READ)["value"] == 5 and not cluster.inbox


def test_retries_and_pipelining_are_safe_with_300_writes_in_flight() -> None:
    cluster = started()
    msg_ids = [cluster.request(cluster.ids[key % 3], write(key, key)) for key in range(300)]
    cluster.advance(1)
    assert [*map(cluster.answer, msg_ids)] == [WRITE_OK] * 300
    assert contents(cluster) == [{key: key for key in range(300)}] * 3


def test_a_new_leader_may_answer_a_read_again_with_a_newer_value() -> None:
    cluster = started()
    cluster.ask("n0", write("old"))
    msg_id = cluster.request("n1", READ)
    assert cluster.until(lambda: cluster.answer(msg_id))["value"] == "old"
    cluster.ask("n0", write("new"))
    cluster.kill("n0")
    assert cluster.until(lambda: cluster.answer(msg_id))["value"] == "new"


@pytest.mark.parametrize("is_retry", [False, True], ids=["forwarded twice", "retried"])
def test_retries_and_pipelining_are_safe_after_eviction(
    is_retry: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A duplicate request is delayed until the original's reply has been evicted."""
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    cluster, body = started(), {**write("old"), "msg_id": 1000}
    if is_retry:
        cluster.ask("n0", body)
    cluster.request("n1", body)
    (late,) = cluster.mail
    if is_retry:
        cluster.mail.clear()
    for value in range(10):
        cluster.ask("n0", write(value))
    cluster.inbox.clear()
    cluster.mail.append(late)
    cluster.advance(1)
    assert cluster.values() == [9, 9, 9]
    assert [message["body"]["code"] for message in cluster.inbox] == [0]  # an indefinite error


def test_retries_and_pipelining_are_safe_if_a_retry_arrives_just_before_eviction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    cluster, body = started(), {**write("old"), "msg_id": 1000}
    for earlier in (body, write(1), write(2)):
        cluster.ask("n0", earlier)
    cluster.advance(1)
    cluster.request("n1", body)
    # This write evicts the original reply on the leader, so n1 must reply from its own cache.
    cluster.request("n0", write(3))
    cluster.advance(1)
    assert cluster.answer(1000) == WRITE_OK and cluster.values() == [3, 3, 3]


@pytest.fixture
def three_cached_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft, "SESSION_WINDOW", 3 * (raft.REPLY_OVERHEAD + len(encode(WRITE_OK))))


@pytest.mark.usefixtures("three_cached_replies")
def test_a_retry_is_safe_at_a_node_that_has_committed_the_write_but_not_applied_it() -> None:
    """That node does not have the reply yet, and the leader has already evicted it."""
    cluster = started()
    cluster.apply_slowly("n1")
    cluster.cut("n1")
    for value in range(10):
        cluster.ask("n0", {**write(value), "msg_id": 1000 + value})
    cluster.heal()
    cluster.until(lambda: cluster.rafts["n1"].commit_index == cluster.rafts["n0"].commit_index)
    assert cluster.values()[1] < 5

    reply = cluster.ask("n1", {**write(5), "msg_id": 1005})
    cluster.advance(1)
    assert cluster.values() == [9, 9, 9] and reply["code"] == 0


@pytest.fixture(params=["applied slowly", "took a snapshot", "installed a snapshot"])
def after_eviction(
    request: pytest.FixtureRequest,
    three_cached_replies: None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> Single:
    """A leader that has applied six `write_entries`, and has evicted the first three replies.

    If it has a snapshot, it has restarted from that, with one reply in each chunk.
    """
    monkeypatch.setattr(raft, "CHUNK_SIZE", 1)
    node = Single(folder=tmp_path)
    six_writes = {"term": 1, "entries": write_entries(1, 1, 1, 1, 1, 1), "leader_commit": 6}
    if request.param == "applied slowly":
        node.apply_slowly("n0")
        node.hear("n1", "append_entries", **six_writes)
    elif request.param == "took a snapshot":
        node.hear("n1", "append_entries", **six_writes)
        take_snapshot(node.raft)
        node.start("n0")
    else:
        peer = Single("n2")
        peer.hear("n1", "append_entries", **six_writes)
        take_snapshot(peer.raft)
        for chunk in chunks_of(peer.raft.log.snapshot):
            node.hear("n1", "install_snapshot", **chunk)
        node.advance(0.1)
        node.start("n0")
    node.elect("n1")
    node.reply("n1")
    return node


def forward_write(node: Single, value: int, checked_index: int) -> Body:
    """Commits a forwarded write, with the msg_id that `write_entries` uses. Returns its reply."""
    msg_id = 1000 + value
    node.hear("n1", "forward", commands=[command(write(value), msg_id, checked_index)])
    node.reply("n1")
    return node.answer(msg_id) or {}


def test_a_late_copy_is_not_applied_if_its_reply_is_evicted(after_eviction: Single) -> None:
    reply = forward_write(after_eviction, 3, checked_index=2)
    assert after_eviction.values() == [6] and reply["code"] == 0


def test_a_late_copy_gets_its_reply_until_that_is_evicted(after_eviction: Single) -> None:
    assert forward_write(after_eviction, 4, checked_index=0) == WRITE_OK
    assert after_eviction.values() == [6]
    forward_write(after_eviction, 7, checked_index=6)
    assert forward_write(after_eviction, 4, checked_index=0).get("code") == 0


def test_a_write_is_applied_if_it_was_checked_against_all_evicted_replies(
    after_eviction: Single,
) -> None:
    assert forward_write(after_eviction, 7, checked_index=3) == WRITE_OK
    assert after_eviction.values() == [7]


@pytest.mark.usefixtures("three_cached_replies")
def test_a_node_that_has_installed_a_snapshot_skips_the_same_copies_as_its_peers() -> None:
    cluster = started()
    cluster.ask("n0", write("first"))  # n2 caches a reply, which the snapshot must replace
    cluster.advance(1)
    cluster.cut("n2")
    cluster.advance(1)
    cluster.request("n1", write("old"))
    (forward,) = cluster.mail
    for value in range(5):
        cluster.ask("n0", write(value))
        take_snapshot(cluster.rafts["n0"])
    cluster.heal()
    cluster.until(lambda: "installed a snapshot" in cluster.log_of("n2"))

    cluster.mail.append(forward)
    cluster.advance(1)
    assert cluster.values() == [4, 4, 4]


def test_retries_and_pipelining_are_safe_in_a_reused_data_dir(tmp_path: Path) -> None:
    """After a restart, a different request with an old msg_id is not mistaken for a retry.

    Replaying the log must not resend the old request's reply either.
    """
    cluster = started(folder=tmp_path)
    cluster.ask("n0", {**write("old"), "msg_id": 1000})
    cluster.start(*cluster.ids)
    assert cluster.ask("n0", {**write("new"), "msg_id": 1000}) == WRITE_OK
    assert cluster.ask("n0", READ)["value"] == "new" and not cluster.inbox


@pytest.mark.parametrize(
    "value",
    [{"a": 1, "b": [{"c": 2, "d": 3}]}, {"b": [{"d": 3, "c": 2}], "a": 1}],
    ids=["sorted", "reversed"],
)
def test_a_request_has_a_fixed_digest_whatever_the_order_of_its_fields(value: Body) -> None:
    """Files hold digests, so a retry must have the same one after a restart or an upgrade."""
    request = raft.parse_request({"src": "c1", "body": {**write(value, key="é"), "msg_id": 7}})
    assert request.digest == "683300d71eb2bf8b63b7168f"


# Values compare as JSON


@pytest.mark.parametrize(
    ("stored", "expected", "is_equal"),
    [
        (1, True, False),
        (False, 0, False),
        ([{"a": [True]}], [{"a": [1]}], False),
        ("1", 1, False),
        (1, 1.0, True),
        ({"a": [1, True], "b": None}, {"b": None, "a": [1.0, True]}, True),
    ],
)
def test_values_compare_as_json(stored: Any, expected: Any, is_equal: bool) -> None:
    _, res = Map({1: stored}).apply({"type": "cas", "key": 1, "from": expected, "to": 2})
    assert (res["type"] == "cas_ok") == is_equal


def test_values_compare_as_json_as_keys_and_in_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 0)
    cluster = started()
    cluster.cut("n2")
    for key, value in (1, "one"), (True, "true"), (0, "zero"), (False, "false"), (1.0, "1.0"):
        cluster.ask("n0", write(value, key))
    for number in range(50):
        cluster.ask("n0", write(number, "other"))
        cluster.advance(0.1)
    cluster.heal()
    cluster.advance(1)
    assert "installed a snapshot" in cluster.log_of("n2")
    for server in cluster.servers.values():
        values = [server.state_machine.map[key] for key in (1, True, 0, False)]
        assert values == ["1.0", "true", "zero", "false"]


@pytest.mark.parametrize(
    ("first", "second", "are_equal"),
    [
        ("1767058091.123456701", "1767058091.123456702", True),
        (f"{2**63}e0", f"{2**63 + 1}e0", True),
        (f"{2**63}", f"{2**63 + 1}", False),
    ],
    ids=["fraction", "exponent", "integer"],
)
def test_numbers_other_than_integers_are_rounded(first: str, second: str, are_equal: bool) -> None:
    cluster = started()
    for msg_id, number in enumerate([first, second], start=1000):
        fields = f'"type": "write", "key": {number}, "value": {number}, "msg_id": {msg_id}'
        cluster.nodes["n1"].read(f'{{"src": "c1", "body": {{{fields}}}}}'.encode())
    cluster.advance(1)
    numbers = [float(first)] if are_equal else [int(first), int(second)]
    assert contents(cluster) == [{number: number for number in numbers}] * 3


def test_a_cas_never_creates_a_key() -> None:
    cluster = started()
    assert cluster.ask("n1", {**CAS, "create_if_not_exists": True})["code"] == 20
    assert cluster.ask("n1", READ)["code"] == 20


# Safety does not depend on clocks


def test_safety_does_not_depend_on_clocks() -> None:
    """A leader that is cut off and whose clock stops serves no read."""
    cluster = RaftCluster()
    cluster.ask("n0", write("old"))
    cluster.cut("n0")
    suspended = cluster.nodes.pop("n0")
    stopped_at = cluster.time
    cluster.until(lambda: cluster.leader() not in ("", "n0"))
    assert cluster.ask("n1", write("new")) == WRITE_OK
    suspended.skew, cluster.nodes["n0"] = stopped_at - cluster.time, suspended
    assert cluster.answer(cluster.request("n0", READ)) is None


# Damage is detected

WRITES = {key: 10**6 + key for key in range(5)}


def filled(size: int, folder: Path) -> RaftCluster:
    """Returns a cluster that has applied WRITES. In a cluster of three, n2 misses all of them."""
    cluster = started(size, folder)
    if size > 1:
        cluster.cut("n2")
    for key, value in WRITES.items():
        cluster.ask("n0", write(value, key))
        cluster.advance(0.01)
    return cluster


def damaged_versions(data: bytes) -> Iterator[bytes]:
    """Yields a file's contents with a flipped bit, zeros, or its end at each position in turn.

    Then drops, swaps and doubles each line but the last, whose copy would only be a torn record.
    """
    for at in range(len(data)):
        yield data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :]
        yield data[:at] + bytes(len(data[at : at + 512])) + data[at + 512 :]
        yield data[:at]
    lines = data.splitlines(keepends=True)
    for at in range(len(lines) - 1):
        yield b"".join([*lines[:at], *lines[at + 1 :]])
        yield b"".join([*lines[:at], lines[at + 1], lines[at], *lines[at + 2 :]])
        yield b"".join([*lines[: at + 1], *lines[at:]])


def test_damage_is_detected_anywhere_in_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 200)
    monkeypatch.setattr("raft.sync", lambda descriptor: None)
    cluster = filled(1, tmp_path)
    node = cluster.nodes["n0"]
    cluster.kill("n0")
    path = tmp_path / "n0.raft"
    intact = path.read_bytes()
    assert b'"chunk"' in intact and b"write\\" in intact
    for data in damaged_versions(intact):
        path.write_bytes(data)
        storage = raft.FileStorage(node, tmp_path)
        with pytest.raises(raft.DamageError):
            storage.load()
        close_files(storage)
        assert path.read_bytes() == data


def test_damage_is_detected_by_a_single_node_which_then_exits(tmp_path: Path) -> None:
    cluster, path = filled(1, tmp_path), tmp_path / "n0.raft"
    path.write_bytes(data := path.read_bytes()[:-1])
    with pytest.raises(Exited, match=r"n0\.raft is damaged: .* no peer .*Restoring a cluster"):
        cluster.start("n0")
    assert path.read_bytes() == data


def test_damage_is_detected_in_a_file_from_another_node(tmp_path: Path) -> None:
    cluster = started(folder=tmp_path)
    shutil.copy(tmp_path / "n2.raft", tmp_path / "n1.raft")
    cluster.start("n1")
    assert "it is a copy of the file of n2" in cluster.log_of("n1") and "n1" not in cluster.rafts


# A node that lost its state repairs itself; test_recovery.py tests each step


@pytest.mark.parametrize("victim", ["n0", "n1"], ids=["leader", "follower"])
@pytest.mark.parametrize("has_files", [False, True])
def test_a_node_that_lost_its_state_repairs_itself(
    victim: str, has_files: bool, tmp_path: Path
) -> None:
    cluster = started(folder=tmp_path if has_files else None)
    cluster.ask("n0", write(7))
    cluster.wipe(victim)
    cluster.advance(3)
    assert cluster.values() == [7, 7, 7]
    cluster.cut("n2")
    cluster.advance(2)
    # With n2 cut off, this write can commit only if the repaired node acknowledges it.
    assert cluster.ask(victim, write(8)) == WRITE_OK


def test_a_node_that_lost_its_state_repairs_itself_after_damage(tmp_path: Path) -> None:
    """Only n0 and n1 have the writes. n1 is damaged, and at first reaches only n2."""
    cluster, path = filled(3, tmp_path), tmp_path / "n1.raft"
    path.write_bytes(damaged := path.read_bytes()[:200])
    cluster.heal()
    cluster.cut("n0")
    cluster.start(*cluster.ids)
    cluster.advance(5)
    assert cluster.ask("n2", READ)["code"] == 11 and path.read_bytes() == damaged
    cluster.heal()
    cluster.advance(2)
    assert contents(cluster) == [WRITES] * 3
    assert (tmp_path / "n1.damaged-1/n1.raft").read_bytes() == damaged


@pytest.mark.parametrize("loss", ["two wiped", "all damaged"])
def test_a_node_that_lost_its_state_repairs_itself_only_from_enough_peers(
    loss: str, tmp_path: Path
) -> None:
    cluster = started(folder=tmp_path)
    cluster.ask("n0", write(7))
    if loss == "two wiped":
        cluster.wipe("n0", "n1")
    else:
        for path in tmp_path.glob("*.raft"):
            path.write_text("damaged")
        cluster.start(*cluster.ids)
    for _ in range(2):
        cluster.advance(10)
        assert [cluster.ask(node_id, READ)["code"] for node_id in cluster.ids] == [11, 11, 11]
        assert re.search("cannot recover yet.*Restoring a cluster", cluster.log_of("n1"))
        cluster.start(*cluster.ids)  # the nodes must still refuse to serve after a restart


# Snapshots do not stall the node


@pytest.mark.parametrize("fault", ["none", "loss", "follower restarts", "leader restarts"])
def test_snapshots_do_not_stall_the_node(
    fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No message or record exceeds the chunk size, and writes during the transfer are kept."""
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 3_000)
    monkeypatch.setattr(raft, "CHUNK_SIZE", 1_000)
    monkeypatch.setattr("raft.sync", lambda descriptor: None)
    cluster, rng = started(folder=tmp_path), Random(1)
    cluster.cut("n2")
    for letter in "xyz":
        for key in range(100):
            cluster.request("n0", write(letter * 100, key))
        cluster.advance(1)
    chunks = []

    def lost(message: Message) -> bool:
        if chunk := message["body"].get("chunk"):
            chunks.append(chunk)
        return fault == "loss" and "snapshot" in message["body"]["type"] and rng.random() < 0.2

    cluster.lost = lost
    for value in range(200):  # each message takes 10 ms
        cluster.request("n0", write(value))
        cluster.advance(0.01, delivering=False)
        for _ in range(len(cluster.mail)):
            cluster.step()
        if "restarts" in fault and value == 30:
            assert cluster.rafts["n2"].snapshotter.incoming
            cluster.start("n2" if fault == "follower restarts" else "n0")
    cluster.advance(3)
    first, *others = contents(cluster)
    assert len(first) == 100 and others == [first, first]
    assert cluster.log_of("n2").count("installed a snapshot") == 1
    assert max(map(len, chunks)) < 1_000


def test_snapshots_do_not_stall_the_node_for_more_than_a_chunk_in_a_turn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 0)
    monkeypatch.setattr(raft, "CHUNK_SIZE", 1)
    cluster = started(2, tmp_path)
    cluster.ask("n0", txn(*(["w", key, 1] for key in range(100))))
    for activity in ("taking", "restoring"):
        turns = cluster.nodes["n0"].turns
        cluster.until(lambda: not cluster.rafts["n0"].snapshotter.task, seconds=0.2)
        assert cluster.nodes["n0"].turns - turns >= 100, activity
        cluster.start("n0")


def test_snapshots_keep_memory_bounded_by_caching_replies_as_text() -> None:
    """A parsed value can take twenty times the memory of its JSON, which is what is counted."""
    cluster, value = started(1), [list[int]() for _ in range(10_000)]
    tracemalloc.start()
    for _ in range(10):
        cluster.ask("n0", txn(["w", 1, value]))
    memory, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert memory < 3_000_000


def test_snapshots_keep_memory_bounded_by_counting_long_errors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft, "SESSION_WINDOW", 10_000)
    cluster = started(1)
    cluster.ask("n0", write("\U0001f600" * 100))
    for _ in range(40):
        cluster.ask("n0", {"type": "cas", "key": 1, "from": "\U0001f601" * 100, "to": 0})
    assert sum(map(len, cluster.servers["n0"].snapshot())) < 1.5 * raft.SESSION_WINDOW


@pytest.mark.usefixtures("three_cached_replies")
def test_a_large_reply_evicts_as_many_small_ones_as_it_needs() -> None:
    cluster = started(1)
    for value in range(3):
        cluster.ask("n0", write(value))
    cluster.ask("n0", txn(["w", 1, "x" * (raft.SESSION_WINDOW // 2)]))
    assert len(cluster.servers["n0"].sessions.replies) == 1
    for value in range(3):
        cluster.ask("n0", write(value))
    assert len(cluster.servers["n0"].sessions.replies) == 3


def test_snapshots_keep_memory_and_disk_within_a_multiple_of_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The writes leave no time for timers, and one follower is down."""
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 100_000)
    monkeypatch.setattr(raft, "SESSION_WINDOW", 20_000)
    monkeypatch.setattr(raft, "CHUNK_SIZE", 10_000)
    monkeypatch.setattr("raft.sync", lambda descriptor: None)
    cluster, data = started(folder=tmp_path), 20 * 5_000
    cluster.kill("n2")
    cluster.advance(1)
    for number in range(400):
        cluster.ask("n0", write(f"{number:5000}", number % 20))
        log = cluster.rafts["n0"].log
        assert sum(len(entry.command) for entry in log.entries) < 6 * data
        assert sum(path.stat().st_size for path in tmp_path.glob("n0.*")) < 6 * data
    assert len(cluster.servers["n0"].sessions.replies) < 100
