"""Reconstructing a node's roles from its log."""

from __future__ import annotations

from pathlib import Path

import pytest

from workbench.clock import SECOND
from workbench.report import roles

FOLLOWS, LEADS = "n1 term 1: follower of n0", "n1 term 2: leader, elected by n0"
START, KILL = "--- n1: start 1", "--- n1: killed"
SPANS = {
    "the latest logged role applies": (
        f"-0.1  {START}\n0.0  {FOLLOWS}\n3.0  {LEADS}\n",
        "follower 3 leader",
    ),
    "silent until the first role": (f"-0.1  {START}\n3.0  {LEADS}\n", "silent 3 leader"),
    "down after a kill, silent after the restart": (
        f"0.0  {FOLLOWS}\n1.0  {KILL}\n2.0  {START}\n",
        "follower 1 down 2 silent",
    ),
    "lines about other nodes are ignored": (
        f"0.0  {FOLLOWS}\n3.0  {LEADS.replace('n1', 'n2')}\n",
        "follower",
    ),
    "resuming restores the latest role": (
        f"0.0  {FOLLOWS}\n1.0  --- n1: paused\n1.5  {LEADS}\n2.0  --- n1: resumed\n",
        "follower 1 paused 2 leader",
    ),
    "the tutorial's log format": (
        "0.0  Became follower for term 1\n3.0  2026/12/22 Became leader for term 2\n",
        "follower 3 leader",
    ),
    "a node's own lines are no marks": (
        f"0.0  {LEADS}\n1.0  start replication\n2.0  paused\n3.0  killed\n"
        "4.0  --- n1: paused\n5.0  resumed\n",
        "leader 4 paused",
    ),
    "pausing a dead node has no effect": (
        f"0.0  {KILL}\n1.0  --- n1: paused\n2.0  --- n1: resumed\n",
        "down",
    ),
}


@pytest.mark.parametrize("name", SPANS)
def test_role_spans(name: str, tmp_path: Path) -> None:
    text, expected = SPANS[name]
    log = tmp_path / "n1.log"
    log.write_text(text)
    spans = roles.spans(log, 10 * SECOND)
    timeline = " ".join(f"{span.start // SECOND} {span.state.name}" for span in spans)
    assert timeline == f"0 {expected}"
