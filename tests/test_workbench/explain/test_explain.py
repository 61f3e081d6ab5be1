"""Tests for workbench.explain, which looks for the causes of a run's failures and timeouts."""

from __future__ import annotations

import asyncio
import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from support import ROOT
from support.findings import codes, find, matches
from support.simulated import ECHO, ends, findings, simulate
from support.terminal import runnable
from workbench.cli import flags
from workbench.clock import SECOND
from workbench.explain import explain, node_bugs, outcomes, timeouts
from workbench.model import journal
from workbench.model.edn import Keyword, keyed
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.journal import Envelope, Journal
from workbench.model.options import Options
from workbench.model.protocol import NET_TIMEOUT
from workbench.model.record import Metadata, Pipes, Record, RequestTimeout
from workbench.model.verdict import reason, warning
from workbench.report.diagnostics import render
from workbench.report.summary import caveats, reason_for_verdict
from workbench.report.trace import format_failure
from workbench.run.runner import Runner


def options(node_count: int) -> Options:
    return flags.parse(["--bin", str(ROOT / "raft.py"), "--node-count", str(node_count)])


def test_kill_explains_a_timeout(tmp_path: Path) -> None:
    silent = '@node.on("echo")\ndef echo(msg): pass'
    args = "-w echo --time-limit 10 --rate 20 --concurrency 20 --nemesis kill --nemesis-interval 3"
    find(
        findings(simulate(tmp_path, silent, args)), "node-unavailable", case="killed", nodes=["n0"]
    )


@pytest.mark.parametrize("lost", ["down", ""])
def test_node_is_not_blamed_for_an_undelivered_request(lost: str, tmp_path: Path) -> None:
    """The request never reached the node, so the timeout is not blamed on a stalled handler."""
    sent = [
        Envelope(0, "c9", "n0", 10, "cas", '{"msg_id": 5}', [], msg_id=5, lost=lost),
        Envelope(1, "n0", "n1", 20, "ask", '{"msg_id": 1}', [30], msg_id=1),
        Envelope(2, "n1", "n0", 40, "ask_ok", '{"in_reply_to": 1}', [50], in_reply_to=1),
    ]
    timeout = RequestTimeout(SECOND, 0, {"n0": Pipes()})
    metadata = Metadata(unanswered=[timeout], violation=Finding("invalid-json"))
    run = Record(options(2), tmp_path, [], Journal(sent), metadata)
    assert not timeouts.unanswered_requests(run)


def test_a_request_in_flight_explains_a_timeout(tmp_path: Path) -> None:
    request = Envelope(0, "c9", "n0", 10, "cas", '{"msg_id": 5}', [2 * SECOND], msg_id=5)
    metadata = Metadata(unanswered=[RequestTimeout(SECOND, 0, {"n0": Pipes()})])
    run = Record(options(1), tmp_path, [], Journal([request]), metadata)
    find(timeouts.traced_request(run), "node-unavailable", case="undelivered")


def test_a_paused_node_is_not_blamed_for_its_unread_stdin(tmp_path: Path) -> None:
    request = Envelope(0, "c9", "n0", 10, "cas", '{"msg_id": 5}', [10], msg_id=5)
    metadata = Metadata(unanswered=[RequestTimeout(SECOND, 0, {"n0": Pipes(unread_since=5)})])
    pause = Op("nemesis", "info", "start-pause", {"n0": Keyword("paused")}, 5, 0)
    run = Record(options(1), tmp_path, [pause], Journal([request]), metadata)
    find(timeouts.traced_request(run), "node-unavailable", case="paused")


@pytest.mark.parametrize(
    ("changes", "case"),
    [
        (["paused"], "paused"),
        (["paused", "resumed"], "no-newline"),
        (["killed"], "no-newline"),  # a node that is down has no pipes, so this one is restarting
    ],
)
def test_only_a_current_pause_excuses_a_missing_newline(
    changes: list[str], case: str, tmp_path: Path
) -> None:
    request = Envelope(0, "c9", "n0", 10, "cas", '{"msg_id": 5}', [10], msg_id=5)
    metadata = Metadata(unanswered=[RequestTimeout(SECOND, 0, {"n0": Pipes(partial_bytes=2)})])
    steps = {"paused": "start-pause", "resumed": "stop-pause", "killed": "start-kill"}
    history = [
        Op("nemesis", "info", steps[change], {"n0": Keyword(change)}, 20, index)
        for index, change in enumerate(changes)
    ]
    run = Record(options(1), tmp_path, history, Journal([request]), metadata)
    assert next(timeouts.traced_request(run)).details["case"] == case


@pytest.mark.parametrize(
    ("unread_since", "code"), [(10, "stdin-unread"), (None, "stalled-handler")]
)
def test_a_deadlock_is_explained_although_the_node_then_gives_up_and_exits(
    unread_since: int | None, code: str, tmp_path: Path
) -> None:
    messages = [
        Envelope(0, "c9", "n0", 10, "add", '{"msg_id": 5}', [10], msg_id=5),
        Envelope(1, "n0", "seq-kv", 20, "read", '{"msg_id": 1}', [30], msg_id=1),
        Envelope(2, "seq-kv", "n0", 40, "read_ok", '{"in_reply_to": 1}', [50], in_reply_to=1),
    ]
    timeout = RequestTimeout(SECOND, 0, {"n0": Pipes(unread_since)})
    metadata = Metadata([timeout], abort=Finding("node-exited", nodes=["n0"]), end=SECOND)
    run = Record(options(1), tmp_path, [], Journal(messages), metadata)
    assert codes(timeouts.unanswered_requests(run)) == [code]


