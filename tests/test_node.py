"""Tests for node.py: first in-process on a virtual clock, then as a real subprocess."""

from __future__ import annotations

import itertools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from node import MAX_TURN_OUTPUT, TURN_GAP, Body, Message, Node, RPCError
from support import ROOT
from tools.world import InProcessNode, World
from workbench.run.virtual_node import Exited

INIT = {"type": "init", "node_id": "n1", "node_ids": ["n1"]}


def make_world(*others: str, init: bool = True) -> tuple[World, InProcessNode]:
    """Creates n1 and these other nodes. All of them handle `ping`, and n1 also handles `x`."""
    world = World()
    for node_id in ("n1", *others):
        world.add(node_id, lambda node: node.on("ping", partial(reply_with, node, "pong")))
    node = world.nodes["n1"]
    node.on("x", partial(reply_with, node, "x_ok"))
    if init:
        world.init()
    return world, node


def reply_with(node: Node, type: str, msg: Message) -> None:
    node.reply(msg, {"type": type})


def line(src: str = "c1", /, **body: Any) -> bytes:
    return json.dumps({"src": src, "dest": "n1", "body": body}).encode()


def fail(error: BaseException) -> Callable[..., None]:
    """Returns a handler that raises this error."""

    def handler(msg: object = None) -> None:
        raise error

    return handler


# Errors


CODES = {
    "timeout": 0,
    "node_not_found": 1,
    "not_supported": 10,
    "temporarily_unavailable": 11,
    "malformed_request": 12,
    "crash": 13,
    "abort": 14,
    "key_does_not_exist": 20,
    "key_already_exists": 21,
    "precondition_failed": 22,
    "txn_conflict": 30,
}


@pytest.mark.parametrize("name", CODES)
def test_errors_have_maelstroms_codes(name: str) -> None:
    error, code = getattr(RPCError, name)("why"), CODES[name]
    assert error.to_json() == {"type": "error", "code": code, "text": "why"}
    assert str(error) == f"error {code}: why"


# Init


def test_init_may_be_repeated_but_not_changed() -> None:
    world, _ = make_world("n2")
    init = INIT | {"node_ids": ["n1", "n2"]}
    world.request("n1", init)
    assert world.ready == ["n1", "n2", "n1"]
    assert world.call("n1", init | {"node_id": "n2"})["code"] == 12


@pytest.mark.parametrize(
    "fields",
    [
        {"node_id": None},
        {"node_ids": None},
        {"node_ids": ["n2"]},
        {"node_id": 1, "node_ids": [1]},
        {"node_ids": ["n1", "n1"]},
        {"node_ids": ["n1", "n2", "n2"]},
    ],
)
def test_a_malformed_init_leaves_the_node_uninitialized(fields: Body) -> None:
    world, node = make_world(init=False)
    world.request("n1", INIT | fields)
    assert not world.ready and not node.node_id
    world.init()


def test_messages_before_init_are_handled_after_it_in_order() -> None:
    world, _ = make_world(init=False)
    msg_ids = [world.request("n1", {"type": type}) for type in ("x", "ping")]
    assert not world.inbox
    world.init()
    assert [world.answer(msg_id) for msg_id in msg_ids] == [{"type": "x_ok"}, {"type": "pong"}]


def test_init_handlers_are_retried_until_they_succeed_and_run_before_init_ok() -> None:
    world, node = make_world(init=False)
    calls: list[object] = []

    def handler() -> None:
        calls.append((node.other_node_ids, [*world.ready]))
        if len(calls) == 1:
            raise ValueError("no")

    node.on_init(handler)
    node.on_init(handler)
    assert world.call("n1", INIT)["code"] == 13
    for _ in range(2):
        world.request("n1", INIT)
    assert (calls, world.ready) == ([([], [])] * 3, ["n1", "n1"])


@pytest.mark.parametrize(("ready_at", "sent_at"), [(2.0, 2.0), (9.0, 5.0)])
def test_init_ok_can_wait_for_a_condition_or_a_deadline(ready_at: float, sent_at: float) -> None:
    world, node = make_world(init=False)
    node.after(ready_at, lambda: None)
    node.on_init(lambda: node.delay_init_ok(until=lambda: world.time >= ready_at, at_most=5))
    world.init()
    assert world.call("n1", {"type": "x"}) == {"type": "x_ok"}
    world.until(lambda: world.ready)
    assert world.time == sent_at
    world.advance(20)
    assert world.ready == ["n1"]


# Requests


