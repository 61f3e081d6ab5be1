"""The project as a whole: the READMEs, the Makefile, the launcher, and the import layers."""

from __future__ import annotations

import ast
import hashlib
import inspect
import os
import re
import runpy
import shlex
import shutil
import signal
import subprocess
import sys
import tarfile
import textwrap
import unicodedata
from collections import ChainMap
from collections.abc import Container
from concurrent.futures import ThreadPoolExecutor
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from raft import Map
from support import ROOT
from support.raft_variants import BUGS, TUTORIAL_BUGS, variant
from support.terminal import ENVIRONMENT, maelstrom, runnable
from tools.cluster import RaftCluster
from tools.world import World
from workbench.cli.flags import EXTENSION_FLAGS, parse

# The READMEs

FRONT_PAGE = (ROOT / "README.md").read_text()
MANUAL = (ROOT / "tests" / "workbench" / "README.md").read_text()
NODES = (ROOT / "tests" / "nodes" / "README.md").read_text()
GUIDE = (ROOT / "tests" / "learn" / "README.md").read_text()
COMMAND = r"^    \./maelstrom (test|conformance|check) (.*)$"
FILE = r"[Ss]ave (?:this|it) as `([^`]+)`.*\n\n```\w+\n([^`]*)```"
API_EXAMPLE = r"^\| [^|]* \| `((?:node|raise|body|print)\b[^`]*)` \|"
BUG_FLAGS = ("--unreplicated", "no-retry")  # a command with one of these is expected to fail