@pytest.mark.parametrize(
    ("pipes", "exited", "delay", "expected"),
    [
        (Pipes(is_closed=True), "n0", 0.3, []),
        (Pipes(is_closed=True), "n1", 0.3, []),
        (Pipes(partial_bytes=2), "n0", 0.3, ["stdout-stuck"]),
        (Pipes(unread_since=5), "n0", 0.3, []),
        (Pipes(unread_since=5, is_closed=True), "n0", 5, []),
        (Pipes(is_closed=True), "n1", 5, ["stdout-stuck"]),
        (Pipes(partial_bytes=2), "n0", 5, ["stdout-stuck"]),
        (Pipes(unread_since=5), "n0", 5, ["stdin-unread"]),
    ],
)
def test_a_node_that_may_be_exiting_is_blamed_only_for_a_missing_newline(
    pipes: Pipes, exited: str, delay: float, expected: list[str], tmp_path: Path
) -> None:
    """A request to n0 times out, and `delay` seconds later, a node's exit ends the run."""
    request = Envelope(0, "c9", "n0", 10, "cas", '{"msg_id": 5}', [10], msg_id=5)
    metadata = Metadata(
        unanswered=[RequestTimeout(SECOND, 0, {"n0": pipes})],
        abort=Finding("node-exited", nodes=[exited]),
        end=int((1 + delay) * SECOND),
    )
    run = Record(options(2), tmp_path, [], Journal([request]), metadata)
    assert codes(timeouts.unanswered_requests(run)) == expected


def test_unread_stdin_is_reported_with_the_time_of_the_last_read(tmp_path: Path) -> None:
    request = Envelope(0, "c9", "n0", 3 * SECOND, "cas", '{"msg_id": 5}', [3 * SECOND], 5)
    timeout = RequestTimeout(4 * SECOND, 0, {"n0": Pipes(unread_since=2 * SECOND)})
    metadata = Metadata(unanswered=[timeout], interruption=Finding("interrupted"))
    (finding,) = timeouts.unanswered_requests(
        Record(options(1), tmp_path, [], Journal([request]), metadata)
    )
    assert matches(finding, "stdin-unread", chain=[{"node": "n0", "since": 2 * SECOND}])


@pytest.mark.parametrize(
    ("failed_node", "failed_at", "has_hint"), [("n0", 2, False), ("n0", 5, True), ("n1", 2, True)]
)
@pytest.mark.parametrize(
    ("code", "type", "sends_rpc", "unread_since"),
    [
        ("stdin-unread", "echo", True, SECOND),
        ("stdin-unread", "init", False, 0),
        ("stdout-stuck", "init", False, None),
        ("stalled-handler", "echo", True, None),
    ],
)
def test_no_other_cause_is_suggested_for_the_silence_of_a_node_that_had_logged_an_error(
    code: str,
    type: str,
    sends_rpc: bool,
    unread_since: int | None,
    failed_node: str,
    failed_at: int,
    has_hint: bool,
    tmp_path: Path,
) -> None:
    """The request times out at 4 s. A later error may be a result of the silence."""
    request = Envelope(0, "c9", "n0", SECOND, type, '{"msg_id": 5}', [SECOND], 5)
    rpc = [
        Envelope(1, "n0", "n1", SECOND, "ping", '{"msg_id": 1}', [SECOND], 1),
        Envelope(2, "n1", "n0", SECOND, "ping_ok", "{}", [SECOND], in_reply_to=1),
    ]
    timeout = RequestTimeout(4 * SECOND, 0, {"n0": Pipes(unread_since)})
    metadata = Metadata(unanswered=[timeout], interruption=Finding("interrupted"))
    run = Record(options(2), tmp_path, [], Journal([request, *rpc * sends_rpc]), metadata)
    (tmp_path / "node-logs").mkdir()
    log = f"{failed_at}.000  node.rb:7:in 'add': no key (KeyError)\n"
    (tmp_path / "node-logs" / f"{failed_node}.log").write_text(log)
    (finding,) = timeouts.unanswered_requests(run)
    assert finding.code == code
    assert bool(re.search(r"\n  \w", render(finding, run))) == has_hint  # a hint has this indent


@pytest.mark.parametrize("evidence", ["this reply", "another reply", "a reply to a closed client"])
def test_a_node_that_carries_on_after_a_silence_is_not_reported_as_hung(
    evidence: str, tmp_path: Path
) -> None:
    messages = [
        Envelope(0, "n0", "n0", SECOND, "hello", "{}"),
        Envelope(1, "c8", "n0", 2 * SECOND, "cas", '{"msg_id": 5}', [2 * SECOND], 5),
        Envelope(2, "c9", "n0", 2 * SECOND, "cas", '{"msg_id": 5}', [2 * SECOND], 5),
    ]
    timeout = RequestTimeout(3 * SECOND, 1, {"n0": Pipes(unread_since=SECOND)})
    metadata = Metadata(unanswered=[timeout], interruption=Finding("interrupted"), end=4 * SECOND)
    if client := {"this reply": "c8", "another reply": "c9"}.get(evidence):
        messages.append(Envelope(3, "n0", client, 4 * SECOND, "cas_ok", "{}", in_reply_to=5))
    else:
        metadata.violation = Finding("late-reply", nodes=["n0"])
    run = Record(options(1), tmp_path, [], Journal(messages), metadata)
    (finding,) = timeouts.unanswered_requests(run)
    assert matches(finding, "node-unavailable", case="silent", start=SECOND, duration=3 * SECOND)


def test_a_handler_that_replies_late_is_not_reported_as_stalled(tmp_path: Path) -> None:
    program = """
@node.on("read")
def read(msg):
    reply = lambda: node.reply(msg, {"type": "read_ok", "value": 1})
    node.rpc("lin-tso", {"type": "ts"}, lambda _: node.after(3, reply))
"""
    run = simulate(tmp_path, program, "-w lin-kv --time-limit 5 --operations '[0 0 :read [0 nil]]'")
    assert "stalled-handler" not in codes(findings(run))
    find(findings(run), "node-unavailable", case="silent")


