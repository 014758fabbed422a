"""Detects a call that changes class-level data of its entity, or of a dataclass in the entity's state or maps.

All keys share that data, and no server stores it. That is a mistake if it was meant as state, but fine for a cache, a
counter or a client's token. The two cases can't be distinguished, so the call continues and its host is warned.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import itertools
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from types import SimpleNamespace
from typing import Any

from .warning import NamedWarning

# A value with more parts is a table to look things up in, which would be too slow to inspect.
_MAX_PARTS = 1000
_MODULES_OF_VALUES = ("builtins", "datetime", "decimal", "uuid")


class Snapshot:
    """The data in some class attributes before a call. Each is given by its class, its name and its declared value."""

    def __init__(self, attributes: Iterable[tuple[type, str, object]]) -> None:
        self._digests: list[tuple[type, str, list[int]]] = []
        for cls, name, declared in attributes:
            value = _value(cls, name)
            # A value of another type may be a test's mock.
            if type(value) is type(declared) and (digest := _digest(value)) is not None:
                self._digests.append((cls, name, digest))

    def warnings(self, arguments: Collection[object]) -> Iterator[tuple[NamedWarning, bool]]:
        """Yields a warning for each attribute that has changed since, and whether `chatroom test` refuses it."""
        for cls, name, before in self._digests:
            value = _value(cls, name)
            if _digest(value) in (before, None):
                continue
            text = (
                f"{cls.__name__}.{name} has changed in a call, but all keys share it and no server stores it: "
                "use an annotated field of `self` for state, or annotate it as a ClassVar to share it"
            )
            # A collection that keeps what callers pass serves as state. A cache has that only in its keys.
            kept = list(value.values()) if type(value) is dict else value
            items = tuple(kept) if isinstance(kept, (list, set, deque)) and not name.startswith("_") else ()
            warning = NamedWarning("shared-attribute", f"{cls.__name__}.{name}", text)
            yield warning, any(item is argument for item in items for argument in arguments)


def _value(cls: type, name: str) -> object:
    """Returns a class attribute without running a descriptor."""
    return next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), None)


def _digest(value: object) -> list[int] | None:
    """Returns what changes with the data in a value, or None if it is too large or holds more than data."""
    digest = []
    pending = [value]
    # Another thread may change a container meanwhile, and a value may have no hash.
    with contextlib.suppress(RuntimeError, TypeError, ValueError):
        for part in pending:
            if (parts := _parts(part, is_outermost=part is value)) is not None:
                pending += itertools.islice(parts, _MAX_PARTS)
                digest.append(len(pending))
                if len(pending) > _MAX_PARTS:
                    return None
            elif type(part).__module__ in _MODULES_OF_VALUES or issubclass(type(part), enum.Enum):
                digest.append(hash(part))
            else:
                # Any other object, such as a connection, is meant to be shared and changes when used.
                return None
        return digest
    return None


def _parts(value: Any, *, is_outermost: bool) -> Iterable[object] | None:
    """Returns what a container holds. Other values have no parts."""
    kind = type(value)
    for container in (list, tuple, set, deque, bytearray):
        if issubclass(kind, container):
            return container.__iter__(value)
    if issubclass(kind, dict):
        return itertools.chain.from_iterable(dict.items(value))
    if kind is itertools.count:
        return [repr(value)]
    is_record = is_outermost or kind is SimpleNamespace or dataclasses.is_dataclass(kind)
    # An object with private attributes looks after itself.
    if is_record and kind.__dictoffset__ and not any(name.startswith("_") for name in vars(value)):
        return [vars(value)]
    return None
