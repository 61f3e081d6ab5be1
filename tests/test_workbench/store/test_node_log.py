"""The nodes' logs: each line has the run's time, and each start and kill its mark."""

from __future__ import annotations

import re
from pathlib import Path

from test_workbench.support.simulated import ECHO, simulate
from workbench.store import node_log

TALKS = 'print("early", file=sys.stderr)' + ECHO


def test_lines_have_the_time_since_the_start(tmp_path: Path) -> None:
    words = "--node-count 2 --nemesis kill --kill-targets all --nemesis-interval 1000"
    simulate(tmp_path, TALKS, f"-w echo --time-limit 5 {words}")
    (log,) = tmp_path.glob("*/node-logs/n1.log")
    lines = log.read_bytes().splitlines()
    assert lines[:2] == [b"  0.000000  --- n1: start 1", b"  0.000000  early"]
    times = [float(line.split()[0]) for line in lines]
    assert times == sorted(times)
    marks = re.findall(r"--- n1: (.*)", log.read_text())
    assert marks == ["start 1", "killed", "start 2"]


def test_a_log_is_read_with_its_times(tmp_path: Path) -> None:
    log = tmp_path / "n0.log"
    log.write_text("  0.000  --- n0: start 1\n  0.125  9.999  a number\n  0.041  said \nbare\n")
    assert [*node_log.read(log)] == [
        (0, "--- n0: start 1"),
        (0.125, "9.999  a number"),
        (0.041, "said"),
    ]
