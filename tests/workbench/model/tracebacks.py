"""Extracts errors and their source locations from the stack traces in a node's stderr.

Python prints the innermost frame last, followed by the error. Other languages put the error first:

    Traceback (most recent call last):          panic: assignment to entry in nil map
      File "/home/me/node.py", line 7, in add   goroutine 1 [running]:
    KeyError: 'x'                                       /home/me/main.go:12 +0x1d

    TypeError: x is not a function              node.rb:7:in 'add': no key (KeyError)
        at add (/home/me/node.js:7:3)                   from node.rb:20:in 'main'
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

PYTHON_TRACEBACK = re.compile(r"(\S.*)?Traceback \(most recent call last\)")  # may start mid-line
# The first line of an error in Go, Rust, Ruby, Elixir, PHP or node.py.
ERROR_START = re.compile(
    r"\bpanic: |\bfatal error:|^WARNING: DATA RACE|^thread '.*panicked at |"
    r"\S:\d+:in [`'].*\(\S+\)$|^\*\* \(\w|^(PHP )?\w[\w ]+: .* in \S+(:| on line )\d+$|"
    r"^error \d+: |^the handler of '"
)
# Go prints "fatal error: ", the error and the newline in separate writes, so another goroutine's
# log output can land on the same line. This pattern is used to strip that output.
GO_INTERLEAVED_LOG = re.compile(r"(\bfatal error:\D*?) ?\d{4}/\d\d/\d\d \d\d:.*")
GROUP_MARGIN = re.compile(r"^ +\| ")  # of the tracebacks in Python's ExceptionGroup
INNER_PREFIX = " ---> "  # introduces an inner exception in C#
STACK_FRAME = re.compile(r"\s+at \S.*[)\d]$")  # JavaScript, Java or C#
SOURCE_LOCATION = re.compile(
    r'File "(?P<python_path>.+?)", line (?P<python_line>\d+)|'
    r'(?P<path>(?:file://)?[^\s"\'(:]+\.\w+)(?::(?:line )?| on line )(?P<line>\d+)'
)
NODE_PY = Path(__file__).resolve().parents[3] / "node.py"
LIBRARY_FRAME = re.compile(  # frames outside the user's code
    r"/lib/(python|ruby|node)|-packages/|/gems/|node_modules/|\bnode:|/go/pkg/mod/|"
    r"/go(-[\d.]+)?/src/[^./]+/|/rustc/|\bat (java|jdk|sun|kotlin|scala|clojure|System)\b|<frozen|"
    + re.escape(str(NODE_PY))
)


class LoggedError(NamedTuple):
    """An error that a node printed."""

    error: str
    place: str  # path:line of the innermost frame in the user's code; "" if unknown


def logged_errors(lines: Iterable[str]) -> Iterator[LoggedError]:
    """Yields each error found in a node's stderr."""
    # At most one stack trace is open at a time: `in_python` is set, or `error`, or neither.
    in_python = False
    error = ""  # the error whose frames are being read, in languages that print it first
    places: list[str] = []  # the user's frames in the open trace, in the order printed
    previous = ""
    for line in map(_without_noise, lines):
        is_indented = line[:1].isspace()
        if in_python:
            if is_indented:
                places += _places(line)
            else:  # the error that ends a Python traceback
                yield _logged_error(line, places[::-1])
                in_python = False

        elif _starts_trace(line):
            if error:
                yield _logged_error(error, places)
            in_python = bool(PYTHON_TRACEBACK.match(line))
            error = "" if in_python else line
            places = _places(line)

        elif error:
            if is_indented:
                places += _places(line)
            elif error.endswith(":"):  # Rust prints the message on the line after the location
                error += f" {line}"
            elif places:  # the innermost of the user's frames has been read
                yield _logged_error(error, places)
                error = ""

        elif _is_first_frame(line, previous):
            # JavaScript, Java and C# have no fixed prefix for an error, so take the line before the
            # first stack frame.
            error = previous.removeprefix(INNER_PREFIX)
            places = _places(line)

        previous = line

    if error:
        yield _logged_error(error, places)


def _without_noise(line: str) -> str:
    """Removes another goroutine's log output, and the margin of an ExceptionGroup."""
    line = GO_INTERLEAVED_LOG.sub(r"\1", line)
    return GROUP_MARGIN.sub("", line)


def _starts_trace(line: str) -> bool:
    return bool(PYTHON_TRACEBACK.match(line) or ERROR_START.search(line))


def _is_first_frame(line: str, previous: str) -> bool:
    """Whether `line` is a stack frame that follows an unindented line or an inner exception."""
    return bool(STACK_FRAME.match(line) and re.match(rf"\S|{INNER_PREFIX}", previous))


def _places(line: str) -> list[str]:
    """Returns ["path:line"] if the line names a location in the user's code, and otherwise []."""
    if LIBRARY_FRAME.search(line):
        return []
    match = SOURCE_LOCATION.search(line)
    if not match:
        return []
    path = match["python_path"] or match["path"]
    line_number = match["python_line"] or match["line"]
    return [f"{path}:{line_number}"]


def _logged_error(error: str, places: list[str]) -> LoggedError:
    """Builds an error from its frames, innermost first."""
    # Skip frames in a copy of node.py, unless the user's program itself has that name.
    user_places = [place for place in places if "/node.py:" not in place] or places
    return LoggedError(error.strip(), user_places[0] if user_places else "")
