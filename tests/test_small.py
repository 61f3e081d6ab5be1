"""While a test runs, or after it, a small run that fails is found, and its lines tell it."""

from __future__ import annotations

import contextlib
import json
import math
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest
from simulated import simulate
from terminal import ENVIRONMENT, ROOT, runnable
from workbench.clock import MILLISECOND
from workbench.explain import reasons
from workbench.explain.listing import Line, abridged, body, listing
from workbench.files.edn import Keyword
from workbench.files.finding import Finding
from workbench.files.history import Op
from workbench.files.journal import Journal, Sent
from workbench.run import options
from workbench.run.options import Options
from workbench.run.record import Facts, Record
from workbench.search import shared, small, workers
from workbench.search.finder import Finder, Order
from workbench.search.shared import Usage, in_arguments
from workbench.search.tiny import tiny as draw

RIGHT = {  # arguments of right nodes
    "broadcast": "-w broadcast --nemesis partition",
    "counter": "-w g-counter --nemesis partition",
    "echo": "-w echo",
    "g_set": "-w g-set --nemesis partition",
    "kafka": "-w kafka",
    "lin_kv_proxy": "-w lin-kv",
    "pn_counter": "-w pn-counter --nemesis partition",
    "txn": "-w txn-rw-register --consistency-models read-committed",
    "unique_ids": "-w unique-ids --nemesis partition",
}


