"""The part of a run that its page shows. Times are in ns."""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

from workbench.clock import SECOND
from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import Op, Operation, clients, operations
from workbench.model.journal import Envelope
from workbench.model.record import Record
from workbench.store import node_log, roles

MAX_MESSAGES_DRAWN = 60
MESSAGES_BEFORE_EVENT = 15  # drawn before the event that a reason names
MAX_FINDINGS_DRAWN = 8  # findings that get a diagram of their messages
MAX_ZOOMED_MESSAGES = 300  # drawn if the user chose a stretch of time
LOG_RESOLUTION_NS = 1000  # the times in a simulated node's log are rounded to this
MAX_LOG_LINES = 50  # drawn between the messages
# Other names that nemeses give to the ends of a fault, besides start-X and stop-X.
FAULT_STARTED_BY = {"kill": "kill", "pause": "pause"}
FAULT_ENDED_BY = {"start": "kill", "resume": "pause"}
# Matches a node's first start, messages logged by Maelstrom's libraries, and stack frames. Only a
# line's first brace is tried, because a search from each of thousands of braces takes minutes.
SKIPPED_LOG_LINE = re.compile(
    r': start 1$|^[^{]*\{.*"dest":.*\}|\b(Received|Sending|Envelope):? \{|'
    r"^\s|^\W+$|^goroutine \d|^created by |"
    r"\((0x[\da-f, x]*|\.\.\.)\)$"
)


class LogLine(NamedTuple):
    """A line of a node's log, which has what the node wrote to stderr. Its time is in ns."""

    time: int
    node: str
    text: str


class Fault(NamedTuple):
    """A fault between two times, and its details as EDN."""

    start: int
    end: int
    name: str
    details: str


class Window:
    """The part of a run that its page shows: all, or that between two times, given in seconds."""

    def __init__(
        self,
        record: Record,
        findings: Sequence[Finding],
        start: float | None = None,
        end: float | None = None,
    ) -> None:
        self.record, self.findings = record, findings
        self.faulty_files = {**record.unreadable_files}  # why each cannot be read
        self.is_whole = start is None and end is None
        until = max((op.time for op in record.history), default=0)
        self.start = 0 if start is None else int(start * SECOND)
        self.end = until if end is None else int(end * SECOND)
        try:
            all_operations = operations(clients(record.history), until)
            self.operations: list[Operation] = self._within(all_operations)
        except ValueError as error:  # an operation has an end, but no beginning
            self.operations, self.faulty_files["history.edn"] = [], str(error)
        self.faults: list[Fault] = self._within(faults(record.history, until))
        self.role_spans: list[roles.Span] = []
        logs = record.folder.glob("node-logs/*.log")
        self.logs = sorted(logs, key=lambda log: natural_key(log.stem))
        for log in self.logs:
            spans = [*roles.spans(log, until)]
            if any(span.state.name != roles.SILENT for span in spans):
                self.role_spans += self._within(spans)
        self.drawn_messages = self._messages_to_draw()
        ids = {
            id
            for finding in findings[:MAX_FINDINGS_DRAWN]
            for id in finding.messages[:MAX_MESSAGES_DRAWN]
        }
        self.named_messages = {id: record.journal[id] for id in ids & record.journal.keys()}

    def _within(self, spans: Iterable[Any]) -> list[Any]:
        return [span for span in spans if span.start <= self.end and span.end >= self.start]

    @property
    def named_operations(self) -> list[Operation]:
        """The operations that the findings name, in their order."""
        indices = [index for finding in self.findings for index in sorted(finding.operations)]
        if not indices:
            return []
        by_index = {}
        for op in self.operations:
            by_index[op.start_index] = by_index[op.end_index] = op
        return [by_index[index] for index in indices if index in by_index]

    @property
    def moment(self) -> int | None:
        """The time of the first event that the findings name; None if they name none."""
        times = [finding.time for finding in self.findings if finding.time is not None]
        times += [op.start for op in self.named_operations]
        return times[0] if times else None

    def _messages_to_draw(self) -> Sequence[Envelope]:
        """Returns the messages around the first reason, or the first ones; all if they are few.

        If the user chose a stretch of time, returns the first messages of that stretch.
        """
        messages = self.record.messages
        if not self.is_whole:
            stretch = [message for message in messages if self.start <= message.sent_at <= self.end]
            return stretch[:MAX_ZOOMED_MESSAGES]
        if len(messages) <= MAX_MESSAGES_DRAWN:
            return messages
        moment = self.moment or min((op.start for op in self.operations), default=0)
        place = bisect_left(messages, moment, key=lambda message: message.sent_at)
        first = max(0, place - MESSAGES_BEFORE_EVENT) if self.moment else place
        return messages[first : first + MAX_MESSAGES_DRAWN]

    def log_lines(self, messages: Sequence[Envelope]) -> list[LogLine]:
        """Returns the first MAX_LOG_LINES lines that nodes wrote during these messages of the run.

        Lines before the first message of the run and after the last one count, too. Lines that only
        repeat a message are left out, and so is the first start.
        """
        if not messages:
            return []
        first, last = self.record.messages[0], self.record.messages[-1]
        start = -math.inf if messages[0] is first else messages[0].sent_at
        last_time = max(max(message.received_at, default=message.sent_at) for message in messages)
        end = math.inf if messages[-1] is last else last_time + LOG_RESOLUTION_NS
        log_lines: list[LogLine] = []
        for log in sorted(self.logs):
            lines = (
                LogLine(round(time * SECOND), log.stem, text)
                for time, text in node_log.read(log)
                if not SKIPPED_LOG_LINE.search(text)
            )
            lines = (line for line in lines if start <= line.time <= end)
            log_lines += islice(lines, MAX_LOG_LINES)
        return sorted(log_lines, key=lambda line: line.time)[:MAX_LOG_LINES]


def natural_key(name: str) -> tuple[int, str]:
    """Returns a sort key that puts n2 before n10."""
    return len(name), name


def faults(events: Iterable[Op], until: int) -> Iterator[Fault]:
    """Yields the faults. A nemesis notes each end of a fault twice: the request, and its result."""
    open_faults: dict[str, tuple[int, Any]] = {}
    for op in events:
        if op.process != "nemesis":
            continue
        verb, _, name = op.f.partition("-")
        started = FAULT_STARTED_BY.get(op.f, name if verb == "start" else "")
        ended = FAULT_ENDED_BY.get(op.f, name)
        if started:
            start, _ = open_faults.get(started, (op.time, None))
            open_faults[started] = start, op.value
        elif ended in open_faults:
            start, value = open_faults.pop(ended)
            yield Fault(start, op.time, ended, edn.dumps(value))
    for name, (start, value) in open_faults.items():
        yield Fault(start, until, name, edn.dumps(value))
