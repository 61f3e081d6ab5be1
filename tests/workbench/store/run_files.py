"""Creates a run's folder, writes a `Record` into it, and reads it back."""

from __future__ import annotations

import argparse
import errno
import json
import os
import re
import shlex
from collections.abc import Callable, Container
from dataclasses import is_dataclass
from datetime import datetime, timezone
from itertools import islice
from pathlib import Path
from typing import Any, TypeVar

from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.journal import MAX_BODY_CHARS, Envelope, Journal
from workbench.model.options import Options, launcher, to_argv
from workbench.model.record import Metadata, Pipes, Record, RequestTimeout
from workbench.model.verdict import Results
from workbench.store.history import read_history, to_edn, to_txt

RESULTS_FILE = "results.edn"
METADATA_FILE = "metadata.json"
JOURNAL_FILE = "messages.jsonl"
LOG_FILE = "jepsen.log"
# The subfolder of a run that holds its counterexample, in the same layout as any other run.
COUNTEREXAMPLE_FOLDER = "counterexample"
FINDING_TAG = "#finding"  # marks a Finding in metadata.json
# Maps the keys in messages.jsonl, other than "body", to attributes of Envelope.
ENVELOPE_FIELDS = {
    "id": "id",
    "src": "src",
    "dest": "dest",
    "sent": "sent_at",
    "received": "received_at",
    "type": "type",
    "msg_id": "msg_id",
    "in_reply_to": "in_reply_to",
    "lost": "lost",
    "claimed_src": "claimed_src",
}
# The errors from a file system without symlinks, such as a Windows drive under WSL.
NO_SYMLINK_ERRNOS = {errno.EPERM, errno.ENOTSUP, errno.ENOSYS}
Value = TypeVar("Value")


# Folders


def create_folder(workload: str) -> Path:
    """Creates the folder for a new run under the working directory. Raises OSError."""
    name = datetime.now(timezone.utc).strftime("%Y%m%dT%H%M%S.%fZ")
    folder = Path("store").absolute() / workload / name
    try:
        (folder / "node-logs").mkdir(parents=True)
    except OSError as error:
        message = f"cannot create the run's folder ({error.strerror})"
        raise OSError(error.errno, message, error.filename) from error
    return folder


def start_time(name: str) -> str:
    """Formats the name of a run's folder as a date and time. Other names are returned as is."""
    return re.sub(r"^(....)(..)(..)T(..)(..)(..)[.]\d+Z$", r"\1-\2-\3 \4:\5:\6 UTC", name)


def link_latest(folder: Path) -> None:
    """Points Maelstrom's three links to the newest run at this one, if symlinks are supported."""
    store = folder.parent.parent
    for link in folder.parent / "latest", store / "latest", store / "current":
        # Replace the link atomically, because concurrent runs may race here.
        temporary = link.with_name(f".{folder.name}-latest")
        try:
            temporary.symlink_to(folder.relative_to(link.parent))
            temporary.replace(link)
        except OSError as error:
            temporary.unlink(missing_ok=True)
            if error.errno not in NO_SYMLINK_ERRNOS:
                raise OSError(error.errno, error.strerror, str(link)) from error


def resolve_latest(path: Path) -> Path:
    """Replaces `latest` in a path with the newest run, if that symlink does not exist."""
    link = next((part for part in (path, *path.parents) if part.name == "latest"), None)
    if not link or link.exists():
        return path

    # A run's folder is named after its time, unlike that of its counterexample.
    pattern = "[0-9]*T[0-9]*/history.edn"
    files = [*link.parent.glob(pattern), *link.parent.glob(f"*/{pattern}")]
    runs = [file.parent for file in files]
    for run in sorted(runs, key=lambda run: run.name, reverse=True):
        if not _is_trial(run):
            return run / path.relative_to(link)
    return path


def _is_trial(folder: Path) -> bool:
    """Whether a run had the flag --trial, with which it does not update `latest`."""
    own_arguments, _, _node_arguments = recorded_command(folder).partition(" -- ")
    return "--trial" in own_arguments.split()


def drawings(folder: Path) -> list[Path]:
    """Lists the checkers' SVG diagrams of anomalies, relative to the run's folder."""
    paths = [*folder.glob("independent/*/linear.svg"), *folder.glob("elle/**/*.svg")]
    return sorted(path.relative_to(folder) for path in paths)


# Writing


def wants_report() -> bool:
    """Returns whether to write report.html and its inputs. MAELSTROM_REPORT=no disables them."""
    return os.environ.get("MAELSTROM_REPORT") != "no"


def write(path: Path, text: str) -> None:
    """Writes a file, creating its parent folders. On failure, raises OSError with the filename."""
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        path.write_text(text, encoding="utf-8", errors="replace")
    # An error during the write, such as a full disk, has no filename, so add it.
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from error


def write_run(record: Record) -> None:
    """Writes the command, history, metadata and journal. Raises OSError."""
    folder = record.folder
    write_log(record)
    write(folder / "history.edn", "".join(f"{to_edn(op)}\n" for op in record.history))
    write(folder / "history.txt", "".join(f"{to_txt(op)}\n" for op in record.history))
    if wants_report():
        write_metadata(record)
        if record.journal:
            write_journal(record)


def write_journal(record: Record) -> None:
    write(record.folder / JOURNAL_FILE, "".join(map(_journal_line, record.journal.values())))


