"""Checks in a rehearsal that stored data can be written back, and that all its readers see the same values."""

from __future__ import annotations

import contextlib
import functools
import pickle
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from datetime import timedelta
from typing import Any

from .._entities import protocol, wire
from .._entities.codec import Codec, Unknown, difference
from .._entities.codec.parts import layout_of
from .._entities.codec.scalars import SCALARS
from .._entities.definition import EntityType
from .._entities.maps import MayDefer
from .._entities.signature import Signature
from .._entities.warning import NamedWarning
from ._isolation import CLOCK, NetworkUse, fingerprint
from ._services import TRAFFIC
from ._world import inspecting, read_state

# The second reader's clock is ahead in every unit, since a default such as `date.today` is constant all day.
_LATER = timedelta(days=400, hours=1, minutes=1, seconds=1).total_seconds()


class CheckedItems:
    """The items of maps that have passed in this run. A call changes few items, and the others would pass again."""

    def __init__(self) -> None:
        self._passed: set[object] = set()

    def has_passed(self, codec: Codec, key: str, data: Any) -> bool:
        return _identity(codec, key, data) in self._passed

    @contextlib.contextmanager
    def checking(self) -> Iterator[MayDefer]:
        """Yields a `has_passed` that notes the items it is asked about.

        They pass when the block ends, unless it has raised, or has depended on the time, on chance or on a mock.
        """
        items = set()

        def has_passed(codec: Codec, key: str, data: Any) -> bool:
            items.add(item := _identity(codec, key, data))
            return item in self._passed

        before = fingerprint(), TRAFFIC.calls_by_readers
        yield has_passed
        if before == (fingerprint(), TRAFFIC.calls_by_readers) and not TRAFFIC.has_unwatched:
            self._passed |= items


def _identity(codec: Codec, key: str, data: Any) -> object:
    # Unlike JSON, a pickle keeps both the marks and all digits of a decimal.
    return codec, key, pickle.dumps(data)


def write_back(
    kind: EntityType, state: str, instance: object, unknown: Unknown, may_defer: MayDefer
) -> list[NamedWarning]:
    """Writes a state that was just read, as a call would, and reads it again. Raises if either fails."""
    written = inspecting(_dump, kind, instance, unknown, state)
    if written == state:
        return []

    def decoded(entity: object) -> dict[str, Any]:
        values = vars(entity)
        return values | {name: {key: values[name][key] for key in values[name]._touched} for name in kind.maps}

    def read(text: str) -> dict[str, Any]:
        return decoded(read_state(kind, text, None, may_defer))

    read(written)
    fields = _varying(decoded(instance), read, state)
    remedy = "give it a constant default, or derive it from the stored data in an `upgrade`"
    return [
        NamedWarning(
            "generated-default",
            f"{kind.name}.{field}",
            f"each read of a stored {kind.name} generates another {field}, until a call stores one: {remedy}",
        )
        for field in sorted(fields)
    ]


def check_task(name: str, signature: Signature, arguments: str) -> list[NamedWarning]:
    """Finds the arguments that differ between a task's attempts. A handler's don't matter, since only one run counts."""
    read = functools.partial(inspecting, signature.load_passed)
    try:
        fields = _varying(read(arguments), read, arguments)
    except (Exception, NetworkUse):  # noqa: BLE001 (the attempt itself reports arguments that it can't read)
        return []
    remedy = "give it a constant default until the pending tasks have ended"
    return [
        NamedWarning(
            "generated-default", f"{name}.{field}", f"each attempt of the task {name} gets another {field}: {remedy}"
        )
        for field in sorted(fields)
    ]


def _dump(kind: EntityType, instance: object, unknown: Unknown, earlier: str) -> str:
    """Returns a state with the items of its maps that were not deferred, spelled as the simulator spells it."""
    state = kind.dump(instance, unknown, earlier)
    if not kind.maps:
        return state
    items: dict[str, list[str]] = {name: [] for name in kind.maps}
    for put in kind.map_changes(instance):
        assert isinstance(put, protocol.Put)
        items[put.map].append(f"{wire.dumps(put.key, put.map)}:{put.value}")
    members = [state[1:-1], *(f'"{name}":{{{",".join(own)}}}' for name, own in items.items())]
    return "{" + ",".join(filter(None, members)) + "}"


def _varying(first: dict[str, Any], read: Callable[[str], dict[str, Any]], text: str) -> set[str]:
    """Returns the fields in which `first`, which was read from `text`, differs from what a later reader gets."""
    epoch = CLOCK.epoch
    CLOCK.epoch += _LATER
    try:
        second = read(text)
    except (Exception, NetworkUse):  # noqa: BLE001 (the application's `upgrade` may raise anything)
        return set()
    finally:
        CLOCK.epoch = epoch
    return {field for name, value in first.items() for field in _differing(value, second.get(name), name)}


def _differing(first: Any, second: Any, field: str) -> Iterator[str]:
    """Yields the innermost fields, as `Class.field`, in which two values of `field` differ."""
    cls = type(first)
    if cls in SCALARS and first == second:
        return
    layout = layout_of(cls)
    if cls is type(second) and (names := layout.keys if layout else getattr(cls, "_fields", ())):
        for name in names:
            yield from _differing(getattr(first, name, None), getattr(second, name, None), f"{cls.__name__}.{name}")
    elif cls is type(second) and isinstance(first, Mapping) and first.keys() == second.keys():
        for key in first:
            yield from _differing(first[key], second[key], field)
    elif cls is type(second) and isinstance(first, (list, tuple, deque)) and len(first) == len(second):
        for pair in zip(first, second):
            yield from _differing(*pair, field)
    elif difference(first, second):
        yield field
