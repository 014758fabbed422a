"""Values with named fields: dataclasses, `TypedDict` and `NamedTuple`."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import Any

from ..hints import is_pydantic_field
from ..wire import Mismatch, expected, message
from . import marks, trust
from .base import Codec, Extra, Schema, Schemas, Unknown
from .changes import magnified, warn_unless_tidied
from .containers import each, tuple_schema
from .parts import changed_fields, difference
from .scalars import SCALARS


class Fields:
    """The named values of a dataclass, of an entity's state, or of a handler's arguments."""

    def __init__(self) -> None:
        self.codecs: dict[str, Codec] = {}
        # Each function returns a value that shares nothing mutable with an earlier one.
        self.defaults: dict[str, Callable[[], Any]] = {}
        # The fields without a default that may be missing.
        self.optional: set[str] = set()

    def decode(self, data: Any, unknown: Unknown, owner: object = None) -> dict[str, Any]:
        """Returns a value for each field, and records the unknown fields as those of `owner`."""
        if type(data) is not dict:
            raise expected("an object", data)
        if not data.keys() <= self.codecs.keys():
            extra = Extra({name: item for name, item in data.items() if name not in self.codecs})
            if unknown is None:
                raise self.unknown_field(next(iter(extra)))
            extra.missing = tuple(name for name in self.codecs if name not in data)
            unknown[id(owner)] = owner, extra
        values = {}
        try:
            for name, codec in self.codecs.items():
                if name in data:
                    values[name] = codec.decode(data[name], unknown)
                elif name in self.defaults:
                    values[name] = self.defaults[name]()
                elif name not in self.optional:
                    raise Mismatch(f"missing, expected {codec.name}")
        except Mismatch as error:
            raise error.within(f".{name}") from None
        return values

    def encode(self, owner: object, unknown: Unknown) -> dict[str, Any]:
        """Returns the data for the attributes of an object, with the unknown fields that it was read with."""
        data = {}
        try:
            for name, codec in self.codecs.items():
                data[name] = codec.encode(getattr(owner, name), unknown)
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


def default_of(default: Any) -> Callable[[], Any] | None:
    """Returns what makes fresh copies of a default, which may be a `dataclasses.field` or a `pydantic.Field`."""
    if isinstance(default, dataclasses.Field):
        factory = default.default_factory
        return default_of(default.default) if factory is dataclasses.MISSING else factory
    if is_pydantic_field(default):
        return None if default.is_required() else default.default_factory or default_of(default.default)
    if default is dataclasses.MISSING:
        return None
    return (lambda: default) if type(default) in SCALARS else functools.partial(copy.deepcopy, default)


class Record(Codec):
    """The instances of a class. The codecs of its fields are added later, since they may contain this one."""

    def __init__(self, kind: type[Any], title: str, identity: object) -> None:
        self.kind = kind
        self.name = f"an object ({kind.__name__})"
        self.fields = Fields()
        self._title = title
        # It is equal for all codecs that have the same schema.
        self._identity = identity

    def schema(self, schemas: Schemas) -> Schema:
        return schemas.refer(self._identity, self._title, lambda: self._describe(schemas))

    def _describe(self, schemas: Schemas) -> Schema:
        return self.fields.schema(schemas)


class Dataclass(Record):
    def __init__(self, kind: type[Any], title: str, identity: object) -> None:
        super().__init__(kind, title, identity)
        fields = dataclasses.fields(kind)
        self._not_in_init = [field.name for field in fields if not field.init]
        self._declared = {"__orig_class__", *(field.name for field in fields)}
        self.validates = hasattr(kind, "__post_init__") or hasattr(kind, "__pydantic_validator__")
        self.is_input = False
        self.fields.defaults = {field.name: default for field in fields if (default := default_of(field))}
        try:
            inspect.signature(kind).bind(**{field.name: None for field in fields if field.init})
        except TypeError as error:
            raise TypeError(f"{kind.__name__}: expected a constructor that takes its fields: {error}") from None

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        fields = self.fields.decode(data, unknown, value)
        self._construct(value, fields)
        if self.validates and not self.is_input:
            for name in self._verbatim(value, fields, data):
                # The constructor may have changed its argument.
                object.__setattr__(value, name, self.fields.codecs[name].decode(data[name], unknown))
        return value

    def _construct(self, value: Any, fields: dict[str, Any]) -> None:
        later = {name: fields.pop(name) for name in self._not_in_init} if self._not_in_init else {}
        try:
            value.__init__(**fields)
        except Exception as error:
            if self.is_input or not _is_overruled(error):
                raise Mismatch(f"expected a valid {self.kind.__name__}: {message(error)}") from error
            later.update(fields)
        for name, item in later.items():
            object.__setattr__(value, name, item)

    def _verbatim(self, value: Any, fields: dict[str, Any], data: dict[str, Any]) -> list[str]:
        keys = data if marks.Key in map(type, data) else ()
        names = [str(key) for key in keys if marks.has(key, marks.VERBATIM) and key in fields]
        if names or trust.current() is not trust.STORED:
            return names
        replaced = [name for name in fields if name in data and getattr(value, name) is not fields[name]]
        return self._converted(value, [name for name in replaced if difference(fields[name], getattr(value, name))])

    def _converted(self, value: Any, changed: list[str]) -> list[str]:
        """Returns which of the fields that the constructor has changed it would change again, unlike a normalizer."""
        if changed:
            with contextlib.suppress(Mismatch):
                return changed_fields(value, self._rebuild(value, {}), changed)
        return changed

    def _divides(self, value: Any, reread: Any, name: str) -> bool:
        if larger := magnified(getattr(value, name), getattr(reread, name)):
            with contextlib.suppress(Mismatch):
                return bool(self._converted(self._rebuild(value, {name: larger}), [name]))
        return False

    def _rebuild(self, value: Any, changes: dict[str, Any]) -> Any:
        again = object.__new__(self.kind)
        fields = copy.deepcopy({name: getattr(value, name) for name in self.fields.codecs})
        trust.run(trust.NONE, self._construct, again, {**fields, **changes})
        return again

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if type(value) is not self.kind:
            raise expected(f"an instance of {self.kind.__name__}", value)
        data = self.fields.encode(value, unknown)
        attributes = getattr(value, "__dict__", ())
        if self.validates or not self._declared.issuperset(attributes):
            undeclared = set(attributes) - self._declared
            # The object may have changed since its own validation, which the next reader repeats.
            reread = trust.run(trust.WRITTEN, self.decode, data, {})
            changed = changed_fields(value, reread, self.fields.codecs)
            divided = [name for name in changed if self._divides(value, reread, name)]
            if converted := self._converted(reread, changed) + divided:
                data = marks.with_verbatim(data, converted)
            for name in changed:
                if name not in converted:
                    warn_unless_tidied(value, reread, name)
            # What the constructor or a cached property derives from the fields is not lost.
            for name in sorted(undeclared - getattr(reread, "__dict__", {}).keys()):
                if not isinstance(getattr(self.kind, name, None), functools.cached_property):
                    raise Mismatch(f"expected a field that {self.kind.__name__} declares", f".{name}")
        return data


def _is_overruled(error: Any) -> bool:
    """Looks into the error of a dataclass that pydantic validates."""
    if not type(error).__module__.startswith("pydantic_core"):
        return trust.overrules(error)
    return trust.current() is not trust.NONE and all(
        each["type"].endswith(("_future", "_past")) or trust.overrules(each.get("ctx", {}).get("error"))
        for each in error.errors()
    )


class TypedDict(Record):
    def decode(self, data: Any, unknown: Unknown) -> Any:
        value: dict[str, Any] = {}
        value.update(self.fields.decode(data, unknown, value))
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not isinstance(value, dict):
            raise expected(f"a dict ({self.kind.__name__})", value)
        for name in value:
            if name not in self.fields.codecs:
                raise self.fields.unknown_field(name)
        data = {}
        try:
            for name, codec in self.fields.codecs.items():
                if name in value:
                    data[name] = codec.encode(value[name], unknown)
                elif name not in self.fields.optional:
                    raise Mismatch(f"missing, expected {codec.name}")
        except Mismatch as error:
            raise error.within(f".{name}") from None
        if unknown and id(value) in unknown:
            data.update(unknown[id(value)][1])
        return data


class NamedTuple(Record):
    """An array, like other tuples. Its unknown fields are those at its end, by their positions."""

    def __init__(self, kind: type[Any], title: str, identity: object) -> None:
        super().__init__(kind, title, identity)
        self.name = f"an array of {len(kind._fields)} items ({kind.__name__})"
        self._required = len(kind._fields) - len(kind._field_defaults)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        codecs = self.fields.codecs.values()
        if type(data) is not list or len(data) < self._required or (len(data) > len(codecs) and unknown is None):
            raise expected(self.name, data)
        items = each([codec.decode for codec in codecs], data, unknown)
        items += [copy.deepcopy(self.kind._field_defaults[name]) for name in self.kind._fields[len(items) :]]
        value = self.kind._make(items)
        if unknown is not None and len(data) > len(codecs):
            unknown[id(value)] = value, Extra({str(at): data[at] for at in range(len(codecs), len(data))})
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is not self.kind:
            raise expected(f"an instance of {self.kind.__name__}", value)
        data = each([codec.encode for codec in self.fields.codecs.values()], value, unknown)
        return [*data, *unknown[id(value)][1].values()] if unknown and id(value) in unknown else data

    def _describe(self, schemas: Schemas) -> Schema:
        items = [{**codec.schema(schemas), "title": name} for name, codec in self.fields.codecs.items()]
        return schemas.portable(tuple_schema(items, self._required, is_open=schemas.is_open))
