"""A power loss at every point of the storage code.

A node follows `SCRIPT` on a simulated disk. Before each file operation and after each message that
it sends, the run records the disk and what the node has acknowledged. Then another node starts from
every state that a power loss could have left at each of those moments (see support/disk.py).

The script also runs once for each operation and each fault: a kill, ENOSPC or EIO. The node then
restarts, and its peers repeat their requests. So it acknowledges data that it finds in its file,
but that its predecessor may not have synced.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest

import raft
from node import Body, Message, Node
from raft import Entry, HardState, Log, Position, ReplicatedServer
from support.disk import Disk, File, FrozenFolder, Image, MacDisk, Write, power_loss_images
from tools.cluster import Single, chunks, command, write
from tools.world import InProcessNode
from workbench.run.virtual_node import Exited, Killed

NODE, PEERS = "n1", ("n0", "n2")
FOLDER = "/data/raft"  # neither level exists at first
PATH = f"{FOLDER}/{NODE}.raft"

Terms = tuple[int, ...]  # a log, as the terms of its entries

# The leader of each term, and its log. Entry i writes its term to key i, so that a snapshot shows
# which entries it replaces.
LEADERS = {1: "n0", 2: "n2", 3: "n0"}
LOGS: dict[int, Terms] = {1: (1, 1, 1), 2: (1, 2, 2), 3: (1, 2, 2, 3, 3, 3)}


@cache
def entry(index: int, term: int) -> Entry:
    return Entry(term, command(write(term, key=index), msg_id=index))


@cache
def snapshot_terms(snapshot_chunks: tuple[str, ...]) -> Terms:
    server = ReplicatedServer(Node())
    list(server.restore(snapshot_chunks))
    items = server.state_machine.map
    return tuple(items[index] for index in range(1, len(items) + 1))


def log_terms(log: Log) -> Terms:
    """Returns the whole log, including the entries that its snapshot has replaced."""
    terms, last = snapshot_terms(log.snapshot.chunks), log.snapshot.last
    assert last == (max(terms, default=0), len(terms))
    for each in log.after(last.log_index):
        terms += (each.term,)
        assert each == entry(len(terms), each.term)
    return terms


def last_position(terms: Terms) -> Position:
    return Position(max(terms, default=0), len(terms))


# What a node must remember


class Loaded(NamedTuple):
    """What a node has after a start."""

    is_damaged: bool
    state: HardState | None = None
    log: Terms = ()

    @staticmethod
    def by(node: Single) -> Loaded:
        is_damaged = node.startups[NODE].is_damaged
        if not (it := node.server.raft):
            return Loaded(is_damaged)
        state = HardState(it.term, it.voted_for, it.vote_floor)
        return Loaded(is_damaged, state, log_terms(it.log))


class Acknowledged(NamedTuple):
    """What a node's messages have told its peers."""

    has_state: bool = False
    term: int = 0
    voted_for: str | None = None  # in that term
    log: Terms = ()
    # Set when the script damages the file:
    damaged_file: bytes | None = None
    lost_position: Position = Position(0, 0)  # the node must never vote for a log behind this

    def after_request(self, request: Body) -> Acknowledged:
        """A leader's entries release the node from those that conflict, even before it replies."""
        if request["type"] == "append_entries":
            sent = LOGS[request["term"]][: request["prev_log_index"] + len(request["entries"])]
            for offset, (own, leaders) in enumerate(zip(self.log, sent, strict=False)):
                if own != leaders:
                    return self._replace(log=self.log[:offset])
        return self

    def after_reply(self, peer: str, request: Body, reply: Body) -> Acknowledged:
        new, term = self._replace(has_state=True), reply["term"]
        if term > self.term:
            new = new._replace(term=term, voted_for=None)
        match reply:
            case {"vote_granted": True}:
                return new._replace(voted_for=peer)
            case {"success": True}:
                index = request["prev_log_index"] + len(request["entries"])
            case {"done": True}:
                index = request["last_included_index"]
            case _:
                return new
        return new._replace(log=max(self.log, LOGS[term][:index], key=len))

    def after_damage(self, content: bytes) -> Acknowledged:
        """The node may be without a state for now, and must come back with its vote spent."""
        return Acknowledged(False, self.term, NODE, (), content, last_position(self.log))

    def violation(self, loaded: Loaded, image: Image) -> str | None:
        """Returns what is wrong with a node that has loaded this from this image, if anything."""
        state = loaded.state
        if loaded.is_damaged and dict(image)[PATH] != self.damaged_file:
            return "false report of damage"
        if state is None:
            return "lost state" if self.has_state else None
        if state.term < self.term:
            return "lost term"
        if state.term == self.term and self.voted_for not in (None, state.voted_for):
            return "lost vote"
        if loaded.log[: len(self.log)] != self.log:
            return "lost entries"
        if max(last_position(loaded.log), state.vote_floor) < self.lost_position:
            return "lost vote floor"
        return None


