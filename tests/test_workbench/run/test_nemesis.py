"""The nemesis: which nodes its faults affect, their timing, and their events in the history."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.findings import codes
from support.simulated import ECHO, ends, findings, problems, simulate
from workbench.clock import SECOND
from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.options import KILL_TARGETS
from workbench.model.record import Record
from workbench.run.nemesis import CORRUPTIONS, FAULTS, HEALED, Nemesis, damage, grudge, target_size
from workbench.run.runner import check_run

SIDES = {  # the size of the smaller side, for clusters of 1 to 9 nodes
    "one": [1, 1, 1, 1, 1, 1, 1, 1, 1],
    "majority": [0, 1, 1, 2, 2, 3, 3, 4, 4],
    "minority-third": [0, 0, 0, 1, 1, 1, 2, 2, 2],
}


def reachable(kind: str, count: int, seed: int) -> dict[str, frozenset[str]]:
    """Generates a partition. Maps each node to the nodes that it can hear, including itself."""
    nodes = [f"n{number}" for number in range(count)]
    cut = grudge(kind, nodes, random.Random(seed))
    return {node: frozenset(nodes) - {*cut.get(node, ())} for node in nodes}


@pytest.mark.parametrize("kind", SIDES)
def test_partition_sizes_match_jepsen(kind: str) -> None:
    for count, size in enumerate(SIDES[kind], 1):
        partitions = [{*reachable(kind, count, seed).values()} for seed in range(30)]
        assert all({*map(len, sides)} == {size, count - size} - {0} for sides in partitions)
        assert len({min(sides, key=len) for sides in partitions}) > 1 or size == 0 or count < 3


@pytest.mark.parametrize("count", range(1, 6))
def test_each_node_in_a_small_ring_hears_exactly_a_majority_of_its_own(count: int) -> None:
    for seed in range(30):
        hears = reachable("majorities-ring", count, seed)
        assert all(node in hears[node] and len(hears[node]) == count // 2 + 1 for node in hears)
        assert len({*hears.values()}) == count or count < 3


@pytest.mark.parametrize("count", range(6, 26))
def test_each_node_in_a_large_ring_hears_a_random_majority_or_one_more(count: int) -> None:
    majority = count // 2 + 1
    rings = [reachable("majorities-ring", count, seed) for seed in range(30)]
    for hears in rings:
        assert all(node in hears[node] for node in hears)
        assert {*map(len, hears.values())} <= {majority, majority + 1} - {count}
    assert len({tuple(hears.values()) for hears in rings}) > 15


@pytest.mark.parametrize("count", range(1, 26))
def test_ring_is_one_way_only_on_three_nodes(count: int) -> None:
    for seed in range(30):
        hears = reachable("majorities-ring", count, seed)
        links = {(node, peer) for node in hears for peer in hears[node] - {node}}
        two_way = {(node, peer) for node, peer in links if (peer, node) in links}
        assert two_way == (set() if count == 3 else links)


def test_one_way_and_one_link_partitions_cut_the_expected_number_of_links() -> None:
    links = {
        kind: {sum(map(len, reachable(kind, 5, seed).values())) for seed in range(30)}
        for kind in ("one-way", "one-link")
    }
    assert links == {"one-way": {25 - 4}, "one-link": {25 - 2}}


def test_kill_target_sizes_match_jepsen() -> None:
    assert [target_size(target, 1) for target in KILL_TARGETS] == [1, 0, 1, 1]
    assert [target_size(target, 4) for target in KILL_TARGETS] == [1, 2, 3, 4]
    assert [target_size(target, 5) for target in KILL_TARGETS] == [1, 2, 3, 5]


def nemesis_events(run: Record) -> list[Op]:
    return [op for op in run.history if op.process == "nemesis"]


def run_echo(folder: Path, args: str, program: str = ECHO) -> Record:
    """Simulates five nodes under the echo workload."""
    return simulate(folder, program, f"-w echo --node-count 5 --time-limit 100 {args}")


def test_fault_starts_immediately_and_its_steps_are_0_to_2_intervals_apart(
    tmp_path: Path,
) -> None:
    steps = nemesis_events(run_echo(tmp_path, "--nemesis loss --nemesis-interval 1"))[::2]
    assert [op.f for op in steps[:4]] == ["start-loss", "stop-loss"] * 2
    gaps = [(after.time - before.time) / SECOND for before, after in pairwise(steps[:-1])]
    assert steps[0].time < 0.1 * SECOND and 0 <= min(gaps) < 0.3 and 1.7 < max(gaps) <= 2


def test_history_records_the_request_and_result_of_each_step(tmp_path: Path) -> None:
    args = "--nemesis {} --nemesis-interval 1000 --partition-kinds one-link --kill-targets one"

    def values(fault: str) -> list[Any]:
        events = nemesis_events(run_echo(tmp_path, args.format(fault)))
        assert [op.f for op in events] == [f"start-{fault}"] * 2 + [f"stop-{fault}"] * 2
        assert {op.type for op in events} == {"info"}
        return [op.value for op in events]

    kind, (isolated, cut), *healed = values("partition")
    (first, second) = cut
    assert kind == Keyword("one-link") and isolated == Keyword("isolated")
    assert cut == {first: {second}, second: {first}} and healed == [None, HEALED]
    target, killed, _, started = values("kill")
    (node,) = killed
    assert (target, killed[node]) == (Keyword("one"), Keyword("killed"))
    assert started == {node: Keyword("started")}
    _, paused, _, resumed = values("pause")
    assert {*paused.values()} == {Keyword("paused")}
    assert resumed == dict.fromkeys(paused, Keyword("resumed"))
    assert values("duplicate") == [0.03, 0.03, None, HEALED]


def test_last_fault_is_healed_when_the_clients_have_stopped(tmp_path: Path) -> None:
    slow = ECHO.replace("    node", "    node.after(4, lambda: node").rstrip() + ")\n"
    run = run_echo(tmp_path, "--nemesis partition --nemesis-interval 1000", slow)
    *_, stopped = nemesis_events(run)
    *_, last = [op for op in ends(run) if op.time <= stopped.time]
    assert last.time > 100 * SECOND and last.type == "ok"
    assert stopped.f == "stop-partition" and stopped.time == last.time


def test_killed_node_restarts_with_an_empty_queue(tmp_path: Path) -> None:
    chatter = ECHO + 'node.every(0.1, lambda: node.broadcast({"type": "hello"}))'
    args = "--nemesis kill --nemesis-interval 1 --time-limit 20 --latency 500"
    run = run_echo(tmp_path, args, chatter)
    assert not problems(run)
    in_flight = [
        message
        for start in nemesis_events(run)
        if start.f == "stop-kill" and start.value
        for message in run.messages
        if message.type == "hello"
        and message.dest in start.value
        and 0 < start.time - message.sent_at < 0.4 * SECOND
    ]
    assert len(in_flight) > 100 and not any(message.received_at for message in in_flight)


def test_node_is_not_paused_before_it_has_replied_to_init(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paused: list[object] = []

    @asynccontextmanager
    async def early_pause(nemesis: Nemesis) -> AsyncIterator[None]:
        """Tries to pause a node during its restart, and again afterwards."""
        cluster = nemesis.cluster
        await cluster.kill("n0")
        start = asyncio.ensure_future(cluster.start_node("n0"))
        await asyncio.sleep(0)
        paused.append(cluster.pause("n0"))
        await start
        paused.append(cluster.pause("n0"))
        cluster.resume("n0")
        nemesis.begin("early_pause", "", None, None)
        yield

    monkeypatch.setitem(FAULTS, "early_pause", early_pause)
    run = run_echo(tmp_path, "--nemesis early_pause --nemesis-interval 1000")
    assert not problems(run) and paused == [False, True]


def test_late_reply_from_a_paused_node_is_allowed(tmp_path: Path) -> None:
    args = "-w g-set --node-count 3 --time-limit 30 --rate 10 --nemesis pause"
    run = simulate(tmp_path, ROOT / "tests" / "nodes" / "g_set.py", args)
    assert "late-reply-after-pause" in codes(findings(run)) and not problems(run)


def corruptions(run: Record) -> list[Op]:
    return [op for op in run.history if op.f == "start-corrupt" and isinstance(op.value, dict)]


def test_corruption_damages_a_minority_and_raft_recovers(tmp_path: Path) -> None:
    args = "-w lin-kv --node-count 5 --time-limit 30 --rate 30 --nemesis corrupt,kill,partition"
    run = simulate(tmp_path, ROOT / "raft.py", f"{args} --nemesis-interval 0.5 --strict --seed 2")
    assert check_run(run).valid
    assert {len(op.value) for op in corruptions(run)} == {1, 2}
    logs = "".join(path.read_text() for path in run.folder.glob("node-logs/*"))
    assert "is damaged" in logs and "rejoined" in logs
    assert "cannot recover" not in logs


@pytest.mark.parametrize(
    ("nodes", "serving", "is_corrupted"), [(3, 3, True), (3, 2, False), (2, 2, False)]
)
def test_corruption_requires_three_nodes_that_all_serve_clients(
    nodes: int, serving: int, is_corrupted: bool, tmp_path: Path
) -> None:
    program = ECHO.replace("    node.reply", f"    node.node_id < 'n{serving}' and node.reply")
    args = f"-w echo --node-count {nodes} --time-limit 20 --nemesis corrupt"
    assert bool(corruptions(simulate(tmp_path, program, args))) == is_corrupted


@pytest.mark.parametrize("kind", CORRUPTIONS)
def test_each_kind_of_corruption_changes_the_files(kind: str, tmp_path: Path) -> None:
    damage(tmp_path, kind, random.Random(1))  # must not fail on an empty folder
    path = tmp_path / "state"
    path.write_bytes(bytes(100))
    damage(tmp_path, kind, random.Random(1))
    if kind == "flip-bit":
        assert int.from_bytes(path.read_bytes(), "big").bit_count() == 1
    else:
        assert len(path.read_bytes()) < 100 if kind == "truncate" else not path.exists()
