"""Runs the conformance tests side by side, each attempt in a worker process with a fresh node."""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Literal, NamedTuple

from workbench import clock
from workbench.conformance.adapter import Adapter, AdapterError
from workbench.conformance.dialect import MIN_TIMEOUT, Dialect
from workbench.conformance.peers import NO_PRE_VOTE, NODE, POLL_SECONDS, Problem, Stopped, quote
from workbench.conformance.rules import RULES, Rule
from workbench.conformance.script import Script
from workbench.conformance.transcript import transcript
from workbench.explain.node_bugs import errors_in_logs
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
    dialect, others = Dialect(), [rule for rule in rules if not rule.is_prerequisite]

    def run(batch: list[Rule]) -> closing[Generator[tuple[Rule, Outcome], None, None]]:
        attempts, done = (
            [Attempt(it, 0, options, adapter.path, dialect) for it in batch],
            len(outcomes),
        )
        return closing(_run_all(attempts, options, lambda count: on_progress(done + count)))

    with run([rule for rule in rules if rule.is_prerequisite]) as results:
        for rule, outcome in results:
            outcome.dialect.examples |= dialect.examples
            outcomes[rule] = _check_for_missing_fields(rule, outcome, adapter)
            if outcome.result != "passed":
                others = [other for other in others if other.chapter < rule.chapter]
                break
            dialect = outcome.dialect  # the last one of a chapter learns all that its tests need
    with run(others) as results:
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
        examples = {
            json.dumps(field): example
            for (own_kind, field), example in outcome.dialect.examples.items()
            if own_kind == kind and field not in {*body, *ENVELOPE_FIELDS, *adapter.harmless}
        }
        if names := ", ".join(examples):
            lines = [
                f"{rule.name} did not pass, but its peers left out {names}. In its own {kind}, "
                f"{NODE} sends:",
                quote(next(iter(examples.values()))),
                "A peer sent:",
                quote(body),
                f"If {NODE} reads such a field, have an adapter's to_node add it to that message:",
                f"  body[{next(iter(examples))}] = ...",
                "If it never reads it, say so in the adapter:",
                f"  HARMLESS = [{names}]",
                *([NO_PRE_VOTE] if kind == "request_vote" else []),
            ]
            return outcome._replace(result="unsupported", text="\n".join(lines), transcript="")
    return outcome


def _run_all(
    first_attempts: Sequence[Attempt], options: Options, on_progress: Callable[[int], object]
) -> Generator[tuple[Rule, Outcome], None, None]:
    """Yields the outcomes in order. A test that does not pass is repeated, twice at a time."""
    queue, unreported = list(first_attempts), deque(attempt.rule for attempt in first_attempts)
    attempts: dict[Rule, dict[int, Outcome]] = {rule: {} for rule in unreported}  # by number
    outcomes: Outcomes = {}
    folder, throttle = Path(tempfile.mkdtemp(prefix="rule-")), Throttle()

    def has_room(running: int) -> bool:
        """A simulation needs a core throughout, whereas a real node needs one only to start."""
        if options.simulate:
            return running < CORES
        if reservation := reserve_core(folder):
            reservation.close()  # the worker makes its own
        return reservation is not None and throttle.admit(running, False)

    with closing(Workers(folder, run_attempt)) as workers:
        while unreported:
            if queue and has_room(len(workers.running)):
                workers.submit(queue[0], queue.pop(0))
            for outcome, attempt in workers.finished(POLL_SECONDS):
                so_far = attempts[attempt.rule]
                so_far[attempt.number] = outcome or Outcome(
                    "undecided", attempt.dialect, WORKER_DIED
                )
                if len(so_far) % 2 == 0:
                    continue  # the other attempt of the pair is still running
                if final := _decide([so_far[number] for number in sorted(so_far)]):
                    outcomes[attempt.rule] = final
                else:
                    queue += (attempt._replace(number=len(so_far) + n) for n in range(2))
                    queue.sort(key=lambda each: unreported.index(each.rule))
            on_progress(len(outcomes))
            while unreported and unreported[0] in outcomes:
                yield unreported[0], outcomes[unreported.popleft()]


def _decide(attempts: Sequence[Outcome]) -> Outcome | None:
    """Returns the outcome of a test, or None if it needs more attempts."""
    passed = [each for each in attempts if each.result == "passed"]
    undisturbed = [each for each in attempts if each.result != "disturbed"]
    if proof := next((each for each in attempts if each.is_proof), None):
        if proof.result == "unsupported":
            return proof
        return _with_count(proof, attempts) if len(attempts) >= ATTEMPTS else None
    if passed:
        return passed[0]
    if len(undisturbed) < ATTEMPTS and len(attempts) < MAX_ATTEMPTS:
        return None
    for result in "unsupported", "failed", "storm":
        if len(same := [each for each in attempts if each.result == result]) > 1:
            return _with_count(same[0], attempts) if result == "failed" else same[0]
    return (undisturbed or attempts)[-1]._replace(result="undecided")


