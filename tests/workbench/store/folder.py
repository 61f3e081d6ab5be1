"""The folder of a run: store/<workload>/<time>/, and links such as store/latest, as in Jepsen."""

from __future__ import annotations

import argparse
import errno
import os
import re
import shlex
from collections.abc import Container
from datetime import datetime, timezone
from itertools import islice
from pathlib import Path

# Errors of a file system without symbolic links, such as that of a Windows drive
NO_SYMLINK_ERRNOS = {errno.EPERM, errno.ENOTSUP, errno.ENOSYS}
COMMAND_PREFIX = "; command: "  # begins the first line of results.edn
LOG_FILE = "jepsen.log"  # a run's console output and results
COUNTEREXAMPLE_FOLDER = (
    "counterexample"  # in a run's folder; holds a small run that fails in the same way
)


def make(workload: str) -> Path:
    """Makes the folder of a new run, in the working directory. Raises OSError if that fails."""
    name = datetime.now(timezone.utc).strftime("%Y%m%dT%H%M%S.%fZ")
    folder = Path("store").absolute() / workload / name
    try:
        (folder / "node-logs").mkdir(parents=True)
    except OSError as error:
        why = f"cannot make the run's folder in the working directory ({error.strerror})"
        raise OSError(error.errno, why, error.filename) from error
    return folder


def write(path: Path, text: str) -> None:
    """Writes a file. Raises OSError with its name."""
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        path.write_text(text, encoding="utf-8", errors="replace")
    except OSError as error:  # the error of a full disk lacks the file's name
        raise OSError(error.errno, error.strerror, str(path)) from error


def find(path: Path) -> Path:
    """Replaces `latest` in a path by the newest run, if that link does not exist."""
    link = next((part for part in (path, *path.parents) if part.name == "latest"), None)
    if not link or link.exists():
        return path
    files = [*link.parent.glob("*/history.edn"), *link.parent.glob("*/*/history.edn")]
    run = max((file.parent for file in files), key=lambda run: run.name, default=link)
    return run / path.relative_to(link)


def command(folder: Path) -> str:
    """Returns the command of a run: from our results.edn, or from the start of Jepsen's log.

    Returns "" if no command is found.
    """
    line = _first_lines(folder / "results.edn", 1)
    if line.startswith(COMMAND_PREFIX):
        return line.removeprefix(COMMAND_PREFIX).strip()
    match = re.search(r"Command line:\s*(\S.*)", _first_lines(folder / LOG_FILE, 50))
    return match[1] if match else ""


def workload(folder: Path, workloads: Container[str]) -> str:
    """Returns the workload of a run: from its command, or from the name of its parent folder.

    Returns "" if the command names no workload, and the parent's name is not in `workloads`.
    """
    parent = folder.resolve().parent.name
    return option(folder, "--workload", "-w") or (parent if parent in workloads else "")


def option(folder: Path, *names: str) -> str:
    """Returns the value of an option in the command of a run; "" if the command lacks it."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument(*names, dest="value", nargs="?")
    try:
        words = shlex.split(command(folder))
    except ValueError:  # a quotation mark without its partner, in Jepsen's log
        return ""
    return parser.parse_known_args(words)[0].value or ""


def start_time(name: str) -> str:
    """Formats a run's name as a readable time. Returns any other name unchanged."""
    return re.sub(r"^(....)(..)(..)T(..)(..)(..)[.]\d+Z$", r"\1-\2-\3 \4:\5:\6 UTC", name)


def drawings(folder: Path) -> list[Path]:
    """Lists the checkers' drawings: keys that are not linearizable, and cycles of transactions."""
    paths = [*folder.glob("independent/*/linear.svg"), *folder.glob("elle/**/*.svg")]
    return sorted(path.relative_to(folder) for path in paths)


def wants_report() -> bool:
    """Tells whether to write report.html after a run: yes, unless $MAELSTROM_REPORT is "no"."""
    return os.environ.get("MAELSTROM_REPORT") != "no"


def _first_lines(path: Path, lines: int) -> str:
    """Returns a file's first lines; "" if it cannot be read."""
    try:
        with path.open(encoding="utf-8", errors="replace") as file:
            return "".join(islice(file, lines))
    except OSError:
        return ""


def link(folder: Path) -> None:
    """Links a run as the latest one."""
    _link(folder.parent / "latest", folder)
    _link(folder.parent.parent / "latest", folder)


def _link(name: Path, folder: Path) -> None:
    """Links `name` to the folder, atomically: another run may do the same at the same time.

    If the file system has no links, does nothing: `find` then looks for the newest run.
    """
    new = name.with_name(f".{folder.name}-{name.name}")
    try:
        new.symlink_to(folder.relative_to(name.parent))
        new.replace(name)
    except OSError as error:
        new.unlink(missing_ok=True)
        if error.errno not in NO_SYMLINK_ERRNOS:
            raise OSError(error.errno, error.strerror, str(name)) from error
