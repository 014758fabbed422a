"""Values with named fields: dataclasses, `TypedDict` and `NamedTuple`."""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
import itertools
import operator
from abc import abstractmethod
from collections.abc import Collection
from typing import Any

from ..defaults import is_generated_init
from ..hints import is_pydantic_field
from ..wire import Mismatch, expected, message
from . import derived, iterables
from .base import Codec, Extra, Schema, Schemas, Unknown
from .containers import each, tuple_schema
from .fields import Fields, default_of
from .parts import original_id
from .restoring import RestoredFields
from .scalars import Choice, are_all

# Fewer instances are quicker to convert one by one.
_MIN_ROWS = 3


class Record(Codec):
    """The instances of a class. The codecs of its fields are added later, since they may contain this one."""

    def __init__(self, kind: type[Any], title: str, identity: object, fields: Fields) -> None:
        self.kind = kind
        self.name = f"an object ({kind.__name__})"
        self.fields = fields
        if isinstance(fields, RestoredFields):
            fields.make = self.make
        self._title = title
        # It is equal for all codecs that have the same schema.
        self._identity = identity

    def make(self, fields: dict[str, Any]) -> Any:
        """Returns an instance without running the class's code."""
        return fields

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
        is_special = self.fields.is_marked or self.fields.paired
        return bool(codecs) and all(codec.collation for codec in codecs) and not is_special and self._is_ordinary()

    def decode_all(self, items: list[Any]) -> list[Any] | None:
        columns = self._columns(items, "decode")
        return None if columns is None else self._from_columns(columns)

    def encode_all(self, values: list[Any], unknown: Unknown) -> list[Any] | None:
        if not (self._has_columns and are_all(self.kind, values)):
            return None
        if unknown and not unknown.keys().isdisjoint(map(original_id, values)):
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
                passed = codec.decode_all(column) if direction == "decode" else codec.encode_all(column, None)
                columns.append(passed or list(map(getattr(codec, direction), column, itertools.repeat(None))))
        except (KeyError, Mismatch):
            return None
        return columns if sum(map(len, rows)) == len(rows) * len(codecs) else None

    def _rows(self, columns: list[list[Any]]) -> list[dict[str, Any]]:
        return list(map(dict, map(zip, itertools.repeat(tuple(self.fields.codecs)), zip(*columns))))


class Dataclass(Row):
    """A dataclass whose constructor does not run. With `derives`, it sets attributes that are no fields."""

    def __init__(self, kind: type[Any], title: str, identity: object, fields: Fields, *, derives: bool = False) -> None:
        super().__init__(kind, title, identity, fields)
        declared = dataclasses.fields(kind)
        self._declared = {"__orig_class__", *(field.name for field in declared)}
        self.fields.defaults = {field.name: default for field in declared if (default := default_of(field))}
        self._deriving = fields if derives and isinstance(fields, RestoredFields) else None
        # Slots and properties take the place of the instance's dict.
        self._has_dict = bool(kind.__dictoffset__) and not any(
            inspect.isdatadescriptor(inspect.getattr_static(kind, field.name, None)) for field in declared
        )

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        fields = self.fields.decode(data, unknown, value)
        attributes = self._deriving and self._attributes(self._deriving.derive(fields, data, is_reading=True)[0])
        self._fill(value, fields)
        if attributes:
            vars(value).update({name: item for name, item in attributes.items() if name not in vars(value)})
        if self._deriving:
            derived.note(value, self._attributes(value))
        return value

    def make(self, fields: dict[str, Any]) -> Any:
        self._fill(value := object.__new__(self.kind), fields)
        return value

    def _fill(self, value: Any, fields: dict[str, Any]) -> None:
        if self._has_dict:
            object.__setattr__(value, "__dict__", fields)
        else:
            for name, item in fields.items():
                object.__setattr__(value, name, item)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if type(value) is not self.kind:
            raise expected(f"an instance of {self.kind.__name__}", value)
        data = self.fields.encode(value, unknown)
        if self._deriving or not self._declared.issuperset(getattr(value, "__dict__", ())):
            self._check_attributes(value, data)
        return data

    def _check_attributes(self, value: Any, data: Any) -> None:
        fields = {name: getattr(value, name) for name in self.fields.codecs}
        twin, is_complete = self._deriving.derive(fields, data, is_reading=False) if self._deriving else (None, True)
        # The setter of a property may keep a field under another name.
        expected = {**self._attributes(twin), **self._attributes(self.make(fields))}
        derived.check(value, self._attributes(value), expected, is_complete=is_complete)

    def _attributes(self, value: Any) -> dict[str, Any]:
        """Returns those that are neither fields nor cached properties."""
        return {
            name: item
            for name, item in getattr(value, "__dict__", {}).items()
            if name not in self._declared and not isinstance(getattr(self.kind, name, None), functools.cached_property)
        }

    def _is_ordinary(self) -> bool:
        return self._has_dict and not self._deriving

    def _from_columns(self, columns: list[list[Any]]) -> list[Any]:
        values = [object.__new__(self.kind) for _ in columns[0]]
        for value, fields in zip(values, self._rows(columns)):
            object.__setattr__(value, "__dict__", fields)
        return values


