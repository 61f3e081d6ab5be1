"""Reads and writes histories in Jepsen's formats."""

from __future__ import annotations

import codecs
import gzip
import re
import zlib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any

from workbench.clock import SECOND
from workbench.model import edn
from workbench.model.edn import EDNError, Keyword
from workbench.model.history import (
    EVENT_TYPES,
    HistoryError,
    Op,
    clients,
    has_key,
    paired,
    show,
    to_map,
)

# Entries of an event's map that have a field of their own
OP_FIELDS = {*map(Keyword, ("process", "type", "f", "value", "time", "index", "error"))}
KEYED_OPERATIONS = ("read", "write", "cas", "add", "broadcast")  # of registers and of sets
# Other recorders' names for the start and the end of an operation in one record, and for the value
FOREIGN_TIME_FIELDS = ({"call", "return"}, {"start", "end"}, {"start_time", "end_time"})
FOREIGN_VALUE_FIELDS = (
    "args",
    "element",
    "elements",
    "input",
    "ops",
    "output",
    "result",
    "ret",
    "val",
    "values",
)


# Writing


def to_edn(op: Op) -> str:
    """Writes an event as a line of history.edn."""
    return edn.dumps(to_map(op))


def to_txt(op: Op) -> str:
    """Writes an event as a line of history.txt, which also ends a line on Jepsen's console."""
    process = f":{op.process}" if isinstance(op.process, str) else str(op.process)
    columns = [process, f":{op.type}", f":{op.f}", edn.dumps(op.value)]
    if op.error is not None:
        columns.append(edn.dumps(op.error))
    return "\t".join(columns)


# Reading

FORMATS_HELP = """\
It reads EDN (one `{:process 0, :type :invoke, :f :read, :value nil}` a line, one vector of such \
maps, or one vector a line), the same as JSON, columns (`0  :invoke  :read  nil`), and logs with \
such columns after `jepsen.util`"""
GZIP_MAGIC = b"\x1f\x8b"


@dataclass(frozen=True, slots=True)
class Recording:
    """The text of a history."""

    path: Path  # its file
    text: str
    line: int | None = None  # its line in a file of several histories, from 1; None if alone

    @property
    def is_undated_log(self) -> bool:
        """Tells whether it is a log without times, as Jepsen's console wrote from 2014 to 2016."""
        return UNDATED_LOG_LINE.search(self.text) is not None

    @property
    def is_cut_off(self) -> bool:
        """Whether the last event of a history in EDN or JSON is incomplete, and so left out."""
        last = self.text.rstrip().rpartition("\n")[2]
        return bool(EDN_START.match(self.text)) and last.count("{") > last.count("}")

    def ops(self) -> list[Op]:
        """Returns the events. Raises HistoryError if the text is not a history."""
        try:
            if EDN_START.match(self.text):
                # A killed run may cut off the last event of its history, but not one of many lines.
                return _from_edn(self.text, cut_off=self.line is None)
            ops = [*_from_log(self.text)]
            # Any other text may quote a few lines of a log.
            is_dense = MAX_LOG_LINES_PER_EVENT * len(ops) > self.text.count("\n")
            if ops and (".log" in self.path.suffixes or is_dense):
                return ops
        except EDNError as error:
            line = error.line + (self.line or 1) - 1
            raise HistoryError(f"{self.path}: line {line}: {error.problem}") from error
        raise HistoryError(
            f"{self.path} holds no operation that `maelstrom check` can read. {FORMATS_HELP}"
        )


def histories(path: Path) -> list[Recording]:
    """Reads the texts of all histories in a file or in the folder of a run.

    A file has several histories if each of its lines is a vector. The content tells the form. A
    gzipped file is unpacked. Raises HistoryError if the file cannot be read.
    """
    if path.is_dir():
        for name in ("history.edn", "history.txt", "jepsen.log"):
            if (path / name).is_file():
                return histories(path / name)
        raise HistoryError(f"{path} holds no history.edn: is it the folder of a run, in store/?")
    try:
        content = path.read_bytes()
        if content.startswith(GZIP_MAGIC):
            content = gzip.decompress(content)
    except (OSError, EOFError, zlib.error) as error:
        why = getattr(error, "strerror", None) or error
        raise HistoryError(f"{path} cannot be read: {why}") from error
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # `>` in PowerShell
    text = content.decode("utf-16" if is_utf_16 else "utf-8-sig", "replace")
    lines = [
        (number, line)
        for number, line in enumerate(text.split("\n"), 1)
        if (bare := line.strip()) and not bare.startswith(";")
    ]
    if len(lines) > 1 and VECTOR_LINE.fullmatch(lines[0][1]):
        return [Recording(path, line, number) for number, line in lines]
    return [Recording(path, text)]


