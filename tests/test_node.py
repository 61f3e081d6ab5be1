"""node.py: first in this process, with a clock that the test moves; then as a process."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node import Body, Message, Node, RPCError
from tools.world import InProcessNode, World
from workbench.run.virtual_node import Ended

ROOT = Path(__file__).resolve().parents[1]
INIT = {"type": "init", "node_id": "n1", "node_ids": ["n1"]}


def lone(*others: str, init: bool = True) -> tuple[World, InProcessNode]:
    """Makes n1, which answers x with x_ok, and others that answer a ping."""
    world = World()
    for node_id in ("n1", *others):
        world.add(node_id, lambda node: node.on("ping", partial(answer, node, "pong")))
    node = world.nodes["n1"]
    node.on("x", partial(answer, node, "x_ok"))
    if init:
        world.init()
    return world, node


def answer(node: Node, type: str, msg: Message) -> None:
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
def test_errors_have_the_codes_of_the_protocol(name: str) -> None:
    error, code = getattr(RPCError, name)("why"), CODES[name]
    assert error.to_json() == {"type": "error", "code": code, "text": "why"}
    assert str(error) == f"error {code}: why"


# Init


def test_init_may_come_again_but_not_another_one() -> None:
    world, _ = lone("n2")
    init = INIT | {"node_ids": ["n1", "n2"]}
    world.request("n1", init)
    assert world.ready == ["n1", "n2", "n1"]
    assert world.call("n1", init | {"node_id": "n2"})["code"] == 12


@pytest.mark.parametrize(
    "fields",
    [{"node_id": None}, {"node_ids": None}, {"node_ids": ["n2"]}, {"node_id": 1, "node_ids": [1]}],
)
def test_a_malformed_init_is_no_init(fields: Body) -> None:
    world, node = lone(init=False)
    world.request("n1", INIT | fields)
    assert not world.ready and not node.node_id
    world.init()


def test_messages_before_init_are_handled_after_it_in_order() -> None:
    world, _ = lone(init=False)
    asked = [world.request("n1", {"type": type}) for type in ("x", "ping")]
    assert not world.inbox
    world.init()
    assert [world.answer(msg_id) for msg_id in asked] == [{"type": "x_ok"}, {"type": "pong"}]


def test_init_handlers_run_until_they_succeed_and_before_init_ok_leaves() -> None:
    world, node = lone(init=False)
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


# Requests


def test_a_request_that_cannot_be_served_is_refused() -> None:
    world, node = lone()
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
    world, node = lone()
    node.read(line(type="x") + b"\n" + line(type="fly"))
    assert not world.inbox


def test_an_error_without_a_reply_is_logged() -> None:
    _, node = lone()
    node.read(line(type="gosip"))
    assert node.log_lines == ["error 10: n1 has no handler for 'gosip'"]


def test_a_wrong_handler_is_refused_and_told_what_to_do() -> None:
    _, node = lone()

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


# Lines


def test_a_line_that_is_no_message_is_logged_and_the_others_are_handled() -> None:
    world, node = lone()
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
        node.read(b"\n".join([text, good, b"", b'b"']))  # lines do not run together
        assert [msg["body"]["in_reply_to"] for msg in world.inbox] == [7], text
        assert node.log_lines[0].startswith("skipped a malformed message: ")
        assert why in node.log_lines[0] and repr(text) in node.log_lines[0]
        world.inbox.clear()
    halves = line(type="x", msg_id=8, text="a|b").split(b"|")
    node.read(b"\n".join([*halves, good + b"," + good]))  # three lines, and three messages
    assert not world.inbox


@pytest.mark.parametrize(
    "value", [b"1e999", b"-1e999", b"NaN", b"9" * 9999, b"[" * 100_000, b'"\xff"']
)
def test_a_request_that_cannot_be_parsed_is_logged_and_skipped(value: bytes) -> None:
    world, node = lone()
    node.read(b'{"src":"c1","dest":"n1","body":{"type":"x","msg_id":5,"value":%s}}' % value)
    assert not world.inbox and node.log_lines[-1].startswith("skipped a malformed message")
    assert world.call("n1", {"type": "x"}) == {"type": "x_ok"}


ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**30), 10**30) | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)
FIELDS = {name: ANYTHING for name in ("key", "value", "from", "to", "msg_id", "in_reply_to")}
TYPES = st.sampled_from(["init", "read", "write", "cas", "txn", "error"]) | ANYTHING
BODIES = st.fixed_dictionaries({}, optional={"type": TYPES, **FIELDS}) | ANYTHING
MESSAGES = st.fixed_dictionaries(
    {}, optional={"src": st.just("c1") | ANYTHING, "dest": ANYTHING, "body": BODIES}
)
LINES = (MESSAGES | ANYTHING).map(json.dumps).map(str.encode) | st.binary(max_size=40)


@given(st.lists(LINES, max_size=20))
@settings(max_examples=100, derandomize=True)
def test_a_store_survives_whatever_arrives(lines: list[bytes]) -> None:
    world = World()
    world.run("n1", ROOT / "raft.py", "--unreplicated")
    world.init()
    world.nodes["n1"].read(b"\n".join(lines))
    world.inbox.clear()
    assert world.call("n1", {"type": "write", "key": 1, "value": 2}) == {"type": "write_ok"}
    assert world.call("n1", {"type": "read", "key": 1})["value"] == 2
    assert "Traceback" not in "".join(world.nodes["n1"].log_lines)


# Turns


def test_what_a_turn_sends_leaves_at_its_end_after_the_drained_handlers() -> None:
    world, node = lone()
    seen: list[int] = []
    node.on_drained(lambda: seen.append(len(world.inbox)))
    node.read(b"\n".join(line(type="x", msg_id=number) for number in range(3)))
    assert seen == [0]
    assert [msg["body"]["in_reply_to"] for msg in world.inbox] == [0, 1, 2]


@pytest.mark.parametrize("error", [ValueError("disk full"), SystemExit(0)])
def test_a_drained_handler_that_fails_ends_the_node_and_nothing_leaves(error: Exception) -> None:
    world, node = lone()
    node.on_drained(fail(error))
    with pytest.raises(Ended):
        world.request("n1", {"type": "x"})
    assert not world.inbox


@pytest.mark.parametrize("error", [SystemExit(0), GeneratorExit()])
def test_what_no_handler_may_raise_ends_the_node(error: BaseException) -> None:
    world, node = lone()
    node.on("fail", fail(error))
    node.after(1.0, fail(error))
    with pytest.raises(Ended):
        world.request("n1", {"type": "fail"})
    with pytest.raises(Ended):
        world.advance(2.0)


def test_a_send_from_another_thread_waits_for_no_turn() -> None:
    """The sender holds a lock that the turn wants: neither may stand still."""
    world, node = lone()
    turn_waits, sent = threading.Event(), threading.Event()

    def sender() -> None:
        assert turn_waits.wait(60)
        node.send("c1", {"type": "hello"})
        node.after(1.0, lambda: node.send("c1", {"type": "later"}))
        sent.set()

    def handler(msg: Message) -> None:
        turn_waits.set()
        assert sent.wait(60), "the sender waits for the turn"

    node.on("wait", handler)
    thread = threading.Thread(target=sender)
    thread.start()
    world.request("n1", {"type": "wait"})
    thread.join()
    world.advance(2.0)  # what was queued leaves with the next turn
    assert [msg["body"]["type"] for msg in world.inbox] == ["hello", "later"]


# Timers


def test_timers_run_in_order_of_time_then_of_making_and_not_before_init() -> None:
    world, node = lone(init=False)
    runs: list[str] = []
    for seconds, name in ((2.0, "c"), (1.0, "a"), (1.0, "b")):
        node.after(seconds, partial(runs.append, name))
    world.advance(5.0)
    assert not runs
    world.init()
    world.advance(0)
    assert runs == ["a", "b", "c"]


def test_a_timer_that_a_turn_starts_waits_for_the_next_turn() -> None:
    _, node = lone()
    runs: list[int] = []

    def again() -> None:
        runs.append(node.turns)
        node.after(0, again)

    node.after(0, again)
    for _ in range(3):
        node.run()
    assert len(runs) == len(set(runs)) == 3


def test_every_goes_on_after_a_failure_until_it_is_cancelled() -> None:
    world, node = lone()
    times: list[float] = []
    timer = node.every(1.0, lambda: times.append(world.time) or 1 / 0)  # type: ignore[func-returns-value]
    world.advance(2.5)
    timer.cancel()
    world.advance(5.0)
    assert times == [1.0, 2.0] and "ZeroDivisionError" in node.log_lines[-1]


def test_a_timer_can_be_cancelled_by_another_one_in_its_turn() -> None:
    world, node = lone()
    node.after(1.0, lambda: second.cancel())
    second = node.after(1.0, fail(SystemExit()))
    world.advance(2.0)


def test_cancelled_timers_cost_no_turn() -> None:
    world, node = lone()
    node.after(9.0, lambda: None)  # it stays before them in the queue
    world.advance(0)
    for _ in range(100):
        node.after(9.5, lambda: None).cancel()
    turns = node.turns
    world.advance(0)
    world.advance(20.0)
    assert node.turns == turns + 2


def test_a_delay_that_is_no_finite_number_is_refused() -> None:
    for seconds in (float("nan"), float("inf"), float("-inf")):
        with pytest.raises(ValueError, match="cannot be due"):
            lone()[1].every(seconds, lambda: None)


# RPCs


def test_an_rpc_calls_back_once_and_its_time_out_costs_nothing() -> None:
    world, node = lone("n2")
    outcomes: list[object] = []
    node.rpc(
        "n2",
        {"type": "ping"},
        lambda msg: outcomes.append(msg["body"]["type"]),
        1.0,
        lambda: outcomes.append("late"),
    )
    world.advance(0.5)
    turns = node.turns
    world.advance(10.0)
    assert node.turns == turns
    node.read(line("n2", type="pong", in_reply_to=1))
    assert outcomes == ["pong"]


def test_an_rpc_without_a_reply_ends_with_on_timeout_once() -> None:
    world, node = lone("n2")
    world.lost = lambda message: True
    ends: list[object] = []
    node.rpc("n2", {"type": "ping"}, ends.append, 1.0, lambda: ends.append(world.time))
    world.advance(0)
    for other in (True, 99, "1", [1], {"a": 1}, 1.5):  # true equals 1 in Python
        node.read(line("n2", in_reply_to=other))
    world.advance(10.0)
    node.read(line("n2", type="pong", in_reply_to=1))
    assert ends == [1.0]


def test_an_rpc_calls_on_error_instead_with_an_error() -> None:
    world, node = lone("n2")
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


def test_an_rpc_takes_a_reply_only_from_the_node_that_it_asked_in_this_life() -> None:
    world, old = lone("n2", "n3")
    replies: list[tuple[str, int]] = []

    def callback(msg: Message) -> None:
        replies.append((msg["src"], msg["body"]["in_reply_to"]))

    def ask(node: InProcessNode) -> int:
        """Asks n2, and returns the request's msg_id."""
        node.rpc("n2", {"type": "ping"}, callback)
        world.advance(0.001, delivering=False)
        return int(world.mail.pop()["body"]["msg_id"])

    before = ask(old)
    node = world.add("n1", lambda node: node)  # n1 is killed, and starts again
    world.init("n1")
    now = ask(node)
    assert now != before
    for src, msg_id in ("n3", now), ("n2", before), ("n2", now):
        node.read(line(src, type="pong", in_reply_to=msg_id))
    assert replies == [("n2", now)]


