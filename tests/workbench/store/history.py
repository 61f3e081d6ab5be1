"""Reads and writes histories in Jepsen's formats: EDN, JSON, and the columns of a log."""

from __future__ import annotations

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
    client_events,
    completed_operations,
    has_key,
    shorten,
    show,
    to_map,
)

# The entries of an event that have their own field in Op.
OP_FIELDS = {*map(Keyword, ("process", "type", "f", "value", "time", "index", "error"))}
# Operations on registers and sets. A history may give their key in a separate :key entry.
KEYED_OPERATIONS = ("read", "write", "cas", "add", "broadcast")
# Field names from other tools' history formats. The time fields indicate that one entry holds a
# whole operation, and the value fields are other names for :value. Ignoring such fields could
# produce a wrong verdict, so events that use them are rejected.
FOREIGN_TIME_FIELDS = ({"call", "return"}, {"start", "end"}, {"start_time", "end_time"})
FOREIGN_VALUE_FIELDS = {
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
}
EXAMPLE_EVENT = "{:process 0, :type :invoke, :f :read, :value nil}"
TYPE_NAMES = {Keyword: "a keyword (a string in JSON)", int: "an integer", (int, float): "a number"}
GZIP_MAGIC = b"\x1f\x8b"

# Distinguishes EDN from a log. EDN starts with a map, a sequence or a tag, possibly after comments.
# A log may start with a bracket too, as in `[jepsen worker 1]`, and must not match.
EDN_START = re.compile(r"(?:[\s,]|;[^\n]*\n)*(?:[{(]|\[(?![a-z]+ )|#(?=[^\s#]))")
VECTOR_LINE = re.compile(r"\s*(?:\[.*\]|\(.*\))\s*")
LOG_LINE = re.compile(
    r"""(?:\s*|.*\bjepsen\.[\w.$-]+\s*[-:]?\s+)   # the logger's prefix, if any
        (\d+|:nemesis)\s+ :(invoke|ok|fail|info)\s+ :(\S+)\s+ (\S.*)""",
    re.VERBOSE,
)
UNDATED_LOG_LINE = re.compile(r"^\s*[A-Z]+\s+jepsen\.util\s+-\s+\d+\s+:", re.MULTILINE)
# A file with more than this many lines per event is not parsed as a log, unless it is named *.log.
# Such a file is more likely a document that quotes a few events.
MAX_LOG_LINES_PER_EVENT = 20


# Writing


def to_edn(op: Op) -> str:
    """Formats an event as a line of history.edn."""
    return edn.dumps(to_map(op))


def to_txt(op: Op) -> str:
    """Formats an event as a line of history.txt. Jepsen's console uses the same columns."""
    process = f":{op.process}" if isinstance(op.process, str) else str(op.process)
    columns = [process, f":{op.type}", f":{op.f}", edn.dumps(op.value)]
    if op.error is not None:
        columns.append(edn.dumps(op.error))
    return "\t".join(columns)


# Reading


@dataclass(frozen=True, slots=True)
class Recording:
    """The unparsed text of one history."""

    path: Path
    text: str
    # If the file has one history per line, this history's line number; otherwise None.
    line: int | None = None

    @property
    def is_undated_log(self) -> bool:
        """Whether this is a log without timestamps, as Jepsen wrote them from 2014 to 2016."""
        return UNDATED_LOG_LINE.search(self.text) is not None

    @property
    def is_truncated(self) -> bool:
        """Whether this is EDN or JSON that ends mid-event. `ops` skips the unfinished event."""
        last = self.text.rstrip().rpartition("\n")[2]
        return bool(EDN_START.match(self.text)) and last.count("{") > last.count("}")

    def ops(self) -> list[Op]:
        """Parses the events. Raises HistoryError if the text is not a history."""
        try:
            if EDN_START.match(self.text):
                # A killed run can leave its last event unfinished, so tolerate that, unless this
                # file holds several histories.
                return _from_edn(self.text, allow_truncated=self.line is None)
            ops = list(_from_log(self.text))
            is_dense = MAX_LOG_LINES_PER_EVENT * len(ops) > self.text.count("\n")
            if ops and (".log" in self.path.suffixes or is_dense):
                return ops
        except EDNError as error:
            line = error.line + (self.line or 1) - 1
            raise HistoryError(f"{self.path}: line {line}: {error.problem}") from error
        raise HistoryError(
            f"no history found in {self.path}. Expected UTF-8 text with events such as "
            f"`{EXAMPLE_EVENT}`, the same in JSON, or columns such as `0 :invoke :read nil`"
        )


