"""A smoke test for `make bench`. It does not assert any timings."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from support import ROOT


def bench(*args: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tools.bench", *args]
    env = {**os.environ, "PYTHONPATH": f"{ROOT}:{ROOT / 'tests'}"}
    return subprocess.run(command, capture_output=True, text=True, env=env)


def test_the_benchmark_prints_a_row_of_results(tmp_path: Path) -> None:
    done = bench("--nodes", "2", "--clients", "4", "--seconds", "0.2", "--data-dir", str(tmp_path))
    assert done.returncode == 0, done.stderr
    name, *values = done.stdout.splitlines()[1].split()
    assert name == "raft.py" and len(values) == 4
    assert all(float(value.replace(",", "")) > 0 for value in values)


def test_a_program_that_cannot_be_run_gets_a_one_line_error() -> None:
    done = bench("--bin", "no/such/file")
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1 and "no/such/file" in line
