"""Extensible data notation, the format of Jepsen's histories and results.

    >>> loads('{:type :ok, :value [0 nil]}')
    {Keyword('type'): Keyword('ok'), Keyword('value'): [0, None]}
    >>> dumps({Keyword("valid?"): True, Keyword("keys"): [1, "a"]})
    '{:valid? true, :keys [1 "a"]}'

| EDN                                   | Python                              |
|---------------------------------------|-------------------------------------|
| `nil`, `true`, `"text"`               | `None`, `True`, `str`               |
| `1`, `1N`, `1.5`, `1.5M`              | `int`, `int`, `float`, `float`      |
| `:name`; `name`, `\\c`, `1/2`          | `Keyword`; `Symbol`                 |
| `[1 2]`, `(1 2)`                      | `list`                              |
| `{:a 1}`, `#{1 2}`                    | `dict`, `frozenset`                 |
| `#tag form`, `#_ form`, `; text`      | the untagged form; skipped; skipped |

Python's lists and dicts are not hashable, so a list or map that is a set member or a map key is
replaced by a Symbol that holds its EDN text. As in any Python set, 1 and true are the same member.
The reader also accepts JSON: it reads `null` as nil and skips the colon after a key.

Specification: https://github.com/edn-format/edn
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, ClassVar

MAX_DEPTH = 200  # limits nesting, because the recursive writer could overflow the stack
MIN_INT64, MAX_INT64 = -(2**63), 2**63 - 1  # integers outside this range get the suffix N


class EDNError(ValueError):
    """A syntax error on `line` (1-based).

    `is_truncated` means that the input is valid except for an unfinished form on its last line.
    """

    def __init__(self, line: int, problem: str, is_truncated: bool = False) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line
        self.problem = problem
        self.is_truncated = is_truncated


class Keyword:
    """A keyword: `Keyword("read")` is `:read`. It never compares equal to a string.

    Keywords are interned, so comparing and hashing them is fast.
    """

    __slots__ = ("name",)
    _by_name: ClassVar[dict[str, Keyword]] = {}
    name: str

    def __new__(cls, name: str) -> Keyword:
        keyword = cls._by_name.get(name)
        if keyword is None:
            keyword = cls._by_name[name] = super().__new__(cls)
            keyword.name = name
        return keyword

    def __reduce__(self) -> tuple[type, tuple[str]]:
        return Keyword, (self.name,)

    def __repr__(self) -> str:
        return f"Keyword({self.name!r})"

    def __str__(self) -> str:
        return f":{self.name}"


@dataclass(frozen=True, slots=True)
class Symbol:
    """A bare name such as `read`. It never compares equal to a string."""

    name: str

    def __str__(self) -> str:
        return self.name


class List(list[Any]):
    """A list that is written in parentheses, like a Clojure sequence."""


class TaggedMap(dict[Any, Any]):
    """A map that is written with a tag, like a Clojure record: `#my.Record{:a 1}`."""

    def __init__(self, tag: str, entries: Mapping[Any, Any]) -> None:
        super().__init__(entries)
        self.tag = tag


def keyed(entries: Mapping[str, Any]) -> dict[Keyword, Any]:
    """Returns a copy of the mapping with its keys converted to keywords."""
    return {Keyword(name): entry for name, entry in entries.items()}


def identity(value: Any) -> Any:
    """Returns a hashable key for `value` that follows Clojure's equality rules.

    In Python, 1 == 1.0 == True; in Clojure they are three different values. None, integers,
    strings, keywords and symbols are returned unchanged. Anything else becomes a Symbol that holds
    the value's EDN text, so `dumps` prints the key just like the original value.
    """
    if value is None or type(value) in (int, str) or isinstance(value, Keyword | Symbol):
        return value
    return Symbol(dumps(value, sort_keys=True))


# Reading

_TOKEN = re.compile(
    r"""
    [\s,]*
    (?: :(?![^\s,()\[\]{}";\\])                      # JSON's colon
      | (?P<atom>    (?: \\. | (?:\#\#)?[^\s,()\[\]{}";\\\#] ) [^\s,()\[\]{}";\\]* )
      | (?P<numbers> \[-?[0-9]{1,18}(?:[ ]-?[0-9]{1,18})*\] )  # fast path
      | (?P<open>    \#?\{ | \[ | \( )
      | (?P<close>   [\])}] )
      | (?P<string>  "[^"\\]*(?:\\.[^"\\]*)*" ) :?
      | (?P<discard> \#_ )
      | \#[^\s,()\[\]{}";\\]*                       # a tag, which is skipped
      | ;[^\n]*
      | (?P<unterminated> ["\\] ) .*
      | \Z )
    """,
    re.VERBOSE | re.DOTALL,
)
_INTEGER = re.compile(r"([-+]?[0-9]+)N?")
_FLOAT = re.compile(r"([-+]?[0-9]+(?:\.[0-9]*)?(?:[eE][-+]?[0-9]+)?)M?")
_LITERALS = {
    "nil": None,
    "null": None,
    "true": True,
    "false": False,
    "##Inf": math.inf,
    "##-Inf": -math.inf,
    "##NaN": math.nan,
}
_CLOSERS = {"{": "}", "#{": "}", "[": "]", "(": ")"}
# This marker is pushed when `#_` is read, and makes the reader drop the next form.
_DISCARD = object()
_unquote = json.JSONDecoder(strict=False).decode  # EDN uses JSON's string escapes


def loads(text: str) -> Any:
    """Parses a single form. Raises EDNError unless `text` contains exactly one."""
    forms = list(read_forms(text))
    if len(forms) != 1:
        raise EDNError(1, f"expected one form, found {len(forms)}", is_truncated=not forms)
    return forms[0][1]


def read_forms(text: str) -> Iterator[tuple[int, Any]]:
    """Yields (starting line, form) for each top-level form in `text`. Raises EDNError."""
    # The stack of open collections: (opening bracket, its offset, the enclosing level's forms).
    outer: list[tuple[str, int, list[Any]]] = []
    forms: list[Any] = []  # the elements of the innermost open collection
    # Newlines are counted incrementally: `line` is the line number at text offset `counted`.
    counted, line = 0, 1
    for token in _TOKEN.finditer(text):
        kind = token.lastgroup
        if kind is None:
            continue
        begin, word = token.start(kind), token[kind]

        try:
            if kind == "atom":
                form = _atom(word)
            elif kind == "string":
                form = _unquote(word) if "\\" in word else word[1:-1]
            elif kind == "numbers":
                form = [*map(int, word[1:-1].split())]
            elif kind == "open":
                if len(outer) == MAX_DEPTH:
                    raise ValueError(f"collections are nested deeper than {MAX_DEPTH}")
                outer.append((word, begin, forms))
                forms = []
                continue
            elif kind == "close":
                if not outer or _CLOSERS[outer[-1][0]] != word:
                    raise ValueError(f"unmatched {word}")
                form = _collection(outer[-1][0], forms)
                _, begin, forms = outer.pop()
            elif kind == "discard":
                forms.append(_DISCARD)
                continue
            elif outer:
                # The missing quote may be on an earlier line, so report the unclosed collection
                # that contains the string instead.
                break
            else:
                raise ValueError("unterminated string")
        except ValueError as error:
            error_line = line + text.count("\n", counted, begin)
            raise EDNError(error_line, str(error), kind == "unterminated") from None

        # A form is complete: drop it, add it to the open collection, or yield it.
        if forms and forms[-1] is _DISCARD:
            forms.pop()
        elif outer:
            forms.append(form)
        else:
            line += text.count("\n", counted, begin)
            counted = begin
            yield line, form

    if outer:
        opener, begin, _ = outer[-1]
        error_line = line + text.count("\n", counted, begin)
        problem = f"unclosed {opener}: expected {_CLOSERS[opener]} before the end of the input"
        _, outermost_begin, _ = outer[0]
        is_on_last_line = "\n" not in text[outermost_begin:]
        raise EDNError(error_line, problem, is_truncated=is_on_last_line)


@lru_cache(maxsize=10_000)  # histories repeat the same keywords and small numbers
def _atom(word: str) -> Any:
    if word[0] == ":":
        return Keyword(word[1:])
    if word in _LITERALS:
        return _LITERALS[word]
    if match := _INTEGER.fullmatch(word):
        return int(match[1])
    if match := _FLOAT.fullmatch(word):
        return float(match[1])
    return Symbol(word)


def _collection(opener: str, forms: list[Any]) -> Any:
    if forms and forms[-1] is _DISCARD:
        raise ValueError("#_ has nothing to discard")
    if opener == "#{":
        return frozenset(map(_hashable, forms))
    if opener != "{":
        return forms
    if len(forms) % 2:
        raise ValueError(f"map key {dumps(forms[-1])[:40]} has no value")
    return {_hashable(key): value for key, value in zip(forms[::2], forms[1::2], strict=True)}


def _hashable(form: Any) -> Any:
    return identity(form) if isinstance(form, list | dict) else form


# Writing

_COLLECTIONS = (dict, list, tuple)
_quote = json.JSONEncoder(ensure_ascii=False).encode


def dumps(value: Any, sort_keys: bool = False) -> str:
    """Serializes `value` on one line, like Clojure's `pr-str`.

    Set members are sorted, so equal sets produce equal output; `sort_keys` does the same for maps.
    Raises TypeError for a type that EDN cannot represent.
    """
    if value is None:
        return "nil"
    # For speed, the most frequent types are tested first.
    if isinstance(value, int):
        if value is True or value is False:
            return "true" if value else "false"
        return str(value) if MIN_INT64 <= value <= MAX_INT64 else f"{value}N"
    if isinstance(value, (list, tuple)):
        # Fast path: broadcast and g-set reads return long lists of integers.
        if set(map(type, value)) == {int} and min(value) >= MIN_INT64 and max(value) <= MAX_INT64:
            return _enclose(value, " ".join(map(str, value)))
        return _enclose(value, " ".join([dumps(item, sort_keys) for item in value]))
    if isinstance(value, str):
        return _quote(value)
    if isinstance(value, (Keyword, Symbol)):
        return str(value)
    if isinstance(value, float):
        if math.isfinite(value):
            return repr(value)
        if math.isnan(value):
            return "##NaN"
        return "##Inf" if value > 0 else "##-Inf"
    if isinstance(value, (set, frozenset)):
        members = sorted(dumps(item, sort_keys) for item in value)
        return "#{" + " ".join(members) + "}"
    if isinstance(value, dict):
        entries = [f"{dumps(k, sort_keys)} {dumps(v, sort_keys)}" for k, v in value.items()]
        return _enclose(value, ", ".join(sorted(entries) if sort_keys else entries))
    raise TypeError(f"cannot serialize {type(value).__name__} as EDN")


def _enclose(collection: Any, content: str) -> str:
    """Wraps `content` in the brackets for this type of collection."""
    if isinstance(collection, dict):
        tag = f"#{collection.tag}" if isinstance(collection, TaggedMap) else ""
        return f"{tag}{{{content}}}"
    return f"({content})" if isinstance(collection, List) else f"[{content}]"


def pretty(value: Any, width: int = 70, indent: int = 0) -> str:
    """Pretty-prints `value` like Jepsen's results.edn, starting at column `indent`.

    A list or map wider than `width` is printed with one entry per line. A value always starts on
    the same line as its key.
    """
    line = dumps(value)
    if indent + len(line) <= width or not isinstance(value, _COLLECTIONS):
        return line

    indent += len(_enclose(value, "")) - 1  # the width of the opening bracket, with any tag
    newline = "\n" + " " * indent
    if not isinstance(value, dict):
        return _enclose(value, newline.join(pretty(item, width, indent) for item in value))

    entries = []
    for key, item in value.items():
        prefix = f"{dumps(key)} "
        entries.append(prefix + pretty(item, width, indent + len(prefix)))
    return _enclose(value, f",{newline}".join(entries))