def histories(path: Path) -> list[Recording]:
    """Reads the histories in a file, which may be gzipped, or in a run's folder.

    If each line of the file is a vector, each line is a separate history. Raises HistoryError if
    the file cannot be read.
    """
    if path.is_dir():
        for name in ("history.edn", "history.txt", "jepsen.log"):
            if (path / name).is_file():
                return histories(path / name)
        raise HistoryError(f"{path} has no history.edn; expected a run's folder, like store/latest")

    text = _read_text(path)
    lines = [
        (number, line)
        for number, line in enumerate(text.split("\n"), 1)
        if line.strip() and not line.lstrip().startswith(";")
    ]
    if len(lines) > 1 and VECTOR_LINE.fullmatch(lines[0][1]):
        return [Recording(path, line, number) for number, line in lines]
    return [Recording(path, text)]


def _read_text(path: Path) -> str:
    """Reads a file that may be gzipped. Raises HistoryError."""
    try:
        content = path.read_bytes()
        if content.startswith(GZIP_MAGIC):
            content = gzip.decompress(content)
    except (OSError, EOFError, zlib.error) as error:
        problem = getattr(error, "strerror", None) or error
        raise HistoryError(f"cannot read {path}: {problem}") from error
    return content.decode("utf-8-sig", "replace")


def read_history(path: Path) -> list[Op]:
    """Parses the history in a file or a run's folder.

    Raises HistoryError unless the file contains exactly one history.
    """
    recordings = histories(path)
    if len(recordings) > 1:
        raise HistoryError(f"expected one history in {path}, but found {len(recordings):,}")
    return recordings[0].ops()


def _from_edn(text: str, allow_truncated: bool) -> list[Op]:
    """Parses events from maps or sequences of maps. Raises EDNError."""
    ops: list[Op] = []
    invocations: dict[Any, Op] = {}  # each process's latest invocation
    try:
        for line, form in _event_forms(text):
            try:
                op = _event(form, len(ops), invocations)
                if ops and op.index <= ops[-1].index:
                    raise ValueError(f":index must be greater than {ops[-1].index}")
            except ValueError as error:
                problem = (
                    f"event {len(ops) + 1} is malformed: {error}. "
                    f"Got {shorten(edn.dumps(form))}, expected a map like {EXAMPLE_EVENT}"
                )
                raise EDNError(line, problem) from error

            ops.append(op)
            if op.type == "invoke":
                invocations[op.process] = op
    except EDNError as error:
        if not (ops and allow_truncated and error.is_truncated):
            raise
    return _move_keys_into_values(_normalise(ops))


def _event_forms(text: str) -> Iterator[tuple[int, Any]]:
    """Yields (line, form) for each event. The events in a sequence all get its first line."""
    for line, form in edn.read_forms(text):
        if isinstance(form, list):
            for element in form:
                yield line, element
        else:
            yield line, form


def _normalise(ops: list[Op]) -> list[Op]:
    """Assigns process numbers to named clients, and converts fractional seconds to ns."""
    is_in_seconds = any(isinstance(op.time, float) for op in ops)
    has_names = any(isinstance(op.process, str) for op in ops)
    if not (is_in_seconds or has_names):
        return ops

    unit = SECOND if is_in_seconds else 1
    highest_number = max((int(op.process) for op in client_events(ops)), default=-1)
    unused_numbers = count(highest_number + 1)
    numbers = defaultdict[int | str, int](lambda: next(unused_numbers))

    normalised = []
    for op in ops:
        is_named_client = isinstance(op.process, str) and op.process != "nemesis"
        process = numbers[op.process] if is_named_client else op.process
        normalised.append(replace(op, time=int(op.time * unit), process=process))
    return normalised


def _move_keys_into_values(ops: list[Op]) -> list[Op]:
    """Rewrites `:key k, :value v` as Jepsen's `:value [k v]` in operations on registers and sets.

    The :key may be on the invocation, the completion, or both.
    """
    events = [op for op in client_events(ops) if op.f in KEYED_OPERATIONS]
    keys = {op.index: key for op in events if (key := op.extra("key")) is not None}
    if not keys:
        return ops
    if all(has_key(op) for op in events if op.type == "invoke"):  # the values are [k v] already
        return ops

    for operation in completed_operations(events):
        invoked, completed = operation.invocation.index, operation.completion.index
        if invoked in keys:
            keys.setdefault(completed, keys[invoked])
        elif completed in keys:
            keys[invoked] = keys[completed]

    for op in events:
        if op.index not in keys:
            raise HistoryError(
                f"the {op.f} at index {op.index} has no :key, but other operations do"
            )

    return [replace(op, value=[keys[op.index], op.value]) if op.index in keys else op for op in ops]