# The script


class ObservedNode(Single):
    """One incarnation of the node, which shows all its requests and replies to a `Run`."""

    def __init__(self, run: Run) -> None:
        self.observer = run
        self.requests: dict[int, Body] = {}  # by msg_id
        super().__init__(NODE, folder=run.checker.folder, is_blank=True)

    def request(self, node_id: str, body: Body, client: str = "c1") -> int:
        self.requests[self._msg_id + 1] = body
        self.observer.on_request(body)
        return super().request(node_id, body, client)

    def sent(self, node: InProcessNode, message: Message) -> None:
        request = self.requests.get(message["body"].get("in_reply_to"))
        self.observer.on_sent(message, request, has_state=bool(self.server.raft))
        super().sent(node, message)


def join(node: Single, term: int, position: tuple[int, int]) -> None:
    """Answers the node's probes until it has a state."""
    node.hear("n0", "probe")
    for peer in PEERS * 2:
        if not node.server.raft:
            node.reply(peer, term=term, position=position)
    assert node.server.raft and node.hear("n0", "probe")


def vote(node: Single, term: int) -> None:
    reply = node.hear(LEADERS[term], "request_vote", term=term, last_log_term=term)
    assert reply["vote_granted"]


def append(node: Single, term: int, after: int, up_to: int, commit: int = 0) -> None:
    log = LOGS[term]
    fields: Body = {
        "term": term,
        "prev_log_index": after,
        "prev_log_term": last_position(log[:after]).term,
        "entries": [entry(index, log[index - 1]) for index in range(after + 1, up_to + 1)],
        "leader_commit": commit,
    }
    assert node.hear(LEADERS[term], "append_entries", **fields)["success"]


def take_snapshot(node: Single, term: int, index: int) -> None:
    append(node, term, index, index, commit=index)
    node.until(lambda: node.raft.log.snapshot.last.log_index == index, seconds=0.2)


@cache
def snapshot_requests(term: int, index: int) -> list[Body]:
    return chunks(index, term, dict(enumerate(LOGS[term][:index], start=1)))


def install_snapshot(node: Single, term: int, index: int) -> None:
    for fields in snapshot_requests(term, index):
        node.hear(LEADERS[term], "install_snapshot", **fields)
    node.until(lambda: node.raft.log.snapshot.last.log_index == index, seconds=0.2)
    assert node.hear(LEADERS[term], "install_snapshot", **fields)["done"]


# A step that a fault interrupts is repeated after the restart.
SCRIPT: dict[str, Callable[[Run], None]] = {
    "first start": lambda run: join(run.node(), term=0, position=(0, 0)),
    "vote": lambda run: vote(run.node(), term=1),
    "append": lambda run: append(run.node(), term=1, after=0, up_to=1),
    "append two": lambda run: append(run.node(), term=1, after=1, up_to=3),
    "vote again": lambda run: vote(run.node(), term=2),
    "truncate": lambda run: append(run.node(), term=2, after=1, up_to=3),
    "take a snapshot": lambda run: take_snapshot(run.node(), term=2, index=2),
    "install a snapshot": lambda run: install_snapshot(run.node(), term=3, index=5),
    "kill": lambda run: run.kill(),
    "append after the restart": lambda run: append(run.node(), term=3, after=5, up_to=6),
    "damage": lambda run: run.damage(),
    "recover": lambda run: join(run.node(), term=3, position=(3, 6)),
    "append after the recovery": lambda run: append(run.node(), term=3, after=0, up_to=1),
}


class Fault(NamedTuple):
    operation: int  # counted from 0
    error: Callable[[], BaseException]


