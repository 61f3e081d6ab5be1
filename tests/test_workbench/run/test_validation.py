"""Nodes with one oddity each: the last lines of a run say what came, and what to do."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from test_workbench.support.terminal import ROOT, maelstrom, runnable
from workbench.cli import main as cli
from workbench.clock import SECOND
from workbench.explain import requests

NODE = """\
#!{python}
import json, sys

def answer(line):
    message = json.loads(line)
    asked = message["body"]
    body = {{"type": asked["type"] + "_ok", "in_reply_to": asked["msg_id"]}}
    if asked["type"] == "echo":
        body["echo"] = asked["echo"]
    reply = {{"src": message["dest"], "dest": message["src"], "body": body}}
    return asked, body, reply

for line in sys.stdin:
    if '"echo_ok"' in line:  # its own reply has come back
        print('{{"src": "n0", "dest": "n0", "body": {{"type": "hello"}}}}', flush=True)
    if '"echo_ok"' in line or '"hello"' in line:
        continue
    asked, body, reply = answer(line)
    text = json.dumps(reply)
    if asked["type"] == "echo":
        {oddity}
    print(text, flush=True)
"""
LATE_START = "20"  # a seed with which n0 starts almost 40 ms after the others
# Given operations are done even if a busy machine lets the time limit pass before they begin.
TWO_ECHOES = (
    "--time-limit",
    "0.1",
    "--concurrency",
    "2",
    "--operations",
    '[0 0 :echo "a"] [0 1 :echo "b"]',
)
ECHOED = "but an echo must be the same as its request (wrong replies: "
ODD = {  # a line of the node: the exit status, and parts of the last lines
    "pass": (0, ["Everything looks good!"]),
    "body['echo'] = 7; text = json.dumps(reply)": (1, ["came back as 7, " + ECHOED]),
    "body['echo'] = json.loads('[' * 500 + ']' * 500); text = json.dumps(reply)": (
        1,
        ["n0 sent a malformed message: it is nested deeper than 100: {"],
    ),
    "text = json.dumps(reply, indent=1)": (1, ["Broken rule", "\nprint one message a line"]),
    "text = ''": (1, ["Broken rule: n0 printed an empty line on stdout\nremove the bare print()"]),
    "text = '\\nWarning: no x in /me/node.php on line 8'": (
        1,
        ["n0 reported ", " at /me/node.php:8: Warning: no x in /me/node.php on line 8\n"],
    ),
    "text = repr(reply)": (1, ["single quotes", "\nprint json.dumps(message)"]),
    "body['echo'] = float('nan'); text = json.dumps(reply)": (
        1,
        ["(NaN is not a finite number): {", "\nJSON has no NaN; where the workload asks"],
    ),
    "continue": (
        1,
        ["cannot be valid: 2 of 2 got no reply within 5 s.\nThe reply that is wanted: {"],
    ),
    "reply['body']['in_reply_to'] = str(asked['msg_id']); text = json.dumps(reply)": (
        1,
        ["\n\nn0 sent c", " a message whose in_reply_to is ", " (an integer), the msg_id of"],
    ),
    "body['inReplyTo'] = body.pop('in_reply_to'); text = json.dumps(reply)": (
        1,
        ['; write "in_reply_to", not "inReplyTo": {"type": "echo_ok", '],
    ),
    "reply['dest'] = reply['src']; text = json.dumps(reply)": (
        1,
        [
            '\n\nn0 sent itself a reply; its dest must be "c',
            '", the src of the request: {"type": "echo_ok", "in_reply_to": 1, "echo": "',
        ],
    ),
    "print(f\"{'x' * 9}Traceback (most recent call last):\\n 1\\nKeyError: 7\", file=sys.stderr)": (
        0,
        ["n0 reported ", ": KeyError: 7\n"],
    ),
    "text = '2026/12/22 18:00:01 Received ' + text": (
        1,
        ["(it begins with a date, as the line of a log): 2026/12/22 18:00:01 Received {"],
    ),
    "text += '\\n' + text": (0, ["Everything looks good!"]),
    "reply['dest'] = 'c0'; text = json.dumps(reply)": (
        1,
        ["\na reply goes to the src of its request; c0 sent only the init\n"],
    ),
    "if asked.get('echo') == 'b': reply['body'].update(type='error', code=11)\n"
    "    text = json.dumps(reply)": (
        1,
        [" echo operations got an error, but none may.\n"],
    ),
    "body['server'] = 1; text = json.dumps(reply)": (
        1,
        ["\n\nn0 sent a malformed reply to ech", 'remove the field "server" from the bo'],
    ),
    "reply['ts'] = 1; text = json.dumps(reply)": (1, ['remove the field "ts" from the message']),
    "sys.exit()": (
        255,
        ["exit status 0 (but a node must run until it is killed; with node.py: "],
    ),
}


@pytest.mark.parametrize("oddity", ODD)
def test_an_odd_node_ends_in_a_sentence(oddity: str, tmp_path: Path) -> None:
    node = runnable(tmp_path / "node", NODE.format(python=sys.executable, oddity=oddity))
    words = ["test", "-w", "echo", "--bin", str(node), "--node-count", "1", *TWO_ECHOES]
    status, out, _ = maelstrom(tmp_path, *words)
    wanted, parts = ODD[oddity]
    assert status == wanted, out
    for part in parts:
        assert part in out


TALKING = """\
#!{python}
import json, time

