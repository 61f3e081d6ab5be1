"""`raft.py --restore`: the cluster then holds what one file held."""

from __future__ import annotations

import errno
import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

import raft
from node import Body
from raft import DamageError, HardState, RecordFile, majority, restore_cluster
from support.disk import Disk, power_loss_images
from tools.cluster import READ, WRITE_OK, RaftCluster, Single, write

HEADER = {"format": raft.FILE_FORMAT, "node": "n0", "nodes": ["n0", "n1", "n2"]}
STATE = {"state": [5, "n2", [0, 0]], "after": 0, "entries": [[3, raft.NO_OP]]}


def append(number: int) -> Body:
    """Returns a request that shows in key 1 how often it was applied."""
    return {"type": "txn", "txn": [["append", 1, number]], "msg_id": 10_000 + number}


def stored(log: raft.Log) -> tuple[raft.Snapshot, list[raft.Entry]]:
    """Returns the part of a log that is in its node's file."""
    return log.snapshot, log.after(log.snapshot.last.log_index)


def append_under_partitions(cluster: RaftCluster, numbers: range, rng: Random) -> None:
    """Has each number acknowledged by a bare majority, so that the nodes' files differ."""
    for number in numbers:
        cluster.heal()
        absent = rng.sample(cluster.ids, (len(cluster.ids) - 1) // 2)
        for node_id in absent:
            cluster.cut(node_id)
            for value in range(4):  # a deposed leader gets a long log, but commits none of it
                cluster.request(node_id, write(value, key=2))
        cluster.advance(3)
        assert cluster.ask(cluster.leader(), append(number))["type"] == "txn_ok"
    cluster.heal()


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("has_snapshots", [False, True])
@pytest.mark.parametrize("size", range(1, 6))
def test_restoring_the_best_file_of_a_majority_loses_nothing_twice_in_a_row(
    size: int,
    has_snapshots: bool,
    seed: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr("raft.sync", lambda descriptor: None)
    if has_snapshots:
        monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 200)
    folders = (tmp_path / str(number) for number in count())
    cluster, rng = RaftCluster(size, next(folders), seed=seed), Random(seed)

    def printed_position(path: Path) -> tuple[int, int]:
        restore_cluster(path, next(folders))
        ((term, index),) = re.findall(r"term (\d+), index (\d+)$", capsys.readouterr().out)
        return int(term), int(index)

    for total in 6, 12:
        append_under_partitions(cluster, range(total - 6, total), rng)
        logs = {node_id: stored(node.log) for node_id, node in cluster.rafts.items()}
        cluster.kill(*cluster.ids)
        assert cluster.folder
        survivors = rng.sample(sorted(cluster.folder.glob("*.raft")), majority(size))
        contents = {path: path.read_bytes() for path in survivors}
        best = max(survivors, key=printed_position)
        assert (b'"chunk"' in contents[best]) == has_snapshots

        cluster.folder = next(folders)
        restore_cluster(best, cluster.folder)
        cluster.start(*cluster.ids)
        if size > 1:  # a lone node has already appended to its log
            assert [stored(node.log) for node in cluster.rafts.values()] == [logs[best.stem]] * size
        cluster.advance(3)
        assert cluster.ask(rng.choice(cluster.ids), READ)["value"] == [*range(total)]
        for number in range(total):
            assert cluster.ask(rng.choice(cluster.ids), append(number))["type"] == "txn_ok"
        cluster.advance(1)
        assert cluster.values() == [[*range(total)]] * size
        assert len({repr(server.state_machine) for server in cluster.servers.values()}) == 1
        assert contents == {path: path.read_bytes() for path in survivors}


def write_records(path: Path, *records: Any) -> Path:
    file = RecordFile(path, "wb")
    for record in records:
        file.append(record)
    file.close()
    return path


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """The file of a node in term 5, whose only entry has term 3."""
    return write_records(tmp_path / "backup", HEADER, STATE)


@pytest.mark.parametrize(
    ("floor", "warns"), [([0, 0], False), ([3, 1], False), ([3, 2], True), ([4, 1], True)]
)
def test_a_file_that_had_not_caught_up_is_restored_with_a_warning_and_no_vote_floor(
    floor: list[int], warns: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = write_records(tmp_path / "backup", HEADER, STATE | {"state": [5, "n0", floor]})
    restore_cluster(path, tmp_path / "new")
    output = capsys.readouterr().out
    assert ("lacks data" in output) == warns and output.splitlines()[-1].startswith("Restored")
    cluster = RaftCluster(folder=tmp_path / "new")
    for node in cluster.rafts.values():
        assert (node.term, node.voted_for, node.vote_floor) == HardState(term=5)
    assert cluster.ask("n1", write(7)) == WRITE_OK


# On a simulated disk


def restore_on(disk: Disk, backup: Path, before: Callable[[str], None]) -> None:
    disk.reset((("/backup", backup.read_bytes()),), before)
    with disk.mounted():
        restore_cluster(disk.path("/backup"), disk.path("/data/new"))


def test_restored_files_survive_a_power_loss(backup: Path) -> None:
    disk = Disk()
    restore_on(disk, backup, before=lambda operation: None)
    for image in power_loss_images(disk.root.freeze()):
        disk.reset(image)
        with disk.mounted():
            cluster = RaftCluster(folder=disk.path("/data/new"), is_blank=True)
        assert [node.log.last for node in cluster.rafts.values()] == [(3, 1)] * 3


def test_any_failure_to_write_forbids_starting_a_node(
    backup: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    operations = list[str]()
    restore_on(Disk(), backup, operations.append)
    capsys.readouterr()

    def fill_disk(operation: str) -> None:
        if next(numbers) == failing:
            raise OSError(errno.ENOSPC, "No space left")

    for failing in range(operations.index("mkdir"), len(operations)):
        numbers = count()
        with pytest.raises(SystemExit, match=r"No space.* Do not start any node.* another folder"):
            restore_on(Disk(), backup, fill_disk)
        assert not capsys.readouterr().out, operations[failing]


# The command


def run(folder: Path, args: str) -> subprocess.CompletedProcess[str]:
    """Runs raft.py in a folder, with a stdin that never ends."""
    stdin, other_end = os.pipe()
    with open(stdin), open(other_end, "w"):
        return subprocess.run(
            [sys.executable, raft.__file__, *args.split()],
            cwd=folder,
            env={**os.environ, "MAELSTROM_DATA_DIR": str(folder / "variable")},
            stdin=stdin,
            capture_output=True,
            text=True,
            timeout=120,
        )


def tree(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def refusal(folder: Path, args: str = "--restore backup --data-dir new") -> str:
    """Returns the error of a command that must fail without writing anything."""
    before, done = tree(folder), run(folder, args)
    assert done.returncode and not done.stdout and "Traceback" not in done.stderr
    assert tree(folder) == before
    return done.stderr


def test_the_file_may_be_read_only_torn_and_open_for_another_restore(
    backup: Path, tmp_path: Path
) -> None:
    backup.write_bytes(content := backup.read_bytes() + b'0123abcd {"state":')
    backup.chmod(0o444)
    new = tmp_path.resolve() / "new"
    (new / "lost+found").mkdir(parents=True)
    with raft.open_locked(backup, "rb"):
        done = run(tmp_path, "--restore backup --data-dir new")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == f"Restored n0, n1, n2 in {new}, up to term 3, index 1\n"
    assert sorted(path.stem for path in new.glob("*.raft")) == HEADER["nodes"]
    assert backup.read_bytes() == content


@pytest.mark.parametrize(
    "args",
    [
        "",
        "--data-dir=",
        "--data-dir new --in-memory",
        "--data-dir new --unreplicated",
        "--data-dir new --restore backup",
    ],
)
def test_other_options_are_refused(args: str, backup: Path) -> None:
    assert "pass one --restore FILE" in refusal(backup.parent, f"--restore backup {args}")


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (Path.unlink, "No such file"),
        (lambda path: path.write_bytes(path.read_bytes()[:-1]), "bytes are intact"),
        (lambda path: path.write_text("a shopping list"), "first line"),
        (lambda path: write_records(path, HEADER), "ends before the node's state"),
        (lambda path: write_records(path, HEADER | {"format": 1}, STATE), "format is 1, not 2"),
        (lambda path: write_records(path, STATE), "format"),
        (lambda path: write_records(path, ["no header"]), "bytes are intact"),
        (lambda path: write_records(path, HEADER, STATE | {"after": 7}), "cannot truncate"),
    ],
)
def test_an_unusable_file_is_refused(
    change: Callable[[Path], object], problem: str, backup: Path
) -> None:
    change(backup)
    assert re.match(f"Cannot restore backup: .*{problem}.* Pass a ", refusal(backup.parent))


@pytest.mark.parametrize(
    "ids", [None, [], {"n0": 1}, ["n1"], *(["n0", id] for id in ("n0", "", 1, "../n1"))], ids=str
)
def test_invalid_node_ids_are_refused(ids: Any, tmp_path: Path) -> None:
    write_records(tmp_path / "backup", HEADER | {"nodes": ids}, STATE)
    assert re.search("node.id", refusal(tmp_path))


def test_a_foreign_file_is_refused_without_reading_its_whole_first_line(backup: Path) -> None:
    backup.write_bytes(bytes(100_000))
    with closing(RecordFile(backup, "rb")) as records:
        with pytest.raises(DamageError):
            next(records.read())
        assert records.file.tell() < 100


@pytest.mark.parametrize("folder", ["new", "~/new"])
def test_the_folder_may_be_relative_even_in_the_temporary_folder(
    folder: str, backup: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in "TMPDIR", "HOME":
        monkeypatch.setenv(variable, str(backup.parent))
    assert run(backup.parent, f"--restore backup --data-dir {folder}").returncode == 0
    assert (backup.parent / "new" / "n0.raft").exists()


def test_the_file_of_a_running_node_is_refused(tmp_path: Path) -> None:
    cluster = RaftCluster(1, tmp_path)
    error = refusal(tmp_path, "--restore n0.raft --data-dir new")
    assert re.search("locked by a running node.*Restoring a cluster", error)
    assert cluster.ask("n0", write(7)) == WRITE_OK


@pytest.mark.parametrize("name", ["n2.raft", "other.raft", "n0.raft.new"])
def test_a_folder_that_has_a_nodes_file_is_refused(name: str, backup: Path, tmp_path: Path) -> None:
    backup.rename(tmp_path / name)
    assert f"{name} exists" in refusal(tmp_path, f"--restore {name} --data-dir .")


def test_a_path_through_a_missing_folder_does_not_hide_a_nodes_file(tmp_path: Path) -> None:
    path = write_records(tmp_path / "n0.raft", HEADER | {"nodes": ["n0"]}, STATE)
    with pytest.raises(SystemExit, match=r"n0\.raft exists"):
        restore_cluster(path, tmp_path / "missing" / "..")


def test_a_folder_in_which_a_node_waits_for_a_repair_is_refused(backup: Path) -> None:
    node = Single("n2", folder=backup.parent, is_blank=True)
    with pytest.raises(SystemExit, match="locked by another process"):
        restore_cluster(backup, backup.parent)
    assert not node.rafts and not [*backup.parent.glob("*.raft")]
