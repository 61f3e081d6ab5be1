"""How timeouts and errors are recorded, and what happens to the client afterwards."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from support.findings import find, matches
from support.simulated import ends, findings, problems, simulate
from workbench.clock import SECOND
from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.record import Record

TIMEOUT, MALFORMED = Keyword("net-timeout"), Keyword("malformed-rpc-response")
LIN_KV = """
def serve(msg):
    {}
for type in ("read", "write", "cas"):
    node.on(type, serve)
"""
DEFINITE_CODES = (1, 10, 11, 12, 14, 20, 21, 22, 30)


def run_with_handler(folder: Path, statement: str, args: str = "") -> Record:
    """Simulates a lin-kv node that executes `statement` for each request."""
    return simulate(folder, LIN_KV.format(statement), f"-w lin-kv --time-limit 9 --rate 20 {args}")


def run_with_reply(folder: Path, reply: dict[str, Any], args: str = "") -> Record:
    return run_with_handler(folder, f"node.reply(msg, {reply!r})", args)


def outcomes(run: Record) -> set[tuple[str, str]]:
    return {(op.f, op.type) for op in ends(run)}


def senders(run: Record, type: str) -> list[str]:
    """Returns the sender of each request of this type."""
    return [message.src for message in run.messages if message.type == type]


INDEFINITE_OUTCOMES = {("read", "fail"), ("write", "info"), ("cas", "info")}
DEFINITE_OUTCOMES = {("read", "fail"), ("write", "fail"), ("cas", "fail")}


@pytest.mark.parametrize(("latency", "timeout"), [(50, 1), (300, 3)])
def test_timeout_fails_a_read_and_leaves_a_write_indeterminate(
    latency: int, timeout: float, tmp_path: Path
) -> None:
    run = run_with_handler(tmp_path, "pass", f"--latency {latency} --time-limit 20")
    assert outcomes(run) == INDEFINITE_OUTCOMES and {op.error for op in ends(run)} == {TIMEOUT}
    invoked_at: dict[int | str, int] = {}
    for op in run.history:
        if op.type == "invoke":
            invoked_at[op.process] = op.time
        else:
            assert abs(op.time - invoked_at[op.process] - timeout * SECOND) < 10


@pytest.mark.parametrize("code", [0, 13, 99, 10**30, *DEFINITE_CODES])
def test_write_fails_only_on_a_definite_error(code: int, tmp_path: Path) -> None:
    run = run_with_reply(tmp_path, {"type": "error", "code": code, "text": "why"})
    assert outcomes(run) == (DEFINITE_OUTCOMES if code in DEFINITE_CODES else INDEFINITE_OUTCOMES)
    assert {op.error[1] for op in ends(run)} == {"why"}


@pytest.mark.parametrize(
    ("reply", "fields"),
    [
        ({"type": "hello"}, {"type": "write", "case": "wrong-type", "expected_type": "write_ok"}),
        ({"type": "write_ok", "value": 1, "key": 0}, {"fields": ["key", "value"]}),
        ({"type": "write_ok", "msg_id": True}, {"case": "not-an-integer", "field": "msg_id"}),
        ({"type": "read_ok", "Value": 1}, {"type": "read", "field": "value", "spelling": "Value"}),
    ],
)
def test_malformed_reply_is_indeterminate_and_fails_a_strict_run(
    reply: dict[str, Any], fields: dict[str, Any], tmp_path: Path
) -> None:
    run = run_with_reply(tmp_path, reply)
    assert not problems(run) and {op.type for op in ends(run)} == {"info"}
    assert {op.error for op in ends(run)} == {MALFORMED}
    find(findings(run), "malformed-reply", **fields)
    assert run_with_reply(tmp_path, reply, "--strict").metadata.violation


@pytest.mark.parametrize("code", [{}, {"code": "11"}, {"code": True}])
def test_error_without_an_integer_code_is_indefinite(code: dict[str, Any], tmp_path: Path) -> None:
    run = run_with_reply(tmp_path, {"type": "error", **code})
    assert outcomes(run) == INDEFINITE_OUTCOMES
    assert matches(findings(run)[0], "malformed-reply", case="error-code")


@pytest.mark.parametrize("expression", ["str(msg_id)", "float(msg_id)", "msg_id + 1", "None"])
def test_reply_with_the_wrong_id_is_ignored(expression: str, tmp_path: Path) -> None:
    send = f'node.send(msg["src"], {{"type": "write_ok", "in_reply_to": {expression}}})'
    run = run_with_handler(tmp_path, f'msg_id = msg["body"]["msg_id"]; {send}')
    assert outcomes(run) == INDEFINITE_OUTCOMES
    assert matches(findings(run)[0], "misaddressed-reply", case="wrong-id")


def test_definite_error_is_indeterminate_if_the_workload_does_not_catch_it(tmp_path: Path) -> None:
    run = simulate(tmp_path, "", "-w pn-counter --time-limit 3 --rate 20")
    assert outcomes(run) == {("read", "info"), ("add", "info")}
    assert all("indeterminate: throw+: {:type :rpc-error, :code 10" in op.error for op in ends(run))


def processes(ops: list[Op], thread: int, threads: int) -> list[int]:
    """Returns a thread's successive process numbers."""
    numbers = [op.process for op in ops if isinstance(op.process, int)]
    return [*dict.fromkeys(process for process in numbers if process % threads == thread)]


DELAYED_ECHO = """
@node.on("echo")
def echo(msg):
    node.after({}, lambda: node.reply(msg, {{"type": "echo_ok", "echo": msg["body"]["echo"]}}))
"""


def test_thread_gets_a_new_process_after_an_indeterminate_operation(tmp_path: Path) -> None:
    run = simulate(tmp_path, "", "-w unique-ids --concurrency 2 --time-limit 12")
    for thread in (0, 1):
        # The node replies "not supported", a definite error, so the thread keeps its process.
        assert processes(run.history, thread, 2) == [thread]
    run = simulate(tmp_path, DELAYED_ECHO.format(9), "-w echo --concurrency 2 --time-limit 8")
    for thread in (0, 1):
        assert processes(run.history, thread, 2) == [thread, thread + 2]


def test_client_disconnects_after_an_indeterminate_operation(tmp_path: Path) -> None:
    """The thread switches to a new client, so replying to the old one violates the protocol."""
    run = simulate(tmp_path, DELAYED_ECHO.format(5.5), "-w echo --time-limit 12")
    assert len({*senders(run, "echo")}) == 2
    find(problems(run), "late-reply", nodes=["n0"], client="c2", case="timeout")


def test_lin_kv_reuses_its_clients_and_ignores_late_replies(tmp_path: Path) -> None:
    late_reply = 'node.after(1.5, lambda: node.reply(msg, {"type": "write_ok"}))'
    run = run_with_handler(tmp_path, late_reply, "--time-limit 10")
    assert outcomes(run) == INDEFINITE_OUTCOMES and not problems(run)
    assert len({*senders(run, "write"), *senders(run, "cas")}) == 1
