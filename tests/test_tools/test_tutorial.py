"""Tests for tutorial.py's Map, and for the ways in which it differs from Maelstrom's tutorial.

test_raft/test_mutants.py covers its safety rules.
"""

from __future__ import annotations

from tools.why.scenario import Scenario
from tutorial import Map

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


def test_a_retried_request_gets_the_cached_reply_and_has_no_effect() -> None:
    scenario = Scenario()
    for body in WRITE, WRITE | {"value": 8, "msg_id": 51}, WRITE:
        msg_id = scenario.request("n1", body, "c9")
        scenario.deliver()
        assert scenario.answer(msg_id) == {"type": "write_ok"}
    assert scenario.rafts["n1"].state_machine.map == {1: 8}


def test_a_deposed_leader_rejects_forwarded_requests_with_an_indefinite_error() -> None:
    """A definite error would be wrong, since a copy of the request may already be in the log."""
    scenario = Scenario()
    scenario.play("elect n2")
    scenario.request("n1", WRITE, "n3")
    assert [(sent["dest"], sent["body"].get("code")) for sent in scenario.mail] == [("n3", 0)]