def run(folder: Path, command: str) -> tuple[int, str]:
    """Runs a README command, shortened to save time. Returns its exit status and output.

    It is simulated, so that the load of the machine cannot change the verdict.
    """
    args, dashes, node_args = command.partition(" -- ")
    if args.startswith("test"):
        seconds = 10 if "lin-kv" in args or node_args else 2  # a cas must succeed, or a bug show
        seconds *= 3 if "kill" in args else 1
        args += f" --simulate --seed 3 --time-limit {seconds}"
    elif args.startswith("conformance"):
        args += " --simulate --seed 1"
    argv = [sys.executable, "maelstrom", *shlex.split(args + dashes + node_args)]
    done = subprocess.run(
        argv,
        cwd=folder,
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    return done.returncode, done.stdout


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A copy of the project."""
    folder = tmp_path / "clone"
    shutil.copytree(ROOT / "tests", folder / "tests", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("maelstrom", "node.py", "raft.py"):
        shutil.copy(ROOT / name, folder)
    return folder


def test_the_commands_in_the_readmes_work(folder: Path) -> None:
    for name, text in re.findall(FILE, MANUAL):
        runnable(folder / name, text)
    pages = re.sub(r" \\\n +", " ", FRONT_PAGE + MANUAL + NODES)
    commands = [" ".join(match) for match in re.findall(COMMAND, pages, re.MULTILINE)]
    # Skip the command that needs a compiled Go node; test_the_go_example_works covers that node.
    tests = [command for command in commands if "--bin echo/node" not in command]
    assert len(tests) >= 17
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for command, (status, out) in zip(
            tests, pool.map(lambda command: run(folder, command), tests), strict=True
        ):
            assert status == any(flag in command for flag in BUG_FLAGS), f"{command}\n{out[-3000:]}"
    # The commands ran side by side, so any of them may be the latest.
    unreplicated = next(command for command in tests if "--unreplicated" in command)
    for command, status in (tests[0], 0), (unreplicated, 1):
        run(folder, command)
        assert run(folder, "check store/latest")[0] == status


def test_the_commands_in_the_learners_guide_work(folder: Path) -> None:
    """simple_raft.py stands for what the learner writes after chapter 1."""
    first_chapter, later = GUIDE.split("## From Ruby to Python")
    (copy,) = re.findall(r"^    (cp .*)", first_chapter, re.MULTILINE)
    statuses = []
    for setup, part in (copy, first_chapter), (copy.replace("chapter1", "simple_raft"), later):
        subprocess.run(setup, shell=True, cwd=folder, check=True)
        commands = re.findall(COMMAND, part, re.MULTILINE)
        statuses += [run(folder, " ".join(command))[0] for command in commands]
    assert statuses == [0, 1, 0, 2, *[0] * 11]


def test_each_printed_lin_kv_command_is_long_enough_to_pass(tmp_path: Path) -> None:
    """A run is invalid if no cas happens to match, or if a fault lasts for all of it."""
    paths = [*ROOT.glob("*.md"), *ROOT.glob("*.py"), ROOT / "Makefile", ROOT / "maelstrom"]
    paths += [*(ROOT / "tests").rglob("*.md"), *(ROOT / "tests").rglob("*.py")]
    texts = [path.read_text() for path in paths if not path.name.startswith("test_")]
    texts.append(maelstrom(tmp_path, "test", "-w", "lin-kv", "--help")[1])
    lines = re.findall(r"\./maelstrom test ([^`\n]*)", re.sub(r"\\+\n", "", "\n".join(texts)))
    other_workload = re.compile(r"(-w|--workload)[ =](?!lin-kv)")  # lin-kv is the default
    commands = [line for line in lines if "--bin" in line and not other_workload.search(line)]
    assert len(commands) >= 20
    for command in commands:
        options = parse(["--bin", sys.executable, *re.sub(r"--bin \S+", "", command).split()])
        if options.rate:  # without clients, the guide expects an unknown verdict
            assert options.rate * options.time_limit >= 100, command  # as in the chapter
        if options.nemesis:
            assert options.time_limit >= 4 * options.nemesis_interval, command


def test_the_guides_fixes_are_lines_of_simple_raft() -> None:
    """A quotation may leave out comments and docstrings, and any lines where it has "..."."""

    def code_of(text: str) -> str:
        lines = re.sub(r'""".*"""|(^|  )# .*', "", text, flags=re.MULTILINE).splitlines()
        return "\n".join(["", *filter(None, map(str.strip, lines)), ""])

    source = code_of((ROOT / "tests" / "learn" / "simple_raft.py").read_text())
    blocks = re.findall(r"```python\n(?!import|NAMES)(.*?)```", GUIDE, re.DOTALL)
    assert len(blocks) == 11
    for part in (part for block in blocks for part in block.split("...")):
        assert code_of(part) in source, part


@pytest.mark.parametrize("chapter", TUTORIAL_BUGS)
def test_a_follower_of_the_tutorial_gets_the_failures_that_the_guide_lists(
    chapter: int, tmp_path: Path
) -> None:
    """The node has the bugs of this chapter and of the later ones."""
    bugs = [edits for number, edits in TUTORIAL_BUGS.items() if number >= chapter]
    program = variant(tmp_path, dict(ChainMap(*bugs)))
    args = f"conformance --bin {program} --chapter {chapter} --simulate --seed 1"
    out = maelstrom(tmp_path, *args.split())[1]
    failures = re.findall(r"^(?:First failure:| ) ([a-z]+-[a-z-]+)(?:\.|$)", out, re.MULTILINE)

    section = GUIDE.partition(f"## Chapter {chapter}")[2].partition("\n## ")[0]
    listed = re.findall(r"^\*\*`([a-z-]+)`\.\*\*", section, re.MULTILINE)
    assert sorted(failures) == sorted(listed) and "undecided" not in out
    count = ["no", "one", "two", "three", "four", "five"][len(listed)]
    assert f"**Expect** {count} failures" in section


def test_the_guides_code_for_saving_works(tmp_path: Path) -> None:
    (code,) = re.findall(r"```python\nimport json, os\n\nclass Raft:\n([^`]*)```", GUIDE)
    program = variant(tmp_path, {'\n\nif __name__ == "__main__":': f"\n{code}\nif True:"})
    args = f"conformance --bin {program} --chapter 5 --simulate --seed 1"
    assert maelstrom(tmp_path, *args.split())[0] == 0


def test_the_recipe_for_a_new_operation_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Edits only part 1 of a copy of raft.py. It also adds a count, which has no key.

    Both operations get a prefix, because raft.py may have the recipe's edits already.
    """
    recipe = (ROOT / "tests" / "README.md").read_text().partition("## Adding an operation")[2]
    recipe = recipe.replace('"create"', '"recipe_create"')
    case = textwrap.dedent(re.findall(r"```python\n([^`]*)```", recipe)[0]).strip()
    fields, handler = re.findall(r"^[23]\. .* add `([^`]*)`", recipe, re.MULTILINE)
    count = 'case "recipe_count":\n    return self, {"type": "count_ok", "count": len(self.map)}'
    additions = {  # by the line that they precede
        'case "txn":': f"{case}\n{count}\n",
        '"txn": ["txn"]': f'{fields}\n"recipe_count": [],\n',
        'self.node.on("txn"': f"{handler}\n{handler.replace('create', 'count')}\n",
    }
    part_1, *rest = (ROOT / "raft.py").read_text().partition("\n# Part 2")
    for line, code in additions.items():
        (indent,) = re.findall(f"^( *){re.escape(line)}", part_1, re.MULTILINE)
        part_1 = part_1.replace(indent + line, textwrap.indent(code, indent) + indent + line)
    program = tmp_path / "raft.py"
    program.write_text("".join([part_1, *rest]))
    copy = runpy.run_path(str(program))
    for name in "ReplicatedServer", "Startup":
        monkeypatch.setattr(f"tools.cluster.{name}", copy[name])

    cluster, create = RaftCluster(3, tmp_path / "data"), {"type": "recipe_create", "key": 1}
    assert cluster.ask("n1", create | {"value": 2}) == {"type": "create_ok"}
    cluster.start(*cluster.ids)
    cluster.advance(2)
    assert cluster.values() == [2, 2, 2]
    assert cluster.ask("n2", create | {"value": 3})["code"] == 21
    assert cluster.ask("n2", create | {"key": [], "value": 3})["code"] == 12
    assert cluster.ask("n0", {"type": "recipe_count"}) == {"type": "count_ok", "count": 1}


def test_the_links_between_the_pages_work() -> None:
    for page in [ROOT / "README.md", *(ROOT / "tests").rglob("*.md")]:
        for name, anchor in re.findall(r"\]\((?!http)([^#)]*)#?([^)]*)\)", page.read_text()):
            target = page.parent / name if name else page
            assert target.exists(), f"{page}: {name}"
            if anchor and target.suffix == ".md":
                titles = re.findall(r"^#+ (.*)", target.read_text().lower(), re.MULTILINE)
                assert anchor in [re.sub(r"[^\w -]", "", it).replace(" ", "-") for it in titles]


def test_the_front_page_quotes_map_apply() -> None:
    quote = re.findall(r"```python\n([^`]*)```", FRONT_PAGE)[0]
    source = iter(line.strip() for line in inspect.getsource(Map.apply).splitlines())
    # `source` is an iterator, so the quoted lines must appear in it in the same order.
    assert all(line.strip() in source for line in quote.splitlines())


def test_the_front_pages_node_by_hand_can_be_edited_and_run_again(folder: Path) -> None:
    ((script, last_line),) = re.findall(r"```sh\n([^`]*)```\n\nThe last line is `(.*)`", FRONT_PAGE)
    environment = os.environ | {"TMPDIR": str(folder.parent)}
    for value in "7", "9", "7":
        argv, expected = ["sh", "-ec", script.replace("7", value)], last_line.replace("7", value)
        out = subprocess.check_output(argv, cwd=folder, env=environment, text=True)
        assert '"txn_ok"' in out and out.splitlines()[-1] == expected
        assert f"{expected}\nRestored n1 " in out


def test_the_front_pages_conformance_failure_is_real(tmp_path: Path) -> None:
    program = variant(tmp_path, BUGS["one-vote-in-a-term"])
    out = maelstrom(tmp_path, "conformance", "--bin", str(program), "--simulate", "--seed", "1")[1]
    (example,) = re.findall(r"A failure looks like this:\n\n((?:    .*\n|\n)+)", FRONT_PAGE)
    assert textwrap.dedent(example) in out


@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_the_go_example_works(tmp_path: Path) -> None:
    (text,) = re.findall(r"```go\n([^`]*)```", MANUAL)
    (build,) = re.findall(r"^    \(cd echo && (.*)\)$", MANUAL, re.MULTILINE)
    (tmp_path / "main.go").write_text(text)
    if subprocess.run(build, shell=True, cwd=tmp_path, capture_output=True).returncode:
        pytest.skip("cannot download Maelstrom's Go library")
    args = f"test -w echo --bin {tmp_path / 'node'} --node-count 1 --time-limit 0.1 --seed 1"
    status, out, _ = maelstrom(tmp_path, *args.split(), "--operations", '[0 0 :echo "a"]')
    assert status == 0, out


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
def test_the_javascript_example_works(tmp_path: Path) -> None:
    args = f"test -w echo --bin {ROOT}/tests/nodes/echo.js --node-count 1 --time-limit 0.1 --seed 1"
    status, out, _ = maelstrom(tmp_path, *args.split(), "--operations", '[0 0 :echo "a"]')
    assert status == 0, out


def test_the_examples_in_the_api_reference_work(tmp_path: Path) -> None:
    """n1 runs all the examples, so it receives the messages addressed to "n1" itself.

    n2 only counts the broadcasts that reach it.
    """
    lines = re.findall(API_EXAMPLE, NODES, re.MULTILINE)
    assert len(lines) == 8
    body = "".join(f"    {line}\n" for line in sorted(lines, key=lambda line: "raise" in line))
    (tmp_path / "all.py").write_text(f"""
from node import Node, RPCError
node, received = Node(), []
@node.on("all", blocking=True)
def all(msg):
{body}
@node.on("read", blocking=True)
def read(msg):
    node.reply(msg, {{"type": "read_ok", "value": 7}})
node.on("gossip", received.append)
node.on("hello", received.append)
@node.on("count")
def count(msg):
    node.reply(msg, {{"type": "count_ok", "received": len(received)}})
node.main()
""")
    world = World()
    for node_id in ("n1", "n2"):
        world.run(node_id, tmp_path / "all.py")
    world.init()
    msg_id = world.request("n1", {"type": "all"})
    world.advance(0.9)
    assert world.answer(msg_id) == {"type": "read_ok", "value": 7}
    assert world.call("n2", {"type": "count"})["received"] == 2  # a gossip and a hello


# The Makefile


def make(folder: Path, *args: str) -> str:
    """Runs make in a symlinked copy of the project that has no .venv. Returns its stdout."""
    for name in ("Makefile", "maelstrom", "raft.py", "node.py", "tests"):
        if not (folder / name).exists():
            (folder / name).symlink_to(ROOT / name)
    # Drop MAKEFLAGS and the like, in case the tests themselves run under make.
    inherited = {name: value for name, value in os.environ.items() if "MAKE" not in name}
    environment = {**inherited, "MAELSTROM": "workbench"}
    command = ["make", *args]
    return subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=True
    ).stdout


