"""The workbench's commands, which `./maelstrom` calls."""

from __future__ import annotations

import contextlib
import gc
import io
import os
import sys
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from workbench.cli import check, command_line, report, serve
from workbench.cli.arguments import CRASH_STATUS
from workbench.cli.flags import for_test_number
from workbench.clock import Interrupted, interruptible
from workbench.explain import explain
from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.options import Options
from workbench.model.record import Record
from workbench.model.verdict import VERDICT_WORDS
from workbench.report import html
from workbench.report.console import GREEN, RED, YELLOW, Console, Progress
from workbench.report.diagnostics import headline, render
from workbench.report.drawing import file_text
from workbench.report.summary import conclusion, results_map, safety_warnings
from workbench.run.runner import run_test
from workbench.search import Search
from workbench.search.trial import Counterexample
from workbench.store import folder as store
from workbench.store.record import write_results, write_run

MAX_QUIET_REASON_CHARS = 500
LAST_LINES = {
    True: (0, GREEN, "Everything looks good! ヽ(‘ー`)ノ"),  # noqa: RUF001 (Maelstrom's own)
    False: (1, RED, "Analysis invalid! (ﾉಥ益ಥ）ﾉ ┻━┻"),  # noqa: RUF001
    None: (2, YELLOW, "Errors occurred during analysis, but no anomalies found. ಠ~ಠ"),
}


def test(argv: list[str]) -> int:
    """Runs --test-count tests, up to the first that is not valid; returns the exit status."""
    options = command_line.parse(argv)
    status = 0
    for number in range(options.test_count):
        if status := run(for_test_number(options, number)):
            break
    return status


def run(options: Options) -> int:
    """Runs one test, prints and writes its results; returns the exit status."""
    console = Console(is_quiet=options.quiet)
    record = Record(options, store.make(options.workload))
    nodes = "1 node" if options.node_count == 1 else f"{options.node_count} nodes"
    console.info("workbench", f"{options.bin} with {nodes}, --seed {options.seed}")
    for note in options.notes:
        console.info("workbench", note)
    search = Search(record, console)
    search.before()
    try:
        verdict = run_test(
            record, Progress(record, console), None if options.simulate else search.beside
        )
    except (AttributeError, TypeError, ValueError):
        if options.operations:
            return fail(f"--operations has a value that {options.workload} cannot judge")
        raise
    disk_error = save(record, verdict.files)
    findings = explain(record)

    console.print(f"{edn.pretty(results_map(record))}\n", is_shown=options.verbose)
    for text in conclusion(record, findings):
        console.print(text)
    small_run = search.after()
    status = print_ending(console, record, findings, small_run)
    if options.quiet:
        Console().print(one_line_verdict(record, findings, small_run))
    if disk_error:
        raise disk_error
    write_results(record, results_map(record, findings))
    store.write(record.folder / store.LOG_FILE, "".join(console.log))
    if has_page(record):
        html.write_record(record, findings)
    console.close()
    return status


def has_page(record: Record) -> bool:
    """Whether a run gets a report.html."""
    return bool(record.history or not record.valid) and store.wants_report()


def print_ending(
    console: Console, record: Record, findings: Sequence[Finding], small_run: Counterexample | None
) -> int:
    """Prints where the results are, and the last line; returns the exit status."""
    is_valid = record.valid and not (small_run and record.options.strict)
    status, colour, last_line = LAST_LINES[is_valid]
    if abort := record.metadata.abort:
        status, colour = CRASH_STATUS, RED
        last_line = f"The test was aborted: {headline(abort, record)}"
    elif record.metadata.interruption and is_valid is None:
        last_line = "The test was interrupted."
    hint = "; open its report.html in a browser" if has_page(record) else ""
    console.print(f"The results are in {record.folder.relative_to(Path.cwd())}{hint}.\n\n")
    if small_run:
        test = "This test was valid, but a small one" if record.valid else "A small test"
        console.print(f"{test} failed, as shown above.", YELLOW)
    if is_valid and (warnings := safety_warnings(findings)):
        console.print(f"Valid, but with {warnings}: see above.", YELLOW)
    console.print(last_line, colour)
    console.flush()
    return status


def one_line_verdict(
    record: Record, findings: Sequence[Finding], small_run: Counterexample | None
) -> str:
    """Returns the verdict and the first reason for it, in one line."""
    word = VERDICT_WORDS[record.valid]
    if record.valid and small_run:
        word += ", but a small test failed"
    elif record.valid and (warnings := safety_warnings(findings)):
        word += f", with {warnings}"
    problems = [render(finding, record) for finding in findings if finding.severity != "note"]
    reasons = [small_run.description] if small_run else problems
    if (record.valid and not small_run) or not reasons:
        return word
    return f"{word}: {shorten(' '.join(reasons[0].split()), MAX_QUIET_REASON_CHARS)}"


def save(record: Record, files: Mapping[str, Any]) -> OSError | None:
    """Writes a run and its checker's files. It precedes `explain`, so a crash there loses no data.

    Returns any OSError, such as a full disk, for the caller to report after the verdict.
    """
    try:
        write_run(record)
        write_results(record, results_map(record))
        for name, data in files.items():
            store.write(record.folder / name, file_text(data, record))
        if not record.options.trial:
            store.link(record.folder)
    except OSError as error:
        return error
    return None


COMMANDS = {"test": test, "report": report.main, "serve": serve.main, "check": check.main}


def main(argv: Sequence[str]) -> int:
    """Runs a command; returns its exit status, or 255 after an OSError or a bug here."""
    command, *rest = argv
    gc.set_threshold(50_000, 20, 100)  # a run and a history keep most of their objects
    if sys.stdout is None:
        return fail("stdout is closed")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # A character that the terminal cannot encode must not end a run.
        sys.stdout.reconfigure(errors="replace")
    try:
        with interruptible():
            try:
                return COMMANDS[command](rest)
            finally:
                flush()
    except (KeyboardInterrupt, Interrupted):
        return 130
    except OSError as error:
        return fail(": ".join(filter(None, [str(error.filename or ""), error.strerror])))
    except Exception:  # a bug in the workbench says nothing about the nodes
        traceback.print_exc()
        return fail("this is a bug in the workbench, not in the nodes")


def flush() -> None:
    """Flushes stdout. OSError if stdout cannot be written; the unwritten rest is dropped."""
    try:
        sys.stdout.flush()
    except OSError as error:  # else the interpreter would flush again at exit, and complain
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise OSError(error.errno, error.strerror, "stdout") from error


def fail(why: str) -> int:
    """Prints in one line why there is no verdict; returns the exit status."""
    with contextlib.suppress(OSError):
        print(f"maelstrom: {why}", file=sys.stderr)
    return CRASH_STATUS
