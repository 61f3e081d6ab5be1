"""Tests for `World`, which runs nodes inside the test process."""

from __future__ import annotations

from pathlib import Path

import pytest

from node import Message
from support import ROOT
from tools import world as world_module
from tools.world import World
from workbench.model.protocol import Aborted

NODES = ROOT / "tests" / "nodes"
ECHO = """
from node import Node
node = Node()
node.on("echo", lambda msg: node.reply(msg, {"type": "echo_ok", "by": node.node_id}))
"""


def test_a_program_that_imports_time_gets_a_warning(tmp_path: Path) -> None:
    program = tmp_path / "clock.py"
    program.write_text("import time\nfrom node import Node\nNode().main()\n")
    with pytest.warns(UserWarning, match="use node.now"):
        World().run("n1", program)


def cluster(program: Path | str, *args: str, count: int = 2) -> World:
    world = World()
    for number in range(count):
        world.run(f"n{number}", NODES / program, *args)
    world.init()
    return world


def echo(folder: Path, extra: str) -> World:
    """Runs two echo nodes, with extra source code inserted before main()."""
    (folder / "echo.py").write_text(f"{ECHO}{extra}\nnode.main()")
    return cluster(folder / "echo.py")


def elements(world: World, node_id: str) -> object:
    return world.call(node_id, {"type": "read"})["value"]


def test_a_program_runs_unchanged_with_its_arguments_and_timers() -> None:
    world, isolated = cluster("g_set.py"), cluster("g_set.py", "no-merge")
    for variant in (world, isolated):
        variant.call("n0", {"type": "add", "element": 7})
        variant.advance(0.4)
    assert (elements(world, "n0"), elements(world, "n1")) == ([7], [])
    world.until(lambda: elements(world, "n1") == [7])
    assert world.time == 0.5
    isolated.advance(5)
    assert elements(isolated, "n1") == []


def test_raft_py_runs_in_a_world() -> None:
    world = cluster(ROOT / "raft.py", count=3)
    msg_id = world.request("n0", {"type": "write", "key": 1, "value": 2})
    assert world.until(lambda: world.answer(msg_id)) == {"type": "write_ok"}
    msg_id = world.request("n1", {"type": "read", "key": 1})
    assert world.until(lambda: world.answer(msg_id)) == {"type": "read_ok", "value": 2}


def test_a_program_that_never_calls_main_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "echo.py").write_text(ECHO)
    with pytest.raises(ValueError, match=r"echo\.py must create a node\.Node and"):
        World().run("n0", tmp_path / "echo.py")


def test_a_programs_own_modules_are_not_shared_between_nodes(tmp_path: Path) -> None:
    (tmp_path / "shared.py").write_text("ids = []")
    reply = "node.reply(msg, {'type': 'ids', 'ids': shared.ids})"
    add = "node.on_init(lambda: shared.ids.append(node.node_id))"
    world = echo(tmp_path, f"import shared\n{add}\nnode.on('ids', lambda msg: {reply})")
    assert world.call("n1", {"type": "ids"})["ids"] == ["n1"]


def test_a_restarted_program_loses_its_state() -> None:
    world = cluster("g_set.py")
    world.call("n0", {"type": "add", "element": 7})
    world.run("n0", NODES / "g_set.py")
    world.init("n0")
    assert elements(world, "n0") == []


def test_the_clock_advances_while_a_blocking_handler_waits(tmp_path: Path) -> None:
    ask = "node.reply(msg, node.sync_rpc('n1', {'type': 'echo'}))"
    world = echo(tmp_path, f"node.on('ask', lambda msg: {ask}, blocking=True)")
    msg_id = world.request("n0", {"type": "ask"})
    assert world.answer(msg_id) is None
    assert world.until(lambda: world.answer(msg_id))["by"] == "n1"
    world.lost = lambda message: True
    msg_id = world.request("n0", {"type": "ask"})
    assert world.until(lambda: world.answer(msg_id))["code"] == 0
    assert world.time == 0.8


def test_a_blocking_handler_that_hangs_fails_the_test(tmp_path: Path) -> None:
    wait = "__import__('queue').SimpleQueue().get()"
    world = echo(tmp_path, f"node.on('ask', lambda msg: {wait}, blocking=True)")
    with pytest.raises(Aborted, match="blocked-handler"):
        world.request("n0", {"type": "ask"})
        world.advance(1)


def test_misuse_gives_a_helpful_error(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"immediately\. Call world\.init\(\) first"):
        cluster("counter.py").call("n0", {"type": "add", "delta": 3})
    with pytest.raises(
        AssertionError, match=r"(?s)n0 failed to initialize: .*on_init\(lambda: 1 / 0"
    ):
        echo(tmp_path, "node.on_init(lambda: 1 / 0)")
    with pytest.raises(AssertionError, match=r"did not hold within 3 s"):
        cluster("g_set.py").until(lambda: False, seconds=3)


FLOOD = "node.on('flood', lambda msg: node.broadcast({'type': 'flood'}))"


@pytest.mark.parametrize(
    ("bug", "turn"),
    [(FLOOD, r'n\d was handling .*"type": ?"flood"'), ("node.every(0, list)", "its timers")],
)
def test_a_livelock_fails_the_test_instead_of_hanging(
    bug: str, turn: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world_module, "MAX_TURNS", 100)
    # A healthy cluster may exceed the limit in total, since the count resets as the clock advances.
    cluster("g_set.py").advance(60)
    world = echo(tmp_path, bug)
    world.request("n0", {"type": "flood"})
    with pytest.raises(AssertionError, match=f"100 turns without the clock advancing.*{turn}"):
        world.advance(1)


def test_messages_can_be_lost_delayed_and_reordered() -> None:
    world, received = World(), list[int]()
    n0 = world.add("n0", lambda node: node)
    world.add("n1", lambda node: node.on("number", lambda msg: received.append(msg["body"]["is"])))
    world.init()
    world.lost = lambda message: message["body"]["is"] == 3
    for number in (1, 2, 3):
        n0.send("n1", {"type": "number", "is": number})
    world.advance(5, delivering=False)
    assert (world.time, received) == (5, [])
    world.mail.reverse()
    world.deliver()
    assert received == [2, 1]


def test_services_behave_as_they_do_in_the_workbench() -> None:
    world, replies = World(), list[Message]()
    node = world.add("n0", lambda node: node)
    world.init()
    node.send("lin-kv", {"type": "write", "key": 1, "value": 2})  # no msg_id, so no reply
    node.rpc("lin-kv", {"type": "increment", "key": 1}, replies.append)  # unknown type: no reply
    node.rpc("lin-kv", {"type": "read", "key": 1}, replies.append)
    world.advance(1)
    assert [reply["body"].get("value") for reply in replies] == [2]
