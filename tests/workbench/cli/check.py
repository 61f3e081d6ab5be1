"""`./maelstrom check PATH...`: judges recorded histories, each by the checker of its workload.

A path is the folder of a run, or a file: EDN (one map of an event a line, one vector of such maps,
or one vector a line, each a history), JSON of the same forms, columns as in history.txt, or a log
of Jepsen's. Gzipped files are unpacked. A run's folder or the operations tell the workload.

Operations are those of the workloads: `./maelstrom test -w lin-kv --help` and so on. If there
are several registers or sets, the value is [key value], or each operation has a field `key`.
The final reads of a counter have the field `:final? true`. For example, this is invalid:

    {:process 0, :type :invoke, :f :write, :value 1}
    {:process 0, :type :ok, :f :write, :value 1}
    {:process 1, :type :invoke, :f :read, :value nil}
    {:process 1, :type :ok, :f :read, :value 2}

`:ok` means that the operation happened, `:fail` that it did not, `:info` that nobody knows.
"""

from __future__ import annotations

import argparse
import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import pairwise
from pathlib import Path
from typing import Any

from workbench.checkers.elle.consistency_models import model_name
from workbench.checkers.linearizable import Assumptions, first_values
from workbench.cli.arguments import Parser, count, models
from workbench.cli.flags import LENIENT_HELP
from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, by_key, clients, operations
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
    Verdict,
    get,
    invalid_parts,
    merge,
    reason,
)
from workbench.report.console import Console
from workbench.report.diagnostics import render
from workbench.store import folder as store
from workbench.store.history import Recording, histories
from workbench.workloads import WORKLOADS, check_history, matching_workloads

MAX_INITIAL_VALUES_TRIED = 5  # as the first value of a register, for an invalid history
RECHECK_BUDGET = 100_000  # configurations for each further check; most valid histories need fewer
FAILED_CAS_MEANINGS = {  # by value of --failed-cas
    CAS_NO_EFFECT: "a cas that failed without an error says only that it had no effect",
    CAS_MISMATCH: "a cas that failed without an error found another value",
}
EPILOG = """\
For each history a line is printed: path (with :LINE in a file of several histories), verdict,
reason. With --json the line is an object: path, line (null for a file of one history), valid (true,
false or "unknown"), anomalies (sorted names), why and warnings (messages). The anomalies are
nonlinearizable (lin-kv), errors (echo and the counters), duplicated (unique-ids), lost (broadcast
and g-set), the error types that make a history invalid (kafka), and the anomaly types of Elle
(transactions). Exit status: 0 all are valid, 1 one is invalid, 2 one is unknown.
"""


@dataclass(frozen=True)
class CheckOptions:
    """The options of `check`. Each has a default that depends on the history."""

    workload: str = ""  # "" for the one that the folder names, or else DEFAULT_WORKLOAD
    failed_cas: str = ""  # "" for the meaning that is usual in the history's form
    initial: Any = None  # a register's first value; None for an absent key
    budget: int = DEFAULT_BUDGET  # configurations for each key of lin-kv
    models: tuple[str, ...] = ()  # consistency models; () for those of the run's command
    lenient: bool = False

    def settings(self, recording: Recording) -> Settings:
        """Returns the settings for a history. A run's command names its consistency models.

        The clients behind Jepsen's undated logs of etcd fail a cas only for a mismatch. In other
        histories any cas that had no effect may have failed, as Knossos assumes
        (knossos.history/complete).
        """
        usual_meaning = CAS_MISMATCH if recording.is_undated_log else CAS_NO_EFFECT
        models_text = store.option(recording.path.parent, "--consistency-models")
        recorded_models = models(models_text) if models_text else Settings.consistency_models
        return Settings(
            consistency_models=self.models or recorded_models,
            budget=self.budget,
            lenient=self.lenient or "--lenient" in store.command(recording.path.parent).split(),
            initial_value=self.initial,
            failed_cas=self.failed_cas or usual_meaning,
        )


