"""The reasons of a verdict."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from ..clock import SECOND
from ..files.edn import Keyword
from ..files.finding import Finding
from ..files.history import Op, clients
from ..files.journal import Body, shown
from ..judge.verdict import Results, get, invalid_parts
from ..run.client import ERRORS, INDETERMINATE, MALFORMED, NET_TIMEOUT
from ..run.record import Record
from ..run.results import ABORTED
from ..run.workloads import UNJUDGED, wanted

TIMED_OUT = (NET_TIMEOUT, f"{INDETERMINATE}Client read timeout")
MOST = 4  # reasons that are told
MOST_ENDS = 3  # different errors in a sentence
OWN = 1000  # the first code of errors that a program may define
MOST_NAMED = 10  # processes in a sentence
FEW = 3  # operations after which one should have been ok
PATIENCE = 5 * SECOND  # ns in which right nodes may elect a leader, and keys get their values
MANY = 0.1  # part of the operations without a good reply that is told
DATA = {*map(Keyword, (ERRORS[code][0] for code in (20, 21, 22)))}  # errors that the data explain


def reasons(record: Record) -> Iterator[Finding]:
    """A node broke a rule, the run was aborted or cut short, or the checker found a fault."""
    facts, judged = record.facts, record.facts.judged
    if facts.broken:  # by a warning of the checker, by a rule of Raft, or during the run
        during = Finding(facts.broken, time=facts.end)
        broken = next((one for one in judged if one.text == facts.broken), during)
        yield replace(broken, text=f"Broken rule: {facts.broken}", severity="reason")
    if facts.crash:
        text = f"{ABORTED}{facts.crash}"
        yield Finding(text, severity="reason", node=facts.node, time=facts.end, topic="crash")
    if facts.cut_short:
        yield Finding(f"The run was {facts.cut_short}.", severity="reason")
    # If a node has ended the run, it does not matter that there was nothing to judge.
    others = [one for one in judged if one.text != facts.broken
              and (one.operations or not (facts.broken or facts.crash))]  # fmt: skip
    if get(record.results, "stats", "valid?") is False:  # `never_ok` says it
        others = [one for one in others if one.topic != UNJUDGED]
    # First why the run is not valid, and what can be shown
    others.sort(key=lambda one: (one.severity != "reason", not one.operations))
    for one in others[:MOST]:
        # The last line may be advice, which may be code.
        end = "" if one.text.endswith(".") or "\n" in one.text else "."
        yield replace(one, text=f"{one.text}{end}")
    if others[MOST:]:
        yield Finding("More reasons are in results.edn.", severity="note")


def never_ok(record: Record) -> Iterator[Finding]:
    """Operations of a kind were never ok, or fewer were ok than --availability asks for."""
    events = clients(record.history)
    was_ok, kinds = {op.f for op in events if op.type == "ok"}, {op.f for op in events}
    if record.facts.early or (
        record.options.is_small and get(record.results, "stats", "valid?") is True
    ):
        return
    for f in sorted(kinds - was_ok - record.workload.spared) if was_ok or len(kinds) == 1 else [""]:
        own, which = [op for op in events if f in ("", op.f)], f"{f} operation".strip()
        calls = (record.last_call_of(op) for op in own if op.type in ("fail", "info"))
        asked = next((call.request for call in calls if call and call.request.content), None)
        reply = asked and f"{wanted(asked.content, record.options.workload)}, to {asked.shown}"
        so = "was ok, so the test cannot be valid" if record.facts.end else "has been ok yet"
        yield Finding(
            f"No {which} {so}: {_ends(record, own)}.",
            reply or "", "reason", operations=tuple(op.index for op in own[:2]),
        )  # fmt: skip
    if was_ok and record.results and get(record.results, "availability", "valid?") is not True:
        part = get(record.results, "availability", "ok-fraction") or 0
        yield Finding(
            f"Only {part:.1%} of the operations were ok, too few for --availability: "
            f"{_ends(record, events)}.", _open(events), "reason",
        )  # fmt: skip


def none_yet(record: Record) -> str:
    """Says how the operations of a kind have ended in a test that still runs, if none was ok.

    Returns "" if it is too early to tell: a right node may refuse the first ones.
    """
    events = clients(record.history)
    was_ok = {op.f for op in events if op.type == "ok"} | record.workload.spared
    bad = [op for op in events if op.type in ("fail", "info") and not _is_of_data(op)]
    if record.options.nemesis or record.history[-1].time < record.facts.start + PATIENCE:
        bad = [op for op in bad if op.error == MALFORMED]
    count = max(Counter(op.f for op in bad if op.f not in was_ok).values(), default=0)
    return "\n".join(map(str, never_ok(record))) if count >= FEW else ""


def _is_of_data(op: Op) -> bool:
    """Whether an operation has failed because of the data, such as a key that does not exist."""
    return isinstance(op.error, list) and bool(DATA.intersection(op.error[:1]))


def not_ok(record: Record) -> Iterator[Finding]:
    """Many operations were not ok, and not because of the data."""
    events = clients(record.history)
    ended = [op for op in events if op.type != "invoke"]
    own = [op for op in ended if op.type != "ok" and not _is_of_data(op)]
    is_told = not get(record.results, "stats", "valid?") or not get(
        record.results, "availability", "valid?"
    )
    if not (record.facts.early or record.options.is_small or is_told) and (
        len(own) > MANY * len(ended)
    ):
        text = f"{len(own):,} of {len(ended):,} operations got no good reply: {_ends(record, own)}."
        yield Finding(text, _open(own), "note")


def _open(events: Sequence[Op]) -> str:
    """Says which codes to use, if nodes sent codes that Maelstrom does not define."""
    unknown = Keyword("unknown")
    if not any(isinstance(op.error, list) and op.error[:1] == [unknown] for op in events):
        return ""
    known = ", ".join(f"{code} ({name})" for code, (name, is_definite) in ERRORS.items()
                      if is_definite and code >= 11)  # fmt: skip
    return f"After such a code an operation may have been done. These codes exclude that: {known}"


def _ends(record: Record, events: Sequence[Op]) -> str:
    """Says how the operations ended that were not ok: the most common ends first."""
    found, first = Counter[str](), dict[str, str]()  # of the ends that differ only in numbers
    for op in events:
        if op.type in ("fail", "info"):
            call, how = record.last_call_of(op), "got a malformed reply"
            if op.error in TIMED_OUT:
                how = f"got no reply within {record.options.timeout:g} s"
            elif call and call.reply and call.reply.type == "error":
                how = f"got {told(call.reply.content)}"
            found[first.setdefault(re.sub(r"\d+", "0", how), how)] += 1
    kinds = [f"{count:,} of {found.total():,} {how}" for how, count in found.most_common(MOST_ENDS)]
    return ", ".join([*kinds, "..."] if len(found) > MOST_ENDS else kinds) or "none has ended"


def told(error: Body) -> str:
    """Names an error: the error 20 (key-does-not-exist), "not found"."""
    code = error.get("code")
    name = f" ({ERRORS[code][0]})" if type(code) is int and code in ERRORS else ""
    if type(code) is int and code < OWN and not name:
        name = ", which Maelstrom does not define"
    return f"the error {shown(code)}{name}, {shown(error.get('text'))}"


def whose_clients(record: Record) -> Iterator[Finding]:
    """Names the clients of the processes in the reasons, as messages do, and their nodes."""
    named = {index for one in record.facts.judged for index in one.operations}
    found = {int(op.process): f"{record.client_of(op)} of {record.options.node_of(int(op.process))}"
             for op in record.history if op.index in named}  # fmt: skip
    if found and record.options.node_count > 1:
        order = sorted(found)[:MOST_NAMED]
        text = ", ".join(f"process {process} is client {found[process]}" for process in order)
        yield Finding(f"P{text[1:]}.", severity="reason")


def kept(results: Results) -> list[Finding]:
    """Returns the findings in the results of a run that lacks files, as one of Maelstrom's does."""
    own = get(results, "findings") or ()
    found = [Finding(**{key.name: value for key, value in one.items()}) for one in own]
    return found or [*map(Finding, invalid_parts(results))]
