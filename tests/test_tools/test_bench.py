"""`make bench`: a smoke test. It does not look at the figures."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_the_benchmark_prints_a_row_of_figures(tmp_path: Path) -> None:
    words = ["--nodes", "2", "--clients", "4", "--seconds", "0.2", "--data-dir", str(tmp_path)]
    command = [sys.executable, "-m", "tools.bench", *words]
    env = {**os.environ, "PYTHONPATH": f"{ROOT}:{ROOT / 'tests'}"}
    done = subprocess.run(command, capture_output=True, text=True, env=env)
    assert done.returncode == 0, done.stderr
    name, *figures = done.stdout.splitlines()[1].split()
    assert name == "raft.py" and len(figures) == 4
    assert all(float(figure.replace(",", "")) > 0 for figure in figures)