def _event(form: Any, index: int, invocations: dict[Any, Op]) -> Op:
    """Converts a map to an event. Raises ValueError if an entry is missing or has the wrong type.

    `invocations` maps each process to its latest invocation, from which a completion inherits a
    missing :f or :value. An ok transaction never inherits its value, because the invocation lacks
    the results of the reads.
    """
    if not isinstance(form, dict):
        raise ValueError("not a map")
    if all(isinstance(key, str) for key in form):
        form = _from_json(form)
    _reject_foreign_fields(form)

    type = _entry(form, "type", Keyword).name
    if type not in EVENT_TYPES:
        raise ValueError(f":type must be invoke, ok, fail or info, not {shorten(type)}")
    is_completion = type != "invoke"

    # Elle's example histories contain only transactions, and omit :f and :process.
    value = form.get(Keyword("value"))
    is_transaction = _is_transaction(value)
    default_f = Keyword("txn") if is_transaction else None
    default_process = index if is_transaction and is_completion else None
    process = _process(form, default_process)

    invocation = invocations.get(process) if is_completion else None
    if invocation:
        default_f = Keyword(invocation.f)
    f = _entry(form, "f", Keyword, default=default_f).name
    if invocation and Keyword("value") not in form and (type, f) != ("ok", "txn"):
        value = invocation.value

    extras = {key: item for key, item in form.items() if key not in OP_FIELDS}
    return Op(
        process=process,
        type=type,
        f=f,
        value=value,
        time=_entry(form, "time", (int, float), default=0),
        index=_entry(form, "index", int, default=index),
        error=form.get(Keyword("error")),
        extras=extras or None,
    )


def _entry(form: dict[Any, Any], name: str, kind: Any, default: Any = None) -> Any:
    """Returns an entry of an event. Raises ValueError unless it has the type `kind`."""
    entry = form.get(Keyword(name), default)
    if not isinstance(entry, kind) or isinstance(entry, bool):
        raise ValueError(f":{name} must be {TYPE_NAMES[kind]}, not {show(entry)}")
    return entry


def _process(form: dict[Any, Any], default: int | None) -> int | str:
    """Returns an event's process: a number, or a name such as "nemesis". Raises ValueError."""
    process = form.get(Keyword("process"))
    if isinstance(process, Keyword):
        return process.name
    return int(_entry(form, "process", int, default))


def _is_transaction(value: Any) -> bool:
    return isinstance(value, list) and all(
        isinstance(mop, list) and mop and isinstance(mop[0], Keyword) for mop in value
    )


def _reject_foreign_fields(form: dict[Any, Any]) -> None:
    names = {key.name.lower() for key in form if isinstance(key, Keyword)}
    if any(fields <= names for fields in FOREIGN_TIME_FIELDS):
        raise ValueError("an operation must be two events, an invocation and a completion")
    if Keyword("value") not in form and (fields := names & FOREIGN_VALUE_FIELDS):
        raise ValueError(f'rename "{min(fields)}" to "value"')


def _from_json(form: dict[str, Any]) -> dict[Keyword, Any]:
    """Converts strings to keywords wherever Jepsen's histories have them.

    JSON converted from EDN may keep the colon of a keyword. JSON also forces the keys in a kafka
    poll result to be strings, so all other kafka keys are converted to strings to match.
    """

    def keyword(item: Any) -> Any:
        return Keyword(item.removeprefix(":")) if isinstance(item, str) else item

    def micro_op(item: Any) -> Any:
        if not (isinstance(item, list) and item):
            return item
        f = keyword(item[0])
        arguments = item[1:]
        if f == Keyword("send") and arguments:
            arguments[0] = str(arguments[0])  # the kafka key
        return [f, *arguments]

    event = {name.removeprefix(":"): item for name, item in form.items()}
    for name in ("type", "f", "process"):
        if name in event:
            event[name] = keyword(event[name])

    f = str(event.get("f", ":txn"))
    value = event.get("value")
    if isinstance(value, list) and f in (":txn", ":send", ":poll"):
        event["value"] = [*map(micro_op, value)]
    elif isinstance(value, list) and f in (":assign", ":subscribe"):
        event["value"] = [*map(str, value)]
    return edn.keyed(event)


def _from_log(text: str) -> Iterator[Op]:
    """Parses lines of `process type f value [error]`, and skips all others. Raises EDNError."""
    lines = text.split("\n")
    matches = ((number, LOG_LINE.match(line)) for number, line in enumerate(lines, 1))
    events = ((number, match) for number, match in matches if match)
    for index, (number, match) in enumerate(events):
        process, type, f, rest = match.groups()
        try:
            value, error = _value_and_error(rest)
        except EDNError as problem:
            if process == ":nemesis" or number == len(lines):
                # Skip the line: the nemesis logs free text, and the last line may be truncated.
                continue
            raise EDNError(number, f"{problem.problem}: {shorten(match[0])}") from problem

        if process == ":nemesis":
            yield Op("nemesis", type, f, value, 0, index, error)
        elif error is None and isinstance(value, Keyword):  # `:fail :cas :timed-out`
            yield Op(int(process), type, f, None, 0, index, value)
        else:
            yield Op(int(process), type, f, value, 0, index, error)


def _value_and_error(columns: str) -> tuple[Any, Any]:
    """Parses the `value [error]` of a log line. Raises EDNError if the value is malformed."""
    forms = (form for _, form in edn.read_forms(columns))
    value = next(forms, None)
    try:
        remaining = list(forms)
    except EDNError:  # the error column can be arbitrary text, so keep the text of both columns
        return value, columns
    error = remaining[0] if remaining else None
    return value, error