@dataclass(frozen=True)
class Judgement:
    """The verdict on a history of a path."""

    line: int | None  # the history's line in its file, from 1; None for a file of one history
    verdict: Verdict
    summary: str = ""  # the size of a judged history
    notes: Sequence[str] = field(default_factory=list)  # conditions of the verdict
    history: list[Op] = field(default_factory=list)

    def _texts(self, findings: Sequence[Finding], label: bool = True) -> list[str]:
        no_options: Any = None
        record = Record(no_options, Path(), self.history)
        return [render(finding, record, label) for finding in findings]

    def to_text(self, path: Path) -> str:
        """Returns a line with the reason and the notes. Further lines and warnings are indented."""
        name = f"{path}:{self.line}" if self.line else str(path)
        reasons = self._texts(self.verdict.reasons)
        headline = self.summary if self.verdict.valid else "\n".join(reasons)
        text = "\n".join(["; ".join([headline, *self.notes]), *self._texts(self.verdict.warnings)])
        indented_text = "\n    ".join(line.strip() for line in text.splitlines())
        return "\t".join([name, VERDICT_WORDS[self.verdict.valid], indented_text])

    def to_json(self, path: Path) -> str:
        """Returns the line of --json."""
        valid = self.verdict.valid
        return json.dumps(
            {
                "path": str(path),
                "line": self.line,
                "valid": UNKNOWN.name if valid is None else valid,
                "anomalies": self.verdict.anomalies,
                "why": [*self._texts(self.verdict.reasons), *self.notes],
                "warnings": self._texts(self.verdict.warnings, label=False),
            },
            ensure_ascii=False,
        )


def judge_path(path: Path, options: CheckOptions = CheckOptions()) -> Iterator[Judgement]:
    """Yields the verdict on each history of a path.

    The folder of a run names its workload. The history of a folder that does not, or of a file, is
    one of `options.workload`, or else of the workload that has its operations. For the folder of a
    run, the other results in its results.edn count too.
    """
    folder = path if path.is_dir() else path.parent
    run_workload = store.workload(folder, WORKLOADS)
    name = options.workload or run_workload
    if path.is_dir() and run_workload:
        name = run_workload
    try:
        recordings = histories(path)
    except HistoryError as error:
        yield Judgement(None, _uncheckable(str(error)))
        return
    results = _results(folder)
    interruption = get(results, "cut-short")
    cut_short = bool(interruption) and not get(interruption, "history-complete?")
    for recording in recordings:
        try:
            judgement = _judgement(recording, name, options.settings(recording), cut_short)
        except HistoryError as error:
            judgement = Judgement(recording.line, _uncheckable(str(error)))
        if path.is_dir() and judgement.verdict.valid is not False:
            judgement = _with_results(results, judgement)
        yield judgement


def _judgement(recording: Recording, name: str, settings: Settings, cut_short: bool) -> Judgement:
    ops = recording.ops()
    if not name and DEFAULT_WORKLOAD not in (names := matching_workloads(ops)):
        if not names:
            known_kinds = [op.f for op in clients(ops) if matching_workloads([op])]
            unknown_kinds = {op.f: None for op in clients(ops) if op.f not in known_kinds}
            if unknown_kinds:
                raise HistoryError(f"no workload has the operation {' or '.join(unknown_kinds)}")
            kinds = ", ".join(dict.fromkeys(known_kinds))
            raise HistoryError(f"no workload has all these operations: {kinds}")
        if len(names) != 1:
            raise HistoryError(f"name its workload: -w {' or '.join(names)}")
        (name,) = names
    name = name or DEFAULT_WORKLOAD
    if name not in WORKLOADS:
        raise HistoryError(f"there is no checker for the workload {name}")
    count = len(operations(clients(ops)))
    summary = "1 operation" if count == 1 else f"{count:,} operations"
    verdict = check_history(name, ops, settings, cut_short)
    notes = [
        *_assumption_notes(name, ops, settings, verdict.valid),
        *_time_order_notes(name, ops, settings, verdict.valid),
    ]
    if verdict.valid and recording.is_cut_off:
        verdict = _uncheckable("its last event is truncated")
    return Judgement(recording.line, verdict, summary, notes, ops)


def _uncheckable(error: str) -> Verdict:
    return Verdict(None, {}, [reason("uncheckable-history", error=error)])


def _time_order_notes(
    name: str, ops: list[Op], settings: Settings, valid: bool | None
) -> Iterator[str]:
    """Yields a note on a step back in time, if sorting by time would change the verdict.

    The order of a Jepsen history is right even where the times of two threads contradict it.
    """
    steps_back = [op.index for before, op in pairwise(ops) if op.time < before.time]
    if valid is None or not steps_back:
        return
    by_time = [replace(op, index=n) for n, op in enumerate(sorted(ops, key=lambda op: op.time))]
    quick_settings = replace(settings, budget=min(RECHECK_BUDGET, settings.budget))
    with suppress(HistoryError):  # a completion may come before its invocation
        if check_history(name, by_time, quick_settings).valid is (not valid):
            index, verdict = steps_back[0], VERDICT_WORDS[not valid]
            yield f"the time goes back at event {index}: {verdict} if the events are sorted by time"


