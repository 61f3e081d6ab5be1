"""An example finding for every diagnostic.

Where that is easy, the real checker or validator produces it. The others are written by hand.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from support import anomalies, protocol, raft_messages
from support.findings import find
from workbench.checkers import raft
from workbench.clock import SECOND
from workbench.model.finding import Code, Finding, Severity
from workbench.model.history import Op
from workbench.model.journal import Envelope, Journal
from workbench.model.options import Options
from workbench.model.record import Record
from workbench.run.process import exit_failure

OPTIONS = Options(bin=Path("node"), node_count=2, concurrency=1, seed=1)
ECHO = '{"echo": "hi", "type": "echo", "msg_id": 1}'
ECHO_OK = '{"type": "echo_ok", "echo": "hi", "in_reply_to": 1}'
INIT_OK = '{"type": "init_ok", "in_reply_to": 1}'
BODIES = [
    ECHO,
    '{"type": "read", "key": 0, "msg_id": 7}',
    '{"type": "read_ok", "value": 3, "in_reply_to": 7}',
    '{"type": "echo_ok", "echo": "hi", "inReplyTo": 1}',
    '{"type": "echo_ok", "echo": "hi", "in_reply_to": "1"}',
    ECHO_OK,
    '{"type": "error", "code": 10, "text": "no handler for read", "in_reply_to": 7}',
]
TIMEOUTS = [7, "timeout", "", ""]
OUTCOMES = [
    [58, "error", "11", '"not a leader"'],
    TIMEOUTS,
    [2, "error", "99", ""],
    [1, "malformed", "", ""],
]
WAITING = {"node": "n0", "since": SECOND, "peer": "lin-kv", "request": BODIES[1], "answered": True}


def record_of(history: list[Op], has_clients: bool = False) -> Record:
    """Returns a record with this history. With `has_clients`, process 0 is c1, and so on."""
    record = Record(OPTIONS, Path(), history)
    record.metadata.clients = [f"c{int(op.process) + 1}" for op in history if has_clients]
    return record


def example(code: Code, *messages: int, severity: Severity = "reason", **details: Any) -> Finding:
    """Returns a finding about n0. `messages` are indices in BODIES."""
    return Finding(code, severity, ["n0"], messages=[*messages], details=details)


def bad_reply(case: str, type: str, output: str, **details: Any) -> Finding:
    return example(
        "malformed-reply", severity="warning", case=case, type=type, output=output, **details
    )


def exited(status: int, *stderr: str) -> Finding:
    return exit_failure("n0", status, stderr, "/me/node").finding


def cannot_simulate(case: str, **details: Any) -> Finding:
    finding = example("cannot-simulate", case=case, **details)
    return replace(finding, nodes=[]) if "program" in details else finding


FINDINGS = [
    example("inconclusive", case="stopped-early"),
    example(
        "cycle-exists",
        type="PL-SI-cycle-exists",
        model="snapshot-isolation",
        indices=[2, 3],
        edges=["ww", "wr"],
        allows_rw=True,
    ),
    example("no-election", start=SECOND, wait=6 * SECOND, received=120),
    example("commit-stalled", entry=(6, 134), holders=["n0", "n2"], commit=130, delay=4 * SECOND),
    example("elections-failed", case="stopped", requested_at=3 * SECOND, led_at=9 * SECOND),
    example("elections-failed", case="split", terms=14, first=1, last=14),
    example("elections-failed", case="denied", terms=14, first=1, last=14),
    example("elections-failed", case="granted", terms=14, first=1, last=14, granted=9),
    protocol.validate(protocol.message("c1", src="n1"), "n1"),
    bad_reply("wrong-type", "init", '{"type": "ok"}', expected_type="init_ok", expected=INIT_OK),
    bad_reply("missing-field", "read", '{"Value": 1}', field="value", spelling="Value"),
    bad_reply("extra-fields", "write", '{"key": 0, "value": 1}', fields=["key", "value"]),
    bad_reply("not-an-integer", "read", '{"value": 1.0}', field="value"),
    bad_reply("not-an-object", "poll", '{"msgs": []}', field="msgs"),
    bad_reply("not-a-list", "read", '{"messages": {}}', field="messages", is_empty_object=True),
    bad_reply("not-a-log", "poll", '{"msgs": {"9": [4]}}', field="9"),
    bad_reply(
        "micro-op", "txn", '{"txn": [7]}', micro_op="7", read='["r", key, list]', write="append"
    ),
    bad_reply("error-code", "cas", '{"type": "error"}'),
    exited(0),
    exited(-11, "starting", "out of memory"),
    exited(1, "Traceback (most recent call last):", '  File "/me/node", line 7', "KeyError: 1"),
    exited(1, "ModuleNotFoundError: No module named 'node'"),
    exited(1, "ModuleNotFoundError: No module named 'node'. Did you mean: 'code'?"),
    exited(127, "/usr/bin/env: 'python3\\r': No such file or directory"),
    exited(127, "/usr/bin/env: 'ruby': No such file or directory"),
    exited(1, "Error: Unable to access jarfile node.jar"),
    example("cannot-start", program="/me/node", error="Permission denied"),
    example("cannot-start", program="/me/node", case="no-interpreter", output="#!/bin/sh\r\n"),
    example("cannot-start", program="/me/node.js", case="no-shebang"),
    example("cannot-start", program="/me/node.rb", case="no-shebang"),
    example("cannot-start", program="/me/node", case="no-constant", names=["SIZE"]),
    example("setup-timeout", type="init", timeout=10.0, expected=INIT_OK),
    example("line-too-long", limit=200_000_000),
    cannot_simulate("not-python", program="/me/node"),
    cannot_simulate("no-node-py", program="/me/node"),
    cannot_simulate("thread"),
    cannot_simulate("sleep", seconds=0.5),
    cannot_simulate("slow-handler", function="echo", location="echo.py:7", seconds=5.2),
    cannot_simulate("blocked-handler"),
    cannot_simulate("wait"),
    cannot_simulate("lock-timeout"),
    cannot_simulate("message-flood", limit=20_000),
    cannot_simulate("timer-flood", limit=20_000),
    example("unknown-operation", workload="echo", operation="[0 0 :read nil]"),
    example("write-failed", file="stdout", error="Broken pipe"),
    example("deadlock"),
    example("checker-bug", error="KeyError('term')"),
    example("interrupted", case="starting", by="SIGINT"),
    example("interrupted", case="running", by="SIGINT", after=3 * SECOND),
    example("interrupted", case="analysis", by="SIGINT"),
    example("interrupted", case="search", by="SIGTERM"),
    example(
        "never-ok", type="echo", outcomes=[TIMEOUTS], timeout=5.0, request=ECHO, expected=ECHO_OK
    ),
    example("never-ok", type="", is_running=True, outcomes=[], timeout=5.0),
    example(
        "never-ok", case="bad-luck", type="cas", outcomes=[[6, "error", "22", ""]], timeout=1.0
    ),
    example("low-availability", ok_fraction=0.8999, target=0.9, outcomes=[TIMEOUTS], timeout=1.0),
    example("low-availability", ok_fraction=0.9, target=0.9, outcomes=[TIMEOUTS], timeout=1.0),
    example("many-failures", failures=7, total=41, outcomes=[TIMEOUTS], timeout=1.0),
    example("many-failures", failures=68, total=199, outcomes=OUTCOMES, timeout=1.0),
    example("failed-result", part="workload", entries=":lost [17]"),
    example(
        "counterexample",
        output="Double vote",
        node_count=[2, 3],
        latency=[50.0, 0],
        latency_dist=["uniform", "constant"],
    ),
    example("counterexample", output="Double vote", case="unknown"),
    example("strict-mode"),
    example("more-findings"),
    example("node-error", error="KeyError: 1", location="/me/node:7"),
    example("request-never-ok", type="commit_offsets", outcomes=OUTCOMES[:1], timeout=5.0),
    example(
        "request-never-ok",
        case="gap",
        type="commit_offsets",
        outcomes=[TIMEOUTS],
        timeout=5.0,
        start=20 * SECOND,
        end=40 * SECOND,
    ),
    example("isolated-nodes"),
    replace(
        example("message-storm", per_op=1000.0, times=5000, output='{"type": "add"}'),
        nodes=["n0", "n1"],
    ),
    example("message-storm", case="forwarded", type="echo", times=5000, output=ECHO),
    example(
        "unsupported-request", case="service", receiver="lin-tso", type="read", supported=["ts"]
    ),
    example("unsupported-request", 1, 6, case="node", receiver="n1", type="read"),
    example("cas-type-mismatch", service="seq-kv", expected='"3"', actual="3"),
    example("message-before-init", 1, sender="n1"),
    example("misaddressed-reply", 3, case="no-id", client="c1", expected=1, spelling="inReplyTo"),
    example("misaddressed-reply", 4, case="wrong-id", client="c1", expected=1, actual='"1"'),
    example("misaddressed-reply", 5, case="to-itself", client="c1"),
    example("stdout-stuck", 0, case="no-newline", output=ECHO_OK),
    example("stdout-stuck", 0, case="closed"),
    example("stdout-stuck", 0, case="silent", is_log_clean=True),
    example(
        "stdin-unread", 0, case="waiting", chain=[WAITING], until=2 * SECOND, is_log_clean=True
    ),
    example(
        "stdin-unread",
        0,
        case="starting",
        chain=[{"node": "n0", "since": 0}],
        until=10 * SECOND,
        is_log_clean=True,
    ),
    example(
        "stalled-handler",
        0,
        1,
        2,
        type="echo",
        peer="lin-kv",
        received_at=SECOND,
        until=2 * SECOND,
        is_log_clean=True,
    ),
    example("node-unavailable", 0, case="silent", start=SECOND, duration=3 * SECOND),
    example("node-unavailable", 0, case="down"),
    example("node-unavailable", 0, case="undelivered"),
    example("node-unavailable", 0, case="killed", stopped_at=SECOND),
    example("node-unavailable", 0, case="paused", stopped_at=SECOND),
    example("challenge-goals", case="met", challenge="3e"),
    example(
        "challenge-goals", case="missed", challenge="3d", per_op=[48.0, 30], maximum=[750, 600]
    ),
    example(
        "challenge-goals", case="missed", challenge="3d", median=[450, 400], depends_on_machine=True
    ),
    example("missed-rate", rate=100.0, reached=12.5, timeouts=3),
    example("zero-rate"),
    example("no-majority", duration=4 * SECOND, time_limit=5.0, kinds=["majorities-ring"]),
    example("no-link-cut", case="one-node"),
    example("no-link-cut", case="empty", kinds=["majorities-ring"], node_count=2),
    example("no-link-cut", case="not-started"),
    example("silent-nodes"),
    example("silent-nodes", case="one-type", type="add"),
    example("unanswered-request", 0, 1, 2, case="delivered", client="c1", type="echo"),
    example("unanswered-request", 0, case="undelivered", client="c1", type="echo"),
    example("unanswered-request", 0, 5, case="late", client="c1", type="echo"),
    example("duplicate-reply", client="c1", senders=["n0"], first=ECHO_OK, second=ECHO_OK),
    example("contradictory-replies", client="c1", senders=["n0"], first=ECHO_OK, second=BODIES[6]),
    bad_reply("no-type", "init", '{"InitOk": {"in_reply_to": 1}}', expected=INIT_OK),
    example("raft-checked", checked=["election-safety", "log-matching"]),
    example("raft-checked", checked=["election-safety"], case="too-large", until=SECOND),
    example("raft-checked", checked=["election-safety"], case="too-many", until=SECOND),
    example(
        "raft-unchecked",
        case="missing-reply-field",
        type="append",
        field="success",
        skipped=["no-truncation"],
    ),
    example(
        "raft-unchecked",
        case="unpaired-replies",
        type="request_vote",
        field="vote_granted",
        skipped=["vote-once"],
    ),
]


def examples() -> Iterator[tuple[Finding, Record]]:
    """Yields each example finding, along with the record that is needed to render it."""
    for workload, group in anomalies.EXAMPLES.items():
        for each in group:
            record = record_of(anomalies.history(each.text), has_clients=workload == "lin-kv")
            yield find(each.check(workload).findings, each.code, **each.fields), record
    for *_, exchange in [*raft_messages.VIOLATIONS, *raft_messages.AMBIGUITIES]:
        record = raft_messages.recorded(*exchange)
        yield [*raft.check(record)][-1], record
    record = record_of(anomalies.history(anomalies.WROTE_1), has_clients=True)
    outage = example("stopped-serving", failures=350, fault_free=19 * SECOND, longest=7 * SECOND)
    yield outage.with_details(start=SECOND, is_final=True), record
    yield outage.with_details(case="first", start=0, end=30 * SECOND), record
    journal = Journal(Envelope(id, "c1", "n0", 0, "", body) for id, body in enumerate(BODIES))
    for finding in [*(protocol.validate(line) for line, *_ in protocol.LINES), *FINDINGS]:
        yield finding, Record(OPTIONS, Path(), journal=journal)
