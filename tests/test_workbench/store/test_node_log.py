"""Tests for node logs: timestamps, and the lines that record when a node starts or is killed."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from support.findings import matches
from support.simulated import ECHO, simulate
from workbench.model.protocol import Aborted
from workbench.store import node_log

LOGGING_NODE = 'print("early", file=sys.stderr)' + ECHO


def test_lines_are_timestamped_and_restarts_are_marked(tmp_path: Path) -> None:
    args = "--node-count 2 --nemesis kill --kill-targets all --nemesis-interval 1000"
    simulate(tmp_path, LOGGING_NODE, f"-w echo --time-limit 5 {args}")
    (log,) = tmp_path.glob("*/node-logs/n1.log")
    lines = log.read_bytes().splitlines()
    assert lines[:2] == [b"  0.000000  --- n1: start 1", b"  0.000000  early"]
    times = [float(line.split()[0]) for line in lines]
    assert times == sorted(times)
    marks = re.findall(r"--- n1: (.*)", log.read_text())
    assert marks == ["start 1", "killed", "start 2"]


def test_read_parses_timestamps(tmp_path: Path) -> None:
    log = tmp_path / "n0.log"
    log.write_text("  0.000  --- n0: start 1\n  0.125  9.999  a number\n  0.041  said \nbare\n")
    assert [*node_log.read(log)] == [
        (0, "--- n0: start 1"),
        (0.125, "9.999  a number"),
        (0.041, "said"),
    ]


@pytest.mark.parametrize("earlier", ["0.900  old\n", "1.100  old\n1.200  --- n0: start 2\n"])
def test_the_final_output_is_the_last_second_since_the_last_mark(
    tmp_path: Path, earlier: str
) -> None:
    log = node_log.NodeLog(tmp_path, "n0")
    log.close()
    (tmp_path / "n0.log").write_text(f"{earlier}1.500  a\n2.000  b\n")
    assert log.final_output() == ["a", "b"]


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="there is no /dev/full")
def test_a_full_disk_aborts_the_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_log, "now", lambda: 0)
    path = tmp_path / "n0.log"
    path.symlink_to("/dev/full")
    with pytest.raises(Aborted) as caught:
        node_log.NodeLog(tmp_path, "n0").started()
    assert matches(caught.value.finding, "write-failed", file=str(path))
