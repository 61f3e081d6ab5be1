"""End-to-end tests of the commands: exit statuses, console output, result files, and I/O errors."""

from __future__ import annotations

import errno
import fcntl
import os
import pty
import re
import resource
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.findings import codes, find, matches, saved_findings
from support.terminal import ENVIRONMENT, maelstrom, runnable, started
from workbench import explain
from workbench.checkers.overall import stats
from workbench.cli import check, flags, report, serve
from workbench.cli import main as cli
from workbench.clock import MILLISECOND, SECOND
from workbench.explain.node_bugs import errors_in_logs
from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.report.console import GREEN, Console, Progress
from workbench.report.html import page
from workbench.report.roles import State
from workbench.report.summary import summary
from workbench.run.runner import check_run, execute
from workbench.store import run_files
from workbench.store.history import read_history
from workbench.store.run_files import write_run

RAFT = ["--bin", str(ROOT / "raft.py"), "--node-count", "1", "--seed", "1"]
SHORT = ["test", *RAFT, "--simulate", "--rate", "20", "--time-limit", "5"]
LONG = ["test", *RAFT, "--rate", "100", "--time-limit", "1000"]
VALID_ENDING = "\n\n\nEverything looks good! ヽ(‘ー`)ノ\n"  # noqa: RUF001 (copied from Maelstrom)
INVALID_ENDING = "\n\n\nAnalysis invalid! (ﾉಥ益ಥ）ﾉ ┻━┻\n"  # noqa: RUF001
# A node whose second reply has an extra field, which the real Maelstrom tolerates.
EXTRA_FIELD_NODE = """\
from node import Node
node = Node()
@node.on("generate")
def generate(msg):
    number = msg["body"]["msg_id"]
    body = {"type": "generate_ok", "id": msg["src"] + str(number)}
    node.reply(msg, body | ({"at": 7} if number == 2 else {}))
node.main()
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Runs each test in its own temporary working directory."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


# Verdicts and result files


def test_valid_run_exits_with_0_and_writes_its_files(folder: Path) -> None:
    status, out, _ = maelstrom(folder, *SHORT)
    assert status == 0 and out.endswith(VALID_ENDING)
    latest = folder / "store" / "latest"
    assert latest.resolve() == (folder / "store" / "lin-kv" / "latest").resolve()
    assert latest.resolve() == (folder / "store" / "current").resolve()
    assert serve.runs(folder / "store") == [latest.resolve()]
    assert f"The results are in {latest.resolve().relative_to(folder)}" in out
    files = {path.name for path in latest.iterdir()}
    assert files == {"history.edn", "history.txt", "jepsen.log", "node-logs", "results.edn"}
    written = (latest / "results.edn").read_text()
    # CI scripts grep for lines in the real Maelstrom's layout.
    assert written.startswith("{:perf {") and written.endswith("\n :valid? true}\n")
    assert "\n :workload {:valid? true,\n" in written
    parts = ["perf", "timeline", "exceptions", "stats", "availability", "net", "workload", "valid?"]
    assert list(edn.loads(written)) == [*map(Keyword, parts)]
    assert [op.value for op in read_history(latest / "history.txt")] == [
        op.value for op in read_history(latest)
    ]
    (result,) = check.check_path(latest)
    assert result.verdict.valid is True


def test_invalid_run_exits_with_1_and_prints_the_reason_once(folder: Path) -> None:
    args = ["--node-count", "2", "--time-limit", "20", "--", "--unreplicated"]
    status, out, _ = maelstrom(folder, *SHORT, *args)
    assert status == 1 and out.endswith(INVALID_ENDING)
    (reason,) = (finding for finding in saved_findings(folder) if finding.events)
    assert reason.code == "stale-read" and out.count("Stale read") == 1
    assert " :valid?" not in out and "\t:invoke\t" not in out


def test_jepsen_log_contains_the_output_and_the_results(folder: Path) -> None:
    """Scripts read the verdict from the last line, and grep for statistics like :msgs-per-op."""
    _, out, _ = maelstrom(folder, *SHORT, "--node-count", "2")
    log = (folder / "store" / "latest" / "jepsen.log").read_text()
    assert re.search(r":servers\n? *{[^}]* :msgs-per-op \d", log) and ":servers" not in out
    heading, command, log = log.split("\n", 2)
    assert heading == "Command line:" and command.startswith(f"{ROOT}/maelstrom test --bin ")
    start, end = log.index("\n{:perf "), log.index(" :valid? true}\n\n")
    assert log[:start] + log[end:].removeprefix(" :valid? true}\n") == out


def test_quiet_prints_one_line(folder: Path) -> None:
    args = "test -w echo --node-count 1 --simulate --seed 1 --time-limit 1 --search 0 --quiet --bin"
    nodes = ROOT / "tests" / "nodes"
    assert maelstrom(folder, *args.split(), str(nodes / "echo.py"))[:2] == (0, "valid\n")
    status, out, _ = maelstrom(folder, *args.split(), str(nodes / "counter.py"))
    assert status and out.startswith("invalid: ") and out.count("\n") == 1


def test_quiet_gives_the_reason_for_the_verdict_and_not_the_first_finding(folder: Path) -> None:
    args = "--node-count 3 --time-limit 5 --simulate --nemesis kill --seed 3 --quiet"
    status, out, _ = maelstrom(folder, "test", *RAFT, *args.split())
    assert saved_findings(folder)[0].severity == "cause"
    assert status == 1 and out.startswith("invalid: No operation succeeded")


def test_the_first_line_says_that_this_is_not_the_real_maelstrom(folder: Path) -> None:
    assert "not the real Maelstrom" in maelstrom(folder, *SHORT)[1].splitlines()[0]


def test_verbose_prints_all_operations_and_the_results(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert cli.main([*SHORT, "--time-limit", "20", "-v"]) == 0
    out = capsys.readouterr().out
    assert out.count("\t:invoke\t") > 200 and out.count(" :valid? true}\n") == 1


def test_a_trial_can_be_valid_without_an_ok_operation() -> None:
    args = ["test", *RAFT, "--simulate", "--time-limit", "2"]
    assert cli.main([*args, "--operations", "[1.5 0 :read [0 nil]]"]) == 0
    assert cli.main([*args, "--rate", "0", "--trial"]) == 0
    assert cli.main([*args, "--rate", "0"]) != 0


@pytest.mark.parametrize("is_strict", [False, True])
def test_warning_fails_the_run_only_with_strict(
    is_strict: bool, folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = runnable(folder / "extra_field.py", EXTRA_FIELD_NODE)
    args = ["--bin", str(node), "-w", "unique-ids", *["--strict"] * is_strict]
    assert cli.main([*SHORT, *args]) == is_strict
    found = saved_findings(folder)
    find(found, "malformed-reply", fields=["at"], severity="reason" if is_strict else "warning")
    assert ("strict-mode" in codes(found)) == is_strict
    assert ("Warning: " in capsys.readouterr().out) != is_strict


def test_strict_keeps_the_code_of_a_checker_warning(folder: Path) -> None:
    operations = "[0.1 0 :write [0 3]] [0.2 1 :read [0 nil]]"
    argv = [*SHORT, "--node-count", "2", "--operations", operations, "--lenient", "--strict"]
    status, out, _ = maelstrom(folder, *argv, "--", "--unreplicated")
    assert status == 1 and "violation" not in out
    assert codes(saved_findings(folder)) == ["stale-read", "strict-mode"]


@pytest.mark.parametrize("is_lenient", [False, True])
def test_lenient_downgrades_a_lost_write_to_a_warning(is_lenient: bool, folder: Path) -> None:
    operations = "[0.1 0 :write [0 3]] [0.2 1 :read [0 nil]]"
    args = [*SHORT, "--node-count", "2", "--operations", operations, *["--lenient"] * is_lenient]
    status, out, _ = maelstrom(folder, *args, "--", "--unreplicated", MAELSTROM_REPORT="yes")
    badge = re.findall("<h1><b[^>]*>(.*?)</b>", (folder / "store/latest/report.html").read_text())
    if is_lenient:
        assert (status, badge) == (0, ["valid, with 1 safety warning"])
        assert out.splitlines()[-2] == "Valid, but with 1 safety warning: see above."
    else:
        assert (status, badge) == (1, ["invalid"])
        find(saved_findings(folder), "stale-read", needs_error_20=True)
    assert maelstrom(folder, "check", "store/latest")[0] == status
    assert maelstrom(folder, "check", "store/latest/history.edn", "--lenient")[0] == 0


COUNTS_STARTS = """\
#!/usr/bin/env python3
import os
from node import Node
node = Node()
if folder := os.getenv("MAELSTROM_DATA_DIR"):
    with open(f"{folder}/starts", "a") as file:
        file.write("x")
