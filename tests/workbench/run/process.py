"""A node as a child process, which exchanges messages over stdin and stdout."""

import asyncio
import errno
import fcntl
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import termios
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import IO

from workbench.clock import SECOND, now
from workbench.model import tracebacks
from workbench.model.history import MAX_EXCERPT_CHARS, shorten
from workbench.model.protocol import Aborted, Message
from workbench.model.record import Pipes
from workbench.run.guard import guard
from workbench.run.validation import excerpt
from workbench.store.node_log import NodeLog

STDIN_STALL_SECONDS = 0.5  # a node that leaves input unread for this long counts as stalled
STDOUT_CLOSED_SECONDS = 0.5  # a node that closed stdout more recently may just be exiting
MAX_STDERR_LINES = 10  # how many lines of stderr to quote when a node exits
READ_BYTES = 1 << 16
MAX_LINE_BYTES = 200_000_000  # keeps an endless line from exhausting memory
# Encodes JSON as Maelstrom does, without spaces or needless \u escapes: a node written in C or
# shell may search its input for "type":"init".
_encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


class LineReader:
    """Reads a pipe on the event loop, and calls `on_line(line)` for each complete line.

    Calls `on_end()` and stops reading at EOF, or when a line exceeds MAX_LINE_BYTES. Input is
    discarded while `room()` has no space for the current line.
    """

    def __init__(
        self,
        pipe: IO[bytes],
        on_line: Callable[[bytes], object],
        on_end: Callable[[], object] = lambda: None,
        room: Callable[[], float] = lambda: math.inf,
    ) -> None:
        self._pipe, self._room = pipe, room
        self.on_line, self._on_end = on_line, on_end
        self.partial_line = bytearray()
        # Lines waiting for `on_line`. If `on_line` raises, the remaining lines stay here so that
        # `close` can handle them.
        self._lines = deque[bytes]()
        asyncio.get_running_loop().add_reader(pipe, self._read)

    def _read(self) -> bytes:
        """Reads a single chunk, so that a chatty node cannot starve the others."""
        chunk = os.read(self._pipe.fileno(), READ_BYTES)
        if chunk and len(self.partial_line) > self._room():
            return chunk

        first, *others = chunk.split(b"\n")
        self.partial_line += first
        for line in others:
            self._lines.append(bytes(self.partial_line))
            self.partial_line = bytearray(line)

        while self._lines:
            self.on_line(self._lines[0])
            self._lines.popleft()

        if not chunk or len(self.partial_line) > MAX_LINE_BYTES:
            asyncio.get_running_loop().remove_reader(self._pipe)
            self._on_end()
        return chunk

    def close(self) -> None:
        """Drains the pipe and closes it, without calling `on_end`."""
        asyncio.get_running_loop().remove_reader(self._pipe)
        os.set_blocking(self._pipe.fileno(), False)
        self._on_end = lambda: None
        # BlockingIOError means that the pipe is empty, but another process still holds it open.
        with suppress(BlockingIOError):
            while self._read():
                pass
        self._pipe.close()


