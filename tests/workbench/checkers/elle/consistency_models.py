"""Consistency models of transactions, and the anomalies that each of them forbids.

Names are those of Elle 0.2.2 (K. Kingsbury and P. Alvaro, Elle: Inferring isolation anomalies from
experimental observations, 2020). A model forbids the anomalies of its own row in `_ROWS`, and all
anomalies of the weaker models in that row. An anomaly thus rules out each model that forbids it,
and each stronger model.

    >>> sorted(forbidden_anomalies(["read-uncommitted"]))
    ['G0', 'PL-1-cycle-exists', 'cyclic-versions', 'duplicate-elements']
    >>> ruled_out({"lost-update"})[0]
    ['cursor-stability', 'update-atomic']
"""

from __future__ import annotations

from collections.abc import Iterable

from workbench.model.history import HistoryError

# Each row: model (Adya's name, if it differs), directly weaker models, anomalies that the model
# forbids in addition to theirs.
_ROWS = """
read-uncommitted (PL-1) | | G0 cyclic-versions duplicate-elements PL-1-cycle-exists
read-committed (PL-2) | read-uncommitted | G1a G1b G1c dirty-update future-read \
    incompatible-order PL-2-cycle-exists
monotonic-view (PL-2L) | read-committed |
monotonic-snapshot-read (PL-MSR) | read-committed |
monotonic-atomic-view | read-committed |
read-atomic | monotonic-atomic-view | internal
causal-cerone | read-atomic |
prefix | causal-cerone |
update-atomic | read-atomic | lost-update
parallel-snapshot-isolation | causal-cerone update-atomic |
cursor-stability (PL-CS) | read-committed | lost-update
consistent-view (PL-2+) | cursor-stability monotonic-view | G-single-item
forward-consistent-view (PL-FCV) | consistent-view |
update-serializable (PL-3U) | forward-consistent-view |
repeatable-read (PL-2.99) | cursor-stability monotonic-atomic-view | G-single-item \
    G-nonadjacent-item G2-item PL-2.99-cycle-exists
snapshot-isolation (PL-SI) | forward-consistent-view monotonic-atomic-view \
    monotonic-snapshot-read parallel-snapshot-isolation prefix | G-single-item G-nonadjacent-item \
    PL-SI-cycle-exists
view-serializable | |
serializable (PL-3) | repeatable-read update-serializable snapshot-isolation view-serializable | \
    PL-3-cycle-exists
strong-session-read-uncommitted (strong-session-PL-1) | read-uncommitted | G0-process \
    strong-session-PL-1-cycle-exists
strong-session-read-committed (strong-session-PL-2) | read-committed \
    strong-session-read-uncommitted | G1c-process strong-session-PL-2-cycle-exists
strong-session-snapshot-isolation | snapshot-isolation strong-session-read-committed | \
    G-single-item-process G-nonadjacent-item-process \
    strong-session-snapshot-isolation-cycle-exists
strong-session-serializable | serializable strong-session-snapshot-isolation | G2-item-process \
    strong-session-serializable-cycle-exists
strong-read-uncommitted (strong-PL-1) | strong-session-read-uncommitted | G0-realtime \
    strong-PL-1-cycle-exists
strong-read-committed (strong-PL-2) | strong-session-read-committed strong-read-uncommitted | \
    G1c-realtime strong-PL-2-cycle-exists
strong-snapshot-isolation | strong-session-snapshot-isolation strong-read-committed | \
    G-single-item-realtime G-nonadjacent-item-realtime strong-snapshot-isolation-cycle-exists
1SR | |
session-serializable | 1SR |
monotonic-reads | |
monotonic-writes | |
read-your-writes | |
writes-follow-reads | |
PRAM | monotonic-reads monotonic-writes read-your-writes |
causal | writes-follow-reads PRAM |
sequential | causal |
linearizable | sequential |
strong-serializable (PL-SS) | strong-session-serializable strong-snapshot-isolation linearizable \
    session-serializable | G2-item-realtime PL-SS-cycle-exists
"""

WEAKER_MODELS: dict[str, frozenset[str]] = {}  # by model; direct or not
FORBIDDEN_ANOMALIES: dict[str, frozenset[str]] = {}  # by model
ADYA_NAMES: dict[str, str] = {}  # by model, where the names differ; both are accepted
for _row in _ROWS.strip().split("\n"):
    (_name, *_adya), _below, _anomalies = map(str.split, _row.split("|"))
    WEAKER_MODELS[_name] = frozenset(_below).union(*(WEAKER_MODELS[model] for model in _below))
    _inherited = [FORBIDDEN_ANOMALIES[model] for model in _below]
    FORBIDDEN_ANOMALIES[_name] = frozenset(_anomalies).union(*_inherited)
    if _adya:
        ADYA_NAMES[_name] = _adya[0].strip("()")

ALIASES = {
    "strict-serializable": "strong-serializable",
    "conflict-serializable": "serializable",
    "ROLA": "update-atomic",
    **{adya: name for name, adya in ADYA_NAMES.items()},
}


def model_name(name: str) -> str:
    """Returns the name in `_ROWS` of a model with any name. Raises HistoryError for others."""
    model = ALIASES.get(name, name)
    if model not in WEAKER_MODELS:
        names = ", ".join(sorted({*WEAKER_MODELS, *ALIASES}))
        raise HistoryError(f"there is no consistency model {name[:80]}; there are: {names}")
    return model


def forbidden_anomalies(models: Iterable[str]) -> frozenset[str]:
    """Returns the anomalies that at least one of the models forbids."""
    return frozenset().union(*(FORBIDDEN_ANOMALIES[model_name(model)] for model in models))


def weaker_than(models: Iterable[str]) -> frozenset[str]:
    """Returns the models that are weaker than at least one of the given ones."""
    return frozenset().union(*(WEAKER_MODELS[model] for model in models))


def impossible_models(anomalies: Iterable[str]) -> set[str]:
    """Returns the models that forbid at least one of the anomalies."""
    types = set(anomalies)
    return {model for model, forbids in FORBIDDEN_ANOMALIES.items() if types & forbids}


def ruled_out(anomalies: Iterable[str]) -> tuple[list[str], list[str]]:
    """Returns Elle's `:not` and `:also-not`: the weakest models ruled out, and all others."""
    models = impossible_models(anomalies)
    weakest = {model for model in models if not models & WEAKER_MODELS[model]}
    return sorted(weakest), sorted(models - weakest)