node.on("echo", lambda msg: node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]}))
node.main()
"""


@pytest.mark.parametrize("mode", ["--simulate", "--search=0"])
def test_each_node_has_a_data_dir_that_survives_kills(mode: str, folder: Path) -> None:
    program = runnable(folder / "program.py", COUNTS_STARTS)
    args = ["test", "-w", "echo", "--bin", str(program), mode, "--node-count=2", "--time-limit=1"]
    args += ["--seed=1"]
    environment: dict[str, Any] = {"PYTHONPATH": str(ROOT), "MAELSTROM_DATA_DIR": str(folder)}
    maelstrom(folder, *args, "--nemesis=kill", "--kill-targets=all", **environment)
    for node in ("n0", "n1"):
        log = (folder / f"store/latest/node-logs/{node}.log").read_text()
        starts = (folder / f"store/latest/data/{node}/starts").read_text()
        assert len(starts) == log.count(": start ") > 1
    maelstrom(folder, *args, **environment)
    assert not (folder / "store/latest/data").exists() and not (folder / "starts").exists()


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_raft_py_survives_kills_unless_run_in_memory(is_in_memory: bool, folder: Path) -> None:
    args = [*SHORT, "--nemesis=kill", "--nemesis-interval=0.5", "--time-limit=20"]
    status, out, _ = maelstrom(folder, *args, "--", *["--in-memory"] * is_in_memory)
    assert status == is_in_memory and "Warning" not in out
    where = "in memory only" if is_in_memory else "data/n0/n0.raft"
    assert where in (folder / "store/latest/node-logs/n0.log").read_text()


def test_repeated_tests_stop_at_the_first_failure(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert cli.main([*SHORT, "--test-count", "2"]) == 0
    out = capsys.readouterr().out
    assert "raft.py with 1 node, --seed 1." in out and "raft.py with 1 node, --seed 2." in out
    assert cli.main([*SHORT, "--test-count", "2", "--availability", "total"]) == 1
    assert capsys.readouterr().out.count("--seed") == 1
    assert find(saved_findings(Path()), "low-availability").details["outcomes"]


def test_a_rate_of_zero_produces_a_note(folder: Path) -> None:
    assert cli.main([*SHORT, "--rate", "0"]) == 2
    find(saved_findings(folder), "zero-rate")


# Interruptions


def interrupting(number: signal.Signals) -> Callable[[Record], list[Finding]]:
    """Returns an explainer during which a signal arrives."""

    def explainer(record: Record) -> list[Finding]:
        signal.raise_signal(number)
        return []

    return explainer


def test_sigterm_between_a_test_and_its_search_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(explain, "EXPLAINERS", [interrupting(signal.SIGTERM)])
    assert cli.main([*SHORT, "--search", "1"]) == 2


def test_a_failing_explainer_does_not_lose_the_verdict_or_history(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The first explainer raises an exception, and Ctrl-C arrives during the second."""
    explainers = lambda _: [1 // 0], interrupting(signal.SIGINT)
    monkeypatch.setattr(explain, "EXPLAINERS", explainers)
    assert cli.main(SHORT) == 0
    out, stderr = capsys.readouterr()
    assert out.endswith(VALID_ENDING) and len(read_history(Path("store/latest"))) > 100
    assert stderr.count("\n") == 1 and "internal error at " in stderr


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_cancels_the_remaining_tests_and_the_partial_history_is_checked(
    number: signal.Signals, folder: Path
) -> None:
    process = started(folder, *LONG, "--test-count", "3")
    process.send_signal(number)
    process.communicate()
    assert process.returncode == 2
    find(saved_findings(folder), "interrupted", case="running", by=number.name)
    assert len([*(folder / "store" / "lin-kv").iterdir()]) == 2  # one run, plus `latest`


@pytest.mark.parametrize(
    ("args", "complete", "interrupted"),
    [
        ([], True, None),
        # The verdict is unknown, because a full run might have met the availability target.
        (["--availability", "total"], False, None),
        # An anomaly makes the run invalid even if it was interrupted.
        (["--node-count", "2", "--", "--unreplicated"], False, False),
    ],
)
def test_an_interrupted_run_is_never_valid(
    args: list[str], complete: bool, interrupted: bool | None, folder: Path
) -> None:
    (folder / "node-logs").mkdir()
    run = Record(flags.parse([*SHORT[1:], *args]), folder)
    execute(run)
    assert check_run(run).valid is complete
    run.metadata.interruption = Finding("interrupted")
    assert check_run(run).valid is interrupted


def test_nodes_exit_even_if_the_workbench_is_killed(folder: Path) -> None:
    pipe = folder / "pipe"
    # This node ignores EOF on stdin and SIGTERM. It holds the pipe open until it exits.
    node = runnable(
        folder / "node",
        f"#!{sys.executable}\nimport os, signal, sys, time\n"
        "signal.signal(signal.SIGTERM, signal.SIG_IGN)\n"
        f"sys.stdin.readline()\nos.write(os.open({str(pipe)!r}, os.O_WRONLY), b'ready')\n"
        "time.sleep(1000)\n",
    )
    os.mkfifo(pipe)
    command = [sys.executable, str(ROOT / "maelstrom"), *LONG, "--bin", str(node)]
    process = subprocess.Popen(
        command, env=ENVIRONMENT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    with pipe.open("rb") as reader:
        assert reader.read(5) == b"ready"
        process.kill()
        process.wait()
        assert reader.read() == b""


def test_signals_and_internal_errors_have_their_own_exit_status(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(cli.COMMANDS, "check", lambda _: signal.raise_signal(signal.SIGTERM))
    assert cli.main(["check"]) == 130
    monkeypatch.setitem(cli.COMMANDS, "check", lambda _: 1 // 0)
    assert cli.main(["check"]) == 255


# I/O and usage errors


def test_the_verdict_is_printed_even_if_the_disk_is_full(folder: Path) -> None:
    status, out, stderr = maelstrom(
        folder,
        *SHORT,
        prepare=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (1000, -1)),
        PYTHONDONTWRITEBYTECODE="1",  # the file size limit would leave truncated .pyc files
    )
    assert status == 255 and out.endswith(VALID_ENDING)
    assert len(stderr) == 1 and stderr[0].endswith("history.edn: File too large")


def test_failure_to_create_the_run_folder_reports_its_path(folder: Path) -> None:
    (folder / "store").touch()
    status, _, stderr = maelstrom(folder, *SHORT)
    assert status == 255 and len(stderr) == 1
    assert re.search(rf"{folder}/store/lin-kv.*: cannot create the run's folder", stderr[0])


@pytest.mark.parametrize("args", [SHORT, ["check", "nowhere"], ["test", "--help"]])
def test_a_write_error_on_stdout_is_reported_in_one_line(args: list[str], folder: Path) -> None:
    with open(os.devnull, "rb") as read_only:
        status, _, stderr = maelstrom(folder, *args, stdout=read_only)
    assert (status, stderr) == (255, ["maelstrom: stdout: Bad file descriptor"])
    assert args is not SHORT or (folder / "store" / "latest" / "results.edn").exists()


def test_a_broken_pipe_stops_the_run(folder: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        status, _, stderr = maelstrom(folder, *LONG, stdout=pipe)
    assert (status, stderr) == (255, ["maelstrom: stdout: Broken pipe"])
    assert (folder / "store" / "latest" / "history.edn").exists()


def test_a_closed_stdout_is_an_error(folder: Path) -> None:
    status, _, stderr = maelstrom(folder, *SHORT, prepare=lambda: os.close(1))
    assert (status, stderr) == (255, ["maelstrom: stdout is closed"])


def test_a_terminal_without_utf_8_shows_question_marks(folder: Path) -> None:
    status, out, stderr = maelstrom(folder, *SHORT, PYTHONIOENCODING="ascii")
    assert (status, stderr) == (0, []) and "Everything looks good! ?" in out


@pytest.mark.parametrize(
    ("args", "why"),
    [
        ("check", "required: PATH"),
        ("check --budget many x", "must be an integer from 1 to 10,000,000,000, not 'many'"),
        ("test --bin x --rate fast", "must be a number from 0 to 10,000,000,000, not 'fast'"),
    ],
)
def test_usage_errors_exit_with_255(args: str, why: str, folder: Path) -> None:
    status, out, stderr = maelstrom(folder, *args.split())
    assert (status, out) == (255, "") and why in stderr[-1]
    assert not (folder / "store").exists()


def test_a_binary_that_cannot_start_exits_with_255(folder: Path) -> None:
    node = runnable(folder / "node", "#!/no/such/interpreter\n")
    status, out, stderr = maelstrom(folder, *LONG, "--bin", str(node))
    assert (status, stderr) == (255, []) and out.splitlines()[-1].endswith(str(node))
    find(saved_findings(folder), "cannot-start", case="no-interpreter", program=str(node))


# The store


def test_failure_to_link_reports_the_path_and_cleans_up(folder: Path) -> None:
    run = run_files.create_folder("echo")
    (folder / "store" / "latest").mkdir()
    with pytest.raises(OSError, match="directory") as caught:
        run_files.link_latest(run)
    assert caught.value.filename == str(folder / "store" / "latest")
    assert {path.name for path in (folder / "store").iterdir()} == {"echo", "latest"}


def test_a_trial_does_not_update_latest(folder: Path) -> None:
    assert cli.main([*SHORT]) == 0
    latest = (folder / "store" / "latest").resolve()
    assert cli.main([*SHORT, "--trial"]) == 0
    assert (folder / "store" / "latest").resolve() == latest


def test_latest_works_without_symlink_support(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(Path, "symlink_to", refuse)
    for workload in ("lin-kv", "echo"):
        run = run_files.create_folder(workload)
        write_run(Record(flags.parse(RAFT), run, [Op(0, "invoke", "echo", "x", 0, 0)]))
        run_files.link_latest(run)
    assert not (folder / "store" / "latest").exists()
    assert (
        run_files.resolve_latest(Path("store/lin-kv/latest/history.edn")).parent.parent.name
        == "lin-kv"
    )
    assert report.main([]) == 0 and (run / page.FILE_NAME).exists()
    assert check.main(["store/latest"]) == 2
    assert "\tunknown\t" in capsys.readouterr().out


@pytest.mark.parametrize("link", ["store/latest", "store/lin-kv/latest"])
@pytest.mark.parametrize("other", ["counterexample", "trial"])
def test_latest_is_the_same_run_without_its_symlink(link: str, other: str, folder: Path) -> None:
    old, new, newest = (folder / f"store/lin-kv/2026010{day}T000000.000Z" for day in "123")
    write_run(Record(flags.parse(RAFT), old))
    write_run(Record(flags.parse([*RAFT, "--", "--trial"]), new))  # the node's own flag
    if other == "trial":
        write_run(Record(flags.parse([*RAFT, "--trial"]), newest))
    else:
        write_run(Record(flags.parse(RAFT), old / run_files.COUNTEREXAMPLE_FOLDER))
    assert run_files.resolve_latest(folder / link) == new


def test_similar_errors_in_the_logs_are_reported_once() -> None:
    logs = run_files.create_folder("echo") / "node-logs"
    (logs / "n0.log").write_text("0.1  I am well\n0.1  no Traceback\n")
    for name in ("n1", "n2"):
        text = f"0.1  Traceback (most recent call last):\n0.1    x\n0.1  KeyError: {name[1]}\n"
        (logs / f"{name}.log").write_bytes(b"0.1  \xff\n" + text.encode())
    (finding,) = errors_in_logs(logs.parent)
    assert matches(finding, "node-error", nodes=["n1", "n2"], count=2, error="KeyError: 1")
    abort = Finding("node-exited", details={"error": "KeyError: 1"})
    assert not [*errors_in_logs(logs.parent, abort)]


# The terminal


def on_a_terminal(columns: int, *args: str, **environment: str) -> str:
    """Runs a command on a pseudo-terminal of this width, and returns its output."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    size = {"COLUMNS": "", "NO_COLOR": "", "TERM": "xterm"}  # an empty value counts as unset
    command = [sys.executable, str(ROOT / "maelstrom"), *args]
    process = subprocess.Popen(
        command, env=ENVIRONMENT | size | environment, stdout=theirs, stderr=subprocess.DEVNULL
    )
    os.close(theirs)
    output = b""
    try:
        while chunk := os.read(ours, 1 << 16):
            output += chunk
    except OSError:  # a pty signals EOF with EIO
        pass
    os.close(ours)
    assert process.wait() == 0
    return output.decode()


@pytest.mark.parametrize(
    ("columns", "line"),
    [
        (80, r"3 of 5 s, \d+ operations, \d+% served, .* ms, leader n0 \(term 1\)"),
        (20, r"3 of 5 s, \d+ opera.*"),
    ],
)
def test_the_progress_is_one_line_that_fits_the_terminal(columns: int, line: str) -> None:
    out = on_a_terminal(columns, *SHORT)
    shown = re.findall(r"\r\x1b\[K(\d of 5 s[^\r\n\x1b]*)", out)
    assert any(re.fullmatch(line, text) for text in shown), shown
    assert max(map(len, shown)) < columns
    assert " of 5 s" not in out[out.index("Analyzing") :]  # the line is erased after the run


def test_check_shows_progress(tmp_path: Path) -> None:
    path = tmp_path / "long.edn"
    pair = "{:process 0, :type :invoke, :f :write, :value 1}\n{:process 0, :type :ok, :f :write}\n"
    path.write_text(pair * 10_000)
    out = on_a_terminal(200, "check", str(path))
    assert re.search(r"\r\x1b\[Kchecking \S+long\.edn", out)
    assert "\tvalid\t10,000 operations\r\n" in out and out.endswith("\r\x1b[K")


def test_colour_is_used_only_on_terminals_that_allow_it(capsys: pytest.CaptureFixture[str]) -> None:
    assert f"{GREEN}Everything looks good!" in on_a_terminal(80, *SHORT).replace("\r", "")
    assert GREEN not in on_a_terminal(80, *SHORT, NO_COLOR="1")
    assert "\x1b" not in on_a_terminal(80, *SHORT, TERM="dumb")
    Console().print("good", GREEN)
    assert capsys.readouterr().out == "good\n"


def history(*operations: tuple[str, str, int, int]) -> list[Op]:
    """Builds a history from (f, completion type, start in ms, end in ms) tuples."""
    ops: list[Op] = []
    for process, (f, type, *times) in enumerate(operations):
        for kind, time in zip(("invoke", type), times, strict=True):
            ops.append(Op(process, kind, f, [1, 2], time * MILLISECOND, len(ops)))
    return ops


def test_the_progress_counts_operations_and_shows_the_latest_median() -> None:
    ops = history(("read", "ok", 0, 900), ("read", "fail", 0, 1), ("read", "info", 0, 1))
    record = Record(flags.parse(RAFT), Path(), ops)
    progress = Progress(record, Console())
    assert progress.line(SECOND, "") == "1 of 60 s, 3 operations, 33% served, 3.0/s, 900 ms"
    ops += history(("read", "ok", 1900, 1902), ("read", "ok", 1900, 1930), ("read", "ok", 0, 1950))
    progress.states["n0"] = State("leader", 7)
    line = "2 of 60 s, 6 operations, 67% served, 3.0/s, 30 ms, leader n0 (term 7), loss: 0.1"
    assert progress.line(2 * SECOND, "loss: 0.1") == line


def test_the_table_has_a_row_for_each_kind_of_operation() -> None:
    ops = history(
        *[("read", "ok", 0, took) for took in range(1, 101)],
        ("write", "ok", 0, 1500),
        ("write", "fail", 0, 700),
        ("cas", "info", 0, 900),
    )
    mismatch = [Keyword("precondition-failed"), "text"]
    ops.append(Op(999, "invoke", "cas", [1, 2], 0, 998))
    ops.append(Op(999, "fail", "cas", [1, 2], 1, 999, mismatch))
    results = {
        Keyword("stats"): stats(ops),
        Keyword("net"): {Keyword("servers"): {Keyword("msgs-per-op"): 2.5}},
        Keyword("workload"): {Keyword("stable-latencies"): {0.5: 84, 1: 1310}},
    }
    assert summary(Record(None, Path(), ops, results=results)) == [
        "       operations   ok  rejected  unavailable  unknown  median    p95    max",
        "cas             2    0         1            0        1       -      -      -",
        "read          100  100         0            0        0      50     95    100",
        "write           2    1         0            1        0   1,500  1,500  1,500",
        "all           104  101         1            1        1      51     96  1,500",
        "98.1% of operations were served. Latencies are in ms and cover only ok operations.\n"
        "Rejected operations (missing key or cas mismatch) count as served.",
        "Servers exchanged 2.50 messages per operation. Stable latency: median 84 ms, maximum "
        "1,310 ms.",
    ]
