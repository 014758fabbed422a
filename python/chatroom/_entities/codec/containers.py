"""Codecs for arrays, and for objects with arbitrary keys."""

from __future__ import annotations

import collections
import itertools
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ..wire import Mismatch, expected, loads, spell
from .base import Codec, Convert, Schema, Schemas, Unknown, Wrapper
from .scalars import SCALARS, STRING


def each(converters: Iterable[Convert], items: Iterable[Any], unknown: Unknown) -> list[Any]:
    """Converts each item with its own function."""
    converted: list[Any] = []
    try:
        for convert, item in zip(converters, items):
            converted.append(convert(item, unknown))
    except Mismatch as error:
        raise error.within(f"[{len(converted)}]") from None
    return converted


class Array(Codec):
    """A collection of any length. It is read as a `kind`, and may be written from any instance of `accepted`."""

    name = "an array"

    def __init__(self, kind: type[Any], item: Codec, accepted: type[Any] | None = None) -> None:
        self._kind, self._item = kind, item
        self._accepted = accepted or kind

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is not list:
            raise expected(self.name, data)
        items = data and (self._item.decode_all(data) or each(itertools.repeat(self._item.decode), data, unknown))
        try:
            return self._kind(items)
        except TypeError:
            raise expected("hashable items", data) from None

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is not self._kind and (
            not isinstance(value, self._accepted) or isinstance(value, (str, bytes, Mapping))
        ):
            raise expected(f"a {self._accepted.__name__}", value)
        if self._kind is collections.deque and value.maxlen is not None:
            raise expected("a deque without `maxlen`, which would not be stored", value)
        items = list(value)
        if items:
            items = self._item.encode_all(items, unknown) or each(itertools.repeat(self._item.encode), items, unknown)
        return in_order(items) if self._kind in (set, frozenset) or isinstance(value, (set, frozenset)) else items

    def schema(self, schemas: Schemas) -> Schema:
        return {"type": "array", "items": self._item.schema(schemas)}


def in_order(items: list[Any]) -> list[Any]:
    """Sorts the data of a set's items, since equal sets must have equal JSON in every process."""
    return sorted(items, key=_order)


def _order(data: Any) -> tuple[str, Any]:
    return type(data).__name__, data if isinstance(data, (int, float, str)) else repr(data)


class Tuple(Codec):
    """A tuple with a type for each item."""

    def __init__(self, items: list[Codec]) -> None:
        self._items = items
        self.name = f"an array of {len(items)} items"

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is not list or len(data) != len(self._items):
            raise expected(self.name, data)
        return tuple(each([item.decode for item in self._items], data, unknown))

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not isinstance(value, tuple) or len(value) != len(self._items):
            raise expected(f"a tuple of {len(self._items)} items", value)
        return each([item.encode for item in self._items], value, unknown)

    def schema(self, schemas: Schemas) -> Schema:
        items = [item.schema(schemas) for item in self._items]
        return schemas.portable(tuple_schema(items, len(items), is_open=False))


def tuple_schema(items: list[Schema], required: int, *, is_open: bool) -> Schema:
    """Returns the schema of an array that begins with these items."""
    schema = {"type": "array", "minItems": required, **({"prefixItems": items} if items else {})}
    return schema if is_open else {**schema, "maxItems": len(items)}


class Dict(Codec):
    """A mapping. It is read as a `kind`, and may be written from any instance of `accepted`."""

    name = "an object"

    def __init__(self, key: Codec, item: Codec, kind: type[Any] = dict, accepted: type[Any] = dict) -> None:
        self._key, self._item = key, item
        self._kind, self._accepted = kind, accepted

    def decode(self, data: Any, unknown: Unknown) -> Any:
        pairs = self._convert(data, self._key.decode, self._item.decode, unknown)
        return pairs if self._kind is dict else self._kind(pairs)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._convert(value, self._key.encode, self._item.encode, unknown)

    def _convert(self, pairs: Any, convert_key: Convert, convert_item: Convert, unknown: Unknown) -> Any:
        if not isinstance(pairs, self._accepted):
            raise expected(self.name, pairs)
        if type(pairs) is dict and self._item.passes(pairs.values()) and self._key.passes(pairs):
            return pairs.copy()
        converted = {}
        try:
            for key, item in pairs.items():
                converted[convert_key(key, unknown)] = convert_item(item, unknown)
        except Mismatch as error:
            raise error.within(f"[{key!r}]") from None
        return converted

    def schema(self, schemas: Schemas) -> Schema:
        schema = {"type": "object", "additionalProperties": self._item.schema(schemas)}
        return schema if self._key is STRING else {**schema, "propertyNames": self._key.schema(schemas)}


class Spelled(Wrapper):
    """A key that is no string, such as a tuple, as the text of its JSON."""

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self.plain.decode(loads(data, ""), unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return spell(self.plain.encode(value, unknown))


class Defaulting(Wrapper):
    """A mapping that has a value for missing keys. JSON can't say which, so it is read as what `make` returns."""

    def __init__(self, plain: Codec, make: Callable[[], Any]) -> None:
        super().__init__(plain)
        self._make = make

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = self._make()
        value.clear()
        dict.update(value, self.plain.decode(data, unknown))
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if factory := getattr(value, "default_factory", None):
            usual = getattr(self._make(), "default_factory", int)
            if factory is not usual and not (usual and factory() == usual()):
                raise expected("the `default_factory` of the field's default, since no other would be stored", factory)
        return self.plain.encode(value, unknown)


class Json(Codec):
    """Plain JSON data, which is read back as it was written."""

    name = "None, a bool, a number, a string, a list or a dict"

    def __init__(self) -> None:
        self._codecs = {**SCALARS, list: Array(list, self), dict: Dict(STRING, self)}

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._codec(data).decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._codec(value).encode(value, unknown)

    def schema(self, schemas: Schemas) -> Schema:
        return {}

    def as_key(self) -> Codec:
        return STRING

    def _codec(self, value: Any) -> Codec:
        for kind in type(value).__mro__:
            if kind in self._codecs:
                return self._codecs[kind]
        raise expected(self.name, value)


ANY = Json()