def test_a_request_that_cannot_be_served_gets_an_error_reply() -> None:
    world, node = make_world()
    node.on("divide", lambda msg: 1 / 0)
    node.on("refuse", fail(RPCError.abort("no")))
    bodies: list[Body] = [{"type": "fly"}, {"type": ["x"]}, {}, {"type": "x", "msg_id": "7"}]
    assert [world.call("n1", body)["code"] for body in bodies[:3]] == [10, 12, 12]
    node.read(line(**bodies[3]))
    assert (world.inbox[0]["body"]["code"], world.inbox[0]["body"]["in_reply_to"]) == (12, "7")
    assert world.call("n1", {"type": "refuse"}) == {"type": "error", "code": 14, "text": "no"}
    assert world.call("n1", {"type": "divide"})["code"] == 13
    assert "ZeroDivisionError" in node.log_lines[-1]


def test_a_message_without_msg_id_gets_no_reply() -> None:
    world, node = make_world()
    node.read(line(type="x") + b"\n" + line(type="fly"))
    assert not world.inbox


def test_an_error_is_logged_if_the_request_expects_no_reply() -> None:
    _, node = make_world()
    node.read(line(type="gosip"))
    assert node.log_lines == ["error 10: n1 has no handler for 'gosip'"]


def test_on_is_also_a_decorator() -> None:
    world, node = make_world()

    @node.on("hello")
    def hello(msg: Message) -> None:
        node.reply(msg, {"type": "hello_ok"})

    assert world.call("n1", {"type": "hello"}) == {"type": "hello_ok"}
    assert hello.__name__ == "hello"


def test_an_invalid_handler_gives_a_helpful_error() -> None:
    _, node = make_world()

    async def sleep(msg: Message) -> None:
        pass

    with pytest.raises(ValueError, match="'x' already has a handler"):
        node.on("x", print)
    with pytest.raises(TypeError, match="not an async def"):
        node.on("sleep", sleep)
    with pytest.raises(TypeError, match=r'write @node.on\("type"\)'):
        node.on(print)  # type: ignore[call-overload]
    node.on("dict", lambda msg: {"type": "dict_ok"})
    node.read(line(type="dict", msg_id=1))
    assert node.log_lines[-1].endswith("returned a dict; send it with node.reply")


# Parsing


def test_a_malformed_line_is_logged_and_does_not_affect_other_lines() -> None:
    world, node = make_world()
    good, other = line(type="x", msg_id=7), line(type="x", msg_id=8)
    bad = {
        b"{": "Expecting",
        b"[1]": "object",
        b'{"src":"c1"}': "body",
        b"1e999": "range",
        b'"a': "Unterminated",
        b"1,2": "one object",
        good + b"," + other: "one object",
    }
    for text, why in bad.items():
        node.log_lines.clear()
        node.read(b"\n".join([text, good, b"", b'b"']))  # each line is parsed on its own
        assert [msg["body"]["in_reply_to"] for msg in world.inbox] == [7], text
        assert node.log_lines[0].startswith("skipped a malformed message: ")
        assert why in node.log_lines[0] and repr(text) in node.log_lines[0]
        world.inbox.clear()
    halves = line(type="x", msg_id=8, text="a|b").split(b"|")
    # Neither a message split across two lines nor two messages on one line are accepted.
    node.read(b"\n".join([*halves, good + b"," + good]))
    assert not world.inbox


@pytest.mark.parametrize(
    "value", [b"1e999", b"-1e999", b"NaN", b"9" * 9999, b"[" * 100_000, b'"\xff"']
)
def test_a_request_that_cannot_be_parsed_is_logged_and_skipped(value: bytes) -> None:
    world, node = make_world()
    node.read(b'{"src":"c1","dest":"n1","body":{"type":"x","msg_id":5,"value":%s}}' % value)
    assert not world.inbox and node.log_lines[-1].startswith("skipped a malformed message")
    assert world.call("n1", {"type": "x"}) == {"type": "x_ok"}


