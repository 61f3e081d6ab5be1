"""Ends processes together with the bench, however that ends, even by SIGKILL."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

# A line with the number of a process group adds it, a second one takes it away. The pipe ends with
# the last process that holds it. So this waits for a child that is still between fork and exec: it
# holds the pipe until it has joined, and runs its program.
GUARD_SCRIPT = """
import os, sys
groups = set()
for line in sys.stdin: groups ^= {int(line)}
for group in groups:
    try: os.killpg(group, 9)
    except OSError: pass
for folder in sys.argv[1:]:
    import shutil, time
    for _ in range(100):  # what was killed may still write a file
        shutil.rmtree(folder, ignore_errors=True)
        if not os.path.exists(folder): break
        time.sleep(0.01)
"""


class Guard:
    """Another process, which kills process groups when all that hold this guard have ended.

    Then it removes the folder, if one is given.
    """

    def __init__(self, folder: Path | None = None) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-ISc", GUARD_SCRIPT, *([str(folder)] if folder else [])],
            stdin=subprocess.PIPE, start_new_session=True, bufsize=0,
        )  # fmt: skip
        assert self._process.stdin
        self._pipe = self._process.stdin

    def join(self) -> None:
        """Makes the calling process the first one of a group that ends with the others.

        Processes that it starts belong to the group, too. A child calls this before it runs its
        program, so there is no moment at which nobody knows of it.
        """
        os.setpgid(0, 0)
        os.write(self._pipe.fileno(), b"%d\n" % os.getpid())

    def forget(self, group: int) -> None:
        """Takes away a group that has ended."""
        with suppress(OSError):  # the guard was killed from outside
            self._pipe.write(b"%d\n" % group)

    def leave(self) -> None:
        """Lets go of the guard in this process."""
        self._pipe.close()

    def end(self) -> None:
        """Waits until all is ended, when the other processes that hold the guard have ended."""
        with suppress(subprocess.TimeoutExpired):  # one that has left its group may hold it
            self._process.communicate(timeout=10)


guards: list[Guard] = []  # the last one gets the nodes that this process starts


def guard() -> Guard:
    """Returns the guard of this process, and of those that it forks."""
    if not guards:
        guards.append(Guard())
    return guards[-1]
