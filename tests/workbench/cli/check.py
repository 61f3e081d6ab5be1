"""`./maelstrom check`: checks histories recorded by the workbench or by another tool."""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from workbench.checkers.elle.consistency_models import model_name
from workbench.cli.flags import LENIENT_HELP, Parser, comma_list, consistency_models, count
from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, client_events, operations
from workbench.model.options import (
    CAS_MISMATCH,
    CAS_NO_EFFECT,
    DEFAULT_BUDGET,
    DEFAULT_WORKLOAD,
    Settings,
)
from workbench.model.record import Record
from workbench.model.verdict import (
    UNKNOWN,
    VALID,
    VERDICT_WORDS,
    Results,
    Verdict,
    combine_validity,
    get_in,
    invalid_parts,
    reason,
)
from workbench.report.console import Console
from workbench.report.diagnostics import render
from workbench.store import run_files
from workbench.store.history import Recording, histories
from workbench.workloads import WORKLOADS, check_history, matching_workloads

DESCRIPTION = """\
Checks recorded histories. Each PATH is a run's folder or a file, optionally gzipped:

  - EDN or JSON: one event per line, one vector of events, or one history per line
  - columns, as in history.txt
  - a Jepsen log

List events in the order in which they happened. :ok means that the operation took
effect, :fail that it did not, and :info that its outcome is unknown. For example,
this history is invalid:

    {:process 0, :type :invoke, :f :write, :value 1}
    {:process 0, :type :ok, :f :write, :value 1}
    {:process 1, :type :invoke, :f :read, :value nil}
    {:process 1, :type :ok, :f :read, :value 2}

The workload is taken from the run's folder or inferred from the operations; see
`./maelstrom test -w WORKLOAD --help` for each workload's operations. With several
registers or sets, use [key value] as the value, or give each operation a :key. Mark
a counter's final reads with `:final? true`.
"""
EPILOG = """\
Prints the path, verdict and reason for each history, separated by tabs. The exit status
is 1 if any history is invalid, otherwise 2 if any is unknown, and 0 if all are valid.

With --json, each line is an object with these fields:

  path, line     the history's location; line is null if the file has only one history
  valid          true, false or "unknown"
  anomalies      sorted names: nonlinearizable (lin-kv), errors (echo, counters),
                 duplicated (unique-ids), lost (broadcast, g-set), Jepsen's error types
                 (kafka), or Elle's anomaly types (transactions)
  why, warnings  lists of messages
"""
EXIT_STATUS = {True: 0, False: 1, None: 2}


@dataclass(frozen=True)
class CheckResult:
    """The result of checking one history."""

    # The history's line number in a file with one history per line; otherwise None.
    line: int | None
    verdict: Verdict
    history: list[Op] = field(default_factory=list)
    notes: Sequence[str] = ()  # caveats about the verdict

    def to_text(self, path: Path) -> str:
        """Formats the result as a tab-separated line, followed by indented details."""
        if self.verdict.valid:
            size = len(operations(self.history))
            headline = "1 operation" if size == 1 else f"{size:,} operations"
        else:
            headline = "\n".join(self._render(self.verdict.reasons))
        summary = "; ".join([headline, *self.notes])
        text = "\n".join([summary, *self._render(self.verdict.warnings)])
        indented = "\n    ".join(line.strip() for line in text.splitlines())

        location = f"{path}:{self.line}" if self.line else str(path)
        return "\t".join([location, VERDICT_WORDS[self.verdict.valid], indented])

    def to_json(self, path: Path) -> str:
        valid = self.verdict.valid
        return json.dumps(
            {
                "path": str(path),
                "line": self.line,
                "valid": UNKNOWN.name if valid is None else valid,
                "anomalies": self.verdict.anomalies,
                "why": [*self._render(self.verdict.reasons), *self.notes],
                "warnings": self._render(self.verdict.warnings, label=False),
            },
            ensure_ascii=False,
        )

    def _render(self, findings: Sequence[Finding], label: bool = True) -> list[str]:
        record = Record(None, Path(), self.history)
        return [render(finding, record, label) for finding in findings]


def main(argv: list[str]) -> int:
    """Prints the result for each history. Returns the exit status for the worst verdict."""
    args = _parser().parse_args(argv)
    overrides = {
        name: value
        for name, value in vars(args).items()
        if hasattr(Settings, name) and value not in (None, ())
    }

    console = Console()
    verdicts = []
    for path in args.paths:
        console.working(f"checking {path}")
        for result in check_path(run_files.resolve_latest(path), args.workload, **overrides):
            verdicts.append(result.verdict.valid)
            console.print(result.to_json(path) if args.json else result.to_text(path))
            console.flush()
    console.working("")
    console.close()
    return EXIT_STATUS[combine_validity(verdicts)]