def test_the_server_survives_arbitrary_input() -> None:
    hypothesis = pytest.importorskip("hypothesis", reason="Hypothesis is not installed")
    st = hypothesis.strategies
    anything = st.recursive(
        st.none() | st.booleans() | st.integers(-(10**30), 10**30) | st.floats() | st.text(),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
        max_leaves=8,
    )
    fields = {name: anything for name in ("key", "value", "from", "to", "msg_id", "in_reply_to")}
    types = st.sampled_from(["init", "read", "write", "cas", "txn", "error"]) | anything
    bodies = st.fixed_dictionaries({}, optional={"type": types, **fields}) | anything
    messages = st.fixed_dictionaries(
        {}, optional={"src": st.just("c1") | anything, "dest": anything, "body": bodies}
    )
    any_line = (messages | anything).map(json.dumps).map(str.encode) | st.binary(max_size=40)

    def survives(lines: list[bytes]) -> None:
        world = World()
        world.run("n1", ROOT / "raft.py", "--unreplicated")
        world.init()
        world.nodes["n1"].read(b"\n".join(lines))
        world.inbox.clear()
        assert world.call("n1", {"type": "write", "key": 1, "value": 2}) == {"type": "write_ok"}
        assert world.call("n1", {"type": "read", "key": 1})["value"] == 2
        assert "Traceback" not in "".join(world.nodes["n1"].log_lines)

    hypothesis.given(st.lists(any_line, max_size=20))(survives)()


# Turns


def test_messages_are_sent_at_the_end_of_the_turn_after_the_drained_handlers() -> None:
    world, node = make_world()
    seen: list[int] = []
    node.on_drained(lambda: seen.append(len(world.inbox)))
    node.read(b"\n".join(line(type="x", msg_id=number) for number in range(3)))
    assert seen == [0]
    assert [msg["body"]["in_reply_to"] for msg in world.inbox] == [0, 1, 2]


@pytest.mark.parametrize("error", [ValueError("disk full"), SystemExit(0)])
def test_if_a_drained_handler_fails_the_node_exits_without_sending(error: Exception) -> None:
    world, node = make_world()
    node.on_drained(fail(error))
    with pytest.raises(Exited):
        world.request("n1", {"type": "x"})
    assert not world.inbox


