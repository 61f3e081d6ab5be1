"""Confines trials, so that they share no state with the original test or with each other.

Two features of Linux do this, and neither needs privileges. Landlock lets a trial write only to the
search's folder and to devices. But it does not report what it denies, and a node that ignores the
error would look buggy. It also does not cover reads, locks or most sockets. So a seccomp filter
suspends each system call that names a file or a socket until a supervisor has inspected it. A call
that reaches for shared state is never resumed, and the search stops.

This protects against accidents, not against hostile programs.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import socket
import struct
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from workbench.search.workers import FORK

# Paths that hold no state of a node: the kernel's files, devices, and what runtimes use on their
# own and can do without. Landlock still denies writes to them, except to devices.
HARMLESS = re.compile(
    r"^/(proc|sys)/|^/dev/(?!shm|mqueue)|/__pycache__|/hsperfdata_|compile.cache"
    r"|/run/(nscd|systemd/userdb)/"
)
WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT


class Denial(NamedTuple):
    """What a trial was not allowed to do. It may not read a file that changed during the test."""

    action: str  # read, write, mkdir, lock, bind, or connect to
    target: str


# The supervised system calls: their numbers on x86_64 and aarch64, what they do, and which
# arguments hold the name (a path or an address) and the descriptor that the name is relative to.
CALLS: list[tuple[int, int | None, str, int | None, int | None]] = [
    (2, None, "open", 0, None),
    (257, 56, "open", 1, 0),  # openat
    (83, None, "mkdir", 0, None),
    (258, 34, "mkdir", 1, 0),  # mkdirat
    (76, 45, "write", 0, None),  # truncate
    (82, None, "write", 1, None),  # rename
    (84, None, "write", 0, None),  # rmdir
    (85, None, "write", 0, None),  # creat
    (86, None, "write", 1, None),  # link
    (87, None, "write", 0, None),  # unlink
    (88, None, "write", 1, None),  # symlink
    (259, 33, "write", 1, 0),  # mknodat
    (263, 35, "write", 1, 0),  # unlinkat
    (264, 38, "write", 3, 2),  # renameat
    (265, 37, "write", 3, 2),  # linkat
    (266, 36, "write", 2, 1),  # symlinkat
    (316, 276, "write", 3, 2),  # renameat2
    (73, 32, "lock", None, 0),  # flock, which needs no write access
    (49, 200, "bind", 1, None),
    (42, 203, "connect to", 1, None),
]
IS_ARM = os.uname().machine == "aarch64"
CALLS_BY_NUMBER = {number: row[2:] for row in CALLS if (number := row[1] if IS_ARM else row[0])}

# From the kernel's headers.
PATH_MAX, AT_FDCWD = 4096, -100
PRCTL, SECCOMP = (167, 277) if IS_ARM else (157, 317)
CREATE_RULESET, ADD_RULE, RESTRICT_SELF, RULE_PATH_BENEATH = 444, 445, 446, 1
WRITE_FILE, ALL_WRITES = 0x2, 0x3FF2  # the latter adds creating, removing and moving files
SET_NO_NEW_PRIVS, SET_MODE_FILTER, SPEC_ALLOW, NEW_LISTENER, WAIT_KILLABLE = 38, 1, 4, 8, 32
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN, ALLOW, NOTIFY = 0x20, 0x15, 0x06, 0x7FFF0000, 0x7FC00000
NOTIF_RECV, NOTIF_SEND, NOTIF_CONTINUE = 0xC0502100, 0xC0182101, 1
NOTIF_SET_FLAGS, SYNC_WAKE_UP = 0x40082104, 1
NOTIFICATION = struct.Struct("QI4xi12x6q")  # id, thread, system call, arguments


def is_available() -> bool:
    """Whether this system can confine trials. Confinement is permanent, so a thread tries it."""
    with suppress(OSError), ThreadPoolExecutor(1) as thread:
        if os.uname().sysname == "Linux" and os.uname().machine in ("x86_64", "aarch64"):
            thread.submit(lambda: os.close(_confine(_ruleset({})))).result()
            return True
    return False


class Sandbox:
    """Confines workers to the trials' folders, which are the numbered subfolders of `folder`.

    The original test began at the Unix time `began_at`.
    """

    def __init__(self, folder: Path, began_at: float) -> None:
        self._folder, self._began_at = folder.resolve(), began_at
        self._in_trial = re.compile(rf"{re.escape(str(self._folder))}/\d+(/|$)")
        self.denial: Denial | None = None

    def pool(self, size: int) -> ProcessPoolExecutor:
        """Returns a pool of confined workers, each supervised by a thread of this process."""
        devices = {path: WRITE_FILE for path in Path("/dev").iterdir() if path.is_char_device()}
        ruleset = _ruleset({**devices, self._folder: ALL_WRITES})
        ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
        pool = ProcessPoolExecutor(size, FORK, _start_worker, (ruleset, theirs))
        pool.submit(int)  # forks the workers, which is safe only before there are threads
        for _ in range(size):
            Thread(target=self._supervise, args=(ours,), daemon=True).start()
        return pool

    def _supervise(self, workers: socket.socket) -> None:
        """Resumes the calls of one worker and its nodes, until any trial is denied something."""
        _, (listener,), _, _ = socket.recv_fds(workers, 1, 1)
        with suppress(OSError):  # since Linux 6.6, a caller can hand its core to the supervisor
            fcntl.ioctl(listener, NOTIF_SET_FLAGS, SYNC_WAKE_UP)
        while not self.denial:
            with suppress(OSError):  # the caller has been killed or interrupted
                notification = fcntl.ioctl(listener, NOTIF_RECV, bytes(NOTIFICATION.size))
                call_id, thread, number, *args = NOTIFICATION.unpack(notification)
                with suppress(OSError):  # the call will fail by itself, or Landlock will decide
                    if denial := self._inspect(thread, number, args):
                        self.denial = denial
                        return
                fcntl.ioctl(
                    listener, NOTIF_SEND, struct.pack("QqiI", call_id, 0, 0, NOTIF_CONTINUE)
                )

    def _inspect(self, thread: int, number: int, args: list[int]) -> Denial | None:
        """Decodes a call. A node makes hundreds as it starts, and pathlib would be too slow."""
        action, name_at, base_at = CALLS_BY_NUMBER[number]
        fd = AT_FDCWD if base_at is None else ctypes.c_int(args[base_at]).value
        base = f"/proc/{thread}/cwd" if fd == AT_FDCWD else f"/proc/{thread}/fd/{fd}"
        if name_at is None:
            return self._check(action, base, "")
        with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
            name = os.pread(memory.fileno(), PATH_MAX, args[name_at])
        if action in ("bind", "connect to"):
            family, port = int.from_bytes(name[:2], "little"), int.from_bytes(name[2:4], "big")
            if family != socket.AF_UNIX:
                is_fixed = family in (socket.AF_INET, socket.AF_INET6) and port
                return Denial(action, f"port {port}") if is_fixed else None
            name = name[2:]
            if not name[0]:
                return Denial(action, "an abstract Unix socket")
        if action == "open":
            action = "write" if args[name_at + 1] & WRITE_FLAGS else "read"
        return self._check(action, base, os.fsdecode(name.partition(b"\0")[0]))

    def _check(self, action: str, base: str, name: str) -> Denial | None:
        path = os.path.join(base, name)
        if action == "read" and not (os.path.isfile(path) and self._has_changed(path)):
            return None
        real = os.path.realpath(path)
        # `mkdir -p` tries every ancestor. But a folder that the test has made may be its lock.
        if action == "mkdir" and (self._folder.is_relative_to(real) or not self._has_changed(path)):
            return None
        is_allowed = HARMLESS.search(name) or HARMLESS.search(real) or self._in_trial.match(real)
        return None if is_allowed else Denial(action, real)

    def _has_changed(self, path: str) -> bool:
        """Whether a path was changed since the test began, or is yet to be created."""
        return not os.path.exists(path) or os.path.getctime(path) >= self._began_at


def _start_worker(ruleset: int, supervisor: socket.socket) -> None:
    listener = _confine(ruleset)
    socket.send_fds(supervisor, [b"."], [listener])
    os.close(listener)


def _ruleset(rights: dict[Path, int]) -> int:
    """Returns the descriptor of a Landlock ruleset that allows only these writes."""
    ruleset = _syscall(CREATE_RULESET, struct.pack("Q", ALL_WRITES), 8, 0)
    for path, allowed in rights.items():
        fd = os.open(path, os.O_PATH)
        _syscall(ADD_RULE, ruleset, RULE_PATH_BENEATH, struct.pack("=Qi", allowed, fd), 0)
        os.close(fd)
    return ruleset


def _confine(ruleset: int) -> int:
    """Confines this thread and its future children. Returns the descriptor for their supervisor."""
    _syscall(PRCTL, SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    _syscall(RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)

    program = [(BPF_LOAD, 0, 0, 0)]  # the number of the system call
    for number in CALLS_BY_NUMBER:
        program += [(BPF_JUMP_IF_EQUAL, 0, 1, number), (BPF_RETURN, 0, 0, NOTIFY)]
    program.append((BPF_RETURN, 0, 0, ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in program))
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    return _syscall(SECCOMP, SET_MODE_FILTER, SPEC_ALLOW | NEW_LISTENER | WAIT_KILLABLE, header)


def _syscall(*args: int | bytes) -> int:
    words = (ctypes.c_long(arg) if isinstance(arg, int) else arg for arg in args)
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*words)
    if result < 0:
        raise OSError(ctypes.get_errno(), "cannot confine trials")
    return result
