"""Reads and writes a `Record`."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from dataclasses import is_dataclass
from pathlib import Path
from typing import Any, TypeVar

from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.journal import MAX_BODY_CHARS, Envelope, Journal
from workbench.model.options import Options, launcher, to_argv
from workbench.model.record import Metadata, Pipes, Record, RequestTimeout
from workbench.model.verdict import Results
from workbench.store import folder as store
from workbench.store.history import read_history, to_edn, to_txt

METADATA_FILE = "metadata.json"
JOURNAL_FILE = "messages.jsonl"
FINDING_TAG = "#finding"
RUN_FILES = ("history.edn", "history.txt", "results.edn")  # a run has at least one of these
HEADER_FIELDS = {  # of messages.jsonl, with the attributes that they hold
    "id": "id",
    "src": "src",
    "dest": "dest",
    "sent": "sent_at",
    "received": "received_at",
    "type": "type",
    "msg_id": "msg_id",
    "in_reply_to": "in_reply_to",
    "lost": "lost",
}
Value = TypeVar("Value")


def read_run(folder: Path) -> Record:
    """Reads a run, as far as its files can be read. Raises OSError if it has none."""
    if not any((folder / name).exists() for name in RUN_FILES):
        raise FileNotFoundError(2, "this is not the folder of a run, in store/", str(folder))
    faulty = dict[str, str]()

    def read_or_default(name: str, read: Callable[[], Value], default: Value) -> Value:
        try:
            return read()
        except (OSError, ValueError) as error:
            faulty[name] = str(error) if (folder / name).exists() else ""
            return default

    nothing: Any = None
    options, metadata = read_or_default(
        METADATA_FILE, lambda: _read_metadata(folder), (nothing, Metadata())
    )
    path = folder / "results.edn"
    results = read_or_default(path.name, lambda: edn.loads(path.read_text("utf-8")), nothing)
    return Record(
        options,
        folder,
        read_or_default("history.edn", lambda: read_history(folder), []),
        read_or_default(JOURNAL_FILE, lambda: _read_journal(folder), Journal()),
        metadata,
        results if isinstance(results, dict) else {},
        unreadable_files=faulty,
    )


def write_run(record: Record) -> None:
    """Writes the history, metadata and journal. Raises OSError with the name of the file."""
    texts = {
        "history.edn": "".join(f"{to_edn(op)}\n" for op in record.history),
        "history.txt": "".join(f"{to_txt(op)}\n" for op in record.history),
    }
    if store.wants_report():
        form = {"options": record.options, **vars(record.metadata)}
        texts[METADATA_FILE] = json.dumps(form, default=_to_json)
        if record.journal:
            texts[JOURNAL_FILE] = "".join(_journal_lines(record.journal))
    for name, text in texts.items():
        store.write(record.folder / name, text)


def write_results(record: Record, results: Results) -> None:
    """Writes results.edn: the command as a comment, then `results`, with its findings rendered."""
    command = record.options.command or (launcher(), "test", *to_argv(record.options))
    comment = f"{store.COMMAND_PREFIX}{shlex.join(command)}".replace("\n", " ")
    store.write(record.folder / "results.edn", f"{comment}\n{edn.pretty(results)}\n")


def _to_json(value: Any) -> Any:
    """Converts a value for metadata.json. Findings become EDN, because their values are EDN."""
    if isinstance(value, Finding):
        return {FINDING_TAG: edn.dumps(value.to_edn())}
    return vars(value) if is_dataclass(value) else str(value)


def _from_json(form: dict[str, Any]) -> Any:
    return Finding.from_edn(edn.loads(form[FINDING_TAG])) if FINDING_TAG in form else form


def _read_metadata(folder: Path) -> tuple[Options, Metadata]:
    """Reads metadata.json. Raises OSError or ValueError if it is missing or faulty."""
    text = (folder / METADATA_FILE).read_text("utf-8")
    try:
        form = json.loads(text, object_hook=_from_json)
        options = form.pop("options")
        for request in form["unanswered"]:
            request["pipes"] = {name: Pipes(**pipes) for name, pipes in request["pipes"].items()}
        form["unanswered"] = [RequestTimeout(**request) for request in form["unanswered"]]
        return Options(**options | {"bin": Path(options["bin"])}), Metadata(**form)
    except (AttributeError, KeyError, TypeError) as error:  # the fields have changed
        raise ValueError(f"another version has written it ({error})") from error


def _journal_lines(journal: Journal) -> Iterator[str]:
    """Yields the lines of messages.jsonl."""
    for message in journal.values():
        head = json.dumps({key: getattr(message, name) for key, name in HEADER_FIELDS.items()})
        fits = message.is_whole and len(message.body) < MAX_BODY_CHARS
        # A whole body is JSON already. An excerpt becomes a JSON string.
        body = message.body if fits else json.dumps(shorten(message.body, MAX_BODY_CHARS))
        yield f'{head[:-1]}, "body": {body}}}\n'


def _read_journal(folder: Path) -> Journal:
    """Reads the messages of a run. OSError if there is no journal, ValueError if it is faulty."""

    def parse(line: str) -> Envelope:
        head, _, body = line.partition(', "body": ')  # to parse the head alone is faster
        body = body.rstrip()[:-1]
        is_whole = body.startswith("{")
        text = body if is_whole else json.loads(body)
        fields = json.loads(f"{head}}}")
        return Envelope(
            **{HEADER_FIELDS[key]: fields[key] for key in fields}, body=text, is_whole=is_whole
        )

    with (folder / JOURNAL_FILE).open(encoding="utf-8") as lines:
        return Journal(map(parse, lines))
