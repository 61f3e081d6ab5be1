"""Runs the workloads against the example nodes in tests/nodes."""

from __future__ import annotations

import asyncio
import json
import random
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from support import ROOT
from support.cases import BUGGY, CORRECT, FIVE, PARTITIONS
from support.chatter import MARKERS
from support.findings import find
from support.simulated import findings, problems, simulate
from support.terminal import ENVIRONMENT, runnable
from workbench.explain.outcomes import CHALLENGE_GOALS, challenge_goals
from workbench.model.history import Op
from workbench.model.journal import MAX_BODY_CHARS
from workbench.model.options import Settings
from workbench.model.record import Record
from workbench.model.verdict import get_in
from workbench.report.diagnostics import render
from workbench.workloads import description
from workbench.workloads.g_set import GSet


def run_example(folder: Path, workload: str, node: str, args: str) -> Record:
    run = simulate(folder, ROOT / "tests" / "nodes" / node, f"-w {workload} {args}")
    assert not problems(run)
    return run


@pytest.mark.parametrize(("workload", "node", "args"), CORRECT)
def test_help_shows_every_request_and_reply(
    workload: str, node: str, args: str, tmp_path: Path
) -> None:
    def fields(bodies: Iterable[str]) -> set[frozenset[tuple[str, str]]]:
        """Returns the message type and the field names of each body."""
        # Skip long bodies, which the journal truncates.
        forms = [json.loads(body) for body in bodies if len(body) < MAX_BODY_CHARS]
        return {
            frozenset((form["type"], name) for name in form.keys() - {"msg_id", "in_reply_to"})
            for form in forms
            if form["type"] not in ("init", "init_ok", "error")
        }

    run = run_example(tmp_path, workload, node, args)
    messages = run.messages
    seen = fields(sent.body for sent in messages if "c" in (sent.src[0], sent.dest[0]))
    help_text = description(workload).partition("Nodes may store data in")[0]
    assert seen and fields(re.findall(r'^    ({"type".*)', help_text, re.MULTILINE)) == seen


@pytest.mark.parametrize(
    ("workload", "node", "bug", "args"),
    [*((*case[:2], "", case[2]) for case in CORRECT), *BUGGY],
)
def test_harmless_messages_are_not_blamed(
    workload: str, node: str, bug: str, args: str, tmp_path: Path
) -> None:
    """No diagnostic mentions chatter.py's traffic, and a correct node gets no warning or error."""
    # Use fewer nodes, because the extra traffic slows the simulation down.
    args = args.replace("--node-count 5", "--node-count 3")
    args = f"-w {workload} {args} {PARTITIONS} -- {ROOT}/tests/nodes/{node} {bug}"
    run = simulate(tmp_path, ROOT / "tests/support/chatter.py", args)
    explanation = findings(run)
    texts = [render(finding, run) for finding in explanation]
    assert not [text for text in texts if any(word in text for word in MARKERS)]
    assert bug or not [finding for finding in explanation if finding.severity != "note"]


@pytest.mark.parametrize(
    ("workload", "node"),
    [("broadcast", "broadcast.py"), ("g-set", "g_set.py"), ("g-counter", "pn_counter.py")],
)
def test_each_thread_does_a_final_read_after_the_network_heals(
    workload: str, node: str, tmp_path: Path
) -> None:
    run = run_example(tmp_path, workload, node, f"{FIVE} {PARTITIONS}")
    healed = max(op.time for op in run.history if op.process == "nemesis")
    final = [op for op in run.history if op.time >= healed + 10 * 10**9 and op.type == "invoke"]
    assert [(op.process, op.f) for op in final] == [(thread, "read") for thread in range(5)]
    assert len({op.time for op in final}) == 1
    assert not any(message.lost for message in run.messages if message.sent_at > healed)


@pytest.mark.parametrize(
    ("values", "repeats"),
    [
        ([[0], [], [0, 1]], [2, 0, 1]),
        ([[0], [0, 1], []], []),
        ([[0, 1], None, [0, 1]], []),
        ([None, None, None], []),
    ],
)
def test_final_reads_are_repeated_if_the_last_one_hides_a_loss(
    values: list[list[int] | None], repeats: list[int]
) -> None:
    """`values` holds what each thread reads, or None if its read fails."""
    workload = GSet(random.Random(0), Settings())
    while workload.generate_op() != ("add", 1):
        pass
    readers = []

    async def read(thread: int, *_: object) -> Op:
        readers.append(thread)
        outcome = "fail" if values[thread] is None else "ok"
        return Op(thread, outcome, "read", values[thread], time=0, index=0)

    asyncio.run(workload.finish([partial(read, thread) for thread in range(3)]))
    assert readers == [0, 1, 2, *repeats]


def test_the_broadcast_node_meets_the_gossip_glomers_goals(tmp_path: Path) -> None:
    """Checks the stricter limits of Fly.io's challenges: latency from 3d, message count from 3e."""
    challenge = "--node-count 25 --time-limit 5 --rate 100 --latency 100"
    run = run_example(tmp_path, "broadcast", "broadcast.py", challenge)
    for name in "3d", "3e":
        find(findings(run), "challenge-goals", challenge=name, case="met")
    results = run.results
    latencies = get_in(results, "workload", "stable-latencies")  # in ms, by quantile
    assert latencies[0.5] < 400 and latencies[1] < 600
    assert get_in(results, "net", "servers", "msgs-per-op") < 20


@pytest.mark.parametrize("goal", ["per_op", "median", "maximum"])
def test_only_a_latency_goal_that_is_missed_in_real_time_depends_on_the_machine(
    goal: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(CHALLENGE_GOALS["3d"], goal, 0)
    challenge = "--node-count 25 --time-limit 1 --rate 100 --latency 100"
    run = run_example(tmp_path, "broadcast", "broadcast.py", challenge)
    find(findings(run), "challenge-goals", case="missed", depends_on_machine=False)
    real = replace(run, known_options=replace(run.options, simulate=False))
    missed = find(challenge_goals(real), "challenge-goals", case="missed")
    assert missed.details["depends_on_machine"] == (goal != "per_op")


def test_a_new_workload_needs_only_one_file(tmp_path: Path) -> None:
    """The example in tests/README.md works as written."""
    text = (ROOT / "tests" / "README.md").read_text()
    section = text.partition("\n## Adding a workload\n")[2].partition("\n## ")[0]
    workload, node = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    for name in ("maelstrom", "node.py", "raft.py"):
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(ROOT / "tests" / "workbench", tmp_path / "tests" / "workbench")
    (tmp_path / "tests" / "workbench" / "workloads" / "lock.py").write_text(workload)
    args = "test -w lock --bin locker.py --simulate --node-count 1 --concurrency 4 --time-limit 5"

    def output_of(program: str) -> str:
        runnable(tmp_path / "locker.py", program)
        command = [sys.executable, "maelstrom", *args.split(), "--seed=1"]
        done = subprocess.run(
            command, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True
        )
        return done.stdout + done.stderr

    assert "Everything looks good!" in output_of(node)
    out = output_of(node.replace("if holders:", "if False:"))
    assert "Analysis invalid!" in out and re.search(r"lock-held-twice: c\d+'s acquire", out)