def _assumption_notes(
    name: str, ops: list[Op], settings: Settings, valid: bool | None
) -> Iterator[str]:
    """Yields the other assumptions on registers that would change the verdict, as options."""
    if valid is None or not WORKLOADS[name].is_linearizable:
        return
    assumptions = Assumptions(settings.initial_value, settings.failed_cas)

    def verdict(alternative: Assumptions, budget: int) -> bool | None:
        variant = replace(
            settings,
            initial_value=alternative.initial,
            failed_cas=alternative.failed_cas,
            budget=min(budget, settings.budget),
        )
        return check_history(name, ops, variant).valid

    if any((op.type, op.f, op.error) == ("fail", "cas", None) for op in ops):
        meaning = CAS_NO_EFFECT if assumptions.failed_cas == CAS_MISMATCH else CAS_MISMATCH
        if verdict(replace(assumptions, failed_cas=meaning), settings.budget) is (not valid):
            condition = FAILED_CAS_MEANINGS[meaning]
            yield f"{VERDICT_WORDS[not valid]} if {condition}: --failed-cas {meaning}"
    if not valid and assumptions.initial is None:
        for value in first_values(ops)[:MAX_INITIAL_VALUES_TRIED]:
            if verdict(replace(assumptions, initial=value), RECHECK_BUDGET):
                text = edn.dumps(value)
                register = "the register" if None in by_key(ops) else "each key"
                option = f"--initial {shlex.quote(text)}"
                yield f"valid if {register} starts with {text}: {option}"
                return


def _results(folder: Path) -> Any:
    """Returns the results of a run; None if they cannot be read."""
    try:
        return edn.loads((folder / "results.edn").read_text("utf-8"))
    except (OSError, ValueError):
        return None


def _with_results(results: Any, judgement: Judgement) -> Judgement:
    """Adds the verdicts of results.edn's other parts, which judge facts outside the history."""
    if not isinstance(results, dict):
        note = "results.edn cannot be read, so only the history was checked"
        return replace(judgement, notes=[*judgement.notes, note])
    parts = {
        key: part
        for key, part in results.items()
        if isinstance(part, dict) and key != Keyword("workload")
    }
    valid = merge(part.get(VALID, True) for part in parts.values())
    if valid is True:
        return judgement
    findings = [*judgement.verdict.findings, *invalid_parts(parts)]
    return replace(judgement, verdict=Verdict(valid, {}, findings), notes=[])


def _edn(text: str) -> Any:
    try:
        return edn.loads(text)
    except edn.EDNError as error:
        raise argparse.ArgumentTypeError(f"must be EDN, like 0 or nil: {error.problem}") from None


def _models(text: str) -> tuple[str, ...]:
    """Splits the names of consistency models at commas."""
    names = tuple(filter(None, map(str.strip, text.split(","))))
    try:
        for name in names:
            model_name(name)
    except HistoryError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return names


def main(argv: list[str]) -> int:
    """Prints a line for each history. Further lines of a reason are indented.

    Returns the exit status: 0 (all valid), 1 (one is invalid) or 2 (one is unknown).
    """
    parser = Parser(
        prog="maelstrom check",
        description=__doc__,
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("path", type=Path, nargs="+", help="a history, or the folder of a run")
    add(
        "-w",
        "--workload",
        choices=WORKLOADS,
        default="",
        help="workload of histories whose folder does not name one; needed if several have these "
        "operations",
    )
    add("--json", action="store_true", help="print a line of JSON for each history")
    add(
        "--initial",
        type=_edn,
        metavar="EDN",
        help="value of the registers of lin-kv before their first write (default: nil)",
    )
    add(
        "--failed-cas",
        choices=FAILED_CAS_MEANINGS,
        default="",
        help="meaning of a cas of lin-kv that failed without an error: it had no effect (nothing), "
        "and also found another value (mismatch); default: mismatch in the undated logs of "
        "Jepsen's old console, otherwise nothing",
    )
    add("--lenient", action="store_true", help=LENIENT_HELP)
    add(
        "--budget",
        type=count,
        default=DEFAULT_BUDGET,
        help="maximum configurations that the search visits for each key of lin-kv "
        "(default: %(default)s)",
    )
    add(
        "--consistency-models",
        type=_models,
        default=(),
        metavar="MODEL[,MODEL]",
        help="consistency models that transactions must satisfy (default: those of the run's "
        f"command, or else {Settings.consistency_models[0]})",
    )
    args = parser.parse_args(argv)
    options = CheckOptions(
        args.workload,
        args.failed_cas,
        args.initial,
        args.budget,
        args.consistency_models,
        args.lenient,
    )
    console = Console()
    verdicts = set()
    for path in args.path:
        console.working(f"judging {path}")
        for judgement in judge_path(store.find(path), options):
            verdicts.add(judgement.verdict.valid)
            console.print(judgement.to_json(path) if args.json else judgement.to_text(path))
            console.flush()
    console.working("")
    console.close()
    if False in verdicts:
        return 1
    return 2 if None in verdicts else 0
