"""Selecting the messages that explain a failure, and formatting them as a trace."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.findings import find
from support.simulated import findings, problems, simulate
from workbench.cli import flags
from workbench.clock import MILLISECOND, seconds
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.journal import Envelope, Journal
from workbench.model.options import Options
from workbench.model.record import Metadata, Record
from workbench.report import witness
from workbench.report.diagnostics import render
from workbench.report.trace import (
    Line,
    build_trace,
    failed_operation_trace,
    format_failure,
    format_message,
    format_trace,
)
from workbench.run.runner import check_run

# Sender, receiver, times of sending and arrival in ms (0 if it never arrives), body, and the fault
# that dropped the message.
Message = tuple[str, str, int, int, dict[str, Any], str]
# Process, type, f, value, and time in ms.
EventRow = tuple[int | str, str, str, Any, int]


def options(command: str) -> Options:
    return flags.parse([*command.split(), "--bin", f"{ROOT}/raft.py", "--node-count", "5"])


def envelopes(*sent: Message) -> list[Envelope]:
    return [
        Envelope(
            id,
            src,
            dest,
            start * MILLISECOND,
            str(body["type"]),
            json.dumps(body),
            [end * MILLISECOND] if end else [],
            body.get("msg_id"),
            body.get("in_reply_to"),
            lost,
        )
        for id, (src, dest, start, end, body, lost) in enumerate(sent)
    ]


def failure_trace(
    folder: Path, command: str, sent: list[Message], events: Sequence[EventRow], anomaly: Finding
) -> list[str]:
    """Returns the trace of a run whose anomaly involves its first and its last operation."""
    history = [
        Op(process, type, f, value, ms * MILLISECOND, index)
        for index, (process, type, f, value, ms) in enumerate(events)
    ]
    reason = replace(anomaly, events=[0, len(events) - 1])
    clients = [f"c{op.process}" if isinstance(op.process, int) else "" for op in history]
    others = {name for message in sent for name in message[:2] if name[0] == "c"}
    journal = Journal(envelopes(*sorted(sent, key=lambda message: message[2])))
    # The latest request before an invocation, or up to a completion
    ends = [op.time + (op.type != "invoke") for op in history]
    requests = [
        max((id for id, it in journal.items() if it.src == client and it.sent_at < end), default=-1)
        for client, end in zip(clients, ends, strict=True)
    ]
    metadata = Metadata(checker_findings=[reason], clients=[*clients, *others], requests=requests)
    run = Record(options(command), folder, history, journal, metadata)
    return format_trace(build_trace(run))


def test_delays_drops_stale_reads_and_repeats_are_annotated(tmp_path: Path) -> None:
    """n0 acknowledges a write before it reaches n1, and a read at n1 misses it."""
    sent = envelopes(
        ("c0", "n0", 1, 2, {"type": "init", "msg_id": 1}, ""),
        ("c1", "n0", 10, 11, {"type": "write", "msg_id": 1, "key": 0, "value": 3}, ""),
        ("n0", "n1", 11, 31, {"type": "copy", "key": 0, "value": 3}, ""),
        ("n0", "n2", 11, 0, {"type": "copy", "key": 0, "value": 3}, "partition"),
        ("n0", "c1", 11, 12, {"type": "write_ok", "in_reply_to": 1}, ""),
        ("c2", "n1", 20, 21, {"type": "read", "msg_id": 1, "key": 0}, ""),
        ("n1", "c2", 21, 22, {"type": "error", "in_reply_to": 1, "code": 20, "text": "none"}, ""),
        ("n0", "n1", 25, 26, {"type": "copy", "key": 1, "value": 4}, ""),
        ("n2", "seq-kv", 30, 30, {"type": "write", "msg_id": 1, "key": 0, "value": 3}, ""),
        ("seq-kv", "n2", 30, 30, {"type": "write_ok", "in_reply_to": 1}, ""),
        ("n1", "seq-kv", 32, 32, {"type": "read", "msg_id": 1, "key": 0}, ""),
        ("seq-kv", "n1", 32, 32, {"type": "read_ok", "in_reply_to": 1, "value": 2}, ""),
        *(("n2", "n1", ms, ms, {"type": "beat", "count": ms}, "") for ms in range(40, 60)),
    )
    run = Record(options("-w lin-kv"), tmp_path, [], Journal(sent), Metadata(clients=["c1", "c2"]))
    assert format_trace(build_trace(run)) == [
        "   0.010  c1 → n0      write key=0 value=3",
        "   0.011  n0 → n1      copy key=0 value=3  (arrives at 0.031)",
        "          n0 → n2      copy key=0 value=3  ✗ dropped (partition)",
        "          n0 → c1      write_ok",
        '   0.020  c2 → n1      read key=0  → error 20 "none"',
        "   0.025  n0 → n1      copy key=1 value=4  (arrives at 0.026)",
        "   0.030  n2 → seq-kv  write key=0 value=3  → write_ok",
        "   0.032  n1 → seq-kv  read key=0  → read_ok value=2  (stale, which seq-kv allows)",
        "   0.040  n2 → n1      beat count=40  (and 19 similar until 0.059)",
    ]


def test_long_trace_keeps_the_messages_that_carry_the_lost_value(tmp_path: Path) -> None:
    """n0 sends 7 to n1 and n2 only once, and a partition drops one of these messages."""
    others = [(10 * number, 20 + number) for number in range(1, 30) if number != 15]  # ms, element
    sent: list[Message] = [
        ("c1", "n0", 150, 150, {"type": "add", "msg_id": 7, "element": 7}, ""),
        ("n0", "n1", 151, 152, {"type": "merge", "elements": [7]}, ""),
        ("n0", "n2", 151, 0, {"type": "merge", "elements": [7]}, "partition"),
        ("n0", "c1", 151, 151, {"type": "add_ok", "in_reply_to": 7}, ""),
        *(("c5", "n1", ms, ms, {"type": "add", "element": element}, "") for ms, element in others),
        *(
            ("n1", "n2", ms + 1, ms + 1, {"type": "merge", "elements": [element]}, "")
            for ms, element in others
        ),
        ("c2", "n2", 400, 400, {"type": "read", "msg_id": 9}, ""),
        ("n2", "c2", 401, 401, {"type": "read_ok", "in_reply_to": 9, "value": [1, 2]}, ""),
    ]
    events: list[EventRow] = [
        (1, "invoke", "add", 7, 150),
        (1, "ok", "add", 7, 151),
        ("nemesis", "info", "stop-partition", Keyword("network-healed"), 300),
        (2, "invoke", "read", None, 400),
        (2, "ok", "read", [1, 2], 401),
    ]
    anomaly = Finding("lost-element", values=[7])
    assert failure_trace(tmp_path, "-w g-set", sent, events, anomaly) == [
        "        ... 15 omitted: add, merge",
        "▶  0.150  c1 → n0  add element=7",
        "   0.151  n0 → n1  merge elements=[7]",
        "          n0 → n2  merge elements=[7]  ✗ dropped (partition)",
        "▶  0.151  n0 → c1  add_ok",
        "        ... 16 omitted: add, merge",
        "   0.300           --- partition ends",
        "   0.400  n2       --- received no message containing 7 from other nodes since 0.150",
        "▶  0.400  c2 → n2  read  → read_ok value=[1,2]",
    ]


def test_long_trace_keeps_writes_to_the_key_of_the_anomaly(tmp_path: Path) -> None:
    """The trace keeps the writes to key 1 that happen between n1's read and its write.

    Most messages about key 0 are omitted, although they contain the same values, and so is a failed
    cas. A request that is kept brings along the messages that its node sent while serving it.
    """
    sent: list[Message] = []
    for ms in range(0, 100, 2):
        write = {"type": "write", "msg_id": ms, "key": 0, "value": ms % 5}
        sent += [
            ("c9", "n2", ms, ms, write, ""),
            ("n2", "c9", ms, ms, {"type": "write_ok", "in_reply_to": ms}, ""),
        ]
    sent += [
        ("c1", "n1", 41, 41, {"type": "cas", "msg_id": 1, "key": 1, "from": 2, "to": 3}, ""),
        ("n1", "lin-kv", 41, 43, {"type": "read", "msg_id": 1, "key": 1}, ""),
        ("lin-kv", "n1", 43, 45, {"type": "read_ok", "in_reply_to": 1, "value": 2}, ""),
        ("c2", "n2", 47, 47, {"type": "write", "msg_id": 1000, "key": 1, "value": 4}, ""),
        ("n2", "c2", 47, 47, {"type": "write_ok", "in_reply_to": 1000}, ""),
        ("c4", "n4", 51, 51, {"type": "reset", "msg_id": 1}, ""),
        ("n4", "lin-kv", 51, 52, {"type": "write", "key": 1, "value": 2}, ""),
        ("n4", "n0", 53, 53, {"type": "unlock"}, ""),
        ("n4", "c4", 53, 53, {"type": "reset_ok", "in_reply_to": 1}, ""),
        ("n1", "lin-kv", 55, 57, {"type": "write", "msg_id": 2, "key": 1, "value": 3}, ""),
        ("lin-kv", "n1", 57, 59, {"type": "write_ok", "in_reply_to": 2}, ""),
        ("n1", "c1", 59, 59, {"type": "cas_ok", "in_reply_to": 1}, ""),
        ("n1", "n0", 63, 63, {"type": "hint"}, ""),
        ("n4", "n0", 63, 63, {"type": "idle"}, ""),
        ("c4", "n4", 65, 65, {"type": "cas", "msg_id": 2, "key": 1, "from": 0, "to": 4}, ""),
        ("n4", "c4", 65, 65, {"type": "error", "in_reply_to": 2, "code": 22}, ""),
        ("c3", "n3", 97, 97, {"type": "read", "msg_id": 1001, "key": 1}, ""),
        ("n3", "c3", 97, 97, {"type": "read_ok", "in_reply_to": 1001, "value": 3}, ""),
    ]
    events: list[EventRow] = [
        (1, "invoke", "cas", [1, [2, 3]], 41),
        (1, "ok", "cas", [1, [2, 3]], 59),
        (3, "invoke", "read", [1, None], 97),
        (3, "ok", "read", [1, 3], 97),
    ]
    anomaly = Finding("non-linearizable", keys=[1], values=[3, 2])
    assert failure_trace(tmp_path, "-w lin-kv", sent, events, anomaly) == [
        "        ... 20 omitted: write, write_ok",
        "   0.038  c9 → n2      write key=0 value=3  → write_ok",
        "   0.040  c9 → n2      write key=0 value=0  → write_ok",
        "▶  0.041  c1 → n1      cas key=1 from=2 to=3",
        "          n1 → lin-kv  read key=1  → read_ok value=2",
        "   0.042  c9 → n2      write key=0 value=2  → write_ok",
        "        ... 2 omitted: write",
        "   0.047  c2 → n2      write key=1 value=4  → write_ok",
        "        ... 2 omitted: write",
        "   0.051  c4 → n4      reset",
        "          n4 → lin-kv  write key=1 value=2",
        "   0.052  c9 → n2      write key=0 value=2  → write_ok",
        "   0.053  n4 → n0      unlock",
        "          n4 → c4      reset_ok",
        "   0.054  c9 → n2      write key=0 value=4  → write_ok",
        "   0.055  n1 → lin-kv  write key=1 value=3  → write_ok",
        "        ... 2 omitted: write",
        "▶  0.059  n1 → c1      cas_ok",
        "        ... 2 omitted: write",
        "   0.063  n1 → n0      hint",
        "        ... 16 omitted: write, idle, cas",
        "   0.092  c9 → n2      write key=0 value=2  → write_ok",
        "   0.094  c9 → n2      write key=0 value=4  → write_ok",
        "   0.096  c9 → n2      write key=0 value=1  → write_ok",
        "   0.097  n3           --- received no messages from other nodes since 0.041",
        "▶  0.097  c3 → n3      read key=1  → read_ok value=3",
    ]


def test_message_that_arrives_after_the_reply_is_annotated(tmp_path: Path) -> None:
    """The trace also merges identical reads, and shortens a long list to the lost element."""
    many = [[number, number + 30] for number in range(40)]
    sent: list[Message] = [
        ("c1", "n1", 10, 10, {"type": "add", "msg_id": 1, "element": 77}, ""),
        ("n1", "n2", 10, 25, {"type": "copy", "all": [*many, [40, 77], *many]}, ""),
        ("n1", "c1", 11, 11, {"type": "add_ok", "in_reply_to": 1}, ""),
        ("c2", "n2", 20, 21, {"type": "read", "msg_id": 1}, ""),
        ("n2", "c2", 21, 30, {"type": "read_ok", "in_reply_to": 1, "value": []}, ""),
    ]
    for ms in range(12, 20):
        client, node = ("c5", "n4") if ms % 2 else ("c4", "n3")
        sent += [
            (client, node, ms, ms, {"type": "read", "msg_id": ms}, ""),
            (node, client, ms, ms, {"type": "read_ok", "in_reply_to": ms, "value": []}, ""),
        ]
    events: list[EventRow] = [
        (1, "invoke", "add", 77, 10),
        (1, "ok", "add", 77, 11),
        (2, "invoke", "read", None, 20),
        (2, "ok", "read", [], 30),
    ]
    anomaly = Finding("lost-element", values=[77])
    assert failure_trace(tmp_path, "-w g-set", sent, events, anomaly) == [
        "▶  0.010  c1 → n1  add element=77",
        "          n1 → n2  copy all=[…,[40,77],…]  (arrives at 0.025, after n2 replied to c2)",
        "▶  0.011  n1 → c1  add_ok",
        "   0.012  c4 → n3  read  → read_ok value=[]  (and 7 more until 0.019, sent to n3 n4)",
        "   0.020  n2       --- received no messages from other nodes since 0.010",
        "▶  0.020  c2 → n2  read  → read_ok value=[]",
    ]


def test_duplicated_message_is_marked_and_not_folded(tmp_path: Path) -> None:
    sent = envelopes(*[("n1", "n0", ms, ms + 1, {"type": "vote"}, "") for ms in (10, 20)])
    sent[1].received_at.append(50 * MILLISECOND)
    lines = build_trace(Record(options("-w lin-kv"), tmp_path, [], Journal(sent)))
    assert [line.text for line in lines] == ["vote", "vote  (duplicate arrives at 0.050)"]


def traced_types(folder: Path, sent: list[Message]) -> Counter[str]:
    """Counts the lines of a trace by the type of their first message."""
    journal = Journal(envelopes(*sent))
    run = Record(options("-w g-counter"), folder, [], journal, Metadata(clients=["c1"]))
    return Counter(line.text.split()[0] for line in build_trace(run))


@pytest.mark.parametrize(
    ("dest", "type", "reply", "count", "shown"),
    [
        ("lin-kv", "write", "write_ok", 2, 2),
        ("seq-kv", "cas", "cas_ok", 9, 9),
        ("lin-kv", "write", None, 2, 2),
        ("lin-kv", "write", "write_ok", 10, 1),  # these are folded as similar
        ("lin-kv", "cas", "error", 2, 1),
        ("lin-kv", "read", "read_ok", 2, 1),
        ("n1", "write", "write_ok", 2, 1),
    ],
)
def test_updates_of_a_service_are_not_folded_as_identical(
    dest: str, type: str, reply: str | None, count: int, shown: int, tmp_path: Path
) -> None:
    """The heartbeats between the updates are still folded."""
    sent: list[Message] = [("c1", "n0", 1, 1, {"type": "add", "msg_id": 1}, "")]
    for ms in range(1, count + 1):
        sent.append(("n0", dest, ms, ms, {"type": type, "msg_id": ms}, ""))
        if reply:
            sent.append((dest, "n0", ms, ms, {"type": reply, "in_reply_to": ms}, ""))
        sent.append(("n0", "n2", ms, ms, {"type": "beat"}, ""))
    sent.append(("n0", "c1", 20, 20, {"type": "add_ok", "in_reply_to": 1}, ""))

    assert traced_types(tmp_path, sent) == {"add": 1, type: shown, "beat": 1, "add_ok": 1}


def test_updates_of_a_service_are_folded_after_the_last_client_write(tmp_path: Path) -> None:
    sent: list[Message] = [
        ("c1", "n0", 1, 1, {"type": "add", "msg_id": 1}, ""),
        ("n0", "c1", 1, 1, {"type": "add_ok", "in_reply_to": 1}, ""),
        *(("n0", "lin-kv", ms, ms, {"type": "write"}, "") for ms in (10, 20, 30)),
        ("c1", "n0", 40, 40, {"type": "read", "msg_id": 2}, ""),
    ]
    assert traced_types(tmp_path, sent)["write"] == 1


def test_long_list_of_objects_is_reduced_to_its_length() -> None:
    entries = [{"term": 1, "request": {"type": "write", "key": key}} for key in range(9)]
    (sent,) = envelopes(("n0", "n1", 1, 2, {"type": "append", "entries": entries, "term": 1}, ""))
    assert format_message(sent, 120, {"1"}) == "append entries=[9 objects] term=1"


def test_lines_with_the_lowest_weight_are_omitted() -> None:
    weights = {3: math.inf, 4: 0.2, 6: 0.3, 20: 0.01, 30: math.inf}
    lines = [
        Line(
            number * MILLISECOND, number, ("n0",), f"beat {number}", weights.get(number, 0), "beat"
        )
        for number in range(40)
    ]
    assert format_trace(lines) == [
        "        ... 3 omitted: beat",
        "▶  0.003  n0  beat 3",
        "   0.004  n0  beat 4",
        "   0.005  n0  beat 5",
        "   0.006  n0  beat 6",
        "        ... 23 omitted: beat",
        "▶  0.030  n0  beat 30",
        "        ... 9 omitted: beat",
    ]
    assert len(format_trace(lines[:30])) == 30


def test_only_the_messages_of_the_cited_operations_are_marked(tmp_path: Path) -> None:
    """Each client's previous reply and next request have the same time as the cited operation."""
    ops = "[0 0 :read [1 nil]] [0 0 :write [0 3]] [0 0 :read [1 nil]] [1 1 :read [1 nil]] "
    ops += "[1 1 :read [0 nil]]"
    args = f"-w lin-kv --node-count 2 --time-limit 2 --operations '{ops}' -- --unreplicated"
    run = simulate(tmp_path, ROOT / "raft.py", args)
    check_run(run)
    marked = [run.journal[id].type for id in sorted(witness.message_ids(run))]
    assert marked == ["write", "write_ok", "read", "error"]


