"""Runs `./maelstrom` as a user does, for the tests."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parents[3]
ENVIRONMENT = {**os.environ, "MAELSTROM": "workbench"}
ENVIRONMENT.pop("PYTHONUNBUFFERED", None)  # the harder case: the last flush may fail
ENVIRONMENT.pop("PYTHONDONTWRITEBYTECODE", None)  # else each command compiles the whole bench


def maelstrom(
    folder: Path,
    *words: str,
    stdout: int | IO[bytes] = subprocess.PIPE,
    prepare: Callable[[], object] | None = None,
    **environment: str,
) -> tuple[int, str, list[str]]:
    """Runs a command in a folder.

    Returns the exit status, stdout, and the lines on stderr without that of the launcher.
    """
    done = subprocess.run(
        [sys.executable, str(ROOT / "maelstrom"), *words],
        cwd=folder,
        env=ENVIRONMENT | environment,
        stdout=stdout,
        stderr=subprocess.PIPE,
        preexec_fn=prepare,
        timeout=600,
    )
    stderr = done.stderr.decode().splitlines()
    rest = [line for line in stderr if not line.startswith("maelstrom: running the workbench ")]
    return done.returncode, (done.stdout or b"").decode(errors="replace"), rest


def started(folder: Path, *words: str) -> subprocess.Popen[str]:
    """Starts the bench, and returns when an operation was ok."""
    bench = subprocess.Popen(
        [sys.executable, "-u", str(ROOT / "maelstrom"), *words, "-v"],
        cwd=folder,
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    assert bench.stdout
    assert any("\t:ok\t" in line for line in bench.stdout)
    return bench


def runnable(path: Path, text: str) -> Path:
    """Writes a program that can be run."""
    path.write_text(text)
    path.chmod(0o755)
    return path
