"""`./maelstrom conformance --adapter`, on a Raft with the messages of the guide's example."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from support import ROOT
from support.raft_variants import ACCEPT, BACK_UP, BUGS, SUCCESS, VOTE_REPLY, Edits, before, variant
from support.terminal import maelstrom
from workbench.clock import interruptible
from workbench.conformance.adapter import Adapter

GUIDE = (ROOT / "tests" / "learn" / "README.md").read_text()
(EXAMPLE,) = re.findall(r"## Adapters\n[^#]*?```python\n(.*?)```", GUIDE, re.DOTALL)

SENT_AT = {'"type": "request_vote",': '"type": "request_vote", "sent_at": self.node.now(),'}
RETRY_FROM = {
    SUCCESS: f'{SUCCESS} | ({{}} if success else {{"retry_from": request["prev_log_index"]}})',
    BACK_UP: 'self.next_index[peer] = reply["retry_from"]',
}
EXAMPLE_NODE = {
    **SENT_AT,
    **RETRY_FROM,
    VOTE_REPLY: 'reply = {"type": "vote_ok"',
    '"vote_granted": granted}': '**({"vote_granted": True} if granted else {})}',
    'reply["vote_granted"]': 'reply.get("vote_granted")',
    '"append_entries",\n            "term"': '"append_entries",\n            "epoch"',
    f'self.observe_term(request["term"])\n        {ACCEPT}': (
        f'request["term"] = request["epoch"]; self.observe_term(request["term"]); {ACCEPT}'
    ),
    "self.on_entries_reply, request)": 'self.on_entries_reply, request | {"term": self.term})',
}


def conformance(
    folder: Path, edits: Edits, adapter: str | None, chapter: int = 3
) -> tuple[int, str]:
    """Returns the exit status, and all output as one line."""
    args = ["conformance", "--bin", str(variant(folder, edits)), "--simulate", "--seed=1"]
    if adapter is not None:
        (folder / "mine.py").write_text(adapter)
        args.append("--adapter=mine.py")
    status, out, errors = maelstrom(folder, *args, f"--chapter={chapter}")
    return status, " ".join([*out.split(), *errors])


def test_the_guides_example_makes_its_node_testable(tmp_path: Path) -> None:
    assert conformance(tmp_path, EXAMPLE_NODE, None)[0] == 255
    assert conformance(tmp_path, EXAMPLE_NODE, EXAMPLE, chapter=5)[0] == 0


def test_a_failure_shows_the_nodes_own_messages(tmp_path: Path) -> None:
    status, out = conformance(tmp_path, EXAMPLE_NODE | BUGS["one-vote-in-a-term"], EXAMPLE, 2)
    assert status == 1 and "n3 vote_ok term=100" in out and "--adapter mine.py" in out


@pytest.mark.parametrize("adapter", [None, ""])
def test_a_field_that_only_rejections_need_is_no_failure(
    adapter: str | None, tmp_path: Path
) -> None:
    status, out = conformance(tmp_path, RETRY_FROM, adapter)
    assert status == 255 and 'left out "retry_from"' in out and "with success=false" in out
    assert out.count('"type": "append_entries_res"') == 2  # the node's, and the peer's


def test_an_extra_field_hides_a_failure_until_it_is_listed_as_harmless(tmp_path: Path) -> None:
    buggy = SENT_AT | BUGS["one-vote-in-a-term"]
    assert conformance(tmp_path, SENT_AT, None, chapter=2)[0] == 0
    status, out = conformance(tmp_path, buggy, None, chapter=2)
    assert status == 255 and 'HARMLESS = ["sent_at"]' in out
    assert conformance(tmp_path, buggy, 'HARMLESS = ["sent_at"]', chapter=2)[0] == 1


def test_a_failure_does_not_hide_that_later_tests_need_an_adapter(tmp_path: Path) -> None:
    status, out = conformance(tmp_path, RETRY_FROM | BUGS["one-vote-in-a-term"], None)
    assert status == 1 and "First failure: one-vote" in out and 'left out "retry_from"' in out


def test_a_harmless_type_of_message_is_ignored(tmp_path: Path) -> None:
    announces = before('self.set_role("leader")', 'self.node.broadcast({"type": "hello"})')
    assert conformance(tmp_path, announces, 'HARMLESS = ["hello"]')[0] == 0


@pytest.mark.parametrize(
    ("adapter", "error"),
    [
        ("NAMES = {\n\n1 2}", ", line 3: SyntaxError"),
        ("\nimport nothing", ", line 2: ModuleNotFoundError"),
        ("NAMES = {'lastLogIndex': 'last_log_index'}", ": NAMES has the key 'lastLogIndex'"),
        ("NAMES = ['term']", ": NAMES must be a dict"),
        ("HARMLESS = 'sent_at'", ": HARMLESS must be a list"),
        ("def from_node(body):\n    return body['x']", ", line 2: KeyError: 'x', given {"),
        ("\ndef from_node(body):\n    pass", ", line 2: from_node returned None"),
        ("def to_node(body):\n    return body", ", line 1: TypeError: to_node() takes 1"),
        ("def from_node(body):\n    while True: pass", ", line 2: it ran for over"),
        ("def to_node(*args):\n    exit()", ", line 2: SystemExit"),
        ("def to_node(*args):\n    return {'a': b''}", ", line 1: TypeError: Object of type bytes"),
    ],
)
def test_an_error_in_the_adapter_names_its_line(adapter: str, error: str, tmp_path: Path) -> None:
    status, out = conformance(tmp_path, {}, adapter)
    assert status == 255 and f"Error in the adapter mine.py{error}" in out, out
    assert "Traceback" not in out and "failure" not in out


def test_a_missing_adapter_is_an_error(tmp_path: Path) -> None:
    args = "conformance", "--bin", str(ROOT / "raft.py"), "--adapter", "nowhere.py"
    status, _, (error,) = maelstrom(tmp_path, *args)
    assert status == 255 and error.startswith("Error in the adapter nowhere.py: FileNotFoundError")


def test_a_name_for_one_message_overrides_the_general_one(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text('NAMES = {"term": "t", "request_vote_res.term": "epoch"}')
    with interruptible():
        adapter = Adapter(tmp_path / "mine.py")
    for type, name in ("request_vote", "t"), ("request_vote_res", "epoch"):
        assert adapter.to_node({"type": type, "term": 7}, None, "n2") == {"type": type, name: 7}
        assert adapter.from_node({"type": type, name: 7, "term": 0}) == {"type": type, "term": 7}
