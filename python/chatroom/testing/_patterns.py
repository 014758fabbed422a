"""Random strings for regular expressions."""

from __future__ import annotations

import importlib
import random
import re
import string
import sys
from collections.abc import Iterable
from typing import Any

_MAX_EXTRA_REPEATS = 3
_ALPHABET = string.ascii_letters + string.digits + string.punctuation + " "
_CATEGORIES = {"DIGIT": r"\d", "NOT_DIGIT": r"\D", "SPACE": r"\s", "NOT_SPACE": r"\S", "WORD": r"\w", "NOT_WORD": r"\W"}


def matching(pattern: str, length: int = 0) -> str:
    """Returns a string that may reach `length`, and matches unless the pattern looks around or refers back."""
    parser = importlib.import_module("re._parser" if sys.version_info >= (3, 11) else "sre_parse")
    try:
        return _sequence(parser.parse(pattern), _MAX_EXTRA_REPEATS + length)
    except re.error:
        return ""


def _sequence(nodes: Iterable[tuple[Any, Any]], repeats: int) -> str:
    return "".join(_node(operator.name, operand, repeats) for operator, operand in nodes)


def _node(operator: str, operand: Any, repeats: int) -> str:
    if operator == "LITERAL":
        return chr(operand)
    if operator in ("ANY", "NOT_LITERAL"):
        return random.choice(string.ascii_lowercase)
    if operator == "IN":
        return _member(operand)
    if operator == "BRANCH":
        return _sequence(random.choice(operand[1]), repeats)
    if operator == "SUBPATTERN":
        return _sequence(operand[-1], repeats)
    if operator.endswith("_REPEAT"):
        least, most, nodes = operand
        return "".join(_sequence(nodes, repeats) for _ in range(random.randint(least, min(most, least + repeats))))
    return ""


def _member(items: list[tuple[Any, Any]]) -> str:
    """Returns a character of a class such as `[a-f\\d]`."""
    characters = []
    for operator, operand in items:
        if operator.name == "LITERAL":
            characters.append(chr(operand))
        elif operator.name == "RANGE":
            characters += map(chr, range(operand[0], min(operand[1], operand[0] + 127) + 1))
        elif operator.name == "CATEGORY":
            characters += re.findall(_CATEGORIES[operand.name.removeprefix("CATEGORY_")], _ALPHABET)
    if items[0][0].name == "NEGATE":
        characters = [character for character in _ALPHABET if character not in characters]
    return random.choice(characters or [""])
