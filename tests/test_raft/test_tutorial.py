"""tutorial.py, where it follows the paper and not the tutorial. rules.py has its safety rules."""

from __future__ import annotations

from tools.why.scenario import Scene

WRITE = {"type": "write", "key": 1, "value": 7, "msg_id": 50}


def test_a_refused_candidate_does_not_delay_the_election_of_a_follower() -> None:
    scene = Scene()
    scene.play("cut n3, write n1, heal, cut n1")
    deadline = scene.rafts["n2"].election_deadline
    scene.campaign("n3")  # its log is behind
    assert (scene.rafts["n2"].term, scene.rafts["n2"].election_deadline) == (2, deadline)


def test_a_repeated_request_has_no_effect_but_gets_its_answer_again() -> None:
    scene = Scene()
    for body in WRITE, WRITE | {"value": 8, "msg_id": 51}, WRITE:
        msg_id = scene.request("n1", body, "c9")
        scene.deliver()
        assert scene.answer(msg_id) == {"type": "write_ok"}
    assert scene.rafts["n1"].state_machine.map == {1: 8}


def test_a_former_leader_does_not_say_that_a_forwarded_request_has_failed() -> None:
    """The request may be the copy of one that is in the log."""
    scene = Scene()
    scene.play("elect n2")
    scene.request("n1", WRITE, "n3")
    assert [(sent["dest"], sent["body"].get("code")) for sent in scene.mail] == [("n3", 0)]
