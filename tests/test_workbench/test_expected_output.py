"""Seeded runs produce the histories, verdicts and console output that are recorded in testdata.

After an intended change, run `make expected` and review the diff. Each case has two files:
NAME.edn.gz is its history, and NAME.txt has its verdict on the first line, then its output.
"""

from __future__ import annotations

import gzip
import os
import re
from pathlib import Path

import pytest

from test_workbench.support.cases import BUGGY, CORRECT, PARTITIONS
from test_workbench.support.terminal import ROOT
from workbench.cli.main import main
from workbench.model import edn
from workbench.model.verdict import Verdict, get

EXPECTED = Path(__file__).parent / "testdata" / "expected"
CASES = {
    **{f"{workload}.{node[:-3]}": (workload, node, args) for workload, node, args in CORRECT},
    **{
        f"{workload}.{node[:-3]}.partitions": (workload, node, f"{args} {PARTITIONS}")
        for workload, node, args in CORRECT
    },
    **{
        f"{workload}.{node[:-3]}.{bug}": (workload, node, f"{args} -- {bug}")
        for workload, node, bug, args in BUGGY
    },
}


def verdict_line(status: int, run: Path) -> str:
    results = edn.loads((run / "results.edn").read_text())
    parts = [f"{name} {get(results, name, 'valid?')}" for name in ("stats", "workload")]
    anomalies = Verdict(None, get(results, "workload")).anomalies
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
    history = (run / "history.edn").read_bytes()
    text = f"{verdict_line(status, run)}\n\n{without_times_and_paths(capsys.readouterr().out)}"
    history_file, text_file = EXPECTED / f"{name}.edn.gz", EXPECTED / f"{name}.txt"
    if os.environ.get("UPDATE_EXPECTED"):
        text_file.write_text(text, "utf-8")
        # Compression differs between versions of zlib, so leave an unchanged history alone.
        if not history_file.exists() or gzip.decompress(history_file.read_bytes()) != history:
            history_file.write_bytes(gzip.compress(history, mtime=0))
    assert history.splitlines() == gzip.decompress(history_file.read_bytes()).splitlines()
    assert text == text_file.read_text("utf-8")
