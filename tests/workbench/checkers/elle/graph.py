"""The dependency graph of a history's transactions, and the search for its cycles.

| edge     | T1 precedes T2 because                                   |
|----------|----------------------------------------------------------|
| ww       | T2 overwrote (or appended after) a version that T1 wrote |
| wr       | T2 read a version that T1 wrote                          |
| rw       | T2 overwrote (or appended after) a version that T1 read  |
| process  | the same process ran T1, then T2                         |
| realtime | T1 completed before T2 was invoked                       |

A cycle is classified by its edges (A. Adya, Weak consistency, 1999; elle.txn/cycle-anomaly-specs).
The type gets the suffix `-process` or `-realtime` if the cycle needs an edge of that kind.

| type               | edges                             |
|--------------------|-----------------------------------|
| G0                 | only ww                           |
| G1c                | ww, and at least one wr           |
| G-single-item      | exactly one rw                    |
| G-nonadjacent-item | several rw, never two in a row    |
| G2-item            | several rw, two of them in a row  |

Each strongly connected component is searched separately, in linear time per consistency model.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, NamedTuple, TypeVar

from workbench.checkers.elle.consistency_models import MODELS, WEAKER_MODELS, cycle_exists_type
from workbench.model.finding import Finding
from workbench.model.history import Op, Operation
from workbench.model.verdict import reason

# Edge labels. An edge may have several, so they form a bit mask.
WW, WR, RW, PROCESS, REALTIME = 1, 2, 4, 8, 16
LABEL_NAMES = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime"}

ISOLATION_EDGES = {
    "read-uncommitted": WW,
    "read-committed": WW | WR,
    "snapshot-isolation": WW | WR,  # plus non-adjacent rw edges; see `_allows_rw`
    "repeatable-read": WW | WR | RW,
    "serializable": WW | WR | RW,
}
# For each model that is defined by cycles, a mask of edge labels: the model forbids any cycle that
# consists of such edges. Weaker models come first.
CYCLE_EDGES = {
    prefix + level: edges | ordering
    for prefix, ordering in {"": 0, "strong-session-": PROCESS, "strong-": REALTIME}.items()
    for level, edges in ISOLATION_EDGES.items()
    if prefix + level in MODELS
}

Node = TypeVar("Node", bound=Hashable)
Edges = dict[int, dict[int, int]]  # label masks, by source and target vertex


class Dependency(NamedTuple):
    """The evidence for a ww, wr or rw edge from T1 to T2."""

    key: Any
    version: Any  # the version that T1 wrote or read
    next_version: Any = None  # the version that T2 wrote; None for a wr edge
    is_unread: bool = False  # no read observed `next_version`


class Graph:
    """A dependency graph. Each vertex is the history index of a transaction's completion."""

    def __init__(self, transactions: Iterable[Operation], precedence: Sequence[int]) -> None:
        """Creates a graph without edges.

        If an edge gets several labels, it is reported under whichever comes first in `precedence`.
        """
        self.transactions = {txn.completion.index: txn for txn in transactions}
        self.precedence = (*precedence, PROCESS, REALTIME)
        self.edges: Edges = {vertex: {} for vertex in self.transactions}
        self.dependencies: dict[tuple[int, int, int], Dependency] = {}  # by source, target, label
        self.is_empty = True

    def link(
        self,
        source: int,
        target: int,
        label: int,
        dependency: Dependency | None = None,
        allow_loop: bool = False,
    ) -> None:
        """Adds an edge. An edge from a transaction to itself is ignored unless `allow_loop`."""
        if source != target or allow_loop:
            self.edges[source][target] = self.edges[source].get(target, 0) | label
            self.is_empty = False
            if dependency:
                self.dependencies.setdefault((source, target, label), dependency)

    def link_processes(self) -> None:
        """Links the consecutive ok transactions of each process (elle.core/process-graph)."""
        latest: dict[int | str, int] = {}
        for vertex, op in self.transactions.items():
            if op.type == "ok":
                if op.process in latest:
                    self.link(latest[op.process], vertex, PROCESS)
                latest[op.process] = vertex

    def link_realtime(self, ops: Iterable[Op]) -> None:
        """Links each ok transaction to those invoked after it completed (elle.core/realtime-graph).

        Edges that follow by transitivity are omitted. A transaction without an invocation may have
        begun at any time, so it gets no incoming edges.
        """
        vertices = {txn.invocation.index: vertex for vertex, txn in self.transactions.items()}
        frontier: dict[int, None] = {}  # ordered set of the latest completed transactions
        predecessors: dict[int, list[int]] = {}
        for op in ops:
            if op.type == "ok":
                for superseded in predecessors.get(op.index, ()):
                    frontier.pop(superseded, None)
                frontier[op.index] = None
            elif op.type == "invoke" and op.index in vertices:
                predecessors[vertices[op.index]] = list(frontier)
                for earlier in frontier:
                    self.link(earlier, vertices[op.index], REALTIME)
            elif op.type == "invoke" and frontier:
                # Elle's graph would have an edge to this failed or incomplete transaction. No cycle
                # can use that edge, so only record that the graph is not empty.
                self.is_empty = False

    def label(self, source: int, target: int) -> int:
        """Returns the label under which an edge is reported."""
        return next(label for label in self.precedence if self.edges[source][target] & label)