TRUSTS_STALE_READS = """
deltas = []
def subtotal(key):
    try:
        return node.sync_rpc("seq-kv", {"type": "read", "key": key})["value"]
    except RPCError:
        return 0

@node.on("read", blocking=True)
def read(msg):
    node.reply(msg, {"type": "read_ok", "value": sum(map(subtotal, node.node_ids))})

@node.on("add", blocking=True)
def add(msg):
    deltas.append(msg["body"]["delta"])
    node.sync_rpc("seq-kv", {"type": "write", "key": node.node_id, "value": sum(deltas)})
    node.reply(msg, {"type": "add_ok"})
"""


@pytest.mark.parametrize("seed", [1, 3])
def test_long_trace_keeps_the_stale_reply_behind_a_wrong_read(seed: int, tmp_path: Path) -> None:
    """Earlier reads and other nodes get stale replies too, but those do not explain this one."""
    args = f"-w g-counter --node-count 7 --rate 100 --time-limit 2 --latency 5 --seed {seed}"
    run = simulate(tmp_path, TRUSTS_STALE_READS, args)
    check_run(run)
    (node,) = witness.nodes(run)
    before, during, _ = "\n".join(format_failure(run)).split("▶")
    stale = [line.split() for line in during.splitlines() if "(stale" in line]
    assert stale and all(node in line for line in stale)
    assert "(stale" not in before


