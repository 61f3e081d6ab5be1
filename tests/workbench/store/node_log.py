"""A node's log, node-logs/<node>.log: its stderr, with a timestamp on each line.

If invalid output on stdout stops the run, that output is logged here too.

     0.012  --- n1: start 1
     0.241  n1 term 1: follower of n0
     6.125  --- n1: killed

Times are in seconds, on the same clock as the history; simulated runs use six decimals. A line that
starts with --- is called a mark. The workbench writes one when it starts, kills, pauses or resumes
the node.
"""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path

from workbench.clock import now
from workbench.model.protocol import Aborted

MARK_PREFIX = "--- "
WRITE_COST = 200  # bytes that each write counts toward a log's `room`, for the time that it takes
TIMED_LINE = re.compile(r" *(\d+\.\d+)  (.*)")


class NodeLog:
    """Writes a node's log, across restarts of the node."""

    def __init__(self, folder: Path, node_id: str, decimals: int = 3) -> None:
        self._path = folder / f"{node_id}.log"
        self._file = self._path.open("wb", buffering=0)
        self._node_id = node_id
        self._decimals = decimals
        self._starts = 0
        self.room = math.inf  # in bytes; once it is used up, further lines are discarded

    def started(self) -> None:
        """Logs that the node has started or restarted."""
        self._starts += 1
        self.mark(f"start {self._starts}")

    def mark(self, text: str) -> None:
        self.write([f"{MARK_PREFIX}{self._node_id}: {text}".encode()])

    def write(self, lines: Iterable[bytes]) -> None:
        """Appends lines, which must not include their newline. Raises Aborted on a write error."""
        if self.room < 0:
            return

        width = self._decimals + 4  # with three digits and the decimal point
        time = f"{now():{width}.{self._decimals}f}  ".encode()
        data = memoryview(b"".join(time + line + b"\n" for line in lines))
        self.room -= WRITE_COST + len(data)
        if self.room < 0:
            data = memoryview(time + f"{MARK_PREFIX}{self._node_id}: the log is full\n".encode())

        try:
            while data and not self._file.closed:  # an unbuffered write may be partial
                written = self._file.write(data)
                data = data[written:]
        except OSError as error:
            self._file.close()
            raise Aborted("write-failed", file=str(self._path), error=error.strerror) from error

    def final_output(self) -> list[str]:
        """Returns the lines that the node logged within one second of the end of its log.

        Lines from before the node's most recent start, kill, pause or resume are left out.
        """
        recent = deque[tuple[float, str]]()  # (time, text), oldest first
        for time, text in read(self._path):
            if text.startswith(MARK_PREFIX):
                recent.clear()
                continue
            while recent and recent[0][0] < time - 1:
                recent.popleft()
            recent.append((time, text))
        return [text for _, text in recent]

    def close(self) -> None:
        self._file.close()


def read(log: Path) -> Iterator[tuple[float, str]]:
    """Yields (time in seconds, text) for each line. Skips lines without a timestamp."""
    with log.open("rb") as lines:  # streamed, because a log may not fit in memory
        for line in lines:
            if match := TIMED_LINE.match(line.decode(errors="replace")):
                yield float(match[1]), match[2].rstrip()
