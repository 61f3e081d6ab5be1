"""How operations end, and what clients do after that."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from test_workbench.support.findings import find, matches
from test_workbench.support.simulated import ends, findings, problems, simulate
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
DEFINITE = (1, 10, 11, 12, 14, 20, 21, 22, 30)


def answering(folder: Path, does: str, words: str = "") -> Record:
    """Runs a node of lin-kv that does this with each request."""
    return simulate(folder, LIN_KV.format(does), f"-w lin-kv --time-limit 9 --rate 20 {words}")


def replying(folder: Path, reply: dict[str, Any], words: str = "") -> Record:
    return answering(folder, f"node.reply(msg, {reply!r})", words)


def outcomes(run: Record) -> set[tuple[str, str]]:
    return {(op.f, op.type) for op in ends(run)}


def requests(run: Record, type: str) -> list[str]:
    """The clients that have sent the requests of this type."""
    return [message.src for message in run.messages if message.type == type]


UNKNOWN = {("read", "fail"), ("write", "info"), ("cas", "info")}
FAILED = {("read", "fail"), ("write", "fail"), ("cas", "fail")}


@pytest.mark.parametrize(("latency", "timeout"), [(50, 1), (300, 3)])
def test_without_a_reply_a_read_fails_and_a_write_is_unknown(
    latency: int, timeout: float, tmp_path: Path
) -> None:
    run = answering(tmp_path, "pass", f"--latency {latency} --time-limit 20")
    assert outcomes(run) == UNKNOWN and {op.error for op in ends(run)} == {TIMEOUT}
    began: dict[int | str, int] = {}
    for op in run.history:
        if op.type == "invoke":
            began[op.process] = op.time
        else:
            assert abs(op.time - began[op.process] - timeout * SECOND) < 10


@pytest.mark.parametrize("code", [0, 13, 99, 10**30, *DEFINITE])
def test_only_after_a_definite_error_a_write_has_failed(code: int, tmp_path: Path) -> None:
    run = replying(tmp_path, {"type": "error", "code": code, "text": "why"})
    assert outcomes(run) == (FAILED if code in DEFINITE else UNKNOWN)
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
def test_malformed_reply_is_an_unknown_outcome_and_fails_a_strict_run(
    reply: dict[str, Any], fields: dict[str, Any], tmp_path: Path
) -> None:
    run = replying(tmp_path, reply)
    assert not problems(run) and {op.type for op in ends(run)} == {"info"}
    assert {op.error for op in ends(run)} == {MALFORMED}
    find(findings(run), "malformed-reply", **fields)
    assert replying(tmp_path, reply, "--strict").metadata.violation


@pytest.mark.parametrize("code", [{}, {"code": "11"}, {"code": True}])
def test_an_error_without_an_integer_for_its_code_is_indefinite(
    code: dict[str, Any], tmp_path: Path
) -> None:
    run = replying(tmp_path, {"type": "error", **code})
    assert outcomes(run) == UNKNOWN
    assert matches(findings(run)[0], "malformed-reply", case="error-code")


@pytest.mark.parametrize("wrong", ["str(asked)", "float(asked)", "asked + 1", "None"])
def test_reply_with_the_wrong_id_is_ignored(wrong: str, tmp_path: Path) -> None:
    send = f'node.send(msg["src"], {{"type": "write_ok", "in_reply_to": {wrong}}})'
    run = answering(tmp_path, f'asked = msg["body"]["msg_id"]; {send}')
    assert outcomes(run) == UNKNOWN
    assert matches(findings(run)[0], "misaddressed-reply", case="wrong-id")


def test_where_a_workload_catches_no_errors_even_a_definite_one_is_unknown(tmp_path: Path) -> None:
    run = simulate(tmp_path, "", "-w pn-counter --time-limit 3 --rate 20")
    assert outcomes(run) == {("read", "info"), ("add", "info")}
    assert all("indeterminate: throw+: {:type :rpc-error, :code 10" in op.error for op in ends(run))


def processes(ops: list[Op], thread: int, threads: int) -> list[int]:
    """The processes of a thread, in their order."""
    numbers = [op.process for op in ops if isinstance(op.process, int)]
    return [*dict.fromkeys(process for process in numbers if process % threads == thread)]


LATE = """
@node.on("echo")
def echo(msg):
    node.after({}, lambda: node.reply(msg, {{"type": "echo_ok", "echo": msg["body"]["echo"]}}))
"""


def test_after_an_unknown_outcome_a_thread_goes_on_as_another_process(tmp_path: Path) -> None:
    run = simulate(tmp_path, "", "-w unique-ids --concurrency 2 --time-limit 12")
    for thread in (0, 1):
        assert processes(run.history, thread, 2) == [thread]  # not-supported is definite
    run = simulate(tmp_path, LATE.format(9), "-w echo --concurrency 2 --time-limit 8")
    for thread in (0, 1):
        assert processes(run.history, thread, 2) == [thread, thread + 2]


def test_a_client_leaves_the_network_after_an_unknown_outcome(tmp_path: Path) -> None:
    """A late reply to it breaks the protocol, once the thread has opened its next client."""
    run = simulate(tmp_path, LATE.format(5.5), "-w echo --time-limit 12")
    assert len({*requests(run, "echo")}) == 2
    find(problems(run), "late-reply", nodes=["n0"], client="c2", case="timeout")


def test_a_client_of_lin_kv_is_used_again_and_skips_late_replies(tmp_path: Path) -> None:
    later = 'node.after(1.5, lambda: node.reply(msg, {"type": "write_ok"}))'
    run = answering(tmp_path, later, "--time-limit 10")
    assert outcomes(run) == UNKNOWN and not problems(run)
    assert len({*requests(run, "write"), *requests(run, "cas")}) == 1
