"""The launcher, in a clone of its own."""

from __future__ import annotations

import ast
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from workbench.run.options import bench_only_flags

ROOT = Path(__file__).resolve().parents[1]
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
            [sys.executable, *words], env={"PATH": str(self.bin)} | environment,
            capture_output=True, text=True,
        )  # fmt: skip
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
    assert {"--seed", "--simulate", "--strict", "-v", "--verbose"} <= bench_only_flags()
    assert bench_only_flags().isdisjoint(["--rate", "--nemesis", "--log-stderr", "-w", "-h"])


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
        255, "maelstrom: cannot run /nowhere: No such file or directory",
    )  # fmt: skip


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


@pytest.mark.parametrize("module", ["contextlib", "workbench.__main__"])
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
