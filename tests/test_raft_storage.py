"""A node's file: a restarted node has all that it acknowledged, or it does not start.

Most tests have one node, n1 of n0, n1 and n2, on a real file. The test speaks for the others.
"""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from threading import Thread
from typing import Any, Literal

import pytest
from test_raft import Single
from workbench.run.nodes.program import replaced
from workbench.run.nodes.virtual_node import Ended, Killed
from world import World

import raft
from node import Body, encode

NODE_IDS = ["n0", "n1", "n2"]


class Disk(sqlite3.Connection):
    """A database. `before(statement)` is called before each statement, and may raise an error."""

    before: Callable[[str], object]

    def execute(self, sql: str, *words: Any) -> sqlite3.Cursor:
        self.before(sql)
        if sql == "PRAGMA synchronous = full":
            sql = "PRAGMA synchronous = off"  # no test loses power
        return super().execute(sql, *words)

    def executemany(self, sql: str, *words: Any) -> sqlite3.Cursor:
        self.before(sql)
        return super().executemany(sql, *words)

    def __exit__(self, *error: Any) -> Literal[False]:
        self.before("ROLLBACK" if error[0] else "COMMIT")
        return super().__exit__(*error)


def copied(folder: Path) -> Path:
    """A copy of a node's files, which has what a kill of the node would leave."""
    copy = folder.with_name(f"{folder.name}+")
    shutil.rmtree(copy, ignore_errors=True)
    return shutil.copytree(folder, copy)


class Member(Single):
    """The node n1, with its file in `folder`."""

    def __init__(self, folder: Path, before: Callable[[str], object] = lambda sql: None) -> None:
        def connect(path: Path, **options: Any) -> Disk:
            self.db = Disk(path, **options)
            self.db.before = before
            return self.db

        try:
            with replaced((sqlite3, "connect", connect)):
                super().__init__("n1", folder=folder)
        except BaseException:
            self.db.close()  # as the end of its process does
            raise

    def restarted(self) -> Member:
        """The node as it comes back after a kill at this moment."""
        assert self.folder
        return Member(copied(self.folder))

    def memory(self) -> tuple[object, ...]:
        """The term, the vote and the log, whose operations are shown by the map they lead to."""
        log, state = self.raft.log, self.raft.state_machine
        for entry in log.from_index(self.raft.last_applied + 1):
            state, _ = state.apply(entry.op)
        return self.raft.term, self.raft.voted_for, log.last_index, log.last_term, state.map


def vote(term: int) -> Body:
    return {"type": "request_vote", "term": term, "pre": False, "last_log_index": 99,
            "last_log_term": term - 1, "sent": 0}  # fmt: skip


def append(term: int, previous: tuple[int, int], *values: int, timeout: float = 1.0) -> Body:
    """A leader's message with a write of each value. All entries before them are committed."""
    entries = [[term, "c1", {"type": "write", "key": f"k{value % 3}", "value": value,
                             "msg_id": value}] for value in values]  # fmt: skip
    return {"type": "append_entries", "term": term, "prev_log_index": previous[0],
            "prev_log_term": previous[1], "entries": entries, "leader_commit": previous[0],
            "sent": 0, "timeout": timeout}  # fmt: skip


def snapshot(term: int, index: int, items: list[Any], sessions: list[Any]) -> Body:
    return {"type": "install_snapshot", "term": term, "last_index": index, "last_term": term,
            "snapshot": [items, sessions], "sent": 0, "timeout": 1.0}  # fmt: skip


# Restarts

TURNS: list[tuple[str, Body]] = [
    ("n2", vote(1)),
    ("n2", append(1, (0, 0), 1, 2, 3)),
    ("n2", append(1, (3, 1), 4, 5, 6)),
    ("n0", append(2, (4, 1))),
    ("n0", snapshot(2, 5, [["k0", 8], ["k9", 9]], [["c1", 9]])),
    ("n0", append(2, (5, 2), 10, 11, 12)),
    ("n2", append(3, (6, 2), 13)),  # in the place of 11 and 12
]


def life(folder: Path, before: Callable[[str], object]) -> Iterator[Member]:
    """A node after its start, and after each turn."""
    yield (member := Member(folder, before))
    for src, body in TURNS:
        member.hear(src, **body)
        yield member


