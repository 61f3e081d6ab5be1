"""Runs nodes built on node.py inside the test process, on a virtual clock.

    def test_a_message_reaches_the_other_node():
        world = World()
        for node_id in ("n1", "n2"):
            world.run(node_id, "tests/nodes/g_set.py")
        world.init()
        world.call("n1", {"type": "add", "element": 7})
        world.advance(1)
        assert world.call("n2", {"type": "read"}) == {"type": "read_ok", "value": [7]}

There are no processes or real timers, so nothing happens until the test asks for it. The test
decides which messages are delivered, and when.
"""

from __future__ import annotations

import json
import random
import time
import warnings
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

from node import Body, Message
from workbench.run.program import THREAD_PATCHES, Program
from workbench.run.services import Services
from workbench.run.virtual_node import VirtualNode

# If the nodes take more event-loop turns than this without the clock advancing, they are
# livelocked.
MAX_TURNS = 100_000


class InProcessNode(VirtualNode):
    """A node whose clock, random generator and output are controlled by a `World`."""

    def __init__(self, world: World, incarnation: int = 0) -> None:
        self.world = world
        self.log_lines: list[str] = []
        self.turns = 0
        self.skew = 0.0  # how far this node's clock is ahead of the world's, in seconds
        super().__init__(
            lambda: world.time + self.skew,
            random.Random(7 + incarnation),
            lambda line: world.sent(self, json.loads(line)),
            self.log_lines.append,
        )

    def _turn(self, action: Callable[..., object], *args: Any) -> None:
        self.turns += 1
        self.world.count_turn(self, *args)
        super()._turn(action, *args)

    def receive(self, *messages: Message) -> None:
        """Handles these messages in a single turn of the node's event loop."""
        self.read("\n".join(map(json.dumps, messages)).encode())

    @property
    def next_due(self) -> float:
        """When the node's next timer is due, on the world's clock."""
        # Round up, so that the timer really is due on the node's skewed clock.
        return self.due - self.skew + (1e-9 if self.skew else 0)


