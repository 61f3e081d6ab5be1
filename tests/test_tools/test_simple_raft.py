"""Tests for simple_raft.py's Map, its election timer, and its handling of clients.

test_raft/test_mutants.py and the conformance tests cover its other rules.
"""

from __future__ import annotations

from itertools import product

import pytest

from learn.simple_raft import Map
from learn.why.scenario import Scenario

WRITE = {"type": "write", "key": 1, "value": 7, "msg_id": 50}


def test_the_map_is_immutable_as_in_chapter_1() -> None:
    old = Map({1: 2})
    for op in WRITE, {"type": "cas", "key": 1, "from": 2, "to": 7}:
        new, _ = old.apply(op)
        assert (old.map, new.map) == ({1: 2}, {1: 7})


def test_denying_a_vote_does_not_reset_the_election_deadline() -> None:
    scenario = Scenario()
    scenario.play("cut n3, write n1, heal, cut n1")
    deadline = scenario.rafts["n2"].election_deadline
    scenario.campaign("n3")  # n2 denies the vote, because n3's log is behind
    assert (scenario.rafts["n2"].term, scenario.rafts["n2"].election_deadline) == (2, deadline)


@pytest.mark.parametrize(
    "node_ids", [*product(["n1", "n2"], ["n1", "n2", "n3"])], ids=" then ".join
)
def test_a_retried_request_gets_the_same_reply_and_has_no_effect(node_ids: tuple[str, str]) -> None:
    scenario, (first, second) = Scenario(), node_ids
    for node_id, body in (
        (first, WRITE),
        ("n1", WRITE | {"value": 8, "msg_id": 51}),
        (second, WRITE),
    ):
        msg_id = scenario.request(node_id, body, "c9")
        scenario.deliver()
        assert scenario.answer(msg_id) == {"type": "write_ok"}
    assert scenario.rafts["n1"].state_machine.map == {1: 8}


def test_two_attempts_that_are_both_in_the_log_are_applied_once() -> None:
    scenario = Scenario()
    for node_id, body in ("n1", WRITE), ("n1", WRITE | {"value": 8, "msg_id": 51}), ("n2", WRITE):
        scenario.request(node_id, body, "c9")
    scenario.deliver()
    leader = scenario.rafts["n1"]
    assert (leader.last_applied, leader.state_machine.map) == (3, {1: 8})


def test_a_deposed_leader_gives_a_forwarded_request_no_definite_error() -> None:
    """A copy of the request may already be in the log."""
    scenario = Scenario()
    scenario.request("n3", WRITE, "c9")
    forwarded = scenario.mail.pop()
    scenario.play("elect n2")
    scenario.nodes["n1"].receive(forwarded)
    assert not scenario.mail
