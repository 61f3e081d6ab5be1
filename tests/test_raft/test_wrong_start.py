"""Follows "After a wrong start" in LIMITS.md, and the procedures that it links to.

If you change a step on that page, change it here too.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random

import pytest

from raft import restore_cluster
from tools.cluster import READ, WRITE_OK, RaftCluster, write

MINUTE = 60
VALUE = 7  # of every key
FOREIGN_KEYS = range(100, 130)  # the keys that another cluster has written


@pytest.fixture(autouse=True)
def skip_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft.sync", lambda descriptor: None)


class Operator:
    """Runs a cluster, and knows its commands, its logs and the keys that were acknowledged."""

    def __init__(self, root: Path, size: int, seed: int) -> None:
        self.root, self.right, self.typo = root, root / "data", root / "dtaa"
        self.cluster = RaftCluster(size, self.right, seed=seed)
        self.keys = list[int]()
        self.folders: dict[str, Path | None] = dict.fromkeys(self.cluster.ids, self.right)
        self.left_at = dict[str, float]()  # when each node last stopped using its right folder
        self.wrongly_started = set[str]()
        self.had_wrong_file = set[str]()  # those of them that ran with a backup or a foreign file
        self.has_restored = False
        self.written_back = set[int]()  # the keys that survived only because they were read

    def start(self, folder: Path | None, *node_ids: str) -> None:
        """Starts or restarts these nodes, and waits a moment."""
        self.stop(*node_ids)
        self.folders |= dict.fromkeys(node_ids, folder)
        if folder != self.right:
            self.wrongly_started.update(node_ids)
        self.cluster.folder = folder
        self.cluster.start(*node_ids)
        self.cluster.advance(5)

    def start_with_wrong_file(self, node_id: str) -> None:
        """Starts a node with the mistyped folder, which holds a backup or a foreign file."""
        self.had_wrong_file.add(node_id)
        self.start(self.typo, node_id)

    def stop(self, *node_ids: str) -> None:
        for node_id in filter(self.is_running, node_ids):
            if self.folders[node_id] == self.right:
                self.left_at[node_id] = self.cluster.time
            self.cluster.kill(node_id)

    def is_running(self, node_id: str) -> bool:
        return node_id in self.cluster.servers

    def write(self, count: int = 1) -> None:
        """Writes new keys."""
        self.cluster.advance(2)
        for key in range(len(self.keys), len(self.keys) + count):
            assert self.cluster.ask(self.cluster.leader(), write(VALUE, key)) == WRITE_OK
            self.keys.append(key)

    def serves(self) -> bool:
        """Whether a read succeeds. A leader that has just lost its majority does not reply."""
        if not (leader := self.cluster.leader()):
            return False
        msg_id = self.cluster.request(leader, READ)
        self.cluster.advance(1)
        reply = self.cluster.answer(msg_id)
        return reply is not None and reply.get("code") not in (0, 11)

    def read(self, keys: Sequence[int]) -> set[int]:
        """Returns those of the keys whose values the cluster serves."""
        if not self.serves():
            return set()
        txn = [["r", key, None] for key in keys]
        reply = self.cluster.ask(self.cluster.leader(), {"type": "txn", "txn": txn})
        return {key for _, key, value in reply["txn"] if value == VALUE}

    def serves_all_data(self) -> bool:
        return self.read(self.keys) == set(self.keys)

    def new_folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.root))

    def copy_folders(self) -> None:
        for folder in filter(Path.exists, [self.right, self.typo]):
            shutil.copytree(folder, self.new_folder(), dirs_exist_ok=True)


# The page


def after_a_backup_or_a_foreign_file(operator: Operator) -> None:
    operator.stop(*operator.had_wrong_file)
    operator.copy_folders()
    if not operator.serves():
        for node_id in reversed(operator.cluster.ids):  # the page allows any order
            if not operator.is_running(node_id) and node_id not in operator.had_wrong_file:
                operator.start(operator.folders[node_id], node_id)
        operator.cluster.advance(MINUTE)
    restore(operator)


def after_a_mistyped_folder_or_none(operator: Operator) -> None:
    cluster = operator.cluster

    # Step 1
    operator.copy_folders()
    for node_id in cluster.ids:
        if not operator.is_running(node_id):
            operator.start(operator.folders[node_id], node_id)
    cluster.heal()
    cluster.advance(MINUTE)

    # Step 2
    is_corrected = any(operator.folders[id] == operator.right for id in operator.wrongly_started)
    if is_corrected or any(
        "no entries yet" in cluster.log_of(id) for id in operator.wrongly_started
    ):
        restore(operator)
        return

    # Step 3
    for node_id in sorted(operator.left_at, key=operator.left_at.__getitem__, reverse=True):
        if "cannot recover yet" in cluster.nodes[node_id].log_lines[-1] and not operator.serves():
            operator.start(operator.right, node_id)
            cluster.advance(MINUTE)

    # Step 4
    if may_repair(operator):
        for node_id in sorted(operator.wrongly_started):
            repair(operator, node_id)
    else:
        restore(operator)


def may_repair(operator: Operator) -> bool:
    ids = operator.cluster.ids
    logs = map(operator.cluster.log_of, ids)
    return (
        len(ids) > 1
        and all(map(operator.is_running, ids))
        and all("has caught up" in log for log in logs if "has no state yet" in log)
        and operator.serves_all_data()
    )


def repair(operator: Operator, node_id: str) -> None:
    restart_without_files(operator, node_id)
    operator.cluster.until(lambda: "has caught up" in operator.cluster.log_of(node_id))


def restart_without_files(operator: Operator, node_id: str) -> None:
    operator.stop(node_id)
    for folder in operator.right, operator.typo:
        aside = operator.new_folder()
        for path in list(folder.glob(f"{node_id}.*")):
            shutil.move(path, aside)
    operator.start(operator.right, node_id)


def restore(operator: Operator) -> None:
    """Tries all files in turn, since their terms cannot be compared across a wrong start."""
    cluster = operator.cluster

    def restore_and_read(file: Path | None) -> set[int]:
        """Without a file, this starts an empty store."""
        operator.stop(*cluster.ids)
        folder = operator.new_folder()
        if file:
            restore_cluster(file, folder)
        operator.start(folder, *cluster.ids)
        cluster.until(cluster.leader, MINUTE)
        return operator.read([*operator.keys, *FOREIGN_KEYS])

    saved = operator.read(operator.keys)
    contents = {file: restore_and_read(file) for file in sorted(operator.root.glob("*/*.raft"))}
    clean = [file for file, keys in contents.items() if keys.isdisjoint(FOREIGN_KEYS)]
    final = restore_and_read(max(clean, key=lambda file: len(contents[file]), default=None))
    operator.written_back = saved.union(*contents.values()).difference(final, FOREIGN_KEYS)
    for key in operator.written_back:
        assert cluster.ask(cluster.leader(), write(VALUE, key)) == WRITE_OK
    operator.has_restored = True


# Mistakes


def create_foreign_files(folder: Path) -> None:
    """Runs another cluster in a folder, up to a higher term and a longer log."""
    other = RaftCluster(3, folder)
    for _ in range(3):
        other.start(*other.ids)
        other.advance(5)
    for key in FOREIGN_KEYS:
        assert other.ask(other.leader(), write(VALUE, key)) == WRITE_OK
    other.advance(1)
    other.kill(*other.ids)


def run_a_foreign_file_that_is_cut_off(operator: Operator) -> None:
    """Only n0 has the latest writes, in memory. Starting n2 again would displace them."""
    create_foreign_files(operator.typo)
    operator.write()
    operator.start(None, "n0")
    operator.start(None, "n2")
    operator.stop("n1")
    operator.write(20)
    operator.cluster.cut("n2")
    operator.start_with_wrong_file("n2")
    operator.cluster.heal()


def run_a_foreign_file_that_leads(operator: Operator) -> None:
    """Afterwards, reads can look right although a follower lacks an acknowledged write."""
    create_foreign_files(operator.typo)
    operator.cluster.advance(1)
    operator.stop("n2")
    operator.write(10)
    operator.start_with_wrong_file("n2")
    operator.stop("n2")
    operator.cluster.advance(5)


def run_a_foreign_file_that_reaches_every_node(operator: Operator) -> None:
    """No file is without foreign values. Only the writes after the mistake are left."""
    create_foreign_files(operator.typo)
    operator.stop(*operator.cluster.ids)
    (operator.right / "n2.raft").unlink()
    operator.start_with_wrong_file("n2")
    operator.start(operator.right, "n0")
    operator.start(operator.right, "n1")
    operator.write(10)
    assert operator.read(FOREIGN_KEYS)


def run_a_backup(operator: Operator) -> None:
    """n1 forgets writes that only n0 has too, and forms a majority with n2."""
    operator.write()
    shutil.copytree(operator.right, operator.typo)
    operator.stop("n2")
    operator.write(10)
    operator.stop("n0")
    operator.start_with_wrong_file("n1")
    operator.start(operator.right, "n2")


def run_a_backup_and_lose_the_majority(operator: Operator) -> None:
    """Of five nodes, only n0 and n1 have the latest writes, in memory. They need n4 to serve."""
    operator.write()
    shutil.copytree(operator.right, operator.typo)
    for node_id in "n0", "n1", "n2":
        operator.start(None, node_id)
    operator.start_with_wrong_file("n3")
    operator.stop("n3", "n4")
    operator.write(20)
    operator.stop("n2")
    operator.cluster.advance(5)
    assert not operator.serves()


def run_backups_on_a_majority(operator: Operator) -> None:
    """The cluster cannot serve again before the restore, so nothing can be read."""
    operator.write()
    shutil.copytree(operator.right, operator.typo)
    operator.write(10)
    operator.start_with_wrong_file("n1")
    operator.start_with_wrong_file("n2")


def mistype_one_folder(operator: Operator) -> None:
    operator.write()
    operator.start(operator.typo, "n0")
    operator.write(20)


def mistype_all_folders(operator: Operator) -> None:
    """The nodes start an empty store."""
    operator.write(20)
    operator.start(operator.typo, *operator.cluster.ids)
    operator.write()


def forget_all_folders(operator: Operator) -> None:
    """After a rolling restart, the latest writes are only in memory."""
    operator.write()
    for node_id in operator.cluster.ids:
        operator.start(None, node_id)
    operator.write(20)


def forget_all_folders_and_cut_off_a_node(operator: Operator) -> None:
    """n2 restarts, and cannot rejoin. Repairing another node now would stop the cluster."""
    forget_all_folders(operator)
    operator.cluster.cut("n2")
    operator.start(None, "n2")


def forget_all_folders_during_an_outage(operator: Operator) -> None:
    """As above, but the operator cannot reconnect n2. Its links return when n0 stops."""
    forget_all_folders(operator)
    cluster, n0 = operator.cluster, operator.cluster.nodes["n0"]
    cluster.lost = lambda msg: cluster.nodes.get("n0") is n0 and "n2" in (msg["src"], msg["dest"])
    operator.start(None, "n2")


def restart_two_nodes_together_without_folders(operator: Operator) -> None:
    """Only n0 has the latest writes, in memory. It needs n2's old file to form a majority."""
    operator.write()
    operator.start(None, "n0")
    operator.start(None, "n1")
    operator.stop("n2")
    operator.write(20)
    operator.start(None, "n1", "n2")
    assert not operator.serves()


