"""Nodes that violate the protocol get the expected exit status and finding."""

from __future__ import annotations

import asyncio
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.findings import find, matches, saved_findings
from support.protocol import LINES, message, validate
from support.simulated import problems, simulate
from support.terminal import maelstrom, runnable
from workbench.cli import main as cli
from workbench.clock import SECOND
from workbench.explain import timeouts
from workbench.model.finding import Code
from workbench.report.console import Progress
from workbench.run.cluster import Cluster

NODE = """\
#!{python}
import json, sys

def make_reply(line):
    message = json.loads(line)
    request = message["body"]
    body = {{"type": request["type"] + "_ok", "in_reply_to": request["msg_id"]}}
    if request["type"] == "echo":
        body["echo"] = request["echo"]
    reply = {{"src": message["dest"], "dest": message["src"], "body": body}}
    return request, body, reply

for line in sys.stdin:
    if '"echo_ok"' in line:  # the node addressed a reply to itself
        print('{{"src": "n0", "dest": "n0", "body": {{"type": "hello"}}}}', flush=True)
    if '"echo_ok"' in line or '"hello"' in line:
        continue
    request, body, reply = make_reply(line)
    text = json.dumps(reply)
    if request["type"] == "echo":
        {bug}
    print(text, flush=True)
"""
# Use --operations rather than --rate, so that both echoes are sent even on a slow machine.
TWO_ECHOES = (
    "--seed=1",
    "--time-limit",
    "0.1",
    "--concurrency",
    "2",
    "--operations",
    '[0 0 :echo "a"] [0 1 :echo "b"]',
)
# Each key is a statement that the node runs before each reply. Its value is the expected exit
# status, and the code and fields of the expected finding.
BUGS: dict[str, tuple[int, Code | None, dict[str, Any]]] = {
    "pass": (0, None, {}),
    "text += '\\n' + text": (0, None, {}),
    "body['echo'] = 7; text = json.dumps(reply)": (1, "echo-mismatch", {"count": 2}),
    "body['echo'] = json.loads('[' * 500 + ']' * 500); text = json.dumps(reply)": (
        1,
        "malformed-message",
        {"case": "too-deep"},
    ),
    "text = json.dumps(reply, indent=1)": (1, "invalid-json", {"case": "truncated"}),
    "text = '\\nWarning: no x in /me/node.php on line 8'": (
        1,
        "node-error",
        {"location": "/me/node.php:8"},
    ),
    "continue": (1, "never-ok", {"outcomes": [[2, "timeout", "", ""]], "timeout": 5.0}),
    "reply['body']['in_reply_to'] = str(request['msg_id']); text = json.dumps(reply)": (
        1,
        "misaddressed-reply",
        {"case": "wrong-id", "actual": '"1"', "expected": 1},
    ),
    "body['inReplyTo'] = body.pop('in_reply_to'); text = json.dumps(reply)": (
        1,
        "misaddressed-reply",
        {"case": "no-id", "spelling": "inReplyTo"},
    ),
    "reply['dest'] = reply['src']; text = json.dumps(reply)": (
        1,
        "misaddressed-reply",
        {"case": "to-itself"},
    ),
    "print(f\"{'x' * 9}Traceback (most recent call last):\\n 1\\nKeyError: 7\", file=sys.stderr)": (
        0,
        "node-error",
        {"error": "KeyError: 7"},
    ),
    "reply['dest'] = 'c0'; text = json.dumps(reply)": (1, "late-reply", {"case": "init"}),
    "if request.get('echo') == 'b': reply['body'].update(type='error', code=11)\n"
    "    text = json.dumps(reply)": (1, "echo-failed", {"failures": 1}),
    "body['server'] = 1; text = json.dumps(reply)": (
        1,
        "malformed-reply",
        {"severity": "cause", "fields": ["server"]},
    ),
    "sys.exit()": (255, "node-exited", {"status": 0}),
}


@pytest.mark.parametrize(("line", "code", "fields"), LINES)
def test_bad_line_is_reported(line: bytes, code: Code, fields: dict[str, Any]) -> None:
    find([validate(line)], code, nodes=["n0"], **fields)


def test_json_that_is_too_deep_to_parse_is_reported() -> None:
    assert validate(b"[" * 1_000_000).details["error"]


@pytest.mark.parametrize("reply", [{"type": "hello"}, {"type": "error", "code": 11}])
def test_a_wrong_reply_to_init_aborts_the_run(reply: dict[str, Any], tmp_path: Path) -> None:
    program = f"node.reply = lambda msg, body: Node.reply(node, msg, {reply})"
    run = simulate(tmp_path, program, "-w echo")
    find(problems(run), "malformed-reply", case="wrong-type", expected_type="init_ok")


def test_paused_node_may_reply_late_but_not_to_the_init_client() -> None:
    assert matches(
        validate(message("c1", src="n1"), "n1"), "late-reply-after-pause", severity="note"
    )
    assert matches(validate(message("c0", src="n1"), "n1"), "late-reply")


