"""The checker of Raft's invariants recognizes replies, however a node spells and numbers them."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from typing import Any

import pytest

from support.findings import codes
from support.raft_dialects import (
    ID_STYLES,
    REPLY_RESULTS,
    REPLY_TERMS,
    REPLY_TYPES,
    ZERO_VALUES,
    in_replies,
    renumbered,
    translated,
)
from support.raft_messages import CLIENT_WRITE, FIRST_TERM, append, campaign, recorded
from support.raft_messages import Message as Sent
from support.raft_variants import COMMITTED, WINS, Edits, variant
from support.simulated import simulate
from workbench.checkers.raft import check
from workbench.checkers.raft.messages import (
    AppendEntries,
    AppendResult,
    Message,
    Opaque,
    RequestVote,
    VoteResult,
)
from workbench.checkers.raft.parser import parse
from workbench.model.finding import Code
from workbench.model.record import Record


def simulate_with_kills(folder: Path, edits: Edits, seed: int) -> Record:
    args = f"-w lin-kv --node-count 3 --seed {seed} --time-limit 25 --rate 3 --latency 20"
    return simulate(folder, variant(folder, edits), f"{args} --nemesis kill --nemesis-interval 2")


def violations(run: Record) -> list[Code]:
    return codes([finding for finding in check(run) if finding.severity != "note"])


@pytest.mark.parametrize("type", REPLY_TYPES)
def test_correct_raft_passes_in_every_style(type: str, tmp_path: Path) -> None:
    original = simulate_with_kills(tmp_path, {}, seed=8)
    messages, _ = parse(renumbered(original, ID_STYLES[0]))
    assert any(isinstance(each, VoteResult) and not each.request for each in messages)
    for ids in ID_STYLES:
        run = renumbered(original, ids)
        for result, term in product(REPLY_RESULTS, REPLY_TERMS):
            dialect = in_replies(REPLY_RESULTS[result], REPLY_TERMS[term], REPLY_TYPES[type])
            assert not violations(translated(run, dialect)), (ids, result, term)


@pytest.mark.parametrize(
    ("code", "bug", "seed"),
    [("commit-before-reply", {COMMITTED: "max(indexes)"}, 8), ("majority-vote", {WINS: "True"}, 7)],
)
def test_bug_is_found_if_ids_or_types_identify_the_replies(
    code: Code, bug: Edits, seed: int, tmp_path: Path
) -> None:
    original = simulate_with_kills(tmp_path, bug, seed)
    for ids in ID_STYLES:
        run = renumbered(original, ids)
        for type in REPLY_TYPES if ids.numbers_rpcs else ["tutorial", "request"]:
            dialect = in_replies(REPLY_RESULTS["ok"], REPLY_TYPES[type])
            assert violations(translated(run, dialect)) == [code], (ids, type)


def request(message: Sent, msg_id: int | None, **more: Any) -> Sent:
    src, dest, body = message
    return src, dest, body | {"msg_id": msg_id} | more


def response(type: str = "reply", in_reply_to: int | None = None, **fields: Any) -> Sent:
    return "n2", "n1", {"type": type, "in_reply_to": in_reply_to, **fields}


CAMPAIGN, APPEND = campaign("n1", 1), append("n1", 1)
FORWARD: Sent = "n1", "n2", {"type": "forward"}
REUSED_ID = [request(CAMPAIGN, 90), request(APPEND, 90)]

# Each exchange, and the class of its last message
CLASSES: dict[str, tuple[list[Sent], type[Message]]] = {
    "a reply to a reused id": ([*REUSED_ID, response("x", 90)], Opaque),
    "a reply to one of two appends": (
        [request(APPEND, 90), request(APPEND, 90), response("x", 90)],
        Opaque,
    ),
    "a reply to a reused id that no RPC had": (
        [request(FORWARD, 90), request(FORWARD, 90), response("error", 90, is_definite=True)],
        Message,
    ),
    "a write_ok to an id that an RPC had": (
        [*REUSED_ID, response("write_ok", 90, kind="response")],
        Message,
    ),
    "a service's reply to an id that an RPC had": (
        [*REUSED_ID, ("lin-kv", "n1", {"type": "error", "in_reply_to": 90})],
        Message,
    ),
    "a client's request, if replies have no type": (
        [response("", term=1, result=True), CLIENT_WRITE],
        Message,
    ),
    "a reply to a pre-vote": (
        [request(CAMPAIGN, 90, pre_vote=True), response("x", 90, result=True)],
        Opaque,
    ),
    "a reply in its request's type, to a pre-vote whose id another message had": (
        [
            request(FORWARD, 90),
            request(CAMPAIGN, 90, pre_vote=True),
            response("request_vote", 90, vote_granted=True),
        ],
        Opaque,
    ),
    "a reply to id 0 that has every field": (
        [request(CAMPAIGN, 0), response("x", 0, **ZERO_VALUES, term=1)],
        VoteResult,
    ),
    "a request with in_reply_to: 0, after its receiver has used id 0": (
        [
            request(campaign("n2", 1, dest="n1"), 0, in_reply_to=0),
            request(APPEND, 1, in_reply_to=0),
        ],
        AppendEntries,
    ),
    "a request that has a boolean": ([request(APPEND, 90, is_heartbeat=True)], AppendEntries),
    "a request that is sent as a reply to an acknowledgement": (
        [APPEND, response(term=1, success=False, msg_id=90), request(APPEND, 91, in_reply_to=90)],
        AppendEntries,
    ),
    "a request that is sent as a reply to a granted pre-vote": (
        [APPEND, response("pre_vote_ok", term=1, msg_id=90), request(CAMPAIGN, 91, in_reply_to=90)],
        RequestVote,
    ),
    "a result of an unknown name, without ids, in its request's type": (
        [response("request_vote", term=1, result=True)],
        Opaque,
    ),
    "a result of an unknown name, without ids": ([response("x", result=True)], Opaque),
    "a result beside a request's field, without a term": (
        [response("x", success=False, last_log_term=3)],
        Opaque,
    ),
    "an acknowledgement without ids that reports its last index": (
        [response("x", term=1, success=True, last_log_index=3)],
        AppendResult,
    ),
    "no result and no ids": ([FORWARD], Message),
    "an acknowledgement without ids whose type is never a vote's": (
        [response("log_response", term=1, success=True)],
        AppendResult,
    ),
    "a vote without ids whose type is never an acknowledgement's": (
        [response("ballot", term=1, granted=True)],
        VoteResult,
    ),
    "a paired success whose type is later a vote's": (
        [request(APPEND, 90), response("reply", 90, term=1, success=True)],
        AppendResult,
    ),
    "an unpaired success whose type is later a vote's": (
        [*REUSED_ID, response("reply", 90, term=1, success=True)],
        Opaque,
    ),
    "an unpaired grant whose type is also an acknowledgement's": (
        [
            request(APPEND, 91),
            response("reply", 91, term=1, granted=True),
            *REUSED_ID,
            response("reply", 90, term=1, granted=True),
        ],
        Opaque,
    ),
    "a grant whose type says append": (
        [response("append_entries_ok", term=1, granted=True)],
        AppendResult,
    ),
    "a vote of an unknown name in a type that has success": (
        [request(CAMPAIGN, 90), response("reply", 90, term=1, success=False, elected=True)],
        Opaque,
    ),
    "an acknowledgement of an unknown name in a type that has success": (
        [response("x", success=True), request(APPEND, 90), response("x", 90, result=True)],
        Opaque,
    ),
    "a rejection beside an unknown flag": (
        [request(APPEND, 90), response("x", 90, success=False, is_final=True)],
        AppendResult,
    ),
    "a success beside an unknown flag": (
        [request(CAMPAIGN, 90), response("reply", 90, term=1, success=True, is_final=True)],
        VoteResult,
    ),
    "a refusal beside an unknown flag": (
        [request(CAMPAIGN, 90), response("reply", 90, term=1, granted=False, is_final=True)],
        VoteResult,
    ),
}


def test_a_placeholder_id_is_not_paired_with_another_message() -> None:
    """The node's RPCs have no ids, but its other messages count from 0."""
    init_ok = "n1", "c0", {"type": "init_ok", "msg_id": 0}
    run = recorded(
        init_ok,
        request(CAMPAIGN, None, in_reply_to=0),
        response("rv_res", 0, vote_granted=True),
        *FIRST_TERM[2:],
    )
    assert not parse(run)[0][2].request
    assert not violations(run)


def test_an_opaque_reply_may_have_the_id_of_a_message_to_a_client() -> None:
    init_ok = "n1", "c0", {"type": "init_ok", "msg_id": 90}
    assert not violations(recorded(*FIRST_TERM, init_ok, response("x", 90, term=1)))


@pytest.mark.parametrize("name", CLASSES)
def test_message_is_classified(name: str) -> None:
    exchange, expected = CLASSES[name]
    later_vote = [request(CAMPAIGN, 99), response("reply", 99, term=1)]
    messages, _ = parse(recorded(*exchange, *later_vote, *FIRST_TERM))
    assert type(messages[len(exchange) - 1]) is expected
