"""Clojure's rules for comparing values, on which the verdicts of Jepsen's checkers depend."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import cmp_to_key, lru_cache
from typing import Any, TypeVar

from workbench.model import edn

T = TypeVar("T")
MASK_32 = 0xFFFFFFFF
TREE_LEVELS = range(1, 8)  # a hash of 32 bits fills seven levels of five bits


def compare(left: Any, right: Any) -> int:
    """Orders two values as Clojure's `compare` does: null first, shorter lists before longer ones.

    Raises TypeError, with the two values as its arguments, if they cannot be compared.
    """
    if left is None:
        return 0 if right is None else -1
    if right is None:
        return 1
    if isinstance(left, list | tuple) and isinstance(right, list | tuple):
        if len(left) != len(right):
            return len(left) - len(right)
        return next(filter(None, map(compare, left, right)), 0)
    left_is_number = isinstance(left, int | float) and not isinstance(left, bool)
    right_is_number = isinstance(right, int | float) and not isinstance(right, bool)
    same_type = type(left) is type(right) and isinstance(left, str | bool)
    if not same_type and not (left_is_number and right_is_number):
        raise TypeError(left, right)
    if left > right:
        return 1
    return -1 if left < right else 0


def clojure_sorted(items: Iterable[T], key: Callable[[T], Any] = lambda item: item) -> list[T]:
    """Sorts items by a value as Clojure does. Items without an order stay as they are."""
    members = list(items)
    by_value = cmp_to_key(compare)
    try:
        return sorted(members, key=lambda item: by_value(key(item)))
    except TypeError:
        return members


# The order of hash maps. They are trees of 32-way nodes: five bits of the hash choose the slot at
# each level, the lowest ones first.


def set_order_key(value: Any) -> tuple[int, ...]:
    """Returns a sort key that puts integers in the order in which Clojure iterates over a set.

    Values of other types are given no order.
    """
    if type(value) is not int or not edn.MIN_INT64 <= value <= edn.MAX_INT64:
        return ()
    return _slots(_hash(value))


def in_hash_set_order(lists: Collection[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
    """Sorts lists of integers as Elle's hash sets do, those of the library Bifurcan.

    The order is level by level. Each member is at the first level where no other shares its slot.
    """
    slots = {member: _slots(_list_hash(member)) for member in lists}
    sharing = Counter(path[:level] for path in slots.values() for level in TREE_LEVELS)

    def place(member: tuple[Any, ...]) -> tuple[int, tuple[int, ...]]:
        path = slots[member]
        return next((n for n in TREE_LEVELS if sharing[path[:n]] == 1), TREE_LEVELS[-1]), path

    return sorted(lists, key=place)


@lru_cache(maxsize=100_000)
def _slots(code: int) -> tuple[int, ...]:
    """Returns the slots of a hash, from the root on."""
    return tuple(code >> shift & 31 for shift in range(0, 32, 5))


def _list_hash(value: tuple[Any, ...]) -> int:
    """Returns a list's hash in Java, with the high bits mixed into the low ones, as Bifurcan does.

    Elements that are no integers count as 0.
    """
    code = 1
    for element in value:
        number = element if isinstance(element, int) else 0
        code = (31 * code + (number ^ number >> 32)) & MASK_32
    if code >> 31:  # folding a negative number's 64 bits to 32 inverts them
        code ^= MASK_32
    code ^= code >> 20 ^ code >> 12
    return code ^ code >> 7 ^ code >> 4


@lru_cache(maxsize=100_000)
def _hash(number: int) -> int:
    """Returns Clojure's hash of an integer: MurmurHash3 of its 64 bits (A. Appleby, 2008)."""
    if not number:
        return 0
    code = 0
    for word in (number & MASK_32, number >> 32 & MASK_32):
        word = _rotate(word * 0xCC9E2D51 & MASK_32, 15) * 0x1B873593 & MASK_32
        code = (_rotate(code ^ word, 13) * 5 + 0xE6546B64) & MASK_32
    code ^= 8  # number of hashed bytes
    code = (code ^ code >> 16) * 0x85EBCA6B & MASK_32
    code = (code ^ code >> 13) * 0xC2B2AE35 & MASK_32
    return code ^ code >> 16


def _rotate(word: int, bits: int) -> int:
    return (word << bits | word >> (32 - bits)) & MASK_32
