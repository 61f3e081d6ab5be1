"""report.html: its sections, its handling of incomplete runs, and escaping."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from html.parser import HTMLParser
from pathlib import Path

import pytest

from support import ROOT
from support.findings import RENDERING_FAILED, find
from support.simulated import ECHO, findings, simulate
from workbench.cli import report as report_command
from workbench.clock import MILLISECOND, SECOND
from workbench.explain import explain
from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.journal import Envelope
from workbench.model.record import Record
from workbench.model.verdict import Verdict, reason, warning
from workbench.report.diagnostics import render, rendered
from workbench.report.html import page
from workbench.report.html.diagram import message_diagram
from workbench.report.summary import results_map
from workbench.store.history import to_edn
from workbench.store.run_files import (
    COUNTEREXAMPLE_FOLDER,
    METADATA_FILE,
    read_run,
    write_results,
    write_run,
)

HOSTILE = "</title></style><script>alert(1)</script><img src=x onerror='alert(2)'>\"&"
HEADINGS = [
    "Timeline",
    "Messages from 0.000 s to 4.000 s",
    "Operations by process",
    "Files",
]


class Page(HTMLParser):
    """The tags, headings, classes and text of a run's report."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.tags: list[str] = []
        self.headings: list[str] = []
        self.classes: list[str] = []
        self.text = ""
        self.feed((folder / page.FILE_NAME).read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)
        self.classes += (dict(attrs).get("class") or "").split()
        if tag == "h2":
            self.headings.append("")

    def handle_data(self, data: str) -> None:
        self.text += data
        if self.tags[-1:] == ["h2"] and not self.headings[-1]:
            self.headings[-1] = data


def operations(count: int, latency: int = 10 * MILLISECOND, step: int = SECOND) -> list[Op]:
    """Returns the events of sequential broadcasts that alternate between two processes."""
    events: list[Op] = []
    for number in range(count):
        at, process = number * step, number % 2
        for type, time in ("invoke", at), ("ok", at + latency):
            events.append(Op(process, type, "broadcast", number, time, len(events)))
    return events


def write_history(folder: Path, events: Iterable[Op], verdict: Verdict | None = None) -> Path:
    """Writes history.edn and, given a verdict, results.edn."""
    (folder / "history.edn").write_text("".join(f"{to_edn(op)}\n" for op in events))
    if verdict:
        results = {
            Keyword("findings"): [finding.to_edn() for finding in verdict.findings],
            Keyword("workload"): rendered(verdict.results, read_run(folder)),
            Keyword("valid?"): verdict.valid,
        }
        (folder / "results.edn").write_text(edn.pretty(results))
    return folder


def save(record: Record) -> list[Finding]:
    """Checks a run and writes its files. Returns its findings."""
    found = findings(record)
    write_run(record)
    write_results(record, results_map(record, found))
    return found


def add_messages(folder: Path, type: str = "gossip", count: int = 5) -> None:
    """Writes a journal with one undelivered message per second."""
    lines = [
        {
            "id": n,
            "src": "n0",
            "dest": "n1",
            "sent": n * SECOND,
            "received": [],
            "type": type,
            "body": {"type": type, "value": n},
        }
        for n in range(count)
    ]
    (folder / "messages.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))


def add_roles(folder: Path, cause: str = "elected") -> None:
    (folder / "node-logs").mkdir()
    (folder / "node-logs" / "n0.log").write_text(f" 0.000  n0 term 7: leader, {cause}\n")


def test_complete_run_has_all_sections(tmp_path: Path) -> None:
    fault = Op("nemesis", "info", "start-partition", None, 3 * SECOND, 100)
    write_history(
        tmp_path, [*operations(5), fault], Verdict.of(True, {"stable-latencies": {0.5: 41, 1: 97}})
    )
    add_messages(tmp_path)
    add_roles(tmp_path)
    page.write(tmp_path)
    report = Page(tmp_path)
    assert report.headings == HEADINGS
    assert {"valid", "shade", "fault", "leader", "ok", "lost"} <= {*report.classes}
    for text in "41 ms", "97 ms", "term 7", "gossip", "partition from 3.000 s":
        assert text in report.text
    assert "script" not in report.tags


@pytest.mark.parametrize(
    ("name", "heading"), [("history.edn", 0), ("messages.jsonl", 1), ("node-logs/n0.log", None)]
)
@pytest.mark.parametrize("content", [None, "[1", "\0{]"])
def test_missing_or_corrupt_file_omits_only_its_sections(
    tmp_path: Path, name: str, heading: int | None, content: str | None
) -> None:
    write_history(tmp_path, operations(5), Verdict.of(True, {}))
    add_messages(tmp_path)
    add_roles(tmp_path)
    (tmp_path / name).unlink()
    if content:
        (tmp_path / name).write_text(content)
    page.write(tmp_path)
    report = Page(tmp_path)
    missing = [] if heading is None else [HEADINGS[heading]]
    missing += [HEADINGS[2]] if name == "history.edn" else []
    assert report.headings == [text for text in HEADINGS if text not in missing]
    assert ("leader" in report.classes) == (name == "messages.jsonl")


def test_truncated_history_is_shown(tmp_path: Path) -> None:
    write_history(tmp_path, operations(3)[:-1])
    with (tmp_path / "history.edn").open("a") as file:
        file.write("{:type :ok, :f :broad")
    page.write(tmp_path)
    report = Page(tmp_path)
    assert "broadcast 2\nunknown" in report.text and "unknown" in report.classes


def test_folder_without_a_run_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="not a run's folder"):
        page.write(tmp_path)
    assert not [*tmp_path.iterdir()]


