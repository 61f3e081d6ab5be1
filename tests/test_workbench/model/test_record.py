"""A record pairs each reply in its journal with a request."""

from __future__ import annotations

import pytest

from support.raft_messages import WRITE, recorded


@pytest.mark.parametrize(
    ("receivers", "repliers", "expected"),
    [
        (["n0", "n2"], ["n0", "n2"], ["n0", "n2"]),
        (["n0", "n2"], ["n2", "n0"], ["n0", "n2"]),
        (["n0", "n2"], ["n0", "n0"], ["n0", None]),  # a duplicate does not answer for n2
        (["n0", "n0"], ["n0"], [None, "n0"]),
        (["n0", "n2"], ["n3"], [None, "n3"]),  # the request was passed on to n3
    ],
)
def test_a_reply_is_paired_by_peer_or_else_with_the_latest_request(
    receivers: list[str], repliers: list[str], expected: list[str | None]
) -> None:
    """All requests have the same msg_id. `expected` names the node that answered each."""
    write_ok = {"type": "write_ok", "in_reply_to": WRITE["msg_id"]}
    run = recorded(
        *[("n1", dest, WRITE) for dest in receivers], *[(src, "n1", write_ok) for src in repliers]
    )
    replies = [call.reply for call in run.calls.values() if call.request.src == "n1"]
    assert [reply.src if reply else None for reply in replies] == expected
