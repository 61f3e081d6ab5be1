"""What a conformance test consists of, and the decorator that defines one."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from workbench.conformance.script import Script

Test = Callable[[Script], Awaitable[None]]


class Rule(NamedTuple):
    """A rule of Raft, and its test."""

    test: Test
    chapter: int
    section: str
    nodes: int  # the size of the cluster, including n1
    # The other tests of this chapter and the later ones run only if this one passes. They rely on
    # its rule, or on what it learns about the node.
    is_prerequisite: bool
    tutorial_fails: bool  # whether the tutorial's own code fails the test

    @property
    def name(self) -> str:
        return self.test.__name__.replace("_", "-")

    @property
    def paragraphs(self) -> list[str]:
        """The rule, and then any hints."""
        docstring = str(inspect.getdoc(self.test))
        return [" ".join(paragraph.split()) for paragraph in docstring.split("\n\n")]


DEFINED: list[Rule] = []  # each module adds its tests in order


def rule(
    chapter: int,
    section: str,
    nodes: int = 3,
    prerequisite: bool = False,
    tutorial_fails: bool = False,
) -> Callable[[Test], Test]:
    """Adds a test to DEFINED."""

    def add(test: Test) -> Test:
        DEFINED.append(Rule(test, chapter, section, nodes, prerequisite, tutorial_fails))
        return test

    return add
