"""Tells what a run proves about its failure. Each function reads the record, and yields findings.

Nothing is guessed: a sentence here is true of whatever node was tested.
"""

from __future__ import annotations

import sys
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from ..clock import Interrupted
from ..files import store
from ..files.finding import SEVERITIES, Finding
from ..run.record import Record
from . import failures, notes, raft, reasons, requests
from .summary import summary

Look = Callable[[Record], Iterator[Finding]]

LOOKS: tuple[Look, ...] = (  # findings of one severity are told in this order
    raft.broken_rules,
    failures.live,
    notes.storm,
    requests.before_init,
    requests.unknown_to_a_service,
    requests.other_type,
    requests.unknown_to_a_node,
    failures.failures,
    requests.unanswered,
    notes.no_talk,
    reasons.never_ok,
    reasons.reasons,
    reasons.whose_clients,
    reasons.not_ok,
    notes.goals,
    notes.missed_rate,
)


def guarded(look: Look, record: Record) -> Iterator[Finding]:
    """Yields what a look finds. A mistake in it costs no verdict, but a line on stderr."""
    try:
        yield from look(record)
    except Exception as error:
        place = traceback.extract_tb(error.__traceback__)[-1]
        where = f"{place.filename}:{place.lineno}"
        print(f"maelstrom: a bug in an explanation, at {where}: {error!r}", file=sys.stderr)


def explain(record: Record) -> list[Finding]:
    """Returns the findings on a run, those that matter most first.

    Of those with one topic the first is told, with their number.

    Ctrl-C ends the explanation, and what was found is told. If files of the run are missing, what
    they had is unknown, so only its results are told.
    """
    if record.faulty:
        return reasons.kept(record.results)
    found = list[Finding]()
    try:
        for look in LOOKS:
            by_topic = defaultdict[str, list[Finding]](list)
            for one in guarded(look, record):
                by_topic[one.topic or one.text].append(one)
            for same in by_topic.values():
                found.append(replace(same[0], count=sum(one.count for one in same)))
    except Interrupted:
        pass
    return sorted(found, key=lambda one: SEVERITIES.index(one.severity))


def conclusion(record: Record, found: Sequence[Finding]) -> Iterator[str]:
    """Yields what is printed of a run. The cause precedes its effects."""
    if table := summary(record.history, record.results):
        yield "\n".join(["", *table, *filter(None, [record.workload.remark]), ""])
    for one in found:
        is_warning = one.severity == "warning" and record.valid is not False
        yield f"{'Warning: ' * is_warning}{one}" + "\n" * (one.severity == "cause")
    if record.valid and any(one.severity == "warning" for one in found):
        yield "As in the real Maelstrom, a warning is no failure. With --strict it is."
    if drawings := store.drawings(record.folder):
        more = f" and {len(drawings) - 1:,} more" if len(drawings) > 1 else ""
        here = record.folder.relative_to(Path.cwd())
        yield f"The reasons are drawn in {here}/{drawings[0]}{more}."
