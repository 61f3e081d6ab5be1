"""Runs the conformance tests side by side, each attempt in a worker process with a fresh node."""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Literal, NamedTuple

from workbench import clock
from workbench.conformance.adapter import Adapter, AdapterError
from workbench.conformance.dialect import MIN_TIMEOUT, Dialect
from workbench.conformance.peers import (
    NO_PRE_VOTE,
    NODE,
    POLL_SECONDS,
    Problem,
    Sent,
    Stopped,
    quote,
)
from workbench.conformance.rules import RULES, Rule
from workbench.conformance.script import Script
from workbench.conformance.transcript import transcript
from workbench.explain.node_bugs import errors_in_logs
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.options import Options
from workbench.model.protocol import Body, RunFailure
from workbench.model.record import Record
from workbench.report.diagnostics import render
from workbench.run.program import SIMULATION_PATCHES, Patches
from workbench.search.workers import CORES, Throttle, Workers, reserve_core
from workbench.store import node_log, run_files

ATTEMPTS = 3  # that must not pass; a node's threads and timers can spoil any one of them
MAX_ATTEMPTS = 9  # including those that an election disturbed
DEADLINE_FACTOR = 15  # an attempt ends after this many times the script's patience
LOG_LINES = 5  # that are shown if a message is missing
WORKER_DIED = "The process that ran this test has died. Is the machine out of memory or disk space?"
SLOW_START = "If it is only slow, make it start sooner, or run the tests on a less busy machine."
ENVELOPE_FIELDS = {"type", "msg_id", "in_reply_to"}
LOG_FILE = f"node-logs/{NODE}.log"


class Attempt(NamedTuple):
    """One run of a test."""

    rule: Rule
    number: int  # from 0
    options: Options
    adapter: Path | None
    dialect: Dialect


class Outcome(NamedTuple):
    """How an attempt ended."""

    result: Literal["passed"] | Problem
    dialect: Dialect  # with what the attempt has learned
    text: str = ""  # what was expected, or what else went wrong
    transcript: str = ""
    files: Mapping[str, bytes] = {}  # the node's log and the messages, by path in a run's folder
    is_proof: bool = False  # whether one attempt is enough for this result
    received: Sequence[tuple[str, Body]] = ()  # what the peers sent; see `Peers.received`


Outcomes = dict[Rule, Outcome]


def run_tests(
    rules: Sequence[Rule],
    options: Options,
    adapter: Adapter,
    on_progress: Callable[[int], object],
) -> Outcomes:
    """Runs the prerequisites among `rules`, and then the tests whose prerequisites have passed.

    Returns the outcomes in the order of `rules`. on_progress(n) is called often, with the number of
    tests that have finished.
    """
    outcomes: Outcomes = {}

    def run(batch: list[Rule], dialect: Dialect) -> Generator[tuple[Rule, Outcome], None, None]:
        attempts = [Attempt(rule, 0, options, adapter.path, dialect) for rule in batch]
        already_done = len(outcomes)
        return _run_all(attempts, options, lambda count: on_progress(already_done + count))

    prerequisites = [rule for rule in rules if rule.is_prerequisite]
    others = [rule for rule in rules if not rule.is_prerequisite]
    dialect = Dialect()
    with closing(run(prerequisites, dialect)) as results:
        for rule, outcome in results:
            outcome.dialect.examples |= dialect.examples
            outcomes[rule] = _check_for_missing_fields(rule, outcome, adapter)
            if outcome.result != "passed":
                others = [other for other in others if other.chapter < rule.chapter]
                break
            dialect = outcome.dialect  # the last one of a chapter learns all that its tests need

    with closing(run(others, dialect)) as results:
        for rule, outcome in results:
            outcomes[rule] = _check_for_missing_fields(rule, outcome, adapter)
            if outcomes[rule].result == "unsupported":  # the others would only say the same, slowly
                break
    return {rule: outcomes[rule] for rule in rules if rule in outcomes}


