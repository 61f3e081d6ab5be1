"""What a confined trial may do, and what stops the search."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from workbench.search import sandbox

pytestmark = pytest.mark.skipif(not sandbox.is_available(), reason="needs Landlock and seccomp")

# Runs a statement in a confined worker, and prints the denied action or else the outcome.
SUPERVISOR = f"""
import fcntl, os, signal, socket, sys
from concurrent.futures import wait
from pathlib import Path
sys.path.append({str(ROOT / "tests")!r})
sys.path.append({str(ROOT)!r})
from workbench.search.sandbox import Sandbox

def attempt():
    exec(sys.argv[1])

box = Sandbox(Path("own"), os.stat("state").st_ctime)
pool = box.pool(1)
future = pool.submit(attempt)
while not (box.denial or wait([future], 0.01).done):
    pass
print(box.denial.action if box.denial else type(future.exception()).__name__, flush=True)
os.killpg(0, signal.SIGKILL)
"""
ALLOWED = "NoneType"


@pytest.mark.parametrize(
    ("statement", "outcome"),
    [
        ("open('state', 'w')", "write"),
        ("os.symlink('../../state', 'own/1/link'); open('own/1/link', 'w')", "write"),
        ("open('own/1/new', 'w'); os.replace('own/1/new', 'state')", "write"),
        ("open('/dev/shm/state', 'w')", "write"),
        ("open('own/1/../state', 'w')", "write"),
        ("os.mkdir('new')", "mkdir"),
        ("os.mkdir('lock')", "mkdir"),
        ("open('state')", "read"),
        ("fcntl.flock(os.open('.', os.O_RDONLY), fcntl.LOCK_EX)", "lock"),
        ("socket.socket(type=socket.SOCK_DGRAM).bind(('', 45678))", "bind"),
        ("socket.socket(socket.AF_UNIX).bind('\\0name')", "bind"),
        ("socket.socket().connect(('127.0.0.1', 45678))", "connect to"),
        ("socket.socket(socket.AF_UNIX).connect('socket')", "connect to"),
        ("open('__pycache__/node.pyc', 'w')", "PermissionError"),
        (
            "os.makedirs('own/1/a'); open('own/1/a/b', 'w'); os.rename('own/1/a/b', 'own/1/b');"
            "open('own/1/b'); open(os.__file__); open('/dev/null', 'w'); os.listdir('.');"
            "Path('.').mkdir(exist_ok=True); socket.socket().bind(('', 0))",
            ALLOWED,
        ),
    ],
)
def test_a_trial_cannot_reach_shared_state(statement: str, outcome: str, tmp_path: Path) -> None:
    (tmp_path / "own/1").mkdir(parents=True)
    (tmp_path / "__pycache__").mkdir()
    (tmp_path / "state").write_text("the test's")
    (tmp_path / "lock").mkdir()
    result = subprocess.run(
        [sys.executable, "-c", SUPERVISOR, statement],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        start_new_session=True,
        timeout=120,
    )
    assert result.stdout.strip() == outcome, result.stderr
    assert (tmp_path / "state").read_text() == "the test's"
