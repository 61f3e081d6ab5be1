"""Persistence: a restarted node has everything it acknowledged, or detects that it does not."""

from __future__ import annotations

import errno
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

import raft
from node import Body
from raft import Entry, RecordFile
from support import ROOT
from support.terminal import ENVIRONMENT
from tools.cluster import (
    DEFAULTS,
    READ,
    WRITE_OK,
    RaftCluster,
    Single,
    chunks,
    command,
    take_snapshot,
    write,
)
from workbench.run.virtual_node import Exited

NODE_IDS = ["n0", "n1", "n2"]

PeerMessage = tuple[str, Body]  # its type and its fields


def vote(term: int) -> PeerMessage:
    return "request_vote", {"term": term, "last_log_index": 99, "last_log_term": term - 1}


def append(term: int, previous: tuple[int, int], *values: int) -> PeerMessage:
    """Returns an append_entries that writes each value, and commits all earlier entries."""
    return "append_entries", {
        "term": term,
        "prev_log_index": previous[0],
        "prev_log_term": previous[1],
        "entries": [Entry(term, command(write(value, f"k{value % 3}"))) for value in values],
        "leader_commit": previous[0],
    }


def hear(node: Single, src: str, message: PeerMessage) -> Body:
    return node.hear(src, message[0], **message[1])


def contents(node: Single) -> dict[str, int]:
    return dict(node.server.state_machine.map)


# Restarts