def cycle_anomalies(graph: Graph) -> Iterator[Finding]:
    """Yields the anomalies of each strongly connected component.

    These are the weakest models that the component violates, and the cycles that prove it.
    """
    for component in _cyclic_subgraphs(graph.edges):
        by_model: dict[str, list[int]] = {}
        for model, mask in CYCLE_EDGES.items():
            is_implied = by_model.keys() & WEAKER_MODELS[model]
            if not is_implied and (cycle := _violating_cycle(component, model)):
                by_model[model] = cycle
                yield reason(
                    "cycle-exists",
                    type=cycle_exists_type(model),
                    model=model,
                    indices=sorted(cycle),
                    edges=[name for label, name in LABEL_NAMES.items() if mask & label],
                    allows_rw=_allows_rw(model),
                )

        # Prefer a G-single cycle that needs no process or real-time edges.
        g_single = _g_single_cycle(component, WW | WR) or _g_single_cycle(component, ~RW)
        distinct = {frozenset(cycle): cycle for cycle in [*by_model.values(), g_single] if cycle}
        for cycle in distinct.values():
            yield _cycle_finding(graph, cycle)


def _cycle_finding(graph: Graph, cycle: Sequence[int]) -> Finding:
    """Returns the finding for a cycle.

    Entry i of the finding's "edges" leads from transaction i to the next transaction in the cycle.
    Each entry holds the label's name, followed by the fields of the edge's `Dependency`, if any.
    """
    labels, edges, keys, values = [], [], [], []
    for source, target in pairwise([*cycle, cycle[0]]):
        label = graph.label(source, target)
        labels.append(label)
        if dependency := graph.dependencies.get((source, target, label)):
            edges.append([LABEL_NAMES[label], *dependency])
            keys.append(dependency.key)
            values += [dependency.version, dependency.next_version]
        else:
            edges.append([LABEL_NAMES[label]])

    return reason(
        "dependency-cycle",
        *(graph.transactions[vertex].completion for vertex in cycle),
        keys=keys,
        values=values,
        type=_cycle_type(labels),
        edges=edges,
    )


def _cycle_type(labels: Sequence[int]) -> str:
    if labels.count(RW) == 1:
        base = "G-single-item"
    elif RW in labels:
        has_adjacent_rw = (RW, RW) in pairwise([*labels, labels[0]])
        base = "G2-item" if has_adjacent_rw else "G-nonadjacent-item"
    else:
        base = "G1c" if WR in labels else "G0"
    if REALTIME in labels:
        return f"{base}-realtime"
    return f"{base}-process" if PROCESS in labels else base


def _cyclic_subgraphs(edges: Edges) -> Iterator[Edges]:
    """Yields the subgraph of each strongly connected component with more than one vertex."""
    for component in components(sorted(edges), lambda vertex: edges[vertex]):
        if len(component) > 1:
            members = set(component)
            yield {
                source: {
                    target: mask for target, mask in edges[source].items() if target in members
                }
                for source in sorted(component)
            }