class PipeWriter:
    """Writes to a pipe without blocking, and tracks whether the other end keeps reading."""

    def __init__(self, pipe: IO[bytes]) -> None:
        os.set_blocking(pipe.fileno(), False)
        self._pipe = pipe
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()  # data that has not been written to the pipe yet
        self._bytes_sent = self._bytes_read = 0
        self._last_read_at = now()
        self._unread_since: float | None = None

    def write(self, data: bytes) -> None:
        """Buffers `data`. Writes in the same iteration of the event loop are batched."""
        if not self._buffer:  # otherwise a flush is already scheduled
            self._loop.call_soon(self._flush)
        self._buffer += data
        self._bytes_sent += len(data)

    def _flush(self) -> None:
        if self._pipe.closed:
            return
        try:
            written = os.write(self._pipe.fileno(), self._buffer)
            del self._buffer[:written]
        except BlockingIOError:
            pass
        except BrokenPipeError:  # the node has closed stdin or exited; see `Process.poll`
            self._buffer.clear()

        if self._buffer:
            self._loop.add_writer(self._pipe, self._flush)
        else:
            self._loop.remove_writer(self._pipe)

    def sample_progress(self) -> None:
        """Checks whether the other end has read anything since the previous call."""
        unread = self._bytes_in_pipe() + len(self._buffer)
        bytes_read = self._bytes_sent - unread
        if bytes_read != self._bytes_read:
            self._bytes_read = bytes_read
            self._last_read_at = now()
            self._unread_since = None
        if unread and self._unread_since is None:
            self._unread_since = now()

    def _bytes_in_pipe(self) -> int:
        size = bytearray(4)
        # Some systems do not support FIONREAD on the write end of a pipe. `size` then stays 0.
        with suppress(OSError):
            fcntl.ioctl(self._pipe, termios.FIONREAD, size)
        return int.from_bytes(size, sys.byteorder)

    def stalled_since(self) -> int | None:
        """Returns the time of the last read, in ns, if the other end has stopped reading."""
        self.sample_progress()
        if self._unread_since is None or now() - self._unread_since <= STDIN_STALL_SECONDS:
            return None
        return int(self._last_read_at * SECOND)

    def close(self) -> None:
        self._loop.remove_writer(self._pipe)
        self._pipe.close()


class Process:
    """A node that runs as a child process. It can be started again after a kill.

    `on_stdout(line)` and `on_stderr(text)` are called for each line of output.
    """

    def __init__(
        self,
        node_id: str,
        argv: Sequence[str],
        env: dict[str, str],
        log: NodeLog,
        on_stdout: Callable[[bytes], object],
        on_stderr: Callable[[str], object],
    ) -> None:
        self.node_id, self.log = node_id, log
        self._argv, self._env = argv, env
        self._guard = guard()
        self._on_stdout, self._on_stderr = on_stdout, on_stderr
        self._process: subprocess.Popen[bytes] | None = None  # None while the node is down

    def start(self) -> None:
        """Starts the process. As in Maelstrom, it runs in the system's temporary directory.

        It gets its own process group, so that Ctrl-C reaches only the workbench, and a kill also
        reaches the node's children.
        """
        program = self._argv[0]
        argv = ["/bin/sh", *self._argv] if _needs_shell(program) else self._argv
        try:
            process = subprocess.Popen(
                argv,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                bufsize=0,
                cwd=tempfile.gettempdir(),
                env=self._env,
                preexec_fn=self._guard.register_self,
            )
        except OSError as error:
            raise _start_failure(program, error) from error
        self._process = process

        assert process.stdin and process.stdout and process.stderr
        self._stdout_closed_at: float | None = None
        self._stdin = PipeWriter(process.stdin)
        self._stdout = LineReader(process.stdout, self._on_stdout, self._on_stdout_end)
        self._stderr = LineReader(process.stderr, self._log_stderr, room=lambda: self.log.room)
        self.log.started()

    def receive(self, message: Message) -> bool:
        """Writes a message to the node's stdin. Returns False if the node is down."""
        if not self._process:
            return False
        # As in Maelstrom, an unpaired surrogate becomes "?".
        line = _encode(message).encode(errors="replace")
        self._stdin.write(line + b"\n")
        return True

    def pipes(self) -> Pipes:
        """Returns the current state of stdin and stdout, which may explain a timeout."""
        if not self._process:
            return Pipes()  # a kill or a crash can leave them in any state
        closed_at = self._stdout_closed_at
        is_closed = closed_at is not None and now() - closed_at > STDOUT_CLOSED_SECONDS
        partial_line = bytes(self._stdout.partial_line)
        return Pipes.of(self._stdin.stalled_since(), partial_line, is_closed)

    def poll(self) -> None:
        """Checks whether the node is reading its stdin. Raises Aborted if the node has exited."""
        if self._process:
            self._stdin.sample_progress()
            if (status := self._process.poll()) is not None:
                self._terminate()
                raise exit_failure(self.node_id, status, self.log.final_output(), self._argv[0])

    async def kill(self) -> None:
        """Kills the process and its children. Messages already written to stdout are still sent."""
        self.poll()
        self._terminate()
        self.log.mark("killed")

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def stop(self) -> None:
        """Kills the process at the end of the run, and closes its log."""
        if self._process:
            self._stdout.on_line = self._log_stdout
            self._terminate()
        self.log.close()

    def _signal(self, number: int) -> None:
        if self._process:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, number)

    def _terminate(self) -> None:
        """Kills the process group, and handles its remaining output."""
        self._signal(signal.SIGKILL)
        process, self._process = self._process, None
        assert process
        process.wait()
        self._guard.unregister(process.pid)

        self._stdin.close()
        self._stdout.close()
        self._stderr.close()
        if self._stderr.partial_line:
            self._log_stderr(bytes(self._stderr.partial_line))

    def _log_stderr(self, line: bytes) -> None:
        self.log.write([line])
        self._on_stderr(line.decode(errors="replace").rstrip("\r"))

    def _log_stdout(self, line: bytes) -> None:
        """Logs a leftover stdout line, unless it is a message.

        Such output may explain why the run stopped.
        """
        if not line.startswith(b"{"):
            self.log.write([line])

    def _on_stdout_end(self) -> None:
        if len(self._stdout.partial_line) > MAX_LINE_BYTES:
            raise Aborted("line-too-long", self.node_id, limit=MAX_LINE_BYTES)
        self._stdout_closed_at = now()
        if self._process:
            # EOF usually means that the node is exiting, so wait briefly for its exit status.
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.1)
            self.poll()


