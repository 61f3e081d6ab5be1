"""The entry point: runs a command and turns unexpected errors into an exit status."""

from __future__ import annotations

import contextlib
import gc
import io
import os
import sys
import traceback
from collections.abc import Sequence

from workbench.cli import check, conformance, report, serve, test
from workbench.cli.flags import CRASH_STATUS
from workbench.clock import interruptible

COMMANDS = {
    "test": test.main,
    "check": check.main,
    "report": report.main,
    "serve": serve.main,
    "conformance": conformance.main,
}
INTERRUPTED_STATUS = 130  # the shell's convention for SIGINT


def main(argv: Sequence[str]) -> int:
    """Runs a command and returns its exit status, or 255 after an I/O or internal error."""
    command, *args = argv
    gc.set_threshold(50_000, 20, 100)  # most objects live until exit, so collect rarely
    if sys.stdout is None:
        return _fail("stdout is closed")
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # the terminal may not support UTF-8
    try:
        with interruptible():
            try:
                return COMMANDS[command](args)
            finally:
                _flush_stdout()
    except KeyboardInterrupt:
        return INTERRUPTED_STATUS
    except OSError as error:
        problem = error.strerror or str(error)
        return _fail(f"{error.filename}: {problem}" if error.filename else problem)
    # An uncaught exception would exit with status 1, which means that a test was invalid.
    except Exception:
        traceback.print_exc()
        return _fail("internal error; this is a bug in the workbench, not in your node")


def _flush_stdout() -> None:
    """Flushes stdout. If that fails, discards the buffered output and raises OSError."""
    try:
        sys.stdout.flush()
    except OSError as error:
        # Otherwise the interpreter would retry at exit and print a second error.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise OSError(error.errno, error.strerror, "stdout") from error


def _fail(message: str) -> int:
    with contextlib.suppress(OSError):
        print(f"maelstrom: {message}", file=sys.stderr)
    return CRASH_STATUS