def test_an_operation_that_never_succeeds_is_reported_with_its_error(tmp_path: Path) -> None:
    error = {"type": "error", "code": 11, "text": "busy"}
    program = f"node.on('echo', lambda msg: node.reply(msg, {error}))"
    finding = find(findings(simulate(tmp_path, program, "-w echo --time-limit 1")), "never-ok")
    assert finding.details["outcomes"] == [[5, "error", "11", '"busy"']]
    assert finding.details["expected"] is None


def test_a_node_without_a_handler_is_shown_the_expected_reply(tmp_path: Path) -> None:
    finding = find(findings(simulate(tmp_path, "", "-w echo --time-limit 1")), "never-ok")
    assert json.loads(finding.details["expected"]).keys() == {"type", "echo", "in_reply_to"}


def store_that_returns(**codes: int) -> str:
    """Returns the chapter's server, except that these types of request always get an error."""
    return f"""
from raft import Server
class Store(Server):
    def apply(self, op):
        code = {codes}.get(op["type"])
        return RPCError(code, "no").to_json() if code else super().apply(op)
Store(node)
"""


ONE_CAS = "--operations '[0 0 :cas [0 [1 2]]]'"


@pytest.mark.parametrize(
    ("codes", "args", "unlucky", "traced"),
    [
        pytest.param({}, "--time-limit 4", ["cas"], None, id="no cas matched"),
        pytest.param({}, "--time-limit 4 --availability 0.9", ["cas"], None, id="low availability"),
        pytest.param({}, "--time-limit 0.4 --seed 4", ["read"], None, id="wrote too late"),
        pytest.param({}, "--time-limit 0.4", [""], None, id="never wrote"),
        pytest.param({"read": 11}, "--time-limit 4", [], "read", id="no reads"),
        pytest.param({"read": 22}, "--time-limit 4", [], "read", id="unchecked"),
        pytest.param({"write": 11}, "--time-limit 4", [], "write", id="no writes"),
        pytest.param({}, f"--time-limit 1 --availability 1 {ONE_CAS}", [], "cas", id="scripted"),
        pytest.param({"cas": 11}, "--time-limit 4", [], "cas", id="another error"),
        pytest.param({"cas": 22}, "--time-limit 30", [], "cas", id="wrong error 22"),
        pytest.param({"cas": 20}, "--time-limit 30 --lenient", [], "cas", id="wrong error 20"),
    ],
)
def test_only_correct_rejections_are_called_bad_luck_and_get_no_trace(
    codes: dict[str, int], args: str, unlucky: list[str], traced: str | None, tmp_path: Path
) -> None:
    run = simulate(tmp_path, store_that_returns(**codes), f"-w lin-kv {args}")
    excuses = [each for each in findings(run) if matches(each, "never-ok", case="bad-luck")]
    assert run.valid is False and [each.details["type"] for each in excuses] == unlucky
    assert bool(outcomes.unlucky_kinds(run)) == bool(unlucky)
    assert not any(each.events for each in excuses)  # the report would mark them as anomalies
    assert re.findall(r"▶.* → n0  (\w+)", "\n".join(format_failure(run))) == [traced] * bool(traced)


@pytest.mark.parametrize("kind", ["read", "write", "cas"])
@pytest.mark.parametrize("mistake", ["return", "raise RPCError(11, 'busy')"])
def test_one_timeout_or_error_rules_out_bad_luck(kind: str, mistake: str, tmp_path: Path) -> None:
    program = f"""
from raft import Server
kinds = []
class Store(Server):
    def client_req(self, msg):
        kinds.append(msg["body"]["type"])
        if kinds[-1] == {kind!r} and kinds.count({kind!r}) == 2:
            {mistake}
        super().client_req(msg)
Store(node)
"""
    run = simulate(tmp_path, program, "-w lin-kv --time-limit 4 --seed 2")
    find(findings(run), "never-ok", type="cas", case=None)


@pytest.mark.parametrize("code", [11, 22])
def test_a_rejected_cas_does_not_hide_that_all_reads_fail(code: int, tmp_path: Path) -> None:
    run = simulate(tmp_path, store_that_returns(read=code), "-w lin-kv --time-limit 4")
    found = findings(run)
    find(found, "never-ok", type="cas", case=None)
    assert matches(reason_for_verdict(run, found), "never-ok", type="read")


def test_bad_luck_does_not_hide_another_reason_for_the_verdict(tmp_path: Path) -> None:
    run = simulate(tmp_path, store_that_returns(), "-w lin-kv --time-limit 4 --availability 0.9")
    found = findings(run)
    find(found, "never-ok", case="bad-luck")
    assert matches(reason_for_verdict(run, found), "low-availability")


def test_bad_luck_needs_operations_and_the_checker_of_lin_kv(tmp_path: Path) -> None:
    idle = simulate(tmp_path, store_that_returns(), "-w lin-kv --time-limit 4 --rate 0")
    find(findings(idle), "never-ok", case=None)
    run = simulate(tmp_path, store_that_returns(), "-w lin-kv --time-limit 4")
    find(findings(run), "never-ok", case="bad-luck")
    run.known_options = replace(run.options, workload="g-set")
    assert not outcomes.unlucky_kinds(run)


RELAY = """
@node.on("echo")
def echo(msg):
    if node.node_id == "n0":
        node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]})
    else:
        node.rpc("n0", msg["body"], lambda reply: %s)
"""


