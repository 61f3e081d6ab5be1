"""Console output during a run: Jepsen-style log lines and a progress line."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from collections import Counter, deque
from collections.abc import Mapping
from datetime import datetime, timezone
from statistics import median_low

from workbench.clock import SECOND, milliseconds, now
from workbench.explain.outcomes import never_ok_so_far
from workbench.model.finding import Finding
from workbench.model.history import Op, completed_operations, outcome, shorten
from workbench.model.journal import show_json
from workbench.model.protocol import Aborted, Message
from workbench.model.record import Record
from workbench.report.diagnostics import render
from workbench.report.diagnostics.template import percent
from workbench.report.roles import State, leader, parse_state
from workbench.run import Observer
from workbench.store.history import to_txt

LATENCY_WINDOW = 20  # the progress line shows the median latency of the last 20 operations
MAX_MONITORED_EVENTS = 5_000  # scanning a longer history would slow the test down
GREEN, RED, YELLOW = "\x1b[32m", "\x1b[31m", "\x1b[33m"


class Console:
    """Prints log lines and progress to stdout, and keeps a copy of the lines for the run's log.

    On a terminal, progress is a single line that is updated in place. Otherwise it is logged every
    few seconds. If a write fails, the console goes silent and defers the error to `close`, so that
    a closed pipe does not prevent the results from being saved.
    """

    def __init__(self, is_quiet: bool = False) -> None:
        self._is_quiet = is_quiet
        self.log: list[str] = []  # all lines, including those not printed to stdout
        # Saved now, because sys.stdout is redirected while a simulated node's code runs.
        self._out = sys.stdout
        self._is_terminal = self._out.isatty() and os.environ.get("TERM") != "dumb"
        # NO_COLOR: see https://no-color.org
        self._has_colours = self._is_terminal and not os.environ.get("NO_COLOR")
        self._progress = ""
        self.progress_interval = 0.2 if self._is_terminal else 5.0  # seconds
        self.write_error: OSError | None = None

    def info(self, thread: str, text: str) -> None:
        """Prints a line in the format of Jepsen's log."""
        timestamp = f"{datetime.now(timezone.utc):%Y-%m-%d %H:%M:%S,%f}"[:-3]
        self.print(f"{timestamp}{{GMT}}\tINFO\t[{thread}] {text}")

    def print(self, text: str = "", colour: str = "", is_shown: bool = True) -> None:
        """Prints text above the progress line; the colour is used only on a terminal."""
        self.log.append(f"{text}\n")
        if not is_shown:
            return
        if colour and self._has_colours:
            text = f"{colour}{text}\x1b[0m"
        clear = "\r\x1b[K" if self._progress else ""
        self._write(f"{clear}{text}\n{self._progress}", flush=self._is_terminal)

    def progress(self, text: str) -> None:
        """Updates the progress line. An empty string clears it."""
        if self._is_terminal:
            # A wrapped line could not be overwritten. Leave the last column empty,
            # because some terminals wrap as soon as it is filled.
            text = text[: shutil.get_terminal_size().columns - 1]
            self._write(f"\r\x1b[K{text}", flush=True)
            self._progress = text
        elif text:
            self.info("workbench", text)
            self.flush()

    def working(self, text: str) -> None:
        """Shows the current activity in the progress line, on a terminal only."""
        if self._is_terminal:
            self.progress(text)

    def flush(self) -> None:
        self._write("", flush=True)

    def close(self) -> None:
        """Raises OSError if some of the output could not be printed."""
        if self.write_error:
            raise OSError(
                self.write_error.errno, self.write_error.strerror, "stdout"
            ) from self.write_error

    def _write(self, text: str, flush: bool) -> None:
        if self.write_error or self._is_quiet:
            return
        try:
            self._out.write(text)
            if flush:
                self._out.flush()
        except OSError as error:
            self.write_error = error


def _first_warning(record: Record) -> list[Finding]:
    findings = record.metadata.live_findings
    warnings = [finding for finding in findings if finding.severity == "warning"]
    return warnings[:1]