def send(dest, type, **body):
    message = {{"src": me, "dest": dest, "body": {{"type": type, **body}}}}
    print(json.dumps(message), flush=True)

# Without a buffer, so that the next message stays in the pipe, where the bench can see it.
for number, line in enumerate(open(0, "rb", buffering=0)):
    message = json.loads(line)
    me, src, asked = message["dest"], message["src"], message["body"]
    other = "n1" if me == "n0" else "n0"
    if asked["type"] == "init":
        send(src, "init_ok", in_reply_to=asked["msg_id"])
    elif "in_reply_to" not in asked:
        {oddity}
"""
TALK = {  # a line of each of two nodes, for all requests but init: parts of the last lines
    "send('seq-kv', 'read', key=1, msg_id=number); time.sleep(99)": [
        " has read nothing from its stdin since ",
        ", which seq-kv has answered\n",
        "\nto get a reply, a node must go on reading\n",
    ],
    "send(other, 'ask', msg_id=number); time.sleep(99)": [
        ' s, when it had sent n0 {"type": "ask", "msg_id": ',
        ' s, when it had sent n1 {"type": "ask", "msg_id": ',
    ],
}


@pytest.mark.parametrize("oddity", TALK)
def test_nodes_that_talk_in_an_odd_way_end_in_a_sentence(
    oddity: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(requests, "PIPE_LAG", 3 * SECOND)  # enough even on a busy machine
    node = runnable(tmp_path / "node", TALKING.format(python=sys.executable, oddity=oddity))
    cli.main(["test", "-w", "echo", "--bin", str(node), "--node-count", "2", *TWO_ECHOES])
    out = capsys.readouterr().out
    for part in TALK[oddity]:
        assert part in out


def test_a_node_without_node_py_is_told_where_it_is(tmp_path: Path) -> None:
    node = tmp_path / "echo"
    shutil.copy(ROOT / "tests" / "nodes" / "echo.py", node)
    words = ["test", "-w", "echo", "--bin", str(node), "--node-count", "1", *TWO_ECHOES]
    status, out, _ = maelstrom(tmp_path, *words, PYTHONPATH="")
    assert status == 255 and f"or set PYTHONPATH={ROOT}\n" in out
    (advice,) = (line for line in out.splitlines() if "it needs node.py beside it" in line)
    subprocess.run(shlex.split(advice.rpartition(": ")[2]), check=True)
    assert maelstrom(tmp_path, *words, PYTHONPATH="")[0] == 0


def test_a_node_that_fails_on_a_message_before_its_init(tmp_path: Path) -> None:
    """A shell starts at once, so n1 sends before the bench has started n0."""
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
sleep 9
""",
    )
    words = ["test", "-w", "echo", "--bin", str(node), "--node-count", "2", "--seed", LATE_START]
    status, out, _ = maelstrom(tmp_path, *words)
    assert status == 255
    assert '\nBefore its init, n0 got this message from n1: {"type": "hello"}\nThe real Ma' in out
