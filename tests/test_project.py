"""The project as a whole: the READMEs, the Makefile, the launcher, and the import layers."""

from __future__ import annotations

import ast
import hashlib
import inspect
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tarfile
from collections.abc import Container
from concurrent.futures import ThreadPoolExecutor
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from raft import Map
from test_workbench.support.terminal import ENVIRONMENT, ROOT, maelstrom, runnable
from tools.world import World
from workbench.cli.flags import extension_flags

# The READMEs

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
        argv,
        cwd=folder,
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    return done.returncode, done.stdout


def test_each_command_does_what_readme_says(tmp_path: Path) -> None:
    folder = tmp_path / "clone"
    shutil.copytree(ROOT / "tests", folder / "tests", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("maelstrom", "node.py", "raft.py"):
        shutil.copy(ROOT / name, folder)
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


# The Makefile


def make(folder: Path, *words: str) -> str:
    """Runs make in a copy of the project, by links, without a .venv. Returns its stdout."""
    for name in ("Makefile", "maelstrom", "raft.py", "node.py", "tests"):
        if not (folder / name).exists():
            (folder / name).symlink_to(ROOT / name)
    # Without the variables of a make that runs these tests.
    inherited = {name: word for name, word in os.environ.items() if "MAKE" not in name}
    environment = {**inherited, "MAELSTROM": "workbench"}
    command = ["make", *words]
    return subprocess.run(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=True
    ).stdout


def test_make_lists_its_targets(tmp_path: Path) -> None:
    targets = [line.split()[1] for line in make(tmp_path).splitlines()]
    expected = "help run test check expected why soak bench maelstrom clean"
    assert targets == expected.split()


def test_a_run_needs_no_packages(tmp_path: Path) -> None:
    out = make(tmp_path, "run", "ARGS=--simulate")
    assert out.startswith("./maelstrom test -w lin-kv") and "Everything looks good!" in out
    assert not (tmp_path / ".venv").exists()


def test_a_soak_needs_no_packages(tmp_path: Path) -> None:
    assert "No seed failed." in make(tmp_path, "soak", "SEEDS=1", "ARGS=--workers 1 --first 7")
    assert not (tmp_path / ".venv").exists()


@pytest.mark.skipif(not shutil.which("curl"), reason="there is no curl")
def test_make_maelstrom_unpacks_the_release_if_its_checksum_is_right(tmp_path: Path) -> None:
    release, program = tmp_path / "release", tmp_path / "maelstrom.sh"
    program.touch()
    with tarfile.open(release, "w:bz2") as archive:
        archive.add(program, "maelstrom/maelstrom")
    words = ["maelstrom", f"RELEASE={release.as_uri()}"]
    with pytest.raises(subprocess.CalledProcessError):
        make(tmp_path, *words)
    installed = tmp_path / ".maelstrom" / "maelstrom" / "maelstrom"
    assert not installed.exists()
    make(tmp_path, *words, f"SHA256={hashlib.sha256(release.read_bytes()).hexdigest()}")
    assert installed.exists()


# The launcher

REAL = '#!/bin/sh\necho {} "$@"\nexit 2\n'  # a stand-in, which prints its name and arguments


class Clone:
    """A clone of this project. Nothing but its folder `bin` is on the PATH."""

    def __init__(self, folder: Path) -> None:
        self.bin, self.home = folder / "bin", folder / "clone"
        self.installed = self.home / ".maelstrom" / "maelstrom" / "maelstrom"
        (self.home / "tests").mkdir(parents=True)
        self.bin.mkdir()
        shutil.copy(ROOT / "maelstrom", self.home)
        shutil.copytree(ROOT / "tests" / "workbench", self.home / "tests" / "workbench")
        shutil.copy(ROOT / "node.py", self.home)

    def put(self, path: Path, name: str) -> Path:
        """Puts a real Maelstrom there."""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(REAL.format(name))
        path.chmod(0o755)
        return path

    def run(self, *words: str, **environment: str) -> tuple[int, str, str]:
        """Runs the launcher. Returns its exit status, stdout and stderr."""
        return self.python(self.home / "maelstrom", *words, **environment)

    def python(self, *words: str | Path, **environment: str) -> tuple[int, str, str]:
        done = subprocess.run(
            [sys.executable, *words],
            env={"PATH": str(self.bin)} | environment,
            capture_output=True,
            text=True,
        )
        return done.returncode, done.stdout, done.stderr


@pytest.fixture
def clone(tmp_path: Path) -> Clone:
    return Clone(tmp_path)


def test_a_clone_of_git_for_windows_has_the_line_ends_of_linux(tmp_path: Path) -> None:
    for name in (".gitattributes", "maelstrom"):
        shutil.copy(ROOT / name, tmp_path)
    git = ["git", "-c", "core.autocrlf=true", "-C", str(tmp_path)]
    subprocess.run([*git, "init", "--quiet"], check=True)
    subprocess.run([*git, "add", "."], check=True)
    (tmp_path / "maelstrom").unlink()
    subprocess.run([*git, "checkout", "--quiet", "."], check=True)
    assert b"\r" not in (tmp_path / "maelstrom").read_bytes()


def test_the_first_real_maelstrom_runs_with_all_words(clone: Clone) -> None:
    """In this order: $MAELSTROM, the PATH, .maelstrom/. Its exit status is the launcher's."""
    named = clone.put(clone.home / "elsewhere" / "m", "named")
    on_path = clone.put(clone.bin / "maelstrom", "on the PATH")
    clone.put(clone.installed, "installed")
    clone.put(clone.bin / "java", "java")
    words = ["test", "--bin", "my node", "--", "--seed", "*"]
    rest = " ".join(words) + "\n"
    assert clone.run(*words, MAELSTROM=str(named))[:2] == (2, f"named {rest}")
    status, out, stderr = clone.run(*words)
    assert (status, out) == (2, f"on the PATH {rest}")
    assert stderr == (
        f"maelstrom: running the real Maelstrom, {on_path} "
        "(to run the workbench instead: MAELSTROM=workbench)\n"
    )
    on_path.unlink()
    assert clone.run(*words)[:2] == (2, f"installed {rest}")


def test_the_workbench_runs_where_the_real_one_cannot(clone: Clone) -> None:
    def why(*words: str, **environment: str) -> str:
        status, out, stderr = clone.run("test", *words, "--help", **environment)
        assert (status, out[:26]) == (0, "usage: maelstrom test -w W")
        return stderr.removeprefix("maelstrom: running the workbench because ")

    assert why() == ""  # there is no choice
    clone.put(clone.installed, "installed")
    assert why() == f"{clone.installed} needs java, which is not on the PATH\n"
    real = clone.put(clone.bin / "maelstrom", "real")
    assert why(MAELSTROM="workbench") == "of $MAELSTROM\n"
    for option in ("--seed=1", "-v", "--simulate", "--nemesis partition,kill"):
        expected = f"the real one has no {option} (to run it anyway: MAELSTROM={real})\n"
        assert why(*option.split()) == expected


def test_the_real_maelstrom_gets_the_concurrency_that_lin_kv_needs(clone: Clone) -> None:
    clone.put(clone.bin / "maelstrom", "real")
    assert clone.run("test", "-w", "lin-kv")[1] == "real test --concurrency 2n -w lin-kv\n"
    words = "test -w lin-kv --concurrency 4n --nemesis partition"
    assert clone.run(*words.split())[1] == f"real {words}\n"


def test_check_always_belongs_to_the_workbench(clone: Clone) -> None:
    real = clone.put(clone.bin / "maelstrom", "real")
    status, out, stderr = clone.run("check", "nowhere", MAELSTROM=str(real))
    assert (status, stderr) == (2, "") and out.startswith("nowhere\tunknown\t")


def test_the_options_of_the_workbench_alone_are_those_marked_in_its_help() -> None:
    assert {"--seed", "--simulate", "--strict", "-v", "--verbose"} <= extension_flags()
    assert extension_flags().isdisjoint(["--rate", "--nemesis", "--log-stderr", "-w", "-h"])


def test_a_launcher_is_no_real_maelstrom(clone: Clone) -> None:
    """Neither on the PATH nor in $MAELSTROM, where many scripts keep the path of theirs."""
    (clone.bin / "maelstrom").symlink_to(clone.home / "maelstrom")
    for name in ("", "maelstrom", str(clone.home / "maelstrom"), str(clone.home)):
        assert "running" not in clone.run("test", MAELSTROM=name)[2]


def test_the_folder_of_the_real_maelstrom_is_enough(clone: Clone) -> None:
    real = clone.put(clone.home / "elsewhere" / "maelstrom", "real")
    assert clone.run("test", MAELSTROM=str(real.parent))[:2] == (2, "real test\n")


def test_a_maelstrom_that_cannot_run_is_named(clone: Clone) -> None:
    status, _, stderr = clone.run("test", MAELSTROM="/nowhere")
    assert (status, stderr.splitlines()[1]) == (
        255,
        "maelstrom: cannot run /nowhere: No such file or directory",
    )


def test_usage(clone: Clone) -> None:
    assert clone.run("-h")[1].startswith("usage: ./maelstrom COMMAND ARGS\n")
    wrong = "maelstrom: there is no command tset; see ./maelstrom --help\n"
    assert clone.run("tset") == (255, "", wrong)


def test_an_old_python_gets_one_line(clone: Clone) -> None:
    ast.parse((ROOT / "maelstrom").read_text(), feature_version=(3, 6))
    pretend = "import runpy, sys; sys.version_info = (3, 9); runpy.run_path(sys.argv[1], {}, '%s')"
    status, _, stderr = clone.python("-c", pretend % "__main__", clone.home / "maelstrom")
    assert status == 255 and stderr.startswith("maelstrom: Python 3.10 or newer is needed; ")
    assert stderr.count("\n") == 1


@pytest.mark.parametrize("module", ["contextlib", "workbench.cli.main"])
def test_ctrl_c_while_the_workbench_starts_prints_nothing(clone: Clone, module: str) -> None:
    program = f"""
import builtins, runpy, signal, sys
real = builtins.__import__
def importing(name, *words, **more):
    if name == {module!r} and sys._getframe(1).f_code.co_filename.endswith("maelstrom"):
        signal.raise_signal(signal.SIGINT)
    return real(name, *words, **more)
builtins.__import__ = importing
signal.signal(signal.SIGINT, signal.default_int_handler)  # it may be ignored
runpy.run_path({str(clone.home / "maelstrom")!r}, run_name="__main__")
"""
    assert clone.python("-c", program, "check", "nowhere") == (-signal.SIGINT, "", "")


# Imports

LAYERS = [
    "cli",
    "search",
    "report",
    "explain",
    "run",
    "workloads",
    "checkers",
    "store",
    "model",
    "clock",
]


def test_imports_point_down_the_layers() -> None:
    """There are no cycles either, `explain` does not import `run`, and no test imports another."""
    tests = ROOT / "tests"
    paths = {".".join(p.relative_to(tests).with_suffix("").parts): p for p in tests.rglob("*.py")}
    modules = {name.removesuffix(".__init__"): path for name, path in paths.items()}
    imports = {name: imports_of(path, modules) for name, path in modules.items()}
    for name, others in imports.items():
        for other in others:
            assert not modules[other].name.startswith("test_"), f"{name} imports {other}"
            if name.startswith("workbench."):
                assert other.startswith("workbench."), f"{name} imports {other}"
                layers = name.split(".")[1], other.split(".")[1]
                is_downwards = LAYERS.index(layers[0]) <= LAYERS.index(layers[1])
                assert is_downwards and layers != ("explain", "run"), f"{name} imports {other}"
    TopologicalSorter(imports).prepare()  # raises on a cycle


def imports_of(path: Path, modules: Container[str]) -> set[str]:
    """Returns those of these modules that a file imports. Ruff forbids relative imports."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            members = (f"{node.module}.{alias.name}" for alias in node.names)
            names |= {member if member in modules else str(node.module) for member in members}
    return {name for name in names if name in modules}
