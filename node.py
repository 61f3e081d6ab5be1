"""A Maelstrom node: JSON messages on stdin and stdout, handlers, RPCs and timers.

    node = Node()
    node.on("echo", lambda msg: node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]}))
    node.main()

Read it beside the tutorial's node.rb, whose methods come first, in the same order. The main
difference: Ruby starts a thread for each message, while this node works in *turns*. A turn takes
the node's lock, handles the messages that have arrived (on the main thread) or the timers that are
due (on the timer thread), calls the `on_drained` handlers, and only then writes what was sent. So a
node can save its state before anybody hears about it. If a turn's output grows large, the remaining
messages get a turn of their own.

Also unlike node.rb, RPCs time out, messages that arrive before init wait for it, and bad input gets
an error reply or a log line, but never stops the node. Nor does an exception in a handler, a
callback or a timer, unless `fail_stop` is set.
"""

from __future__ import annotations

import inspect
import itertools
import json
import math
import os
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from heapq import heappop, heappush
from queue import SimpleQueue
from random import Random
from typing import Any, NoReturn, TypeVar, overload

Body = dict[str, Any]  # {"type": "read", "msg_id": 1, ...}
Message = dict[str, Any]  # {"src": "c1", "dest": "n1", "body": {...}}
Handler = Callable[[Message], object]
Action = Callable[[], object]
AnyHandler = TypeVar("AnyHandler", bound=Handler)

RPC_TIMEOUT = 0.8  # seconds; leaves time to reply to a client, which waits at least 1 s
MAX_EARLY_MESSAGES = 100_000  # buffered before init; the oldest are dropped
MAX_TURN_OUTPUT = 1_000_000  # bytes; a turn that has sent more handles no further message
TURN_GAP = 0.001  # seconds before a requested turn, in which the main thread can take the lock


def _error(code: int) -> staticmethod[[str], RPCError]:
    """Returns a constructor for errors with this code."""
    return staticmethod(lambda text: RPCError(code, text))


class RPCError(Exception):
    """An error reply (Maelstrom's doc/protocol.md). A handler raises it to reject a request."""

    # Indefinite errors: the request may have taken effect.
    timeout = _error(0)
    crash = _error(13)
    # Definite errors: it has not, and never will.
    node_not_found = _error(1)
    not_supported = _error(10)
    temporarily_unavailable = _error(11)
    malformed_request = _error(12)
    abort = _error(14)
    key_does_not_exist = _error(20)
    key_already_exists = _error(21)
    precondition_failed = _error(22)
    txn_conflict = _error(30)

    def __init__(self, code: int, text: str) -> None:
        self.code, self.text = code, text

    def __str__(self) -> str:
        return f"error {self.code}: {self.text}"

    def to_json(self) -> Body:
        """Returns the body of the reply."""
        return {"type": "error", "code": self.code, "text": self.text}


