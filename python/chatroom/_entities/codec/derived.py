"""Attributes that are no fields. They are not stored, so each must be what its class derives from the fields."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Mapping
from typing import Any

from .constraints import Violation
from .parts import difference, snapshot

# For each living object that was read, by its `id`, a copy of the attributes that were derived then.
_READ: dict[int, Mapping[str, Any]] = {}


def note(value: object, attributes: Mapping[str, Any]) -> None:
    # A class with slots may refuse weak references.
    with contextlib.suppress(TypeError):
        weakref.finalize(value, _READ.pop, id(value), None)
        _READ[id(value)] = snapshot(attributes)


def check(value: object, attributes: Mapping[str, Any], derived: Mapping[str, Any], *, is_complete: bool) -> None:
    """Raises if a reader, who derives `derived`, would lose a change.

    What nobody has touched since it was read may follow the fields, unless the hooks now fail before they are complete.
    """
    for name in sorted({*attributes, *derived}):
        if _agree(name, attributes, derived):
            continue
        read = _READ.get(id(value))
        if not (is_complete and read is not None and _agree(name, attributes, read)):
            problem = "expected what the class derives from its fields, since only fields are stored"
            raise Violation(f"{problem}: declare it as a field, or compute it in a property", f".{name}")


def _agree(name: str, attributes: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    return (name in attributes) == (name in other) and not difference(attributes.get(name), other.get(name))
