"""Clojure's sort order and hash order.

When a history contradicts itself, for example with two messages at one kafka offset, some of
Jepsen's checkers pick whichever candidate comes first in a hash set. To report the same anomalies,
we have to reproduce the iteration order of those sets.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import cmp_to_key, lru_cache
from typing import Any, TypeVar

from workbench.model import edn

T = TypeVar("T")
MASK_32 = 0xFFFFFFFF
TRIE_DEPTHS = range(1, 8)  # a 32-bit hash spans seven levels of five bits


def _compare(left: Any, right: Any) -> int:
    """Implements clojure.core/compare: nil sorts first, and shorter lists before longer ones.

    Raises TypeError(left, right) if the values are incomparable.
    """
    if left is None or right is None:
        return (left is not None) - (right is not None)
    if isinstance(left, list | tuple) and isinstance(right, list | tuple):
        if len(left) != len(right):
            return len(left) - len(right)
        return next((order for order in map(_compare, left, right) if order), 0)
    types = {type(left), type(right)}
    are_comparable = types <= {int, float} or types in ({str}, {bool})
    if not are_comparable:
        raise TypeError(left, right)
    return int(left > right) - int(left < right)


sort_key = cmp_to_key(_compare)


def try_sort(items: Iterable[T], key: Callable[[T], Any] = lambda item: item) -> list[T]:
    """Sorts as Clojure does. Keeps the original order if some items are incomparable."""
    unsorted = list(items)
    try:
        return sorted(unsorted, key=lambda item: sort_key(key(item)))
    except TypeError:
        return unsorted


# Clojure's and Bifurcan's hash sets are 32-way tries, so their iteration order follows from each
# member's path in the trie. Each level consumes five bits of the hash, lowest bits first.


def set_order_key(value: Any) -> tuple[int, ...]:
    """A sort key that orders integers as a Clojure set does. Other values compare equal."""
    if type(value) is not int or not edn.MIN_INT64 <= value <= edn.MAX_INT64:
        return ()
    return _trie_path(_murmur3(value))


def in_bifurcan_order(lists: Collection[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
    """Sorts lists of integers into the iteration order of a Bifurcan set, as used by Elle.

    Bifurcan stores each member at the first depth of its trie where the member's path is unique,
    and iterates over shallower members first.
    """
    paths = {member: _trie_path(_list_hash(member)) for member in lists}
    prefix_counts = Counter(path[:depth] for path in paths.values() for depth in TRIE_DEPTHS)

    def position(member: tuple[Any, ...]) -> tuple[int, tuple[int, ...]]:
        path = paths[member]
        unique_depths = (depth for depth in TRIE_DEPTHS if prefix_counts[path[:depth]] == 1)
        return next(unique_depths, TRIE_DEPTHS[-1]), path

    return sorted(lists, key=position)


@lru_cache(maxsize=100_000)
def _trie_path(code: int) -> tuple[int, ...]:
    return tuple((code >> shift) & 31 for shift in range(0, 32, 5))


def _list_hash(value: tuple[Any, ...]) -> int:
    """Returns Java's List.hashCode, mixed as in Bifurcan. Non-integer elements count as 0."""
    code = 1
    for element in value:
        number = element if isinstance(element, int) else 0
        code = (31 * code + (number ^ (number >> 32))) & MASK_32
    # Java folds a long into 32 bits by XORing its halves, which inverts a negative number's bits.
    if code >> 31:
        code ^= MASK_32
    code ^= (code >> 20) ^ (code >> 12)
    return code ^ (code >> 7) ^ (code >> 4)


@lru_cache(maxsize=100_000)
def _murmur3(number: int) -> int:
    """Returns Clojure's hash of an integer (clojure.lang.Murmur3/hashLong)."""
    if not number:
        return 0
    code = 0
    for word in (number & MASK_32, (number >> 32) & MASK_32):
        word = (word * 0xCC9E2D51) & MASK_32
        word = (_rotate_left(word, 15) * 0x1B873593) & MASK_32
        code = (_rotate_left(code ^ word, 13) * 5 + 0xE6546B64) & MASK_32

    code ^= 8  # the input length in bytes
    code ^= code >> 16
    code = (code * 0x85EBCA6B) & MASK_32
    code ^= code >> 13
    code = (code * 0xC2B2AE35) & MASK_32
    return code ^ (code >> 16)


def _rotate_left(word: int, bits: int) -> int:
    return (word << bits | word >> (32 - bits)) & MASK_32
