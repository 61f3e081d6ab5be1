"""Persistence: a restarted node has everything it acknowledged, or detects that it does not."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread
from typing import Any
from unittest.mock import patch

import pytest

import raft
from node import Body
from raft import Entry
from tools.cluster import READ, RaftCluster, Single, chunks, request, write
from workbench.run.virtual_node import Exited, Killed

NODE_IDS = ["n0", "n1", "n2"]


class HookedConnection(sqlite3.Connection):
    """A connection that calls `before(sql)` ahead of each statement, to inject faults."""

    before: Callable[[str], object]

    def execute(self, sql: str, *args: Any) -> sqlite3.Cursor:
        self.before(sql)
        return super().execute(sql.replace("synchronous = full", "synchronous = off"), *args)

    def executemany(self, sql: str, *args: Any) -> sqlite3.Cursor:
        self.before(sql)
        return super().executemany(sql, *args)

    def commit(self) -> None:
        self.before("COMMIT")
        super().commit()
        self.before("COMMITTED")


def copied(folder: Path) -> Path:
    """Returns a copy of a running node's files, as a crash would leave them."""
    copy = folder.with_name(f"{folder.name}+")
    shutil.rmtree(copy, ignore_errors=True)
    return shutil.copytree(folder, copy)


class PersistentNode(Single):
    """The node n1, with its files in `folder`."""

    def __init__(self, folder: Path, before: Callable[[str], object] = lambda sql: None) -> None:
        def connect(path: Path, **options: Any) -> HookedConnection:
            self.db = HookedConnection(path, **options)
            self.db.before = before
            return self.db

        with patch.object(sqlite3, "connect", connect):
            super().__init__("n1", folder=folder)

    def restarted(self) -> PersistentNode:
        """Returns the node that would come up if this one were killed now."""
        assert self.folder
        return PersistentNode(copied(self.folder))

    def state(self) -> tuple[object, ...]:
        """Returns the term, the vote, the log's position, and the map after applying the log."""
        log, state = self.raft.log, self.raft.state_machine
        for entry in log.between(self.raft.last_applied + 1, log.last_index):
            state, _ = state.apply(entry.request.op if entry.request else READ)
        assert not self.raft.hard_state().has_lost_state
        return self.raft.term, self.raft.voted_for, log.position, dict(state.map)


def vote(term: int) -> tuple[str, Body]:
    return "request_vote", {"term": term, "last_log_index": 99, "last_log_term": term - 1}


def append(
    term: int, previous: tuple[int, int], *values: int, timeout: float = 1.0
) -> tuple[str, Body]:
    """Returns an append_entries that writes each value, and commits all earlier entries."""
    return "append_entries", {
        "term": term,
        "prev_log_index": previous[0],
        "prev_log_term": previous[1],
        "entries": [Entry(term, request(write(value, f"k{value % 3}"))) for value in values],
        "leader_commit": previous[0],
        "election_timeout": timeout,
    }


def snapshot(term: int, index: int, items: dict[str, int]) -> list[tuple[str, Body]]:
    with patch.object(raft, "CHUNK_SIZE", 1):
        return [
            ("install_snapshot", {"term": term, **chunk}) for chunk in chunks(index, term, items)
        ]


def hear(node: PersistentNode, src: str, message: tuple[str, Body]) -> Body:
    return node.hear(src, message[0], **message[1])


# Restarts

TURNS = [
    ("n2", vote(1)),
    ("n2", append(1, (0, 0), 1, 2, 3)),
    ("n2", append(1, (3, 1), 4, 5, 6)),
    ("n0", append(2, (4, 1))),
    *(("n0", chunk) for chunk in snapshot(2, 5, {"k0": 8, "k9": 9})),
    ("n0", append(2, (5, 2), 10, 11, 12)),
    ("n2", append(3, (6, 2), 13)),  # overwrites the entries that write 11 and 12
    *(("n2", chunk) for chunk in snapshot(3, 9, {"k0": 20, "k1": 21, "k2": 22})),
    # Storage alternates between two sets of rows, so this third snapshot overwrites the first.
    *(("n2", chunk) for chunk in snapshot(3, 12, {"k0": 30})),
]