def _with_count(failure: Outcome, attempts: Sequence[Outcome]) -> Outcome:
    count = sum(each.result == "failed" for each in attempts)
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
        scripts.append(script := Script(record, dialect, adapter))  # it needs the event loop
        try:
            await script.tasks.run(_play(rule, script, options.simulate))
        finally:
            script.cluster.stop()

    try:
        with clock.interruptible(), Patches(*SIMULATION_PATCHES if options.simulate else ()):
            clock.run(main(), virtual=options.simulate)
        return Outcome("passed", dialect)
    except AdapterError as error:
        return Outcome("unsupported", dialect, str(error), is_proof=True)
    except (Stopped, RunFailure) as error:
        return _outcome_of(error, rule, scripts[0], record)


def _outcome_of(error: Stopped | RunFailure, rule: Rule, script: Script, record: Record) -> Outcome:
    """Describes an attempt that has not passed."""
    finding = error.finding if isinstance(error, RunFailure) else None
    errors = [render(each, record) for each in errors_in_logs(record.folder, finding)]
    run_files.write_journal(record)
    files = {
        name: (record.folder / name).read_bytes() for name in (run_files.JOURNAL_FILE, LOG_FILE)
    }
    if finding and finding.code == "setup-timeout":
        verb = "restart" if script.clients else "start"
        texts = [f"{NODE} did not {verb} in the test {rule.name}.", render(finding, record)]
        texts += [*(errors or _last_lines(record.folder / LOG_FILE)), SLOW_START]
        return Outcome("unsupported", script.dialect, "\n".join(texts), files=files)

    if isinstance(error, Stopped):
        stop = error
    elif error.finding.code == "cannot-simulate" or (rule == RULES[0] and not script.sent):
        stop = Stopped("unsupported", render(error.finding, record))
    else:  # a node that is only starting may be the victim of a busy machine
        is_running = not script.cluster.starting and error.finding.code != "write-failed"
        stop = Stopped("failed", render(error.finding, record), is_proof=is_running)

    texts = [stop.text, *errors]
    if not (stop.culprit or finding or errors):
        texts += _last_lines(record.folder / LOG_FILE)
    has_error = finding or errors or (stop.culprit and stop.culprit.body.get("type") == "error")
    is_about_logs = script.appends or any("append" in kind for kind, _ in script.received)
    if stop.problem != "unsupported":
        if has_error and rule.is_prerequisite and (kind := script.unproven_kind()):
            stop.problem, stop.is_proof = "unsupported", False
            texts.append(
                f"{NODE} had an error on its first {kind}. If that is a bug, fix it. If {NODE} "
                f"expects another form than this, write an adapter:\n"
                + quote(script.received[-1][1])
            )
        else:
            texts += _notes(script) if is_about_logs else ()

    culprit = stop.culprit.id if stop.culprit else None
    lines = transcript(record, script.dialect, script.adapter, culprit)
    return Outcome(
        stop.problem, script.dialect, "\n".join(texts), lines, files, stop.is_proof, script.received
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
        if (
            is_starved
            and not stop.is_proof
            and script.unexpected_campaign() not in (None, stop.culprit)
        ):
            stop.problem = "disturbed"
        raise


async def _enforce_deadline(script: Script) -> None:
    """Ends a test that goes on for too long, in virtual time or in real time."""
    start, real_start = clock.now(), clock.REAL_TIME()
    while (
        max(clock.now() - start, clock.REAL_TIME() - real_start) < DEADLINE_FACTOR * script.patience
    ):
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


def _notes(script: Script) -> Iterator[str]:
    """Yields what is unusual about the node's messages, and so could be the cause of a failure."""
    dialect, rejection = script.dialect, "append_entries_res with success=false"
    imitated = f"The tests allow for that, and {NODE}'s peers do the same."
    if dialect.starts_with_own_term:
        yield f"At the start of its log, {NODE} sends its own term as prev_log_term. {imitated}"
    if script.has_mismatched and (rejection, "match_index") in dialect.examples:
        yield (
            "In a peer's rejection, match_index is the start of the log. If n1 needs another value "
            "there, have an adapter's to_node set it."
        )
    votes, appends = dialect.empty_in_votes, dialect.empty_in_appends
    if votes and appends and votes.at != appends.at:
        indexes = f"last_log_index={votes.at}, but prev_log_index={appends.at}"
        yield f"With an empty log, {NODE} sends {indexes}. {imitated}"
