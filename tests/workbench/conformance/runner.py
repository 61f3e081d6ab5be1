"""Runs the conformance tests side by side, each attempt in a worker process with a fresh node."""

from __future__ import annotations

import tempfile
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Literal, NamedTuple

from workbench import clock
from workbench.conformance.dialect import MIN_TIMEOUT, Dialect
from workbench.conformance.peers import FIELDS, NODE, Problem, Stopped
from workbench.conformance.rules import Rule
from workbench.conformance.script import Script
from workbench.conformance.transcript import transcript
from workbench.explain.node_bugs import errors_in_logs
from workbench.model.options import Options
from workbench.model.protocol import RunFailure
from workbench.model.record import Record
from workbench.report.diagnostics import render
from workbench.run.program import SIMULATION_PATCHES, Patches
from workbench.search.workers import CORES, Throttle, Workers
from workbench.store import run_files

ATTEMPTS = 3  # that must not pass; a node's threads and timers can spoil any one of them
MAX_ATTEMPTS = 9  # including those that an election disturbed
POLL_SECONDS = 0.02
WORKER_DIED = "The process that ran this test has died. Is the machine out of memory or disk space?"
ENVELOPE_FIELDS = {"type", "msg_id", "in_reply_to"}


class Attempt(NamedTuple):
    """One run of a test."""

    rule: Rule
    number: int  # from 0
    options: Options
    dialect: Dialect


class Outcome(NamedTuple):
    """How an attempt ended."""

    result: Literal["passed"] | Problem
    dialect: Dialect  # with what the attempt has learned
    text: str = ""  # what was expected, or what else went wrong
    transcript: str = ""
    files: Mapping[str, bytes] = {}  # the node's log and the messages, by path in a run's folder


Outcomes = dict[Rule, Outcome]


def run_tests(
    rules: Sequence[Rule], options: Options, on_progress: Callable[[int], object]
) -> Outcomes:
    """Runs the prerequisites among `rules`, and then the tests whose prerequisites have passed.

    Returns the outcomes in the order of `rules`. on_progress(n) is called often, with the number of
    tests that have finished.
    """
    outcomes: Outcomes = {}
    dialect, others = Dialect(), [rule for rule in rules if not rule.is_prerequisite]
    prerequisites = [rule for rule in rules if rule.is_prerequisite]
    with closing(_run_all(prerequisites, options, dialect, on_progress)) as results:
        for rule, outcome in results:
            outcomes[rule] = outcome
            if outcome.result != "passed":
                others = [other for other in others if other.chapter < rule.chapter]
                break
            dialect = outcome.dialect  # each prerequisite learns at least as much as those before
    done = len(outcomes)
    with closing(_run_all(others, options, dialect, lambda n: on_progress(done + n))) as results:
        for rule, outcome in results:
            outcomes[rule] = outcome
            if outcome.result == "unsupported":  # the others would only say the same, slowly
                break
    return {rule: outcomes[rule] for rule in rules if rule in outcomes}


def _run_all(
    rules: Sequence[Rule], options: Options, dialect: Dialect, on_progress: Callable[[int], object]
) -> Generator[tuple[Rule, Outcome], None, None]:
    """Yields the outcomes in order. A test that does not pass is repeated, twice at a time."""
    queue, unreported = deque(Attempt(rule, 0, options, dialect) for rule in rules), deque(rules)
    attempts: dict[Rule, dict[int, Outcome]] = {rule: {} for rule in rules}  # by number
    outcomes: Outcomes = {}
    throttle = Throttle()
    with closing(Workers(Path(tempfile.mkdtemp(prefix="rule-")), run_attempt)) as workers:
        while unreported:
            running = len(workers.running)
            # A simulation needs a core, whereas a real node mostly waits for its timers.
            if queue and (running < CORES if options.simulate else throttle.admit(running, False)):
                workers.submit(queue[0], queue.popleft())
            for outcome, attempt in workers.finished(POLL_SECONDS):
                so_far = attempts[attempt.rule]
                so_far[attempt.number] = outcome or Outcome("undecided", dialect, WORKER_DIED)
                if len(so_far) % 2 == 0:
                    continue  # the other attempt of the pair is still running
                if final := _decide([so_far[number] for number in sorted(so_far)]):
                    outcomes[attempt.rule] = final
                else:
                    queue.extendleft(attempt._replace(number=len(so_far) + n) for n in range(2))
            on_progress(len(outcomes))
            while unreported and unreported[0] in outcomes:
                yield unreported[0], outcomes[unreported.popleft()]


