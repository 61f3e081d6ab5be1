"""Weighs the messages of a long run, so that those are left out which say least of its failure."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise

from ...run.record import Record
from .. import contradiction
from .exchanges import CHANGES, Exchange
from .wording import values_in

KEY = re.compile(r'\bkey "?(\d+)')  # in the reason for a verdict
TYPE = 0.3  # weight of a message's type, where that of a value is 1
LIGHT = 0.1  # part of the greatest weight; what weighs less is left out


def weighed(record: Record, exchanges: Sequence[Exchange]) -> list[float]:
    """Returns how much each exchange has in common with the contradiction.

    That is a value or a key that the reason names, or a node that was asked: much if few others
    have it, and if it is near.
    """
    pairs, why = contradiction.operations(record), contradiction.sentence(record)
    nodes = {record.options.node_of(int(begun.process)) for _, begun in pairs if len(pairs) > 1}
    clues = [_clues(exchange, why) for exchange in exchanges]
    frequency = Counter[str]()
    for exchange, shared in zip(exchanges, clues, strict=True):
        frequency.update(dict.fromkeys({*shared, exchange.first.type}, 1 + len(exchange.others)))
    ids = contradiction.message_ids(record)
    marks = [place for place, exchange in enumerate(exchanges) if ids & exchange.ids]
    weights = list[float]()
    for place, (first, reply, has_client, *_) in enumerate(exchanges):
        weight = sum(1 / frequency[clue] for clue in clues[place])
        if not nodes or (not has_client and nodes & {first.src, first.dest}):
            weight += TYPE / frequency[first.type]
        if not CHANGES.search(first.body) or (reply and reply.type == "error"):
            weight /= 2
        distance = min(abs(place - mark) for mark in marks or [len(exchanges)])
        weights.append(weight / math.sqrt(1 + distance))
    return _shared_with_work(exchanges, weights)


def _clues(exchange: Exchange, why: str) -> set[str]:
    """Returns the values and keys of the reason that an exchange has, too."""
    values, keys = {*values_in(why)}, {*KEY.findall(why)}
    numbers = values_in(" ".join(message.body for message in exchange.both))
    clues = values & {*numbers}
    for key, value in pairwise(numbers):  # small values are everywhere, but not with this key
        if key in keys:
            clues |= {f"{key}:", f"{key}:{value if value in values else ''}"}
    return clues


def _shared_with_work(exchanges: Sequence[Exchange], alone: Sequence[float]) -> list[float]:
    """Lets a client's request, and the messages of its node meanwhile, share their weights."""
    weights, requests = [*alone], list[int]()  # places of the requests that nodes work on
    for place, (first, _, has_client, *_) in enumerate(exchanges):
        requests = [at for at in requests if exchanges[at].both[-1].sent >= first.sent]
        for request in () if has_client else requests:
            if exchanges[request].first.dest in (first.src, first.dest):
                weights[place] = max(weights[place], weights[request] / 2)
                weights[request] = max(weights[request], alone[place])
        requests += [place] * has_client
    return weights


def heaviest(weights: Sequence[float], most: int) -> set[int]:
    """Returns the places of the heaviest lines. With a line for each gap they are `most`."""
    kept, room = {-1, len(weights)}, most - 1
    least = LIGHT * max((weight for weight in weights if weight < 1), default=0)
    for place in sorted(range(len(weights)), key=lambda place: (-weights[place], -place)):
        cost = 2 - len(kept & {place - 1, place + 1})
        if weights[place] == math.inf or cost <= room * (weights[place] > least):
            kept.add(place)
            room -= cost
    return kept