def _needs_shell(program: str) -> bool:
    """Whether a file is evidently a shell script, but does not begin with #!.

    Maelstrom's JVM gives /bin/sh every file that the kernel cannot execute. We do not, because code
    in another language can do harm as shell commands: `a > b` truncates the file b.
    """
    line = _first_line(program)
    is_binary = b"\0" in line
    if is_binary or line.startswith(b"#!"):
        return False
    # "//usr/bin/env ..." is a command to the shell, and a comment to Java or Go.
    return program.endswith(".sh") or line.startswith((b"//usr/", b"///usr/"))


def _first_line(program: str) -> bytes:
    """Returns the beginning of a file's first line, or b"" if the file cannot be read."""
    try:
        with open(program, "rb") as file:
            return file.readline(MAX_EXCERPT_CHARS)
    except OSError:
        return b""


def _start_failure(program: str, error: OSError) -> Aborted:
    """Returns the error for a program that cannot be executed.

    The error includes the program's first line, so that the diagnostic can detect a bad #! line.
    """
    cases: dict[int | None, str] = {errno.ENOENT: "no-interpreter", errno.ENOEXEC: "no-shebang"}
    return Aborted(
        "cannot-start",
        program=program,
        case=cases.get(error.errno),
        error=error.strerror or str(error),
        output=excerpt(_first_line(program)),
    )


def exit_failure(node_id: str, status: int, stderr: Sequence[str], program: str) -> Aborted:
    """Returns the error for a process that has exited. A `status` of -N stands for signal N."""
    lines = [shorten(line) for line in stderr[-MAX_STDERR_LINES:]]
    failures = list(tracebacks.logged_errors(stderr))
    error, location = failures[-1] if failures else ("", "")
    if error:
        case = None
    elif lines:
        case = "stderr"
    else:
        case = "silent"

    return Aborted(
        "node-exited",
        node_id,
        case=case,
        status=status if status >= 0 else None,
        signal=_signal_name(-status) if status < 0 else None,
        error=shorten(error),
        location=location,
        output="\n".join(lines),
        program=program,
    )


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