def test_a_node_killed_at_any_statement_has_all_that_it_acknowledged(tmp_path: Path) -> None:
    """The turn in which it was killed has happened wholly or not at all."""
    statements: list[str] = []
    memories = [member.memory() for member in life(tmp_path / "data", statements.append)]
    for last in range(len(statements)):
        left, turns, folder = iter(range(last)), 0, tmp_path / str(last)

        def kill(sql: str, left: Iterator[int] = left) -> None:
            if next(left, None) is None:
                raise Killed

        with pytest.raises(Killed):
            for turns, _ in enumerate(life(folder, kill)):  # noqa: B007 (it is used below)
                pass
        assert Member(copied(folder)).memory() in memories[turns : turns + 2], statements[last]


def test_a_restarted_node_keeps_its_vote(tmp_path: Path) -> None:
    member = Member(tmp_path / "data")
    assert member.hear("n2", **vote(5))["granted"]
    member = member.restarted()
    member.time += 10  # no promise holds
    assert not member.hear("n0", **vote(5))["granted"]
    assert member.hear("n2", **vote(5))["granted"]


def test_a_node_stores_its_state_on_any_thread(tmp_path: Path) -> None:
    """Timers have a thread of their own."""
    member = Member(tmp_path / "data")
    thread = Thread(target=member.hear, args=["n2"], kwargs=vote(5))
    thread.start()
    thread.join()
    assert member.restarted().raft.term == 5


def test_a_restarted_node_keeps_the_promise_that_its_leaders_lease_needs(tmp_path: Path) -> None:
    member = Member(tmp_path / "data")
    member.hear("n0", **append(1, (0, 0), timeout=4.0))
    member = member.restarted()
    member.time += 3.9
    assert not member.hear("n2", **vote(2))["granted"]
    member.time += 0.2
    assert member.hear("n2", **vote(2))["granted"]


def test_a_snapshot_replaces_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that starts from it knows the map, and which operations are done (section 8)."""
    monkeypatch.setattr(raft, "LOG_KEPT", 5500)
    member = Member(tmp_path / "data")
    member.hear("n0", **append(1, (0, 0), *range(1, 21)))
    member.hear("n0", **append(1, (20, 1)))
    member.raft.tick()
    assert member.raft.log.base == 15
    member.hear("n0", **append(1, (20, 1)))
    assert member.db.execute("SELECT count(*) FROM entry").fetchone() == (0,)
    after = member.restarted()
    assert after.raft.log.base == 20 and after.memory() == member.memory()
    after.hear("n0", **append(1, (20, 1), 15))  # a repeated write
    after.hear("n0", **append(1, (21, 1)))
    assert after.raft.state_machine.map["k0"] == 18


@pytest.mark.parametrize("second", [snapshot(1, 2, [], []), append(2, (2, 1), 5)])
def test_entries_are_stored_if_the_same_turn_discards_others(tmp_path: Path, second: Body) -> None:
    member, first = Member(tmp_path / "data"), append(1, (0, 0), 1, 2, 3, 4)
    member.nodes["n1"].receive(
        {"src": "n0", "dest": "n1", "body": first}, {"src": "n0", "dest": "n1", "body": second}
    )
    assert member.restarted().memory() == member.memory()


# Faults of a disk


@pytest.mark.parametrize("statement", ["DELETE", "INSERT", "REPLACE", "COMMIT"])
def test_if_the_disk_is_full_the_node_ends_and_acknowledges_nothing(
    tmp_path: Path, statement: str
) -> None:
    full = False

    def fail(sql: str) -> None:
        if full and sql.startswith(statement):
            raise sqlite3.OperationalError("database or disk is full")

    member = Member(tmp_path / "data", fail)
    member.hear("n0", **append(1, (0, 0), 1, 2))
    before, full = member.memory(), True
    member.inbox.clear()
    with pytest.raises(Ended, match=r"data/n1.db cannot be used: database or disk is full\. "):
        member.hear("n0", **append(1, (2, 1), 3))
    assert not member.inbox
    assert member.restarted().memory() == before


@pytest.mark.parametrize("length", [16, 5000])
def test_a_node_notices_a_damaged_file_or_has_all_its_entries(tmp_path: Path, length: int) -> None:
    """Random bytes take the place of others. A single wrong letter in a value is not noticed."""
    member = Member(tmp_path / "data")
    for src, body in TURNS:
        member.hear(src, **body)
    member.db.close()
    path, rng, noticed = tmp_path / "data" / "n1.db", Random(length), 0
    sound = path.read_bytes()
    for place in [place for place, byte in enumerate(sound) if byte][::3]:
        damaged = sound[:place] + rng.randbytes(length) + sound[place + length :]
        path.write_bytes(damaged[: len(sound)])
        try:
            after = Member(copied(path.parent))
        except Ended as end:
            noticed += 1
            assert "n1.db cannot be used: " in str(end) and "\n" not in str(end)
        else:
            assert after.memory() == member.memory(), place
    assert noticed > 100


# Processes


def start(folder: Path | str, *node_ids: str, **environment: str) -> tuple[str, str]:
    """The output and the errors of n1's process, which gets its init and then no more input."""
    body = {"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": node_ids or NODE_IDS}
    done = subprocess.run(
        [sys.executable, raft.__file__, "--data-dir", str(folder)],
        input=json.dumps({"src": "c1", "dest": "n1", "body": body}),
        env={**os.environ, **environment}, capture_output=True, text=True,
    )  # fmt: skip
    assert done.returncode == (0 if "init_ok" in done.stdout else 1)
    return done.stdout, done.stderr


