"""Types that pydantic reads and writes: input, output, and what the default mode stores.

Most values of plain models need neither `ModelReader` nor `ModelWriter`, and `plain` converts them.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection
from typing import Any, Literal, get_args, get_origin

from ..hints import title_of
from ..wire import expected
from . import changes, history, iterables, plain, received, trust
from .adapters import adapter_for, checking, schema_of
from .base import REFERENCE, Codec, Extra, Role, Schema, Schemas, Unknown
from .items import validating
from .model_reader import Bare, ModelReader
from .model_writer import ModelWriter
from .parts import difference, layout_of, parts_of, rewrite


class Model(Codec):
    def __init__(self, hint: Any, config: Any, role: Role, bare: Bare, exact: Callable[[], Codec]) -> None:
        self._hint = hint
        self._role = role
        self._is_input = role is Role.INPUT
        self._adapter = adapter_for(hint, config)
        self._layout: Any = layout_of(hint) if isinstance(hint, type) else None
        self.name = f"a valid {title_of(hint)}"
        self._reader = ModelReader(self.name, self._adapter, bare, exact)
        self._is_plain = self._reader.validators.is_plain
        self.has_decimals = self._reader.validators.has_decimals
        self._pairs = self._reader.validators.code.pairs()
        writer = ModelWriter(self.name, hint, self._adapter, self._reader, bare)
        self._write = {Role.SHOWN: writer.show, Role.UNCHECKED: writer.output}.get(role, writer.write)
        if self._reader.validators.has_validators and role not in (Role.INPUT, Role.UNCHECKED):
            for kind in self._reader.validators.code.models:
                history.watch(kind)

    @functools.cached_property
    def _plain(self) -> plain.Converter | None:
        if not (self._is_plain and self._layout):
            return None
        return plain.converter_for(self._adapter.core_schema, is_input=self._is_input)

    def classes(self) -> list[type]:
        """Returns the models and dataclasses within the type."""
        return self._reader.validators.classes

    def validated(self) -> list[type]:
        """Returns the models within the type that have validators."""
        return [kind for kind, hooks in self._reader.validators.code.models.items() if hooks.validates or hooks.validated]

    def tags(self) -> dict[str, Collection[Any]]:
        hints = {name: field.annotation for name, field in getattr(self._hint, "model_fields", {}).items()}
        return {self._layout.keys[name]: get_args(hint) for name, hint in hints.items() if get_origin(hint) is Literal}

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = _attempt(self._plain.read, data) if self._plain else None
        return self._decode(data, unknown) if value is None else value

    def _decode(self, data: Any, unknown: Unknown) -> Any:
        read = self._reader.read_input if self._is_input else self._reader.read
        value = validating(read, data, is_open=unknown is not None)
        if self._reader.validators.has_validators:
            received.note_read(self._hint, history.as_validated(value))

        def keep_unknown(part: Any, data: Any) -> Any:
            layout = layout_of(type(part))
            if unknown is None or type(data) is not dict or (layout and data.keys() <= layout.names.keys()):
                return data
            known = parts_of(part, data)
            if known is not None and (extra := Extra({key: item for key, item in data.items() if key not in known})):
                # A model also counts what an alias or a validator has filled.
                filled = {*getattr(part, "model_fields_set", ()), *data}
                keys = layout.keys if layout else {}
                extra.missing = tuple(name for name, key in keys.items() if filled.isdisjoint([name, key]))
                unknown[id(part)] = part, extra
            return data

        if unknown is not None:
            rewrite(value, data, keep_unknown)
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if self._layout and type(value) is not self._hint:
            raise expected(f"an instance of {title_of(self._hint)}", value)
        data = _attempt(self._plain.write, value) if self._plain else None
        if data is not None:
            return self._with_unknown(value, data, unknown) if unknown else data
        # A writer reads the value more than once.
        with checking(self.name):
            value = iterables.drain(value)
        if self._role is Role.STORED:
            return trust.run(trust.WRITTEN, changes.settled, self._encode, self._decode, value, unknown, self._pairs)
        return trust.run(trust.WRITTEN, self._encode, value, unknown)

    def _encode(self, value: Any, unknown: Unknown) -> Any:
        data = self._write(value)
        return self._with_unknown(value, data, unknown) if unknown else data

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

        schema = schema_of(self._adapter)
        definitions = schema.pop("$defs", {})
        if "properties" in schema:
            return schemas.refer(self._hint, title_of(self._hint), lambda: renamed(schema))
        return dict(renamed(schema))

    def _with_unknown(self, value: Any, data: Any, unknown: dict[int, tuple[object, Extra]]) -> Any:
        def add(part: Any, data: Any) -> Any:
            if id(part) not in unknown or type(data) is not dict:
                return data
            return {**{key: item for key, item in unknown[id(part)][1].items() if key not in data}, **data}

        whole = rewrite(value, data, add)
        # A validator may take a former field for its successor, whose changes it would then undo.
        if whole == data or difference(self._reader.read(data), self._reader.read(whole, is_open=True)):
            return data
        return whole


def _attempt(convert: plain.Function, subject: Any) -> Any:
    """Returns None if a converter of plain models declines."""
    try:
        return convert(subject)
    except Exception:  # noqa: BLE001 (the general way decides whether that is an error)
        return None