def read_history(path: Path) -> list[Op]:
    """Reads the one history in a file or in the folder of a run.

    Raises HistoryError if there is none, or more than one.
    """
    recordings = histories(path)
    if len(recordings) > 1:
        raise HistoryError(
            f"{path} holds {len(recordings):,} histories, a line each, where one is wanted; "
            "`maelstrom check` judges them all"
        )
    return recordings[0].ops()


def _from_edn(text: str, cut_off: bool) -> list[Op]:
    """Returns the events in a text: maps, or sequences of maps. Raises EDNError.

    `cut_off`: the last line may end inside an event, which is then skipped.
    """
    ops: list[Op] = []
    invocations: dict[Any, Op] = {}  # last invocation of each process
    try:
        for line, form in edn.read_forms(text):
            for entry in form if isinstance(form, list) else [form]:
                try:
                    op = _event(entry, len(ops), invocations)
                    if ops and op.index <= ops[-1].index:
                        why = f"each index must be greater than the last one, {ops[-1].index}"
                        raise ValueError(why)
                except ValueError as error:
                    why = f"entry {len(ops) + 1} is not an event: {error}: "
                    why += show(entry, 200)
                    raise EDNError(line, why) from error
                ops.append(op)
    except EDNError as error:
        if not (ops and cut_off and error.is_truncated):
            raise
    return _with_keys(_normalise(ops))


def _normalise(ops: list[Op]) -> list[Op]:
    """Numbers processes that have names, and turns fractional times from seconds into ns."""
    numbers = count(1 + max((int(op.process) for op in clients(ops)), default=-1))
    names = defaultdict[int | str, int](lambda: next(numbers))
    unit = SECOND if any(isinstance(op.time, float) for op in ops) else 1
    if unit == 1 and not any(isinstance(op.process, str) for op in ops):
        return ops
    normalised = []
    for op in ops:
        is_named_client = isinstance(op.process, str) and op.process != "nemesis"
        process = names[op.process] if is_named_client else op.process
        normalised.append(replace(op, time=int(op.time * unit), process=process))
    return normalised


def _with_keys(ops: list[Op]) -> list[Op]:
    """Moves the key from a field `key` into the value: [key value], as Jepsen writes it.

    One event of an operation may lack the field. Other operations than those of registers and sets
    have no such key.
    """
    events = [op for op in clients(ops) if op.f in KEYED_OPERATIONS]
    keys = {op.index: key for op in events if (key := op.extra("key")) is not None}
    if not keys or all(has_key(op) for op in events if op.type == "invoke"):
        return ops
    for op, invocation in paired(events):
        for event, other in (op, invocation), (invocation, op):
            if other.index in keys:
                keys.setdefault(event.index, keys[other.index])
    if keyless := next((op for op in events if op.index not in keys), None):
        raise HistoryError(
            f"the {keyless.f} at index {keyless.index} has no field key, which other operations "
            "have: add it"
        )
    return [replace(op, value=[keys[op.index], op.value]) if op.index in keys else op for op in ops]


def _event(form: Any, index: int, invocations: dict[Any, Op]) -> Op:
    """Makes an event of a map. Raises ValueError for a missing or wrong entry.

    `invocations` has the last invocation of each process, for completions without an f or a value.
    Only an ok transaction must have a value: without it, nobody knows the result of its reads.
    """
    if not isinstance(form, dict):
        raise ValueError("it must be a map")
    if all(isinstance(key, str) for key in form):
        form = _from_json(form)

    if any(span <= {key.name.lower() for key in form} for span in FOREIGN_TIME_FIELDS):
        raise ValueError(
            'write two events for an operation, {"type": "invoke", ...} with the time of its start '
            'and {"type": "ok", ...} with that of its end, and sort all events by time'
        )
    has_value = Keyword("value") in form
    if not has_value and (names := {*map(Keyword, FOREIGN_VALUE_FIELDS)} & form.keys()):
        name = min(map(str, names))[1:]
        raise ValueError(f'its value is not read: rename "{name}" to "value"')

    def get(name: str, kind: Any, default: Any = None) -> Any:
        entry = form.get(Keyword(name), default)
        if not isinstance(entry, kind) or isinstance(entry, bool):
            expected = "an integer" if kind is int else "a number"
            expected = "a keyword, or a string in JSON" if kind is Keyword else expected
            raise ValueError(f":{name} must be {expected}, not {show(entry)}")
        return entry

    # The histories of Elle's README have only transactions. Then :f says nothing, and each
    # completion without a :process is one of a process of its own.
    value = form.get(Keyword("value"))
    is_transaction = isinstance(value, list) and all(
        isinstance(mop, list) and mop and isinstance(mop[0], Keyword) for mop in value
    )
    default_f = Keyword("txn") if is_transaction else None
    type_ = get("type", Keyword).name
    process = form.get(Keyword("process"), index if default_f and type_ != "invoke" else None)
    if type_ not in EVENT_TYPES:
        raise ValueError(f":type must be invoke, ok, fail or info, not {type_[:40]}")
    process_id = process.name if isinstance(process, Keyword) else get("process", int, process)
    invocation = invocations.get(process_id) if type_ != "invoke" else None
    f = get("f", Keyword, Keyword(invocation.f) if invocation else default_f).name
    if invocation and not has_value and (type_, f) != ("ok", "txn"):
        value = invocation.value
    op = Op(
        process=process_id,
        type=type_,
        f=f,
        value=value,
        time=get("time", (int, float), 0),
        index=get("index", int, index),
        error=form.get(Keyword("error")),
        extras={key: item for key, item in form.items() if key not in OP_FIELDS} or None,
    )
    if type_ == "invoke":
        invocations[process_id] = op
    return op


