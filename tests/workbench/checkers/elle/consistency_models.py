"""Consistency models, and the anomalies that each forbids (elle.consistency-model).

A model forbids its own anomalies and those of every weaker model that it implies. So an anomaly
rules out the model that lists it in MODELS, and every stronger model.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from workbench.model.history import HistoryError, shorten


class Model(NamedTuple):
    implies: str = ""  # the next weaker models, separated by spaces
    forbids: str = ""  # the additional anomalies that this model forbids, separated by spaces
    adya: str = ""  # the model's name in Adya's hierarchy, if any


MODELS = {
    "read-uncommitted": Model(
        forbids="G0 cyclic-versions duplicate-elements PL-1-cycle-exists", adya="PL-1"
    ),
    "read-committed": Model(
        implies="read-uncommitted",
        forbids="G1a G1b G1c dirty-update future-read incompatible-order PL-2-cycle-exists",
        adya="PL-2",
    ),
    "monotonic-view": Model(implies="read-committed", adya="PL-2L"),
    "monotonic-snapshot-read": Model(implies="read-committed", adya="PL-MSR"),
    "monotonic-atomic-view": Model(implies="read-committed"),
    "read-atomic": Model(implies="monotonic-atomic-view", forbids="internal"),
    "causal-cerone": Model(implies="read-atomic"),
    "prefix": Model(implies="causal-cerone"),
    "update-atomic": Model(implies="read-atomic", forbids="lost-update"),
    "parallel-snapshot-isolation": Model(implies="causal-cerone update-atomic"),
    "cursor-stability": Model(implies="read-committed", forbids="lost-update", adya="PL-CS"),
    "consistent-view": Model(
        implies="cursor-stability monotonic-view", forbids="G-single-item", adya="PL-2+"
    ),
    "forward-consistent-view": Model(implies="consistent-view", adya="PL-FCV"),
    "update-serializable": Model(implies="forward-consistent-view", adya="PL-3U"),
    "repeatable-read": Model(
        implies="cursor-stability monotonic-atomic-view",
        forbids="G-single-item G-nonadjacent-item G2-item PL-2.99-cycle-exists",
        adya="PL-2.99",
    ),
    "snapshot-isolation": Model(
        implies="forward-consistent-view monotonic-atomic-view monotonic-snapshot-read "
        "parallel-snapshot-isolation prefix",
        forbids="G-single-item G-nonadjacent-item PL-SI-cycle-exists",
        adya="PL-SI",
    ),
    "view-serializable": Model(),
    "serializable": Model(
        implies="repeatable-read update-serializable snapshot-isolation view-serializable",
        forbids="PL-3-cycle-exists",
        adya="PL-3",
    ),
    "strong-session-read-uncommitted": Model(
        implies="read-uncommitted",
        forbids="G0-process strong-session-PL-1-cycle-exists",
        adya="strong-session-PL-1",
    ),
    "strong-session-read-committed": Model(
        implies="read-committed strong-session-read-uncommitted",
        forbids="G1c-process strong-session-PL-2-cycle-exists",
        adya="strong-session-PL-2",
    ),
    "strong-session-snapshot-isolation": Model(
        implies="snapshot-isolation strong-session-read-committed",
        forbids="G-single-item-process G-nonadjacent-item-process "
        "strong-session-snapshot-isolation-cycle-exists",
    ),
    "strong-session-serializable": Model(
        implies="serializable strong-session-snapshot-isolation",
        forbids="G2-item-process strong-session-serializable-cycle-exists",
    ),
    "strong-read-uncommitted": Model(
        implies="strong-session-read-uncommitted",
        forbids="G0-realtime strong-PL-1-cycle-exists",
        adya="strong-PL-1",
    ),
    "strong-read-committed": Model(
        implies="strong-session-read-committed strong-read-uncommitted",
        forbids="G1c-realtime strong-PL-2-cycle-exists",
        adya="strong-PL-2",
    ),
    "strong-snapshot-isolation": Model(
        implies="strong-session-snapshot-isolation strong-read-committed",
        forbids="G-single-item-realtime G-nonadjacent-item-realtime "
        "strong-snapshot-isolation-cycle-exists",
    ),
    "1SR": Model(),
    "session-serializable": Model(implies="1SR"),
    "monotonic-reads": Model(),
    "monotonic-writes": Model(),
    "read-your-writes": Model(),
    "writes-follow-reads": Model(),
    "PRAM": Model(implies="monotonic-reads monotonic-writes read-your-writes"),
    "causal": Model(implies="writes-follow-reads PRAM"),
    "sequential": Model(implies="causal"),
    "linearizable": Model(implies="sequential"),
    "strong-serializable": Model(
        implies="strong-session-serializable strong-snapshot-isolation linearizable "
        "session-serializable",
        forbids="G2-item-realtime PL-SS-cycle-exists",
        adya="PL-SS",
    ),
}
ALIASES = {
    "strict-serializable": "strong-serializable",
    "conflict-serializable": "serializable",
    "ROLA": "update-atomic",
    **{model.adya: name for name, model in MODELS.items() if model.adya},
}


def model_name(name: str) -> str:
    """Resolves an alias to a key of MODELS. Raises HistoryError for an unknown model."""
    if name not in MODELS and name not in ALIASES:
        names = ", ".join(sorted({*MODELS, *ALIASES}))
        raise HistoryError(f"unknown consistency model {shorten(name, 80)}; choose from: {names}")
    return ALIASES.get(name, name)


def weaker_than(models: Iterable[str]) -> set[str]:
    """Returns the models that any of `models` implies, directly or indirectly."""
    direct = {weaker for model in models for weaker in MODELS[model].implies.split()}
    if not direct:
        return set()
    return direct | weaker_than(direct)


def forbidden_anomalies(models: Iterable[str]) -> set[str]:
    """Returns the anomalies that any of `models` forbids. Accepts aliases."""
    names = set(map(model_name, models))
    implied = names | weaker_than(names)
    return {type for name in implied for type in MODELS[name].forbids.split()}


WEAKER_MODELS = {model: weaker_than([model]) for model in MODELS}
FORBIDDEN_ANOMALIES = {model: forbidden_anomalies([model]) for model in MODELS}


def violated_models(anomalies: Iterable[str]) -> set[str]:
    """Returns the models that forbid any of the anomalies."""
    types = set(anomalies)
    return {model for model, forbidden in FORBIDDEN_ANOMALIES.items() if types & forbidden}


def boundary(anomalies: Iterable[str]) -> tuple[list[str], list[str]]:
    """Returns the weakest violated models (Elle's `:not`) and the rest (`:also-not`)."""
    violated = violated_models(anomalies)
    weakest = {model for model in violated if not violated & WEAKER_MODELS[model]}
    return sorted(weakest), sorted(violated - weakest)


def cycle_exists_type(model: str) -> str:
    """Returns Elle's name for an unclassified cycle that violates the model."""
    return f"{MODELS[model].adya or model}-cycle-exists"
