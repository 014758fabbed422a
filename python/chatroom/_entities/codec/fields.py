"""The named values of an object, an entity's state or a handler's arguments."""

from __future__ import annotations

import copy
import dataclasses
import functools
from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import Any

from ..hints import is_pydantic_field
from ..wire import Mismatch, expected
from . import marks
from .base import Codec, Extra, Schema, Schemas, Unknown, Wrapper
from .pairs import PLAIN, SHOWN
from .scalars import SCALARS

# Counts the fields that stored data has lacked. A validator further out may know where they are.
GAPS = ContextVar("chatroom.gaps", default=0)


def note_gap() -> None:
    GAPS.set(GAPS.get() + 1)


class Fields:
    def __init__(self) -> None:
        self.codecs: dict[str, Codec] = {}
        # Each function returns a value that shares nothing mutable with an earlier one.
        self.defaults: dict[str, Callable[[], Any]] = {}
        # The fields without a default that may be missing.
        self.optional: set[str] = set()
        # The keys of the fields that have a serializer and a validator.
        self.paired: set[str] = set()
        # The field for each further key under which pydantic has written one.
        self.aliases: dict[str, str] = {}
        # Whether the owner is a dict, and whether each key says how a worker of 0.1.6 must read it.
        self.is_mapping = self.is_marked = False

    def decode(self, data: Any, unknown: Unknown, owner: object = None) -> dict[str, Any]:
        """Returns a value for each field, and records the unknown fields as those of `owner`."""
        if type(data) is not dict:
            raise expected("an object", data)
        if self.paired:
            data = self._with_tags(data)
        if not data.keys() <= self.codecs.keys():
            data = {self.aliases.get(key, key): item for key, item in data.items()}
            if rest := {name: item for name, item in data.items() if name not in self.codecs}:
                self._keep_unknown(rest, data, unknown, owner)
        values = {}
        try:
            for name, codec in self.codecs.items():
                if name in data:
                    values[name] = codec.decode(data[name], unknown)
                elif name in self.defaults:
                    note_gap()
                    values[name] = self.defaults[name]()
                elif name not in self.optional:
                    raise Mismatch(f"missing, expected {codec.name}")
        except Mismatch as error:
            raise error.within(f".{name}") from None
        return values

    def _keep_unknown(self, rest: dict[str, Any], present: Collection[str], unknown: Unknown, owner: object) -> None:
        if unknown is None:
            raise self.unknown_field(next(iter(rest)))
        extra = Extra(rest)
        extra.missing = tuple(name for name in self.codecs if name not in present)
        unknown[id(owner)] = owner, extra
        if extra.missing:
            note_gap()

    def _with_tags(self, data: dict[str, Any]) -> dict[str, Any]:
        """Passes on to each pair what the mark of its key says."""
        tagged = dict(data)
        for key, item in data.items():
            if (
                key in self.paired
                and marks.holds(key, marks.VERBATIM | marks.PARSED, item)
                and not marks.is_tagged(item)
            ):
                tagged[key] = marks.tagged(PLAIN if marks.has(key, marks.VERBATIM) else SHOWN, item)
        return tagged

    def encode(self, owner: Any, unknown: Unknown) -> dict[str, Any]:
        """Returns the data for the attributes or items of an object, with the unknown fields that it was read with."""
        data = {}
        try:
            for name, codec in self.codecs.items():
                if not self.is_mapping:
                    data[name] = codec.encode(getattr(owner, name), unknown)
                elif name in owner:
                    data[name] = codec.encode(owner[name], unknown)
                elif name not in self.optional:
                    raise Mismatch(f"missing, expected {codec.name}")
        except Mismatch as error:
            raise error.within(f".{name}") from None
        if unknown and id(owner) in unknown:
            data.update(unknown[id(owner)][1])
        return data

    def schema(self, schemas: Schemas) -> Schema:
        """Returns the JSON schema of an object with these fields."""
        return {
            "type": "object",
            "properties": {name: codec.schema(schemas) for name, codec in self.codecs.items()},
            "required": [name for name in self.codecs if name not in self.defaults and name not in self.optional],
            "additionalProperties": schemas.is_open,
        }

    def unknown_field(self, name: str) -> Mismatch:
        """Returns the error for a name that is no field."""
        return Mismatch(f"unknown field, expected {' or '.join(self.codecs) or 'none'}", f".{name}")


class Deferred(Wrapper):
    """Leaves a field as it is, to code that sees the whole object."""

    def __init__(self, plain: Codec) -> None:
        super().__init__(plain)
        self.collation = None

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return data

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return value


class ShownFields(Fields):
    """The output of a dataclass or a `TypedDict`, without what pydantic would hide."""

    def __init__(self) -> None:
        super().__init__()
        # Each tells from a field's value whether it is left out.
        self.conditions: dict[str, Callable[[Any], object]] = {}
        # Each takes the owner, and returns what the class's serializer makes of a field.
        self.serializers: dict[str, Callable[[Any], Any]] = {}
        self.serialized: set[str] = set()

    def encode(self, owner: Any, unknown: Unknown) -> dict[str, Any]:
        data = {}
        for name, item in super().encode(owner, None).items():
            condition = self.conditions.get(name)
            if not (condition and condition(owner[name] if self.is_mapping else getattr(owner, name))):
                shown = self.serializers[name](owner) if name in self.serializers else item
                data[marks.marked(name, marks.PARSED if name in self.serialized else marks.VERBATIM, shown)] = shown
        return data


def default_of(default: Any) -> Callable[[], Any] | None:
    """Returns what makes fresh copies of a default, which may be a `dataclasses.field` or a `pydantic.Field`."""
    if isinstance(default, dataclasses.Field):
        factory = default.default_factory
        return default_of(default.default) if factory is dataclasses.MISSING else factory
    if is_pydantic_field(default):
        if default.is_required() or getattr(default, "default_factory_takes_validated_data", False):
            return None
        return default.default_factory or default_of(default.default)
    if default is dataclasses.MISSING:
        return None
    return (lambda: default) if type(default) in SCALARS else functools.partial(copy.deepcopy, default)