class Run:
    """One run of the script, in which at most one operation fails."""

    def __init__(self, checker: Checker, fault: Fault | None = None) -> None:
        self.checker, self.disk, self.fault = checker, checker.disk, fault
        self.acknowledged = Acknowledged()
        self.operations: list[str] = []
        self.moments: dict[tuple[FrozenFolder, Acknowledged], str] = {}  # with their descriptions
        self.process: ObservedNode | None = None
        self.step = ""
        self.must_exit = False  # from the fault until the node has exited

    def play(self) -> None:
        self.disk.reset(before=self.before_operation)
        try:
            for step, action in SCRIPT.items():
                self.step = step
                try:
                    action(self)
                except (Killed, Exited) as exit:
                    assert self.must_exit, f"unexpected exit in {self.step!r}: {exit}"
                    assert isinstance(exit, Killed) or f"{PATH} cannot be used" in str(exit)
                    self.must_exit = False
                    self.kill()
                    action(self)
                    if isinstance(exit, Exited):
                        break  # the rest would repeat the run with a kill at the same operation
                assert not self.must_exit, f"the node ignored an error in {self.operations[-1]}"
            self.record("at the end")
        finally:
            self.kill()

    def node(self) -> Single:
        """Returns the node, after starting it if it is not running."""
        self.process = self.process or ObservedNode(self)
        return self.process

    def kill(self) -> None:
        if self.process:
            self.process.nodes[NODE].kill_handler_threads()
        self.process = None

    def damage(self) -> None:
        """Stops the node, and changes a byte of its first record."""
        self.kill()
        file = self.disk.find(PATH)
        assert isinstance(file, File)
        file.change(Write(file.content.index(b"format"), b"?"))
        file.sync()
        self.acknowledged = self.acknowledged.after_damage(file.content)

    def before_operation(self, name: str) -> None:
        number = len(self.operations)
        self.operations.append(f"operation {number} ({name} in {self.step!r})")
        self.record(f"before {self.operations[-1]}")
        if self.fault and self.fault.operation == number:
            self.must_exit = True
            raise self.fault.error()

    def on_request(self, request: Body) -> None:
        self.acknowledged = self.acknowledged.after_request(request)

    def on_sent(self, message: Message, request: Body | None, has_state: bool) -> None:
        assert not self.must_exit, f"the node sent {message} after a failed operation"
        body = message["body"]
        if body["type"] not in ("init_ok", "probe"):
            assert request, f"the script does not expect {message}"
            if has_state:  # otherwise the reply promises nothing
                self.acknowledged = self.acknowledged.after_reply(message["dest"], request, body)
            self.record(f"after {body['type']} in {self.step!r}")

    def record(self, description: str) -> None:
        if self.fault and len(self.operations) <= self.fault.operation:
            return  # so far, this run is the same as the one without a fault
        self.moments.setdefault((self.disk.root.freeze(), self.acknowledged), description)


# The power losses


class Checker:
    """Checks each state that a power loss could leave, and remembers what it has checked."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self.folder = self.disk.path(FOLDER)
        self.states: set[Image] = set()
        self.loaded: dict[Image, Loaded] = {}
        self.checked: set[tuple[FrozenFolder, Acknowledged]] = set()

    def check(self, fault: Fault | None = None) -> Run:
        """Runs the script, and then tries a power loss at every moment of that run."""
        run = Run(self, fault)
        try:
            run.play()
        finally:  # if the script failed, an earlier violation may explain why
            self.check_run(run)
        return run

    def check_run(self, run: Run) -> None:
        fault = run.fault
        cause = f"{fault.error()!r} at {run.operations[fault.operation]}" if fault else "none"
        for moment, description in run.moments.items():
            if moment not in self.checked:
                self.check_moment(*moment, f"a power loss {description}; earlier fault: {cause}")
                self.checked.add(moment)

    def check_moment(self, root: FrozenFolder, acknowledged: Acknowledged, context: str) -> None:
        for image in power_loss_images(root):
            loaded = self.load(image)
            if violation := acknowledged.violation(loaded, image):
                pytest.fail(f"{violation} from {context}\n{acknowledged}\n{loaded}\n{image}")

    def load(self, image: Image) -> Loaded:
        """States that differ only inside files that the node does not read share one start."""
        self.states.add(image)
        key = tuple((path, content if path == PATH else None) for path, content in image)
        if key not in self.loaded:
            self.disk.reset(image)
            self.loaded[key] = Loaded.by(Single(NODE, folder=self.folder, is_blank=True))
            assert self.disk.read_paths <= {PATH}
        return self.loaded[key]


@pytest.fixture
def checker(request: pytest.FixtureRequest) -> Iterator[Checker]:
    checker = Checker(getattr(request, "param", Disk)())
    with checker.disk.mounted(), patch.object(raft, "SNAPSHOT_THRESHOLD", 0):
        yield checker


@pytest.mark.parametrize("checker", [MacDisk], indirect=True)
def test_a_power_loss_loses_nothing_on_macos(checker: Checker) -> None:
    checker.check()


def test_a_power_loss_loses_nothing_that_was_acknowledged(
    checker: Checker, record_property: Callable[[str, Any], None]
) -> None:
    """This is one test, because the runs have most of their states in common."""
    run = checker.check()
    assert max(len(acknowledged.log) for _, acknowledged in run.moments) == len(LOGS[3])
    disk_errors = (partial(OSError, code, os.strerror(code)) for code in (errno.ENOSPC, errno.EIO))
    errors: list[Callable[[], BaseException]] = [Killed, *disk_errors]
    for error in errors:
        for number in range(len(run.operations)):
            checker.check(Fault(number, error))
    record_property(
        "summary",
        f"power loss: tried {len(checker.states):,} disk states ({len(checker.loaded):,} starts), "
        f"and a kill, ENOSPC and EIO at each of {len(run.operations)} operations",
    )
