"""Inspects pydantic models and the values that contain them."""

from __future__ import annotations

import collections
import copy
import dataclasses
import functools
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime, time
from typing import Any, NamedTuple

from .base import Extra
from .scalars import SCALARS
from .texts import suffix_of

_SEQUENCES = (list, tuple, collections.deque)
_COLLECTIONS = (*_SEQUENCES, set, frozenset)


class Layout:
    """The fields of a model or a dataclass, and their keys in its data."""

    def __init__(self, kind: Any) -> None:
        self.is_model = hasattr(kind, "model_fields")
        self.is_root = getattr(kind, "__pydantic_root_model__", False)
        fields = kind.model_fields if self.is_model else getattr(kind, "__pydantic_fields__", None)
        if fields is None:
            fields = {field.name: None for field in dataclasses.fields(kind)}
        # For each field, a key under which it is read.
        self.keys: dict[str, str] = {}
        # For each key that may hold a field, that field.
        self.names = {name: name for name in fields}
        # For each key that pydantic writes but would not read, the one that it reads.
        self.renamed: dict[str, str] = {}
        for name, field in fields.items():
            alias = getattr(field, "validation_alias", None)
            read = [key for key in getattr(alias, "choices", [alias]) if isinstance(key, str)] or [name]
            written = getattr(field, "serialization_alias", None) or name
            self.keys[name] = read[0]
            self.names.setdefault(written, name)
            self.names.update(dict.fromkeys(read, name))
            if written != read[0]:
                self.renamed[written] = read[0]


def _layout_of(kind: type) -> Layout | None:
    return Layout(kind) if hasattr(kind, "model_fields") or dataclasses.is_dataclass(kind) else None


layout_of: Callable[[type], Any] = functools.lru_cache(maxsize=1024)(_layout_of)


def _parts_of(value: Any, data: dict[str, Any]) -> dict[str, Any] | None:
    """Returns the parts of a value by their keys in its data, if it can tell them."""
    if layout := layout_of(type(value)):
        parts = {key: getattr(value, name, None) for key, name in layout.names.items()}
        return {**(getattr(value, "__pydantic_extra__", None) or {}), **parts}
    if not isinstance(value, dict):
        return None
    if value.keys() <= data.keys():
        return value
    return dict(zip(data, value.values())) if len(value) == len(data) else None


def rewrite(
    value: Any, data: Any, visit: Callable[[Any, Any], Any], *, leaf: type = dict, is_written: bool = False
) -> Any:
    """Walks a value and its data side by side, and returns what `visit` makes of the data, from the leaves up.

    It visits arrays, objects and data of the type `leaf`.
    """
    # Only data that was just written has the order of its set.
    sequences = _COLLECTIONS if is_written else _SEQUENCES
    visited = {list, dict, leaf}

    def walk(part: Any, data: Any) -> Any:
        if type(data) not in visited:
            return data
        if (layout := layout_of(type(part))) and layout.is_root:
            return walk(part.root, data)
        if type(data) is dict:
            if not visited.isdisjoint(map(type, data.values())) and (parts := _parts_of(part, data)):
                data = {key: walk(parts[key], item) if key in parts else item for key, item in data.items()}
        elif type(data) is list and isinstance(part, sequences) and len(part) == len(data):
            data = data if visited.isdisjoint(map(type, data)) else list(map(walk, part, data))
        return visit(part, data)

    return walk(value, data)


def unknown_fields(value: Any, data: Any) -> dict[int, tuple[object, Extra]]:
    """Returns what pydantic has ignored in the data from which it has made a value."""
    unknown: dict[int, tuple[object, Extra]] = {}

    def visit(part: Any, data: Any) -> Any:
        layout = layout_of(type(part))
        if type(data) is not dict or (layout and data.keys() <= layout.names.keys()):
            return data
        known = _parts_of(part, data)
        if known is not None and (extra := Extra({key: item for key, item in data.items() if key not in known})):
            # A model also counts what an alias or a validator has filled.
            filled = {*getattr(part, "model_fields_set", ()), *data}
            keys = layout.keys if layout else {}
            extra.missing = tuple(name for name, key in keys.items() if filled.isdisjoint([name, key]))
            unknown[id(part)] = part, extra
        return data

    rewrite(value, data, visit)
    return unknown


class _FieldsSet(set[str]):
    """The `model_fields_set` of a model with unknown fields. Pydantic copies it, so it leads from a copy to that model.

    Unlike an attribute of the model, it affects neither `==` nor `vars`.
    """

    def __init__(self, names: Iterable[str], original: object) -> None:
        super().__init__(names)
        self.original = original

    def __copy__(self) -> _FieldsSet:
        return _FieldsSet(self, self.original)

    def __reduce__(self) -> tuple[Any, ...]:
        return set, (list(self),)

    def __repr__(self) -> str:
        return repr(set(self))


