"""Diagnostics for what the checkers find in a history."""

from __future__ import annotations

from typing import Any

from workbench.checkers.linearizable import NO_VALUE
from workbench.model.finding import Code
from workbench.model.history import show
from workbench.report.diagnostics.template import Fields, Template, case, joined

MAX_CYCLE_LINES = 40  # the middle of a longer cycle is omitted
KNOSSOS_HINT = (
    "<{needs_error_20}Maelstrom ignores error 20 (key-does-not-exist) and misses this anomaly. "
    "Pass --lenient to get the same verdict as Maelstrom.>"
    "<{knossos_accepts}Maelstrom ignores errors 20 and 22 and reads of nil, so it misses this "
    "anomaly.>"
)
ORIGIN = "<written by {by[0].client} {by[0].at}>< and seen by {by[1].client} {by[1].at}>"
TYPE_CHANGE_HINT = "<The integer {integer} was written, but it was read back as a {read_as}.>"
# For each kind of dependency edge, the text that explains why transaction {a} precedes {b}.
EDGES = {
    "process": "{first.client} ran {a} first",
    "realtime": "{a} completed {first.end}, and {b} began {second.start}",
    "wr": "{b} read {a}'s write of {version:edn} to key {key:edn}",
    "own-write": "{a} read {version:edn} from key {key:edn} before writing it",
    "ww": "{a} wrote {version:edn} to key {key:edn}, and {b} wrote the next version, {after:edn}",
    "rw": "{a} read {version:edn} from key {key:edn}, and {b} wrote the next version, {after:edn}",
    "initial": "{a} read the initial state of key {key:edn}, and {b} wrote {after:edn}",
}


def _register(fields: Fields) -> dict[str, Any]:
    """Describes a register's possible values, for example "2 (written by c1 at 0.100 s)"."""
    states = []
    for value, *indices in fields.details["states"]:
        origin = fields.fill(ORIGIN, by=[fields.event(index) for index in indices])
        state = "no value" if value == NO_VALUE else show(value)
        states.append(f"{state} ({origin})" if origin else state)
    if count := fields.details.get("unknown_writes"):
        states.append(f"the value of one of {count:,} writes with an unknown outcome")

    failed_write = fields.details.get("failed_write")
    source = None if failed_write is None else fields.event(failed_write)
    return {"held": joined(states, "or"), "source": source}


def _transaction_lines(fields: Fields) -> list[str]:
    return [
        f"T{number} = {op.value} ({op.client}, {op.type} {op.at})"
        for number, op in enumerate(fields.ops, 1)
    ]


def edge_lines(fields: Fields) -> list[str]:
    """Explains each edge of a dependency cycle. The last edge leads back to T1."""
    lines = []
    for source, (name, *access) in enumerate(fields.details["edges"]):
        target = (source + 1) % len(fields.ops)
        named = dict(zip(("key", "version", "after", "unread"), access, strict=False))
        named |= {"a": f"T{source + 1}", "b": f"T{target + 1}"}
        named |= {"first": fields.ops[source], "second": fields.ops[target]}

        if name == "wr" and target == source:
            kind = "own-write"
        elif name in ("ww", "rw") and named["version"] is None:
            kind = "initial"
        else:
            kind = name
        template = (
            f"{{a}} precedes {{b}} ({name}): {EDGES[kind]}"
            "<{unread} (that version was never read, so it is ordered after all that were)>"
        )
        lines.append(fields.fill(template, **named))
    return lines


def _abridged(lines: list[str]) -> str:
    half = MAX_CYCLE_LINES // 2
    if len(lines) > MAX_CYCLE_LINES:
        lines = [*lines[:half], f"... {len(lines) - 2 * half} more ...", *lines[-half:]]
    return "\n".join(lines)


