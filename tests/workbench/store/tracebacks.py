"""Finds the failures that a node reports on stderr, in the forms of several languages.

Python prints the innermost call last, and then the error. All others print the error first:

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

PYTHON_TRACEBACK = re.compile(r"(\S.*)?Traceback \(most recent call last\)")  # also after a prefix
# First lines of the other languages: Go, Rust, Ruby, Elixir, PHP; and what node.py says
ERROR_START = re.compile(
    r"\bpanic: |\bfatal error:|^WARNING: DATA RACE|^thread '.*panicked at |"
    r"\.rb:\d+:in .*\(\S+\)$|^\*\* \(\w|^(PHP )?\w[\w ]+: .* in \S+(:| on line )\d+$|"
    r"^error \d+: |^the handler of '"
)
# Go prints "fatal error: ", the error and a newline one by one: a line of a log may come between.
GO_INTERLEAVED_LOG = re.compile(r"(\bfatal error:\D*?) ?\d{4}/\d\d/\d\d \d\d:.*")
INNER_PREFIX = " ---> "  # begins C#'s line on an inner exception
STACK_FRAME = re.compile(r"\s+at \S.*[)\d]$")  # of JavaScript, Java or C#
SOURCE_LOCATION = re.compile(
    r'File "(.+?)", line (\d+)|((?:file://)?[^\s"\'(:]+\.\w+)(?::(?:line )?| on line )(\d+)'
)
NODE_PY = Path(__file__).resolve().parents[3] / "node.py"
LIBRARY_FRAME = re.compile(  # lines that are not of the user's own code
    r"/lib/(python|ruby|node)|-packages/|/gems/|node_modules/|\bnode:|/go/pkg/mod/|"
    r"/go(-[\d.]+)?/src/[^./]+/|/rustc/|\bat (java|jdk|sun|kotlin|scala|clojure|System)\b|<frozen|"
    + re.escape(str(NODE_PY))
)


class Failure(NamedTuple):
    error: str
    place: str  # path:line of the user's innermost call; "" if unknown


def failures(lines: Iterable[str]) -> Iterator[Failure]:
    """Yields the failures in a node's lines on stderr."""
    error, places, is_python, before = "", list[str](), False, ""
    for line in (GO_INTERLEAVED_LOG.sub(r"\1", line) for line in lines):
        is_indented = line[:1].isspace()
        was_python = is_python
        is_python = was_python or bool(PYTHON_TRACEBACK.match(line))
        if was_python and not is_indented:
            yield _failure(line, places[::-1])
            error, places, is_python = "", [], False
        elif is_python or ERROR_START.search(line):
            if error:
                yield _failure(error, places)
                places = []
            error = "" if is_python else line
            places += _places(line)
        elif not error and STACK_FRAME.match(line) and re.match(rf"\S|{INNER_PREFIX}", before):
            error, places = before.removeprefix(INNER_PREFIX), _places(line)
        elif error and is_indented:
            places += _places(line)
        elif error.endswith(":"):  # Rust has the error on the line after the place
            error += f" {line}"
        elif error and places:
            yield _failure(error, places)
            error, places = "", []
        before = line
    if error:
        yield _failure(error, places)


def _places(line: str) -> list[str]:
    match = None if LIBRARY_FRAME.search(line) else SOURCE_LOCATION.search(line)
    return [f"{match[1] or match[3]}:{match[2] or match[4]}"] if match else []


def _failure(error: str, places: list[str]) -> Failure:
    """Makes a failure. The innermost place is the first.

    A copy of node.py, or a link to it, may lie beside the user's program.
    """
    user_places = [place for place in places if "/node.py:" not in place] or places
    return Failure(error.strip(), user_places[0] if user_places else "")
