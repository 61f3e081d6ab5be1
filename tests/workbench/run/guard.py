"""Ends processes together with the bench, however that ends, even by SIGKILL."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

# The script reads ids of process groups: the first line with an id adds the group, the second
# removes it. Stdin ends when no process holds the pipe any more. A child between fork and exec
# still holds the pipe, so the script cannot miss a child that has yet to join.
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
    """A helper process that kills the registered groups when the last holder of its pipe ends.

    The helper then removes the folder, if one is given.
    """

    def __init__(self, folder: Path | None = None) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-ISc", GUARD_SCRIPT, *([str(folder)] if folder else [])],
            stdin=subprocess.PIPE,
            start_new_session=True,
            bufsize=0,
        )
        assert self._process.stdin
        self._pipe = self._process.stdin

    def join(self) -> None:
        """Makes the calling process the leader of a new group, and registers the group.

        The caller's children belong to the group, too. A child calls this before it runs its
        program, so the program never runs unguarded.
        """
        os.setpgid(0, 0)
        os.write(self._pipe.fileno(), b"%d\n" % os.getpid())

    def forget(self, group: int) -> None:
        """Unregisters a group that has ended."""
        with suppress(OSError):  # the guard was killed from outside
            self._pipe.write(b"%d\n" % group)

    def leave(self) -> None:
        """Closes this process's end of the pipe, so that the guard does not wait for it."""
        self._pipe.close()

    def end(self) -> None:
        """Closes the pipe, and waits up to 10 s for the guard to clean up and exit."""
        with suppress(subprocess.TimeoutExpired):  # an escaped process may still hold the pipe
            self._process.communicate(timeout=10)


guards: list[Guard] = []  # the last one gets the nodes that this process starts


def guard() -> Guard:
    """Returns the guard of this process, and of those that it forks."""
    if not guards:
        guards.append(Guard())
    return guards[-1]