@pytest.mark.parametrize(("start", "count"), [(0, 3), (60, 1)], ids=["during", "cached"])
def test_long_trace_keeps_all_stale_replies_during_a_read_or_else_the_last_before_it(
    start: int, count: int, tmp_path: Path
) -> None:
    sent: list[Message] = []
    for ms in range(1, 4):
        sent += [
            ("n0", "seq-kv", ms, ms, {"type": "write", "msg_id": ms, "key": "x", "value": ms}, ""),
            ("seq-kv", "n0", ms, ms, {"type": "write_ok", "in_reply_to": ms}, ""),
            ("n1", "seq-kv", ms, ms, {"type": "read", "msg_id": ms, "key": "x"}, ""),
            ("seq-kv", "n1", ms, ms, {"type": "read_ok", "in_reply_to": ms, "value": ms - 1}, ""),
        ]
    sent += [
        *(("n1", "n0", ms, ms, {"type": "gossip", "text": "x" * ms}, "") for ms in range(10, 50)),
        ("c5", "n0", 50, 50, {"type": "add", "delta": 7}, ""),
        ("c1", "n1", start, start + 1, {"type": "read", "msg_id": 1}, ""),
        ("n1", "c1", 61, 61, {"type": "read_ok", "in_reply_to": 1, "value": 7}, ""),
    ]
    events: list[EventRow] = [(1, "invoke", "read", None, start), (1, "ok", "read", 7, 61)]
    lines = failure_trace(tmp_path, "-w g-counter", sent, events, Finding("stale-read", values=[7]))
    stale = [line for line in lines if "(stale" in line]
    assert len(stale) == count and "value=2" in stale[-1]


