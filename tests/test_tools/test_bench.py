"""A smoke test for `make bench`. It does not assert any timings."""

from __future__ import annotations

import os
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.terminal import runnable
from tools.bench import ProcessCluster, measure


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


def test_sigterm_stops_the_nodes(tmp_path: Path) -> None:
    program = runnable(
        tmp_path / "node", '#!/bin/sh\nread init\necho $$ > "$0.pid"\nkill $PPID\nexec sleep 100'
    )
    assert bench("--nodes", "1", "--bin", str(program)).returncode != 0
    with pytest.raises(ProcessLookupError):
        os.kill(int(Path(f"{program}.pid").read_text()), 0)


# Only n0 replies to init. Its child holds a FIFO open, whose end shows that the child is gone.
HALF_SILENT = """#!/bin/sh
read init
case $init in *'"dest": "n0"'*)
    exec 3> "$0.fifo"
    sleep 1000 &
    echo '{"src": "n0", "dest": "c0", "body": {"type": "init_ok", "in_reply_to": 0}}'
esac
sleep 1000
"""


def test_a_node_that_ignores_init_is_named_and_all_processes_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = runnable(tmp_path / "node", HALF_SILENT)
    os.mkfifo(f"{program}.fifo")
    fifo = os.open(f"{program}.fifo", os.O_RDONLY | os.O_NONBLOCK)
    replies = ProcessCluster.replies

    def time_out_after_a_reply(cluster: ProcessCluster) -> Iterator[Any]:
        for reply in replies(cluster):
            monkeypatch.setattr("tools.bench.STARTUP_TIMEOUT", 0)
            yield reply

    monkeypatch.setattr(ProcessCluster, "replies", time_out_after_a_reply)
    with pytest.raises(SystemExit, match=r"^n1 did not send init_ok"):
        measure(program, Namespace(nodes=2, data_dir=None))
    os.set_blocking(fifo, True)
    assert os.read(fifo, 1) == b""
    os.close(fifo)