def test_timeouts_in_a_valid_run_are_traced_to_where_the_request_stopped(tmp_path: Path) -> None:
    run = simulate(tmp_path, RELAY % "None", "-w echo --node-count 3 --time-limit 20")
    found = findings(run)
    assert run.valid
    find(found, "silent-nodes", nodes=["n1", "n2"])
    example = find(found, "unanswered-request", case="delivered")
    (node,) = example.nodes
    route = [(run.journal[id].dest, run.journal[id].type) for id in example.messages]
    assert route == [(node, "echo"), ("n0", "echo"), (node, "echo_ok")]


def counter_that_ignores(condition: str) -> str:
    """Returns a counter node that gives no reply if the condition holds for `type` and `delta`."""
    return f"""
totals = {{}}
def serve(msg):
    type, delta = msg["body"]["type"], msg["body"].get("delta")
    if {condition}:
        return
    if type == "add":
        totals[node.node_id] = totals.get(node.node_id, 0) + delta
        node.reply(msg, {{"type": "add_ok"}})
    else:
        node.reply(msg, {{"type": "read_ok", "value": sum(totals.values())}})
node.on("add", serve)
node.on("read", serve)
node.on("total", lambda msg: totals.update({{msg["src"]: msg["body"]["total"]}}))
node.every(1, lambda: node.broadcast({{"type": "total", "total": totals.get(node.node_id, 0)}}))
"""


def silences(found: list[Finding]) -> dict[str | None, list[str]]:
    notes = (each for each in found if each.code == "silent-nodes")
    return {each.details.get("type"): [*each.nodes] for each in notes}


def test_nodes_that_never_answer_one_type_are_named_although_faults_explain_timeouts(
    tmp_path: Path,
) -> None:
    program = counter_that_ignores("type == 'add' and node.node_id != 'n0'")
    args = "-w g-counter --node-count 3 --rate 100 --time-limit 20 --nemesis partition"
    run = simulate(tmp_path, program, args)
    found = findings(run)
    assert run.valid and silences(found) == {"add": ["n1", "n2"]}
    assert find(found, "unanswered-request", type="add").nodes in (["n1"], ["n2"])


@pytest.mark.parametrize(
    ("deltas", "expected"), [([1, 1], {}), ([1, 1, 1], {"add": ["n1"]}), ([1, 1, 1, 0], {})]
)
def test_a_type_is_named_only_if_several_requests_timed_out_and_none_was_answered(
    deltas: list[int], expected: dict[str, list[str]], tmp_path: Path
) -> None:
    """n0's earlier timeout is the example only if n1 is not named."""
    adds = (f"[{10 * number} 1 :add {delta}]" for number, delta in enumerate(deltas, 1))
    operations = f"[0 0 :add 0] [1 0 :add 2] {' '.join(adds)}"
    args = f"-w g-counter --node-count 2 --time-limit 50 --operations '{operations}'"
    found = findings(simulate(tmp_path, counter_that_ignores("delta"), args))
    assert silences(found) == expected
    find(found, "unanswered-request", nodes=["n1" if expected else "n0"])


def test_each_silent_node_is_named_with_what_it_never_answered(tmp_path: Path) -> None:
    ignored = "node.node_id == 'n1' or (node.node_id, type) in [('n2', 'add'), ('n3', 'read')]"
    args = "-w g-counter --node-count 4 --rate 20 --time-limit 60"
    found = findings(simulate(tmp_path, counter_that_ignores(ignored), args))
    assert silences(found) == {None: ["n1"], "add": ["n2"], "read": ["n3"]}


@pytest.mark.parametrize(("ignored", "type"), [("True", None), ("type == 'add'", "add")])
def test_a_silent_node_is_named_although_it_was_paused_and_another_replied_late(
    ignored: str, type: str | None, tmp_path: Path
) -> None:
    """The example is a timeout that no pause explains."""
    program = counter_that_ignores(f"node.node_id == 'n1' and {ignored}")
    args = "-w g-counter --node-count 2 --concurrency 6 --time-limit 60 --nemesis pause --seed 3"
    found = findings(simulate(tmp_path, program, args))
    find(found, "late-reply-after-pause", nodes=["n0"])
    assert silences(found) == {type: ["n1"]}
    find(found, "unanswered-request", nodes=["n1"], case="delivered")


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_timeouts_at_a_node_that_was_not_running_do_not_count_against_a_type(
    fault: str, tmp_path: Path
) -> None:
    faults = f"--nemesis {fault} --nemesis-interval 20 --seed 3"
    ops = " ".join(f"[1 {client} :add {client}] [8 {client} :read nil]" for client in range(6))
    args = f"-w g-set --node-count 2 --concurrency 6 --time-limit 20 {faults} --operations '{ops}'"
    run = simulate(tmp_path, ROOT / "tests" / "nodes" / "g_set.py", args)
    assert sum(call.request.type == "add" for _, call in run.unanswered) >= 3
    assert not silences(findings(run))


def test_a_misaddressed_reply_is_reported_in_a_valid_run(tmp_path: Path) -> None:
    program = RELAY % "node.send(msg['src'], reply['body'] | {'in_reply_to': 999})"
    run = simulate(tmp_path, program, "-w echo --node-count 2 --time-limit 20")
    find(findings(run), "misaddressed-reply", nodes=["n1"], actual="999", severity="note")
    assert run.valid


@pytest.mark.parametrize(("kind", "is_reported"), [("majorities-ring", True), ("one", False)])
def test_a_partition_without_a_majority_explains_why_nothing_succeeded(
    kind: str, is_reported: bool, tmp_path: Path
) -> None:
    faults = f"--nemesis partition --nemesis-interval 100 --partition-kinds {kind}"
    run = simulate(tmp_path, "", f"-w lin-kv --node-count 3 --time-limit 2 {faults}")
    assert ("no-majority" in codes(findings(run))) == is_reported