DROPS_ONE_REQUEST = """
ids = iter(range(10**6))
@node.on("generate")
def generate(msg):
    if (id := next(ids)) != 100:
        node.reply(msg, {"type": "generate_ok", "id": id})
"""


def test_one_timeout_among_thousands_shows_in_the_share_and_in_the_trace(tmp_path: Path) -> None:
    args = "-w unique-ids --rate 1000 --time-limit 3 --concurrency 4 --availability total"
    run = simulate(tmp_path, DROPS_ONE_REQUEST, args)
    assert render(find(findings(run), "low-availability"), run).startswith("Only 99.96% of")
    (dropped,) = (call.request for call in run.calls.values() if not call.reply)
    lines = format_failure(run)
    (marked,) = (line.split()[1:] for line in lines if line.startswith("▶"))
    assert marked == [seconds(dropped.sent_at), dropped.src, "→", "n0", "generate"]
    assert any("omitted" in line for line in lines)


def test_failed_operation_whose_request_left_the_journal_has_no_trace(tmp_path: Path) -> None:
    history = [Op(0, "invoke", "echo", "a", 0, 0), Op(0, "info", "echo", "a", 9 * MILLISECOND, 1)]
    request, gossip = envelopes(
        ("c1", "n0", 1, 2, {"type": "echo", "msg_id": 1}, ""),
        ("n0", "n1", 3, 4, {"type": "gossip"}, ""),
    )
    metadata = Metadata(clients=["c1", "c1"], requests=[-1, request.id])
    run = Record(options("-w echo"), tmp_path, history, Journal([request, gossip]), metadata)
    assert failed_operation_trace(run)
    assert not failed_operation_trace(replace(run, journal=Journal([gossip])))