def _never_ok(record: Record) -> list[Finding]:
    return never_ok_so_far(record) if 0 < len(record.history) <= MAX_MONITORED_EVENTS else []


class Progress(Observer):
    """Logs a run's events to the console, and keeps its progress line up to date."""

    def __init__(self, record: Record, console: Console) -> None:
        self._record, self._console = record, console
        self.states: dict[str, State] = {}  # the role that each node last logged
        # What to report while the test is running, each at most once. A simulation is soon over.
        self._monitors = [] if record.options.simulate else [_first_warning, _never_ok]
        self._events_read = 0
        self._invocations: dict[int | str, Op] = {}  # each process's pending invocation
        self._completions: Counter[str] = Counter()  # the number of operations with each outcome
        self._latencies: deque[int] = deque(maxlen=LATENCY_WINDOW)  # ns

    def on_op(self, worker: int | str, op: Op) -> None:
        if self._record.options.shows_operations:
            name = worker if isinstance(worker, str) else f"worker {worker}"
            text = shorten(to_txt(op))
            self._console.info(f"jepsen {name}", f"jepsen.util: {text}")

    def on_message(self, event: str, message: Message) -> None:
        if getattr(self._record.options, f"log_net_{event}", False):
            self._console.info("net", f":{event} {show_json(message)}")

    def on_stderr(self, node_id: str, line: str) -> None:
        if state := parse_state(node_id, line):
            self.states[node_id] = state
        if self._record.options.log_stderr:
            self._console.info(f"{node_id} stderr", line)

    def on_kill(self, node_id: str) -> None:
        self.states.pop(node_id, None)

    def on_recovery(self) -> None:
        self._console.progress("")
        self._console.info("workbench", "Giving the nodes time to recover...")
        self._console.flush()

    def on_analysis(self) -> None:
        self._console.progress("")
        self._console.info("workbench", "Analyzing the history...")

    async def watch(self, active_faults: Mapping[str, str]) -> None:
        """Updates the progress line until the time limit. Aborts the run if stdout fails."""
        start = now()
        while (elapsed := now() - start) < self._record.options.time_limit:
            if self._console.write_error:
                raise Aborted(
                    "write-failed", file="stdout", error=self._console.write_error.strerror
                )
            faults = ", ".join(f"{name}: {label}" for name, label in active_faults.items())
            self._console.progress(self.line(int(elapsed * SECOND), faults))
            self._report_problems()
            await asyncio.sleep(self._console.progress_interval)

    def _report_problems(self) -> None:
        for monitor in self._monitors.copy():
            if findings := monitor(self._record):
                self._monitors.remove(monitor)
                text = "\n".join(render(finding, self._record) for finding in findings)
                self._console.print(
                    f"\n{text}\nThe test is still running. Press Ctrl-C to stop it.\n"
                )
                self._console.flush()

    def _count_new_completions(self) -> None:
        """Records the outcomes and latencies of the operations completed since the last call."""
        events = self._record.history[self._events_read :]
        self._events_read += len(events)
        for op in completed_operations(events, self._invocations):
            self._completions[outcome(op)] += 1
            if op.type == "ok":
                self._latencies.append(op.latency)

    def line(self, elapsed: int, faults: str) -> str:
        """Returns the progress line, `elapsed` ns into the run."""
        self._count_new_completions()
        seconds = elapsed / SECOND
        total = self._completions.total()

        parts = [f"{seconds:.0f} of {self._record.options.time_limit:g} s", f"{total:,} operations"]
        if total and seconds:
            served = self._completions["ok"] + self._completions["rejected"]
            parts += [f"{percent(served / total, decimals=0)} served", f"{total / seconds:,.1f}/s"]
        if self._latencies:
            parts.append(f"{milliseconds(median_low(self._latencies))} ms")

        if leadership := leader(self.states):
            node_id, term = leadership
            parts.append(f"leader {node_id} (term {term})")
        # Print "no known leader" only if the nodes log Raft roles. A program that logs no roles may
        # not use a leader at all.
        elif self.states:
            parts.append("no known leader")

        if faults:
            parts.append(faults)
        return ", ".join(parts)
