"""The roles of nodes over time, from their own lines and the nemesis's notes."""

from __future__ import annotations

from pathlib import Path

import pytest

from workbench.clock import SECOND
from workbench.store import roles

FOLLOWS, LEADS = "n1 term 1: follower of n0", "n1 term 2: leader, elected by n0"
START, KILL = "--- n1: start 1", "--- n1: killed"
SPANS = {
    "a node has the role that it told last": (
        f"-0.1  {START}\n0.0  {FOLLOWS}\n3.0  {LEADS}\n",
        "follower 3 leader",
    ),
    "it is silent until it tells one": (f"-0.1  {START}\n3.0  {LEADS}\n", "silent 3 leader"),
    "a killed node is down, and silent when it has started": (
        f"0.0  {FOLLOWS}\n1.0  {KILL}\n2.0  {START}\n",
        "follower 1 down 2 silent",
    ),
    "the lines of others say nothing": (
        f"0.0  {FOLLOWS}\n3.0  {LEADS.replace('n1', 'n2')}\n",
        "follower",
    ),
    "after a pause it has its last role again": (
        f"0.0  {FOLLOWS}\n1.0  --- n1: paused\n1.5  {LEADS}\n2.0  --- n1: resumed\n",
        "follower 1 paused 2 leader",
    ),
    "the tutorial's Raft has a form of its own": (
        "0.0  Became follower for term 1\n3.0  2026/12/22 Became leader for term 2\n",
        "follower 3 leader",
    ),
    "a dead node cannot pause": (
        f"0.0  {KILL}\n1.0  --- n1: paused\n2.0  --- n1: resumed\n",
        "down",
    ),
}


@pytest.mark.parametrize("rule", SPANS)
def test_spans_of_roles(rule: str, tmp_path: Path) -> None:
    text, expected = SPANS[rule]
    log = tmp_path / "n1.log"
    log.write_text(text)
    spans = roles.spans(log, 10 * SECOND)
    timeline = " ".join(f"{span.start // SECOND} {span.state.name}" for span in spans)
    assert timeline == f"0 {expected}"
