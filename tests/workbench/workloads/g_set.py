"""g-set: a grow-only set, shared by all nodes.

    {"type": "add", "element": 7}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": [5, 7]}

Elements are unique integers. A read returns all elements that the node knows of,
in any order.

No acknowledged element may be lost. At the end of the run all faults stop, the
nodes get 10 s to recover, and every client reads. These final reads must include
every acknowledged element.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from typing import Any, ClassVar

from workbench.checkers import set_full
from workbench.model.history import Op
from workbench.model.options import Settings
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict
from workbench.workloads.workload import FINAL, Perform, Workload, expect_list


class SetWorkload(Workload):
    """The base class of g-set and broadcast. Generates an even mix of reads and adds.

    The added elements are 0, 1, 2, and so on.
    """

    final_operation = "read"
    add_f: ClassVar[str]  # the name of the operation that adds an element

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._element_count = 0
        self.acknowledged: set[int] = set()

    def generate_op(self) -> tuple[str, int | None]:
        if self.random.random() < 0.5:
            element = self._element_count
            self._element_count += 1
            return self.add_f, element
        return "read", None

    async def finish(self, threads: Sequence[Perform]) -> None:
        """Runs the final reads, and repeats them if the checker would overlook a lost element.

        The checker considers an element lost only if the very last read lacks it. Maelstrom leaves
        the order of the final reads to chance, so a node that is missing elements may pass. Here,
        if the last read has all elements but another read does not, the threads read again one by
        one, and the thread that saw the fewest elements goes last.
        """
        reads = await asyncio.gather(*[perform("read", None, FINAL) for perform in threads])
        results = [
            (self._added_elements(read), perform)
            for read, perform in zip(reads, threads, strict=True)
            if read.type == "ok"
        ]
        if not results:
            return

        sets = [elements for elements, _ in results]
        complete = self.acknowledged.union(*sets)
        is_loss_hidden = sets[-1] == complete and any(elements != complete for elements in sets)
        if is_loss_hidden:
            largest_first = sorted(results, key=lambda result: len(result[0]), reverse=True)
            for _, perform in largest_first:
                await perform("read", None, FINAL)

    def _added_elements(self, read: Op) -> set[int]:
        """Returns the elements of a read, ignoring any that no client added."""
        integers = {element for element in read.value or () if type(element) is int}
        return integers.intersection(range(self._element_count))

    def check(self, history: Sequence[Op]) -> Verdict:
        return set_full.check(history)


class GSet(SetWorkload):
    name = "g-set"
    add_f = "add"
    catches_errors = False

    async def add(self, client: Client, element: int) -> int:
        await client.call("add", {"element": element})
        self.acknowledged.add(element)
        return element

    async def read(self, client: Client, value: None) -> list[Any] | None:
        reply = await client.call("read", {}, "value")
        return expect_list(reply, "value")
