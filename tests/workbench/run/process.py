"""The nodes of a run as processes, which are started and ended as in Maelstrom."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import termios
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from workbench.clock import SECOND, now
from workbench.model.history import MAX_EXCERPT_CHARS, shorten
from workbench.model.protocol import Aborted, Message
from workbench.model.record import Pipes
from workbench.run.guard import Guard
from workbench.run.validation import excerpt
from workbench.store import tracebacks
from workbench.store.node_log import NodeLog

STDIN_STALL_SECONDS = 0.5  # a node that leaves input unread for this long counts as deaf
MAX_STDERR_LINES = 10  # quoted when a node exits
READ_BYTES = 1 << 16
MAX_LINE_BYTES = 200_000_000  # keeps an endless line on stdout from filling the memory
# Writes JSON as Maelstrom does (cheshire), without blanks and with \u only where it must be: a node
# in C or shell may search a line for "type":"init". Made once: making an encoder is slow.
_encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


class LineReader:
    """Calls `on_line(line)` for each line that comes from a pipe, and `on_end()` at its end."""

    def __init__(
        self, pipe: Any, on_line: Callable[[bytes], object], on_end: Callable[[], object]
    ) -> None:
        self.pipe, self.on_line, self.on_end = pipe, on_line, on_end
        self.partial_line = bytearray()
        self._lines = deque[bytes]()  # pending lines; a line that raises an error stays first
        asyncio.get_running_loop().add_reader(pipe, self.read)

    def read(self) -> bytes:
        """Reads one chunk only, so that other pipes get their turn. Scans each byte once."""
        chunk = os.read(self.pipe.fileno(), READ_BYTES)
        first, *others = chunk.split(b"\n")
        self.partial_line += first
        for line in others:
            self._lines.append(bytes(self.partial_line))
            self.partial_line = bytearray(line)
        while self._lines:
            self.on_line(self._lines[0])
            self._lines.popleft()
        if not chunk or len(self.partial_line) > MAX_LINE_BYTES:
            asyncio.get_running_loop().remove_reader(self.pipe)
            self.on_end()
        return chunk

    def close(self) -> None:
        """Reads what is left in the pipe, and closes it."""
        asyncio.get_running_loop().remove_reader(self.pipe)
        os.set_blocking(self.pipe.fileno(), False)
        self.on_end = lambda: None
        with suppress(BlockingIOError):  # another process keeps the pipe open
            while self.read():
                pass
        self.pipe.close()


class Process:
    """A node that runs as a process.

    `on_stdout(line)` and `on_stderr(text)` are called for each line of output.
    """

    def __init__(
        self,
        node_id: str,
        command: Sequence[str],
        env: dict[str, str],
        log: NodeLog,
        guard: Guard,
        on_stdout: Callable[[bytes], object],
        on_stderr: Callable[[str], object],
    ) -> None:
        self.node_id, self.log = node_id, log
        self._command, self._env, self._guard = command, env, guard
        self._on_stdout, self._on_stderr = on_stdout, on_stderr
        self._process: subprocess.Popen[bytes] | None = None
        self._unwritten = bytearray()  # bytes for stdin that the pipe has not taken yet
        self._bytes_sent = self._bytes_read = 0  # to and from the node's stdin
        self._read_at = 0.0  # when the node was last seen to have read
        self._unread_since: float | None = None  # when unread input was first seen

    async def start(self) -> None:
        """Starts the process.

        Its working directory is the folder for temporary files, as in the real Maelstrom. It has a
        group of its own, so that Ctrl-C reaches only the bench, and the process can be killed
        together with its children.
        """
        pipe = subprocess.PIPE
        try:
            self._process = process = subprocess.Popen(
                self._command,
                stdin=pipe,
                stdout=pipe,
                stderr=pipe,
                bufsize=0,
                cwd=tempfile.gettempdir(),
                env=self._env,
                preexec_fn=self._guard.join,
            )
        except OSError as error:
            raise _start_failure(self._command[0], error) from error
        self.log.started()
        assert process.stdin
        os.set_blocking(process.stdin.fileno(), False)
        self._unwritten.clear()
        self._bytes_sent = self._bytes_read = 0
        self._read_at, self._unread_since = now(), None
        self.has_closed_stdout = False
        self.stdout = LineReader(process.stdout, self._on_stdout, self._on_stdout_end)
        self._stderr = LineReader(process.stderr, self._log_stderr, lambda: None)

    def receive(self, message: Message) -> bool:
        """Writes a message to stdin, together with others that arrive at the same time."""
        if self._process:
            if not self._unwritten:  # else a write is due already
                asyncio.get_running_loop().call_soon(self._write)
            # Half of a surrogate pair, which is no character, becomes "?", as in Maelstrom.
            line = _encode(message).encode(errors="replace") + b"\n"
            self._unwritten += line
            self._bytes_sent += len(line)
        return self._process is not None

    @property
    def pipes(self) -> Pipes:
        """The state of stdin and stdout."""
        self._track_stdin()
        unread_seconds = 0.0 if self._unread_since is None else now() - self._unread_since
        is_deaf = unread_seconds > STDIN_STALL_SECONDS
        rest = bytes(self.stdout.partial_line)
        since = int(self._read_at * SECOND) if is_deaf else None
        return Pipes.of(since, rest, self.has_closed_stdout)

    def _track_stdin(self) -> None:
        """Notes whether the node has read stdin since the last call. Not all systems report it."""
        size = bytearray(4)
        if self._process and self._process.stdin:
            with suppress(OSError):
                fcntl.ioctl(self._process.stdin, termios.FIONREAD, size)
        unread_bytes = int.from_bytes(size, sys.byteorder) + len(self._unwritten)
        bytes_read = self._bytes_sent - unread_bytes
        if bytes_read != self._bytes_read:
            self._bytes_read, self._read_at, self._unread_since = bytes_read, now(), None
        if unread_bytes and self._unread_since is None:
            self._unread_since = now()

    async def kill(self) -> None:
        """Kills the process and its children. The lines that it has written are still sent."""
        self.abort_if_exited()
        self._end()
        self.log.mark("killed")

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def stop(self) -> None:
        """Ends the node for good."""
        if self._process:
            self.stdout.on_line = self._log_stdout
            self._end()
        self.log.close()

    def abort_if_exited(self) -> None:
        """Aborts the run if the process has ended by itself."""
        self._track_stdin()
        if self._process and (status := self._process.poll()) is not None:
            self._end()
            raise exit_failure(self.node_id, status, self.log.last_words(), self._command[0])

    def _signal(self, number: int) -> None:
        """Sends a signal to the process and its children."""
        if self._process:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, number)

    def _end(self) -> None:
        self._signal(signal.SIGKILL)
        process, self._process = self._process, None
        assert process and process.stdin
        process.wait()
        self._guard.forget(process.pid)
        asyncio.get_running_loop().remove_writer(process.stdin)
        process.stdin.close()
        self.stdout.close()
        self._stderr.close()
        if self._stderr.partial_line:  # a last line without its end
            self._log_stderr(bytes(self._stderr.partial_line))

    def _write(self) -> None:
        """Writes to stdin. Bytes that do not fit into the pipe wait until there is room."""
        if not self._process:  # it has ended meanwhile
            return
        assert self._process.stdin
        loop, stdin = asyncio.get_running_loop(), self._process.stdin
        try:
            del self._unwritten[: os.write(stdin.fileno(), self._unwritten)]
        except BlockingIOError:
            pass
        except BrokenPipeError:  # the node closed its stdin, or exited; see `abort_if_exited`
            self._unwritten.clear()
        if self._unwritten:
            loop.add_writer(stdin, self._write_rest)

    def _write_rest(self) -> None:
        """Called when the pipe has room again."""
        assert self._process and self._process.stdin
        asyncio.get_running_loop().remove_writer(self._process.stdin)
        self._write()

    def _log_stderr(self, line: bytes) -> None:
        self.log.write([line])
        self._on_stderr(line.decode(errors="replace").rstrip("\r"))

    def _log_stdout(self, line: bytes) -> None:
        """Logs a non-message line on stdout after the run has ended: the line may explain why."""
        if not line.startswith(b"{"):
            self.log.write([line])

    def _on_stdout_end(self) -> None:
        """Called when stdout has ended, mostly together with the process, or a line is endless."""
        if len(self.stdout.partial_line) > MAX_LINE_BYTES:
            raise Aborted("line-too-long", self.node_id, limit=MAX_LINE_BYTES)
        self.has_closed_stdout = True
        if self._process:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.1)
            self.abort_if_exited()


def _start_failure(program: str, error: OSError) -> Aborted:
    """Returns the error for a program that cannot be executed. Its output is its first line."""
    first_line = b""
    with suppress(OSError), open(program, "rb") as file:
        first_line = file.readline(MAX_EXCERPT_CHARS)
    return Aborted(
        "cannot-start",
        program=program,
        case={errno.ENOENT: "no-interpreter", errno.ENOEXEC: "no-shebang"}.get(error.errno or 0),
        error=error.strerror or str(error),
        output=excerpt(first_line),
    )


def exit_failure(node_id: str, status: int, stderr: Sequence[str], program: str) -> Aborted:
    """Returns the error for a process that exited. A negative `status` is a signal's number."""
    lines = [shorten(line) for line in stderr[-MAX_STDERR_LINES:]]
    error, location = [tracebacks.Failure("", ""), *tracebacks.failures(stderr)][-1]
    signals = {-number.value: number.name for number in signal.Signals}
    return Aborted(
        "node-exited",
        node_id,
        case=None if error else "stderr" if lines else "silent",
        status=status if status >= 0 else None,
        signal=signals.get(status, f"signal {-status}") if status < 0 else None,
        error=shorten(error),
        location=location,
        output="\n".join(lines),
        program=program,
        **_misplaced_file(lines, Path(program).parent),
    )


def _misplaced_file(stderr: Sequence[str], program_dir: Path) -> dict[str, Any]:
    """Finds a relative path on stderr that exists beside the program or in the user's directory.

    Nodes run in the temporary directory, where the path does not resolve. A source position such as
    main.go:12 does not count as a path. Returns the details for a hint, or {}.
    """
    cwd = tempfile.gettempdir()
    for word in re.split(r"[\s'\"`()]+|:(?!\d)", "\n".join(stderr)):
        name = word.removeprefix(f"{cwd}/")  # some runtimes print the absolute path
        is_path = re.search(r"[./]\w", name) and not name.startswith("/")
        for folder in (program_dir, Path.cwd()) if is_path else ():
            if os.path.exists(folder / name) and not os.path.exists(f"{cwd}/{name}"):
                return {"file": name, "folder": str(folder), "cwd": cwd}
    return {}
