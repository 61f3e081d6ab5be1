"""Reads and writes a `Record`."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, TypeVar

from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.journal import MAX_BODY_CHARS, Envelope, Journal
from workbench.model.options import Options, launcher, to_argv
from workbench.model.record import Metadata, Pipes, Record, RequestTimeout
from workbench.store import folder as store
from workbench.store.history import read_history, to_edn, to_txt

METADATA_FILE = "metadata.json"
JOURNAL_FILE = "messages.jsonl"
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
    """Writes the run's files. Raises OSError with the name of one that cannot be written."""
    texts = {
        "history.edn": "".join(f"{to_edn(op)}\n" for op in record.history),
        "history.txt": "".join(f"{to_txt(op)}\n" for op in record.history),
    }
    if store.wants_report():
        form = {"options": vars(record.options), **asdict(record.metadata)}
        form["live_findings"] = [*form["live_findings"].values()]
        texts[METADATA_FILE] = json.dumps(form, default=str)
        if record.journal:
            texts[JOURNAL_FILE] = "".join(_journal_lines(record.journal))
    for name, text in texts.items():
        store.write(record.folder / name, text)
    write_results(record)


def write_results(record: Record, findings: Sequence[Finding] = ()) -> None:
    """Writes results.edn: the findings, the results, and the command as a comment."""
    command = record.options.command or (launcher(), "test", *to_argv(record.options))
    comment = f"{store.COMMAND_PREFIX}{shlex.join(command)}".replace("\n", " ")
    # The verdict stays the last entry: `serve` reads no more of a long file.
    forms = [finding.to_edn() for finding in findings]
    entry = {Keyword("findings"): forms} if forms else {}
    text = f"{comment}\n{edn.pretty(entry | record.results)}\n"
    store.write(record.folder / "results.edn", text)


def _read_metadata(folder: Path) -> tuple[Options, Metadata]:
    """Reads metadata.json. Raises OSError or ValueError if it is missing or faulty."""
    form: dict[str, Any] = json.loads((folder / METADATA_FILE).read_text("utf-8"))
    try:
        options = form.pop("options")
        live_findings = map(Finding.from_fields, form["live_findings"])
        form["live_findings"] = {finding.topic: finding for finding in live_findings}
        form["checker_findings"] = [*map(Finding.from_fields, form["checker_findings"])]
        form["violation"] = Finding.from_fields(rule) if (rule := form["violation"]) else None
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
