"""Each workload with its example node of tests/nodes: correct nodes are valid, faults are found."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from test_workbench.support.cases import BUGGY, CORRECT, FIVE, PARTITIONS
from test_workbench.support.chatter import WORDS
from test_workbench.support.findings import find
from test_workbench.support.simulated import findings, problems, simulate
from test_workbench.support.terminal import ENVIRONMENT, ROOT, runnable
from workbench.model.journal import MAX_BODY_CHARS
from workbench.model.record import Record
from workbench.model.verdict import get
from workbench.report.diagnostics import render
from workbench.workloads import description


def operated(folder: Path, workload: str, node: str, words: str) -> Record:
    run = simulate(folder, ROOT / "tests" / "nodes" / node, f"-w {workload} {words}")
    assert not problems(run)
    return run


@pytest.mark.parametrize(("workload", "node", "words"), CORRECT)
def test_the_page_of_a_workload_shows_each_request_and_reply(
    workload: str, node: str, words: str, tmp_path: Path
) -> None:
    def fields(bodies: Iterable[str]) -> set[frozenset[tuple[str, str]]]:
        """Returns the names of each body's fields, with its type."""
        forms = [json.loads(body) for body in bodies if len(body) < MAX_BODY_CHARS]  # no excerpts
        return {
            frozenset((form["type"], name) for name in form.keys() - {"msg_id", "in_reply_to"})
            for form in forms
            if form["type"] not in ("init", "init_ok", "error")
        }

    run = operated(tmp_path, workload, node, words)
    messages = run.messages
    seen = fields(sent.body for sent in messages if "c" in (sent.src[0], sent.dest[0]))
    page = description(workload).partition("Nodes may keep data in the service")[0]
    assert seen and fields(re.findall(r'^    ({"type".*)', page, re.MULTILINE)) == seen


@pytest.mark.parametrize(
    ("workload", "node", "fault", "words"),
    [*((*case[:2], "", case[2]) for case in CORRECT), *BUGGY],
)
def test_harmless_messages_are_not_blamed(
    workload: str, node: str, fault: str, words: str, tmp_path: Path
) -> None:
    """chatter.py adds them. Of a right node, nothing but notes may be told."""
    words = words.replace("--node-count 5", "--node-count 3")  # the chatter takes long
    words = f"-w {workload} {words} {PARTITIONS} -- {ROOT}/tests/nodes/{node} {fault}"
    run = simulate(tmp_path, ROOT / "tests/test_workbench/support/chatter.py", words)
    explanation = findings(run)
    texts = [render(finding, run) for finding in explanation]
    assert not [text for text in texts if any(word in text for word in WORDS)]
    assert fault or not [finding for finding in explanation if finding.severity != "note"]


@pytest.mark.parametrize(
    ("workload", "node"),
    [("broadcast", "broadcast.py"), ("g-set", "g_set.py"), ("g-counter", "pn_counter.py")],
)
def test_at_the_end_each_thread_reads_once_the_nodes_have_recovered(
    workload: str, node: str, tmp_path: Path
) -> None:
    run = operated(tmp_path, workload, node, f"{FIVE} {PARTITIONS}")
    healed = max(op.time for op in run.history if op.process == "nemesis")
    final = [op for op in run.history if op.time >= healed + 10 * 10**9 and op.type == "invoke"]
    assert [(op.process, op.f) for op in final] == [(thread, "read") for thread in range(5)]
    assert len({op.time for op in final}) == 1
    assert not any(message.lost for message in run.messages if message.sent_at > healed)


def test_the_broadcast_node_reaches_the_figures_of_fly_io(tmp_path: Path) -> None:
    """Its challenges 3d and 3e ask for these figures, each for some of them."""
    challenge = "--node-count 25 --time-limit 5 --rate 100 --latency 100"
    run = operated(tmp_path, "broadcast", "broadcast.py", challenge)
    for name in "3d", "3e":
        find(findings(run), "challenge-goals", challenge=name, case="met")
    results = run.results
    latencies = get(results, "workload", "stable-latencies")  # in ms, by quantile
    assert latencies[0.5] < 400 and latencies[1] < 600
    assert get(results, "net", "servers", "msgs-per-op") < 20


def test_a_workload_of_ones_own_is_one_file(tmp_path: Path) -> None:
    """The example in tests/README.md works as it is written there."""
    text = (ROOT / "tests" / "README.md").read_text()
    chapter = text.partition("\n## A new workload\n")[2].partition("\n## ")[0]
    workload, node = re.findall(r"```python\n(.*?)```", chapter, re.DOTALL)
    for name in ("maelstrom", "node.py", "raft.py"):
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(ROOT / "tests" / "workbench", tmp_path / "tests" / "workbench")
    (tmp_path / "tests" / "workbench" / "workloads" / "lock.py").write_text(workload)
    words = "test -w lock --bin locker.py --simulate --node-count 1 --concurrency 4 --time-limit 5"

    def last_lines(program: str) -> str:
        runnable(tmp_path / "locker.py", program)
        command = [sys.executable, "maelstrom", *words.split()]
        done = subprocess.run(
            command, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True
        )
        return done.stdout + done.stderr

    assert "Everything looks good!" in last_lines(node)
    out = last_lines(node.replace("if holders:", "if False:"))
    assert "Analysis invalid!" in out and re.search(r"lock-held-twice: c\d+'s acquire", out)
