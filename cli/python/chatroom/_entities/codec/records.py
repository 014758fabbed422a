"""Values with named fields: dataclasses, `TypedDict` and `NamedTuple`."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import inspect
import itertools
import operator
from abc import abstractmethod
from collections.abc import Callable, Collection
from typing import Any

from ..defaults import initial_attributes, is_generated_init
from ..hints import is_pydantic_field
from ..wire import Mismatch, expected, message
from . import changes, guesses, iterables, marks, received, trust
from .base import Codec, Extra, Role, Schema, Schemas, Unknown
from .containers import each, tuple_schema
from .parts import changed_fields, difference
from .scalars import SCALARS, Choice, are_all

_MUTABLE = frozenset([list, dict, set])
# Fewer instances are quicker to convert one by one.
_MIN_ROWS = 3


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

    def tags(self) -> dict[str, Collection[Any]]:
        return {name: codec.choices for name, codec in self.fields.codecs.items() if isinstance(codec, Choice)}

    def _describe(self, schemas: Schemas) -> Schema:
        return self.fields.schema(schemas)


class Row(Record):
    """A class whose instances keep their fields in a dict. A list of them is converted column by column."""

    @abstractmethod
    def _is_ordinary(self) -> bool:
        """Returns whether an instance is nothing but its fields."""

    @abstractmethod
    def _from_columns(self, columns: list[list[Any]]) -> list[Any]:
        """Returns the instances that have these values in each field."""

    @functools.cached_property
    def _has_columns(self) -> bool:
        # Only codecs of single values have a collation. With nested ones, a failure would be repeated at each level.
        codecs = self.fields.codecs.values()
        return bool(codecs) and all(codec.collation for codec in codecs) and self._is_ordinary()

    def decode_all(self, items: list[Any]) -> list[Any] | None:
        columns = self._columns(items, "decode")
        return None if columns is None else self._from_columns(columns)

    def encode_all(self, values: list[Any], unknown: Unknown) -> list[Any] | None:
        if not (self._has_columns and are_all(self.kind, values)):
            return None
        if unknown and not unknown.keys().isdisjoint(map(id, values)):
            return None
        columns = self._columns(list(map(vars, values)), "encode")
        return None if columns is None else self._rows(columns)

    def _columns(self, rows: list[Any], direction: str) -> list[list[Any]] | None:
        codecs = self.fields.codecs
        if len(rows) < _MIN_ROWS or not (self._has_columns and are_all(dict, rows)):
            return None
        columns = []
        try:
            for name, codec in codecs.items():
                column = list(map(operator.itemgetter(name), rows))
                if not codec.passes(column):
                    column = list(map(getattr(codec, direction), column, itertools.repeat(None)))
                columns.append(column)
        except (KeyError, Mismatch):
            return None
        return columns if sum(map(len, rows)) == len(rows) * len(codecs) else None

    def _rows(self, columns: list[list[Any]]) -> list[dict[str, Any]]:
        return list(map(dict, map(zip, itertools.repeat(tuple(self.fields.codecs)), zip(*columns))))


class ExactDataclass(Row):
    """A dataclass whose constructor does not run. It serves `validate="input"`."""

    def __init__(self, kind: type[Any], title: str, identity: object) -> None:
        super().__init__(kind, title, identity)
        fields = dataclasses.fields(kind)
        self._declared = {"__orig_class__", *(field.name for field in fields)}
        self.fields.defaults = {field.name: default for field in fields if (default := default_of(field))}
        # A library's class may rely on attributes that are no fields.
        self._initial = {
            name: item
            for name, item in initial_attributes(kind).items()
            if name not in self._declared and not inspect.isdatadescriptor(inspect.getattr_static(kind, name, None))
        }
        # Slots and properties take the place of the instance's dict.
        self._has_dict = bool(kind.__dictoffset__) and not any(
            inspect.isdatadescriptor(inspect.getattr_static(kind, field.name, None)) for field in fields
        )

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        fields = self.fields.decode(data, unknown, value)
        if self._has_dict:
            object.__setattr__(value, "__dict__", fields)
        else:
            for name, item in fields.items():
                object.__setattr__(value, name, item)
        for name, item in self._initial.items():
            object.__setattr__(value, name, item)
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if type(value) is not self.kind:
            raise expected(f"an instance of {self.kind.__name__}", value)
        data = self.fields.encode(value, unknown)
        if not self._declared.issuperset(getattr(value, "__dict__", ())):
            self._check_attributes(value, self.decode(data, {}))
            for name, item in self._initial.items():
                if difference(item, getattr(value, name, item)):
                    problem = f"expected {item!r}, since it is no field and is not stored"
                    raise Mismatch(f'{problem}: declare a field, or let validate="always" reset it', f".{name}")
        return data

    def _is_ordinary(self) -> bool:
        return self._has_dict and not self._initial

    def _from_columns(self, columns: list[list[Any]]) -> list[Any]:
        values = [object.__new__(self.kind) for _ in columns[0]]
        for value, fields in zip(values, self._rows(columns)):
            object.__setattr__(value, "__dict__", fields)
        return values

    def _check_attributes(self, value: Any, reread: Any) -> None:
        """Raises for an attribute that would be lost. What a reader or a cached property derives is not."""
        undeclared = getattr(value, "__dict__", {}).keys() - self._declared
        for name in sorted(undeclared - getattr(reread, "__dict__", {}).keys()):
            if not isinstance(getattr(self.kind, name, None), functools.cached_property):
                raise Mismatch(f"expected a field that {self.kind.__name__} declares{self._way_out()}", f".{name}")

    def _way_out(self) -> str:
        is_derived = type(self) is ExactDataclass and hasattr(self.kind, "__post_init__")
        return ', or validate="always" if `__post_init__` derives it' if is_derived else ""


class Dataclass(ExactDataclass):
    """A dataclass whose constructor runs at each read."""

    def __init__(self, kind: type[Any], title: str, identity: object) -> None:
        super().__init__(kind, title, identity)
        fields = dataclasses.fields(kind)
        self._not_in_init = [field.name for field in fields if not field.init]
        self._is_pydantic = is_pydantic = hasattr(kind, "__pydantic_validator__")
        self.validates = is_pydantic or hasattr(kind, "__post_init__")
        # Pydantic runs no validator on a default, and few expect None.
        self._omitted = [field.name for field in fields if is_pydantic and field.init and _is_none(field.default)]
        self.role = Role.STORED
        self._derived: list[str] = []
        try:
            inspect.signature(kind).bind(**{field.name: None for field in fields if field.init})
        except TypeError as error:
            raise TypeError(f"{kind.__name__}: expected a constructor that takes its fields: {error}") from None

    def take_input(self, *, may_set_derived: bool) -> None:
        """Leaves the fields with `init=False` to the validators, unless input has them and may set them."""
        for name in self._not_in_init if self.validates else ():
            self.fields.defaults.pop(name, None)
            self.fields.optional.add(name)
            if not may_set_derived:
                self._derived.append(name)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        fields = self.fields.decode(data, unknown, value)
        if not self.validates or self.role is Role.INPUT:
            for name in self._derived:
                fields.pop(name, None)
            self._construct(value, fields, data if self._omitted else ())
            for name in self.fields.optional:
                if not hasattr(value, name):
                    raise Mismatch("missing, expected that the class's validation sets it", f".{name}")
            return self._noted(value)
        # The constructor may change its arguments.
        stored = {name: copy.copy(item) if type(item) in _MUTABLE else item for name, item in fields.items()}
        self._construct(value, fields)
        names = [key for key in data if marks.has(key, marks.VERBATIM) and key in fields]
        if not names and trust.current() is trust.STORED:
            changed = [name for name in fields if name in data and difference(stored[name], getattr(value, name))]
            names = self._converted(value, changed)
            self._report(changed, names)
        for name in map(str, names):
            object.__setattr__(value, name, self.fields.codecs[name].decode(data[name], unknown))
        return self._noted(value)

    def _noted(self, value: Any) -> Any:
        if self._is_pydantic:
            received.note_read(self.kind, copy.copy(value))
        return value

    def _is_ordinary(self) -> bool:
        kind: Any = self.kind
        is_hooked = kind.__setattr__ is not object.__setattr__ and not kind.__dataclass_params__.frozen
        return self._has_dict and is_generated_init(kind.__init__) and not (self.validates or is_hooked)

    def _construct(self, value: Any, fields: dict[str, Any], given: Collection[str] = ()) -> None:
        later = {name: fields.pop(name) for name in self._not_in_init if name in fields}
        omitted = self._omitted and [name for name in self._omitted if fields[name] is None and name not in given]
        try:
            value.__init__(**({name: fields[name] for name in fields if name not in omitted} if omitted else fields))
        except Exception as error:
            if self.role is Role.INPUT or not trust.overrules(error):
                raise Mismatch(f"expected a valid {self.kind.__name__}: {message(error)}") from error
            later.update(fields)
        for name, item in later.items():
            object.__setattr__(value, name, item)

    def _converted(self, value: Any, changed: list[str]) -> list[str]:
        """Returns which of the fields that the constructor has changed it would change again, unlike a normalizer."""
        if changed:
            with contextlib.suppress(Mismatch):
                return changed_fields(value, self._rebuild(value, {}), changed)
        return changed

    def _rebuild(self, value: Any, replacements: dict[str, Any]) -> Any:
        again = object.__new__(self.kind)
        fields = copy.deepcopy({name: getattr(value, name) for name in self.fields.codecs})
        trust.run(trust.NONE, self._construct, again, {**fields, **replacements})
        return again

    def _report(self, changed: list[str], converted: list[str]) -> None:
        for name in changed:
            if name not in converted:
                changes.replaced(f"{self.kind.__name__}.{name}")

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not self.validates or type(value) is not self.kind:
            return super().encode(value, unknown)
        if self.role is Role.UNCHECKED:
            data = self.fields.encode(value, unknown)
            return marks.with_mark(marks.VERBATIM, data, data)
        if self.role is Role.SHOWN:
            return trust.run(trust.WRITTEN, self._validate, value, unknown)
        return trust.run(trust.WRITTEN, changes.settled, self._validate, self.decode, value, unknown)

    def _validate(self, value: Any, unknown: Unknown) -> Any:
        """The object may have changed since its own validation, which the next reader repeats."""
        data = self.fields.encode(value, unknown)
        reread = self.decode(data, {})
        self._check_attributes(value, reread)
        if not (changed := changed_fields(value, reread, self.fields.codecs)):
            return data
        # Its parts account for their own changes.
        changed = changed_fields(ExactDataclass.decode(self, data, {}), reread, changed)

        def divides(name: str) -> bool:
            def validate(number: Any) -> Any:
                return getattr(self._rebuild(value, {name: number}), name)

            return guesses.divides(getattr(value, name), getattr(reread, name), validate)

        converted = self._converted(reread, changed) + list(filter(divides, changed))
        self._report(changed, converted)
        return marks.with_mark(marks.VERBATIM, data, converted)


def _is_none(default: Any) -> bool:
    return (default.default if is_pydantic_field(default) else default) is None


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
                    if type(value[name]).__name__ == "ValidatorIterator":
                        # As in a message that the application's own `TypeAdapter` has validated.
                        value[name] = iterables.drain(value[name])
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