def test_findings_are_shown_and_their_events_marked(tmp_path: Path) -> None:
    events = operations(40)
    found = [
        reason("duplicate-id", events[5], events[7], values=[1]),
        warning("always-nil"),
    ]
    write_history(tmp_path, events, Verdict.of(False, {}, found))
    add_messages(tmp_path)
    page.write(tmp_path)
    report = Page(tmp_path)
    assert all(render(finding, read_run(tmp_path)) in report.text for finding in found)
    assert "Warning: " in report.text and RENDERING_FAILED not in report.text
    assert {"invalid", "anomaly"} <= {*report.classes}


def test_run_without_metadata_shows_the_messages_around_the_first_finding(tmp_path: Path) -> None:
    events = operations(200)
    write_history(
        tmp_path, events, Verdict.of(False, {}, [reason("future-read", events[200], values=[1])])
    )
    add_messages(tmp_path, count=200)
    page.write(tmp_path)
    assert "Messages from 85.000 s to 144.000 s" in Page(tmp_path).headings


def test_failed_run_starts_with_the_messages_of_its_anomaly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("MAELSTROM_REPORT")
    program = ROOT / "tests/nodes/broadcast.py"
    record = simulate(tmp_path, program, "-w broadcast --node-count 3 --time-limit 5 -- no-gossip")
    save(record)
    page.write(record.folder)
    report = Page(record.folder)
    assert report.headings[0] == "Messages related to the first anomaly"
    assert report.classes.count("marked") == 4  # a broadcast and a read, each with its reply


def test_message_to_several_nodes_has_one_label() -> None:
    sent = [
        Envelope(id, "n0", f"n{id}", id, "gossip", '{"type": "gossip"}', [id * MILLISECOND])
        for id in (1, 2, 3)
    ]
    drawing = message_diagram(sent)
    assert (drawing.count('class="label"'), drawing.count('class="arrow"')) == (1, 3)


@pytest.mark.parametrize(("length", "x"), [(10, "75.00%"), (150, "25.00%")])
def test_label_that_would_cover_the_timestamps_moves_to_the_receiver(length: int, x: str) -> None:
    type = "a" * length
    message = Envelope(0, "n1", "n0", 0, type, json.dumps({"type": type}), [MILLISECOND])
    assert re.findall(r'<text x="(\S+)"[^>]* class="label"', message_diagram([message])) == [x]


def test_unreadable_counterexample_is_omitted(tmp_path: Path) -> None:
    write_history(tmp_path, operations(5))
    add_messages(tmp_path)
    counterexample = tmp_path / COUNTEREXAMPLE_FOLDER
    counterexample.mkdir()
    write_history(counterexample, operations(1))
    (counterexample / METADATA_FILE).write_text("{")
    page.write(tmp_path)
    assert Page(tmp_path).headings == HEADINGS


