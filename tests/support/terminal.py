"""Runs `./maelstrom` in a subprocess, as a user would."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import IO

from support import ROOT

ENVIRONMENT = {**os.environ, "MAELSTROM": "workbench"}
# Keep stdout buffered, as it is for users, so that the tests cover a failure of the final flush.
ENVIRONMENT.pop("PYTHONUNBUFFERED", None)
ENVIRONMENT.pop("PYTHONDONTWRITEBYTECODE", None)  # avoid recompiling for every command


def maelstrom(
    folder: Path,
    *args: str,
    stdout: int | IO[bytes] = subprocess.PIPE,
    prepare: Callable[[], object] | None = None,
    **environment: str,
) -> tuple[int, str, list[str]]:
    """Runs a command in `folder`. `prepare` runs in the child process before the command starts.

    Returns the exit status, stdout, and the lines of stderr. The launcher's "running the
    workbench" line is left out.
    """
    done = subprocess.run(
        [sys.executable, str(ROOT / "maelstrom"), *args],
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


def started(folder: Path, *args: str) -> subprocess.Popen[str]:
    """Starts a test, and returns its process once the first operation has succeeded."""
    process = subprocess.Popen(
        [sys.executable, "-u", str(ROOT / "maelstrom"), *args, "-v"],
        cwd=folder,
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    assert process.stdout
    assert any("\t:ok\t" in line for line in process.stdout)
    return process


def runnable(path: Path, text: str) -> Path:
    """Writes an executable file and returns its path."""
    path.write_text(text)
    path.chmod(0o755)
    return path
