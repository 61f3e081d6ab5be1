"""A small run as a list: who sent what to whom, until the failure has shown itself.

    ▶  0.012  c5 → n0      write key=1 value=3
              n0 → lin-kv  write key=1 value=3  → write_ok

▶ marks the operations that contradict each other. A reply shares the line of its request if nothing
happened to both in between. What is repeated stands once. What was said before the first operation,
such as init and topology, is left out; of a long run, what has least in common with the failure.

    exchanges   chooses the messages, and folds repetitions
    weights     says which of them matter most
    wording     writes a message
    lines       makes the lines
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby

from workbench.model.history import clients
from workbench.model.journal import Envelope, Journal
from workbench.model.record import Record
from workbench.report.trace.lines import Line, of_kills_and_pauses, of_messages, of_network
from workbench.report.trace.weights import heaviest
from workbench.report.trace.wording import seconds
from workbench.workloads import workload_of

__all__ = ["Line"]
MARK = "▶"
MAX_LINES = 30  # that are printed of a run


def build_trace(record: Record) -> list[Line]:
    """Returns the lines that tell a run. A message to several nodes has one line."""

    def appearance(line: Line) -> tuple[object, ...]:
        return seconds(line.time), line.names[0], line.text, line.weight == math.inf

    lines = list[Line]()
    for line in sorted([*of_messages(record), *of_kills_and_pauses(record), *of_network(record)]):
        receivers = line.names[1:]
        last = lines[-1] if lines else None
        if last and appearance(last) == appearance(line) and not {*receivers} & {*last.names}:
            weight = max(last.weight, line.weight)
            lines[-1] = last._replace(names=last.names + receivers, weight=weight)
        else:
            lines.append(line)
    return lines


def format_trace(lines: Sequence[Line]) -> list[str]:
    """Returns the text of a listing. Of a long one the lightest lines are left out."""
    kept, last, texts = {*range(len(lines))}, "", list[str]()
    if len(lines) > MAX_LINES:
        kept &= heaviest([line.weight for line in lines], MAX_LINES)
    who = [" → ".join(filter(None, [line.names[0], " ".join(line.names[1:])])) for line in lines]
    width = max((len(who[place]) for place in kept), default=0)
    for is_kept, places in groupby(range(len(lines)), kept.__contains__):
        if not is_kept:
            types = Counter(lines[place].type for place in places)
            commonest = ", ".join(type for type, _ in types.most_common(3))
            texts.append(f"        ... {types.total()} more: {commonest}")
            continue
        for place in places:
            line = lines[place]
            mark, time = MARK if line.weight == math.inf else " ", seconds(line.time)
            moment = "" if time == last and mark != MARK else time
            texts.append(f"{mark}{moment:>7}  {who[place]:{width}}  {line.text}")
            last = time
    return texts


def failed_operation_trace(record: Record) -> list[Line]:
    """Returns the lines of an operation that was not ok, and of all messages meanwhile.

    Kinds of operations that were never ok come first. It takes the first short one, else the
    shortest.
    """
    events = [
        op for op in clients(record.history) if op.f not in workload_of(record.options).may_all_fail
    ]
    was_ok = {op.f for op in events if op.type == "ok"}
    failed = [op for op in events if op.type in ("fail", "info")]
    stretches, times = list[Sequence[Envelope]](), [message.sent_at for message in record.messages]
    for ended in [op for op in failed if op.f not in was_ok] or failed:
        _, begun = record.operations[ended.index]
        first, last = bisect_left(times, begun.time), bisect_right(times, ended.time)
        stretches.append(record.messages[first:last])
    stretches = [stretch for stretch in stretches if stretch]
    short_ones = (stretch for stretch in stretches if len(stretch) <= MAX_LINES)
    messages = next(short_ones, min(stretches, key=len, default=()))
    return build_trace(replace(record, journal=Journal(messages)))
