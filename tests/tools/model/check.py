"""`make model`: checks raft.pml with Spin, which tries every schedule within a small scope.

The model must have no violation in any of SCOPES, and each of MUTANTS must have one. A search that
stops at a limit of time, depth or memory fails. The exit status is 0 if every run is as expected.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

MODEL = Path(__file__).with_name("raft.pml")
MAX_SECONDS = 1_200  # for one search
MAX_DEPTH = 1_000_000
MAX_MEGABYTES = 6_000
ANY = 0  # no limit

NO_VIOLATION, COUNTEREXAMPLE = "no violation", "counterexample"


class Scope(NamedTuple):
    """The bounds of one search. raft.pml's opening comment describes them."""

    nodes: int
    terms: int
    entries: int
    losses: int
    lost_at_once: int = ANY
    campaigns: int = ANY
    first_start: bool = False
    stray_terms: bool = False
    reads: bool = False

    def __str__(self) -> str:
        parts = []
        for field, value in self._asdict().items():
            name = field.replace("_", " ")
            if isinstance(value, bool):
                if value:
                    parts.append(name)
            elif value == ANY:
                parts.append(f"{name} any")
            else:
                parts.append(f"{name} {value}")
        return ", ".join(parts)


class Run(NamedTuple):
    scope: Scope
    mutant: str | None = None

    @property
    def expected(self) -> str:
        return COUNTEREXAMPLE if self.mutant else NO_VIOLATION


class Result(NamedTuple):
    outcome: str  # NO_VIOLATION, COUNTEREXAMPLE, or why the search is incomplete
    states: int = 0
    seconds: float = 0


FIVE_NODES = Scope(nodes=5, terms=2, entries=1, losses=2, campaigns=2)
FOUR_NODES = Scope(nodes=4, terms=2, entries=1, losses=ANY, lost_at_once=2, campaigns=2)
THREE_NODES = Scope(nodes=3, terms=2, entries=1, losses=2)  # contained in the first scope of three
SCOPES = [
    FIVE_NODES,
    FOUR_NODES,
    Scope(nodes=3, terms=2, entries=1, losses=ANY, stray_terms=True),
    Scope(nodes=3, terms=2, entries=1, losses=2, first_start=True),
    # A read can be stale only if a later leader has room for another entry.
    Scope(nodes=3, terms=3, entries=2, losses=1, reads=True),
    Scope(nodes=3, terms=2, entries=2, losses=2, reads=True),
]
# Each step of recovery, and a scope that shows why it is needed. test_recovery_steps.py plays a
# counterexample of each on raft.py.
MUTANTS = {
    "LEADER_DOES_NOT_FORGET": FIVE_NODES,
    "NO_PROCESS_IDS": FOUR_NODES,
    "ONE_ROUND": THREE_NODES,
    "TERM_OF_LAST_ROUND": THREE_NODES,
    "NO_OVERLAP": THREE_NODES,
    "VOTE_NOT_SPENT": THREE_NODES,
    "NO_FLOOR": THREE_NODES,
    "POSITION_BEFORE_CATCHING_UP": THREE_NODES,
}


def search(run: Run, folder: Path) -> Result:
    """Builds Spin's verifier for a run in this folder, and runs it."""
    start = time.monotonic()
    settings = {name.upper(): int(value) for name, value in run.scope._asdict().items()}
    defines = [f"-D{name}={value}" for name, value in settings.items()]
    is_short = run.mutant and run.scope.nodes == 3  # optimizing would take longer than it saves
    flags = ["-O0" if is_short else "-O1", "-DSAFETY", "-DNOREDUCE", f"-DMEMLIM={MAX_MEGABYTES}"]
    commands = [
        ["spin", *defines, f"-DMUTANT={run.mutant or 0}", "-a", MODEL.name],
        ["cc", "-w", *flags, "-o", "pan", "pan.c"],
        ["./pan", "-E", "-n", f"-m{MAX_DEPTH}", "-w25"],  # -E: running out of actions is no error
    ]

    shutil.copy(MODEL, folder)
    for command in commands:
        try:
            done = subprocess.run(
                command, cwd=folder, capture_output=True, text=True, timeout=MAX_SECONDS
            )
        except subprocess.TimeoutExpired:
            return Result(f"incomplete after {MAX_SECONDS} s")
        if done.returncode:
            output = (done.stdout + done.stderr).strip()
            return Result(f"{command[0]} failed: {output[-500:]}")
    return parse(done.stdout)._replace(seconds=time.monotonic() - start)


def parse(output: str) -> Result:
    """Classifies the verifier's output. It reports "errors: 0" even if it has reached a limit."""
    match = re.search(r"(\S+) states, stored", output)
    states = int(float(match[1])) if match else 0
    if "invalid array index" in output:  # which it also calls a violated assertion
        return Result("the model has an invalid array index", states)
    if "assertion violated" in output:
        return Result(COUNTEREXAMPLE, states)
    if "max search depth too small" in output:
        return Result(f"incomplete at depth {MAX_DEPTH:,}", states)
    if "Search not completed" in output or "errors: 0" not in output or not states:
        return Result("incomplete: out of memory, or interrupted", states)
    return Result(NO_VIOLATION, states)


def check(run: Run) -> bool:
    """Searches, and prints the result. Returns whether it is the expected one."""
    with tempfile.TemporaryDirectory() as name:
        result = search(run, Path(name))
        is_expected = result.outcome == run.expected

        status = "ok" if is_expected else "FAILED"
        text = f"{status:6} {run.mutant or 'raft.py'} ({run.scope}): "
        text += f"{result.outcome}, {result.states:,} states, {result.seconds:.0f} s"
        if result.outcome == COUNTEREXAMPLE and not is_expected:
            replay = subprocess.run(["./pan", "-S"], cwd=name, capture_output=True, text=True)
            text += "\nThe nodes are numbered anew after each of these actions:\n" + replay.stdout
    print(text, flush=True)
    return is_expected


def main() -> int:
    parser = argparse.ArgumentParser(prog="make model", description=__doc__)
    parser.add_argument("--nodes", type=int, choices=[3, 4, 5], help="only the runs of this size")
    nodes = parser.parse_args().nodes
    if not (shutil.which("spin") and shutil.which("cc")):
        sys.exit("make model needs Spin and a C compiler. On Debian: apt-get install spin gcc")

    runs = [Run(scope) for scope in SCOPES]
    runs += [Run(scope, mutant) for mutant, scope in MUTANTS.items()]
    if nodes is not None:
        runs = [run for run in runs if run.scope.nodes == nodes]

    with ThreadPoolExecutor(min(2, os.cpu_count() or 1)) as pool:  # each may take gigabytes
        passed = sum(pool.map(check, runs))
    print(f"{passed} of {len(runs)} runs had the expected result.")
    return int(passed < len(runs))


if __name__ == "__main__":
    sys.exit(main())
