"""Shows a run in the terminal: Jepsen's log lines, and a progress line."""

from __future__ import annotations

import os
import shutil
import sys
from collections import Counter, deque
from datetime import datetime, timezone
from statistics import median_low

from ..clock import SECOND, milliseconds
from ..files.history import Op, outcome, paired, shorten, to_txt
from ..files.life import leader
from .record import Record

LATENCY_WINDOW_OPS = 20  # the progress line shows the median of this many latest latencies
GREEN, RED, YELLOW = "\x1b[32m", "\x1b[31m", "\x1b[33m"
MAX_OPERATION_CHARS = 300


class Console:
    """Prints lines to stdout in Jepsen's format, and the progress.

    On a terminal, the progress is a single line that is updated in place. Elsewhere it is a new
    log line every few seconds. `lost` is the first error of writing to stdout; after it the
    console prints nothing. A closed stdout must not cost the run its results.
    """

    def __init__(self, is_quiet: bool = False) -> None:
        self._is_quiet = is_quiet  # prints nothing
        self.log: list[str] = []  # all lines, including the hidden ones
        self._out = sys.stdout  # a simulated node redirects sys.stdout during its turns
        self._is_terminal = self._out.isatty() and os.environ.get("TERM") != "dumb"
        # NO_COLOR: see https://no-color.org
        self._has_colours = self._is_terminal and not os.environ.get("NO_COLOR")
        self._progress = ""
        self.progress_interval = 0.2 if self._is_terminal else 5.0  # seconds
        self.lost: OSError | None = None

    def info(self, thread: str, text: str) -> None:
        """Prints a line like those of Jepsen's log."""
        now = f"{datetime.now(timezone.utc):%Y-%m-%d %H:%M:%S,%f}"[:-3]
        self.print(f"{now}{{GMT}}\tINFO\t[{thread}] {text}")

    def op(self, worker: int | str, op: Op) -> None:
        """Prints an event of the history, as shown in Maelstrom's tutorial."""
        if not self._is_quiet:
            name = worker if isinstance(worker, str) else f"worker {worker}"
            self.info(f"jepsen {name}", f"jepsen.util: {shorten(to_txt(op), MAX_OPERATION_CHARS)}")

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
        """Shows the progress; an empty text removes the line."""
        if self._is_terminal:
            # A wider text would wrap into a second line that is never overwritten. The last column
            # stays free, because some terminals wrap as soon as it is filled.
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
        """Flushes stdout."""
        self._write("", flush=True)

    def close(self) -> None:
        """Raises OSError if some of the output could not be printed."""
        if self.lost:
            raise OSError(self.lost.errno, self.lost.strerror, "stdout") from self.lost

    def _write(self, text: str, flush: bool) -> None:
        if self.lost or self._is_quiet:
            return
        try:
            self._out.write(text)
            if flush:
                self._out.flush()
        except OSError as error:
            self.lost = error


class Progress:
    """Computes the progress line of a run; each event is read only once."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._events_read = 0
        self._invocations: dict[int | str, Op] = {}  # invocations of the operations in progress
        self._completions: Counter[str] = Counter()  # completed operations by outcome
        self._latencies: deque[int] = deque(maxlen=LATENCY_WINDOW_OPS)  # latencies in ns

    def line(self, now: int, faults: str) -> str:
        """Returns the line; `now` is in ns since the start."""
        events = self._record.history[self._events_read :]
        self._events_read += len(events)
        for op, invocation in paired(events, self._invocations):
            self._completions[outcome(op)] += 1
            if op.type == "ok":
                self._latencies.append(op.time - invocation.time)
        seconds, total = now / SECOND, self._completions.total()
        parts = [f"{seconds:.0f} of {self._record.options.time_limit:g} s", f"{total:,} operations"]
        if total and seconds:
            served = self._completions["ok"] + self._completions["rejected"]
            parts += [f"{served / total:.0%} served", f"{total / seconds:,.1f}/s"]
        if self._latencies:
            parts.append(f"{milliseconds(median_low(self._latencies))} ms")
        if leadership := leader(self._record.states):
            node_id, term = leadership
            parts.append(f"{node_id} leads term {term}")
        elif self._record.states:  # nodes that never report roles may have no leader at all
            parts.append("no leader heard")
        return ", ".join([*parts, faults] if faults else parts)
