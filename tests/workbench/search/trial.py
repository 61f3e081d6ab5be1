"""Runs a single trial, classifies its failure, and keeps the run as a counterexample."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Literal, NamedTuple

from workbench.checkers.elle.checker import EMPTY_GRAPH
from workbench.clock import SECOND, Stop, cpu_wait
from workbench.explain.node_bugs import errors_in_logs
from workbench.model import schedule
from workbench.model.finding import Code
from workbench.model.history import client_events
from workbench.model.journal import Journal
from workbench.model.options import DEFAULTS, Options, to_argv
from workbench.model.protocol import Message
from workbench.model.record import Record
from workbench.model.schedule import ScheduledOp
from workbench.report import witness
from workbench.report.diagnostics import render
from workbench.report.summary import describe_failure, results_map
from workbench.report.trace import Line, build_trace
from workbench.run.runner import run_test
from workbench.store.run_files import write_results, write_run
from workbench.workloads import workload_of

# Classifying failures

INVALID = "invalid-history"
NODE_ABORTS: set[Code] = {"malformed-reply", "node-exited", "setup-timeout"}
ERROR_NAME = re.compile(r"\w+(?:Error|Exception)\b|panic: [\w ]+")


class Failure(NamedTuple):
    """A class of failures. The search uses it to decide whether two runs show the same bug."""

    kind: str  # INVALID, or the code of the finding that stopped the run
    symptoms: Collection[str] = ()  # the checker's anomalies, or the errors that a node printed

    def matches(self, other: Failure) -> bool:
        """Whether the failures have the same kind and, if `other` has symptoms, share one."""
        shares_symptom = any(symptom in other.symptoms for symptom in self.symptoms)
        return self.kind == other.kind and (shares_symptom or not other.symptoms)


def failure_of(record: Record) -> Failure | None:
    """Classifies a run. Returns None unless it demonstrates a bug in the nodes.

    Low availability does not count: correct nodes may reject every operation of a short run.
    """
    if violation := record.metadata.violation:
        # The program may hard-code the id of a node that the trial's smaller cluster lacks.
        if record.options.trial and violation.code == "unknown-destination":
            return None
        if violation.code == "stopped-serving":
            return None
        return Failure(violation.code)

    if abort := record.metadata.abort:
        if abort.code not in NODE_ABORTS:
            return None
        text = abort.details.get("error") or abort.details.get("output", "")
        return Failure(abort.code, symptoms=ERROR_NAME.findall(text))

    if record.validity("workload") is not False:
        return None
    # It is normal that no transaction depends on another in a short run, or under faults.
    if record.anomalies == [EMPTY_GRAPH]:
        return None
    return Failure(INVALID, symptoms=set(record.anomalies) - {EMPTY_GRAPH})


def strict_failure_of(record: Record) -> Failure | None:
    """Like `failure_of`, but also counts an outage, any abort, an unknown verdict, and a traceback.

    These outcomes do not prove that the nodes are incorrect, but a soak test treats them as errors.
    """
    if failure := failure_of(record):
        return failure
    if finding := record.metadata.violation or record.metadata.abort:
        return Failure(finding.code)
    has_ok = any(op.type == "ok" for op in client_events(record.history))
    if record.valid is None and has_ok and record.anomalies != [EMPTY_GRAPH]:
        return Failure("unknown-verdict")
    return Failure("traceback") if any(errors_in_logs(record.folder)) else None


def describe(record: Record) -> str:
    """Returns the reason why a run failed, followed by any errors in the nodes' logs."""
    errors = errors_in_logs(record.folder, record.metadata.abort)
    texts = [describe_failure(record), *(render(error, record) for error in errors)]
    return "\n".join(filter(None, texts))


# Running trials

MAX_MESSAGES = 10_000
MAX_CPU_WAIT_SECONDS = 0.5
MIN_SECONDS = 0.1  # real nodes cannot reproduce timing that is finer than this
# The final reads can show these anomalies merely because the nodes had too little time to recover.
RECOVERY_ANOMALIES = {"errors", "lost", "lost-write", "unseen"}
# Correct nodes can fail in these ways if they get too little CPU time.
MISSED_DEADLINES: set[Code] = {
    "commit-stalled",
    "elections-failed",
    "late-reply",
    "missing-heartbeats",
    "no-election",
    "setup-timeout",
}
# These options have no effect with --operations, so they are reset to shorten the command.
GENERATOR_OPTIONS = "rate", "key_count", "max_txn_length", "max_writes_per_key"


