"""Lines that a node might print, each with the finding that the validator must report."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from workbench.model.finding import Code, Finding
from workbench.model.options import Options
from workbench.model.protocol import ProtocolViolation
from workbench.model.record import Record
from workbench.run.network import Network
from workbench.run.validation import Validator


def message(dest: str = "n1", **fields: Any) -> bytes:
    return json.dumps({"src": "n0", "dest": dest, "body": {"type": "hi"}} | fields).encode()


def validate(line: bytes, node: str = "n0") -> Finding:
    """Validates a line of a node's output, and returns the resulting finding.

    In the assumed run, n1 has been paused at some point, and clients c0 to c2 have disconnected.
    """
    record = Record(Options(bin=Path(), node_count=2, concurrency=1, seed=1), Path())
    network = Network(record.options, lambda *_: None)
    for name in record.options.node_ids:
        network.add_server(name)
    for reason in ("init", "timeout", "unknown-outcome"):
        network.close_client(network.add_client(print), reason)
    validator = Validator(network, record)
    validator.ever_paused.add("n1")
    try:
        validator.parse(node, line)
    except ProtocolViolation as violation:
        return violation.finding
    (finding,) = record.metadata.live_findings
    return finding


LINES: list[tuple[bytes, Code, dict[str, Any]]] = [
    (b" ", "invalid-json", {"case": "empty-line"}),
    (b"7 nodes are up", "invalid-json", {"case": "not-a-message"}),
    (b"\xef\xbb\xbf{}", "invalid-json", {"case": "not-a-message"}),
    (b'{"src": "\xff"}', "invalid-json", {"case": "not-utf8", "position": 10}),
    (b"{'src': 'n0'}", "invalid-json", {"position": 2}),
    (b'{"src" "n0"}', "invalid-json", {"position": 8}),
    (b"{", "invalid-json", {"case": "truncated"}),
    (b'{"src": "n', "invalid-json", {"case": "truncated"}),
    (b'{"echo": NaN}', "invalid-json", {"case": "not-finite", "number": "NaN"}),
    (b"[]", "malformed-message", {"case": "not-an-object"}),
    (
        b'{"Src": "n0", "type": "hi"}',
        "malformed-message",
        {"fields": ["src", "dest", "body"], "case": "missing-fields"},
    ),
    (message(body=[]), "malformed-message", {"case": "field-type", "field": "body"}),
    (message(id=True), "malformed-message", {"case": "field-type", "field": "id"}),
    (message(ts=1), "malformed-message", {"case": "extra-fields", "fields": ["ts"]}),
    (message(src=""), "malformed-message", {"case": "unknown-source"}),
    (message("c9", body={"in_reply_to": 1}), "malformed-message", {"case": "unknown-recipient"}),
    (
        message(body={"a": json.loads("[" * 99 + "]" * 99)}),
        "malformed-message",
        {"case": "too-deep"},
    ),
    (message("n7"), "unknown-destination", {"dest": '"n7"'}),
    (message("c0"), "late-reply", {"case": "init", "client": "c0"}),
    (message("c1"), "late-reply", {"case": "timeout", "client": "c1"}),
    (message("c2"), "late-reply", {"case": "unknown-outcome", "client": "c2"}),
    (message("c0", body={"type": "init_ok"}), "duplicate-init-ok", {"severity": "warning"}),
    (message() + b" sent", "trailing-output", {"severity": "warning", "output": "sent"}),
    (message("n0", src="n1"), "wrong-source", {"severity": "warning", "src": "n1"}),
]
