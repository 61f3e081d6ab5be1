"""g-counter: a grow-only counter, shared by all nodes.

    {"type": "add", "delta": 3}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": 12}

Deltas are non-negative integers.

Only the final reads decide the verdict. At the end of the run all faults stop, the
nodes get 10 s to recover, and every client reads. Each read must return the sum of
all acknowledged deltas. An add that got an error or timed out may or may not be included.
"""

from __future__ import annotations

from workbench.workloads.pn_counter import PnCounter


class GCounter(PnCounter):
    """Generates pn-counter's operations without the negative adds, so about 2/3 are reads."""

    name = "g-counter"

    def generate_op(self) -> tuple[str, int | None]:
        while True:
            f, value = super().generate_op()
            if value is None or value > 0:
                return f, value
