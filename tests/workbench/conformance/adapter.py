"""Translates between the tutorial's messages and a node's own, as the node's author describes them.

An adapter is a Python file, in which each part is optional:

    NAMES = {"request_vote_res": "vote_ok", "append_entries.term": "epoch"}
    HARMLESS = ["sent_at"]

    def to_node(body, request, sender): ...
    def from_node(body): ...

The two functions see the node's own names. tests/learn/README.md describes each part.
"""

from __future__ import annotations

import json
import runpy
import traceback
from copy import deepcopy
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from workbench.clock import Overdue, watchdog
from workbench.model.history import shorten
from workbench.model.protocol import Body

MAX_SECONDS = 5  # for one call of an adapter's code

# The tutorial's messages, and the fields that a node must send in them
FIELDS: dict[str, dict[str, type]] = {
    "request_vote": {"term": int, "last_log_index": int, "last_log_term": int},
    "request_vote_res": {"term": int, "vote_granted": bool},
    "append_entries": {
        "term": int,
        "prev_log_index": int,
        "prev_log_term": int,
        "entries": list,
        "leader_commit": int,
    },
    "append_entries_res": {"term": int, "success": bool},
}
# The fields that its peers send too, but that the node may leave out
OPTIONAL_FIELDS: dict[str, dict[str, type]] = {
    "request_vote": {"candidate_id": str},
    "request_vote_res": {"in_reply_to": int},
    "append_entries": {"leader_id": str},
    "append_entries_res": {"match_index": int, "in_reply_to": int},
}
ALL_FIELDS = {type: FIELDS[type] | OPTIONAL_FIELDS[type] for type in FIELDS}
NAMES_KEYS = {
    key
    for type, fields in ALL_FIELDS.items()
    for field in fields
    for key in (type, field, f"{type}.{field}")
}


class AdapterError(Exception):
    """An adapter cannot be used. The message names its file, and the line if there is one."""


class Adapter:
    """The adapter in a file. Without a file, it changes nothing.

    Loading it and translating with it can raise AdapterError. Both need `clock.interruptible`.
    """

    def __init__(self, path: Path | None = None) -> None:
        self.path = path
        self._parts: dict[str, Any] = self._call(runpy.run_path, str(path)) if path else {}
        self._names = self._parts.get("NAMES", {})
        self.harmless = self._parts.get("HARMLESS", [])
        self._check_constants()

    def _check_constants(self) -> None:
        if not (isinstance(self._names, dict) and _are_strings([*self._names.values()])):
            raise self._error('NAMES must be a dict of strings, such as {"term": "epoch"}')
        if not _are_strings(self.harmless):
            raise self._error('HARMLESS must be a list of strings, such as ["sent_at"]')
        for key in self._names:
            if key not in NAMES_KEYS:
                similar = get_close_matches(str(key), sorted(NAMES_KEYS), 1, cutoff=0)[0]
                raise self._error(
                    f"NAMES has the key {key!r}, which the tutorial does not have. A key is the "
                    f"tutorial's name, such as {similar!r}, and its value is your node's"
                )

    def name(self, type: str, field: str = "") -> str:
        """Returns the node's name for one of the tutorial's messages, or for a field of it."""
        name = field or type
        general_name = self._names.get(name, name)
        return str(self._names.get(f"{type}.{field}", general_name))

    def to_node(self, body: Body, request: Body | None, sender: str) -> Body:
        """Translates a peer's message. If it is a reply, `request` is what the node had sent."""
        type = body["type"]
        renamed = {self.name(type, field): value for field, value in body.items()}
        return self._apply("to_node", renamed | {"type": self.name(type)}, request, sender)

    def from_node(self, body: Body) -> Body:
        """Translates a message that the node has sent to a peer. It may be of any type."""
        body = self._apply("from_node", body)
        types = (type for type in FIELDS if self.name(type) == body.get("type"))
        type = next(types, None)
        if type is None:
            return body

        own_names = {field: self.name(type, field) for field in ALL_FIELDS[type]}
        renamed = {field: body[name] for field, name in own_names.items() if name in body}
        others = {name: body[name] for name in body if name not in own_names.values()}
        return others | renamed | {"type": type}

    def _apply(self, name: str, body: Body, *args: object) -> Body:
        """Returns what one of the file's functions makes of a copy of a body."""
        if (function := self._parts.get(name)) is None:
            return dict(body)
        code = getattr(function, "__code__", None)
        line = getattr(code, "co_firstlineno", None)

        result = self._call(function, *deepcopy([body, *args]), line=line)
        if not isinstance(result, dict):
            text = f"{name} returned {shorten(repr(result))} for {shorten(json.dumps(body))}"
            raise self._error(f"{text}. It must return a body, which is a dict", line)
        encoded = self._call(json.dumps, result, line=line)
        return dict(json.loads(encoded))

    def _call(self, function: Any, *args: object, line: int | None = None) -> Any:
        """Runs the author's code. `line` is reported if an error has none of its own."""
        watchdog.start(MAX_SECONDS)
        try:
            return function(*args)
        except (Exception, SystemExit, Overdue) as error:
            if isinstance(error, Overdue):
                text = f"it ran for over {MAX_SECONDS} s"
            else:
                text = f"{type(error).__name__}: {error}"
            if isinstance(args[0], dict):
                text += f", given {shorten(repr(args[0]))}"
            raise self._error(text, self._line_of(error, default=line)) from None
        finally:
            watchdog.stop()

    def _line_of(self, error: BaseException, default: int | None) -> int | None:
        """Returns the innermost line of the adapter's file that an error points to."""
        if isinstance(error, SyntaxError) and error.filename == str(self.path):
            return error.lineno
        for frame in reversed(traceback.extract_tb(error.__traceback__)):
            if frame.filename == str(self.path):
                return frame.lineno
        return default

    def _error(self, text: str, line: int | None = None) -> AdapterError:
        place = f"{self.path}, line {line}" if line else self.path
        return AdapterError(f"Error in the adapter {place}: {text}")


def _are_strings(values: object) -> bool:
    return isinstance(values, list | tuple | set) and all(isinstance(item, str) for item in values)