class Counterexample(NamedTuple):
    """A trial that failed."""

    options: Options
    folder: Path
    failure: Failure
    description: str
    trace: list[Line]
    ops: list[ScheduledOp]  # the operations started before the failure, excluding final reads
    witness: list[ScheduledOp]  # the subset of `ops` that the checker cites
    replay: Options  # a trial that runs exactly `ops`, and stops after the failure
    depends_on_recovery: bool  # whether a longer recovery period could make the trial pass
    reproductions: int | None = None  # how many reruns failed the same way; None if not rerun

    @property
    def size(self) -> tuple[float, ...]:
        """A sort key that measures how much the user has to read."""
        chars = sum(len(line.text) for line in self.trace)
        length = len(self.trace) + len(self.ops)
        return length, len(to_argv(self.options)), self.options.time_limit, chars


# A trial is discarded if it shows neither that the nodes passed nor that they have a bug.
Outcome = Counterexample | Literal["passed", "discarded"]


class TooManyMessages(Stop):
    """The trial is too large to be a useful counterexample."""


class LimitedJournal(Journal):
    """A journal that stops the run after MAX_MESSAGES."""

    def log(self, event: str, message: Message, time: int) -> None:
        if message["id"] >= MAX_MESSAGES:
            raise TooManyMessages
        super().log(event, message, time)


def run_trial(options: Options, folder: Path) -> Outcome:
    """Runs a trial in the new directory `folder`, which is kept only for a counterexample."""
    folder.mkdir()
    record = Record(options, folder, journal=LimitedJournal())
    wait_before = cpu_wait()
    outcome: Outcome = "discarded"
    with suppress(TooManyMessages):
        with _working_directory(folder):
            run_test(record)
        wait = 0 if options.simulate else cpu_wait() - wait_before

        # The original test's nodes did start. These may have found their port taken by a trial.
        did_not_start = record.metadata.abort and not record.steps
        failure = None if did_not_start else failure_of(record)
        if failure and not _could_be_starvation(record, failure, wait):
            write_run(record)
            write_results(record, results_map(record))
            return _counterexample(record, failure)
        if not (failure or record.metadata.early_end):
            outcome = "passed"

    shutil.rmtree(folder, ignore_errors=True)
    return outcome


def _could_be_starvation(record: Record, failure: Failure, wait: float) -> bool:
    """Whether correct nodes could fail like this, in a trial that waited so long for a CPU."""
    if _depends_on_recovery(record, failure):
        return wait >= record.options.recovery / 2
    return failure.kind in MISSED_DEADLINES and wait >= MAX_CPU_WAIT_SECONDS


def _depends_on_recovery(record: Record, failure: Failure) -> bool:
    if failure.kind != INVALID:
        return failure.kind == "late-element"
    has_final_reads = bool(workload_of(record.options).final_operation)
    return has_final_reads and RECOVERY_ANOMALIES.issuperset(failure.symptoms)


@contextmanager
def _working_directory(folder: Path) -> Iterator[None]:
    """Redirects relative paths and temporary files, so that concurrent trials stay isolated."""
    previous = Path.cwd()
    os.chdir(folder)
    tempfile.tempdir = str(folder)
    try:
        yield
    finally:
        os.chdir(previous)
        tempfile.tempdir = None


def _counterexample(record: Record, failure: Failure) -> Counterexample:
    failed_at = _seconds_until_failure(record)
    ops = [op for op in record.steps if op.time <= failed_at]
    replay = truncated(record)
    if ops:
        defaults = {name: DEFAULTS[name] for name in GENERATOR_OPTIONS}
        replay = replace(replay, schedule=schedule.dumps(ops), **defaults)
    return Counterexample(
        options=record.options,
        folder=record.folder,
        failure=failure,
        description=describe(record),
        trace=build_trace(record),
        ops=ops,
        witness=_witness(record, ops),
        replay=replay,
        depends_on_recovery=_depends_on_recovery(record, failure),
    )


def _witness(record: Record, ops: Sequence[ScheduledOp]) -> list[ScheduledOp]:
    """Returns the subset of `ops` that the checker cites as evidence.

    The nth element of `ops` corresponds to the nth client invocation in the history.
    """
    cited = {pair.invocation.index for pair in witness.operations(record)}
    invocations = (event for event in client_events(record.history) if event.type == "invoke")
    return [op for op, event in zip(ops, invocations, strict=False) if event.index in cited]


def _seconds_until_failure(record: Record) -> float:
    return (witness.end(record) - record.metadata.start) / SECOND


def truncated(record: Record) -> Options:
    """Returns the options of a run, with the time limit cut to just after its failure."""
    # The 1% margin keeps rounding from cutting off the last operation.
    seconds = max(MIN_SECONDS, 1.01 * _seconds_until_failure(record))
    time_limit = min(record.options.time_limit, seconds)
    return replace(record.options, time_limit=rounded(time_limit))


def rounded(number: float) -> float:
    """Rounds to three significant digits, so that a printed command is both short and exact."""
    return float(f"{number:.3g}")
