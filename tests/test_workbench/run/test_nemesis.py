"""The nemesis: what its faults strike, when they come and go, and what the history says of them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from test_workbench.support.findings import codes
from test_workbench.support.simulated import ECHO, ends, findings, problems, simulate
from test_workbench.support.terminal import ROOT
from workbench.clock import SECOND
from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.options import KILL_TARGETS
from workbench.model.record import Record
from workbench.run.nemesis import CORRUPTIONS, FAULTS, HEALED, Nemesis, damage, grudge, target_size
from workbench.workloads import check_run

SIDES = {  # nodes on the smaller side, of 1 to 9 nodes
    "one": [1, 1, 1, 1, 1, 1, 1, 1, 1],
    "majority": [0, 1, 1, 2, 2, 3, 3, 4, 4],
    "minority-third": [0, 0, 0, 1, 1, 1, 2, 2, 2],
}


def hearing(kind: str, count: int, seed: int) -> dict[str, frozenset[str]]:
    """Draws a partition. Returns the nodes that each node hears, itself included."""
    nodes = [f"n{number}" for number in range(count)]
    cut = grudge(kind, nodes, random.Random(seed))
    return {node: frozenset(nodes) - {*cut.get(node, ())} for node in nodes}


@pytest.mark.parametrize("kind", SIDES)
def test_the_sides_of_a_partition_are_as_large_as_jepsens(kind: str) -> None:
    for count, size in enumerate(SIDES[kind], 1):
        drawn = [{*hearing(kind, count, seed).values()} for seed in range(30)]
        assert all({*map(len, sides)} == {size, count - size} - {0} for sides in drawn)
        assert len({min(sides, key=len) for sides in drawn}) > 1 or size == 0 or count < 3


@pytest.mark.parametrize("count", range(1, 10))
def test_in_a_ring_each_node_hears_a_majority(count: int) -> None:
    majority = count // 2 + 1
    for seed in range(30):
        hears = hearing("majorities-ring", count, seed)
        assert all(node in hears[node] and len(hears[node]) >= majority for node in hears)
        if 3 <= count <= 5:  # a perfect ring: each node hears another majority
            assert {*map(len, hears.values())} == {majority} and len({*hears.values()}) == count


def test_the_bench_has_partitions_of_one_direction_and_of_one_link_too() -> None:
    links = {
        kind: {sum(map(len, hearing(kind, 5, seed).values())) for seed in range(30)}
        for kind in ("one-way", "one-link")
    }
    assert links == {"one-way": {25 - 4}, "one-link": {25 - 2}}


def test_a_target_is_as_large_as_jepsens() -> None:
    assert [target_size(target, 1) for target in KILL_TARGETS] == [1, 0, 1, 1]
    assert [target_size(target, 4) for target in KILL_TARGETS] == [1, 2, 3, 4]
    assert [target_size(target, 5) for target in KILL_TARGETS] == [1, 2, 3, 5]


def faults(run: Record) -> list[Op]:
    return [op for op in run.history if op.process == "nemesis"]


def struck(folder: Path, words: str, program: str = ECHO) -> Record:
    """Runs five nodes of an echo with faults."""
    return simulate(folder, program, f"-w echo --node-count 5 --time-limit 100 {words}")


def test_a_fault_begins_at_once_and_the_time_between_its_steps_is_0_to_2_intervals(
    tmp_path: Path,
) -> None:
    steps = faults(struck(tmp_path, "--nemesis loss --nemesis-interval 1"))[::2]
    assert [op.f for op in steps[:4]] == ["start-loss", "stop-loss"] * 2
    gaps = [(after.time - before.time) / SECOND for before, after in pairwise(steps[:-1])]
    assert steps[0].time < 0.1 * SECOND and 0 <= min(gaps) < 0.3 and 1.7 < max(gaps) <= 2


def test_the_history_says_what_is_asked_for_and_what_has_come_of_it(tmp_path: Path) -> None:
    words = "--nemesis {} --nemesis-interval 1000 --partition-kinds one-link --kill-targets one"

    def values(fault: str) -> list[Any]:
        events = faults(struck(tmp_path, words.format(fault)))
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


def test_a_fault_lasts_until_the_clients_have_stopped_and_is_healed_then(tmp_path: Path) -> None:
    slow = ECHO.replace("    node", "    node.after(4, lambda: node").rstrip() + ")\n"
    run = struck(tmp_path, "--nemesis partition --nemesis-interval 1000", slow)
    *_, stopped = faults(run)
    *_, last = [op for op in ends(run) if op.time <= stopped.time]
    assert last.time > 100 * SECOND and last.type == "ok"
    assert stopped.f == "stop-partition" and stopped.time == last.time


def test_a_killed_node_starts_again_with_an_empty_queue(tmp_path: Path) -> None:
    chatter = ECHO + 'node.every(0.1, lambda: node.broadcast({"type": "hello"}))'
    words = "--nemesis kill --nemesis-interval 1 --time-limit 20 --latency 500"
    run = struck(tmp_path, words, chatter)
    assert not problems(run)
    in_flight = [
        message
        for start in faults(run)
        if start.f == "stop-kill" and start.value
        for message in run.messages
        if message.type == "hello"
        and message.dest in start.value
        and 0 < start.time - message.sent_at < 0.4 * SECOND
    ]
    assert len(in_flight) > 100 and not any(message.received_at for message in in_flight)


def test_a_node_that_waits_for_its_init_is_not_paused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paused: list[object] = []

    @asynccontextmanager
    async def hasty(nemesis: Nemesis) -> AsyncIterator[None]:
        """Pauses a node at the moment when it starts, and when it has started."""
        cluster = nemesis.cluster
        await cluster.kill("n0")
        start = asyncio.ensure_future(cluster.start_node("n0"))
        await asyncio.sleep(0)
        paused.append(cluster.pause("n0"))
        await start
        paused.append(cluster.pause("n0"))
        cluster.resume("n0")
        nemesis.begin("hasty", "", None, None)
        yield

    monkeypatch.setitem(FAULTS, "hasty", hasty)
    run = struck(tmp_path, "--nemesis hasty --nemesis-interval 1000")
    assert not problems(run) and paused == [False, True]


def test_late_reply_of_a_paused_node_is_allowed(tmp_path: Path) -> None:
    words = "-w g-set --node-count 3 --time-limit 30 --rate 10 --nemesis pause"
    run = simulate(tmp_path, ROOT / "tests" / "nodes" / "g_set.py", words)
    assert "late-reply-after-pause" in codes(findings(run)) and not problems(run)


def corruptions(run: Record) -> list[Op]:
    return [op for op in run.history if op.f == "start-corrupt" and isinstance(op.value, dict)]


def test_corruption_takes_the_state_of_a_minority_that_then_recovers(tmp_path: Path) -> None:
    words = "-w lin-kv --node-count 5 --time-limit 30 --rate 30 --nemesis corrupt,kill,partition"
    run = simulate(tmp_path, ROOT / "raft.py", f"{words} --nemesis-interval 0.5 --strict")
    assert check_run(run).valid
    assert {len(op.value) for op in corruptions(run)} == {1, 2}
    logs = "".join(path.read_text() for path in run.folder.glob("node-logs/*"))
    assert "is damaged" in logs and "recovered from its peers" in logs
    assert "too few nodes" not in logs


@pytest.mark.parametrize(
    ("nodes", "serving", "is_struck"), [(3, 3, True), (3, 2, False), (2, 2, False)]
)
def test_corruption_waits_until_all_of_at_least_three_nodes_serve(
    nodes: int, serving: int, is_struck: bool, tmp_path: Path
) -> None:
    program = ECHO.replace("    node.reply", f"    node.node_id < 'n{serving}' and node.reply")
    words = f"-w echo --node-count {nodes} --time-limit 20 --nemesis corrupt"
    assert bool(corruptions(simulate(tmp_path, program, words))) == is_struck


@pytest.mark.parametrize("kind", CORRUPTIONS)
def test_each_kind_of_corruption_changes_the_files(kind: str, tmp_path: Path) -> None:
    damage(tmp_path, kind, random.Random(1))  # a node may have no files
    path = tmp_path / "state"
    path.write_bytes(bytes(100))
    damage(tmp_path, kind, random.Random(1))
    if kind == "flip-bit":
        assert int.from_bytes(path.read_bytes(), "big").bit_count() == 1
    else:
        assert len(path.read_bytes()) < 100 if kind == "truncate" else not path.exists()