class World:
    """Nodes, their clients, Maelstrom's services, and the messages between them.

    - `run` or `add` creates a node, and `init` initializes the nodes.
    - `call` sends a client request and expects an immediate reply. If the reply needs other
      messages or a timer, use `request`, and collect the reply later with `answer`.
    - `deliver` delivers all messages in flight, and `step` only the oldest. `advance` and `until`
      also move the clock.

    Attributes:
        time: the virtual clock, in seconds.
        nodes: the nodes by id. A node's `log_lines` include the tracebacks of failed handlers.
        mail: messages in flight between nodes and services, oldest first. A test may delay,
            duplicate or reorder them.
        inbox: messages sent to clients.
        lost: a predicate that selects the messages to drop. Replace it to partition the network.
    """

    def __init__(self) -> None:
        self.time = 0.0
        self.nodes: dict[str, InProcessNode] = {}
        self.services = Services(random.Random(7))
        self.mail: deque[Message] = deque()
        self.inbox: list[Message] = []
        self.ready: list[str] = []  # the nodes that have sent init_ok, in order
        self.lost: Callable[[Message], bool] = lambda message: False
        self._msg_id = 0
        # For livelock detection: `_turns` counts the turns taken while the clock read
        # `_counted_at`.
        self._counted_at, self._turns = 0.0, 0
        self._incarnations: dict[str, int] = {}

    def sent(self, node: InProcessNode, message: Message) -> None:
        """Routes a message that a node has sent."""
        assert message.keys() == {"src", "dest", "body"} and message["src"] == node.node_id
        if message["body"]["type"] == "init_ok":
            self.ready.append(node.node_id)
            return
        if message["dest"] in self.nodes or message["dest"] in self.services.by_name:
            self.mail.append(message)
        else:
            self.inbox.append(message)

    def count_turn(self, node: InProcessNode, *work: object) -> None:
        """Counts one turn of a node's event loop, and fails the test if the nodes are livelocked.

        `work` is the input that the turn handles, for the error message. It is empty for timers.
        """
        if self._counted_at != self.time:
            self._counted_at, self._turns = self.time, 0
        self._turns += 1
        assert self._turns <= MAX_TURNS, (
            f"livelock: the nodes took {MAX_TURNS:,} turns without the clock advancing past "
            f"{self.time:g} s. Look for a message that is forwarded in a loop, or a timer with a "
            f"period of 0. {node.node_id} was handling {work[0] if work else 'its timers'}"
        )

    def run(self, node_id: str, program: Path | str, *args: str) -> None:
        """Creates a node by running an unmodified node.py program with these arguments.

        The program must use node.now() for the time and node.random for random numbers. As with
        `add`, this replaces any existing node with that id.

        Exceptions from the program propagate. Raises ValueError if it never calls main().
        """
        world = self  # inside ProgramNode, `self` is the node
        incarnation = self._next_incarnation(node_id)
        instances: list[InProcessNode] = []

        class ProgramNode(InProcessNode):
            def __init__(self) -> None:
                super().__init__(world, incarnation)
                instances.append(self)

        instance = Program([str(program), *args], ProgramNode, *THREAD_PATCHES)
        with instance:
            names = instance.load(constants={})
        if names.get("time") is time:
            hint = "use node.now(), which follows the virtual clock"
            warnings.warn(f"{program} imports `time`; {hint}", stacklevel=2)

        running = [node for node in instances if node.has_called_main]
        if not running:
            raise ValueError(f"{program} must create a node.Node and call its main()")
        self.nodes[node_id] = running[0]

    def add(self, node_id: str, make: Callable[[InProcessNode], Any]) -> Any:
        """Creates a node, and returns the result of `make(node)`, which registers its handlers.

        This replaces any existing node with that id. Each incarnation gets its own random seed.
        """
        node = self.nodes[node_id] = InProcessNode(self, self._next_incarnation(node_id))
        return make(node)

    def _next_incarnation(self, node_id: str) -> int:
        """Returns 0 when a node first starts, 1 after its first restart, and so on."""
        self._incarnations[node_id] = self._incarnations.get(node_id, -1) + 1
        return self._incarnations[node_id]

    def init(self, *node_ids: str) -> None:
        """Sends init to these nodes (by default, all). Fails the test on an error reply."""
        all_ids = list(self.nodes)
        for node_id in node_ids or all_ids:
            body = {"type": "init", "node_id": node_id, "node_ids": all_ids}
            error = self.answer(self.request(node_id, body))
            log = "\n".join(self.nodes[node_id].log_lines)
            assert error is None, f"{node_id} failed to initialize: {error}\n{log}"

    def request(self, node_id: str, body: Body, client: str = "c1") -> int:
        """Delivers a client request immediately, and returns its msg_id."""
        self._msg_id += 1
        body = {"msg_id": self._msg_id, **body}
        self.nodes[node_id].receive({"src": client, "dest": node_id, "body": body})
        return int(body["msg_id"])

    def answer(self, msg_id: int) -> Body | None:
        """Removes a request's reply from the inbox and returns its body, or None if absent."""
        for message in self.inbox:
            if message["body"].get("in_reply_to") == msg_id:
                self.inbox.remove(message)
                return {k: v for k, v in message["body"].items() if k != "in_reply_to"}
        return None

    def call(self, node_id: str, body: Body) -> Body:
        """Sends a client request and returns the body of the reply, which must be immediate."""
        reply = self.answer(self.request(node_id, body))
        assert reply is not None, (
            f"{node_id} did not reply to {body} immediately. Call world.init() first, and use "
            "request() and answer() if the reply needs other messages or a timer"
        )
        return reply

    def deliver(self) -> None:
        """Delivers messages until none are in flight, without advancing the clock."""
        while self.mail:
            self.step()

    def step(self) -> None:
        """Delivers the oldest message in flight. If a service replies, its reply is queued.

        As in Maelstrom, services ignore requests of an unknown type.
        """
        message = self.mail.popleft()
        dest = message["dest"]
        if self.lost(message):
            return
        if dest not in self.services.by_name:
            self.nodes[dest].receive(message)
        elif reply := self.services.handle(message):
            self.mail.append(reply)

    def advance(self, seconds: float, delivering: bool = True) -> None:
        """Advances the clock, running timers and delivering messages along the way.

        If `delivering` is false, all messages stay in flight.
        """
        end = self.time + seconds
        while True:
            if delivering:
                self.deliver()
            if not self._run_next(end):
                break
        self.time = end

    def until(self, condition: Callable[[], Any], seconds: float = 60.0) -> Any:
        """Runs until condition() is truthy, and returns it. Fails the test after `seconds`."""
        end = self.time + seconds
        while not (value := condition()):
            if self.mail:
                self.deliver()
            else:
                assert self._run_next(end), f"the condition did not hold within {seconds} s"
        return value

    def _run_next(self, end: float) -> bool:
        """Advances to the next timer and runs it. Returns False if none is due by `end`."""
        node = min(self.nodes.values(), key=lambda node: node.next_due, default=None)
        if not node or node.next_due > end:
            return False
        self.time = max(self.time, node.next_due)
        node.run()
        return True