def test_time_without_a_majority_counts_only_up_to_the_time_limit(tmp_path: Path) -> None:
    """The test starts after a slow init. The partition lasts until all requests have timed out."""
    faults = "--nemesis partition --nemesis-interval 100 --partition-kinds majorities-ring"
    program = "node.on('read', lambda msg: None)\n"
    program += "node.on_init(lambda: node.delay_init_ok(bool, 0.5))"
    run = simulate(tmp_path, program, f"-w lin-kv --node-count 3 --time-limit 2 {faults}")
    assert 1.9 * SECOND < find(findings(run), "no-majority").details["duration"] <= 2 * SECOND


def test_a_partition_is_not_blamed_if_operations_succeed_during_it(tmp_path: Path) -> None:
    program = "node.on('write', lambda msg: node.reply(msg, {'type': 'write_ok'}))"
    faults = "--nemesis partition --nemesis-interval 100 --partition-kinds majorities-ring"
    run = simulate(tmp_path, program, f"-w lin-kv --node-count 3 --time-limit 9 {faults}")
    assert "no-majority" not in codes(findings(run))


@pytest.mark.parametrize(
    ("args", "cases"),
    [
        ("--node-count 1", ["one-node"]),
        ("--node-count 2 --partition-kinds majorities-ring", ["empty"]),
        ("--node-count 3 --partition-kinds minority-third", ["empty"]),
        ("--node-count 3 --nemesis corrupt,partition", ["not-started"]),
        ("--node-count 2 --partition-kinds one", []),
        ("--node-count 2 --partition-kinds one-way,majorities-ring --nemesis-interval 0.02", []),
        ("--node-count 2 --nemesis loss", []),
    ],
)
def test_partitions_that_cut_no_link_are_reported_and_leave_the_run_valid(
    args: str, cases: list[str], tmp_path: Path
) -> None:
    run = simulate(tmp_path, ECHO, f"-w echo --time-limit 1 --strict --nemesis partition {args}")
    found = findings(run)
    assert [each.details["case"] for each in found if each.code == "no-link-cut"] == cases
    assert run.valid and bool(caveats(run, found)) == bool(cases)


def test_a_crash_before_the_first_partition_is_not_blamed_on_the_options(tmp_path: Path) -> None:
    run = simulate(tmp_path, "sys.exit(1)", "-w echo --node-count 2 --nemesis partition")
    assert "no-link-cut" not in codes(findings(run))


def test_an_error_whose_reply_was_not_kept_is_not_called_malformed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "MAX_MESSAGES_KEPT", 20)
    program = "node.on('echo', lambda msg: node.reply(msg, {'type': 'error', 'code': 11}))"
    run = simulate(tmp_path, program, "-w echo --time-limit 10")
    assert {row[1] for row in find(findings(run), "never-ok").details["outcomes"]} == {"error"}


def test_operations_at_the_same_instant_are_matched_to_their_own_requests(tmp_path: Path) -> None:
    ops = "[0 0 :read [0 nil]] [0 0 :write [0 1]] [0 0 :read [0 nil]]"
    run = simulate(tmp_path, "", f"-w lin-kv --time-limit 1 --operations '{ops}'")
    calls = [run.last_call_of(op) for op in ends(run)]
    assert [call and call.request.type for call in calls] == ["read", "write", "read"]


@pytest.mark.parametrize(
    ("second", "flags", "expected"),
    [
        ({"type": "echo_ok"}, "", ["duplicate-reply"]),
        ({"type": "error", "code": 13}, "", ["duplicate-reply"]),
        ({"type": "error", "code": 22}, "", ["contradictory-replies"]),
        ({"type": "error", "code": 22}, "--nemesis loss", ["contradictory-replies"]),
        ({"type": "echo_ok"}, "--nemesis loss", []),
    ],
)
def test_a_second_reply_is_reported(
    second: dict[str, object], flags: str, expected: list[str], tmp_path: Path
) -> None:
    program = (
        f"{ECHO}    node.send(msg['src'], {second} | {{'in_reply_to': msg['body']['msg_id']}})"
    )
    run = simulate(tmp_path, program, f"-w echo --time-limit 1 {flags}")
    assert codes(findings(run)) == expected


@pytest.mark.parametrize(("type", "is_aborted"), [("init", True), ("echo", False)])
def test_a_body_without_a_type_is_reported_at_once(
    type: str, is_aborted: bool, tmp_path: Path
) -> None:
    hooks = {
        "init": "node.on_init(lambda: node.send('c0', {'InitOk': {}}))",
        "echo": "node.on('echo', lambda msg: node.send(msg['src'], {'EchoOk': {}}))",
    }
    program = hooks[type]
    run = simulate(tmp_path, program, "-w echo --time-limit 1")
    find(findings(run), "malformed-reply", case="no-type", type=type)
    assert bool(run.metadata.abort) == is_aborted
    assert bool(run.metadata.unanswered) != is_aborted


def test_node_that_does_nothing_with_a_reply_is_reported(tmp_path: Path) -> None:
    program = "node.on('echo', lambda msg: node.rpc('lin-tso', {'type': 'ts'}, lambda reply: None))"
    run = simulate(tmp_path, program, "-w echo --time-limit 1")
    finding = find(findings(run), "stalled-handler", nodes=["n0"], peer="lin-tso")
    assert [run.journal[id].type for id in finding.messages] == ["echo", "ts", "ts_ok"]


@pytest.mark.parametrize(("callback", "is_log_clean"), [("None", True), ("1 / 0", False)])
def test_the_logs_are_checked_for_a_timeout_in_a_valid_run(
    callback: str, is_log_clean: bool, tmp_path: Path
) -> None:
    program = f"""
@node.on("echo")
def echo(msg):
    if msg["body"]["echo"] == "a":
        node.reply(msg, dict(type="echo_ok", echo="a"))
    else:
        node.rpc("lin-tso", dict(type="ts"), lambda reply: {callback})"""
    ops = '[0 0 :echo "a"] [0.5 0 :echo "b"]'
    run = simulate(tmp_path, program, f"-w echo --time-limit 1 --operations '{ops}'")
    find(findings(run), "stalled-handler", severity="note", is_log_clean=is_log_clean)


