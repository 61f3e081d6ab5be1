"""Finds a port or a file that nodes of several small tests share, which spoils these tests."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from workbench.model.options import Options

PROC = "/proc"
SECONDS_BETWEEN_SCANS, MAX_SCANS = 0.4, 5
TCP_LISTEN = "0A"  # state of a socket in /proc/net/tcp
FIRST_EPHEMERAL_PORT = 32768  # the first port that Linux gives to a program which asks for any
WRITE_FLAGS = os.O_WRONLY | os.O_RDWR


def in_arguments(options: Options) -> str:
    """Returns a path in the arguments of the nodes that all tests would use; "" for none."""
    return next((word for word in options.args if "/" in word and "{run}" not in word), "")


class Usage:
    """The files and ports that nodes use outside of the folders of their tests.

    Those folders are in the given one. Only Linux tells this.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._scans = 0 if os.path.isdir(f"{PROC}/self/fd") else MAX_SCANS
        self._begun = time.monotonic()
        self._tests = dict[str, Path]()  # by file: the test that has used it first

    def shared(self) -> str:
        """Returns a port that nodes use, or a file of several tests; "" for none.

        It looks only at the first tests, since that takes a while.
        """
        due = self._begun + self._scans * SECONDS_BETWEEN_SCANS
        if self._scans == MAX_SCANS or time.monotonic() < due:
            return ""
        self._scans += 1
        ports, ours = dict(_ports()), {target for _, target in _files("self")}
        for process in filter(str.isdigit, os.listdir(PROC)):
            with suppress(OSError):
                test = Path(os.readlink(f"{PROC}/{process}/cwd"))
                for number, target in _files(process) if test.parent == self._folder else ():
                    if target in ports:
                        return f"port {ports[target]}"
                    if target[0] != "/" or target.startswith(f"{self._folder}/") or target in ours:
                        continue
                    is_shared = Path(target).is_file() and _is_written(process, number)
                    if is_shared and self._tests.setdefault(target, test) != test:
                        return target
        return ""


def _files(process: str) -> Iterator[tuple[str, str]]:
    """Yields the files and the sockets that a process has open, each with its number."""
    for number in os.listdir(f"{PROC}/{process}/fd"):
        with suppress(OSError):
            yield number, os.readlink(f"{PROC}/{process}/fd/{number}")


def _is_written(process: str, number: str) -> bool:
    flags = re.search(r"flags:\s*(\d+)", Path(f"{PROC}/{process}/fdinfo/{number}").read_text())
    return bool(flags and int(flags[1], 8) & WRITE_FLAGS)


def _ports() -> Iterator[tuple[str, int]]:
    """Yields the chosen ports on which programs listen, by the name of the socket in /proc."""
    for name in ("tcp", "tcp6"):
        with suppress(OSError):
            for line in Path(f"{PROC}/net/{name}").read_text().splitlines()[1:]:
                _, address, _, state, *rest = line.split()
                port = int(address.rpartition(":")[2], 16)
                if state == TCP_LISTEN and port < FIRST_EPHEMERAL_PORT:
                    yield f"socket:[{rest[5]}]", port
