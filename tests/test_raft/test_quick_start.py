"""Runs the README's first command as written, plus a seed: real processes, in real time."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from support import ROOT
from support.terminal import maelstrom
from workbench.store.run_files import read_run

MAX_RUNS = 10


def test_the_first_command_in_the_readme_passes(tmp_path: Path) -> None:
    readme = re.sub(r" \\\n +", " ", (ROOT / "README.md").read_text("utf-8"))
    args = shlex.split(re.findall(r"^    \./maelstrom (.*)", readme, re.MULTILINE)[0])
    assert "raft.py" in args and "--simulate" not in args
    (tmp_path / "raft.py").symlink_to(ROOT / "raft.py")
    # On an overloaded machine, a run may end before each kind of operation has succeeded.
    for seed in range(MAX_RUNS):
        status, out, _ = maelstrom(tmp_path, *args, f"--seed={seed}", MAELSTROM_REPORT="yes")
        run = read_run(tmp_path / "store" / "latest")
        assert run.validity("workload") is not False and not run.metadata.early_end, out
        if run.validity("stats"):
            break
    assert status == 0 and "Everything looks good!" in out, out
    assert (run.folder / "report.html").exists() and "Searching" not in out
