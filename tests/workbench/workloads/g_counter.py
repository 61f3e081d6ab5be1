"""g-counter: a counter that only grows. All nodes together keep one counter.

    {"type": "add", "delta": 3}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": 12}

A delta is an integer, 0 or more.

Only the last reads are judged. At the end all faults are over, the nodes have
10 s to recover, and every client reads. Each must find the sum of all deltas
that got an add_ok. A delta whose add got an error or no reply may be in the sum
or not.
"""

from __future__ import annotations

from workbench.workloads.pn_counter import PnCounter


class GCounter(PnCounter):
    """Does pn-counter's operations without the negative adds, so two of three are reads."""

    name = "g-counter"

    def draw(self) -> tuple[str, int | None]:
        while True:
            f, value = super().draw()
            if value is None or value > 0:
                return f, value
