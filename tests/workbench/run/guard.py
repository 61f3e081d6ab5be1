"""Kills the workbench's child processes when the workbench exits, even on SIGKILL."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

# The program of the guard process. Each line on its stdin is a process group id: the first
# occurrence registers the group, and the second unregisters it. At EOF, it kills all registered
# groups. The guard cannot exit before a new child has registered: the child holds the pipe open
# until it calls exec, which delays EOF.
GUARD_SCRIPT = """
import os, sys
groups = set()
for line in sys.stdin:
    groups ^= {int(line)}
for group in groups:
    try:
        os.killpg(group, 9)
    except OSError:
        pass
for folder in sys.argv[1:]:
    import shutil, time
    for _ in range(100):  # a dying process may still create a file
        shutil.rmtree(folder, ignore_errors=True)
        if not os.path.exists(folder):
            break
        time.sleep(0.01)
"""


class Guard:
    """A helper process that waits for EOF on a pipe, and then kills the registered process groups.

    If `folder` is given, the helper deletes it afterwards.
    """

    def __init__(self, folder: Path | None = None) -> None:
        argv = [sys.executable, "-ISc", GUARD_SCRIPT]
        if folder:
            argv.append(str(folder))
        self._process = subprocess.Popen(
            argv, stdin=subprocess.PIPE, start_new_session=True, bufsize=0
        )
        assert self._process.stdin
        self._pipe = self._process.stdin

    def register_self(self) -> None:
        """Moves the calling process into a new process group, and registers that group.

        A child calls this between fork and exec, so its program never runs unguarded.
        """
        os.setpgid(0, 0)
        os.write(self._pipe.fileno(), b"%d\n" % os.getpid())

    def unregister(self, group: int) -> None:
        """Unregisters a process group that has exited, because its id may be reused."""
        with suppress(OSError):  # the write fails if the guard has been killed
            self._pipe.write(b"%d\n" % group)

    def detach(self) -> None:
        """Closes this process's copy of the pipe, so that it does not keep the guard alive."""
        self._pipe.close()

    def close(self) -> None:
        """Closes the pipe, and waits up to 10 s for the guard to clean up and exit."""
        with suppress(subprocess.TimeoutExpired):  # a daemonized process may still hold the pipe
            self._process.communicate(timeout=10)


guards: list[Guard] = []  # a stack of guards; new nodes register with the topmost guard


def guard() -> Guard:
    """Returns the current guard, starting one if necessary. Forked children inherit it."""
    if not guards:
        guards.append(Guard())
    return guards[-1]