def _txn(problem: str, evidence: str, hint: str = "", **cases: Template) -> Template:
    """Returns a template whose evidence refers to its operations as T1, T2, ..."""
    return Template(
        problem,
        evidence,
        hint,
        quote="{txns}",
        cases=cases,
        extra=lambda fields: {"txns": _abridged(_transaction_lines(fields))},
    )


TEMPLATES: dict[Code, Template] = {
    # Any workload
    "no-ok-operations": Template(
        "Nothing to check", "no operation succeeded<; {times:,} of {total:,} ended with {error}>"
    ),
    "uncheckable-history": Template("Cannot check the history", "{error}"),
    "inconclusive": Template(
        "Inconclusive history< for key {keys[0]}>",
        cases={
            "stopped-early": case("the run stopped before the final reads, which detect lost data"),
            "no-operations": case("it has no operations"),
            "no-adds": case("no element was added"),
            "no-reads": case("no read succeeded"),
            "never-read": case("no added element was ever read, and none is known to be lost"),
            "no-final-read": case("no final read succeeded, so the sum could not be checked"),
            "too-many-sums": case(
                "{adds:,} adds with an unknown outcome allow more than {limit:,} distinct sums"
            ),
            "over-budget": case(
                "too many operations were concurrent to check within {budget:,} configurations",
                "Try `maelstrom check` with a larger --budget. It will use more memory.",
            ),
        },
    ),
    # echo and unique-ids
    "echo-mismatch": Template(
        "Wrong echo",
        "{ops[0].client} sent {values[0]} {ops[0].start}, but received {values[1]}"
        "<{is_swapped}, the payload of another request>",
    ),
    "echo-failed": Template(
        "Failed echo",
        "{failures:,} of {total:,} requests returned a definite error",
        "This workload tolerates timeouts, but not definite errors.",
    ),
    "duplicate-id": Template("Duplicate ID", "{ops[0]} and {ops[1]} both returned {values[0]}"),
    "unordered-ids": Template(
        "Incomparable IDs",
        "Maelstrom's checker crashes because it cannot sort {values[0]} and {values[1]}",
        "Make all IDs strings, or all numbers.",
    ),
    # lin-kv
    "stale-read": Template(
        "Stale read",
        "{ops[0].client} read {values[0]} from {key} {ops[0].start}, but {ops[1].client}'s "
        "{write_of} {values[1]} completed {ops[1].end}",
        KNOSSOS_HINT,
        extra=lambda fields: {"write_of": "cas to" if fields.ops[1].f == "cas" else "write of"},
        cases={
            "absent": case(
                "{ops[0].client} got key-does-not-exist for {key} {ops[0].start}, but "
                "{ops[1].client}'s {write_of} {values[1]} completed {ops[1].end}"
            )
        },
    ),
    "non-linearizable": Template(
        "Non-linearizable {ops[0].f}",
        hint="<{source} would explain this value, but that operation was reported as "
        "failed. If an operation may have taken effect, return an indefinite error such as 13, so "
        "that its outcome is recorded as unknown (:info).\n>" + KNOSSOS_HINT,
        cases={
            "read": case(
                "{ops[0].client} read {values[0]} from {key} {ops[0].start}, but {key} held {held}"
            ),
            "absent": case(
                "{ops[0].client} got key-does-not-exist for {key} {ops[0].start}, but {key} held "
                "{held}"
            ),
            "cas": case(
                "{ops[0].client} changed {key} from {values[0]} to {values[1]} {ops[0].start}, but "
                "{key} held {held}"
            ),
            "mismatch": case(
                "{ops[0].client}'s cas from {values[0]} to {values[1]} {ops[0].start} got "
                "precondition-failed, but {key} held {held}"
            ),
        },
        extra=_register,
    ),
    # broadcast and g-set
    "lost-element": Template(
        "Lost element< in key {keys[0]}>",
        cases={
            "acknowledged": case(
                "{ops[0].client}'s {ops[0].f} of {values[0]} was acknowledged {ops[0].at}, but "
                "{values[0]} is missing from {ops[1]} and from all later reads"
            ),
            "read": case(
                "{ops[0].client} read {values[0]} {ops[0].at}, but {values[0]} is missing from "
                "{ops[1]} and from all later reads"
            ),
        },
    ),
    "late-element": Template(
        "Incomplete final read< of key {keys[0]}>",
        "{values[0]} was in the set {ops[0].at}, but {ops[1].client}'s final read {ops[1].start} "
        "did not return it",
    ),
    "repeated-element": Template(
        "Repeated element< in key {keys[0]}>", "{ops[0]} returned {times:,} copies of {values[0]}"
    ),
    "unexpected-element": Template(
        "Unexpected element< in key {keys[0]}>",
        "{ops[0]} returned {values[0]}, which no client had added",
        TYPE_CHANGE_HINT,
    ),
    # g-counter and pn-counter
    "wrong-final-count": Template(
        "Wrong final value",
        "{ops[0].client} read {values[0]} {ops[0].at}, but the acknowledged adds sum to {values[1]}"
        "<{has_unknown}, and the adds with an unknown outcome cannot explain the difference>",
    ),
    "impossible-count": Template(
        "Impossible read",
        "{ops[0].client} read {values[0]} {ops[0].at}, but the adds invoked by then allow only "
        "{values[1]} to {values[2]}",
    ),
    # kafka
    "inconsistent-offsets": Template(
        "Inconsistent offsets",
        "offset {offset} of {key} holds message {values[0]} according to {ops[0]}, but {values[1]} "
        "according to {ops[1]}",
    ),
    "duplicate": Template(
        "Duplicate message",
        "message {values[0]} of {key} is at offset {offsets[0]} according to {ops[0]}, but at "
        "offset {offsets[1]} according to {ops[1]}",
    ),
    "lost-write": Template(
        "Lost write",
        "{ops[0]} put message {values[0]} at offset {offsets[0]} of {key}, but no poll returned "
        "it, although polls reached offset {offsets[1]}",
    ),
    "unseen": Template(
        "Unseen messages in {key}",
        hint="<Message {values[0]} is at offset {offsets[0]}, but polls reached only offset "
        "{offsets[1]}.>< The slowest operation took {slowest:seconds}.>",
        cases={
            "unpolled": case("acknowledged but never polled: {listed:list}<{more}, ...>"),
            "unacknowledged": case("polled but never acknowledged: {listed:list}<{more}, ...>"),
        },
    ),
    "skipped-messages": Template(
        "Skipped messages in {key} ({type})",
        cases={
            "one-operation": case(
                "{ops[0]} jumped from offset {offsets[0]} to offset {offsets[1]}; missing "
                "messages: {listed:list}<{more}, ...>"
            ),
            "two-operations": case(
                "{ops[0]} ended at offset {offsets[0]}, and {ops[1]} resumed at offset "
                "{offsets[1]}; missing messages: {listed:list}<{more}, ...>"
            ),
        },
    ),
    "nonmonotonic-offsets": Template(
        "Offsets out of order in {key} ({type})",
        cases={
            "one-operation": case(
                "{ops[0]} has message {values[0]} at offset {offsets[0]}, followed by {values[1]} "
                "at offset {offsets[1]}"
            ),
            "two-operations": case(
                "{ops[0]} has message {values[0]} at offset {offsets[0]}, but {ops[1]} has "
                "{values[1]} at offset {offsets[1]}"
            ),
        },
    ),
    "precommitted-read": Template(
        "Precommitted read",
        "{ops[0]} polled its own message {values[0]} from {key} before committing it",
    ),
    # Transactions
    "model-violated": Template(
        "The history is not {models:and}",
        "it contains {types:and}",
        "{strongest}",
        extra=lambda fields: {
            "strongest": fields.fill("<It still satisfies {satisfied:and}.>")
            or "It does not satisfy any weaker model either."
        },
    ),
    "vacuous-model": Template(
        "Nothing to check",
        "no transactional anomaly violates {models:and}, so every history is valid",
        "Try --consistency-models strict-serializable or serializable.",
    ),
    "empty-transaction-graph": Template(
        "Nothing to check (empty-transaction-graph)",
        cases={
            "too-few": case(
                "no transaction depends on another",
                "<{is_invalid}Maelstrom treats this as invalid. >Increase --time-limit or --rate.",
            ),
            "no-dependencies": case(
                "none of the {oks:,} transactions depends on another",
                "<{is_invalid}Maelstrom treats this as invalid. >Check that reads return the "
                "values of earlier writes.",
            ),
            "kafka": case(
                "no send or poll depends on another, by real-time order or through a shared message"
            ),
        },
    ),
    "dependency-cycle": Template(
        "Dependency cycle ({type})",
        "these transactions have no valid order",
        quote="{txns}\n{steps}",
        extra=lambda fields: {
            "txns": _abridged(_transaction_lines(fields)),
            "steps": _abridged(edge_lines(fields)),
        },
    ),
    "cycle-exists": Template(
        "Dependency cycle ({type})",
        "the transactions at indices {indices:edn} form a cycle of {edges:and} edges"
        "<{allows_rw}, each optionally followed by an rw edge>, which {model} forbids",
    ),
    "aborted-read": _txn(
        "Aborted read (G1a)",
        "T1 read {values[0]} from {key}, but T2, which wrote that value, failed",
        poll=case("T1 polled message {values[0]} from {key}, but T2, which sent it, failed"),
    ),
    "intermediate-read": _txn(
        "Intermediate read (G1b)",
        "T1 read {values[0]} from {key}, which was not T2's final write to that key",
    ),
    "lost-update": _txn(
        "Lost update",
        "these transactions all read {values[0]} from {key} and then wrote to that key, so none "
        "of them saw the others' writes",
    ),
    "internal": _txn(
        "Internal inconsistency",
        "T1 read {values[0]} from {key}, but its own earlier operations imply {values[1]}",
        "<This is allowed under {allowed_by:and}.>",
    ),
    "future-read": _txn("Future read", "T1 read {values[0]} from {key} before appending it"),
    "duplicate-elements": _txn(
        "Duplicate elements", "T1 read {values[0]} from {key}, but each element was appended once"
    ),
    "dirty-update": _txn(
        "Dirty update",
        "T2 appended {values[1]} to {key} after T1's {values[0]}, but T1 failed",
    ),
    "incompatible-order": Template(
        "Incompatible order",
        "{key} was read as both {values[0]} and {values[1]}, and neither is a prefix of the other",
    ),
    "cyclic-versions": Template(
        "Cyclic versions",
        "the values {values:and} of {key} have no valid order, because each was read by a "
        "transaction that then wrote another of them",
    ),
    "garbage-read": Template(
        "Garbage read",
        "{ops[0]} read {values[0]} from {key}, but no other transaction wrote that value",
        TYPE_CHANGE_HINT,
        cases={
            "list": case(
                "a read of {key} returned {values[0]}, which no transaction appended, so the "
                "history cannot be checked"
            ),
            "poll": case(
                "{ops[0]} returned message {values[0]} of {key}, which no client sent, so the "
                "history cannot be checked"
            ),
        },
    ),
    "non-repeatable-read": Template(
        "Non-repeatable read",
        "{ops[0]} read nil and then {values[0]} from {key}, without writing to it",
    ),
    "always-nil": Template(
        "Writes are never visible",
        "no transaction ever read a value written by another transaction, even after the write had "
        "been acknowledged",
    ),
    "changed-transaction": Template(
        "Reply does not match its request",
        "{ops[0].client} sent {values[0]} {ops[0].start}, but received {values[1]}",
        "A reply must repeat the reads and writes of its request. As in Maelstrom, the verdict is "
        "based on what the replies contain, not on what was requested.",
    ),
}