class Node:
    """One node of a cluster. Register handlers and timers, then call `main`."""

    def __init__(self) -> None:
        self.node_id = ""  # the three ids are set by the init message
        self.node_ids: list[str] = []
        self.other_node_ids: list[str] = []
        self.lock = threading.RLock()  # held during each turn, so never wait while holding it
        self.random = Random()  # a simulation seeds it
        # If true, an unexpected exception exits the process before the drained handlers can save a
        # half-updated state. A request's handler may still raise RPCError.
        self.fail_stop = False
        # Ids start at random, so that a reply from before a restart matches no new request. They
        # stay below 2**53, where JSON parsers begin to round.
        self._msg_ids = itertools.count(self.random.getrandbits(52))
        self._handlers: dict[str, Handler] = {"init": self._init}
        self._callbacks: dict[tuple[str, int], Handler] = {}  # by (dest, msg_id) of the request
        self._init_handlers: deque[Action] = deque()
        self._drained_handlers: list[Action] = []
        self._early: deque[Message] | None = deque(maxlen=MAX_EARLY_MESSAGES)  # None after init
        self._unanswered_inits: list[Message] = []
        self._is_ready: Callable[[], object] = lambda: True  # whether init_ok may be sent
        self._timers: list[tuple[float, int, Timer]] = []  # a heap, by deadline and then by age
        self._timer_ids = itertools.count()
        self._is_turn_requested = False
        self._requested_turn = Timer(0, lambda: None)  # at most one is pending
        self._turn_thread: int | None = None  # the thread that is taking a turn
        self._outbox = bytearray()  # the lines that this turn has sent
        self._deferred: deque[Action] = deque()  # calls from other threads, for the next turn
        self._wakeup = threading.Event()  # wakes the timer thread
        self._stdout = 1  # the file descriptor for messages

    # The methods of node.rb

    def log(self, text: object) -> None:
        """Writes a line to stderr, which Maelstrom saves in node-logs/."""
        with suppress(AttributeError, OSError, ValueError):  # stderr is None, or closed
            sys.stderr.write(f"{text}\n")

    @overload
    def on(self, type: str, handler: AnyHandler, *, blocking: bool = False) -> AnyHandler: ...
    @overload
    def on(self, type: str, *, blocking: bool = False) -> Callable[[AnyHandler], AnyHandler]: ...
    def on(self, type: str, handler: Any = None, *, blocking: bool = False) -> Any:
        """Registers handler(msg) for requests of this type. Also a decorator: `@node.on("read")`.

        Only a `blocking` handler may wait: it runs outside the turns, on a thread of its own.
        """
        if not isinstance(type, str):
            raise TypeError('write @node.on("type"), with the type of the requests to handle')
        if inspect.iscoroutinefunction(handler):
            raise TypeError(f"the handler of {type!r} must be a plain def, not an async def")
        if type in self._handlers:
            raise ValueError(f"{type!r} already has a handler")
        if handler is None:
            return lambda function: self.on(type, function, blocking=blocking)
        if blocking:
            self._handlers[type] = lambda msg: self._start_thread(lambda: self._serve(handler, msg))
        else:
            self._handlers[type] = handler
        return handler

    def on_init(self, handler: Action) -> None:
        """Calls handler() once, when the node ids are known and before init_ok is sent.

        If it raises, init fails. A later init, which may have other ids, resumes at this handler.
        """
        self._init_handlers.append(handler)

    def every(self, seconds: float, action: Action) -> Timer:
        """Calls action() periodically, `seconds` after its previous call, but not before init."""
        return self.after(seconds, action, period=seconds)

    def send(self, dest: str, body: Body) -> None:
        """Sends a message when the turn ends. Raises TypeError or ValueError if it is not JSON."""
        self._in_turn(self._outbox.extend, self._format(dest, body))

    def broadcast(self, body: Body, dests: Iterable[str] | None = None) -> None:
        """Sends a message to these nodes; by default to every other node."""
        for dest in self.other_node_ids if dests is None else dests:
            self.send(dest, body)

    def reply(self, request: Message, body: Body) -> None:
        """Replies to a request, unless it has no usable msg_id or this node has no id yet."""
        msg_id = request["body"].get("msg_id")
        if isinstance(msg_id, (int, float, str)) and self.node_id:
            self.send(request["src"], {**body, "in_reply_to": msg_id})

    def rpc(
        self,
        dest: str,
        body: Body,
        callback: Handler,
        timeout: float = RPC_TIMEOUT,
        on_timeout: Action = lambda: None,
        on_error: Handler | None = None,
    ) -> None:
        """Sends a request, and calls callback(reply), or on_timeout() after `timeout` seconds.

        An error reply goes to on_error(reply) if that is given, and otherwise to the callback.
        """
        msg_id = next(self._msg_ids)
        line = self._format(dest, {**body, "msg_id": msg_id})

        def on_reply(reply: Message) -> None:
            timer.cancel()
            is_error = reply["body"].get("type") == "error"
            if is_error and on_error:
                on_error(reply)
            else:
                callback(reply)

        def give_up() -> None:
            del self._callbacks[dest, msg_id]
            on_timeout()

        timer = Timer(self.now() + timeout, give_up)
        self._callbacks[dest, msg_id] = on_reply
        self._in_turn(self._schedule, timer)
        self._in_turn(self._outbox.extend, line)

    def brpc(self, body: Body, callback: Handler, timeout: float = RPC_TIMEOUT) -> None:
        """Sends a request to every other node, and calls callback(reply) for each reply."""
        for node_id in self.other_node_ids:
            self.rpc(node_id, body, callback, timeout)

    def sync_rpc(self, dest: str, body: Body, timeout: float = RPC_TIMEOUT) -> Body:
        """Sends a request and returns the reply's body. Raises RPCError on an error or timeout.

        Call it in a blocking handler, without holding `lock`: the reply needs a turn.
        """
        if self._turn_thread == threading.get_ident():
            raise RuntimeError("sync_rpc would block the node: use @node.on(..., blocking=True)")
        replies = self._make_queue()
        timed_out = RPCError.timeout(f"no reply from {dest} within {timeout} s").to_json()
        self.rpc(dest, body, replies.put, timeout, lambda: replies.put({"body": timed_out}))
        reply: Body = replies.get()["body"]
        if reply.get("type") == "error":
            raise RPCError(reply.get("code", 13), reply.get("text", ""))
        return reply

    def main(self) -> None:
        """Handles messages until stdin closes. From now on, print() writes to stderr."""
        self._set_up_streams()
        self.on_init(lambda: self._start_thread(self._run_timers))
        if os.isatty(0):
            self.log(
                "waiting for an init message on stdin; for a single node, paste this: "
                '{"src":"c1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}'
            )

        unread = bytearray()
        with suppress(KeyboardInterrupt):
            while chunk := self._read():
                unread += chunk
                if b"\n" in chunk:
                    lines, _, unread = unread.rpartition(b"\n")
                    self._turn(self._receive, lines)
            with self.lock:  # or the timer thread could be about to request the next turn
                self._turn(self._receive, unread)  # the last line may lack its newline
                self._is_ready = lambda: True  # nothing that init_ok waits for can arrive any more
                while self._requested_turn.action or self._unanswered_inits:
                    self._turn(self._requested_turn.cancel)
        if self._early:
            self.log("stdin closed before an init message arrived, so no request was handled")

    # Additions to node.rb

    def after(self, seconds: float, action: Action, period: float | None = None) -> Timer:
        """Calls action() in a later turn, `seconds` from now, but not before init."""
        timer = Timer(self.now() + seconds, action, period)
        self._in_turn(self._schedule, timer)
        return timer

    def on_drained(self, handler: Action) -> None:
        """Calls handler() before each turn's output is written. If it raises, the node exits."""
        self._drained_handlers.append(handler)

    def request_turn(self) -> None:
        """Asks for another turn soon after this one, in which a drained handler can continue.

        Such turns go on after stdin has closed, so they must not wait for a message or a timer.
        """
        self._is_turn_requested = True

    def in_background(self, action: Action) -> None:
        """Calls action() on a thread of its own, outside the turns, so that it may wait."""
        self._start_thread(lambda: self._call_logging_errors(action))

    def delay_init_ok(self, until: Callable[[], object], at_most: float) -> None:
        """Holds init_ok back until a turn ends with until() true, or for `at_most` seconds.

        Call it in an `on_init` handler. The node handles messages and timers in the meantime. The
        end of stdin also ends the delay.
        """
        deadline = self.after(at_most, lambda: None).deadline
        self._is_ready = lambda: until() or self.now() >= deadline

    def now(self) -> float:
        """Returns seconds on a monotonic clock."""
        return time.monotonic()

    # Messages

    def _set_up_streams(self) -> None:
        """Reserves the real stdout for messages, and sends all other output to stderr."""
        sys.stdout.flush()
        if sys.stderr is None:  # it is closed, and the next file would take its descriptor
            sys.stderr = open(os.devnull, "w")  # noqa: SIM115
        self._stdout = os.dup(1)
        for descriptor in 0, self._stdout:  # the parent process may have made them non-blocking
            os.set_blocking(descriptor, True)
        os.dup2(2, 1)  # loggers and child processes write to stderr too
        sys.stdout = sys.stderr

    def _format(self, dest: str, body: Body) -> bytes:
        if not self.node_id:
            raise RuntimeError("a node cannot send before init: it has no id yet")
        return encode({"src": self.node_id, "dest": dest, "body": body}).encode() + b"\n"

    def _read(self) -> bytes:
        """Returns the next input, or b"" at the end of stdin."""
        try:
            return os.read(0, 65_536)
        except OSError as error:
            self.log(f"cannot read stdin: {error.strerror}")
            return b""

    def _receive(self, lines: bytes) -> None:
        for line in filter(bytes.strip, bytes(lines).split(b"\n")):
            try:
                msg = parse_msg(line)
            except (ValueError, RecursionError) as error:
                self.log(f"skipped a malformed message: {error}: {shorten(repr(line[:201]), 200)}")
            else:
                self._handle(msg)

    def _handle(self, msg: Message) -> None:
        """Passes a request to its handler, or a reply to its callback."""
        in_reply_to = msg["body"].get("in_reply_to")
        if self._early is not None and msg["body"].get("type") != "init":
            self._early.append(msg)  # another node may have been initialized first
        elif in_reply_to is None:
            self._serve(self._dispatch, msg)
        elif type(in_reply_to) is int and (msg["src"], in_reply_to) in self._callbacks:
            callback = self._callbacks.pop((msg["src"], in_reply_to))
            self._call_logging_errors(callback, msg)
        if len(self._outbox) > MAX_TURN_OUTPUT:  # small requests can have very large replies
            self._turn(lambda: None)

    def _dispatch(self, msg: Message) -> object:
        kind = msg["body"].get("type")
        msg_id = msg["body"].get("msg_id", 0)
        if type(kind) is not str or type(msg_id) is not int:
            raise RPCError.malformed_request("type must be a string and msg_id an integer")
        if kind not in self._handlers:
            raise RPCError.not_supported(f"{self.node_id} has no handler for {shorten(repr(kind))}")
        return self._handlers[kind](msg)

    def _serve(self, handler: Handler, msg: Message) -> None:
        """Calls a request's handler, and turns an exception into an error reply."""
        try:
            result = handler(msg)
            if isinstance(result, dict):
                kind = msg["body"]["type"]
                self.log(f"the handler of {kind!r} returned a dict; send it with node.reply")
        except RPCError as error:
            if msg["body"].get("msg_id") is None or not self.node_id:  # there will be no reply
                self.log(str(error))
            self._call_logging_errors(self.reply, msg, error.to_json())
        except Exception as error:
            self._on_exception(error)
            crash = RPCError.crash(f"the handler failed: {type(error).__name__}: {error}")
            self._call_logging_errors(self.reply, msg, crash.to_json())
        except BaseException as error:  # a blocking handler's thread would swallow sys.exit()
            self._exit(error)

    def _call_logging_errors(self, action: Callable[..., object], *args: Any) -> None:
        try:
            action(*args)
        except Exception as error:
            self._on_exception(error)

    def _on_exception(self, error: Exception) -> None:
        if self.fail_stop:
            self._exit(error)
        self.log("".join(traceback.format_exception(error)))

    def _init(self, msg: Message) -> None:
        node_id, node_ids = msg["body"].get("node_id"), msg["body"].get("node_ids")
        are_strings = isinstance(node_ids, list) and all(isinstance(id, str) for id in node_ids)
        if not (are_strings and node_id and node_id in node_ids):
            raise RPCError.malformed_request("node_ids must be strings, node_id one of them")
        if len(set(node_ids)) < len(node_ids):
            raise RPCError.malformed_request(f"node_ids repeats a name: {shorten(repr(node_ids))}")
        if self._early is None and (node_id, node_ids) != (self.node_id, self.node_ids):
            raise RPCError.malformed_request(f"this is {self.node_id} of {self.node_ids} already")

        self.node_id, self.node_ids = node_id, node_ids
        self.other_node_ids = [other for other in node_ids if other != node_id]
        while self._init_handlers:
            self._init_handlers[0]()
            self._init_handlers.popleft()
        self._unanswered_inits.append(msg)
        self._answer_inits()

        early = self._early or ()
        self._early = None
        for message in early:
            self._handle(message)

    def _answer_inits(self) -> None:
        while self._unanswered_inits and self._is_ready():
            self.reply(self._unanswered_inits.pop(0), {"type": "init_ok"})

    # Turns

    def _turn(self, action: Callable[..., object], *args: Any) -> None:
        """Takes a turn: deferred calls, action(*args), the drained handlers, and the output.

        A call within a turn ends that turn early. What the caller does next is a new one.
        """
        with self.lock:
            outer_thread = self._turn_thread
            self._turn_thread = threading.get_ident()
            try:
                while self._deferred:
                    deferred_call = self._deferred.popleft()
                    deferred_call()
                action(*args)
                for handler in self._drained_handlers:
                    handler()
                self._answer_inits()

                self._write(bytes(self._outbox))
                self._outbox.clear()

                if self._is_turn_requested:
                    self._is_turn_requested = False
                    self._requested_turn.cancel()
                    self._requested_turn = self.after(TURN_GAP, lambda: None)
            except BaseException as error:
                self._exit(error)
            finally:
                self._turn_thread = outer_thread

    def _in_turn(self, action: Callable[..., object], *args: Any) -> None:
        """Calls action(*args) now if this thread is taking a turn, and otherwise in the next turn.

        Waiting for the lock instead could deadlock: the turn may need a lock that the caller holds.
        """
        if self._turn_thread == threading.get_ident():
            action(*args)
        else:
            self._deferred.append(lambda: action(*args))
            self._wakeup.set()

    def _schedule(self, timer: Timer) -> None:
        heappush(self._timers, (timer.deadline, next(self._timer_ids), timer))
        if self._timers[0][-1] is timer:
            self._wakeup.set()

    def _next_turn_at(self) -> float:
        """Returns when the timer thread has work to do; inf for never."""
        with self.lock:
            while self._timers and not self._timers[0][-1].action:
                heappop(self._timers)  # cancelled
            deadline = self._timers[0][0] if self._timers else math.inf
            return -math.inf if self._deferred else deadline

    def _run_timers(self) -> None:
        while True:
            delay = self._next_turn_at() - self.now()
            if delay <= 0:
                self._turn(self._run_due_timers)
            elif self._wakeup.wait(min(delay, threading.TIMEOUT_MAX)):
                self._wakeup.clear()

    def _run_due_timers(self) -> None:
        now = self.now()
        due = []
        while self._timers and self._timers[0][0] <= now:
            _deadline, _id, timer = heappop(self._timers)
            due.append(timer)

        for timer in due:
            if timer.action:
                self._call_logging_errors(timer.action)
            if timer.action and timer.period is not None:  # the action may have cancelled it
                timer.deadline = self.now() + timer.period
                self._schedule(timer)

    # The operating system. A simulation overrides these methods, `now`, `log` and `main`.

    def _write(self, data: bytes) -> None:
        with suppress(BrokenPipeError):  # stdin is about to close too
            while data:
                written = os.write(self._stdout, data)
                data = data[written:]

    def _make_queue(self) -> SimpleQueue[Message]:
        return SimpleQueue()

    def _start_thread(self, action: Action) -> None:
        threading.Thread(target=action, daemon=True).start()

    def _exit(self, error: BaseException) -> NoReturn:
        """Exits without writing this turn's output, which may depend on state that is not saved."""
        if isinstance(error, KeyboardInterrupt):
            self.lock.acquire()  # for good, or the timer thread could save a half-updated state
            raise error
        try:
            if isinstance(error, SystemExit) and isinstance(error.code, str):
                self.log(error.code)
            else:
                trace = "".join(traceback.format_exception(error))
                self.log(f"{trace}exiting; this turn sent nothing")
        finally:  # logging can fail too, for lack of memory
            os._exit(1)


