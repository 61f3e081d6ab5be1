"""Reading and writing EDN."""

from __future__ import annotations

import copy
import math
import pickle
from typing import Any

import pytest

from workbench.model.edn import (
    EDNError,
    Keyword,
    Symbol,
    dumps,
    identity,
    loads,
    pretty,
    read_forms,
)

A, B = Keyword("a"), Keyword("b")


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("nil", None),
        ("true", True),
        ("-12", -12),
        ("+5", 5),
        ("123456789012345678901N", 123456789012345678901),
        ("1.5e3", 1500.0),
        ("1.5M", 1.5),
        ("1/2", Symbol("1/2")),  # EDN has no ratios, so this is read as a symbol
        ("##-Inf", -math.inf),
        (r'"a \"b\" \\ \n \u00e9"', 'a "b" \\ \n \u00e9'),
        (r"[\a \newline \( ]", [Symbol(r"\a"), Symbol(r"\newline"), Symbol(r"\(")]),
        (":a", A),
        (":jepsen.store/time", Keyword("jepsen.store/time")),
        ("foo/bar", Symbol("foo/bar")),
        ("+", Symbol("+")),
        ("[1 (2, 3) []]", [1, [2, 3], []]),
        ("#{1 [2 3]}", frozenset({1, Symbol("[2 3]")})),
        ("{:a 1, [1 2] {:b nil}}", {A: 1, Symbol("[1 2]"): {B: None}}),
        ("#jepsen.history.Op{:a 1}", {A: 1}),
        ('#inst "2021-02-26"', "2021-02-26"),
        ("[1 #_ 2 #_ #_ {:a 3} 4 5]", [1, 5]),
        ("; before\n[1 ; [within\n 2]", [1, 2]),
        ('{"a":[1,null], "b" : "\\u00e9\\/"}', {"a": [1, None], "b": "é/"}),  # JSON
    ],
)
def test_reads_every_form(text: str, value: Any) -> None:
    parsed = loads(text)
    assert parsed == value
    assert type(parsed) is type(value)


@pytest.mark.parametrize(
    ("text", "line", "is_truncated"),
    [
        ("", 1, True),
        ('[1 "ab', 1, True),
        # An unfinished form counts as truncated only if it begins on the last line.
        ('[1\n"ab', 1, False),
        ("[1\n\n)", 3, False),
        ("{:a 1 :", 1, True),
        ("{:a}", 1, False),
        ("1\n2", 1, False),
        ('"\\q"', 1, False),
        ("[#_]", 1, False),
        ("[" * 1_000_000, 1, False),
        ("7" * 1_000_000, 1, False),
    ],
    ids=range(11),
)
def test_syntax_errors_report_their_line(text: str, line: int, is_truncated: bool) -> None:
    with pytest.raises(EDNError, match=f"line {line}: ") as caught:
        loads(text)
    assert (caught.value.line, caught.value.is_truncated) == (line, is_truncated)


def test_read_forms_yields_starting_lines() -> None:
    assert list(read_forms("1\n\n{:a\n 2} 3\n; 4\n5")) == [(1, 1), (3, {A: 2}), (4, 3), (6, 5)]


def test_identity_follows_clojure_equality() -> None:
    same = [({"a": 1, "b": 2.0}, {"b": 2.0, "a": 1}), ([1, [2]], (1, (2,)))]
    assert all(identity(value) == identity(other) for value, other in same)
    different = [1, 1.0, True, "1", None, [1], [True], {"a": 0}, {"a": False}, A, "a"]
    assert len({identity(value) for value in different}) == len(different)
    assert dumps([identity(value) for value in different]) == dumps(different)


def test_keywords_are_interned_and_distinct_from_strings() -> None:
    assert len({Keyword("type"), Symbol("type"), "type", ":type"}) == 4
    assert copy.deepcopy(A) is A
    assert pickle.loads(pickle.dumps(A)) is A


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({A: 1, B: [1, (None, True)]}, "{:a 1, :b [1 [nil true]]}"),
        ('"\\\n\x00', r'"\"\\\n\u0000"'),
        (2**63, "9223372036854775808N"),
        (-(2**63), "-9223372036854775808"),
        ({3, 1, 2}, "#{1 2 3}"),
        ([1.0, math.inf, -math.inf, math.nan], "[1.0 ##Inf ##-Inf ##NaN]"),
        ([True, False, 1, 0], "[true false 1 0]"),
        ([1.5, Symbol("x")], "[1.5 x]"),
    ],
)
def test_dumps_matches_clojure(value: Any, text: str) -> None:
    assert dumps(value) == text


def test_dumps_rejects_unsupported_types() -> None:
    with pytest.raises(TypeError, match="object"):
        dumps([object()])


def test_round_trip() -> None:
    hypothesis = pytest.importorskip("hypothesis", reason="Hypothesis is not installed")
    st = hypothesis.strategies
    names = st.sampled_from([A, B, Symbol("x")])
    values = st.recursive(
        st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text() | names,
        lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.just(A), inner),
        max_leaves=20,
    )

    def round_trips(value: Any) -> None:
        # Compare the text, because 1 == 1.0 == True in Python.
        assert dumps(loads(dumps(value))) == dumps(value)
        assert dumps(loads(pretty(value, 20))) == dumps(value)

    hypothesis.given(values)(round_trips)()


@pytest.mark.parametrize(
    ("value", "width", "text"),
    [
        ([1, 2, 3], 7, "[1 2 3]"),
        ([1, 2, 3], 6, "[1\n 2\n 3]"),
        ([[1, 2], 3], 6, "[[1 2]\n 3]"),
        ({A: [1, 2], B: 3}, 8, "{:a [1\n     2],\n :b 3}"),
        ({A: 123456789, B: 3}, 9, "{:a 123456789,\n :b 3}"),  # a value stays on its key's line
    ],
)
def test_pretty_breaks_lines_that_exceed_the_width(value: Any, width: int, text: str) -> None:
    assert pretty(value, width) == text