def _from_json(form: dict[str, Any]) -> dict[Keyword, Any]:
    """Makes keywords of the strings where Jepsen's histories have them.

    JSON made of EDN may keep a keyword's colon. It turns the keys in a poll's answer into strings,
    so the other keys of kafka become strings, too.
    """

    def word(item: Any) -> Any:
        return Keyword(item.removeprefix(":")) if isinstance(item, str) else item

    def micro_op(item: Any) -> Any:
        if not (isinstance(item, list) and item):
            return item
        f, *rest = word(item[0]), *item[1:]
        if f == Keyword("send"):
            rest[:1] = map(str, rest[:1])
        return [f, *rest]

    entries = {name.removeprefix(":"): item for name, item in form.items()}
    event = {
        name: word(item) if name in ("type", "f", "process") else item
        for name, item in entries.items()
    }
    f, value = str(event.get("f", ":txn")), event.get("value")
    if isinstance(value, list) and f in (":txn", ":send", ":poll"):
        event["value"] = [*map(micro_op, value)]
    elif isinstance(value, list) and f in (":assign", ":subscribe"):
        event["value"] = [*map(str, value)]
    return edn.keyed(event)


# EDN begins with a map, a sequence or a tag, possibly after comments. A log begins with words, or
# with words in brackets: `[jepsen worker 1]`.
EDN_START = re.compile(r"(?:[\s,]|;[^\n]*\n)*(?:[{(]|\[(?![a-z]+ )|#(?=[^\s#]))")
VECTOR_LINE = re.compile(r"\s*(?:\[.*\]|\(.*\))\s*")
LOG_LINE = re.compile(
    r"""(?:\s*|.*\bjepsen\.[\w.$-]+\s*[-:]?\s+)   # the prefix in a console or a log
        (\d+|:nemesis)\s+ :(invoke|ok|fail|info)\s+ :(\S+)\s+ (\S.*)""",
    re.VERBOSE,
)
MAX_LOG_LINES_PER_EVENT = 20  # a text with sparser events only quotes a log
UNDATED_LOG_LINE = re.compile(r"^\s*[A-Z]+\s+jepsen\.util\s+-\s+\d+\s+:", re.MULTILINE)


def _from_log(text: str) -> Iterator[Op]:
    """Yields the events in columns. Raises EDNError. The column behind the value is any text."""
    lines = text.split("\n")
    matches = ((number, LOG_LINE.match(line)) for number, line in enumerate(lines, 1))
    events = ((number, match) for number, match in matches if match)
    for index, (number, match) in enumerate(events):
        process, type, f, rest = match.groups()
        forms: list[Any] = []
        try:
            for _, form in edn.read_forms(rest):
                forms.append(form)
        except EDNError as problem:
            if forms:
                forms[1:] = [rest]
            elif process == ":nemesis" or number == len(lines):
                continue  # a nemesis logs any text; a killed run may cut off the last line
            else:
                raise EDNError(number, f"{problem.problem}: {match[0][:200]}") from problem
        value, error, *_ = *forms, None, None
        if process == ":nemesis":
            yield Op("nemesis", type, f, value, 0, index, error)
        elif error is None and isinstance(value, Keyword):  # `:fail :cas :timed-out`
            yield Op(int(process), type, f, None, 0, index, value)
        else:
            yield Op(int(process), type, f, value, 0, index, error)
