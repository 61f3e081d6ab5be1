"""A smoke test for `make bench`. It does not assert any timings."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from support import ROOT


def test_the_benchmark_prints_a_row_of_results(tmp_path: Path) -> None:
    args = ["--nodes", "2", "--clients", "4", "--seconds", "0.2", "--data-dir", str(tmp_path)]
    command = [sys.executable, "-m", "tools.bench", *args]
    env = {**os.environ, "PYTHONPATH": f"{ROOT}:{ROOT / 'tests'}"}
    done = subprocess.run(command, capture_output=True, text=True, env=env)
    assert done.returncode == 0, done.stderr
    name, *values = done.stdout.splitlines()[1].split()
    assert name == "raft.py" and len(values) == 4
    assert all(float(value.replace(",", "")) > 0 for value in values)