WRITTEN_BY_ANOTHER = "another node, cluster or version of raft.py has written it. To start anew"


def used_by_another_node(folder: Path) -> object:
    return Member(folder)  # it lives as long as the test holds it


def copied_from_another_node(folder: Path) -> None:
    storage = raft.Storage(str(folder))
    storage.open("n2", NODE_IDS)
    storage.db.close()
    (folder / "n2.db").rename(folder / "n1.db")


def of_another_cluster(folder: Path) -> None:
    start(folder, "n1", "n7")


def changed(sql: str) -> Callable[[Path], None]:
    """Makes a node's file, and changes it."""

    def make(folder: Path) -> None:
        start(folder)
        database = sqlite3.connect(folder / "n1.db")
        with database:
            database.execute(sql)
        database.close()

    return make


def no_database(folder: Path) -> None:
    folder.mkdir()
    (folder / "n1.db").write_text("These are my notes. " * 1000)


def damaged(folder: Path) -> None:
    """SQLite quotes what stands there in place of a table's name."""
    changed("PRAGMA wal_checkpoint")(folder)
    path = folder / "n1.db"
    path.write_bytes(path.read_bytes().replace(b"entry", b"\nntry"))


def no_folder(folder: Path) -> None:
    folder.write_text("a file")


def link_to_nothing(folder: Path) -> None:
    folder.mkdir()
    (folder / "n1.db").symlink_to(folder / "gone" / "n1.db")


@pytest.mark.parametrize("make, why", [
    (used_by_another_node, "database is locked. See that the disk has room, and that no other"),
    (copied_from_another_node, WRITTEN_BY_ANOTHER),
    (of_another_cluster, WRITTEN_BY_ANOTHER),
    (changed("INSERT INTO entry VALUES (1, '[')"), "it is damaged. To start anew"),
    (changed("INSERT INTO entry VALUES (1, '7')"), "it is damaged. To start anew"),
    (changed("ALTER TABLE entry RENAME value TO other"), "it is damaged. To start anew"),
    (changed(f"UPDATE state SET value = replace(value, '[{raft.FORMAT},', '[0,')"),
     WRITTEN_BY_ANOTHER),
    (no_database, "file is not a database. To start anew"),
    (damaged, "malformed database schema ( ntry). To start anew"),
    (no_folder, "File exists"),
    (link_to_nothing, "No such file or directory"),
])  # fmt: skip
def test_a_node_that_cannot_use_its_file_says_why_in_one_line(
    tmp_path: Path, make: Callable[[Path], object], why: str
) -> None:
    held = make(tmp_path / "data")
    output, errors = start(tmp_path / "data")
    assert output == "" and errors.count("\n") == 1
    assert errors.startswith(f"{tmp_path}/data/n1.db cannot be used: ") and why in errors
    del held


@pytest.mark.parametrize("folder", ["some/data", ""])
def test_a_relative_folder_starts_where_the_command_was_typed(tmp_path: Path, folder: str) -> None:
    """Maelstrom starts nodes in a folder of its own, and leaves PWD as it was."""
    start(folder, PWD=str(tmp_path))
    assert (tmp_path / folder / "n1.db").exists()


def test_what_a_node_keeps_is_limited_in_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However many keys there are, and however much clients have read."""
    monkeypatch.setattr(raft, "LOG_KEPT", 20_000)
    world = World()
    server = world.add("n1", lambda node: raft.Raft(node, raft.Storage(str(tmp_path))))
    world.init()
    world.advance(1)
    world.request("n1", {"type": "txn", "txn": [["w", key, 0] for key in range(500)]})
    for number in range(100):
        world.request("n1", {"type": "write", "key": 0, "value": f"{number}" + 5_000 * "x"})
        world.request("n1", {"type": "txn", "txn": [["r", 0, None]]}, f"c{number}")
        world.advance(0.05)
    assert server.log.ends[-1] - server.log.ends[0] < 100_000
    assert len(encode(server.snapshot())) < 20_000
