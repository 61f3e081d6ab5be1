"""README's commands run as they are written, but for two seconds."""

from __future__ import annotations

import inspect
import re
import shlex
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from terminal import ENVIRONMENT, ROOT, maelstrom, runnable
from world import World

from raft import Map

FRONT_PAGE = (ROOT / "README.md").read_text()
README = (ROOT / "tests" / "workbench" / "README.md").read_text()
NODES = (ROOT / "tests" / "nodes" / "README.md").read_text()
COMMAND = r"^    \./maelstrom (test|check) (.*)$"
FILE = r"[Ss]ave (?:this|it) as `([^`]+)`.*\n\n```\w+\n([^`]*)```"
LINE = r"^\| [^|]* \| `((?:node|raise|body|print)\b[^`]*)` \|"  # of the table of what a node does
AT_ONCE = 8  # commands; most of their time is spent waiting
INVALID = ("--unreplicated", "no-retry")  # words of the commands that find a fault


def run(folder: Path, command: str) -> tuple[int, str]:
    """Runs a command, `test ...` or `check ...`. Returns its exit status and its output."""
    words, dashes, more = command.partition(" -- ")
    if words.startswith("test") and "--help" not in words and "no-retry" not in more:
        words += " --time-limit 2"  # of two equal options the last counts
    if "no-retry" in more or "--node-count 25" in words:  # so many starts would delay the others
        words += " --simulate --seed 1"
    if "lin-kv" in words and words.startswith("test"):
        words += " --rate 100"  # else perhaps no cas is ok in this time
        if "--nemesis" in words:  # nor during a fault
            words += " --time-limit 20 --simulate --seed 1"
    argv = [sys.executable, "maelstrom", *shlex.split(words + dashes + more)]
    done = subprocess.run(
        argv, cwd=folder, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        text=True,
    )  # fmt: skip
    return done.returncode, done.stdout


def test_each_command_does_what_readme_says(tmp_path: Path) -> None:
    folder = tmp_path / "clone"
    left_out = shutil.ignore_patterns(".*", "store", "__pycache__")
    shutil.copytree(ROOT, folder, ignore=left_out)
    solution = "#!/usr/bin/env python3\nfrom raft import Server\nServer().node.main()\n"
    for name, text in [("kv.py", solution), *re.findall(FILE, README)]:
        runnable(folder / name, text)
    pages = re.sub(r" \\\n +", " ", FRONT_PAGE + README + NODES)
    commands = [" ".join(match) for match in re.findall(COMMAND, pages, re.MULTILINE)]
    tests = [command for command in commands if "--bin echo/node" not in command]  # that is in Go
    assert len(tests) >= 17
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for command, (status, out) in zip(
            tests, pool.map(lambda command: run(folder, command), tests), strict=True
        ):
            assert status == any(word in command for word in INVALID), f"{command}\n{out[-3000:]}"
    assert run(folder, "check store/latest")[0] != 255


def test_the_front_page_quotes_map_apply() -> None:
    quote = re.findall(r"```python\n([^`]*)```", FRONT_PAGE)[0]
    source = iter(line.strip() for line in inspect.getsource(Map.apply).splitlines())
    assert all(line.strip() in source for line in quote.splitlines())  # in the same order


def test_the_example_in_go_does_what_readme_says(tmp_path: Path) -> None:
    if not shutil.which("go"):
        pytest.skip("there is no go")
    (text,) = re.findall(r"```go\n([^`]*)```", README)
    (build,) = re.findall(r"^    \(cd echo && (.*)\)$", README, re.MULTILINE)
    (tmp_path / "main.go").write_text(text)
    if subprocess.run(build, shell=True, cwd=tmp_path, capture_output=True).returncode:
        pytest.skip("go cannot get the library")
    words = f"test -w echo --bin {tmp_path / 'node'} --node-count 1 --time-limit 0.1"
    status, out, _ = maelstrom(tmp_path, *words.split(), "--operations", '[0 0 :echo "a"]')
    assert status == 0, out


def test_the_example_in_javascript_is_a_node(tmp_path: Path) -> None:
    words = f"test -w echo --bin {ROOT}/tests/nodes/echo.js --node-count 1 --time-limit 0.1"
    status, out, _ = maelstrom(tmp_path, *words.split(), "--operations", '[0 0 :echo "a"]')
    assert status == 0, out


def test_each_line_of_code_does_what_readme_says(tmp_path: Path) -> None:
    """n1 runs all lines and n2 hears them: n1 asks itself where a line asks "n1"."""
    lines = re.findall(LINE, NODES.partition("## The Raft")[0], re.MULTILINE)
    assert len(lines) == 8
    body = "".join(f"    {line}\n" for line in sorted(lines, key=lambda line: "raise" in line))
    (tmp_path / "all.py").write_text(f"""
from node import Node, RPCError
node, heard = Node(), []
@node.on("all", blocking=True)
def all(msg):
{body}
@node.on("read", blocking=True)
def read(msg):
    node.reply(msg, {{"type": "read_ok", "value": 7}})
node.on("gossip", heard.append)
node.on("hello", heard.append)
@node.on("count")
def count(msg):
    node.reply(msg, {{"type": "count_ok", "heard": len(heard)}})
node.main()
""")
    world = World()
    for node_id in ("n1", "n2"):
        world.run(node_id, tmp_path / "all.py")
    world.init()
    asked = world.request("n1", {"type": "all"})
    world.advance(0.9)
    assert world.answer(asked) == {"type": "read_ok", "value": 7}
    assert world.call("n2", {"type": "count"})["heard"] == 2  # a gossip and a hello
