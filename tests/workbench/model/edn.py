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
| `#tag form`, `#_ form`, `; text`      | the form alone, nothing, nothing    |

A list or a map inside a set, or as the key of a map, becomes its `identity`, which can be hashed.
As in any Python set, 1 and true are the same member. JSON is read as well: its `null` is nil, and
the colon behind a key is skipped. The notation is specified at https://github.com/edn-format/edn.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, ClassVar

MAX_DEPTH = 200  # nested collections: the writer is recursive, and Python's stack is finite
MIN_INT64, MAX_INT64 = -(2**63), 2**63 - 1  # integers outside this range get the suffix N


class EDNError(ValueError):
    """A text is not EDN. `line` is the line of the mistake, from 1. `cut_off` means that the text
    is valid so far, but ends on the line on which its last form begins."""

    def __init__(self, line: int, problem: str, cut_off: bool = False) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line
        self.problem = problem
        self.cut_off = cut_off


class Keyword:
    """A name such as `:read`; `Keyword("read")` has no colon. It equals no string.

    Each name has a single object, which makes comparing and hashing fast.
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
        return f"Keyword({self.name!r})"  # for debuggers; reports use str()

    def __str__(self) -> str:
        return f":{self.name}"


@dataclass(frozen=True, slots=True)
class Symbol:
    """A name such as `read`, written as it is. It equals no string."""

    name: str

    def __str__(self) -> str:
        return self.name


class List(list[Any]):
    """A list that is written in parentheses, as Clojure writes a sequence."""


class TaggedMap(dict[Any, Any]):
    """A map that is written with a tag, as Clojure writes a record: `#my.Record{:a 1}`."""

    def __init__(self, tag: str, entries: Mapping[Any, Any]) -> None:
        super().__init__(entries)
        self.tag = tag


def keyed(entries: Mapping[str, Any]) -> dict[Keyword, Any]:
    """Makes a Clojure map of a Python one: its keys become keywords."""
    return {Keyword(name): entry for name, entry in entries.items()}


def identity(value: Any) -> Any:
    """Maps values that are equal in Clojure, and only those, to equal objects.

    In Python 1, 1.0 and True are equal; in Clojure they are three values. The result can be hashed,
    and is written in EDN as the value itself, so it can stand for the value in results.
    """
    if value is None or type(value) in (int, str) or isinstance(value, Keyword | Symbol):
        return value
    return Symbol(dumps(value, sort_keys=True))


# Reading

_TOKEN = re.compile(
    r"""
    [\s,]*
    (?: :(?![^\s,()\[\]{}";\\])                      # the colon of JSON
      | (?P<atom>    (?: \\. | (?:\#\#)?[^\s,()\[\]{}";\\\#] ) [^\s,()\[\]{}";\\]* )
      | (?P<numbers> \[-?[0-9]{1,18}(?:[ ]-?[0-9]{1,18})*\] )  # reads of broadcast are long
      | (?P<open>    \#?\{ | \[ | \( )
      | (?P<close>   [\])}] )
      | (?P<string>  "[^"\\]*(?:\\.[^"\\]*)*" ) :?
      | (?P<discard> \#_ )
      | \#[^\s,()\[\]{}";\\]*                       # a tag, which is skipped
      | ;[^\n]*
      | (?P<cut>     ["\\] ) .*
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
_DISCARD = object()  # stands for a `#_` until its form is read
_unquote = json.JSONDecoder(strict=False).decode  # the escapes are those of JSON


def loads(text: str) -> Any:
    """Reads the single form in `text`. Raises EDNError if there is none, or more than one."""
    forms = list(numbered(text))
    if len(forms) != 1:
        raise EDNError(1, f"the text has {len(forms)} forms, not one", cut_off=not forms)
    return forms[0][1]


def numbered(text: str) -> Iterator[tuple[int, Any]]:
    """Yields every form in `text` with the line, from 1, on which it begins."""
    # Open collections: the opener, its position, and the forms before it in the outer one.
    outer: list[tuple[str, int, list[Any]]] = []
    forms: list[Any] = []  # forms of the innermost open collection
    counted, line = 0, 1  # a position, and its line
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
                    raise ValueError(f"{word} does not close an open collection")
                form = _collection(outer[-1][0], forms)
                _, begin, forms = outer.pop()
            elif kind == "discard":
                forms.append(_DISCARD)
                continue
            elif outer:
                break  # the quotation mark that is missing may be on an earlier line
            else:
                raise ValueError("the text ends inside a string")
        except ValueError as error:
            cut_off = kind == "cut" and "\n" not in word
            raise EDNError(line + text.count("\n", counted, begin), str(error), cut_off) from None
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
        problem = f"the text ends before the {_CLOSERS[opener]} of this {opener}"
        cut_off = "\n" not in text[outer[0][1] :]
        raise EDNError(line + text.count("\n", counted, begin), problem, cut_off)


@lru_cache(maxsize=10_000)  # keywords and small numbers are frequent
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
        raise ValueError(f"the last key of this map, {dumps(forms[-1])[:40]}, has no value")
    return {_hashable(key): value for key, value in zip(forms[::2], forms[1::2], strict=True)}


def _hashable(form: Any) -> Any:
    return identity(form) if isinstance(form, list | dict) else form


# Writing

_COLLECTIONS = (dict, list, tuple)
_quote = json.JSONEncoder(ensure_ascii=False).encode


def dumps(value: Any, sort_keys: bool = False) -> str:
    """Writes `value` on one line, as Clojure's `pr-str` does. The members of sets are sorted by
    their text, so equal sets look equal. `sort_keys` does the same for maps. Raises TypeError for
    a type without EDN."""
    if value is None:
        return "nil"
    if isinstance(value, int):  # the most frequent types come first
        if value is True or value is False:
            return "true" if value else "false"
        return str(value) if MIN_INT64 <= value <= MAX_INT64 else f"{value}N"
    if isinstance(value, (list, tuple)):
        # Reads of broadcast and g-set are long lists of integers.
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
        return f"#{{{' '.join(sorted(dumps(item, sort_keys) for item in value))}}}"
    if isinstance(value, dict):
        entries = [f"{dumps(k, sort_keys)} {dumps(v, sort_keys)}" for k, v in value.items()]
        return _enclose(value, ", ".join(sorted(entries) if sort_keys else entries))
    raise TypeError(f"EDN has no form for a {type(value).__name__}")


def _enclose(collection: Any, content: str) -> str:
    """Puts the brackets of a map, list or vector around its content."""
    if isinstance(collection, dict):
        tag = f"#{collection.tag}" if isinstance(collection, TaggedMap) else ""
        return f"{tag}{{{content}}}"
    return f"({content})" if isinstance(collection, List) else f"[{content}]"


def pretty(value: Any, width: int = 70, indent: int = 0) -> str:
    """Writes `value` from column `indent` on, in the layout of Jepsen's results.edn.

    A list or map that does not fit into `width` columns gets a line for each entry. A value always
    starts on the line of its key.
    """
    line = dumps(value)
    if indent + len(line) <= width or not isinstance(value, _COLLECTIONS):
        return line
    indent += len(_enclose(value, "")) - 1
    newline = "\n" + " " * indent
    if not isinstance(value, dict):
        return _enclose(value, newline.join(pretty(item, width, indent) for item in value))
    pairs = ((dumps(key), item) for key, item in value.items())
    entries = (f"{key} {pretty(item, width, indent + len(key) + 1)}" for key, item in pairs)
    return _enclose(value, f",{newline}".join(entries))