def test_a_restarted_node_keeps_its_vote(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    assert hear(node, "n2", vote(5))["vote_granted"]
    node.start("n1")
    assert not hear(node, "n0", vote(5))["vote_granted"]
    assert hear(node, "n2", vote(5))["vote_granted"]


@pytest.mark.parametrize("turns", range(4))
def test_a_vote_is_stored_at_each_step_of_installing_a_snapshot(turns: int, tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    for chunk in chunks(2, 1, {"k0": 3}):
        node.hear("n0", "install_snapshot", **chunk)
    for _ in range(turns):
        node.nodes["n1"].run()
    assert hear(node, "n2", vote(5))["vote_granted"]
    node.start("n1")
    assert not hear(node, "n0", vote(5))["vote_granted"]


def test_a_snapshot_replaces_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that restarts from the snapshot has both the map and the cached replies."""
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 1000)
    node = Single("n1", folder=tmp_path)
    hear(node, "n0", append(1, (0, 0), *range(1, 21)))
    hear(node, "n0", append(1, (20, 1), 15))  # a duplicate of an earlier write
    node.advance(0.1)
    assert (tmp_path / "n1.raft").read_text().count("write\\") == 1
    node.start("n1")
    hear(node, "n0", append(1, (21, 1)))
    node.advance(0.1)
    assert (node.raft.log.base, node.raft.last_applied) == (20, 21)
    assert contents(node) == {"k0": 18, "k1": 19, "k2": 20}


@pytest.fixture(params=["taken", "installed"])
def restarted(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Single:
    """n1, which has just restarted, and has yet to restore its snapshot, one key in each turn.

    The snapshot holds the writes of 1, 2 and 3. Those of 4 and 5 follow it, and are uncommitted.
    """
    monkeypatch.setattr(raft, "CHUNK_SIZE", 1)
    node = Single("n1", folder=tmp_path)
    if request.param == "taken":
        hear(node, "n0", append(1, (0, 0), 1, 2, 3))
        hear(node, "n0", append(1, (3, 1)))
        take_snapshot(node.raft)
    else:
        for chunk in chunks(3, 1, {"k1": 1, "k2": 2, "k0": 3}):
            node.hear("n0", "install_snapshot", **chunk)
        node.advance(0.1)
    hear(node, "n0", append(1, (3, 1), 4, 5))
    node.start("n1")
    return node


def test_a_restarted_node_has_every_key_of_its_snapshot(restarted: Single) -> None:
    restarted.advance(0.1)
    assert contents(restarted) == {"k1": 1, "k2": 2, "k0": 3}


def test_messages_from_before_its_snapshot_do_not_set_a_restarted_node_back(
    restarted: Single,
) -> None:
    assert hear(restarted, "n0", append(1, (1, 1), 2, 3, 4))["success"]
    for chunk in chunks(2, 1, {"k1": 1, "k2": 2}):
        assert restarted.hear("n0", "install_snapshot", **chunk)["done"]
    assert hear(restarted, "n0", append(1, (5, 1)))["success"]
    restarted.advance(0.1)
    assert contents(restarted) == {"k0": 3, "k1": 4, "k2": 5}


def test_a_conflicting_entry_after_a_snapshot_is_replaced(restarted: Single) -> None:
    hear(restarted, "n2", append(2, (4, 1), 8))
    for _incarnation in range(2):
        assert hear(restarted, "n2", append(2, (5, 2)))["success"]
        restarted.advance(0.1)
        assert contents(restarted) == {"k0": 3, "k1": 4, "k2": 8}
        restarted.start("n1")


def test_entries_are_stored_if_the_same_turn_truncates_others(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    hear(node, "n0", append(1, (0, 0), 1, 2, 3))
    messages = append(1, (3, 1), 4), append(2, (0, 0), 5, 6), append(2, (2, 2), 7)
    messages[0][1]["leader_commit"] = 0
    bodies = [node.message(type, **fields) for type, fields in messages]
    node.nodes["n1"].receive(*({"src": "n0", "dest": "n1", "body": body} for body in bodies))
    log = node.raft.log.after(0)
    node.start("n1")
    assert node.raft.log.after(0) == log and [entry.term for entry in log] == [2, 2, 2]


def test_an_idle_node_writes_nothing(tmp_path: Path) -> None:
    cluster = RaftCluster(folder=tmp_path)
    cluster.advance(1)
    with patch.object(RecordFile, "write") as write_file:
        cluster.advance(5)
    assert not write_file.called


@pytest.mark.parametrize("tail", [b"0123", b'00000000 {"chunk": ""}\n', bytes(5000)])
def test_a_torn_record_is_dropped(tail: bytes, tmp_path: Path) -> None:
    node, path = Single("n1", folder=tmp_path), tmp_path / "n1.raft"
    hear(node, "n0", append(1, (0, 0), 1))
    intact = path.read_bytes()
    path.write_bytes(intact + tail)
    node.start("n1")
    assert node.raft.log.last == (1, 1) and path.read_bytes() == intact


def test_an_abandoned_snapshot_leaves_no_trace_in_the_next(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    for chunk in chunks(2, 1, {"k9": 9}):
        node.hear("n0", "install_snapshot", **chunk)
    hear(node, "n0", append(1, (0, 0), 1, 2))  # overtakes the installation
    node.advance(0.1)
    for chunk in chunks(5, 1, {"k0": 3}):
        node.hear("n0", "install_snapshot", **chunk)
    node.advance(0.1)
    node.start("n1")
    node.advance(0.1)
    assert contents(node) == {"k0": 3}


def test_an_abandoned_snapshot_leaves_no_trace_in_one_that_the_node_takes(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    for chunk in chunks(2, 1, {"k1": 1, "k2": 2}):
        node.hear("n0", "install_snapshot", **chunk)
    hear(node, "n0", append(1, (0, 0), 1, 2))  # overtakes the installation
    hear(node, "n0", append(1, (1, 1)))
    node.advance(0.1)
    take_snapshot(node.raft)
    node.start("n1")
    node.advance(0.1)
    assert contents(node) == {"k1": 1}


def test_a_file_that_ends_within_its_snapshot_is_damaged(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    for chunk in chunks(2, 1, {"k0": 3}):
        node.hear("n0", "install_snapshot", **chunk)
    node.kill("n1")
    (tmp_path / "n1.raft.new").rename(tmp_path / "n1.raft")  # its checksums are correct
    node.start("n1")
    assert node.hear("n0", "probe")["is_damaged"]


@pytest.mark.parametrize("operation", ["os.pwrite", "raft.sync", "os.rename"])
def test_a_disk_error_while_installing_a_snapshot_stops_the_node(
    operation: str, tmp_path: Path
) -> None:
    node = Single("n1", folder=tmp_path)
    hear(node, "n0", append(1, (0, 0), 1, 2))
    full = OSError(errno.ENOSPC, "No space left")
    message = r"n1.raft cannot be used: \[Errno 28\] No space left\. .* restart the node"
    with patch(operation, side_effect=full), pytest.raises(Exited, match=message):
        for chunk in chunks(5, 2, {"k0": 3}):
            assert not node.hear("n0", "install_snapshot", **chunk)["done"]
        node.advance(0.1)
    node.start("n1")
    assert (node.raft.log.base, node.raft.log.last) == (0, (1, 2))


@pytest.mark.parametrize("is_copied_back", [False, True])
@pytest.mark.parametrize("is_moved", [False, True])
def test_a_node_whose_file_was_removed_exits_before_it_acknowledges(
    is_moved: bool, is_copied_back: bool, tmp_path: Path
) -> None:
    node, path = Single("n1", folder=tmp_path), tmp_path / "n1.raft"
    content = path.read_bytes()
    path.rename(tmp_path / "backup") if is_moved else path.unlink()
    if is_copied_back:
        path.write_bytes(content)
    with pytest.raises(Exited, match=r"n1\.raft cannot be used: it was removed"):
        hear(node, "n0", append(1, (0, 0), 1))
    assert not node.messages_to("n0")


def test_a_node_whose_file_was_overwritten_exits_before_it_acknowledges(tmp_path: Path) -> None:
    """cp writes into the same inode."""
    node, path = Single("n1", folder=tmp_path), tmp_path / "n1.raft"
    backup = path.read_bytes()
    hear(node, "n0", append(1, (0, 0), 1))
    path.write_bytes(backup)
    with pytest.raises(Exited, match=r"it was overwritten.* never with an older copy"):
        hear(node, "n0", append(1, (1, 1), 2))


@pytest.mark.parametrize("is_restarted", [False, True], ids=["created", "loaded"])
def test_a_second_process_is_refused_even_without_the_lock_file(
    is_restarted: bool, tmp_path: Path
) -> None:
    first = Single("n1", folder=tmp_path)
    if is_restarted:
        first.start("n1")
    (tmp_path / "n1.lock").unlink()
    with pytest.raises(Exited, match="locked by another process"):
        Single("n1", folder=tmp_path)
    assert hear(first, "n0", append(1, (0, 0), 1))["success"]


@pytest.mark.parametrize("error", [MemoryError(), OSError(errno.EIO, "I/O error")])
def test_a_failure_to_read_the_file_is_not_damage(error: Exception, tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    hear(node, "n0", append(1, (0, 0), 1))
    content = (tmp_path / "n1.raft").read_bytes()
    with patch.object(raft, "crc32", side_effect=error), pytest.raises(Exited) as exit:
        node.start("n1")
    assert "damaged" not in str(exit.value) and (tmp_path / "n1.raft").read_bytes() == content


@pytest.mark.parametrize(
    ("size", "snapshot_threshold"), [(1, 0), (1, raft.SNAPSHOT_THRESHOLD), (3, 0)]
)
def test_a_new_write_to_a_restarted_node_is_not_too_old(
    size: int, snapshot_threshold: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The write arrives before the node has rebuilt its sessions, which have evicted replies."""
    monkeypatch.setattr(raft, "SESSION_WINDOW", 3_000)
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", snapshot_threshold)
    cluster = RaftCluster(size, tmp_path)
    node_id = cluster.ids[-1]
    for value in range(40):
        cluster.ask("n0", write(value))
    cluster.advance(1)
    cluster.kill(node_id)
    node = cluster.add(node_id, partial(cluster.make_server, node_id)).node
    init = {"type": "init", "node_id": node_id, "node_ids": cluster.ids}
    messages = [("c0", init), ("c2", {**write("new"), "msg_id": 1000})]
    if size > 1:  # a follower forwards nothing until it knows its leader
        messages.append(("n0", DEFAULTS["append_entries"] | {"type": "append_entries", "term": 1}))
    node.receive(*({"src": src, "body": body} for src, body in messages))
    assert cluster.until(lambda: cluster.answer(1000)) == WRITE_OK


# Processes


def start(
    folder: Path | str | None, *node_ids: str, cwd: Path | None = None, **environment: str
) -> tuple[str, str]:
    """Runs n1 as a process, by default alone, and sends it only init. Returns stdout and stderr."""
    body = {"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": node_ids or ["n1"]}
    done = subprocess.run(
        [sys.executable, raft.__file__, *([] if folder is None else ["--data-dir", str(folder)])],
        input=json.dumps({"src": "c1", "dest": "n1", "body": body}),
        cwd=cwd,
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
    )
    assert done.returncode == (0 if "init_ok" in done.stdout else 1)
    return done.stdout, done.stderr


@pytest.mark.parametrize("snapshot_threshold", [0, raft.SNAPSHOT_THRESHOLD])
def test_a_node_that_is_alone_serves_piped_requests_after_a_restart(
    tmp_path: Path, snapshot_threshold: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Restoring a snapshot takes several turns, and stdin closes after the first."""
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", snapshot_threshold)
    cluster = RaftCluster(1, tmp_path)
    cluster.ask("n0", write(7))
    cluster.advance(1)
    cluster.kill("n0")
    bodies: list[Body] = [{"type": "init", "node_id": "n0", "node_ids": ["n0"]}, READ]
    lines = [json.dumps({"src": "c2", "body": {**body, "msg_id": 1}}) for body in bodies]
    command = [sys.executable, raft.__file__, "--data-dir", str(tmp_path)]
    output = subprocess.check_output(command, input="\n".join(lines), text=True)
    assert json.loads(output.splitlines()[-1])["body"].get("value") == 7


def used_by_another_node(folder: Path) -> object:
    return Single("n1", folder=folder)  # holds the lock while the test holds this reference


def written_for_other_nodes(folder: Path) -> None:
    start(folder)


def written_in_another_format(folder: Path) -> None:
    with patch.object(raft, "FILE_FORMAT", 1):
        Single("n1", folder=folder).kill("n1")


def not_a_folder(folder: Path) -> None:
    folder.write_text("a file")


def broken_link(folder: Path) -> None:
    folder.mkdir()
    (folder / "n1.raft").symlink_to(folder / "gone" / "n1.raft")


@pytest.mark.parametrize(
    ("make", "problem"),
    [
        (used_by_another_node, "n1.raft is locked by another process"),
        (written_for_other_nodes, "n1.raft was written for"),
        (written_in_another_format, "n1.raft was written for"),
        (not_a_folder, "n1.raft cannot be used: [Errno 17] File exists"),
        (broken_link, "n1.raft cannot be used: [Errno 2] No such file"),
    ],
)
def test_an_unusable_data_dir_is_a_one_line_fatal_error(
    tmp_path: Path, make: Callable[[Path], object], problem: str
) -> None:
    held = make(tmp_path / "data")
    output, errors = start(tmp_path / "data", *NODE_IDS)
    assert output == "" and errors.count("\n") == 1
    assert errors.startswith(f"{tmp_path}/data/{problem}")
    del held


@pytest.mark.parametrize(
    "name",
    ["../e", "{folder}/e", "a/b", "e/", "..", "a\0b", "\ud800", "\xe9" * 121],
    ids=lambda name: ascii(name[:10]),
)
def test_a_node_id_that_is_no_plain_file_name_is_rejected_and_changes_nothing(
    name: str, tmp_path: Path
) -> None:
    good = "host-1.example.org:7000"
    names = name.format(folder=tmp_path), good
    bodies = [{"type": "init", "msg_id": 1, "node_id": id, "node_ids": [id]} for id in names]
    lines = [json.dumps({"src": "c1", "body": body}) for body in bodies]
    argv = [sys.executable, raft.__file__, "--data-dir", str(tmp_path / "data")]
    for count, files in (1, []), (2, ["data", f"{good}.lock", f"{good}.raft"]):
        output = subprocess.check_output(argv, input="\n".join(lines[:count]), text=True)
        replies = [json.loads(line)["body"] for line in output.splitlines()]
        assert [reply.get("code", reply["type"]) for reply in replies] == [12, "init_ok"][:count]
        assert sorted(path.name for path in tmp_path.rglob("*")) == files


def test_a_relative_data_dir_is_in_the_working_directory(tmp_path: Path) -> None:
    """Only shells keep $PWD current."""
    _, errors = start("some/data", cwd=tmp_path, PWD=str(tmp_path / "elsewhere"), TMPDIR="")
    path = tmp_path.resolve() / "some" / "data" / "n1.raft"
    assert path.exists() and f"state is stored in {path}\n" in errors


def test_a_tilde_in_the_data_dir_is_expanded(tmp_path: Path) -> None:
    """A shell leaves it in --data-dir=~/data, and so does a service manager."""
    start("~/data", cwd=tmp_path, HOME=str(tmp_path / "home"))
    assert (tmp_path / "home" / "data" / "n1.raft").exists()


@pytest.mark.parametrize("is_tmpdir", [False, True])
def test_a_data_dir_must_be_absolute_in_the_temporary_folder(
    is_tmpdir: bool, tmp_path: Path
) -> None:
    """Maelstrom starts its nodes there, so a later run would find the files of an earlier one."""
    (tmp_path / "link").symlink_to(tmp_path)  # as /tmp and $TMPDIR are on macOS
    cwd, tmpdir = tmp_path if is_tmpdir else Path("/tmp"), f"{tmp_path}/link/"
    relative = os.path.relpath(tmp_path.resolve() / "data", cwd.resolve())
    output, errors = start(relative, cwd=cwd, TMPDIR=tmpdir)
    assert not output and "Pass an absolute path" in errors and not (tmp_path / "data").exists()
    assert "init_ok" in start(tmp_path / "data", cwd=cwd, TMPDIR=tmpdir)[0]


def test_the_suggested_data_dir_passes_a_test_twice(tmp_path: Path) -> None:
    """The second run must not load the data of the first."""
    _, errors = start("data", cwd=tmp_path, TMPDIR=str(tmp_path))
    (suggestion,) = re.findall(r'--data-dir "[^"]*"', errors)
    test = "test -w lin-kv --node-count 1 --time-limit 10 --rate 10 --simulate --search 0"
    for seed in "1", "2":
        argv = [sys.executable, f"{ROOT}/maelstrom", *test.split(), "--seed", seed]
        subprocess.run(
            ["sh", "-c", f'"$@" -- {suggestion}', "sh", *argv, "--bin", raft.__file__],
            cwd=tmp_path,
            env=ENVIRONMENT | {"TMPDIR": str(tmp_path)},
            check=True,
        )


@pytest.mark.parametrize("option", ["", None])
def test_an_empty_data_dir_is_an_error(option: str | None, tmp_path: Path) -> None:
    output, errors = start(option, cwd=tmp_path, MAELSTROM_DATA_DIR="")
    assert not output and "is empty" in errors and not [*tmp_path.iterdir()]
    assert '--data-dir "$PWD/data"' in errors  # real data must not go to a temporary folder


def test_the_data_dir_option_overrides_the_environment(tmp_path: Path) -> None:
    _, errors = start(tmp_path / "option", MAELSTROM_DATA_DIR=str(tmp_path / "variable"))
    assert f"state is stored in {tmp_path}/option/n1.raft" in errors


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [
        ("--unreplicated --data-dir=data", True),
        ("--unreplicated --data-dir=", True),
        ("--unreplicated", False),  # the workbench sets the variable for any node
        ("--in-memory --data-dir=data", False),
    ],
)
def test_the_options_without_files_write_none(
    options: str, is_refused: bool, tmp_path: Path
) -> None:
    bodies = {"type": "init", "node_id": "n1", "node_ids": ["n1"]}, write(7)
    lines = [json.dumps({"src": "c1", "body": {**body, "msg_id": 1}}) for body in bodies]
    done = subprocess.run(
        [sys.executable, raft.__file__, *options.split()],
        input="\n".join(lines),
        cwd=tmp_path,
        env=os.environ | {"MAELSTROM_DATA_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
    )
    if is_refused:
        assert done.returncode == 1 and not done.stdout and "writes no files" in done.stderr
    else:
        assert done.returncode == 0 and "write_ok" in done.stdout
    assert not [*tmp_path.iterdir()]