def test_stored_run_has_the_same_findings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The findings are recomputed from the run's files, or else read from results.edn.

    The second iteration deletes metadata.json to force the latter.
    """
    monkeypatch.delenv("MAELSTROM_REPORT")
    program = ECHO.replace('node.reply(msg, {"type"', 'node.send("n0", {"in_reply_to": 1, "type"')
    record = simulate(tmp_path, program, "-w echo --time-limit 1")
    found = save(record)
    find(found, "misaddressed-reply", case="to-itself")
    for _ in range(2):
        assert explain(read_run(record.folder)) == found
        page.write(record.folder)
        text = Page(record.folder).text
        assert all(render(finding, record) in text for finding in found)
        assert "n0 to n0, sent at" in text
        (record.folder / METADATA_FILE).unlink(missing_ok=True)


def test_raft_finding_links_to_its_page(tmp_path: Path) -> None:
    folder = tmp_path / "lin-kv" / "1"
    folder.mkdir(parents=True)
    finding = Finding("vote-once", nodes=["n0", "n1", "n2"], details={"term": 1})
    write_history(folder, operations(1), Verdict.of(False, {}, [finding]))
    assert "why/" not in page.write(folder).read_text()
    (tmp_path / "why").mkdir()
    (tmp_path / "why" / "vote-once.html").touch()
    assert 'href="../../why/vote-once.html"' in page.write(folder).read_text()


def test_results_without_findings_show_their_invalid_parts(tmp_path: Path) -> None:
    """A results.edn written by the real Maelstrom has no :findings key."""
    write_history(tmp_path, operations(2))
    (tmp_path / "results.edn").write_text(
        "{:stats {:valid? true, :count 4}, :workload {:valid? false, :lost [17]}, :valid? false}"
    )
    page.write(tmp_path)
    assert "workload {:lost [17]}" in Page(tmp_path).text


def test_all_text_from_the_run_is_escaped(tmp_path: Path) -> None:
    harmless, hostile = tmp_path / "1", tmp_path / "2"
    for folder, text, name in (harmless, "x", "x"), (hostile, HOSTILE, "<img/src=x>"):
        folder.mkdir()
        events = [
            Op(0, "invoke", name, text, 0, 0),
            Op("nemesis", "info", f"start-{name}", text, 5, 1),
            Op(0, "fail", name, text, SECOND, 2, text),
        ]
        found = [
            make("echo-mismatch", events[2], values=[text, text]) for make in (reason, warning)
        ]
        write_history(folder, events, Verdict.of(False, {}, found))
        add_messages(folder, text)
        add_roles(folder, text)
        (folder / f"{name.replace('/', ' ')}.log").touch()
        page.write(folder)
    report = Page(hostile)
    assert report.tags == Page(harmless).tags
    assert report.text.count("alert(1)") > 10


def test_from_and_to_select_a_time_range(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_history(tmp_path, operations(10), Verdict.of(True, {}))
    add_messages(tmp_path)
    assert report_command.main([str(tmp_path), "--from", "2.5", "--to", "4.5"]) == 0
    assert capsys.readouterr().out == f"{tmp_path / page.FILE_NAME}\n"
    report = Page(tmp_path)
    assert report.headings[:2] == [
        "Timeline from 2.500 s to 4.500 s",
        "Messages from 3.000 s to 4.000 s",
    ]
    shown = [number for number in range(10) if f"broadcast {number}\n" in report.text]
    assert shown == [3, 4]


@pytest.mark.parametrize(
    ("is_valid", "finding_time", "expected"),
    [
        (True, None, "1.99 --to 2.49"),
        (True, 1, "1.99 --to 2.49"),
        (True, 5, "4.99 --to 5.49"),
        (False, 1, "0.80 --to 1.30"),
    ],
)
def test_the_suggested_time_range_has_an_operation_unless_it_has_the_failure(
    is_valid: bool, finding_time: int | None, expected: str, tmp_path: Path
) -> None:
    """The first operation starts at 2 s."""
    write_history(tmp_path, operations(10)[4:], Verdict.of(is_valid, {}))
    time = finding_time and finding_time * SECOND
    page.write_record(read_run(tmp_path), [Finding("duplicate-init-ok", nodes=["n0"], time=time)])
    assert f"--from {expected}" in Page(tmp_path).text


def test_report_of_a_long_run_is_small_but_shows_the_slowest_operation(tmp_path: Path) -> None:
    events = operations(15_000, latency=MILLISECOND, step=2 * MILLISECOND)
    slow = Op(7, "invoke", "broadcast", 77_777, 0, 30_000)
    events += [slow, Op(7, "ok", "broadcast", 77_777, 90 * SECOND, 30_001)]
    page.write(write_history(tmp_path, events))
    assert (tmp_path / page.FILE_NAME).stat().st_size < 1_000_000
    assert "broadcast 77777\nok after 90,000 ms" in Page(tmp_path).text


def test_diagram_shows_log_lines_but_no_stack_traces(tmp_path: Path) -> None:
    add_messages(write_history(tmp_path, operations(5)))
    add_roles(tmp_path, "at last")
    (tmp_path / "node-logs" / "n1.log").write_text(
        "0.0  --- n1: start 1\n2.5  I have 7\n2.5  Envelope {7}\n2.6  goroutine 1 [running]:\n"
        "2.6  main.main()\n2.6  \t/home/main.go:5 +0x1d\n"
    )
    page.write(tmp_path)
    drawing = Page(tmp_path).text.partition("Messages from")[2]
    assert "term 7: leader, at last" in drawing
    assert "I have 7" in drawing
    assert not any(text in drawing for text in ("start 1", "Envelope", "goroutine", "/home"))