def leave_the_latest_writes_in_one_file(operator: Operator) -> None:
    """n0 is stopped, and lags. Of the nodes that cannot recover, only n2 has a recent file."""
    operator.write()
    operator.start(None, "n1")
    operator.stop("n0")
    operator.write(20)
    operator.start(None, "n1", "n2")


def begin_an_empty_store_and_restart_two_nodes(operator: Operator) -> None:
    """n2 keeps the empty store's log. Beside n0's old file, it would look like a good replica."""
    operator.write(20)
    operator.start(None, *operator.cluster.ids)
    for key in range(5):
        cas = {"type": "cas", "key": key, "from": 0, "to": 1}  # it fails, but is in the log
        operator.cluster.ask("n2", cas)
    operator.start(None, "n0", "n1")


def correct_a_mistyped_folder(operator: Operator) -> None:
    """n1 forgets entries that n0 has applied, and n2 replaces them. Reads cannot show that."""
    operator.write()
    operator.start(operator.typo, "n1")
    operator.cluster.cut("n2")
    for _ in range(5):
        assert operator.cluster.ask("n0", write(VALUE, key=0)) == WRITE_OK
    operator.cluster.heal()
    operator.cluster.cut("n0")
    operator.start(operator.right, "n1")
    operator.write(3)


def forget_all_folders_and_correct_one(operator: Operator) -> None:
    forget_all_folders(operator)
    operator.start(operator.right, operator.cluster.peers(operator.cluster.leader())[0])


