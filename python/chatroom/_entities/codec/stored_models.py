"""Pydantic's types as they are stored: encoded according to their annotations, and rebuilt without validation."""

from __future__ import annotations

import enum
import functools
import itertools
import json
import reprlib
from typing import Any

from ..wire import Mismatch, expected, spell
from . import derived, marks
from .adapters import checking, dump, pydantic, schema_of
from .base import Codec, Schema, Schemas, Unknown, Wrapper
from .constraints import Violation
from .fields import default_of
from .parts import difference, layout_of, origin_of, original_id, track_copies
from .records import Row
from .restoring import RestoredFields
from .texts import text_codec
from .validation import LENIENT, ReadModel, Run, Validation

_set = object.__setattr__


class Atom(Codec):
    """A type without fields that only pydantic can convert, such as a URL."""

    def __init__(self, title: str, adapter: Any) -> None:
        self.name = f"a valid {title}"
        self._adapter = adapter

    def decode(self, data: Any, unknown: Unknown) -> Any:
        with checking(self.name):
            return self._adapter.validate_json(spell(data))

    def encode(self, value: Any, unknown: Unknown) -> Any:
        with checking(self.name):
            data = dump(self._adapter.serializer, value)
            json.dumps(data, allow_nan=False)
        if found := difference(value, self.decode(data, unknown)):
            raise expected(f"a value that is not read as {reprlib.repr(found.read)}", found.written, found.path)
        return data

    def schema(self, schemas: Schemas) -> Schema:
        return schema_of(self._adapter)

    def as_key(self) -> Codec | None:
        return self if schema_of(self._adapter).get("type") == "string" else None


class Binary(Wrapper):
    """Bytes in a model. Pydantic's format is text, so other bytes get a tag."""

    def __init__(self, plain: Codec, kind: type) -> None:
        super().__init__(plain)
        self._base64: Any = text_codec(kind)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        label, data = marks.untag(data, ["base64"])
        return (self._base64 if label else self.plain).decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        try:
            return self.plain.encode(value, unknown)
        except Mismatch:
            return marks.tagged("base64", self._base64.encode(value, unknown))

    def as_key(self) -> Codec | None:
        return self.plain.as_key()