def _check_for_missing_fields(rule: Rule, outcome: Outcome, adapter: Adapter) -> Outcome:
    """Does not blame a node if its peers left out a field that its own messages have."""
    if outcome.result == "passed" or (outcome.result == "unsupported" and outcome.is_proof):
        return outcome

    for kind, body in outcome.received:
        accounted_for = {*body, *ENVELOPE_FIELDS, *adapter.harmless}
        missing = {
            field: example
            for (own_kind, field), example in outcome.dialect.examples.items()
            if own_kind == kind and field not in accounted_for
        }
        if missing:
            text = _describe_missing_fields(rule, kind, body, missing)
            return outcome._replace(result="unsupported", text=text, transcript="")
    return outcome


def _describe_missing_fields(rule: Rule, kind: str, body: Body, missing: dict[str, Body]) -> str:
    """`missing` maps each field that a peer's `body` lacks to a message of the node that has it."""
    names = ", ".join(json.dumps(field) for field in missing)
    first_field = next(iter(missing))
    lines = [
        f"{rule.name} did not pass, but its peers left out {names}. In its own {kind}, "
        f"{NODE} sends:",
        quote(missing[first_field]),
        "A peer sent:",
        quote(body),
        f"If {NODE} reads such a field, have an adapter's to_node add it to that message:",
        f"  body[{json.dumps(first_field)}] = ...",
        "If it never reads it, say so in the adapter:",
        f"  HARMLESS = [{names}]",
    ]
    if kind == "request_vote":
        lines.append(NO_PRE_VOTE)
    return "\n".join(lines)


def _run_all(
    first_attempts: Sequence[Attempt], options: Options, on_progress: Callable[[int], object]
) -> Generator[tuple[Rule, Outcome], None, None]:
    """Yields the outcomes in order. A test that does not pass is repeated, twice at a time."""
    queue = list(first_attempts)
    unreported = deque(attempt.rule for attempt in first_attempts)
    finished = defaultdict[Rule, dict[int, Outcome]](dict)  # by rule and the attempt's number
    decided: Outcomes = {}

    folder = Path(tempfile.mkdtemp(prefix="rule-"))
    throttle = Throttle()

    def has_room(running: int) -> bool:
        """A simulation needs a core throughout, whereas a real node needs one only to start."""
        if options.simulate:
            return running < CORES
        reservation = reserve_core(folder)
        if reservation is None:
            return False
        reservation.close()  # the worker makes its own
        return throttle.admit(running, False)

    with closing(Workers(folder, run_attempt)) as workers:
        while unreported:
            if queue and has_room(len(workers.running)):
                attempt = queue.pop(0)
                workers.submit(attempt, tag=attempt)

            for outcome, attempt in workers.finished(POLL_SECONDS):
                if outcome is None:
                    outcome = Outcome("undecided", attempt.dialect, WORKER_DIED)
                so_far = finished[attempt.rule]
                so_far[attempt.number] = outcome
                if len(so_far) % 2 == 0:
                    continue  # the other attempt of the pair is still running

                in_order = [so_far[number] for number in sorted(so_far)]
                if final := _decide(in_order):
                    decided[attempt.rule] = final
                else:
                    queue.append(attempt._replace(number=len(so_far)))
                    queue.append(attempt._replace(number=len(so_far) + 1))
                    queue.sort(key=lambda queued: unreported.index(queued.rule))
            on_progress(len(decided))

            while unreported and unreported[0] in decided:
                rule = unreported.popleft()
                yield rule, decided[rule]