def assert_nothing_is_lost(operator: Operator) -> None:
    """Checks the replicas, and the data after a failover."""
    cluster = operator.cluster
    cluster.advance(5)
    replicas = [dict(server.state_machine.map) for server in cluster.servers.values()]
    assert replicas == [dict.fromkeys(operator.keys, VALUE)] * len(cluster.ids)
    operator.stop(leader := cluster.leader())
    cluster.advance(5)
    assert len(cluster.ids) == 1 or operator.serves_all_data()
    operator.start(operator.folders[leader], leader)
    for node_id in cluster.ids:  # each node must have the data on its disk again
        operator.stop(node_id)
    for node_id in cluster.ids:
        operator.start(operator.folders[node_id], node_id)
    assert operator.serves_all_data()


Mistake = Callable[[Operator], None]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("mistake", "size"),
    [
        (run_a_foreign_file_that_is_cut_off, 3),
        (run_a_foreign_file_that_leads, 3),
        (run_a_foreign_file_that_reaches_every_node, 3),
        (run_a_backup, 3),
        (run_a_backup_and_lose_the_majority, 5),
        (run_backups_on_a_majority, 3),
    ],
)
def test_the_steps_after_a_backup_or_a_foreign_file_lose_nothing(
    mistake: Mistake, size: int, seed: int, tmp_path: Path
) -> None:
    operator = Operator(tmp_path, size, seed)
    mistake(operator)
    after_a_backup_or_a_foreign_file(operator)
    assert_nothing_is_lost(operator)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(
    ("mistake", "size", "has_restored", "written_back"),
    [
        (mistype_one_folder, 3, False, 0),
        (mistype_all_folders, 1, True, 1),
        (mistype_all_folders, 3, True, 1),
        (forget_all_folders, 1, True, 20),
        (forget_all_folders, 5, False, 0),
        (forget_all_folders_and_cut_off_a_node, 3, False, 0),
        (forget_all_folders_during_an_outage, 3, True, 20),
        (restart_two_nodes_together_without_folders, 3, False, 0),
        (leave_the_latest_writes_in_one_file, 3, False, 0),
        (begin_an_empty_store_and_restart_two_nodes, 3, True, 0),
        (correct_a_mistyped_folder, 3, True, 0),
        (forget_all_folders_and_correct_one, 3, True, 0),
    ],
)
def test_the_steps_after_a_mistyped_folder_or_none_lose_nothing(
    mistake: Mistake, size: int, has_restored: bool, written_back: int, seed: int, tmp_path: Path
) -> None:
    """An operator who did not know the keys would lose those that are written back."""
    operator = Operator(tmp_path, size, seed)
    mistake(operator)
    after_a_mistyped_folder_or_none(operator)
    assert_nothing_is_lost(operator)
    assert (operator.has_restored, len(operator.written_back)) == (has_restored, written_back)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("size", [3, 5])
def test_moving_a_nodes_files_aside_after_a_wrong_start_loses_nothing(
    size: int, seed: int, tmp_path: Path
) -> None:
    """After each wrong start, the node helps to commit a write that only a bare majority has."""
    operator, rng = Operator(tmp_path, size, seed), Random(seed)
    cluster = operator.cluster
    victim = rng.choice(cluster.ids)
    operator.write()
    shutil.copytree(operator.right, operator.typo)  # the first typo finds an older copy there
    operator.write()
    for folder in rng.sample([operator.typo, operator.typo, None], 3):
        peers = rng.sample(cluster.peers(victim), size - 1)
        absent, witnesses = peers[: size // 2], peers[size // 2 :]
        operator.start(folder, victim)
        for node_id in absent:
            cluster.cut(node_id)
        operator.write()

        # The worst moment: the other nodes that have the write are cut off during the repair.
        cluster.heal()
        for node_id in witnesses:
            cluster.cut(node_id)
        restart_without_files(operator, victim)
        cluster.heal()
        cluster.advance(3)
        assert operator.serves_all_data()
        assert "has caught up" in cluster.log_of(victim)