class ShownDataclass(Dataclass):
    """Output has only the fields."""

    def _check_attributes(self, value: Any, data: Any) -> None:
        pass

    def _is_ordinary(self) -> bool:
        return type(self.fields) is Fields and self._has_dict


def has_constructor(kind: Any) -> bool:
    """Returns whether making a dataclass does more than assign its fields."""
    return (
        hasattr(kind, "__post_init__")
        or hasattr(kind, "__pydantic_validator__")
        or not is_generated_init(kind.__init__)
    )


class InputDataclass(Dataclass):
    """A dataclass whose constructor checks and completes the data."""

    def __init__(self, kind: type[Any], title: str, identity: object, fields: Fields) -> None:
        super().__init__(kind, title, identity, fields)
        declared = dataclasses.fields(kind)
        self._not_in_init = [field.name for field in declared if not field.init]
        is_pydantic = hasattr(kind, "__pydantic_validator__")
        # Pydantic runs no validator on a default, and few expect None.
        self._omitted = [field.name for field in declared if is_pydantic and field.init and _is_none(field.default)]
        # Input can't set these.
        self._derived = self._not_in_init if is_pydantic or hasattr(kind, "__post_init__") else []
        for name in self._derived:
            self.fields.defaults.pop(name, None)
            self.fields.optional.add(name)
        try:
            inspect.signature(kind).bind(**{field.name: None for field in declared if field.init})
        except TypeError as error:
            raise TypeError(f"{kind.__name__}: expected a constructor that takes its fields: {error}") from None

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        fields = self.fields.decode(data, unknown, value)
        later = {name: fields.pop(name) for name in self._not_in_init if name in fields}
        for name in self._omitted:
            if name not in data:
                del fields[name]
        try:
            value.__init__(**fields)
        except Exception as error:
            raise Mismatch(f"expected a valid {self.kind.__name__}: {message(error)}") from error
        for name, item in later.items():
            if name not in self._derived:
                object.__setattr__(value, name, item)
        for name in self._derived:
            if not hasattr(value, name):
                raise Mismatch("missing, expected that the class's validation sets it", f".{name}")
        return value

    def _is_ordinary(self) -> bool:
        kind: Any = self.kind
        is_hooked = kind.__setattr__ is not object.__setattr__ and not kind.__dataclass_params__.frozen
        return self._has_dict and not (has_constructor(kind) or is_hooked)


def _is_none(default: Any) -> bool:
    return (default.default if is_pydantic_field(default) else default) is None


class TypedDict(Record):
    def __init__(self, kind: type[Any], title: str, identity: object, fields: Fields) -> None:
        super().__init__(kind, title, identity, fields)
        fields.is_mapping = True

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value: dict[str, Any] = {}
        value.update(self.fields.decode(data, unknown, value))
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not isinstance(value, dict):
            raise expected(f"a dict ({self.kind.__name__})", value)
        for name, item in value.items():
            if name not in self.kind.__annotations__ and name not in self.fields.codecs:
                raise self.fields.unknown_field(name)
            if type(item).__name__ == "ValidatorIterator":
                value[name] = iterables.listed(name, item)
        return self.fields.encode(value, unknown)


class NamedTuple(Record):
    """An array, like other tuples. Its unknown fields are those at its end, by their positions."""

    def __init__(self, kind: type[Any], title: str, identity: object, fields: Fields) -> None:
        super().__init__(kind, title, identity, fields)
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