def track_copies(value: Any) -> None:
    """Lets `original_id` recognize the copies of a value, if it is a model. Other classes offer no way to do that."""
    if (names := getattr(value, "__pydantic_fields_set__", None)) is not None:
        object.__setattr__(value, "__pydantic_fields_set__", _FieldsSet(names, value))


def original_id(value: object) -> int:
    """Returns the key of a value's unknown fields. A copy of a model has those of its original."""
    names = getattr(value, "__pydantic_fields_set__", None)
    return id(names.original if type(names) is _FieldsSet and type(names.original) is type(value) else value)


def with_unknown(value: Any, data: Any, unknown: dict[int, tuple[object, Extra]]) -> Any:
    """Returns what pydantic has written, with the unknown fields that the parts of a value were read with."""

    def add(part: Any, data: Any) -> Any:
        entry = unknown.get(original_id(part)) if type(data) is dict else None
        return {**entry[1], **data} if entry else data

    return rewrite(value, data, add)


def snapshot(part: Any) -> Any:
    """Returns a copy that changes of the original do not reach. Unlike a deep copy, it shares what is no field."""
    kind = type(part)
    if kind in SCALARS:
        return part
    if kind in _COLLECTIONS:
        return kind(map(snapshot, part))
    if isinstance(part, tuple) and hasattr(part, "_make"):
        return part._make(map(snapshot, part))
    if isinstance(part, dict):
        twin = copy.copy(part)
        for key, item in part.items():
            twin[key] = snapshot(item)
        return twin
    if not (layout := layout_of(kind)):
        return copy.copy(part) if kind is bytearray else part
    twin = copy.copy(part)
    for name in layout.keys:
        if hasattr(part, name):
            object.__setattr__(twin, name, snapshot(getattr(part, name)))
    return twin


class Difference(NamedTuple):
    path: str
    written: Any
    read: Any


def difference(written: Any, read: Any) -> Difference | None:
    if written is read:
        return None
    return next(_differences(written, read), None)


def _differences(written: Any, read: Any) -> Iterator[Difference]:
    """Yields the parts in which two values differ. Private attributes and a class's own `==` don't count."""
    if type(written) in SCALARS and type(read) in SCALARS and written == read:
        return
    pairs: Iterable[tuple[str, Any, Any]]
    if (layout := layout_of(type(written))) and origin_of(type(written)) is origin_of(type(read)):
        pairs = [
            (f".{name}", part, again)
            for name in layout.keys
            if type(part := getattr(written, name, None)) is not type(again := getattr(read, name, None))
            or type(part) not in SCALARS
            or part != again
        ]
        if layout.is_model:
            if written.__pydantic_extra__ or read.__pydantic_extra__:
                pairs.append(("", written.__pydantic_extra__ or {}, read.__pydantic_extra__ or {}))
            # A serializer may leave out a field, such as one that is None.
            dropped = (written.model_fields_set - read.model_fields_set) & layout.keys.keys()
            pairs += [(f".{name}", "set", "unset") for name in sorted(dropped)]
    elif isinstance(written, dict) and isinstance(read, dict) and written.keys() == read.keys():
        pairs = ((f"[{key!r}]", part, read[key]) for key, part in written.items())
    elif isinstance(written, _SEQUENCES) and type(written) is type(read) and len(written) == len(read):
        pairs = ((f"[{at}]", part, again) for at, (part, again) in enumerate(zip(written, read)))
    else:
        if not _is_equal(written, read):
            yield Difference("", written, read)
        return
    for step, part, again in pairs:
        for found in _differences(part, again):
            yield found._replace(path=step + found.path)


def origin_of(kind: type) -> type:
    """Returns the same for `Page` and `Page[int]`, whose instances pydantic takes for equal."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _is_equal(written: Any, read: Any) -> bool:
    if isinstance(written, (datetime, time)) and isinstance(read, (datetime, time)):
        # `==` ignores a zone, except in the hour that summer time repeats, when a date equals none of another zone.
        return (written.isoformat(), suffix_of(written)) == (read.isoformat(), suffix_of(read))
    try:
        if written == read:
            return True
    except (TypeError, ValueError, ArithmeticError):
        # An array of numpy compares item by item.
        return repr(written) == repr(read)
    if type(written) is not type(read):
        return False
    kind: Any = type(written)
    if kind.__eq__ is not object.__eq__ or hasattr(kind, "__members__"):
        # NaN equals no copy.
        return repr(written) == repr(read)
    return not difference(_plain_attributes(written), _plain_attributes(read))


def _plain_attributes(value: Any) -> dict[str, Any]:
    """Returns what tells apart objects without `__eq__`. Other parts, such as a socket, may never be equal."""
    attributes = getattr(value, "__dict__", {})
    return {
        name: item if type(item) in SCALARS else len(item)
        for name, item in attributes.items()
        if type(item) in (*SCALARS, *_COLLECTIONS, dict)
    }