def _decide(attempts: Sequence[Outcome]) -> Outcome | None:
    """Returns the outcome of a test, or None if it needs more attempts."""

    def with_result(result: str) -> list[Outcome]:
        return [attempt for attempt in attempts if attempt.result == result]

    proof = next((attempt for attempt in attempts if attempt.is_proof), None)
    if proof:
        if proof.result == "unsupported":
            return proof
        return _with_count(proof, attempts) if len(attempts) >= ATTEMPTS else None

    if passed := with_result("passed"):
        return passed[0]

    undisturbed = [attempt for attempt in attempts if attempt.result != "disturbed"]
    if len(undisturbed) < ATTEMPTS and len(attempts) < MAX_ATTEMPTS:
        return None

    # Without a proof, a problem counts only if it repeats.
    for result in "unsupported", "failed", "storm":
        same = with_result(result)
        if len(same) > 1:
            return _with_count(same[0], attempts) if result == "failed" else same[0]

    last = undisturbed[-1] if undisturbed else attempts[-1]
    return last._replace(result="undecided")


def _with_count(failure: Outcome, attempts: Sequence[Outcome]) -> Outcome:
    count = sum(attempt.result == "failed" for attempt in attempts)
    text = f"{failure.text}\nThe test failed in {count} of {len(attempts)} attempts."
    return failure._replace(text=text)


def run_attempt(attempt: Attempt, folder: Path) -> Outcome:
    """Starts a node in the new directory `folder`, and runs a test on it."""
    rule, number, options, adapter_path, dialect = attempt
    nodes = tuple(f"n{n}" for n in range(1, rule.nodes + 1))
    seed = clock.seeded_rng(options.seed, f"{rule.name} {number}").getrandbits(32)
    record = Record(replace(options, nodes=nodes, node_count=rule.nodes, seed=seed), folder)
    (folder / "node-logs").mkdir(parents=True)
    tempfile.tempdir = str(folder)  # the node's working directory

    scripts: list[Script] = []

    async def main() -> None:
        adapter = Adapter(adapter_path)  # afresh, since it may keep state
        script = Script(record, dialect, adapter)  # it needs the event loop
        scripts.append(script)
        try:
            await script.tasks.run(_play(rule, script, options.simulate))
        finally:
            script.cluster.stop()

    patches = SIMULATION_PATCHES if options.simulate else ()
    try:
        with clock.interruptible(), Patches(*patches):
            clock.run(main(), virtual=options.simulate)
        return Outcome("passed", dialect)
    except AdapterError as error:
        return Outcome("unsupported", dialect, str(error), is_proof=True)
    except (Stopped, RunFailure) as error:
        return _outcome_of(error, rule, scripts[0], record)


def _outcome_of(error: Stopped | RunFailure, rule: Rule, script: Script, record: Record) -> Outcome:
    """Describes an attempt that has not passed."""
    finding = error.finding if isinstance(error, RunFailure) else None
    logged_errors = [render(logged, record) for logged in errors_in_logs(record.folder, finding)]
    run_files.write_journal(record)
    files = _read_files(record)

    if finding and finding.code == "setup-timeout":
        verb = "restart" if script.clients else "start"
        headline = f"{NODE} did not {verb} in the test {rule.name}."
        from_log = logged_errors or _last_lines(record.folder / LOG_FILE)
        texts = [headline, render(finding, record), *from_log, SLOW_START]
        return Outcome("unsupported", script.dialect, "\n".join(texts), files=files)

    stop = error if isinstance(error, Stopped) else _as_stopped(error.finding, rule, script, record)
    has_error = finding or logged_errors or _is_error_message(stop.culprit)
    texts = [stop.text, *logged_errors]
    if not (has_error or stop.culprit):
        texts += _last_lines(record.folder / LOG_FILE)

    if stop.problem != "unsupported":
        if has_error and (hint := _adapter_hint(rule, script)):
            stop.problem, stop.is_proof = "unsupported", False
            texts.append(hint)
        else:
            texts += _replication_notes(script)

    culprit_id = stop.culprit.id if stop.culprit else None
    return Outcome(
        result=stop.problem,
        dialect=script.dialect,
        text="\n".join(texts),
        transcript=transcript(record, script.dialect, script.adapter, culprit_id),
        files=files,
        is_proof=stop.is_proof,
        received=script.received,
    )