def take_turns(folder: Path, before: Callable[[str], object]) -> Iterator[PersistentNode]:
    """Starts a node and delivers the messages in TURNS. Yields it at the start and after each."""
    yield (node := PersistentNode(folder, before))
    for src, message in TURNS:
        hear(node, src, message)
        yield node


def test_a_node_killed_at_any_sql_statement_keeps_what_it_acknowledged(tmp_path: Path) -> None:
    """The node restarts with its state from just before or just after the interrupted message."""
    statements: list[str] = []
    states = [node.state() for node in take_turns(tmp_path / "data", statements.append)]
    assert states[-1] == (3, None, (3, 12), {"k0": 30})
    for last in range(len(statements)):
        left, turns, folder = iter(range(last)), 0, tmp_path / str(last)

        def kill(sql: str, left: Iterator[int] = left) -> None:
            if next(left, None) is None:
                raise Killed

        with pytest.raises(Killed):
            for turns, _ in enumerate(take_turns(folder, kill)):  # noqa: B007 (used after the loop)
                pass
        assert PersistentNode(copied(folder)).state() in states[turns : turns + 2], statements[last]


def test_a_restarted_node_keeps_its_vote(tmp_path: Path) -> None:
    node = PersistentNode(tmp_path / "data")
    assert hear(node, "n2", vote(5))["granted"]
    node = node.restarted()
    node.time += 10  # wait until leader stickiness has expired
    assert not hear(node, "n0", vote(5))["granted"]
    assert hear(node, "n2", vote(5))["granted"]


def test_a_node_can_save_its_state_from_any_thread(tmp_path: Path) -> None:
    """Timers run on their own thread, and SQLite by default rejects calls from other threads."""
    node = PersistentNode(tmp_path / "data")
    thread = Thread(target=hear, args=[node, "n2", vote(5)])
    thread.start()
    thread.join()
    assert node.restarted().raft.term == 5


def test_leader_stickiness_survives_a_restart(tmp_path: Path) -> None:
    node = PersistentNode(tmp_path / "data")
    hear(node, "n0", append(1, (0, 0), timeout=4.0))
    node = node.restarted()
    node.time += 3.9
    assert not hear(node, "n2", vote(2))["granted"]
    node.time += 0.2
    assert hear(node, "n2", vote(2))["granted"]