class Timer:
    """A scheduled call, returned by `Node.after` and `Node.every`. Times are in seconds."""

    def __init__(self, deadline: float, action: Action, period: float | None = None) -> None:
        if not math.isfinite(deadline):
            raise ValueError(f"a timer cannot be due at {deadline} seconds")
        self.deadline, self.period = deadline, period
        self.action: Action | None = action  # None once cancelled

    def cancel(self) -> None:
        """Prevents any further call."""
        self.action = None


def parse_msg(line: bytes) -> Message:
    """Parses a line of stdin. Raises ValueError if it is not a message."""
    text = line.decode().strip()
    msg, end = _decoder.raw_decode(text)
    is_object = type(msg) is dict and end == len(text)
    if is_object and type(msg.get("src")) is str and type(msg.get("body")) is dict:
        return msg  # type: ignore[no-any-return]
    raise ValueError("expected one object, with a string src and an object body")


def shorten(text: str, limit: int = 100) -> str:
    """Truncates a text for an error message. The dots keep a long number from looking complete."""
    return text if len(text) <= limit else f"{text[:limit]}..."


def _parse_finite(text: str) -> float:
    """Rejects NaN and Infinity, which Python would parse but JSON cannot express."""
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"a number is out of range: {shorten(text, 20)}")
    return number


encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False).encode
_decoder = json.JSONDecoder(parse_float=_parse_finite, parse_constant=_parse_finite)