@pytest.mark.parametrize("time_limit", [0.1, 0.6])
def test_a_timeout_has_one_account_with_its_own_reply(time_limit: float, tmp_path: Path) -> None:
    """n1 forwards a request, in the longer run two, and ignores the replies."""
    ops = '[0 1 :echo "a"] [0 0 :echo "b"]' + ' [0.5 3 :echo "c"]' * (time_limit > 0.5)
    args = f"-w echo --node-count 2 --concurrency 4 --time-limit {time_limit} --operations '{ops}'"
    run = simulate(tmp_path, RELAY % "None", args)
    assert codes(timeouts.traced_request(run)) == ["unanswered-request"]


def test_a_reply_for_another_request_does_not_explain_a_timeout(tmp_path: Path) -> None:
    program = "node.on('echo', lambda msg: node.rpc('lin-tso', {'type': 'ts'}, lambda reply: None))"
    ops = '[0 0 :echo "a"] [0.5 1 :echo "b"]'
    run = simulate(
        tmp_path, program, f"-w echo --concurrency 2 --time-limit 1 --operations '{ops}'"
    )
    assert "stalled-handler" not in codes(findings(run))


@pytest.mark.parametrize(("hops", "is_reported"), [(3, False), (1_500, True)])
@pytest.mark.parametrize("src", ["msg['src']", "'n0'"])
def test_forwarded_request_counts_for_its_sender_and_a_loop_is_named(
    src: str, hops: int, is_reported: bool, tmp_path: Path
) -> None:
    program = f"""
seen = []

@node.on("echo")
def echo(msg):
    seen.append(msg)
    if len(seen) <= {hops}:
        node.node_id = {src}
        node.send("n0", msg["body"])
        node.node_id = "n0"
    else:
        node.reply(seen[0], dict(type="echo_ok", echo=msg["body"]["echo"]))"""
    run = simulate(tmp_path, program, "-w echo --time-limit 0.1 --operations '[0 0 :echo \"a\"]'")
    storms = [each for each in findings(run) if each.code == "message-storm"]
    assert run.messages_per_op == hops
    assert all(call.reply for call in run.calls.values() if run.is_client(call.request.src))
    assert [matches(each, "message-storm", case="forwarded", times=hops) for each in storms] == (
        [True] * is_reported
    )


@pytest.mark.parametrize(("dest", "fields"), [("n1", {}), ("lin-kv", {"key": 0})])
def test_polling_is_not_called_forwarding(
    dest: str, fields: dict[str, int], tmp_path: Path
) -> None:
    body = json.dumps({"type": "read", "msg_id": 1, **fields})
    links = [("c1", "n0"), *[("n0", dest)] * node_bugs.MIN_FORWARDS]
    sent = [Envelope(id, *link, id * SECOND, "read", body) for id, link in enumerate(links)]
    assert not [*node_bugs.message_storm(Record(options(2), tmp_path, [], Journal(sent)))]


def test_message_that_is_due_after_the_run_is_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_and_linger(runner: Runner) -> None:
        await original(runner)
        await asyncio.sleep(10)  # in virtual time

    original = Runner.run
    monkeypatch.setattr(Runner, "run", run_and_linger)
    program = f"{ECHO}node.on_init(lambda: node.broadcast({{'type': 'hello'}}))"
    run = simulate(
        tmp_path, program, "-w echo --node-count 2 --rate 0 --time-limit 1 --latency 5000"
    )
    assert {(each.lost, *each.received_at) for each in run.between_servers} == {("",)}


@pytest.mark.parametrize("events", ["loss recv", "recv partition", "recv recv down"])
def test_duplicated_message_is_not_lost_if_one_copy_arrives(events: str) -> None:
    log = Journal()
    for event in ["send", *events.split()]:
        log.log(event, {"id": 0, "src": "n0", "dest": "n1", "body": {}}, 1)
    assert (log[0].lost, log[0].received_at) == ("", [1])


def test_a_request_rate_lowered_by_timeouts_is_reported(tmp_path: Path) -> None:
    silent = "node.on('echo', lambda msg: None)"
    run = simulate(tmp_path, silent, "-w echo --rate 20 --time-limit 0.5")
    assert matches(findings(run)[-1], "missed-rate", timeouts=1)


def test_frequent_errors_are_noted(tmp_path: Path) -> None:
    """Some reads fail with error 23. Error 20 (key does not exist) is not counted as a failure."""
    program = """
@node.on("read")
def read(msg):
    code = [20, 23, 0][msg["body"]["msg_id"] % 3]
    error = {"type": "error", "code": code, "text": "no"}
    node.reply(msg, error if code else {"type": "read_ok", "value": 1})

node.on("write", lambda msg: node.reply(msg, {"type": "write_ok"}))
node.on("cas", lambda msg: node.reply(msg, {"type": "cas_ok"}))"""
    run = simulate(tmp_path, program, "-w lin-kv --time-limit 5 --rate 50")
    details = find(findings(run), "many-failures").details
    assert details["outcomes"] == [[details["failures"], "error", "23", '"no"']]


def test_reply_to_a_nodes_own_request_is_not_misaddressed(tmp_path: Path) -> None:
    """The node's reply to its own request looks just like the reply that the client expects."""
    program = """
@node.on("echo")
def echo(msg):
    if msg["src"] == "n0":
        node.reply(msg, {"type": "echo_ok"})
    else:
        node.send("n0", {"type": "echo", "msg_id": msg["body"]["msg_id"]})"""
    found = codes(findings(simulate(tmp_path, program, "-w echo --time-limit 2")))
    assert found and "misaddressed-reply" not in found