def _allows_rw(model: str) -> bool:
    """Whether a cycle that violates the model may also have rw edges, but never two in a row."""
    return model.endswith("snapshot-isolation")


def _violating_cycle(edges: Edges, model: str) -> list[int]:
    """Returns a short cycle that violates the model; [] if there is none."""
    mask = CYCLE_EDGES[model]
    allows_rw = _allows_rw(model)

    def successors(node: tuple[int, bool]) -> Iterator[tuple[int, bool]]:
        vertex, may_take_rw = node
        for target, labels in edges[vertex].items():
            if labels & mask:
                yield target, allows_rw
            if may_take_rw and labels & RW:
                yield target, False

    groups = components([(vertex, False) for vertex in edges], successors)
    cyclic = [group for group in groups if len(group) > 1 or group[0] in successors(group[0])]
    if not cyclic:
        return []
    smallest = min(cyclic, key=len)
    start = min(smallest)
    return [vertex for vertex, _ in _shortest_path(start, start, successors)]


def _g_single_cycle(edges: Edges, mask: int) -> list[int]:
    """Returns a short cycle with one rw edge and all other edges in `mask`; [] if there is none."""

    def successors(vertex: int) -> list[int]:
        return [target for target, labels in edges[vertex].items() if labels & mask]

    bit = {vertex: 1 << position for position, vertex in enumerate(edges)}
    reachable: dict[int, int] = {}  # a bit set of vertices, by starting vertex
    for component in components(edges, successors):
        reached = sum(bit[vertex] for vertex in component)
        for vertex in component:
            for target in successors(vertex):
                reached |= reachable.get(target, 0)
        reachable |= dict.fromkeys(component, reached)

    for source, targets in edges.items():
        for target, labels in targets.items():
            if labels & RW and reachable[target] & bit[source]:
                return [source, *_shortest_path(target, source, successors)]
    return []


# General graph algorithms


def components(
    nodes: Iterable[Node], successors: Callable[[Node], Iterable[Node]]
) -> Iterator[list[Node]]:
    """Yields the strongly connected components in reverse topological order.

    This is Tarjan's algorithm, made iterative because paths can exceed Python's recursion limit
    (R. Tarjan, Depth-first search and linear graph algorithms, 1972).
    """
    index: dict[Node, int] = {}
    lowlink: dict[Node, int] = {}
    stack: list[Node] = []
    on_stack: set[Node] = set()
    frames: list[tuple[Node, Iterator[Node]]] = []

    def visit(node: Node) -> None:
        index[node] = lowlink[node] = len(index)
        stack.append(node)
        on_stack.add(node)
        frames.append((node, iter(successors(node))))

    for root in nodes:
        if root not in index:
            visit(root)
        while frames:
            node, remaining = frames[-1]
            for successor in remaining:
                if successor not in index:
                    visit(successor)
                    break
                if successor in on_stack:
                    lowlink[node] = min(lowlink[node], index[successor])
            else:
                frames.pop()
                if frames:
                    parent, _ = frames[-1]
                    lowlink[parent] = min(lowlink[parent], lowlink[node])
                if lowlink[node] == index[node]:
                    component = [stack.pop()]
                    while component[-1] != node:
                        component.append(stack.pop())
                    on_stack.difference_update(component)
                    yield component


def _shortest_path(
    start: Node, end: Node, successors: Callable[[Node], Iterable[Node]]
) -> list[Node]:
    """Returns the shortest non-empty path from `start` to `end`, omitting the final node.

    `end` must be reachable from `start`.
    """
    parent: dict[Node, Node] = {}
    queue = deque([start])
    while end not in parent:
        node = queue.popleft()
        for successor in successors(node):
            if successor not in parent:
                parent[successor] = node
                queue.append(successor)
    path = [parent[end]]
    while path[-1] != start:
        path.append(parent[path[-1]])
    return path[::-1]
