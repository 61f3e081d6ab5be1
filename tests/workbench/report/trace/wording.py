"""Writes a message in a few words: write key=1 value=3."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Set
from itertools import groupby
from typing import Any

from workbench.clock import SECOND
from workbench.model.history import shorten
from workbench.model.journal import Envelope
from workbench.model.protocol import Body

MAX_CHARS, MAX_MARKED_CHARS = 120, 300  # of a message
VALUE = re.compile(r"(?<![A-Za-z\d.])\d+(?!\.?\d)")  # not a time, nor in a name such as n0
IDS = re.compile(r'"(?:msg_id|in_reply_to)": \d+')
PROTOCOL_FIELDS = ("type", "msg_id", "in_reply_to")
LEFT_OUT = re.compile(r'"(…|\[\d+ objects?\])"')  # stands for items, so it needs no quotes


def seconds(time: int) -> str:
    """Writes a time, which is given in ns."""
    return f"{time / SECOND:.3f}"


def values_in(text: str) -> list[str]:
    """Returns the integers in a JSON or EDN text, except for message ids."""
    return VALUE.findall(IDS.sub("", text))


def words(message: Envelope, max_chars: float = math.inf, values: Set[str] = frozenset()) -> str:
    """Returns the type and the fields of a message, without those of the protocol.

    In a long message, lists have only the items with one of these values. If that is not enough,
    objects in a list are only counted.
    """
    body = message.content or {"": message.body}
    text = _fields(message.type, body)
    if len(text) > max_chars:
        text = _fields(message.type, clipped := _clipped(body, values))
        if len(text) > max_chars:
            counts = {name: _count(value) for name, value in body.items() if _count(value)}
            text = shorten(_fields(message.type, clipped | counts), int(max_chars))
    return text


def _fields(type: str, body: Body) -> str:
    parts = [type if body.keys() & {"", "type"} else "(no type)"]
    for name, value in body.items():
        if name not in PROTOCOL_FIELDS:
            text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
            parts.append(text if type.startswith((name, "error")) else f"{name}={text}")
    return LEFT_OUT.sub(r"\1", " ".join(parts))


def _clipped(value: Any, values: Set[str]) -> Any:
    """Puts "…" in the place of items that have none of these values."""
    if isinstance(value, dict):  # a field, or a key such as those of kafka
        names = value.keys() & values or value.keys()
        return {name: _clipped(item, values) for name, item in value.items() if name in names}
    if not isinstance(value, list):
        return value
    kept = list[Any]()
    for has_value, items in groupby(value, lambda item: bool(values & {*values_in(str(item))})):
        kept += items if has_value else "…"
    return kept


def _count(value: Any) -> str:
    """Returns "[2 objects]" for a list of objects, such as the entries of a Raft; else ""."""
    if isinstance(value, list) and {*map(type, value)} == {dict}:
        return "[1 object]" if len(value) == 1 else f"[{len(value)} objects]"
    return ""
