"""g-set: a set that only grows.

    {"type": "add", "element": 7}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": [5, 7]}

Elements are integers, and all are different. A read asks for all elements that
the node knows, in any order.

No acknowledged element may be lost. At the end all faults are over, the nodes
have 10 s to recover, and every client reads. Then each element that got an
add_ok must be there.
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
from workbench.workloads.workload import FINAL_MARK, Do, Workload, expect_list


class GrowingSet(Workload):
    """Adds the elements 0, 1, 2, ..., and reads as often."""

    final_operation = "read"
    adds: ClassVar[str]  # the name of the operation that adds an element

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._size = 0  # the next element
        self.acknowledged = set[int]()

    def draw(self) -> tuple[str, int | None]:
        if self.random.random() < 0.5:
            self._size += 1
            return self.adds, self._size - 1
        return "read", None

    async def finish(self, threads: Sequence[Do]) -> None:
        """Does the final reads on all threads at once, and again in turn if they hide a loss.

        An element is lost if the read that begins last lacks it. In Maelstrom chance decides which
        thread that is, so a node that lacks elements may pass. So if the last answer is complete,
        but another one is not, the threads read again, the one with the fewest elements last.
        """
        reads = await asyncio.gather(*[do("read", None, FINAL_MARK) for do in threads])
        answers = [
            (self._elements(op), do)
            for op, do in zip(reads, threads, strict=True)
            if op.type == "ok"
        ]
        sets = [elements for elements, _ in answers]
        union = self.acknowledged.union(*sets)
        if sets and sets[-1] == union and any(elements != union for elements in sets):
            for _, do in sorted(answers, key=lambda answer: -len(answer[0])):
                await do("read", None, FINAL_MARK)

    def _elements(self, read: Op) -> set[int]:
        """Returns the elements in a read's answer, without those that nobody has added."""
        elements = {element for element in read.value or () if type(element) is int}
        return elements & {*range(self._size)}

    def check(self, history: Sequence[Op]) -> Verdict:
        return set_full.check(history)


class GSet(GrowingSet):
    """Adds the elements 0, 1, 2, ..., and reads as often."""

    name = "g-set"
    adds = "add"
    catches_errors = False

    async def add(self, client: Client, element: int) -> int:
        await client.call("add", {"element": element})
        self.acknowledged.add(element)
        return element

    async def read(self, client: Client, value: None) -> list[Any] | None:
        return expect_list(await client.call("read", {}, "value"), "value")
