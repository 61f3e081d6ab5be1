"""The Makefile: its list of targets, and the first commands that a new user types."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
pytestmark = pytest.mark.skipif(not shutil.which("make"), reason="there is no make")


def make(folder: Path, *words: str) -> str:
    """Runs make in a copy of the project, by links, without a .venv. Returns its stdout."""
    for name in ("Makefile", "maelstrom", "raft.py", "node.py", "tests"):
        if not (folder / name).exists():
            (folder / name).symlink_to(ROOT / name)
    # Without the variables of a make that runs these tests.
    inherited = {name: word for name, word in os.environ.items() if "MAKE" not in name}
    environment = {**inherited, "MAELSTROM": "workbench"}
    command = ["make", *words]
    return subprocess.run(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=True
    ).stdout


def test_make_lists_its_targets(tmp_path: Path) -> None:
    targets = [line.split()[1] for line in make(tmp_path).splitlines()]
    expected = "help run test check expected why soak bench maelstrom clean"
    assert targets == expected.split()


def test_a_run_needs_no_packages(tmp_path: Path) -> None:
    out = make(tmp_path, "run", "ARGS=--simulate")
    assert out.startswith("./maelstrom test -w lin-kv") and "Everything looks good!" in out
    assert not (tmp_path / ".venv").exists()


def test_a_soak_needs_no_packages(tmp_path: Path) -> None:
    assert "No seed failed." in make(tmp_path, "soak", "SEEDS=1", "ARGS=--workers 1 --first 7")
    assert not (tmp_path / ".venv").exists()


@pytest.mark.skipif(not shutil.which("curl"), reason="there is no curl")
def test_make_maelstrom_unpacks_the_release_if_its_checksum_is_right(tmp_path: Path) -> None:
    release, program = tmp_path / "release", tmp_path / "maelstrom.sh"
    program.touch()
    with tarfile.open(release, "w:bz2") as archive:
        archive.add(program, "maelstrom/maelstrom")
    words = ["maelstrom", f"RELEASE={release.as_uri()}"]
    with pytest.raises(subprocess.CalledProcessError):
        make(tmp_path, *words)
    installed = tmp_path / ".maelstrom" / "maelstrom" / "maelstrom"
    assert not installed.exists()
    make(tmp_path, *words, f"SHA256={hashlib.sha256(release.read_bytes()).hexdigest()}")
    assert installed.exists()