def test_findings_are_sorted_by_severity(tmp_path: Path) -> None:
    (tmp_path / "node-logs").mkdir()
    ops = [Op(client, "invoke", "read", None, client, client) for client in range(2)]
    ops += [Op(0, "ok", "read", None, 2, 2), Op(1, "fail", "read", None, 3, 3, NET_TIMEOUT)]
    checked = [warning("internal", ops[2]), reason("dependency-cycle")]
    live = [Finding("late-reply-after-pause", "note"), Finding("malformed-reply", "warning")]
    availability = keyed({"valid?": False, "ok-fraction": 0.5})
    results = keyed({"valid?": False, "availability": availability})
    metadata = Metadata(live_findings=live, checker_findings=checked, clients=["c1", "c2"] * 2)
    metadata.requests = [-1] * len(ops)
    explanation = explain(Record(options(1), tmp_path, ops, metadata=metadata, results=results))
    assert codes(explanation)[:5] == [
        "malformed-reply",
        "low-availability",
        "dependency-cycle",
        "internal",
        "late-reply-after-pause",
    ]


@pytest.mark.parametrize(("per_second", "severity"), [(1_000, ""), (8_000, "cause")])
def test_message_flood_is_a_cause_if_requests_time_out(
    per_second: int, severity: str, tmp_path: Path
) -> None:
    """No message repeats, so the flood can be detected only from the overall message rate."""
    sent = [Envelope(id, "n0", "n1", id, "add", f'{{"add": {id}}}') for id in range(10)]
    net = keyed({"servers": keyed({"msgs-per-op": per_second / 10})})
    results = keyed({"valid?": False, "stats": keyed({"count": 20}), "net": net})
    metadata = Metadata(unanswered=[RequestTimeout(SECOND, 2, {})], end=2 * SECOND)
    storms = [
        *node_bugs.message_storm(Record(options(2), tmp_path, [], Journal(sent), metadata, results))
    ]
    assert "".join(finding.severity for finding in storms) == severity


@pytest.mark.parametrize(("per_second", "is_storm"), [(50, False), (500, True)])
def test_endlessly_repeated_message_is_a_storm(
    per_second: int, is_storm: bool, tmp_path: Path
) -> None:
    """A message that repeats at a moderate rate, such as a heartbeat, is not reported."""
    sent = [
        Envelope(
            id, *nodes, id // 2 * SECOND // per_second, "add", f'{{"type": "add", "msg_id": {id}}}'
        )
        for id, nodes in enumerate([("n0", "n1"), ("n1", "n0")] * 10 * per_second)
    ]
    net = keyed({"servers": keyed({"msgs-per-op": per_second * 2.0})})
    results = keyed({"stats": keyed({"count": 10}), "net": net})
    storms = [
        *node_bugs.message_storm(Record(options(2), tmp_path, [], Journal(sent), results=results))
    ]
    assert bool(storms) is is_storm
    assert not storms or matches(storms[0], "message-storm", nodes=["n0", "n1"], times=5000)


def test_timeouts_whose_messages_were_not_kept_are_not_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A long run's journal keeps only the first and last messages, and drops those in between."""
    monkeypatch.setattr(journal, "MAX_MESSAGES_KEPT", 200)
    program = """
started = node.now()

@node.on("echo")
def echo(msg):
    reply = {"type": "echo_ok", "echo": msg["body"]["echo"]}
    if 1 < node.now() - started < 18:
        node.after(0.5, lambda: node.reply(msg, reply))"""
    run = simulate(tmp_path, program, "-w echo --rate 20 --time-limit 20 --concurrency 40")
    kept = [message.id for message in run.messages]
    assert kept == [*range(100), *range(kept[100], kept[100] + 100)] and kept[100] > 500
    explainable = [call.request.id for _, call in run.unanswered]
    assert len(explainable) > 20 and min(explainable) >= kept[100]
    assert len(run.metadata.unanswered) > len(explainable) + 10


def test_cached_queries_see_new_messages(tmp_path: Path) -> None:
    record = Record(options(2), tmp_path)
    for id in range(3):
        request = {"id": id, "src": "c1", "dest": "n1", "body": {"type": "read", "msg_id": id}}
        record.journal.log("send", request, id * SECOND)
        assert len(record.messages) == len(record.calls) == id + 1


def test_a_cas_that_compares_a_string_with_a_number_is_reported(tmp_path: Path) -> None:
    program = f"""{ECHO}
def call(**body): node.rpc("seq-kv", dict(body, key=1), print)
node.on_init(lambda: node.after(0.1, lambda: call(type="write", value=3)))
node.on_init(lambda: node.after(0.2, lambda: call(type="cas", to=4, **{{"from": "3"}})))"""
    run = simulate(tmp_path, program, "-w echo --node-count 1 --time-limit 1")
    find(findings(run), "cas-type-mismatch", service="seq-kv", expected='"3"', actual="3")


def test_request_that_a_peer_does_not_support_is_noted(tmp_path: Path) -> None:
    program = f"""{ECHO}
node.on_init(lambda: node.after(0.1, lambda: node.brpc({{"type": "vote"}}, print)))"""
    run = simulate(tmp_path, program, "-w echo --node-count 2 --time-limit 1")
    find(findings(run), "unsupported-request", case="node", type="vote", count=2)


def test_an_operation_that_never_succeeds_is_detected_before_the_run_is_checked(
    tmp_path: Path,
) -> None:
    program = "node.on('add', lambda msg: None)\n"
    program += "node.on('read', lambda msg: node.reply(msg, {'type': 'read_ok', 'value': 0}))"
    run = simulate(tmp_path, program, "-w g-counter --time-limit 30")
    find(outcomes.never_ok_so_far(run), "never-ok", type="add")