class AtOnce(Executor):
    """Does the work in this process, so that a search can be repeated."""

    def submit(self, call: Callable[..., Any], /, *args: Any, **named: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(call(*args, **named))
        return future


def parsed(name: str, words: str, *args: str) -> Options:
    command = f"{words} --bin {ROOT}/tests/nodes/{name}.py --node-count 5 --simulate --seed 1"
    return options.parse([*shlex.split(command), "--", *args])


@pytest.mark.parametrize("anomaly", ["lost", "unheard of"])
def test_a_lost_message_is_told_in_a_few_lines(
    anomaly: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run that fails in another way than is wanted is better than none."""
    ticks = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(ticks) / 100)  # counts steps, not time
    monkeypatch.setattr(workers, "start", lambda _: AtOnce())
    opts = parsed("broadcast", RIGHT["broadcast"], "no-retry")
    search = Finder(tmp_path, opts.seed)
    search.find(Order(opts, 0, 10, small.Failure(small.INVALID, [anomaly])))
    assert search.best
    if anomaly == "lost":
        texts = [line.text for line in search.best.told]
        assert len(texts) <= 10
        assert any("gossip" in text and "partition" in text for text in texts)
    again = options.parse(options.words(search.best.opts))
    found = small.attempt(again, tmp_path / "again")
    assert found and found.told == search.best.told


@pytest.mark.parametrize(("name", "fault"), [("broadcast", "no-gossip"), ("kafka", "skip")])
def test_more_time_to_recover_may_change_what_the_last_reads_show(
    name: str, fault: str, tmp_path: Path
) -> None:
    opts = replace(parsed(name, f"-w {name} --time-limit 5 --rate 100", fault), recovery=1.0)
    found = small.attempt(opts, tmp_path / "run")
    assert found and found.is_sure == (name == "kafka")


@pytest.mark.parametrize(
    ("times", "told"),
    [(3, "This repeats it:\n"), (1, "This repeated it in 1 of 3 runs:\n"),
     (0, "This is rare: the same test then passed 3 times.\n"), (None, "To try it again:\n")],
)
def test_a_command_is_shown_with_how_often_it_repeats_the_failure(
    times: int | None, told: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    opts = parsed("unique_ids", "-w unique-ids --rate 50 --time-limit 1", "duplicate")
    run = small.attempt(opts, tmp_path / "run")
    assert run
    text = small.tell(run._replace(times=times), tmp_path / "run")
    assert told in text and ("test -w unique-ids" in text) == (times != 0)


Message = tuple[str, str, int, int, dict[str, Any], str]


def journal(*sent: Message) -> list[Sent]:
    """Makes messages from their sender, receiver, times in ms, body, and what lost them."""
    return [
        Sent(id, src, dest, start * MILLISECOND, str(body["type"]), json.dumps(body),
             [end * MILLISECOND] if end else [], body.get("msg_id"), body.get("in_reply_to"), lost)
        for id, (src, dest, start, end, body, lost) in enumerate(sent)
    ]  # fmt: skip


def told(
    folder: Path, words: str, sent: list[Message], events: Sequence[tuple[Any, ...]], why: str
) -> list[str]:
    """Returns the listing of a run, whose reason names its first and its last operation.

    An event has the client's number, or the nemesis, then a type, f, a value, and a time in ms.
    """
    history = [Op(process, type, f, value, ms * MILLISECOND, index)
               for index, (process, type, f, value, ms) in enumerate(events)]  # fmt: skip
    reason = Finding(why, severity="reason", operations=(0, len(events) - 1))
    clients = [f"c{op.process}" if isinstance(op.process, int) else "" for op in history]
    others = {name for message in sent for name in message[:2] if name[0] == "c"}
    facts = Facts(judged=[reason], clients=[*clients, *others])
    sent = sorted(sent, key=lambda message: message[2])
    run = Record(parsed("broadcast", words), folder, history, Journal(journal(*sent)), facts)
    return abridged(listing(run))


def test_a_listing_tells_what_matters(tmp_path: Path) -> None:
    """n0 answers its client before n1 has the write, and a read at n1 comes first."""
    opts = parsed("broadcast", "-w lin-kv")
    sent = journal(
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
    run = Record(opts, tmp_path, [], Journal(sent), Facts(clients=["c1", "c2"]))
    assert abridged(listing(run)) == [
        "   0.010  c1 → n0      write key=0 value=3",
        "   0.011  n0 → n1      copy key=0 value=3  (arrives at 0.031)",
        "          n0 → n2      copy key=0 value=3  ✗ partition",
        "          n0 → c1      write_ok",
        '   0.020  c2 → n1      read key=0  → error 20 "none"',
        "   0.025  n0 → n1      copy key=1 value=4  (arrives at 0.026)",
        "   0.030  n2 → seq-kv  write key=0 value=3  → write_ok",
        "   0.032  n1 → seq-kv  read key=0  → read_ok value=2  (an old value, as seq-kv may give)",
        "   0.040  n2 → n1      beat count=40  (and 19 like it until 0.059)",
    ]


def test_of_a_long_run_the_lines_stay_that_say_most_of_the_failure(tmp_path: Path) -> None:
    """n0 sends 7 to n1 and n2 only once, and a partition loses one of these messages."""
    others = [(10 * number, 20 + number) for number in range(1, 30) if number != 15]  # ms, element
    sent: list[Message] = [
        ("c1", "n0", 150, 150, {"type": "add", "msg_id": 7, "element": 7}, ""),
        ("n0", "n1", 151, 152, {"type": "merge", "elements": [7]}, ""),
        ("n0", "n2", 151, 0, {"type": "merge", "elements": [7]}, "partition"),
        ("n0", "c1", 151, 151, {"type": "add_ok", "in_reply_to": 7}, ""),
        *(("c5", "n1", ms, ms, {"type": "add", "element": one}, "") for ms, one in others),
        *(("n1", "n2", ms + 1, ms + 1, {"type": "merge", "elements": [one]}, "")
          for ms, one in others),
        ("c2", "n2", 400, 400, {"type": "read", "msg_id": 9}, ""),
        ("n2", "c2", 401, 401, {"type": "read_ok", "in_reply_to": 9, "value": [1, 2]}, ""),
    ]  # fmt: skip
    events: list[tuple[Any, ...]] = [
        (1, "invoke", "add", 7, 150), (1, "ok", "add", 7, 151),
        ("nemesis", "info", "stop-partition", Keyword("network-healed"), 300),
        (2, "invoke", "read", None, 400), (2, "ok", "read", [1, 2], 401),
    ]  # fmt: skip
    assert told(tmp_path, "-w g-set", sent, events, "Element 7 is lost.") == [
        "        ... 15 more: add, merge",
        "▶  0.150  c1 → n0  add element=7",
        "   0.151  n0 → n1  merge elements=[7]",
        "          n0 → n2  merge elements=[7]  ✗ partition",
        "▶  0.151  n0 → c1  add_ok",
        "        ... 16 more: add, merge",
        "   0.300           --- the partition ends",
        "   0.400  n2       --- got nothing with 7 from other nodes since 0.150",
        "▶  0.400  c2 → n2  read  → read_ok value=[1,2]",
    ]


def test_a_change_of_the_same_key_stays_near_the_contradiction(tmp_path: Path) -> None:
    """n1 reads key 1 for a cas, and writes it later. c2 and c4 write the key in between.

    All values are small, so each of them is also in many messages about another key. A node's work
    is shown with its request, and a request with its work. A cas that failed matters less.
    """
    sent: list[Message] = []
    for ms in range(0, 100, 2):
        write = {"type": "write", "msg_id": ms, "key": 0, "value": ms % 5}
        sent += [("c9", "n2", ms, ms, write, ""),
                 ("n2", "c9", ms, ms, {"type": "write_ok", "in_reply_to": ms}, "")]  # fmt: skip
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
    events = [(1, "invoke", "cas", [1, [2, 3]], 41), (1, "ok", "cas", [1, [2, 3]], 59),
              (3, "invoke", "read", [1, None], 97), (3, "ok", "read", [1, 3], 97)]  # fmt: skip
    assert told(tmp_path, "-w lin-kv", sent, events, "c3 read 3, but key 1 held 2") == [
        "        ... 20 more: write, write_ok",
        "   0.038  c9 → n2      write key=0 value=3  → write_ok",
        "   0.040  c9 → n2      write key=0 value=0  → write_ok",
        "▶  0.041  c1 → n1      cas key=1 from=2 to=3",
        "          n1 → lin-kv  read key=1  → read_ok value=2",
        "   0.042  c9 → n2      write key=0 value=2  → write_ok",
        "        ... 2 more: write",
        "   0.047  c2 → n2      write key=1 value=4  → write_ok",
        "        ... 2 more: write",
        "   0.051  c4 → n4      reset",
        "          n4 → lin-kv  write key=1 value=2",
        "   0.052  c9 → n2      write key=0 value=2  → write_ok",
        "   0.053  n4 → n0      unlock",
        "          n4 → c4      reset_ok",
        "   0.054  c9 → n2      write key=0 value=4  → write_ok",
        "   0.055  n1 → lin-kv  write key=1 value=3  → write_ok",
        "        ... 2 more: write",
        "▶  0.059  n1 → c1      cas_ok",
        "        ... 2 more: write",
        "   0.063  n1 → n0      hint",
        "        ... 16 more: write, idle, cas",
        "   0.092  c9 → n2      write key=0 value=2  → write_ok",
        "   0.094  c9 → n2      write key=0 value=4  → write_ok",
        "   0.096  c9 → n2      write key=0 value=1  → write_ok",
        "   0.097  n3           --- got nothing from other nodes since 0.041",
        "▶  0.097  c3 → n3      read key=1  → read_ok value=3",
    ]


def test_a_copy_that_comes_after_the_answer_is_told(tmp_path: Path) -> None:
    """Equal reads share a line, and long lists have only the values in question."""
    many = [[number, number + 30] for number in range(40)]
    sent: list[Message] = [
        ("c1", "n1", 10, 10, {"type": "add", "msg_id": 1, "element": 77}, ""),
        ("n1", "n2", 10, 25, {"type": "copy", "all": [*many, [40, 77], *many]}, ""),
        ("n1", "c1", 11, 11, {"type": "add_ok", "in_reply_to": 1}, ""),
        *((f"c{4 + ms % 2}", f"n{3 + ms % 2}", ms, ms, {"type": "read", "msg_id": ms}, "")
          for ms in range(12, 20)),
        *((f"n{3 + ms % 2}", f"c{4 + ms % 2}", ms, ms,
           {"type": "read_ok", "in_reply_to": ms, "value": []}, "") for ms in range(12, 20)),
        ("c2", "n2", 20, 21, {"type": "read", "msg_id": 1}, ""),
        ("n2", "c2", 21, 30, {"type": "read_ok", "in_reply_to": 1, "value": []}, ""),
    ]  # fmt: skip
    events: list[tuple[Any, ...]] = [
        (1, "invoke", "add", 77, 10), (1, "ok", "add", 77, 11),
        (2, "invoke", "read", None, 20), (2, "ok", "read", [], 30),
    ]  # fmt: skip
    assert told(tmp_path, "-w g-set", sent, events, "Element 77 is lost.") == [
        "▶  0.010  c1 → n1  add element=77",
        "          n1 → n2  copy all=[…,[40,77],…]  (arrives at 0.025, after n2 answered c2)",
        "▶  0.011  n1 → c1  add_ok",
        "   0.012  c4 → n3  read  → read_ok value=[]  (and 7 more until 0.019, at n3 n4)",
        "   0.020  n2       --- got nothing from other nodes since 0.010",
        "▶  0.020  c2 → n2  read  → read_ok value=[]",
    ]


def test_a_request_that_the_network_delivers_twice_is_told(tmp_path: Path) -> None:
    write = {"type": "write", "key": 0, "value": 3}
    sent = journal(("n1", "n0", 10, 11, write, ""), ("n1", "n0", 12, 13, {"type": "beat"}, ""))
    for message in sent:
        message.received.append(50 * MILLISECOND)
    history = [Op(1, "invoke", "write", [0, 3], 0, 0)]
    run = Record(parsed("broadcast", "-w lin-kv"), tmp_path, history, Journal(sent))
    assert abridged(listing(run))[2:] == [
        "   0.050  n0       --- got this a second time from n1: write key=0 value=3"
    ]


def test_a_long_list_of_objects_is_counted() -> None:
    entries = [{"term": 1, "request": {"type": "write", "key": key}} for key in range(9)]
    (sent,) = journal(("n0", "n1", 1, 2, {"type": "append", "entries": entries, "term": 1}, ""))
    assert body(sent, 120, {"1"}) == "append entries=[9 objects] term=1"


def test_the_lightest_lines_are_left_out() -> None:
    weights = {3: math.inf, 4: 0.2, 6: 0.3, 20: 0.01, 30: math.inf}
    lines = [Line(number * MILLISECOND, number, ("n0",), f"beat {number}", weights.get(number, 0))
             for number in range(40)]  # fmt: skip
    assert abridged(lines) == [
        "        ... 3 more: beat", "▶  0.003  n0  beat 3", "   0.004  n0  beat 4",
        "   0.005  n0  beat 5", "   0.006  n0  beat 6", "        ... 23 more: beat",
        "▶  0.030  n0  beat 30", "        ... 9 more: beat",
    ]  # fmt: skip
    assert len(abridged(lines[:30])) == 30


@pytest.mark.parametrize("name", RIGHT)
def test_a_right_node_fails_in_no_small_run(name: str, tmp_path: Path) -> None:
    opts, rng = parsed(name, RIGHT[name]), Random(name)
    for number in range(40):
        tiny = draw(opts, rng)
        assert not small.attempt(tiny, tmp_path / str(number)), options.words(tiny)


def wrong(folder: Path) -> Path:
    """Writes a node that gives each id twice."""
    return runnable(folder / "twice", f"""#!{sys.executable}
import sys
sys.path.append({str(ROOT)!r})
from node import Node
node, given = Node(), []

@node.on("generate")
def generate(msg):
    given.append(msg)
    node.reply(msg, {{"type": "generate_ok", "id": [node.node_id, (len(given) + 1) // 2]}})

node.main()
""")


def processes(program: Path) -> list[str]:
    """Returns the command lines that run a program."""
    lines = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # it has ended meanwhile
            lines.append(path.read_text(errors="replace"))
    return [line for line in lines if str(program) in line]


def started(node: Path, words: str) -> subprocess.Popen[str]:
    """Starts a test of this node in its folder, with its output in a pipe."""
    argv = [sys.executable, str(ROOT / "maelstrom"), "test", *words.split(), "--bin", str(node)]
    return subprocess.Popen(
        argv, cwd=node.parent, env={**ENVIRONMENT, "MAELSTROM_REPORT": "yes"}, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip


def until(begun: subprocess.Popen[str], text: str) -> str:
    """Returns what a command prints until a line has this text."""
    assert begun.stdout
    lines = list[str]()
    for line in begun.stdout:
        lines.append(line)
        if text in line:
            break
    return "".join(lines)


def test_the_fault_of_real_nodes_is_seen_while_the_test_runs(tmp_path: Path) -> None:
    node = wrong(tmp_path)
    begun = started(node, "-w unique-ids --node-count 3 --time-limit 1000 --rate 50")
    out = until(begun, "The test goes on.")
    assert "generate_ok" in out and "A small test fails" in out, out
    until(begun, "of 1000 s")
    begun.send_signal(signal.SIGINT)
    rest = until(begun, "no line has this")
    assert begun.wait() and "A small test failed, as shown above." in rest
    assert "generate_ok" not in rest
    folder = tmp_path / "store" / "latest"
    assert (folder / "small" / "node-logs" / "n0.log").exists()
    assert "A small run that also fails" in (folder / "report.html").read_text()
    assert not processes(node)
    assert {path.name for path in folder.iterdir() if path.is_dir()} == {"node-logs", "small"}


def test_ctrl_c_ends_the_search_beside_a_test(tmp_path: Path) -> None:
    node = ROOT / "tests" / "nodes" / "broadcast.py"
    link = runnable(tmp_path / "node", f"#!/bin/sh\nexec {sys.executable} {node} {tmp_path}\n")
    begun = started(link, "-w broadcast --node-count 3 --time-limit 1000 --rate 10")
    until(begun, "5 of 1000 s")
    begun.send_signal(signal.SIGINT)
    assert "cut short by SIGINT" in until(begun, "no line has this") and begun.wait() == 2
    assert not processes(tmp_path)
    assert {path.name for path in (tmp_path / "store/latest/").iterdir() if path.is_dir()} == {
        "node-logs"
    }


def test_there_are_no_small_tests_if_their_nodes_would_share_a_file(tmp_path: Path) -> None:
    data = tmp_path / "data"
    program = f"file = open({str(data)!r}, 'w'); print(flush=True); input()"
    nodes = list[subprocess.Popen[bytes]]()
    for name in ("1", "2"):
        (tmp_path / "tests" / name).mkdir(parents=True)
        nodes.append(subprocess.Popen(
            [sys.executable, "-c", program], cwd=tmp_path / "tests" / name,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        ))  # fmt: skip
        assert nodes[-1].stdout and nodes[-1].stdout.readline()
        assert Usage(tmp_path / "tests").shared() == (str(data) if name == "2" else "")
    for node in nodes:
        node.communicate(b"\n")
    opts = parsed("broadcast", "-w broadcast", "--log", "/var/log/node")
    assert in_arguments(opts) == "/var/log/node"
    assert not in_arguments(parsed("broadcast", "-w broadcast", "--log", "{run}/node"))


def test_small_tests_run_where_the_system_does_not_tell_what_they_share(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared, "PROC", str(tmp_path / "no proc"))  # as on macOS
    assert Usage(tmp_path).shared() == ""


def test_a_node_that_a_small_test_lacks_is_no_fault(tmp_path: Path) -> None:
    """A program may have a topology of its own, for the nodes of the given test."""
    program = "node.on_init(lambda: node.send('n3', {'type': 'hello'}))"
    for word, is_fault in ("", True), ("--small", False):
        run = simulate(tmp_path, program, f"-w echo --time-limit 1 {word}")
        assert run.facts.broken and bool(small.failure(run)) == is_fault


def test_it_is_told_at_once_if_no_operation_is_ok(tmp_path: Path) -> None:
    node = wrong(tmp_path)
    node.write_text(node.read_text().replace("generate_ok", "generated"))
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 50")
    out = until(begun, "No generate operation has been ok yet: ")
    assert 'its type must be "generate_ok", not "generated"' in out
    begun.send_signal(signal.SIGINT)
    assert begun.communicate() and begun.returncode


def test_it_is_told_if_the_operations_of_a_kind_get_no_reply(tmp_path: Path) -> None:
    program = "node.on('add', lambda msg: None)\n"
    program += "node.on('read', lambda msg: node.reply(msg, {'type': 'read_ok', 'value': 0}))"
    run = simulate(tmp_path, program, "-w g-counter --time-limit 30")
    assert "No add operation was ok" in reasons.none_yet(run)
    assert 'The reply that is wanted: {"type": "add_ok", ' in reasons.none_yet(run)


def test_a_crash_is_told_before_the_search(tmp_path: Path) -> None:
    """The node ends with a request that no small test has."""
    node = wrong(tmp_path)
    end = "given.append(msg)\n    if len(given) == 300:\n        import os; os._exit(3)"
    node.write_text(node.read_text().replace("given.append(msg)", end))
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 500")
    assert "n0 ended by itself" in until(begun, "Looking for a small test")
    begun.send_signal(signal.SIGINT)
    assert begun.communicate() and begun.returncode == 255


def test_ctrl_c_ends_only_the_search(tmp_path: Path) -> None:
    node = wrong(tmp_path)
    node.write_text(node.read_text().replace("(len(given) + 1) // 2", "len(given)"))
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 1 --rate 20 --search 1000")
    until(begun, "Looking for a small test")
    begun.send_signal(signal.SIGINT)
    assert "Everything looks good!" in until(begun, "no line has this")
    assert begun.wait() == 0 and not processes(node)


def test_a_command_means_its_options() -> None:
    opts, rng = parsed("broadcast", RIGHT["broadcast"]), Random(1)
    for _ in range(50):
        tiny = draw(opts, rng)
        again = options.parse(options.words(tiny))
        assert replace(again, command=(), notes=()) == replace(tiny, command=())