def test_a_snapshot_replaces_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that restarts from the snapshot has both the map and the cached replies."""
    monkeypatch.setattr(raft, "LOG_KEPT", 5500)
    node = PersistentNode(tmp_path / "data")
    hear(node, "n0", append(1, (0, 0), *range(1, 21)))
    hear(node, "n0", append(1, (20, 1)))
    node.advance(raft.TICK)
    assert node.raft.log.base == 15
    assert node.db.execute("SELECT min(id) FROM entry").fetchone() == (16,)
    after = node.restarted()
    assert after.raft.log.base == 20 and after.state() == node.state()
    hear(after, "n0", append(1, (20, 1), 15))  # a duplicate of an earlier write
    hear(after, "n0", append(1, (21, 1)))
    assert after.raft.state_machine.map["k0"] == 18


@pytest.mark.parametrize("second", [snapshot(1, 2, {})[0], append(2, (2, 1), 5)])
def test_entries_are_stored_if_the_same_turn_discards_others(
    tmp_path: Path, second: tuple[str, Body]
) -> None:
    node, first = PersistentNode(tmp_path / "data"), append(1, (0, 0), 1, 2, 3, 4)
    bodies = [node.message(type, **fields) for type, fields in (first, second)]
    node.nodes["n1"].receive(*({"src": "n0", "dest": "n1", "body": body} for body in bodies))
    assert node.raft.log.base or node.raft.term == 2
    assert node.restarted().state() == node.state()


@pytest.mark.parametrize("statement", ["REPLACE INTO entry", "REPLACE INTO state", "COMMIT"])
def test_if_the_disk_is_full_the_node_exits_and_acknowledges_nothing(
    tmp_path: Path, statement: str
) -> None:
    is_full = False

    def fail(sql: str) -> None:
        if is_full and sql.startswith(statement):
            raise sqlite3.OperationalError("database or disk is full")

    node = PersistentNode(tmp_path / "data", fail)
    hear(node, "n0", append(1, (0, 0), 1, 2))
    before, is_full = node.state(), True
    node.inbox.clear()
    with pytest.raises(Exited, match=r"data/n1.db cannot be used: database or disk is full\. "):
        hear(node, "n0", append(1, (2, 1), 3))
    assert not node.inbox
    assert node.restarted().state() == before


def test_the_log_and_the_sessions_are_bounded_in_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft, "LOG_KEPT", 20_000)
    monkeypatch.setattr(raft, "SESSION_WINDOW", 20_000)
    cluster = RaftCluster(1, tmp_path)
    for number in range(100):
        cluster.request("n0", write(f"{number}" + 5_000 * "x"))
        cluster.request("n0", {"type": "txn", "txn": [["r", 1, None]]}, f"c{number}")
        cluster.advance(0.05)
    server = cluster.rafts["n0"]
    assert server.log.byte_counts[-1] - server.log.byte_counts[0] < 100_000
    assert len(json.dumps(server.snapshots.take().chunk)) < 30_000


# Processes


def start(folder: Path | str, *node_ids: str, **environment: str) -> tuple[str, str]:
    """Runs n1 as a process, and sends it only init. Returns its stdout and stderr."""
    body = {"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": node_ids or NODE_IDS}
    done = subprocess.run(
        [sys.executable, raft.__file__, "--data-dir", str(folder)],
        input=json.dumps({"src": "c1", "dest": "n1", "body": body}),
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
    )
    assert done.returncode == (0 if "init_ok" in done.stdout else 1)
    return done.stdout, done.stderr


def used_by_another_node(folder: Path) -> object:
    return PersistentNode(folder)  # locks the database while the test holds this reference


def written_for_other_nodes(folder: Path) -> None:
    start(folder, "n1", "n7")


def not_a_folder(folder: Path) -> None:
    folder.write_text("a file")


def broken_link(folder: Path) -> None:
    folder.mkdir()
    (folder / "n1.db").symlink_to(folder / "gone" / "n1.db")


@pytest.mark.parametrize(
    ("make", "problem"),
    [
        (used_by_another_node, "cannot be used: database is locked"),
        (written_for_other_nodes, "was written for"),
        (not_a_folder, "File exists"),
        (broken_link, "unable to open"),
    ],
)
def test_an_unusable_data_dir_is_a_one_line_fatal_error(
    tmp_path: Path, make: Callable[[Path], object], problem: str
) -> None:
    held = make(tmp_path / "data")
    output, errors = start(tmp_path / "data")
    assert output == "" and errors.count("\n") == 1
    assert errors.startswith(f"{tmp_path}/data/n1.db ") and problem in errors
    del held


@pytest.mark.parametrize("folder", ["some/data", ""])
def test_a_relative_data_dir_is_resolved_against_pwd(tmp_path: Path, folder: str) -> None:
    """Maelstrom starts nodes in a temporary directory, but leaves $PWD unchanged."""
    start(folder, PWD=str(tmp_path))
    assert (tmp_path / folder / "n1.db").exists()


def test_the_data_dir_option_overrides_the_environment(tmp_path: Path) -> None:
    _, errors = start(tmp_path / "option", MAELSTROM_DATA_DIR=str(tmp_path / "variable"))
    assert f"state is stored in {tmp_path}/option/n1.db" in errors
