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
from contextlib import suppress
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
    *others, last = map(str, items or [""])
    return f"{', '.join(others)} {conjunction} {last}" if others else last


def percent(fraction: float, decimals: int = 1, target: float = 1) -> str:
    """Returns "93.1%", with more decimals if it would round down to 0% or up to `target`."""
    while 0 < fraction < target and not 0 < round(fraction, decimals + 2) < target:
        decimals += 1
    return f"{round(fraction, decimals + 2):.{decimals}%}"


def _entry(entry: Sequence[Any]) -> str:
    term, index = entry
    return f"{'an entry' if index == -math.inf else f'entry {index}'} of term {term}"


FORMATS: dict[str, Callable[[Any], str]] = {
    "and": joined,
    "edn": lambda value: show(value, VALUE_WIDTH),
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
        self.ops = [*map(self.event, finding.events)]
        journal, keys = record.journal, [*map(FORMATS["edn"], finding.keys)]
        has_messages = all(id in journal for id in finding.messages)
        self.envelopes = [journal[id] for id in finding.messages if has_messages]
        self.named: dict[str, Any] = {
            "code": finding.code,
            "nodes": finding.nodes,
            "node": next(iter(finding.nodes), None),
            "keys": keys,
            "key": f"key {keys[0]}" if keys else "the register",
            "values": [*map(FORMATS["edn"], finding.values)],
            "ops": self.ops,
            "messages": [envelope.excerpt for envelope in self.envelopes],
            **finding.details,
        }

    def event(self, index: int) -> EventText:
        """Returns the event with this index in the history."""
        op, has_clients = self._record.events[index], bool(self._record.metadata.clients)
        operation = self._record.operations.get(index, Operation(op, op))
        start, end = operation.invocation, operation.completion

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
        return EventText(
            client, op.f, op.type, FORMATS["edn"](op.value), at(op), at(start), at(end)
        )

    def fill(self, template: str, **more: Any) -> str:
        """Substitutes the finding's fields, and any in `more`, into a template.

        Text in <angle brackets> is optional, and is dropped if a field in it is missing or empty. A
        missing field anywhere else raises LookupError.
        """
        named, parts = self.named | more, re.split("[<>]", template)
        return "".join(
            self.vformat(part, (), named)
            for number, part in enumerate(parts)
            if number % 2 == 0 or self._applies(part, named)
        )

    def _applies(self, clause: str, named: Mapping[str, Any]) -> bool:
        with suppress(LookupError):
            values = [
                self.get_field(name, (), named)[0] for _, name, *_ in self.parse(clause) if name
            ]
            return all(value or type(value) in (int, float) for value in values)
        return False

    def format_field(self, value: Any, format_spec: str) -> str:
        if format_spec in FORMATS:
            return FORMATS[format_spec](value)
        return "" if value is True else format(value, format_spec)