def check_path(path: Path, workload: str = "", **overrides: Any) -> Iterator[CheckResult]:
    """Checks each history in a file or a run's folder. A malformed history gets an unknown verdict.

    `overrides` are fields of `Settings`. For a folder, the run's own workload takes precedence over
    `workload`, and the verdict also reflects the other checks in the run's results.edn, such as
    availability.
    """
    try:
        recordings = histories(path)
    except HistoryError as error:
        yield CheckResult(None, _uncheckable(str(error)))
        return

    is_folder = path.is_dir()
    folder = path if is_folder else path.parent
    recorded = run_files.recorded_workload(folder, WORKLOADS)
    if recorded and (is_folder or not workload):
        workload = recorded

    results = _read_results(folder)
    interruption = get_in(results, "cut-short")
    stopped_early = bool(interruption) and not get_in(interruption, "history-complete?")

    for recording in recordings:
        try:
            settings = replace(_recorded_settings(recording), **overrides)
            result = _check(recording, workload, settings, stopped_early)
        except HistoryError as error:
            result = CheckResult(recording.line, _uncheckable(str(error)))
        if is_folder and result.verdict.valid is not False:
            result = _with_run_results(result, results)
        yield result


def _recorded_settings(recording: Recording) -> Settings:
    """Returns the settings implied by a history's format and by the command that produced it."""
    folder = recording.path.parent
    models = run_files.recorded_option(folder, "--consistency-models")
    return Settings(
        consistency_models=consistency_models(models) if models else Settings.consistency_models,
        lenient="--lenient" in run_files.recorded_command(folder).split(),
        # In Jepsen's old etcd tests, recognizable by their undated logs, a failed cas always means
        # that the register held another value. In other histories it means only that the cas had no
        # effect (knossos.history/complete).
        failed_cas=CAS_MISMATCH if recording.is_undated_log else CAS_NO_EFFECT,
    )


def _check(
    recording: Recording, workload: str, settings: Settings, stopped_early: bool
) -> CheckResult:
    ops = recording.ops()
    workload = workload or _infer_workload(ops)
    if workload not in WORKLOADS:
        raise HistoryError(f"unsupported workload {workload}")
    operations(ops)  # raises HistoryError unless invocations and completions match up
    verdict = check_history(workload, ops, settings, stopped_early)
    if verdict.valid and recording.is_truncated:
        verdict = _uncheckable("its last event is truncated")
    return CheckResult(recording.line, verdict, ops)


def _infer_workload(ops: list[Op]) -> str:
    """Infers the workload from a history's operations.

    Raises HistoryError if no workload matches, or if the match is ambiguous.
    """
    names = matching_workloads(ops)
    if DEFAULT_WORKLOAD in names:
        return DEFAULT_WORKLOAD
    if not names:
        kinds = ", ".join(dict.fromkeys(op.f for op in client_events(ops)))
        raise HistoryError(f"no workload matches its operations: {kinds}")
    if len(names) > 1:
        raise HistoryError(f"its workload is ambiguous; pass -w {' or '.join(names)}")
    return names[0]


def _uncheckable(error: str) -> Verdict:
    return Verdict(None, {}, [reason("uncheckable-history", error=error)])


def _read_results(folder: Path) -> Results | None:
    try:
        return run_files.read_results(folder)
    except (OSError, ValueError):
        return None


def _with_run_results(result: CheckResult, results: Results | None) -> CheckResult:
    """Adds the verdicts of the other checks in results.edn, such as availability, to `result`."""
    if results is None:
        return replace(
            result, notes=["results.edn cannot be read, so only the history was checked"]
        )
    parts = {
        key: part
        for key, part in results.items()
        if isinstance(part, dict) and key != Keyword("workload")
    }
    valid = combine_validity(part.get(VALID, True) for part in parts.values())
    if valid:
        return result
    findings = [*result.verdict.findings, *invalid_parts(parts)]
    return replace(result, verdict=Verdict(valid, {}, findings))


def _parser() -> Parser:
    parser = Parser(
        prog="maelstrom check",
        description=DESCRIPTION,
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("paths", type=Path, nargs="+", metavar="PATH", help="a history file or a run's folder")
    add(
        "-w",
        "--workload",
        choices=WORKLOADS,
        default="",
        metavar="WORKLOAD",
        help="the workload to check a file against; required if its operations match several, "
        "none of them lin-kv",
    )
    add("--json", action="store_true", help="print one line of JSON per history")
    add(
        "--initial",
        dest="initial_value",
        type=_edn_value,
        metavar="EDN",
        help="in lin-kv, the value of each register before its first write (default: nil)",
    )
    add(
        "--failed-cas",
        choices=(CAS_NO_EFFECT, CAS_MISMATCH),
        help="in lin-kv, how to interpret a cas that failed without an error: 'mismatch' means "
        "that the register held another value, and 'nothing' draws no conclusion (default: "
        "mismatch for old Jepsen logs without timestamps, otherwise nothing)",
    )
    add("--lenient", action="store_true", default=None, help=LENIENT_HELP)
    add(
        "--budget",
        type=count,
        default=DEFAULT_BUDGET,
        metavar="N",
        help="in lin-kv, the maximum number of states to explore per key (default: %(default)s)",
    )
    add(
        "--consistency-models",
        type=_model_list,
        metavar="MODEL[,MODEL]",
        help="consistency models that transactions must satisfy (default: those that the run "
        f"used, otherwise {Settings.consistency_models[0]})",
    )
    return parser


def _edn_value(text: str) -> Any:
    try:
        return edn.loads(text)
    except edn.EDNError as error:
        raise argparse.ArgumentTypeError(f"must be EDN, like 0 or nil: {error.problem}") from None


def _model_list(text: str) -> tuple[str, ...]:
    names = comma_list(text)
    try:
        for name in names:
            model_name(name)  # raises HistoryError for an unknown model
    except HistoryError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return names
