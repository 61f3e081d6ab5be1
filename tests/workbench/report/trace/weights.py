"""Weighs the messages of a long run, so that those are left out which say least of its failure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence, Set
from itertools import pairwise

from workbench.model import edn
from workbench.model.record import Record
from workbench.report import witness
from workbench.report.trace.exchanges import CHANGES_DATA, Exchange
from workbench.report.trace.wording import values_in

TYPE_WEIGHT = 0.3  # of a message's type, where a value weighs 1
MIN_WEIGHT_SHARE = 0.1  # of the greatest weight; a lighter line is left out


def weigh(record: Record, exchanges: Sequence[Exchange]) -> list[float]:
    """Returns how much each exchange has to do with the reason for the verdict.

    Its *clues* are the values and keys that the reason names, too. A rare clue weighs more than a
    common one, and an exchange weighs less the farther it is from those that the reason names.
    """
    keys, values = reason_numbers(record)
    clues = [_clues(exchange, keys, values) for exchange in exchanges]
    frequency = Counter[str]()  # of each clue and each type
    for exchange, shared in zip(exchanges, clues, strict=True):
        for feature in {*shared, exchange.first.type}:
            frequency[feature] += 1 + len(exchange.others)
    nodes, distances = _nodes_in_conflict(record), _distances(record, exchanges)

    weights = list[float]()
    for exchange, shared, distance in zip(exchanges, clues, distances, strict=True):
        message, reply = exchange.first, exchange.reply
        weight = sum(1 / frequency[clue] for clue in shared)
        if not nodes or (not exchange.has_client and nodes & {message.src, message.dest}):
            weight += TYPE_WEIGHT / frequency[message.type]
        if not CHANGES_DATA.search(message.body) or (reply and reply.type == "error"):
            weight /= 2
        weights.append(weight / math.sqrt(1 + distance))
    return _share_with_requests(exchanges, weights)


def _nodes_in_conflict(record: Record) -> set[str]:
    """Returns the nodes of the operations that contradict each other; none for one operation."""
    invocations = [invocation for _, invocation in witness.operations(record)]
    if len(invocations) < 2:
        return set()
    return {record.options.node_of(int(op.process)) for op in invocations}


def _distances(record: Record, exchanges: Sequence[Exchange]) -> list[int]:
    """Returns how far each exchange is from the nearest that the reason names, or from the end."""
    ids, end = witness.message_ids(record), len(exchanges)
    marks = [place for place, exchange in enumerate(exchanges) if ids & exchange.ids] or [end]
    return [min(abs(place - mark) for mark in marks) for place in range(end)]


def reason_numbers(record: Record) -> tuple[set[str], set[str]]:
    """Returns the integers in the keys of the first reason, and those in its keys and values."""
    reason = witness.first_reason(record)
    keys, values = (reason.keys, reason.values) if reason else ([], [])
    return {*values_in(edn.dumps(keys))}, {*values_in(edn.dumps([keys, values]))}


def _clues(exchange: Exchange, keys: Set[str], values: set[str]) -> set[str]:
    """Returns the keys and values of the reason that also occur in an exchange."""
    numbers = values_in(" ".join(message.body for message in exchange.both))
    clues = values & {*numbers}
    for key, value in pairwise(numbers):  # small values are everywhere, but not with this key
        if key in keys:
            clues |= {f"{key}:", f"{key}:{value if value in values else ''}"}
    return clues


def _share_with_requests(exchanges: Sequence[Exchange], alone: Sequence[float]) -> list[float]:
    """Lets a client's request, and the messages of its node until the reply, share weight.

    The request weighs as much as the heaviest of these messages, and each at least half as much.
    """
    weights, pending = [*alone], list[int]()  # places of the requests that nodes work on
    for place, exchange in enumerate(exchanges):
        message = exchange.first
        pending = [at for at in pending if exchanges[at].both[-1].sent_at >= message.sent_at]
        if exchange.has_client:
            pending.append(place)
            continue
        for request in pending:
            if exchanges[request].first.dest in (message.src, message.dest):
                weights[place] = max(weights[place], weights[request] / 2)
                weights[request] = max(weights[request], alone[place])
    return weights


def heaviest(weights: Sequence[float], max_lines: int) -> set[int]:
    """Returns the places of the heaviest lines, and -1 and the place after the last line.

    Each gap between them takes a line, too. All fit into `max_lines`, except that a line of
    infinite weight is always kept.
    """
    kept, room = {-1, len(weights)}, max_lines - 1  # at first, all is one gap
    min_weight = MIN_WEIGHT_SHARE * max((weight for weight in weights if weight < 1), default=0)
    for place in sorted(range(len(weights)), key=lambda at: (weights[at], at), reverse=True):
        # To split a gap costs two lines, to shorten it one, and to fill it none.
        weight, cost = weights[place], 2 - len(kept & {place - 1, place + 1})
        budget = room if weight > min_weight else 0
        if weight == math.inf or cost <= budget:
            kept.add(place)
            room -= cost
    return kept