class StoredModel(Row):
    """The data has the keys that the model reads."""

    fields: RestoredFields

    def __init__(self, kind: type[Any], title: str, hooks: Any, read_model: ReadModel) -> None:
        layout = layout_of(kind)
        # Several fields may take their input from one key.
        is_unique = len(set(layout.keys.values())) == len(layout.keys)
        keys = layout.keys if is_unique else {name: name for name in layout.keys}
        names = {**layout.names, **{key: name for name, key in keys.items()}}
        self.validation = Validation(hooks, keys, read_model)
        super().__init__(kind, title, kind, RestoredFields(self.validation, keys, names))
        self._is_root = layout.is_root
        self._is_renamed = any(key != name for key, name in names.items())
        self._private = getattr(kind, "__private_attributes__", {})
        self.derives = bool(self._private) and hooks.validates
        self._forbids = kind.model_config.get("extra") == "forbid"
        # Early versions of pydantic give such a model an empty dict, which its `==` compares.
        self._has_empty_extra = self._forbids and _has_empty_extra()
        # Pydantic leaves the member of an enum in a default, and takes its value everywhere else.
        fields = kind.model_fields.items() if kind.model_config.get("use_enum_values") else ()
        self._members = {name: field.default for name, field in fields if isinstance(field.default, enum.Enum)}
        # The codec of further fields, if the model allows them.
        self.extra: Codec | None = None
        # The fields whose default is made from the others.
        self._late = []
        for name, field in kind.model_fields.items():
            if default := default_of(field):
                self.fields.defaults[name] = default
            elif not field.is_required():
                self._late.append(name)
                self.fields.optional.add(name)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        if self._is_root:
            _set(value, "__dict__", {"root": self._root(data, unknown)})
            _set(value, "__pydantic_fields_set__", {"root"})
        else:
            self._fill(value, data, unknown)
        if self._private:
            self.with_private(value, data)
        elif not self._is_root:
            _set(value, "__pydantic_private__", None)
        return value

    def _root(self, data: Any, unknown: Unknown) -> Any:
        try:
            if self.validation.hooks.parses:
                return self.fields.decode_parsed("root", data, data, unknown)
            return self.fields.codecs["root"].decode(data, unknown)
        except Mismatch as error:
            try:
                return self.validation.run(LENIENT, Run(data, {})).root
            except Mismatch:
                raise error from None

    def _fill(self, value: Any, data: Any, unknown: Unknown) -> None:
        fields, rest = self.fields.restore(data, unknown, value)
        given = set(fields)
        extra: dict[str, Any] | None = {} if self._has_empty_extra else None
        if marks.Key in map(type, data):
            given.difference_update(map(self.fields.names.get, unset := marks.unset_keys(data)))
            if rest and unknown is None:
                rest = {key: item for key, item in rest.items() if key not in unset or self.extra is not None}
        if self.extra is not None:
            extra, rest = self.extra.decode(rest, unknown), {}
            given.update(extra)
        elif rest and unknown is None and not (self._forbids or marks.IS_EXACT.get()):
            # Pydantic was meant to read this argument, and would ignore them.
            rest = {}
        fields = self.fields.complete(fields, rest, unknown, value)
        for name, member in self._members.items():
            if name not in given and fields[name] == member.value:
                fields[name] = member
        for name in self._late:
            if name not in fields:
                fields[name] = self.kind.model_fields[name].default_factory(fields)
        _set(value, "__dict__", fields)
        _set(value, "__pydantic_fields_set__", given)
        _set(value, "__pydantic_extra__", extra)
        if unknown and id(value) in unknown:
            track_copies(value)

    def make(self, fields: dict[str, Any]) -> Any:
        value = object.__new__(self.kind)
        _set(value, "__dict__", fields)
        _set(value, "__pydantic_fields_set__", set(fields))
        _set(value, "__pydantic_extra__", None if self.extra is None else {})
        _set(value, "__pydantic_private__", self._private_defaults(value) if self._private else None)
        return value

    def with_private(self, value: Any, data: Any = None) -> Any:
        """Gives a model that has been read its private attributes."""
        if self._private:
            _set(value, "__pydantic_private__", self._derived(value, data, is_reading=True)[0])
            derived.note(value, value.__pydantic_private__)
        return value

    def _derived(self, value: Any, data: Any, *, is_reading: bool) -> tuple[dict[str, Any], bool]:
        fields = {name: item for name, item in vars(value).items() if name in self.fields.codecs}
        twin, is_complete = self.fields.derive(fields, data, is_reading=is_reading) if self.derives else (None, True)
        vars(value).update(fields)
        return getattr(twin, "__pydantic_private__", None) or self._private_defaults(value), is_complete

    def _private_defaults(self, value: Any) -> dict[str, Any]:
        defaults: dict[str, Any] = {}
        for name, attribute in self._private.items():
            takes_data = getattr(attribute, "default_factory_takes_validated_data", False)
            make = attribute.default_factory or attribute.get_default
            defaults[name] = make({**vars(value), **defaults}) if takes_data else make()
        return {name: item for name, item in defaults.items() if type(item).__name__ != "PydanticUndefinedType"}

    def _is_ordinary(self) -> bool:
        return not (
            self._is_root or self._is_renamed or self._private or self.extra or self._members or self._has_empty_extra
        )

    def decode_all(self, items: list[Any]) -> list[Any] | None:
        values = super().decode_all(items)
        if values and marks.Key in map(type, itertools.chain.from_iterable(items)):
            for value, data in zip(values, items):
                value.__pydantic_fields_set__.difference_update(marks.unset_keys(data))
        return values

    def _from_columns(self, columns: list[list[Any]]) -> list[Any]:
        values = [object.__new__(self.kind) for _ in columns[0]]
        for value, fields in zip(values, self._rows(columns)):
            _set(value, "__dict__", fields)
            _set(value, "__pydantic_fields_set__", set(fields))
            _set(value, "__pydantic_extra__", None)
            _set(value, "__pydantic_private__", None)
        return values

    def encode_all(self, values: list[Any], unknown: Unknown) -> list[Any] | None:
        rows = super().encode_all(values, unknown)
        return rows and [
            marks.with_mark(marks.UNSET, data, keys) if (keys := data.keys() - value.__pydantic_fields_set__) else data
            for value, data in zip(values, rows)
        ]

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if type(value) is not self.kind and origin_of(type(value)) is not origin_of(self.kind):
            if isinstance(value, origin_of(self.kind)):
                problem = f"expected an instance of {self._title}, got its subclass {type(value).__name__}"
                raise Violation(f"{problem}: annotate that class, or a union with it", ".__class__")
            raise expected(f"an instance of {self._title}", value)
        if not (self._private or len(value.__dict__) != len(self.fields.codecs)):
            return self._encode(value, unknown)
        if missing := sorted(self.fields.codecs.keys() - value.__dict__.keys()):
            raise Mismatch(f"missing, expected {self.fields.codecs[missing[0]].name}", f".{missing[0]}")
        data = self._encode(value, unknown)
        if self._private:
            private, is_complete = self._derived(value, data, is_reading=False)
            derived.check(value, value.__pydantic_private__ or {}, private, is_complete=is_complete)
        # A library may attach what its own `==` ignores, such as the id of a request.
        if (name := self._attached(value)) and not _is_equal(self.decode(data, {}), value):
            raise Violation(f"expected only the fields that {self._title} declares", f".{name}")
        return data

    def _encode(self, value: Any, unknown: Unknown) -> Any:
        if self._is_root:
            return self.fields.codecs["root"].encode(value.root, unknown)
        given, fields, keys, data = value.__pydantic_fields_set__, value.__dict__, self.fields.keys, {}
        for name, codec in self.fields.codecs.items():
            try:
                item = codec.encode(fields[name], unknown)
            except Mismatch as error:
                # Pydantic does not check defaults, as in `count: int = None`. The reader supplies such a one again.
                if name not in given and name in self.fields.defaults and fields[name] == self.fields.defaults[name]():
                    continue
                raise error.within(f".{name}") from None
            data[keys[name] if name in given else marks.marked(keys[name], marks.UNSET, item)] = item
        if unknown and (entry := unknown.get(original_id(value))):
            data.update(entry[1])
        if self.extra is not None and value.__pydantic_extra__:
            data.update(self.extra.encode(value.__pydantic_extra__, unknown))
        return self.fields.finish(value, data, unknown)

    def _attached(self, value: Any) -> str | None:
        """Returns the name of an attribute that a reader would not get."""
        for name in sorted(value.__dict__.keys() - self.fields.codecs.keys()):
            if not (name.startswith("__") or isinstance(getattr(self.kind, name, None), functools.cached_property)):
                return str(name)
        return None


@functools.cache
def _has_empty_extra() -> bool:
    return pydantic().create_model("Closed", __config__={"extra": "forbid"})().__pydantic_extra__ is not None


def _is_equal(read: Any, written: Any) -> bool:
    try:
        return bool(read == written)
    except (TypeError, ValueError):
        # An array of numpy compares item by item.
        return False
