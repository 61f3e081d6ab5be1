"""The text that shows a failure on the console: a small run, or what matters of a long one."""

from __future__ import annotations

import shlex
from pathlib import Path

from workbench.model.options import launcher, to_argv
from workbench.model.record import Record
from workbench.report import html, trace
from workbench.search.attempt import REPEATS, SmallRun
from workbench.search.failure import failure_of
from workbench.store import folder as store

MAX_MESSAGES = 100_000  # of a run that is listed itself
MAX_COMMAND_CHARS = 1_000  # a longer command is only on the page


def of_given_run(record: Record) -> list[str]:
    """Returns the lines that tell a failed test, if no search has found a smaller one.

    If too few operations were ok, they are those of one operation.
    """
    if record.valid is not False or len(record.messages) > MAX_MESSAGES:
        return []
    if failure_of(record):
        return trace.format_trace(trace.build_trace(record))
    lines = (
        []
        if record.metadata.early_end
        else trace.format_trace(trace.failed_operation_trace(record))
    )
    heading = "An operation that was not ok, with all messages meanwhile:"
    return [heading, "", *lines] if 0 < len(lines) <= trace.MAX_LINES else []


def of_small_run(run: SmallRun, folder: Path) -> str:
    """Returns why a small run failed, its lines, and the command that repeats it, if it does.

    `folder` is that of the given test.
    """
    command = shlex.join([launcher(), "test", *to_argv(run.options)])
    if len(command) >= MAX_COMMAND_CHARS:
        report = folder.relative_to(Path.cwd()) / store.COUNTEREXAMPLE_FOLDER / html.FILE_NAME
        command = f"The command is in {report}."
    if run.repeated is None:
        advice = f"To try it again:\n{command}"
    elif run.repeated == REPEATS:
        advice = f"This repeats it:\n{command}"
    elif run.repeated:
        advice = f"This repeated it in {run.repeated} of {REPEATS} runs:\n{command}"
    else:
        advice = f"This is rare: the same test then passed {REPEATS} times."
    return "\n".join(["", run.why, "", *trace.format_trace(run.lines), "", advice, ""])
