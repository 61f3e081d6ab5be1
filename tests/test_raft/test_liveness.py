"""A cluster serves, however uneven its nodes are, if a majority of them can work together.

The soak cannot test that, because its disks take no time. To try more cases:

    make test ARGS='tests/test_raft/test_liveness.py --cases 2000'
"""

from __future__ import annotations

import math
from itertools import combinations, permutations
from random import Random
from typing import NamedTuple

import pytest

from raft import Position, majority
from tools.cluster import SlowCluster, SlowDisk, entries

# In seconds of virtual time
DEADLINE = 300
QUICK, SLOWEST = 0.002, 2.0  # a save, or a message on a link
MAX_ROUND_TRIP = 8.0
CUT = math.inf


class Conditions(NamedTuple):
    """What stays the same throughout a case. The nodes are numbered from 0, and begin in term 1."""

    disks: list[float]  # seconds for each node's save
    links: dict[tuple[int, int], float]  # seconds, by sender and receiver; QUICK if not given
    log_lengths: list[int]
    vote_floors: dict[int, int]  # for a node that has not caught up, the index that it must reach

    def round_trip(self, a: int, b: int) -> float:
        """At each end, a message may wait for one save, and its reply or request for another."""
        links = self.links[a, b], self.links[b, a]
        return sum(links) + 2 * (self.disks[a] + self.disks[b])


def random_conditions(rng: Random) -> Conditions:
    """A majority of the nodes has caught up, and none of the links between those is cut."""
    size = rng.randint(2, 5)
    nodes, pairs = range(size), [*permutations(range(size), 2)]
    slow_disks, slow_links, cut_links = (rng.choice([0, 0.3, 0.6]) for _ in range(3))

    def duration(slow_probability: float) -> float:
        return round(rng.uniform(0.1, SLOWEST), 2) if rng.random() < slow_probability else QUICK

    while True:
        disks = [duration(slow_disks) for _ in nodes]
        links = {pair: duration(slow_links) for pair in pairs}
        conditions = Conditions(disks, links, [rng.randint(1, 5) for _ in nodes], {})
        if all(conditions.round_trip(*pair) < MAX_ROUND_TRIP for pair in combinations(nodes, 2)):
            break
    others = set(rng.sample(nodes, size - majority(size)))
    links |= {pair: CUT for pair in pairs if others & {*pair} and rng.random() < cut_links}
    if others and rng.random() < 0.5:
        node = min(others)
        conditions.vote_floors[node] = conditions.log_lengths[node] + rng.randint(1, 5)
    return conditions


def serves(conditions: Conditions, seed: int) -> bool:
    """Whether a write is acknowledged by the deadline. Clients send two in each second."""
    cluster = SlowCluster(seed, size=len(conditions.disks))
    cluster.in_flight.clear()  # n0 has begun to campaign
    for a, b in permutations(range(len(cluster.ids)), 2):
        cluster.latency[f"n{a}", f"n{b}"] = conditions.links.get((a, b), QUICK)
    for number, (node_id, raft) in enumerate(cluster.rafts.items()):
        raft.observe_term(1)
        raft.log.replace_after(0, conditions.log_lengths[number] * entries(1))
        if number in conditions.vote_floors:
            raft.vote_floor = Position(1, conditions.vote_floors[number])
        raft.storage = SlowDisk(cluster.nodes[node_id], conditions.disks[number])
    return any(cluster.write_for(1, interval=0.5) for _ in range(DEADLINE))


def test_a_cluster_serves_under_random_conditions(case_number: int) -> None:
    conditions = random_conditions(Random(case_number))
    assert serves(conditions, seed=case_number), conditions


# Neither cluster ever elected a leader while a quick reply could lower the election timeout.
QUICK_REFUSALS = {
    # The leader n0 is gone, and n1 refuses every vote, so both n3 and n4 are needed.
    "slow disks": Conditions(
        disks=[QUICK, QUICK, QUICK, 1.5, 1.5],
        links={pair: CUT for pair in permutations(range(5), 2) if 0 in pair},
        log_lengths=[2, 0, 1, 1, 1],
        vote_floors={1: 2},
    ),
    # Only n1 can win. n2 refuses it, so it needs the distant n0.
    "slow links": Conditions(
        disks=[0.85, QUICK, QUICK],
        links={(0, 1): 0.78, (0, 2): 1.65, (1, 0): 1.78, (1, 2): 0.12},
        log_lengths=[1, 4, 5],
        vote_floors={2: 6},
    ),
}


@pytest.mark.parametrize("name", QUICK_REFUSALS)
def test_a_quick_refusal_does_not_make_a_candidate_give_up_on_slow_votes(name: str) -> None:
    assert serves(QUICK_REFUSALS[name], seed=0)
