"""The template language of diagnostics: `str.format`, plus optional sections.

A template can refer to a finding's details by name, and to these fields:

| field              | value                                                         |
|--------------------|---------------------------------------------------------------|
| code, nodes        | as in the finding                                             |
| node               | the first of the nodes                                        |
| keys, values       | as EDN                                                        |
| key                | "key 0", or "the register" if there is no key                 |
| ops                | an `EventText` for each event                                 |
| messages           | the cited messages' bodies; empty if any is no longer stored  |

Text in <angle brackets> is omitted if one of its fields is missing, None, False or empty.
True prints as nothing, so `<{flag}text>` prints the text only if the flag is set. `FORMATS` lists
the additional format specifiers.
"""

from __future__ import annotations

import json
import math
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from string import Formatter
from typing import Any, NamedTuple

from workbench.clock import seconds
from workbench.model.finding import Finding
from workbench.model.history import Op, Operation, show
from workbench.model.record import Record

VALUE_WIDTH = 120  # characters; wide enough for most transactions


class Template(NamedTuple):
    """The wording of a diagnostic. It is rendered as:

    problem: evidence
        quote
      hint
    """

    problem: str = ""
    evidence: str = ""
    hint: str = ""  # what to try, in whole sentences
    quote: str = ""  # a message, a node's output, or a list
    # Variants of this template, selected by the finding's `details["case"]`. Each non-empty part of
    # the variant replaces the corresponding part above.
    cases: Mapping[str, Template] = {}
    # Computes the fields that the template language cannot express.
    extra: Callable[[Fields], dict[str, Any]] | None = None


def case(evidence: str, hint: str = "", quote: str = "") -> Template:
    """Returns a variant for `Template.cases` that keeps the template's `problem` text."""
    return Template("", evidence, hint, quote)


class EventText(NamedTuple):
    """An event of the history, formatted for templates. Times have the form "at 1.674 s"."""

    client: str  # "c7", or "process 7" if the record has no client ids
    f: str
    type: str
    value: str
    at: str
    start: str  # when the event's operation was invoked
    end: str  # when the event's operation completed

    def __str__(self) -> str:
        return f"{self.client}'s {self.f} {self.at}"


def joined(items: Sequence[Any], conjunction: str = "and") -> str:
    """Returns "a, b and c"."""
    if not items:
        return ""
    *others, last = map(str, items)
    return f"{', '.join(others)} {conjunction} {last}" if others else last


def percent(fraction: float, decimals: int = 1, target: float = 1) -> str:
    """Returns "93.1%", with more decimals if it would round down to 0% or up to `target`."""
    if 0 < fraction < target:
        while not 0 < round(fraction, decimals + 2) < target:
            decimals += 1
    return f"{round(fraction, decimals + 2):.{decimals}%}"


def _edn(value: Any) -> str:
    return show(value, VALUE_WIDTH)


def _entry(entry: Sequence[Any]) -> str:
    term, index = entry
    name = "an entry" if index == -math.inf else f"entry {index}"
    return f"{name} of term {term}"


FORMATS: dict[str, Callable[[Any], str]] = {
    "and": joined,
    "edn": _edn,
    "entry": _entry,  # formats a Raft log entry, given as (term, index)
    "list": lambda values: ", ".join(map(show, values)),
    "names": lambda names: joined([json.dumps(name, ensure_ascii=False) for name in names]),
    "seconds": lambda ns: f"{seconds(ns)} s",
    "shell": lambda path: shlex.quote(str(path)),
}


class Fields(Formatter):
    """Fills templates with the fields of a finding."""

    def __init__(self, finding: Finding, record: Record) -> None:
        self.details, self._record = finding.details, record
        self.ops = [self.event(index) for index in finding.events]
        has_messages = all(id in record.journal for id in finding.messages)
        self.envelopes = [record.journal[id] for id in finding.messages] if has_messages else []

        keys = [_edn(key) for key in finding.keys]
        self.named: dict[str, Any] = {
            "code": finding.code,
            "nodes": finding.nodes,
            "node": next(iter(finding.nodes), None),
            "keys": keys,
            "key": f"key {keys[0]}" if keys else "the register",
            "values": [_edn(value) for value in finding.values],
            "ops": self.ops,
            "messages": [envelope.excerpt for envelope in self.envelopes],
            **finding.details,
        }

    def event(self, index: int) -> EventText:
        """Returns the event with this index in the history."""
        op = self._record.events[index]
        operation = self._record.operations.get(index, Operation(op, op))
        start, end = operation.invocation, operation.completion
        has_clients = bool(self._record.metadata.clients)

        def at(op: Op) -> str:
            """Formats the time of an event.

            For a history recorded by another tool, this includes the event's index, so that the
            user can find the event in the file.
            """
            time = f"at {seconds(op.time)} s"
            if has_clients:
                return time
            return f"{time} (event {op.index})" if op.time else f"at event {op.index}"

        client = self._record.client_of(op) if has_clients else f"process {op.process}"
        return EventText(client, op.f, op.type, _edn(op.value), at(op), at(start), at(end))

    def fill(self, template: str, **more: Any) -> str:
        """Substitutes the finding's fields, and any in `more`, into a template.

        Text in <angle brackets> is optional, and is dropped if a field in it is missing or empty. A
        missing field anywhere else raises LookupError.
        """
        named = self.named | more
        text = ""
        for number, part in enumerate(re.split("[<>]", template)):
            is_required = number % 2 == 0  # every other part was in angle brackets
            if is_required or self._applies(part, named):
                text += self.vformat(part, (), named)
        return text

    def _applies(self, clause: str, named: Mapping[str, Any]) -> bool:
        """Whether every field of an optional clause has a value. 0 is a value, but False is not."""
        names = [name for _, name, *_ in self.parse(clause) if name]
        try:
            values = [self.get_field(name, (), named)[0] for name in names]
        except LookupError:
            return False
        return all(value or type(value) in (int, float) for value in values)

    def format_field(self, value: Any, format_spec: str) -> str:
        if format_spec in FORMATS:
            return FORMATS[format_spec](value)
        return "" if value is True else format(value, format_spec)