@pytest.mark.parametrize("bug", BUGS)
def test_buggy_node_is_diagnosed(bug: str, tmp_path: Path) -> None:
    node = runnable(tmp_path / "node", NODE.format(python=sys.executable, bug=bug))
    argv = ["test", "-w", "echo", "--bin", str(node), "--node-count", "1", *TWO_ECHOES]
    status, out, _ = maelstrom(tmp_path, *argv)
    expected_status, code, fields = BUGS[bug]
    assert status == expected_status, out
    if code:
        find(saved_findings(tmp_path), code, **fields)


PEER_NODE = """\
#!{python}
import json, time

def send(dest, type, **body):
    message = {{"src": me, "dest": dest, "body": {{"type": type, **body}}}}
    print(json.dumps(message), flush=True)

# Read unbuffered, so that the next message stays in the pipe, where the workbench can see it.
# If this loop raises, the file is collected. That must not close stdin, or a message that arrives
# later would never enter the pipe.
for number, line in enumerate(open(0, "rb", buffering=0, closefd=False)):
    message = json.loads(line)
    me, src, request = message["dest"], message["src"], message["body"]
    other = "n1" if me == "n0" else "n0"
    if request["type"] == "init":
        send(src, "init_ok", in_reply_to=request["msg_id"])
    elif "in_reply_to" not in request:
        {bug}
"""


@pytest.mark.parametrize(
    ("dest", "peers", "is_answered"),
    [("'seq-kv'", {"seq-kv"}, True), ("other", {"n0", "n1"}, False)],
)
def test_node_that_blocks_on_a_request_is_reported(
    dest: str, peers: set[str], is_answered: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each node sends a request, and then stops reading stdin."""
    monkeypatch.chdir(tmp_path)
    # Give the nodes extra time to read their input, in case the machine is busy.
    monkeypatch.setattr(timeouts, "PIPE_LAG", 3 * SECOND)
    bug = f"send({dest}, 'read', key=1, msg_id=number); time.sleep(99)"
    node = runnable(tmp_path / "node", PEER_NODE.format(python=sys.executable, bug=bug))
    cli.main(["test", "-w", "echo", "--bin", str(node), "--node-count", "2", *TWO_ECHOES])
    chain = find(saved_findings(tmp_path), "stdin-unread", case="waiting").details["chain"]
    assert {link["peer"] for link in chain} == peers
    assert chain[-1]["answered"] == is_answered
    assert all('"read"' in link["request"] for link in chain)


def test_a_deadlock_is_not_blamed_on_waiting_if_the_peer_has_logged_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both nodes send a request, and stop reading. Another thread keeps the failed n1 alive."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(timeouts, "PIPE_LAG", 3 * SECOND)
    bug = (
        "send(other, 'read', msg_id=number); import threading; "
        "threading.Thread(target=time.sleep, args=[99]).start(); assert me == 'n0'; time.sleep(99)"
    )
    node = runnable(tmp_path / "node", PEER_NODE.format(python=sys.executable, bug=bug))
    cli.main(["test", "-w", "echo", "--bin", str(node), "--node-count", "2", *TWO_ECHOES])
    find(saved_findings(tmp_path), "node-error", nodes=["n1"])
    find(saved_findings(tmp_path), "stdin-unread", is_log_clean=False)


def test_hint_for_missing_node_py_works(tmp_path: Path) -> None:
    node = tmp_path / "echo"
    shutil.copy(ROOT / "tests" / "nodes" / "echo.py", node)
    argv = ["test", "-w", "echo", "--bin", str(node), "--node-count", "1", *TWO_ECHOES]
    status, out, _ = maelstrom(tmp_path, *argv, PYTHONPATH="")
    assert status == 255 and f"PYTHONPATH={ROOT}" in out
    (command,) = (line for line in out.splitlines() if "ln -s" in line)
    subprocess.run(shlex.split(command), check=True)
    assert maelstrom(tmp_path, *argv, PYTHONPATH="")[0] == 0


def test_crash_on_a_message_before_init_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = runnable(
        tmp_path / "node",
        """\
#!/bin/sh
read -r line
case $line in
*'"type":"init"'*) ;;
*) exit 3 ;;
esac
echo '{"src": "n1", "dest": "n0", "body": {"type": "hello"}}'
sleep 1000
""",
    )
    has_sent, start_node = asyncio.Event(), Cluster.start_node

    async def start_n0_after_the_message(cluster: Cluster, node_id: str) -> None:
        if node_id == "n0":
            await has_sent.wait()
        await start_node(cluster, node_id)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Cluster, "start_node", start_n0_after_the_message)
    monkeypatch.setattr(
        Progress, "on_message", lambda _, event, msg: has_sent.set() if msg["src"] == "n1" else None
    )
    assert cli.main(["test", "-w", "echo", "--bin", str(node), "--node-count=2", "--seed=1"]) == 255
    find(saved_findings(tmp_path), "message-before-init", nodes=["n0"], sender="n1")
