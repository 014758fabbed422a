"""Input and output of the types that pydantic reads and writes itself."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import Any, Literal, get_args, get_origin

from ..hints import title_of
from ..wire import expected, spell
from . import marks
from .adapters import adapter_for, checking, dump, pydantic, schema_of
from .base import REFERENCE, Codec, Schema, Schemas, Unknown, Wrapper
from .core_schemas import EXCLUDING, is_decimal, nodes_of, serializes
from .parts import layout_of, rewrite, unknown_fields
from .scalars import Number

_UNORDERED = ("set", "frozenset", "any")
_RENAMING = frozenset(["validation_alias", "serialization_alias", "serialization"])
_WANTS_MARKS = ContextVar("chatroom.wants_marks", default=True)


def for_anyone(codec: Codec, value: Any) -> Any:
    """Returns output for a reader that knows no marks, which is quicker to write."""
    token = _WANTS_MARKS.set(False)
    try:
        return codec.encode(value, None)
    finally:
        _WANTS_MARKS.reset(token)


class Model(Codec):
    """`mode` says whether its schema describes what validators take, or what serializers write."""

    def __init__(self, hint: Any, mode: str = "validation") -> None:
        self._hint, self._mode = hint, mode
        self._adapter = adapter_for(hint)
        self._layout: Any = layout_of(hint) if isinstance(hint, type) else None
        self.name = f"a valid {title_of(hint)}"
        nodes = list(nodes_of(self._adapter.core_schema))
        self.has_decimals = any(map(is_decimal, nodes))
        self.hides = any(serializes(node) or any(map(node.get, EXCLUDING)) for node in nodes)
        # Whether its output has no set to sort, and no key to rename.
        self._is_plain = not any(node["type"] in _UNORDERED or not _RENAMING.isdisjoint(node) for node in nodes)

    def tags(self) -> dict[str, Collection[Any]]:
        hints = {name: field.annotation for name, field in getattr(self._hint, "model_fields", {}).items()}
        return {self._layout.keys[name]: get_args(hint) for name, hint in hints.items() if get_origin(hint) is Literal}

    def decode(self, data: Any, unknown: Unknown) -> Any:
        text = marks.spell(data) if marks.Key.exists else spell(data)
        with checking(self.name):
            value = self._validate(text, is_open=unknown is not None)
            # Pydantic would make a float of a number first.
            if self.has_decimals and (exact := rewrite(value, data, _keep_digits, leaf=Number)) != data:
                value = self._validate(spell(exact), is_open=unknown is not None)
        if " :" in text:
            rewrite(value, data, _unset_defaults)
        if unknown is not None:
            unknown.update(unknown_fields(value, data))
        return value

    def _validate(self, text: str, *, is_open: bool) -> Any:
        try:
            return self._adapter.validate_json(text)
        except pydantic().ValidationError as error:
            if not is_open or all(each["type"] != "extra_forbidden" for each in error.errors()):
                raise
        # The sender has added a field to a model that forbids further ones. This needs pydantic 2.12.
        return self._adapter.validate_json(text, extra="ignore")

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if self._layout and type(value) is not self._hint:
            raise expected(f"an instance of {title_of(self._hint)}", value)
        with checking(self.name):
            return dump(
                self._adapter.serializer, value, is_output=True, is_final=self._is_plain and not _WANTS_MARKS.get()
            )

    def as_key(self) -> Codec | None:
        return self if self._mode == "serialization" else None

    def schema(self, schemas: Schemas) -> Schema:
        def renamed(part: Any) -> Any:
            if isinstance(part, list):
                return [renamed(item) for item in part]
            if isinstance(part, dict):
                # A set accepts duplicates.
                kept = {key: renamed(item) for key, item in part.items() if (key, item) != ("uniqueItems", True)}
                return schemas.portable(kept)
            if isinstance(part, str) and (title := part.removeprefix(REFERENCE)) != part and title in definitions:
                return schemas.refer((self._hint, title), title, lambda: renamed(definitions[title]))["$ref"]
            return part

        schema = schema_of(self._adapter, self._mode)
        definitions = schema.pop("$defs", {})
        if "properties" in schema:
            return schemas.refer(self._hint, title_of(self._hint), lambda: renamed(schema))
        return dict(renamed(schema))


class Output(Wrapper):
    """Output that serializers may have changed. A typed client reads it like stored data, with what `reader` makes."""

    def __init__(self, plain: Codec, reader: Callable[[], Codec]) -> None:
        super().__init__(plain)
        self._reader = functools.cache(reader)
        self.collation = None

    def decode(self, data: Any, unknown: Unknown) -> Any:
        try:
            reader = self._reader()
        except TypeError:
            # A type that can't be stored may still be valid as input.
            reader = self.plain
        return reader.decode(data, unknown)


def _keep_digits(part: Any, data: Any) -> Any:
    if type(data) is list and isinstance(part, (set, frozenset)) and len(set(map(type, part))) == 1:
        return [_keep_digits(next(iter(part)), item) for item in data]
    return data.text if type(data) is Number and type(part).__name__ == "Decimal" else data


def _defaults(part: Any, data: Any) -> dict[str, str]:
    """Returns the keys and names of the fields that are marked as unset, if leaving them out would say the same."""
    if not (type(data) is dict and (layout := layout_of(type(part))) and layout.is_model):
        return {}
    unset = {key: layout.names[key] for key in data if marks.has(key, marks.UNSET) and key in layout.names}
    return {key: name for key, name in unset.items() if getattr(part, name) == _constant_default(type(part), name)}


def _constant_default(kind: Any, name: str) -> Any:
    field = kind.model_fields[name]
    return field.default_factory() if field.default_factory in (list, dict, set) else field.default


def _unset_defaults(part: Any, data: Any) -> Any:
    for name in _defaults(part, data).values():
        part.model_fields_set.discard(name)
    return data


def without_defaults(value: Any, data: Any) -> Any:
    """Returns the data of a value without the fields that its models fill in again."""

    def drop(part: Any, data: Any) -> Any:
        keys = _defaults(part, data)
        return {key: item for key, item in data.items() if key not in keys} if keys else data

    return rewrite(value, data, drop)