def write_metadata(record: Record) -> None:
    metadata = {"options": record.options, **vars(record.metadata)}
    write(record.folder / METADATA_FILE, json.dumps(metadata, default=_to_json))


def write_results(record: Record, results: Results) -> None:
    """Writes results.edn. Any findings in `results` must already be rendered as text."""
    write(record.folder / RESULTS_FILE, f"{edn.pretty(results)}\n")


def write_log(record: Record, output: str = "") -> None:
    """Writes jepsen.log, which starts with the command line as in Jepsen."""
    command = record.options.command or (launcher(), "test", *to_argv(record.options))
    line = shlex.join(command).replace("\n", " ")
    write(record.folder / LOG_FILE, f"Command line:\n{line}\n{output}")


def _to_json(value: Any) -> Any:
    if isinstance(value, Finding):  # stored as EDN, because JSON has no keywords or sets
        return {FINDING_TAG: edn.dumps(value.to_edn())}
    return vars(value) if is_dataclass(value) else str(value)


def _journal_line(message: Envelope) -> str:
    header = json.dumps({key: getattr(message, name) for key, name in ENVELOPE_FIELDS.items()})
    fits = message.is_whole and len(message.body) < MAX_BODY_CHARS
    # A complete body is already JSON and is spliced in. A truncated one becomes a string.
    body = message.body if fits else json.dumps(shorten(message.body, MAX_BODY_CHARS))
    open_header = header.removesuffix("}")
    return f'{open_header}, "body": {body}}}\n'


# Reading


def read_run(folder: Path) -> Record:
    """Reads a run. Missing or corrupt files are skipped and listed in `unreadable_files`.

    Raises FileNotFoundError if the folder has neither a history nor results.
    """
    if not any((folder / name).exists() for name in ("history.edn", "history.txt", RESULTS_FILE)):
        raise FileNotFoundError(errno.ENOENT, "not a run's folder; see store/", str(folder))
    unreadable: dict[str, str] = {}

    def try_read(name: str, read: Callable[[Path], Value], default: Value) -> Value:
        try:
            return read(folder)
        except (OSError, ValueError) as error:
            unreadable[name] = str(error) if (folder / name).exists() else ""
            return default

    options, metadata = try_read(METADATA_FILE, _read_metadata, None) or (None, Metadata())
    return Record(
        options,
        folder,
        metadata=metadata,
        results=try_read(RESULTS_FILE, read_results, {}),
        history=try_read("history.edn", read_history, []),
        journal=try_read(JOURNAL_FILE, _read_journal, Journal()),
        unreadable_files=unreadable,
    )


def read_results(folder: Path) -> Results:
    """Reads results.edn. Raises OSError if it is missing, and ValueError if it is corrupt."""
    results = edn.loads((folder / RESULTS_FILE).read_text("utf-8"))
    if not isinstance(results, dict):
        raise ValueError("expected a map")
    return results


def _read_metadata(folder: Path) -> tuple[Options, Metadata]:
    text = (folder / METADATA_FILE).read_text("utf-8")
    try:
        data = json.loads(text, object_hook=_from_json)
        options = data.pop("options")
        for timeout in data["unanswered"]:
            timeout["pipes"] = {node: Pipes(**pipes) for node, pipes in timeout["pipes"].items()}
        data["unanswered"] = [RequestTimeout(**timeout) for timeout in data["unanswered"]]
        options["bin"] = Path(options["bin"])
        return Options(**options), Metadata(**data)
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"written by another version of the workbench ({error})") from error


def _from_json(data: dict[str, Any]) -> Any:
    return Finding.from_edn(edn.loads(data[FINDING_TAG])) if FINDING_TAG in data else data


def _read_journal(folder: Path) -> Journal:
    with (folder / JOURNAL_FILE).open(encoding="utf-8") as lines:
        return Journal(map(_parse_journal_line, lines))


def _parse_journal_line(line: str) -> Envelope:
    # Envelope keeps the body as text, so only the header needs to be parsed.
    header, _, body = line.partition(', "body": ')
    fields = {ENVELOPE_FIELDS[key]: value for key, value in json.loads(header + "}").items()}

    body = body.rstrip()[:-1]  # without the brace that closes the line
    is_whole = body.startswith("{")
    if not is_whole:  # a truncated body is stored as a string
        body = json.loads(body)
    return Envelope(**fields, body=body, is_whole=is_whole)


# Reading the command line of a recorded run (from the workbench or the real Maelstrom)


def recorded_command(folder: Path) -> str:
    """Returns the command from the top of jepsen.log, or ""."""
    match = re.search(r"Command line:\s*(\S.*)", _first_lines(folder / LOG_FILE, 50))
    return match[1] if match else ""


def recorded_option(folder: Path, *names: str) -> str:
    """Returns the value of a flag in the run's command, or ""."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument(*names, dest="value", nargs="?")
    try:
        argv = shlex.split(recorded_command(folder))
    except ValueError:  # Jepsen's log may have unbalanced quotes
        return ""
    args, _ = parser.parse_known_args(argv)
    return args.value or ""


def recorded_workload(folder: Path, workloads: Container[str]) -> str:
    """Returns the workload from the run's command, else from its parent folder's name, or ""."""
    parent = folder.resolve().parent.name
    from_folder = parent if parent in workloads else ""
    return recorded_option(folder, "--workload", "-w") or from_folder


def _first_lines(path: Path, count: int) -> str:
    try:
        with path.open(encoding="utf-8", errors="replace") as file:
            return "".join(islice(file, count))
    except OSError:
        return ""
