"""Detecting files and ports that concurrent trials would share."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support import ROOT
from workbench.cli import flags
from workbench.search import workers
from workbench.search.workers import SharingDetector, shared_path_argument


@contextmanager
def node_with_open_file(trial: Path, file: Path, mode: str) -> Iterator[None]:
    """Runs a process in a trial's directory that keeps `file` open."""
    trial.mkdir(parents=True)
    program = f"import sys; f = open({str(file)!r}, {mode!r}); print(flush=True); sys.stdin.read()"
    with subprocess.Popen(
        [sys.executable, "-c", program], cwd=trial, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as node:
        assert node.stdout and node.stdout.readline()
        yield


@pytest.mark.parametrize(("mode", "is_shared"), [("w", True), ("r", False)])
def test_a_file_is_shared_if_two_trials_write_it(
    mode: str, is_shared: bool, tmp_path: Path
) -> None:
    file, trials = tmp_path / "data", tmp_path / "trials"
    file.touch()
    with node_with_open_file(trials / "1", file, mode):
        assert SharingDetector(trials).poll() is None
        with node_with_open_file(trials / "2", file, mode):
            assert SharingDetector(trials).poll() == (str(file) if is_shared else None)


def test_nothing_is_detected_without_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workers, "PROC", tmp_path / "missing")  # as on macOS
    assert SharingDetector(tmp_path).poll() is None


@pytest.mark.parametrize(("path", "is_shared"), [("/var/log/node", True), ("{run}/node", False)])
def test_a_path_argument_is_shared_unless_it_is_inside_the_run(path: str, is_shared: bool) -> None:
    options = flags.parse(["--bin", str(ROOT / "raft.py"), "--", "--log", path])
    assert shared_path_argument(options) == (path if is_shared else None)