def _decide(attempts: Sequence[Outcome]) -> Outcome | None:
    """Returns the outcome of a test, or None if it needs more attempts."""
    if passed := [each for each in attempts if each.result == "passed"]:
        return passed[0]
    undisturbed = [each for each in attempts if each.result != "disturbed"]
    if len(undisturbed) < ATTEMPTS and len(attempts) < MAX_ATTEMPTS:
        return None
    for result in "unsupported", "failed":
        if len(same := [each for each in attempts if each.result == result]) > 1:
            return same[0]
    return (undisturbed or attempts)[-1]._replace(result="undecided")


def run_attempt(attempt: Attempt, folder: Path) -> Outcome:
    """Starts a node in the new directory `folder`, and runs a test on it."""
    rule, number, options, dialect = attempt
    nodes = tuple(f"n{n}" for n in range(1, rule.nodes + 1))
    seed = clock.seeded_rng(options.seed, f"{rule.name} {number}").getrandbits(32)
    record = Record(replace(options, nodes=nodes, node_count=rule.nodes, seed=seed), folder)
    (folder / "node-logs").mkdir(parents=True)
    tempfile.tempdir = str(folder)  # the node's working directory

    scripts: list[Script] = []

    async def main() -> None:
        scripts.append(script := Script(record, dialect))  # it needs the event loop
        try:
            await script.tasks.run(_play(rule, script, options.simulate))
        finally:
            script.cluster.stop()

    try:
        with clock.interruptible(), Patches(*SIMULATION_PATCHES if options.simulate else ()):
            clock.run(main(), virtual=options.simulate)
        return Outcome("passed", dialect)
    except Stopped as stop:
        finding, culprit = None, stop.culprit.id if stop.culprit else None
        result, texts = stop.problem, [stop.text]
    except RunFailure as failure:
        finding, culprit = failure.finding, None
        has_spoken = bool(scripts[0].sent or dialect.empty_in_votes)  # now, or in an earlier test
        is_testable = has_spoken and finding.code != "cannot-simulate"
        result, texts = "failed" if is_testable else "unsupported", [render(finding, record)]
    texts += [render(error, record) for error in errors_in_logs(folder, finding)]
    if result != "unsupported":
        texts += _notes(record, dialect)
    elif not finding:
        shapes = (f"  {name}: {', '.join(fields)}" for name, fields in FIELDS.items())
        texts += ["", "The tests need a Raft with the messages of the tutorial:", *shapes]
    run_files.write_journal(record)
    names = run_files.JOURNAL_FILE, f"node-logs/{NODE}.log"
    files = {name: (folder / name).read_bytes() for name in names}
    return Outcome(result, dialect, "\n".join(texts), transcript(record, dialect, culprit), files)


async def _play(rule: Rule, script: Script, is_simulated: bool) -> None:
    await script.start()
    wait_before = clock.cpu_wait()
    try:
        await rule.test(script)
    except Stopped as stop:
        # Without a CPU, the peers cannot answer in time, and a correct node may give up on them.
        is_starved = not is_simulated and clock.cpu_wait() - wait_before > MIN_TIMEOUT / 2
        if is_starved and script.unexpected_campaign() not in (None, stop.culprit):
            stop.problem = "disturbed"
        raise


def _notes(record: Record, dialect: Dialect) -> Iterator[str]:
    """Yields what is unusual about the node's messages, and so could be the cause of a failure."""
    names = {
        f'"{name}"'
        for message in record.messages
        if message.src == NODE and message.type in FIELDS
        for name in message.content.keys() - FIELDS[message.type].keys() - ENVELOPE_FIELDS
    }
    if names:
        yield f"{NODE} also sends {', '.join(sorted(names))}. It must not expect that of its peers."
    votes, appends = dialect.empty_in_votes, dialect.empty_in_appends
    if votes and appends and votes.at != appends.at:
        yield (
            f"With an empty log, {NODE} sends last_log_index={votes.at}, but "
            f"prev_log_index={appends.at}. Its peers do the same."
        )
