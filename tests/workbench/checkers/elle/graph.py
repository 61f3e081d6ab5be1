"""Searches a graph of transactions for cycles of each type. elle.py says what the types mean.

The search works on one strongly connected component at a time, since a cycle cannot leave it.
It takes time linear in the number of edges, for each model.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, TypeVar

from workbench.checkers.elle.consistency_models import WEAKER_MODELS
from workbench.model.history import Pair

WW, WR, RW, PROCESS, REALTIME = 1, 2, 4, 8, 16
EDGE_NAMES = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime"}

Node = TypeVar("Node", bound=Hashable)
# Edges by their first and second vertex. An edge is a set of reasons: a sum of WW, WR, ...
Adjacency = dict[int, dict[int, int]]


class Access(NamedTuple):
    """The key and the versions that make one transaction depend on another."""

    key: Any
    version: Any  # the version that the first transaction wrote or read
    after: Any = None  # the next version, which the second transaction wrote; None if it read
    unread: bool = False  # whether no read shows `after`


class Graph:
    """The dependency graph of transactions. A vertex is the index of a completion."""

    def __init__(self, pairs: Iterable[Pair], labels: Sequence[int]) -> None:
        self.pairs = {pair.completion.index: pair for pair in pairs}
        self.labels = (*labels, PROCESS, REALTIME)  # an edge is named after its first reason here
        self.out: Adjacency = {vertex: {} for vertex in self.pairs}
        self.why: dict[tuple[int, int, int], Access] = {}  # by vertices and reason
        self.empty = True

    def link(
        self, before: int, after: int, reason: int, why: Access | None = None, loops: bool = False
    ) -> None:
        """Adds an edge. Leaves out edges from a transaction to itself, unless `loops` is True."""
        if before != after or loops:
            self.out[before][after] = self.out[before].get(after, 0) | reason
            self.empty = False
            if why:
                self.why.setdefault((before, after, reason), why)

    def reasons(self, cycle: Sequence[int]) -> list[int]:
        """Returns the reason after which each edge of a cycle is named."""
        edges = zip(cycle, [*cycle[1:], cycle[0]], strict=True)
        return [
            next(label for label in self.labels if self.out[before][after] & label)
            for before, after in edges
        ]


def components(
    nodes: Iterable[Node], successors: Callable[[Node], Iterable[Node]]
) -> Iterator[list[Node]]:
    """Yields the strongly connected components in reverse topological order.

    This is Tarjan's algorithm, with a stack in place of recursion (R. Tarjan, Depth-first search
    and linear graph algorithms, 1972).
    """
    number: dict[Node, int] = {}
    low: dict[Node, int] = {}
    path: list[Node] = []  # visited nodes whose component is not complete
    on_path: set[Node] = set()
    work: list[tuple[Node, Iterator[Node]]] = []

    def visit(node: Node) -> None:
        number[node] = low[node] = len(number)
        path.append(node)
        on_path.add(node)
        work.append((node, iter(successors(node))))

    for root in nodes:
        if root not in number:
            visit(root)
        while work:
            node, rest = work[-1]
            for after in rest:
                if after not in number:
                    visit(after)
                    break
                if after in on_path:
                    low[node] = min(low[node], number[after])
            else:
                work.pop()
                if work:
                    outer = work[-1][0]
                    low[outer] = min(low[outer], low[node])
                if low[node] == number[node]:
                    component = [path.pop()]
                    while component[-1] != node:
                        component.append(path.pop())
                    on_path.difference_update(component)
                    yield component


def cyclic_subgraphs(out: Adjacency) -> Iterator[Adjacency]:
    """Yields the subgraph of each strongly connected component with more than one vertex."""
    for component in components(sorted(out), lambda vertex: out[vertex]):
        if len(component) > 1:
            members = set(component)
            yield {
                vertex: {after: why for after, why in out[vertex].items() if after in members}
                for vertex in sorted(component)
            }


# Does a cycle exist?

_EDGES_BY_ISOLATION_LEVEL = {
    "read-uncommitted": WW,
    "read-committed": WW | WR,
    "snapshot-isolation": WW | WR,  # and an rw edge may follow each of these edges
    "repeatable-read": WW | WR | RW,
    "serializable": WW | WR | RW,
}
# Models in Elle's order, each with the edges whose cycles rule it out.
CYCLE_EDGES = {
    time + level: mask | reason
    for time, reason in {"": 0, "strong-session-": PROCESS, "strong-": REALTIME}.items()
    for level, mask in _EDGES_BY_ISOLATION_LEVEL.items()
    if time + level in WEAKER_MODELS
}


def allows_rw(model: str) -> bool:
    """Tells whether an rw edge may follow each edge in a cycle that rules out the model."""
    return model.endswith("snapshot-isolation")


def cyclic_models(out: Adjacency) -> Iterator[tuple[str, list[int]]]:
    """Yields each weakest model whose edges have a cycle, with a short cycle."""
    models: set[str] = set()
    for model in CYCLE_EDGES:
        if not models & WEAKER_MODELS[model] and (cycle := _cycle(out, model)):
            yield model, cycle
            models.add(model)


def _cycle(out: Adjacency, model: str) -> list[int]:
    """Returns a short cycle of edges that rule out the model; [] if there is none."""
    mask, rw = CYCLE_EDGES[model], allows_rw(model)

    def successors(position: tuple[int, bool]) -> Iterator[tuple[int, bool]]:
        vertex, may_take_rw = position
        for after, reasons in out[vertex].items():
            if reasons & mask:
                yield after, rw
            if may_take_rw and reasons & RW:
                yield after, False

    candidates = components([(vertex, False) for vertex in out], successors)
    cyclic = (group for group in candidates if len(group) > 1 or group[0] in successors(group[0]))
    if not (component := min(cyclic, key=len, default=None)):
        return []
    start = min(component)
    return [vertex for vertex, _ in _shortest_path(start, start, successors)]


def g_single_cycle(out: Adjacency) -> list[int]:
    """Returns a short cycle with exactly one rw edge; [] if there is none."""
    bits = {vertex: 1 << place for place, vertex in enumerate(out)}
    for mask in (WW | WR, ~RW):  # prefer a cycle without process and realtime edges

        def successors(vertex: int) -> list[int]:
            return [after for after, reasons in out[vertex].items() if reasons & mask]  # noqa: B023

        reachable: dict[int, int] = {}  # by vertex: the bits of all vertices that its edges lead to
        for component in components(out, successors):
            reached = sum(map(bits.__getitem__, component))
            for vertex in component:
                for after in successors(vertex):
                    reached |= reachable.get(after, 0)
            reachable |= dict.fromkeys(component, reached)
        for vertex, edges in out.items():
            for after, reasons in edges.items():
                if reasons & RW and reachable[after] & bits[vertex]:
                    return [vertex, *_shortest_path(after, vertex, successors)]
    return []


def _shortest_path(
    start: Node, end: Node, successors: Callable[[Node], Iterable[Node]]
) -> list[Node]:
    """Returns the shortest path from a node to another or back to itself, without the last node."""
    came_from: dict[Node, Node] = {}
    queue = deque([start])
    while end not in came_from:
        for after in successors(node := queue.popleft()):
            if after not in came_from:
                came_from[after] = node
                queue.append(after)
    path = [came_from[end]]
    while path[-1] != start:
        path.append(came_from[path[-1]])
    return path[::-1]


def type_of(reasons: Sequence[int]) -> str:
    """Returns the type of a cycle with these edges."""
    rw = reasons.count(RW)
    if rw == 1:
        base = "G-single-item"
    elif rw:
        pairs = zip(reasons, [*reasons[1:], reasons[0]], strict=True)
        base = "G2-item" if (RW, RW) in pairs else "G-nonadjacent-item"
    else:
        base = "G1c" if WR in reasons else "G0"
    if REALTIME in reasons:
        return f"{base}-realtime"
    return f"{base}-process" if PROCESS in reasons else base