HOLDS_ONE_REPLY = """
numbers = iter(range(10**6))
@node.on("echo")
def echo(msg):
    ok = {{"type": "echo_ok", "echo": msg["body"]["echo"]}}
    if next(numbers) == 20:
        node.after({seconds}, lambda: {reply})
    else:
        node.reply(msg, ok)
"""


@pytest.mark.parametrize(
    ("code", "delay", "reply"),
    [
        ("late-reply", 6, "node.reply(msg, ok)"),
        (
            "late-reply",
            6,
            "node.send(msg['src'], ok | {'in_reply_to': str(msg['body']['msg_id'])})",
        ),
        ("malformed-reply", 3, "node.reply(msg, ok | {'extra': 1})"),
        ("malformed-message", 3, "node.reply(msg, ok | {'echo': eval(101 * '[' + 101 * ']')})"),
        (
            "contradictory-replies",
            3,
            "node.reply(msg, ok) or node.after(1, lambda: node.reply(msg, "
            "RPCError.abort('no').to_json()))",
        ),
    ],
)
def test_trace_of_a_protocol_violation_marks_the_request_that_it_concerns(
    code: str, delay: int, reply: str, tmp_path: Path
) -> None:
    program = HOLDS_ONE_REPLY.format(seconds=delay, reply=reply)
    run = simulate(tmp_path, program, "-w echo --rate 50 --time-limit 10 --concurrency 4 --strict")
    check_run(run)
    assert [finding.code for finding in problems(run)] == [code]
    held = [message for message in run.messages if message.type == "echo"][20]
    (marked,) = (line.split()[1:6] for line in format_failure(run) if line.startswith("▶"))
    assert marked == [seconds(held.sent_at), held.src, "→", "n0", "echo"]


def test_trace_does_not_guess_which_request_a_reply_without_an_id_answers(tmp_path: Path) -> None:
    """The client has sent later requests by then."""
    reply = "node.reply(msg, ok) or node.after(1, lambda: node.send(msg['src'], {}))"
    program = HOLDS_ONE_REPLY.format(seconds=0, reply=reply)
    run = simulate(tmp_path, program, "-w echo --rate 50 --time-limit 10 --strict")
    assert find(problems(run), "malformed-reply").messages == []
