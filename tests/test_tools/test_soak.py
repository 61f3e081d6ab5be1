"""Tests for `make soak`. Each runs it as a subprocess."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.terminal import ENVIRONMENT, maelstrom, runnable

MAJORITY = "node_count // 2 + 1"


def soak(folder: Path, *args: object) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tools.soak", "--workers", "2", *map(str, args)],
        cwd=folder,
        env={**ENVIRONMENT, "PYTHONPATH": f"{ROOT}:{ROOT / 'tests'}"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


@pytest.fixture
def mutant(tmp_path: Path) -> Path:
    """A copy of raft.py whose majority is one node too small."""
    text = (ROOT / "raft.py").read_text()
    assert text.count(MAJORITY) == 1
    mutant = text.replace(MAJORITY, "max(1, node_count // 2)")
    return runnable(tmp_path / "mutant.py", mutant)


def test_a_mutant_is_caught_and_the_printed_command_reproduces_it(
    tmp_path: Path, mutant: Path
) -> None:
    process = soak(tmp_path, "--bin", mutant, "--first", 2, "--seeds", 1)
    out, _ = process.communicate()
    assert process.returncode == 1, out
    failure = re.search(r"seed \d+ \(\w+\): (.*)\n(?s:.*?)    \./maelstrom (.*)", out)
    assert failure
    status, again, _ = maelstrom(tmp_path, *shlex.split(failure[2]))
    assert status == 1 and failure[1] in again


def test_dask_workers_run_the_seeds_even_if_one_of_them_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    distributed = pytest.importorskip("distributed", reason="Dask is not installed")
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}:{ROOT / 'tests'}")
    with distributed.LocalCluster(
        n_workers=2, threads_per_worker=1, dashboard_address=None
    ) as cluster:
        args = "--bin", ROOT / "raft.py", "--first", 4, "--seeds", 4
        process = soak(tmp_path, *args, "--dask", cluster.scheduler_address)
        os.kill(next(iter(cluster.workers.values())).pid, signal.SIGKILL)
        out, _ = process.communicate()
    assert process.returncode == 0 and "4 of 4 seeds" in out, out


def test_a_soak_without_snapshots_or_recoveries_fails(tmp_path: Path) -> None:
    text = (ROOT / "raft.py").read_text().replace("installed a snapshot", "")
    process = soak(tmp_path, "--bin", runnable(tmp_path / "silent.py", text), "--seeds", 1)
    out, _ = process.communicate()
    assert process.returncode == 1 and "No seed failed.\n0 snapshots installed" in out


def test_ctrl_c_stops_all_workers(tmp_path: Path, mutant: Path) -> None:
    process = soak(tmp_path, "--bin", mutant, "--first", 2, "--seeds", 10_000)
    assert process.stdout and process.stdout.readline()  # wait for a failure or a progress line
    process.send_signal(signal.SIGINT)
    out, _ = process.communicate()  # returns only once the workers have closed stdout too
    assert process.returncode == 130, out
    assert "Stopped by SIGINT" in out and "Traceback" not in out