def send_large_requests(world: World, node: InProcessNode, before_init: bool) -> None:
    """Delivers eight requests at once. It takes three of their replies to fill a turn."""
    text = "x" * (MAX_TURN_OUTPUT // 3)
    node.on("large", lambda msg: node.reply(msg, {"type": "large_ok", "text": text}))
    node.read(b"\n".join(line(type="large", msg_id=100 + number) for number in range(8)))
    if before_init:
        world.init()


@pytest.mark.parametrize("before_init", [False, True])
def test_a_turn_ends_once_its_output_is_large(before_init: bool) -> None:
    world, node = make_world(init=not before_init)
    seen: list[int] = []
    node.on_drained(lambda: seen.append(len(world.inbox)) if node.node_id else None)
    send_large_requests(world, node, before_init)
    assert seen == [0, 3, 6]
    assert [msg["body"]["in_reply_to"] for msg in world.inbox] == [*range(100, 108)]


@pytest.mark.parametrize("before_init", [False, True])
def test_a_turn_with_large_output_sends_nothing_if_a_drained_handler_fails(
    before_init: bool,
) -> None:
    """The failure must not count as one of the init handler, after which the node would go on."""
    world, node = make_world(init=not before_init)
    results = [1, 0]  # only the first call after init fails
    node.on_drained(lambda: node.node_id and 1 / results.pop())
    with pytest.raises(Exited, match="ZeroDivisionError"):
        send_large_requests(world, node, before_init)
    assert not world.inbox


@pytest.mark.parametrize("error", [SystemExit(0), GeneratorExit()])
def test_a_base_exception_in_a_handler_or_timer_exits_the_node(error: BaseException) -> None:
    world, node = make_world()
    node.on("fail", fail(error))
    node.after(1.0, fail(error))
    with pytest.raises(Exited):
        world.request("n1", {"type": "fail"})
    with pytest.raises(Exited):
        world.advance(2.0)


@pytest.mark.parametrize("source", ["handler", "callback", "timer"])
def test_with_fail_stop_an_exception_exits_before_anything_is_saved_or_sent(source: str) -> None:
    world, node = make_world("n2")
    node.fail_stop = True
    saves: list[bool] = []
    failures: list[bool] = []

    def bug(msg: object = None) -> None:
        node.send("c1", {"type": "hello"})
        failures.append(True)
        raise ValueError("bug")

    node.on_drained(lambda: saves.extend(failures))
    node.on("bug", bug)
    node.on("refuse", fail(RPCError.abort("no")))
    assert world.call("n1", {"type": "refuse"})["code"] == 14
    with pytest.raises(Exited, match="ValueError: bug"):
        if source == "handler":
            world.request("n1", {"type": "bug"})
        elif source == "callback":
            node.rpc("n2", {"type": "ping"}, bug)
        else:
            node.after(1, bug)
        world.advance(2)
    assert not saves and not world.inbox


def test_a_background_action_runs_outside_the_turn() -> None:
    world, node = make_world()
    threads: list[int] = []
    node.take_turn(node.in_background, lambda: threads.append(threading.get_ident()))
    assert not threads
    world.advance(0)
    assert threads and threads != [threading.get_ident()]


def test_requests_for_another_turn_add_up_to_one() -> None:
    world, node = make_world()
    node.on("work", lambda msg: node.request_turn())
    for _ in range(3):
        world.request("n1", {"type": "work"})
        world.advance(TURN_GAP / 10)
    turns = node.turns
    world.advance(1)
    assert node.turns == turns + 1


def test_a_send_from_another_thread_does_not_wait_for_the_turn() -> None:
    """The handler blocks until another thread has sent, so a blocking send would deadlock."""
    world, node = make_world()
    turn_waits, sent = threading.Event(), threading.Event()

    def sender() -> None:
        assert turn_waits.wait(60)
        node.send("c1", {"type": "hello"})
        node.after(1.0, lambda: node.send("c1", {"type": "later"}))
        sent.set()

    def handler(msg: Message) -> None:
        turn_waits.set()
        assert sent.wait(60), "send() blocked until the turn ended"

    node.on("wait", handler)
    thread = threading.Thread(target=sender)
    thread.start()
    world.request("n1", {"type": "wait"})
    thread.join()
    world.advance(2.0)  # the next turn sends the queued message
    assert [msg["body"]["type"] for msg in world.inbox] == ["hello", "later"]


# Timers


def test_timers_run_after_init_in_order_of_deadline_then_creation() -> None:
    world, node = make_world(init=False)
    runs: list[str] = []
    for seconds, name in ((2.0, "c"), (1.0, "a"), (1.0, "b")):
        node.after(seconds, partial(runs.append, name))
    world.advance(5.0)
    assert not runs
    world.init()
    world.advance(0)
    assert runs == ["a", "b", "c"]


def test_a_timer_set_during_a_turn_does_not_run_in_the_same_turn() -> None:
    _, node = make_world()
    runs: list[int] = []

    def again() -> None:
        runs.append(node.turns)
        node.after(0, again)

    node.after(0, again)
    for _ in range(3):
        node.run()
    assert len(runs) == len(set(runs)) == 3


def test_a_periodic_timer_survives_exceptions_until_it_is_cancelled() -> None:
    world, node = make_world()
    times: list[float] = []
    timer = node.every(1.0, lambda: times.append(world.time) or 1 / 0)  # type: ignore[func-returns-value]
    world.advance(2.5)
    timer.cancel()
    world.advance(5.0)
    assert times == [1.0, 2.0] and "ZeroDivisionError" in node.log_lines[-1]


def test_a_timer_can_cancel_another_that_is_due_in_the_same_turn() -> None:
    world, node = make_world()
    node.after(1.0, lambda: second.cancel())
    second = node.after(1.0, fail(SystemExit()))
    world.advance(2.0)


def test_cancelled_timers_do_not_trigger_a_turn() -> None:
    world, node = make_world()
    # This live timer stays at the head of the queue, so the cancelled ones queue up behind it.
    node.after(9.0, lambda: None)
    world.advance(0)
    for _ in range(100):
        node.after(9.5, lambda: None).cancel()
    turns = node.turns
    world.advance(0)
    world.advance(20.0)
    assert node.turns == turns + 2


def test_a_non_finite_delay_is_rejected() -> None:
    for seconds in (float("nan"), float("inf"), float("-inf")):
        with pytest.raises(ValueError, match="cannot be due"):
            make_world()[1].every(seconds, lambda: None)


# RPCs


def test_an_rpc_calls_back_once_and_cancels_its_timeout() -> None:
    world, node = make_world("n2")
    outcomes: list[object] = []
    node.rpc(
        "n2",
        {"type": "ping"},
        lambda msg: outcomes.append(msg["body"]["type"]),
        1.0,
        lambda: outcomes.append("late"),
    )
    world.advance(0, delivering=False)
    msg_id = world.mail[0]["body"]["msg_id"]
    world.advance(0.5)
    turns = node.turns
    world.advance(10.0)
    assert node.turns == turns
    node.read(line("n2", type="pong", in_reply_to=msg_id))
    assert outcomes == ["pong"]


def test_an_rpc_without_a_reply_calls_on_timeout_once() -> None:
    world, node = make_world("n2")
    world.lost = lambda message: True
    node._msg_ids = itertools.count(1)
    outcomes: list[object] = []
    node.rpc("n2", {"type": "ping"}, outcomes.append, 1.0, lambda: outcomes.append(world.time))
    world.advance(0)
    # None of these may match the request's msg_id of 1, even though True == 1 in Python.
    for other in (True, 99, "1", [1], {"a": 1}, 1.5):
        node.read(line("n2", in_reply_to=other))
    world.advance(10.0)
    node.read(line("n2", type="pong", in_reply_to=1))
    assert outcomes == [1.0]


def test_an_error_reply_goes_to_on_error_if_given() -> None:
    world, node = make_world("n2")
    replies: list[str] = []
    errors: list[int] = []
    node.rpc("n2", {"type": "pong"}, lambda msg: replies.append(msg["body"]["type"]))
    node.rpc(
        "n2",
        {"type": "pong"},
        fail(SystemExit()),
        on_error=lambda msg: errors.append(msg["body"]["code"]),
    )
    world.advance(0)
    assert (replies, errors) == (["error"], [10])


def test_an_rpc_ignores_replies_from_other_nodes_or_to_an_earlier_incarnation() -> None:
    world, old = make_world("n2", "n3")
    replies: list[tuple[str, int]] = []

    def callback(msg: Message) -> None:
        replies.append((msg["src"], msg["body"]["in_reply_to"]))

    def ask(node: InProcessNode) -> int:
        """Sends n2 a request, and returns its msg_id."""
        node.rpc("n2", {"type": "ping"}, callback)
        world.advance(0, delivering=False)
        return int(world.mail.pop()["body"]["msg_id"])

    before = ask(old)
    node = world.add("n1", lambda node: node)  # restart n1
    world.init("n1")
    now = ask(node)
    assert now != before
    for src, msg_id in ("n3", now), ("n2", before), ("n2", now):
        node.read(line(src, type="pong", in_reply_to=msg_id))
    assert replies == [("n2", now)]


@pytest.mark.parametrize(
    ("dests", "expected"), [(None, ["n2", "n3"]), (["n3", "n1"], ["n3", "n1"]), ([], [])]
)
def test_broadcast_sends_to_the_given_nodes_or_else_to_all_peers(
    dests: list[str] | None, expected: list[str]
) -> None:
    world, node = make_world("n2", "n3")
    body = {"type": "ping"}
    node.take_turn(node.broadcast, body, dests)
    assert list(world.mail) == [{"src": "n1", "dest": dest, "body": body} for dest in expected]


def test_sync_rpc_raises_an_error_reply() -> None:
    world, node = make_world("n2")
    world.nodes["n2"].on("refuse", fail(RPCError.abort("no")))
    errors: list[tuple[int, str]] = []

    @node.on("ask", blocking=True)
    def ask(msg: Message) -> None:
        try:
            node.sync_rpc("n2", {"type": "refuse"})
        except RPCError as error:
            errors.append((error.code, error.text))

    world.request("n1", {"type": "ask"})
    world.advance(0)
    assert errors == [(14, "no")]


def test_brpc_reaches_all_peers_and_survives_a_failing_callback() -> None:
    world, node = make_world("n2", "n3")
    senders: list[str] = []
    node.brpc({"type": "ping"}, lambda msg: senders.append(msg["src"]) or 1 / 0)  # type: ignore[func-returns-value]
    world.advance(1.0)
    assert senders == ["n2", "n3"] and "ZeroDivisionError" in node.log_lines[-1]


def test_an_rpc_that_cannot_be_sent_leaves_nothing_behind() -> None:
    world, node = make_world("n2", init=False)
    with pytest.raises(RuntimeError, match="before init"):
        node.rpc("n2", {"type": "ping"}, fail(SystemExit()))
    world.init()
    with pytest.raises(TypeError):
        node.rpc("n2", {"type": object()}, fail(SystemExit()))
    assert not node._callbacks and not node._timers and not node._deferred


# Running as a subprocess, with the real lock, clock, random generator and message ids


class NodeProcess:
    """A node in a subprocess, driven through stdin and stdout as Maelstrom would."""

    def __init__(self, program: str, prepare: Callable[[], object] | None = None) -> None:
        """`prepare` runs in the child process before Python starts."""
        self.stderr = tempfile.TemporaryFile()  # noqa: SIM115 (a full pipe would block the node)
        start = "import logging, os, signal, subprocess, sys\nfrom node import *\n"
        start += "signal.alarm(60)\n"  # kill the node if it hangs, so that the test fails
        program = f"{start}{program}\nnode.main()"
        self.process = subprocess.Popen(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.stderr,
            preexec_fn=prepare,
        )

    def send(self, *lines: bytes, end: bytes = b"\n") -> None:
        """Sends lines in one write."""
        assert self.process.stdin
        self.process.stdin.write(b"\n".join(lines) + end)
        self.process.stdin.flush()

    def body(self) -> Body:
        """Returns the body of the next message."""
        assert self.process.stdout
        message = json.loads(self.process.stdout.readline())
        assert message.keys() == {"src", "dest", "body"}
        return message["body"]  # type: ignore[no-any-return]

    def close(self) -> tuple[int, bytes, str]:
        """Closes stdin. Returns the exit status, the rest of stdout, and stderr."""
        out, _ = self.process.communicate()
        self.stderr.seek(0)
        return self.process.returncode, out, self.stderr.read().decode()


@contextmanager
def running(program: str) -> Iterator[NodeProcess]:
    """Starts and initializes n1 of a two-node cluster, and kills it when the block exits."""
    child = NodeProcess(f"node = Node()\n{program}")
    try:
        child.send(line(**INIT | {"node_ids": ["n1", "n2"]}, msg_id=1))
        assert child.body() == {"type": "init_ok", "in_reply_to": 1}
        yield child
    finally:
        child.process.kill()
        child.process.communicate()


def test_once_main_runs_only_messages_reach_stdout() -> None:
    child = NodeProcess(
        'node = Node()\nprint("early")\nlogging.basicConfig(stream=sys.stdout)\n'
        'node.on("x", lambda msg: (print("hello"), logging.warning("logged"), '
        'subprocess.run(["echo", "child"]), node.reply(msg, {})))'
    )
    assert child.process.stdout and child.process.stdout.readline() == b"early\n"
    child.send(line(**INIT, msg_id=1), line(type="x", msg_id=2))
    assert [child.body()["in_reply_to"] for _ in range(2)] == [1, 2]
    # The output of print() reaches stderr right away, not only when the node exits.
    assert b"hello" in os.pread(child.stderr.fileno(), 1000, 0)
    status, out, stderr = child.close()
    assert (status, out, sorted(stderr.split())) == (
        0,
        b"",
        ["WARNING:root:logged", "child", "hello"],
    )


def test_a_burst_is_sent_in_one_write_and_the_final_newline_is_optional() -> None:
    count = (
        "writes = []\nwrite = os.write\nos.write = lambda *it: (writes.append(1), write(*it))[1]"
    )
    with running(
        f"{count}\nnode.on('x', lambda msg: node.reply(msg, {{'n': len(writes)}}))"
    ) as child:
        child.send(*[line(type="x", msg_id=number) for number in range(100)])
        assert [child.body() for _ in range(100)] == [
            {"n": 1, "in_reply_to": n} for n in range(100)
        ]
        long = line(type="x", msg_id=7, text="x" * 1_000_000)  # too long for a single read()
        child.send(long, line(type="x", msg_id=8), end=b"")
        status, out, stderr = child.close()
        assert (status, out.count(b"\n"), stderr) == (0, 2, "")


def test_a_character_may_be_split_between_two_reads() -> None:
    request = '{"src":"c1","body":{"type":"x","msg_id":3,"text":"é"}}'.encode()
    middle = request.index("é".encode()) + 1
    with running("node.on('x', lambda msg: node.reply(msg, msg['body']))") as child:
        child.send(line(type="x", msg_id=2), request[:middle], end=b"")
        assert child.body()["in_reply_to"] == 2  # so the node has read all of that write
        child.send(request[middle:])
        assert child.body()["text"] == "é"


def test_message_ids_and_random_numbers_differ_between_two_starts() -> None:
    """Otherwise an old reply could match a new request, and candidates would time out together."""

    def first_request() -> Body:
        handler = "lambda msg: node.rpc('n2', {'number': node.random.random()}, print)"
        with running(f"node.on('x', {handler})") as child:
            child.send(line(type="x"))
            return child.body()

    first = first_request()
    second = first_request()
    assert first["number"] != second["number"]
    assert abs(first["msg_id"] - second["msg_id"]) > 1_000  # so the next ids differ too


def test_a_turn_holds_the_lock_until_its_output_is_written() -> None:
    program = """
import threading

def require_lock():
    threading.Condition(node.lock).notify()  # raises unless this thread holds the lock

def write_with_lock(descriptor, data, write=os.write):
    require_lock()
    return write(descriptor, data)

def reply(msg):
    require_lock()
    node.reply(msg, {})

os.write = write_with_lock
node.on_drained(require_lock)
node.on("on_main_thread", reply)
node.on("on_timer_thread", lambda msg: node.after(0, lambda: reply(msg)))
"""
    with running(program) as child:
        for type in "on_main_thread", "on_timer_thread":
            child.send(line(type=type, msg_id=2))
            assert child.body() == {"in_reply_to": 2}


def test_timers_ignore_the_wall_clock() -> None:
    program = """
import time

@node.on("x")
def set_timers(msg):
    node.after(1000, lambda: node.reply(msg, {"type": "late"}))
    in_an_hour = time.time() + 3600
    time.time = lambda: in_an_hour
    node.after(0, lambda: node.reply(msg, {"type": "early"}))
"""
    with running(program) as child:
        child.send(line(type="x", msg_id=2))
        assert child.body()["type"] == "early"


def test_the_clock_does_not_show_the_date() -> None:
    """The test above moves only time.time(), but there are other ways to read the wall clock."""
    one_day = 86_400
    assert abs(Node().now() - time.time()) > one_day


@pytest.mark.parametrize("timers", ["", "node.every(1000, list)"], ids=["no timer", "a late timer"])
def test_an_idle_timer_thread_sleeps(timers: str) -> None:
    """The thread reads the clock whenever it wakes. A busy machine cannot add to that count."""
    program = """
import time
from unittest.mock import Mock

@node.on("x", blocking=True)
def count_clock_readings(msg):
    node.now = Mock(wraps=node.now)
    node.after(0, list)  # wakes the thread, which must then go back to sleep
    time.sleep(0.2)
    node.reply(msg, {"readings": node.now.call_count})
"""
    with running(program + timers) as child:
        child.send(line(type="x", msg_id=2))
        assert child.body()["readings"] < 20


def test_a_new_timer_wakes_an_idle_node() -> None:
    later = "lambda msg: [node.after(0, lambda: node.reply(msg, {}))]"
    with running(f"node.every(1000, list)\nnode.on('x', {later})") as child:
        # Repeat, because the timer thread may not be asleep yet when the first request arrives.
        for number in range(20):
            child.send(line(type="x", msg_id=number))
            assert child.body() == {"in_reply_to": number}


@pytest.mark.parametrize(
    "failure",
    [
        "node.on_drained(lambda: node.node_id and failing and 1 / 0)\n"
        "node.on('x', lambda msg: (failing.append(1), node.reply(msg, {})))",
        "node.on('x', lambda msg: node.after(0, lambda: (node.reply(msg, {}), sys.exit(0))))",
        "node.on('x', lambda msg: sys.exit(0), blocking=True)",
    ],
)
def test_a_fatal_error_is_logged_before_the_node_exits(failure: str) -> None:
    with running(f"failing = []\n{failure}") as child:
        child.send(line(type="x", msg_id=2))
        assert child.process.stdout and child.process.stdout.read() == b""
        status, _, stderr = child.close()
        assert status == 1 and stderr.endswith("\nexiting; this turn sent nothing\n")
        assert "ZeroDivisionError" in stderr or "SystemExit" in stderr


def test_no_turn_follows_one_that_ctrl_c_has_interrupted() -> None:
    """It would save a half-updated state. The timer thread needs the lock for a turn."""
    program = """
import threading
signal.signal(signal.SIGINT, signal.default_int_handler)
node.on("x", lambda msg: (node.reply(msg, {}), signal.raise_signal(signal.SIGINT)))
def try_the_lock():
    node.log("free" if node.lock.acquire(timeout=0.1) else "held")
thread = threading.Thread(target=try_the_lock)
node.main, main = lambda: (main(), thread.start(), thread.join()), node.main
"""
    with running(program) as child:
        child.send(line(type="x", msg_id=2))
        assert child.close() == (0, b"", "held\n")


def test_requested_turns_are_finished_when_stdin_ends() -> None:
    """The timer thread would replace the requested turn just as the main thread looks at it."""
    program = """
import threading
is_replacing, turn, after = threading.Event(), node._turn, node.after
is_main = lambda: threading.current_thread() is threading.main_thread()
requests, turns_after_the_end = [], []

def work():
    if len(turns_after_the_end) == 5:
        node.reply(requests.pop(), {})
    elif requests:
        node.request_turn()
    if turns_after_the_end:
        turns_after_the_end.append(1)

def slow_turn(action, *args):
    if args == (b"",):
        turns_after_the_end.append(1)
    turn(action, *args)
    if args == (b"",):
        is_replacing.wait(1)

def slow_after(*args):
    if turns_after_the_end and not is_main():
        is_replacing.set()
        threading.Event().wait(1)
    return after(*args)

node._turn, node.after = slow_turn, slow_after
node.on("x", requests.append)
node.on_drained(work)
"""
    with running(program) as child:
        child.send(line(type="x", msg_id=2))
        assert b'"in_reply_to":2' in child.close()[1]


@pytest.mark.parametrize("end", [b"\n", b""])
def test_a_delayed_init_ok_is_sent_when_stdin_ends(end: bytes) -> None:
    child = NodeProcess("node = Node()\nnode.on_init(lambda: node.delay_init_ok(bool, 1000))")
    child.send(line(**INIT, msg_id=1), end=end)
    status, out, _ = child.close()
    replies = [json.loads(text)["body"] for text in out.splitlines()]
    assert (status, replies) == (0, [{"type": "init_ok", "in_reply_to": 1}])


def test_with_stderr_closed_a_node_serves_and_discards_its_log() -> None:
    handler = "lambda msg: (node.log('a'), print('b'), os.write(2, b'c'), node.reply(msg, {}))"
    program = f"node = Node()\nnode.log('early')\nnode.on('x', {handler})"
    child = NodeProcess(program, prepare=lambda: os.close(2))
    child.send(line(**INIT, msg_id=1), line(type="x", msg_id=2))
    assert [child.body(), child.body()][1] == {"in_reply_to": 2}
    assert child.close() == (0, b"", "")


def test_a_node_serves_on_pipes_that_its_parent_made_non_blocking() -> None:
    """The reply is larger than the pipe, and the node has to wait for each request."""
    program = "os.set_blocking(0, False)\nos.set_blocking(1, False)\n"
    with running(f"{program}node.on('x', lambda msg: node.reply(msg, msg['body']))") as child:
        child.send(line(type="x", msg_id=2, text="x" * 1_000_000))
        assert len(child.body()["text"]) == 1_000_000


def test_an_unreadable_stdin_counts_as_closed() -> None:
    """nohup replaces a terminal with such a file."""
    child = NodeProcess("node = Node()\nos.dup2(os.open(os.devnull, os.O_WRONLY), 0)")
    assert child.close() == (0, b"", "cannot read stdin: Bad file descriptor\n")


def test_on_a_terminal_a_node_logs_an_init_message_that_can_be_pasted() -> None:
    keyboard, terminal = os.openpty()

    def run(typed: bytes) -> tuple[int, bytes, str]:
        child = NodeProcess("node = Node()", prepare=lambda: os.dup2(terminal, 0))
        os.write(keyboard, typed + b"\x04")  # Ctrl-D
        return child.close()

    status, out, stderr = run(b"")
    assert (status, out, stderr.count("\n")) == (0, b"", 1) and "waiting for an init" in stderr
    _, out, _ = run(stderr[stderr.index("{") :].encode())
    assert json.loads(out)["body"]["type"] == "init_ok"
    os.close(keyboard)
    os.close(terminal)


def test_blocking_handlers_can_call_sync_rpc_concurrently() -> None:
    ask = "lambda msg: node.reply(msg, node.sync_rpc('n2', {'type': 'ask'}, msg['body']['for']))"
    with running(f"ask = {ask}\nnode.on('x', ask, blocking=True)\nnode.on('hang', ask)") as child:
        child.send(*[line(**{"type": "x", "msg_id": number, "for": 60}) for number in (10, 11)])
        first, second = child.body()["msg_id"], child.body()["msg_id"]
        child.send(
            line("n2", type="yes", in_reply_to=first),
            line("n2", type="error", code=22, text="no", in_reply_to=second),
        )
        replies = [child.body(), child.body()]
        assert {body["in_reply_to"] for body in replies} == {10, 11}
        assert sorted(body["type"] for body in replies) == ["error", "yes"]
        child.send(line(**{"type": "x", "msg_id": 12, "for": 0.01}))
        assert child.body()["type"] == "ask"
        assert child.body()["code"] == 0
        child.send(line(**{"type": "hang", "msg_id": 13, "for": 60}))
        assert "use @node.on(..., blocking=True)" in child.body()["text"]


def test_output_tolerates_partial_writes_and_a_closed_pipe(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node, write = Node(), os.write
    reader, node._stdout = os.pipe()
    monkeypatch.setattr(os, "write", lambda file, data: write(file, data[:3]))
    node._write(b"0123456789")
    assert os.read(reader, 100) == b"0123456789"
    os.close(reader)
    node._write(b"hello\n")
    os.close(node._stdout)


def test_a_node_leaves_the_garbage_collector_alone() -> None:
    state = "[gc.get_threshold(), gc.get_freeze_count()]"
    handler = f"lambda msg: node.reply(msg, {{'same': before == {state}}})"
    with running(f"import gc\nbefore = {state}\nnode.on('x', {handler})") as child:
        child.send(line(type="x", msg_id=2))
        assert child.body()["same"]
