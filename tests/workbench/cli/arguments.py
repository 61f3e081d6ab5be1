"""Converts the arguments of all commands, and says what is wrong with one."""

from __future__ import annotations

import argparse
import json
import re
import sys
from collections.abc import Collection
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import TypeVar

from workbench.model import schedule
from workbench.model.protocol import SERVICE_TYPES

CRASH_STATUS = 255  # Maelstrom's exit status for a test that could not be run
MAX_OPTION_VALUE = 10**10  # 300 years in seconds
MAX_NUMBER_CHARS = 100  # an error text quotes no more of a wrong number
NODE_NAME_PATTERN = re.compile(r"(?!c\d+$)[\w.-]+")  # clients are c0, c1, ...
Number = TypeVar("Number", int, float)


class Parser(argparse.ArgumentParser):
    """A parser that exits with Maelstrom's status for a test that could not be run."""

    def error(self, message: str) -> None:  # type: ignore[override]
        flags = [name for action in self._actions for name in action.option_strings]
        matches = [name for word in message.split() for name in get_close_matches(word, flags, 1)]
        is_typo = message.startswith("unrecognized") and matches
        hint = f"; did you mean {', '.join(matches)}?" if is_typo else ""
        self.print_usage(sys.stderr)
        self.exit(CRASH_STATUS, f"{self.prog}: error: {message}{hint}\n")


def number(
    kind: type[Number], text: str, least: float = 0, most: float = MAX_OPTION_VALUE
) -> Number:
    """Converts a number from `least` to `most`."""
    try:
        if least <= (value := kind(text)) <= most:
            return value
    except ValueError:
        pass
    name = "whole number" if kind is int else "number"
    raise argparse.ArgumentTypeError(
        f"must be a {name} from {least:g} to {most:,}, not {text[:MAX_NUMBER_CHARS]!r}"
    )


amount = partial(number, float)
probability = partial(number, float, most=1)
count = partial(number, int, least=1)


def operations(text: str) -> str:
    """Returns the text of --operations unchanged, after checking that it parses."""
    try:
        schedule.steps(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return text


def availability(text: str) -> float:
    """Converts a fraction, or the word total."""
    return 1.0 if text == "total" else probability(text)


def split_commas(text: str) -> tuple[str, ...]:
    """Splits a text at commas. Drops surrounding blanks, empty items and duplicates."""
    return tuple(dict.fromkeys(filter(None, re.split(r"\s*,\s*", text.strip()))))


def names(choices: Collection[str], text: str) -> tuple[str, ...]:
    """Converts comma-separated names."""
    selection = split_commas(text)
    if unknown_names := [name for name in selection if name not in choices]:
        raise argparse.ArgumentTypeError(
            f"unknown: {', '.join(unknown_names)}; choose from {', '.join(choices)}"
        )
    return selection


def node_names(text: str) -> tuple[str, ...]:
    """Converts the comma-separated names of nodes."""
    node_ids = split_commas(text)
    for name in node_ids:
        if not NODE_NAME_PATTERN.fullmatch(name) or name in SERVICE_TYPES:
            raise argparse.ArgumentTypeError(
                f"a node cannot be named {name!r}: take names such as n1, but not those of "
                f"clients (c1) and services ({', '.join(SERVICE_TYPES)})"
            )
    return node_ids


def names_in(path: str) -> tuple[str, ...]:
    """Reads the names of nodes from a file that has one in each line."""
    return node_names(",".join(Path(path).read_text("utf-8").split()))


def models(text: str) -> tuple[str, ...]:
    """Splits the names of consistency models at commas between blanks, as Maelstrom does."""
    return tuple(text.split(" , "))


def constants(text: str) -> tuple[tuple[str, float], ...]:
    """Converts comma-separated NAME=NUMBER pairs."""
    try:
        pairs = (item.split("=") for item in filter(None, text.split(",")))
        return tuple((name, json.loads(number)) for name, number in pairs)
    except ValueError as error:
        problem = f"must be NAME=NUMBER,NAME=NUMBER, not {text!r}"
        raise argparse.ArgumentTypeError(problem) from error
