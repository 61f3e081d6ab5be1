"""Compares the histories, verdicts and console output of seeded runs with those in testdata.

After an intended change, run `make expected` and review the diff. Each case has two files:
NAME.edn.gz is its history, and NAME.txt has its verdict on the first line, then its output.
diagnostics.txt has an example of every diagnostic, and of the files that the checkers write.
"""

from __future__ import annotations

import gzip
import os
import re
import shlex
from pathlib import Path
from xml.etree import ElementTree

import pytest

from support import ROOT
from support.anomalies import SKEW, WROTE_1, history, one_by_one
from support.cases import BUGGY, CORRECT, PARTITIONS
from support.diagnostics import examples, record_of
from support.raft_variants import BUGS, variant
from support.terminal import maelstrom
from workbench.cli.main import main
from workbench.model import edn
from workbench.model.verdict import Verdict, get_in
from workbench.report.diagnostics import render
from workbench.report.drawing import file_text
from workbench.workloads import check_history

EXPECTED = Path(__file__).parent / "testdata" / "expected"
CASES = {
    **{f"{workload}.{Path(node).stem}": (workload, node, args) for workload, node, args in CORRECT},
    **{
        f"{workload}.{Path(node).stem}.partitions": (workload, node, f"{args} {PARTITIONS}")
        for workload, node, args in CORRECT
    },
    **{
        f"{workload}.{Path(node).stem}.{bug}": (workload, node, f"{args} -- {bug}")
        for workload, node, bug, args in BUGGY
    },
}


def verdict_line(status: int, run: Path) -> str:
    results = edn.loads((run / "results.edn").read_text())
    parts = [f"{name} {get_in(results, name, 'valid?')}" for name in ("stats", "workload")]
    anomalies = Verdict(None, get_in(results, "workload")).anomalies
    return f"exit status {status}; {', '.join(parts)}; anomalies {anomalies}"


def without_times_and_paths(output: str) -> str:
    output = re.sub(r"^[\d :,-]+\{GMT\}\t", "", output, flags=re.MULTILINE)
    return re.sub(r"\d{8}T[\d.]+Z", "TIME", output).replace(f"{ROOT}/", "")


@pytest.mark.parametrize("name", CASES)
def test_a_seeded_run_matches_its_recording(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    workload, node, args = CASES[name]
    monkeypatch.chdir(tmp_path)
    program = str(ROOT / "tests" / "nodes" / node)
    status = main(
        ["test", "-w", workload, "--bin", program, "--simulate", "--seed=1", *args.split()]
    )
    assert status == (1 if " -- " in args else 0)

    run = tmp_path / "store" / "latest"
    events = (run / "history.edn").read_bytes()
    text = f"{verdict_line(status, run)}\n\n{without_times_and_paths(capsys.readouterr().out)}"
    history_file, text_file = EXPECTED / f"{name}.edn.gz", EXPECTED / f"{name}.txt"
    if os.environ.get("UPDATE_EXPECTED"):
        text_file.write_text(text, "utf-8")
        # The compressed bytes depend on the zlib version, so rewrite the file only if the history
        # changed.
        if not history_file.exists() or gzip.decompress(history_file.read_bytes()) != events:
            history_file.write_bytes(gzip.compress(events, mtime=0))
    assert events.splitlines() == gzip.decompress(history_file.read_bytes()).splitlines()
    assert text == text_file.read_text("utf-8")


@pytest.mark.parametrize(
    "bug", ["late-message-deletes-nothing", "match-index-is-reset", "vote-survives"]
)
def test_a_conformance_failure_matches_its_recording(bug: str, tmp_path: Path) -> None:
    variant(tmp_path, BUGS[bug])
    args = "conformance --bin variant.py --chapter 5 --simulate --seed 1"
    status, out, _ = maelstrom(tmp_path, *args.split())
    lines = (line for line in out.splitlines(keepends=True) if "tests finished" not in line)
    text = without_times_and_paths("".join(lines)).replace(f"{tmp_path.resolve()}/", "")
    file = EXPECTED / f"conformance.{bug}.txt"
    if os.environ.get("UPDATE_EXPECTED"):
        file.write_text(text, "utf-8")
    assert (status, text) == (1, file.read_text("utf-8"))


def test_diagnostics_match_their_recording() -> None:
    sections = [f"[{finding.code}]\n{render(finding, record)}" for finding, record in examples()]
    stale_read = WROTE_1 + one_by_one("1 write 2", "2 read 1")
    for workload, ops in ("lin-kv", history(stale_read)), ("txn-list-append", history(SKEW)):
        for name, data in check_history(workload, ops).files.items():
            text = file_text(data, record_of(ops, has_clients=True))
            if name.endswith(".svg"):
                labels = ElementTree.fromstring(text).findall("{*}text")
                text = "\n".join(label.text or "" for label in labels)
            sections.append(f"[{name}]\n{text.strip()}")
    text = "\n\n".join(dict.fromkeys(sections)) + "\n"
    text = text.replace(shlex.quote(str(ROOT / "node.py")), "ROOT/node.py")
    text = text.replace(f"PYTHONPATH={shlex.quote(str(ROOT))}", "PYTHONPATH=ROOT")
    if os.environ.get("UPDATE_EXPECTED"):
        (EXPECTED / "diagnostics.txt").write_text(text, "utf-8")
    assert text == (EXPECTED / "diagnostics.txt").read_text("utf-8")
