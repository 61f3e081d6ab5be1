"""`./maelstrom test`: runs a test, prints its verdict, and saves its results."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from workbench.checkers.overall import add_search_reason
from workbench.cli import flags
from workbench.clock import Interrupted, interruptible
from workbench.explain import explain
from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.options import Options
from workbench.model.record import Record
from workbench.model.verdict import VERDICT_WORDS
from workbench.report import trace
from workbench.report.console import GREEN, RED, YELLOW, Console, Progress
from workbench.report.diagnostics import headline, render
from workbench.report.drawing import file_text
from workbench.report.html import page
from workbench.report.summary import caveats, conclusion, reason_for_verdict, results_map
from workbench.run.runner import run_test
from workbench.search.driver import search
from workbench.store import run_files

# Maelstrom's exit status and last line for each verdict, and the colour that we print it in.
LAST_LINES = {
    True: (0, GREEN, "Everything looks good! ヽ(‘ー`)ノ"),  # noqa: RUF001 (Maelstrom's own)
    False: (1, RED, "Analysis invalid! (ﾉಥ益ಥ）ﾉ ┻━┻"),  # noqa: RUF001
    None: (2, YELLOW, "Errors occurred during analysis, but no anomalies found. ಠ~ಠ"),
}


def main(argv: list[str]) -> int:
    """Runs --test-count tests, stopping at the first that is not valid. Returns the exit status."""
    options = flags.parse(argv)
    signals: list[str] = []  # those that arrive once a test has its verdict
    for index in range(options.test_count):
        if signals:
            raise Interrupted(signals[0])
        if status := _run(nth_test(options, index), signals):
            return status
    return 0


def nth_test(options: Options, index: int) -> Options:
    """Returns the options for one test of a series (0-based): its seed is offset by `index`."""
    if index == 0:
        return options
    seed = options.seed + index
    # The recorded command must reproduce just this test. Appending the flags is enough, because the
    # last occurrence of a flag wins.
    command = flags.add_flags(options.command, "--seed", str(seed), "--test-count", "1")
    return replace(options, seed=seed, command=command)


def _run(options: Options, signals: list[str]) -> int:
    console = Console(is_quiet=options.quiet)
    record = Record(options, run_files.create_folder(options.workload))
    _print_introduction(console, options)
    try:
        verdict = run_test(record, Progress(record, console))
    except (AttributeError, TypeError, ValueError):
        if options.schedule:
            flags.usage_error(f"--operations has a value that is invalid for {options.workload}")
        raise

    # From here on, a signal only ends the search, and cancels any further tests.
    with interruptible(signals.append):
        # Save the run first, so that a crash in `explain` cannot lose the history.
        disk_error = _save(record, verdict.files)
        findings = explain(record)
        _print_conclusion(console, record, findings)

        if reason := search(record, console, signals):
            add_search_reason(record, reason)
            findings.insert(0, reason)
            console.print(render(reason, record))

        status = _print_verdict(console, record, findings)
        if options.quiet:
            Console().print(_one_line_verdict(record, findings))

        if disk_error:
            raise disk_error
        _save_conclusion(console, record, findings)
    console.close()
    return status


def _print_introduction(console: Console, options: Options) -> None:
    nodes = "1 node" if options.node_count == 1 else f"{options.node_count} nodes"
    run = f"{options.bin} with {nodes}, --seed {options.seed}"
    console.info("workbench", f"{run}. This is the workbench, not the real Maelstrom.")
    for note in options.notes:
        console.info("workbench", note)


def _print_conclusion(console: Console, record: Record, findings: Sequence[Finding]) -> None:
    """Prints the summary, the findings, and the trace of a failure."""
    console.print(f"{edn.pretty(results_map(record))}\n", is_shown=record.options.verbose)
    for text in conclusion(record, findings):
        console.print(text)
    if lines := trace.format_failure(record):
        console.print("\n".join(["", *lines, ""]))


def _has_report(record: Record) -> bool:
    has_something_to_show = bool(record.history) or not record.valid
    return has_something_to_show and run_files.wants_report()


def _print_verdict(console: Console, record: Record, findings: Sequence[Finding]) -> int:
    """Prints the location of the results and Maelstrom's last line. Returns the exit status."""
    status, colour, last_line = LAST_LINES[record.valid]
    if abort := record.metadata.abort:
        status, colour = flags.CRASH_STATUS, RED
        last_line = f"The test was aborted: {headline(abort, record)}"
    elif record.valid is None and (record.metadata.interruption or record.metadata.search_reason):
        last_line = "The test was interrupted."

    hint = "; open its report.html in a browser" if _has_report(record) else ""
    console.print(f"The results are in {record.folder.relative_to(Path.cwd())}{hint}.\n\n")
    if record.valid and (text := caveats(record, findings)):
        console.print(f"Valid, but with {text}: see above.", YELLOW)
    elif (record.folder / run_files.COUNTEREXAMPLE_FOLDER).exists():
        console.print("See the counterexample above.", YELLOW)
    console.print(last_line, colour)
    console.flush()
    return status


def _one_line_verdict(record: Record, findings: Sequence[Finding]) -> str:
    """Returns the output for --quiet: the verdict and the reason for it."""
    verdict = VERDICT_WORDS[record.valid]
    if record.valid:
        text = caveats(record, findings)
        return f"{verdict}, with {text}" if text else verdict
    if reason := reason_for_verdict(record, findings):
        first_line = render(reason, record, label=False).partition("\n")[0]
        return f"{verdict}: {shorten(first_line)}"
    return verdict


def _save(record: Record, files: Mapping[str, Any]) -> OSError | None:
    """Saves the run's record and the files that the checker produced.

    If a write fails, for example on a full disk, the OSError is returned instead of raised, so that
    the verdict is still shown.
    """
    try:
        run_files.write_run(record)
        run_files.write_results(record, results_map(record))
        for name, data in files.items():
            run_files.write(record.folder / name, file_text(data, record))
        if not record.options.trial:
            run_files.link_latest(record.folder)
    except OSError as error:
        return error
    return None


def _save_conclusion(console: Console, record: Record, findings: list[Finding]) -> None:
    """Updates the run's files with the findings and the console output, and writes any report."""
    if record.options.search and run_files.wants_report():
        run_files.write_metadata(record)
    run_files.write_results(record, results_map(record, findings))
    run_files.write_log(record, "".join(console.log))
    if _has_report(record):
        page.write_record(record, findings)