def test_make_lists_its_targets(tmp_path: Path) -> None:
    targets = [line.split()[1] for line in make(tmp_path).splitlines()]
    expected = "help run test test-tools check expected why model soak bench maelstrom real clean"
    assert targets == expected.split()


def test_each_test_belongs_to_one_of_the_two_targets(pytestconfig: pytest.Config) -> None:
    others = re.findall(r"^TOOL_TESTS = (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[0]
    targets = [ROOT / name for name in [*pytestconfig.getini("testpaths"), *others.split()]]
    for path in (ROOT / "tests").rglob("test_*.py"):
        assert sum(path.is_relative_to(target) for target in targets) == 1, path


def test_make_test_installs_nothing_if_python_has_pytest(tmp_path: Path) -> None:
    assert "--version" in make(tmp_path, "test", f"PYTHON={sys.executable}", "ARGS=--version")
    assert not (tmp_path / ".venv").exists()


@pytest.mark.parametrize(
    ("script", "error", "line_count"),
    [
        ("exit 1", "Python 3.10 or newer is required", 1),
        # Debian's venv creates the folder before it fails. The second line is make's own.
        ('case "$2" in venv) mkdir .venv; exit 1;; *pytest*) exit 1;; esac', "python3-venv", 2),
    ],
)
def test_make_test_explains_an_unusable_python_and_leaves_no_venv(
    script: str, error: str, line_count: int, tmp_path: Path
) -> None:
    python = runnable(tmp_path / "fake", f"#!/bin/sh\n{script}\n")
    with pytest.raises(subprocess.CalledProcessError) as caught:
        make(tmp_path, "test", f"PYTHON={python}")
    assert error in caught.value.stderr and caught.value.stderr.count("\n") == line_count
    assert not (tmp_path / ".venv").exists()


def test_make_run_needs_no_packages(tmp_path: Path) -> None:
    out = make(tmp_path, "run", "ARGS=--simulate --seed 1")
    assert out.startswith("./maelstrom test -w lin-kv") and "Everything looks good!" in out
    assert not (tmp_path / ".venv").exists()


def test_make_soak_needs_no_packages(tmp_path: Path) -> None:
    assert "No seed failed." in make(tmp_path, "soak", "SEEDS=1", "ARGS=--workers 1 --first 7")
    assert not (tmp_path / ".venv").exists()


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_make_maelstrom_unpacks_the_release_only_if_the_checksum_matches(tmp_path: Path) -> None:
    release, program = tmp_path / "release", tmp_path / "maelstrom.sh"
    program.touch()
    with tarfile.open(release, "w:bz2") as archive:
        archive.add(program, "maelstrom/maelstrom")
    args = ["maelstrom", f"RELEASE={release.as_uri()}"]
    with pytest.raises(subprocess.CalledProcessError):
        make(tmp_path, *args)
    installed = tmp_path / ".maelstrom" / "maelstrom" / "maelstrom"
    assert not installed.exists()
    make(tmp_path, *args, f"SHA256={hashlib.sha256(release.read_bytes()).hexdigest()}")
    assert installed.exists()


def test_make_real_does_not_fall_back_to_the_workbench(tmp_path: Path) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        make(tmp_path, "real")
    assert not (tmp_path / "store").exists()


@pytest.mark.parametrize("detects_anomaly", [True, False])
def test_make_real_expects_only_the_unreplicated_run_to_fail(
    detects_anomaly: bool, tmp_path: Path
) -> None:
    invalid = 'case "$*" in *--unreplicated*) echo ":linearizable {:valid? false"; exit 1;; esac\n'
    fake = tmp_path / "fake" / "maelstrom"
    fake.parent.mkdir()
    invalid += 'case "$*" in *kill*) exit 255;; esac\n'  # Maelstrom 0.2.4 has no such fault
    fake.write_text(f"#!/bin/sh\n{invalid * detects_anomaly}echo 'Everything looks good!'\n")
    fake.chmod(0o755)
    if detects_anomaly:
        assert make(tmp_path, "real", f"MAELSTROM={fake}").count("\nok ") == 7
    else:
        with pytest.raises(subprocess.CalledProcessError):
            make(tmp_path, "real", f"MAELSTROM={fake}")


# The launcher

FAKE_PROGRAM = '#!/bin/sh\necho {} "$@"\nexit 2\n'  # prints its name and arguments


class Clone:
    """A clone of this project. Commands run with only `bin` on the PATH."""

    def __init__(self, folder: Path) -> None:
        self.bin, self.home = folder / "bin", folder / "clone"
        self.installed = self.home / ".maelstrom" / "maelstrom" / "maelstrom"
        (self.home / "tests").mkdir(parents=True)
        self.bin.mkdir()
        shutil.copy(ROOT / "maelstrom", self.home)
        shutil.copytree(ROOT / "tests" / "workbench", self.home / "tests" / "workbench")
        shutil.copy(ROOT / "node.py", self.home)

    def put(self, path: Path, name: str) -> Path:
        """Installs a fake program at this path, such as `maelstrom` or `java`."""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(FAKE_PROGRAM.format(name))
        path.chmod(0o755)
        return path

    def run(self, *args: str, **environment: str) -> tuple[int, str, str]:
        """Runs the launcher. Returns its exit status, stdout and stderr."""
        return self.python(self.home / "maelstrom", *args, **environment)

    def python(self, *args: str | Path, **environment: str) -> tuple[int, str, str]:
        done = subprocess.run(
            [sys.executable, *args],
            env={"PATH": str(self.bin)} | environment,
            capture_output=True,
            text=True,
        )
        return done.returncode, done.stdout, done.stderr


@pytest.fixture
def clone(tmp_path: Path) -> Clone:
    return Clone(tmp_path)


def test_a_checkout_with_autocrlf_keeps_unix_line_endings(tmp_path: Path) -> None:
    for name in (".gitattributes", "maelstrom"):
        shutil.copy(ROOT / name, tmp_path)
    git = ["git", "-c", "core.autocrlf=true", "-C", str(tmp_path)]
    subprocess.run([*git, "init", "--quiet"], check=True)
    subprocess.run([*git, "add", "."], check=True)
    (tmp_path / "maelstrom").unlink()
    subprocess.run([*git, "checkout", "--quiet", "."], check=True)
    assert b"\r" not in (tmp_path / "maelstrom").read_bytes()


def test_the_first_real_maelstrom_found_gets_all_arguments(clone: Clone) -> None:
    """The launcher tries $MAELSTROM, the PATH, then .maelstrom/, and passes on the exit status."""
    named = clone.put(clone.home / "elsewhere" / "m", "named")
    on_path = clone.put(clone.bin / "maelstrom", "on the PATH")
    clone.put(clone.installed, "installed")
    clone.put(clone.bin / "java", "java")
    args = ["test", "--bin", "my node", "--", "--seed", "*"]
    rest = " ".join(args) + "\n"
    assert clone.run(*args, MAELSTROM=str(named))[:2] == (2, f"named {rest}")
    status, out, stderr = clone.run(*args)
    assert (status, out) == (2, f"on the PATH {rest}")
    assert stderr == (
        f"maelstrom: running the real Maelstrom, {on_path} "
        "(to run the workbench instead: MAELSTROM=workbench)\n"
    )
    on_path.unlink()
    assert clone.run(*args)[:2] == (2, f"installed {rest}")


def test_the_launcher_falls_back_to_the_workbench_and_prints_why(clone: Clone) -> None:
    def reason(*args: str, **environment: str) -> str:
        status, out, stderr = clone.run("test", *args, "--help", **environment)
        assert (status, out[:26]) == (0, "usage: maelstrom test -w W")
        return stderr.removeprefix("maelstrom: running the workbench because ")

    assert reason() == ""  # the real Maelstrom is not installed
    clone.put(clone.installed, "installed")
    assert reason() == f"{clone.installed} needs java, which is not on the PATH\n"
    real = clone.put(clone.bin / "maelstrom", "real")
    assert reason(MAELSTROM="workbench") == "$MAELSTROM is set\n"
    for option in ("--seed=1", "-v", "--simulate", "--nemesis partition,kill"):
        expected = (
            f"the real Maelstrom does not support {option} (to run it anyway: MAELSTROM={real})\n"
        )
        assert reason(*option.split()) == expected


def test_the_real_maelstrom_gets_the_concurrency_that_lin_kv_needs(clone: Clone) -> None:
    clone.put(clone.bin / "maelstrom", "real")
    _, out, stderr = clone.run("test", "-w", "lin-kv")
    assert out == "real test --concurrency 2n -w lin-kv\n" and "--concurrency 2n" in stderr
    args = "test -w lin-kv --concurrency 4n --nemesis partition"
    _, out, stderr = clone.run(*args.split())
    assert out == f"real {args}\n" and "--concurrency" not in stderr


def test_conformance_always_runs_the_workbench(clone: Clone) -> None:
    real = clone.put(clone.bin / "maelstrom", "real")
    assert clone.run("conformance", "-h", MAELSTROM=str(real))[1].startswith(
        "usage: maelstrom conf"
    )


def test_check_always_runs_the_workbench(clone: Clone) -> None:
    real = clone.put(clone.bin / "maelstrom", "real")
    status, out, stderr = clone.run("check", "nowhere", MAELSTROM=str(real))
    assert (status, stderr) == (2, "") and out.startswith("nowhere\tunknown\t")


def test_extension_flags_lists_only_flags_that_the_real_maelstrom_lacks() -> None:
    assert {"--seed", "--simulate", "--strict", "-v", "--verbose"} <= EXTENSION_FLAGS
    assert EXTENSION_FLAGS.isdisjoint(["--rate", "--nemesis", "--log-stderr", "-w", "-h"])


def test_a_launcher_is_not_mistaken_for_the_real_maelstrom(clone: Clone) -> None:
    """Many scripts set $MAELSTROM to the path of their Maelstrom, which may be this launcher."""
    (clone.bin / "maelstrom").symlink_to(clone.home / "maelstrom")
    for name in ("", "maelstrom", str(clone.home / "maelstrom"), str(clone.home)):
        status, out, stderr = clone.run("test", "--help", MAELSTROM=name)
        assert (status, stderr) == (0, "") and out.startswith("usage: maelstrom test -w WORKLOAD")


def test_the_maelstrom_variable_may_name_a_directory(clone: Clone) -> None:
    real = clone.put(clone.home / "elsewhere" / "maelstrom", "real")
    assert clone.run("test", MAELSTROM=str(real.parent))[:2] == (2, "real test\n")


def test_a_maelstrom_that_cannot_be_executed_is_reported(clone: Clone) -> None:
    status, _, stderr = clone.run("test", MAELSTROM="/nowhere")
    assert (status, stderr.splitlines()[1]) == (
        255,
        "maelstrom: cannot run /nowhere: No such file or directory",
    )


def test_usage(clone: Clone) -> None:
    assert clone.run("-h")[1].startswith("usage: ./maelstrom COMMAND ARGS\n")
    error = "maelstrom: unknown command tset; see ./maelstrom --help\n"
    assert clone.run("tset") == (255, "", error)


@pytest.mark.parametrize("dash", ["EN DASH", "EM DASH", "MINUS SIGN", "SOFT HYPHEN"])
@pytest.mark.parametrize("option", ["{}-nemesis", "{}nemesis", "-{}nemesis", "--time{}limit"])
def test_a_typographic_dash_is_an_error(option: str, dash: str, clone: Clone) -> None:
    """The real Maelstrom would pass such an option to the nodes, and test them without it."""
    clone.put(clone.bin / "maelstrom", "real")
    typed = option.format(unicodedata.lookup(dash))
    status, out, stderr = clone.run("test", typed, "partition")
    assert (status, out) == (255, "") and dash.lower() in stderr
    assert clone.run("test", "--bin", f"a{typed}", "--", typed)[1].startswith("real test")


def test_an_old_python_gets_a_one_line_error(clone: Clone) -> None:
    ast.parse((ROOT / "maelstrom").read_text(), feature_version=(3, 6))
    pretend = "import runpy, sys; sys.version_info = (3, 9); runpy.run_path(sys.argv[1], {}, '%s')"
    status, _, stderr = clone.python("-c", pretend % "__main__", clone.home / "maelstrom")
    assert status == 255 and stderr.startswith("maelstrom: Python 3.10 or newer is required; ")
    assert stderr.count("\n") == 1


@pytest.mark.parametrize("module", ["contextlib", "workbench.cli.main"])
def test_ctrl_c_while_the_workbench_starts_prints_nothing(clone: Clone, module: str) -> None:
    program = f"""
import builtins, runpy, signal, sys
real = builtins.__import__
def importing(name, *args, **kwargs):
    if name == {module!r} and sys._getframe(1).f_code.co_filename.endswith("maelstrom"):
        signal.raise_signal(signal.SIGINT)
    return real(name, *args, **kwargs)
builtins.__import__ = importing
signal.signal(signal.SIGINT, signal.default_int_handler)  # the parent may have ignored SIGINT
runpy.run_path({str(clone.home / "maelstrom")!r}, run_name="__main__")
"""
    assert clone.python("-c", program, "check", "nowhere") == (-signal.SIGINT, "", "")


# Imports

LAYERS = [
    "cli",
    "conformance",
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


def test_a_package_imports_only_from_lower_layers() -> None:
    """Also forbids cycles, imports of `run` from `explain`, and imports of test modules."""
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
    """Returns which of `modules` a file imports. Assumes absolute imports, as ruff enforces."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            members = (f"{node.module}.{alias.name}" for alias in node.names)
            names |= {member if member in modules else str(node.module) for member in members}
    return {name for name in names if name in modules}
