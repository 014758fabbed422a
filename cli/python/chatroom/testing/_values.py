"""Random JSON data for type annotations."""

from __future__ import annotations

import dataclasses
import enum
import random
import typing
from collections.abc import Sequence
from typing import Annotated, Any, Literal

# Keys and strings share a few names, so that calls collide and an argument names an entity that exists.
NAMES = ("ann", "bob", "cat")
# The ordinary values of each scalar type, and its edge values.
_SCALARS: dict[object, tuple[Sequence[Any], Sequence[Any]]] = {
    type(None): ([None], [None]),
    bool: ([False, True], [False, True]),
    int: (range(1, 11), [0, -1, 100, 2**31, 2**63 - 1, -(2**63)]),
    float: ([0.1, 0.5, 1.0, 2.5, 10.0], [0.0, -1.0, 1e-9, 1e18]),
    str: (NAMES, ["", " ", "Ann", "ä😀", 'a"\t\n/', "x" * 300]),
}
_EDGE_PROBABILITY = 0.1
_MAX_ITEMS = 3
# From this depth on, collections are empty and optional values are None, which ends a recursive dataclass.
_MAX_DEPTH = 4


def generate(hint: Any, depth: int = 0) -> Any:
    """Returns data for an annotation that entities support. A dataclass's own validation may reject it."""
    hint = type(None) if hint is None else hint
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if hint is Any or hint is object:
        return generate(random.choice([int, str]))
    if kind in _SCALARS:
        ordinary, edges = _SCALARS[kind]
        return random.choice(edges if random.random() < _EDGE_PROBABILITY else ordinary)
    if kind is Annotated:
        return generate(arguments[0], depth)
    if hasattr(hint, "__supertype__"):
        return generate(hint.__supertype__, depth)
    if kind is Literal or isinstance(hint, enum.EnumMeta):
        choice = random.choice(arguments or list(hint))
        return choice.value if isinstance(choice, enum.Enum) else choice
    if kind in (list, tuple, set, frozenset, dict):
        return _collection(kind, arguments, depth)
    if dataclasses.is_dataclass(hint):
        hints = typing.get_type_hints(hint)
        return {field.name: generate(hints[field.name], depth + 1) for field in dataclasses.fields(hint)}
    return _union(arguments, depth)


def _collection(kind: type, arguments: tuple[Any, ...], depth: int) -> Any:
    if kind is tuple and arguments and arguments[-1] is not ...:
        return [generate(item, depth + 1) for item in arguments]
    size = random.randint(0, _MAX_ITEMS) if depth < _MAX_DEPTH else 0
    if kind is dict:
        key, item = arguments or (str, Any)
        return {str(generate(key)): generate(item, depth + 1) for _ in range(size)}
    return [generate(arguments[0] if arguments else Any, depth + 1) for _ in range(size)]


def _union(members: Sequence[Any], depth: int) -> Any:
    if depth >= _MAX_DEPTH:
        members = [member for member in members if member in _SCALARS] or members
    return generate(random.choice(members), depth)