def test_brpc_asks_all_others_and_a_callback_that_fails_ends_nothing() -> None:
    world, node = lone("n2", "n3")
    heard: list[str] = []
    node.brpc({"type": "ping"}, lambda msg: heard.append(msg["src"]) or 1 / 0)  # type: ignore[func-returns-value]
    world.advance(1.0)
    assert heard == ["n2", "n3"] and "ZeroDivisionError" in node.log_lines[-1]


def test_an_rpc_that_cannot_be_sent_leaves_nothing_behind() -> None:
    world, node = lone("n2", init=False)
    with pytest.raises(RuntimeError, match="before init"):
        node.rpc("n2", {"type": "ping"}, fail(SystemExit()))
    world.init()
    with pytest.raises(TypeError):
        node.rpc("n2", {"type": object()}, fail(SystemExit()))
    assert not node._callbacks and not node._timers and not node._deferred


# As a process


class Peer:
    """Talks to a node process as Maelstrom does."""

    def __init__(self, program: str) -> None:
        self.stderr = tempfile.TemporaryFile()  # noqa: SIM115 (a full pipe would stop the node)
        start = "import logging, os, signal, subprocess, sys\nfrom node import *\n"
        start += "signal.alarm(60)\n"  # so a test that waits in vain fails, and does not hang
        program = f"{start}{program}\nnode.main()"
        self.process = subprocess.Popen(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.stderr,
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

    def end(self) -> tuple[int, bytes, str]:
        """Closes stdin. Returns the exit status, the rest of stdout, and stderr."""
        out, _ = self.process.communicate()
        self.stderr.seek(0)
        return self.process.returncode, out, self.stderr.read().decode()


@contextmanager
def running(program: str) -> Iterator[Peer]:
    """Runs n1 of two nodes, and kills it after the block."""
    peer = Peer(f"node = Node()\n{program}")
    try:
        peer.send(line(**INIT | {"node_ids": ["n1", "n2"]}, msg_id=1))
        assert peer.body() == {"type": "init_ok", "in_reply_to": 1}
        yield peer
    finally:
        peer.process.kill()
        peer.process.communicate()


def test_stdout_is_for_messages_alone_from_main_on() -> None:
    peer = Peer(
        'node = Node()\nprint("early")\nlogging.basicConfig(stream=sys.stdout)\n'
        'node.on("x", lambda msg: (print("hello"), logging.warning("logged"), '
        'subprocess.run(["echo", "child"]), node.reply(msg, {})))'
    )
    assert peer.process.stdout and peer.process.stdout.readline() == b"early\n"
    peer.send(line(**INIT, msg_id=1), line(type="x", msg_id=2))
    assert [peer.body()["in_reply_to"] for _ in range(2)] == [1, 2]
    assert b"hello" in os.pread(peer.stderr.fileno(), 1000, 0)  # at once, not when the node ends
    status, out, stderr = peer.end()
    assert (status, out, sorted(stderr.split())) == (
        0,
        b"",
        ["WARNING:root:logged", "child", "hello"],
    )


def test_a_burst_leaves_in_one_write_and_the_last_line_may_lack_its_end() -> None:
    count = (
        "writes = []\nwrite = os.write\nos.write = lambda *it: (writes.append(1), write(*it))[1]"
    )
    with running(
        f"{count}\nnode.on('x', lambda msg: node.reply(msg, {{'n': len(writes)}}))"
    ) as peer:
        peer.send(*[line(type="x", msg_id=number) for number in range(100)])
        assert [peer.body() for _ in range(100)] == [{"n": 1, "in_reply_to": n} for n in range(100)]
        long = line(type="x", msg_id=7, text="x" * 1_000_000)  # it comes in many parts
        peer.send(long, line(type="x", msg_id=8), end=b"")
        status, out, stderr = peer.end()
        assert (status, out.count(b"\n"), stderr) == (0, 2, "")


def test_a_new_timer_wakes_a_node_that_waits() -> None:
    later = "lambda msg: [node.after(0, lambda: node.reply(msg, {}))]"
    with running(f"node.every(1000, list)\nnode.on('x', {later})") as peer:
        for number in range(20):  # the node may not wait yet the first times
            peer.send(line(type="x", msg_id=number))
            assert peer.body() == {"in_reply_to": number}


@pytest.mark.parametrize(
    "failure",
    [
        "node.on_drained(lambda: node.node_id and failing and 1 / 0)\n"
        "node.on('x', lambda msg: (failing.append(1), node.reply(msg, {})))",
        "node.on('x', lambda msg: node.after(0, lambda: (node.reply(msg, {}), sys.exit(0))))",
        "node.on('x', lambda msg: sys.exit(0), blocking=True)",
    ],
)
def test_a_node_that_cannot_go_on_ends_with_a_line_that_says_why(failure: str) -> None:
    with running(f"failing = []\n{failure}") as peer:
        peer.send(line(type="x", msg_id=2))
        assert peer.process.stdout and peer.process.stdout.read() == b""
        status, _, stderr = peer.end()
        assert status == 1 and stderr.endswith("\nexiting; this turn sent nothing\n")
        assert "ZeroDivisionError" in stderr or "SystemExit" in stderr


def test_sync_rpc_waits_in_blocking_handlers_several_at_once() -> None:
    ask = "lambda msg: node.reply(msg, node.sync_rpc('n2', {'type': 'ask'}, msg['body']['for']))"
    with running(f"ask = {ask}\nnode.on('x', ask, blocking=True)\nnode.on('hang', ask)") as peer:
        peer.send(*[line(**{"type": "x", "msg_id": number, "for": 60}) for number in (10, 11)])
        first, second = peer.body()["msg_id"], peer.body()["msg_id"]
        peer.send(
            line("n2", type="yes", in_reply_to=first),
            line("n2", type="error", code=22, text="no", in_reply_to=second),
        )
        answers = [peer.body(), peer.body()]
        assert {body["in_reply_to"] for body in answers} == {10, 11}
        assert sorted(body["type"] for body in answers) == ["error", "yes"]
        peer.send(line(**{"type": "x", "msg_id": 12, "for": 0.01}))
        assert peer.body()["type"] == "ask"
        assert peer.body()["code"] == 0
        peer.send(line(**{"type": "hang", "msg_id": 13, "for": 60}))
        assert "use @node.on(..., blocking=True)" in peer.body()["text"]


def test_output_is_written_in_pieces_and_may_have_no_reader(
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
    with running(f"import gc\nbefore = {state}\nnode.on('x', {handler})") as peer:
        peer.send(line(type="x", msg_id=2))
        assert peer.body()["same"]