def broken_kafka(folder: Path, type: str, mistake: str, when: str = "True") -> Path:
    """Writes a kafka node whose handler makes a mistake. `when` may use the request's `number`."""
    source = (ROOT / "tests/nodes/kafka.py").read_text()
    header = f"    def {type}(msg: Message) -> None:\n"
    patch = f"        number = next(opportunities)\n        if {when}: {mistake}\n"
    assert header in source
    return runnable(folder / "kafka.py", source.replace(header, header + patch))


KAFKA = "-w kafka --concurrency 2n --rate 100 --time-limit 10"
LIST_OFFSETS = "list_committed_offsets"
CRASH = "raise RPCError(13, 'no')"


@pytest.mark.parametrize(
    ("code", "type", "node_count"),
    [
        (20, LIST_OFFSETS, 1),
        (13, LIST_OFFSETS, 3),
        (13, "commit_offsets", 1),
        (22, "commit_offsets", 3),
    ],
)
def test_a_request_that_always_fails_is_named_although_its_operation_can_succeed(
    code: int, type: str, node_count: int, tmp_path: Path
) -> None:
    program = broken_kafka(tmp_path, type, f"raise RPCError({code}, 'no')")
    run = simulate(tmp_path, program, f"{KAFKA} --node-count {node_count}")
    count = sum(message.type == type for message in run.messages)
    note = find(findings(run), "request-never-ok", type=type, case=None)
    assert note.details["outcomes"] == [[count, "error", str(code), '"no"']]
    assert run.valid == (type == LIST_OFFSETS)


@pytest.mark.parametrize(
    ("when", "seconds", "requests", "is_named"),
    [("True", 3, 2, False), ("True", 3.5, 3, True), ("number != 4", 4, 4, False)],
)
def test_a_request_is_named_only_after_several_failures_and_no_success(
    when: str, seconds: float, requests: int, is_named: bool, tmp_path: Path
) -> None:
    program = broken_kafka(tmp_path, LIST_OFFSETS, CRASH, when)
    run = simulate(tmp_path, program, f"{KAFKA} --time-limit {seconds}")
    assert sum(message.type == LIST_OFFSETS for message in run.messages) == requests
    assert ("request-never-ok" in codes(findings(run))) == is_named


@pytest.mark.parametrize(
    ("type", "mistake", "args", "expected"),
    [
        ("send", CRASH, "", "never-ok"),
        (LIST_OFFSETS, "return", "", "silent-nodes"),
        # No single node has enough timeouts to count as silent.
        (LIST_OFFSETS, "return", "--node-count 3 --time-limit 5", "request-never-ok"),
    ],
)
def test_a_request_that_always_fails_is_named_once(
    type: str, mistake: str, args: str, expected: str, tmp_path: Path
) -> None:
    run = simulate(tmp_path, broken_kafka(tmp_path, type, mistake), f"{KAFKA} {args}")
    found = set(codes(findings(run)))
    assert found & {"never-ok", "silent-nodes", "request-never-ok"} == {expected}


def test_a_request_is_not_named_if_its_operation_never_succeeded(tmp_path: Path) -> None:
    found = findings(simulate(tmp_path, "", KAFKA))
    find(found, "never-ok")
    assert "request-never-ok" not in codes(found)


def test_a_request_is_named_although_nodes_also_send_that_type(tmp_path: Path) -> None:
    mistake = f"node.send('lin-kv', msg['body']); {CRASH}"
    run = simulate(tmp_path, broken_kafka(tmp_path, LIST_OFFSETS, mistake), KAFKA)
    find(findings(run), "request-never-ok", type=LIST_OFFSETS)


def test_no_request_is_named_in_a_trial_or_in_a_run_that_stopped_early(tmp_path: Path) -> None:
    run = simulate(tmp_path, broken_kafka(tmp_path, LIST_OFFSETS, CRASH), KAFKA)
    trial = replace(run, known_options=replace(run.options, trial=True))
    assert not list(node_bugs.never_ok_requests(trial))
    run.metadata.interruption = Finding("interrupted")
    assert not list(node_bugs.never_ok_requests(run))


def test_a_silent_node_does_not_hide_the_error_of_another(tmp_path: Path) -> None:
    program = broken_kafka(tmp_path, LIST_OFFSETS, "assert node.node_id == 'n0'; return")
    found = findings(simulate(tmp_path, program, f"{KAFKA} --node-count 2 --time-limit 20"))
    find(found, "silent-nodes", type=LIST_OFFSETS, nodes=["n0"])
    find(found, "request-never-ok", type=LIST_OFFSETS)


@pytest.mark.parametrize(
    ("type", "success", "cases"), [("commit_offsets", 150, ["gap"]), ("send", 250, [])]
)
def test_a_request_may_have_succeeded_in_the_gap_of_the_journal(
    type: str, success: int, cases: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only for a send does the history show that success."""
    monkeypatch.setattr(journal, "MAX_MESSAGES_KEPT", 1_600)
    run = simulate(tmp_path, broken_kafka(tmp_path, type, CRASH, f"number != {success}"), KAFKA)
    assert f"{type}_ok" not in {message.type for message in run.messages}
    notes = [each for each in findings(run) if each.code == "request-never-ok"]
    assert [note.details["case"] for note in notes] == cases


def test_crashes_of_kafka_clients_are_not_counted_as_errors(tmp_path: Path) -> None:
    run = simulate(tmp_path, broken_kafka(tmp_path, "send", CRASH, "number % 2"), KAFKA)
    details = find(findings(run), "many-failures").details
    assert details["outcomes"] == [[details["failures"], "error", "13", '"no"']]