def _read_files(record: Record) -> dict[str, bytes]:
    """Returns the contents of the journal and of the node's log, by path."""
    paths = run_files.JOURNAL_FILE, LOG_FILE
    return {path: (record.folder / path).read_bytes() for path in paths}


def _as_stopped(finding: Finding, rule: Rule, script: Script, record: Record) -> Stopped:
    """Decides what a failure of the run, such as a crash of the node, means for the test."""
    text = render(finding, record)
    is_silent_in_first_test = rule == RULES[0] and not script.sent
    if finding.code == "cannot-simulate" or is_silent_in_first_test:
        return Stopped("unsupported", text)
    # A node that is only starting may be the victim of a busy machine.
    is_running = not script.cluster.starting and finding.code != "write-failed"
    return Stopped("failed", text, is_proof=is_running)


def _is_error_message(sent: Sent | None) -> bool:
    return sent is not None and sent.body.get("type") == "error"


def _adapter_hint(rule: Rule, script: Script) -> str | None:
    """For a node that had an error, returns a hint if the cause may be the form of a message."""
    if not rule.is_prerequisite:
        return None
    kind = script.unproven_kind()
    if kind is None:
        return None
    _, body = script.received[-1]
    return (
        f"{NODE} had an error on its first {kind}. If that is a bug, fix it. If {NODE} "
        f"expects another form than this, write an adapter:\n{quote(body)}"
    )


async def _play(rule: Rule, script: Script, is_simulated: bool) -> None:
    await script.start()
    script.tasks.start(_enforce_deadline(script))
    wait_before = clock.cpu_wait()
    try:
        await rule.test(script)
    except Stopped as stop:
        # Without a CPU, the peers cannot answer in time, and a correct node may give up on them.
        is_starved = not is_simulated and clock.cpu_wait() - wait_before > MIN_TIMEOUT / 2
        if is_starved and not stop.is_proof:
            campaign = script.unexpected_campaign()
            if campaign and campaign is not stop.culprit:
                stop.problem = "disturbed"
        raise


async def _enforce_deadline(script: Script) -> None:
    """Ends a test that goes on for too long, in virtual time or in real time."""
    start = clock.now()
    real_start = clock.REAL_TIME()

    def elapsed() -> float:
        return max(clock.now() - start, clock.REAL_TIME() - real_start)

    while elapsed() < DEADLINE_FACTOR * script.patience:
        await asyncio.sleep(0.25)
    seconds = DEADLINE_FACTOR * script.patience
    raise Stopped("undecided", f"The test did not finish within {seconds:.0f} s.")


def _last_lines(log: Path) -> list[str]:
    """Quotes the end of the node's log, where it may have reported an error in its own words."""
    lines = deque(node_log.read(log), LOG_LINES)
    quoted = [
        f"  {time:.3f}  {shorten(text)}"
        for time, text in lines
        if not text.startswith(node_log.MARK_PREFIX)
    ]
    return [f"The last lines of {NODE}'s log:", *quoted] if quoted else []


def _replication_notes(script: Script) -> Iterator[str]:
    """Yields what is unusual about the node's messages, and so could be the cause of a failure."""
    is_about_logs = script.appends or any("append" in kind for kind, _ in script.received)
    if not is_about_logs:
        return

    dialect = script.dialect
    imitated = f"The tests allow for that, and {NODE}'s peers do the same."
    if dialect.starts_with_own_term:
        yield f"At the start of its log, {NODE} sends its own term as prev_log_term. {imitated}"

    rejection = "append_entries_res with success=false"
    if script.has_mismatched and (rejection, "match_index") in dialect.examples:
        yield (
            "In a peer's rejection, match_index is the start of the log. If n1 needs another value "
            "there, have an adapter's to_node set it."
        )

    votes, appends = dialect.empty_in_votes, dialect.empty_in_appends
    if votes and appends and votes.at != appends.at:
        indexes = f"last_log_index={votes.at}, but prev_log_index={appends.at}"
        yield f"With an empty log, {NODE} sends {indexes}. {imitated}"
