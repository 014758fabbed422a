"""Pydantic types under `validate="input"`: encoded according to their annotations, and rebuilt without validation."""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
from typing import Any

from ..wire import Mismatch, expected, spell
from . import history, marks
from .adapters import checking, dump, schema_of
from .base import Codec, Schema, Schemas, Unknown
from .changes import is_retyped, loss
from .core_schemas import classes_of, nodes_of, serializes
from .parts import difference, layout_of, may_probe, origin_of
from .records import Row, default_of

_set = object.__setattr__
_WAY_OUT = '; if you cannot change the class, store its `model_dump(mode="json", by_alias=True)` as a dict'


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
            raise loss(found)
        return data

    def schema(self, schemas: Schemas) -> Schema:
        return schema_of(self._adapter)

    def as_key(self) -> Codec | None:
        return self if schema_of(self._adapter).get("type") == "string" else None


class ExactModel(Row):
    """The data has the same keys as in the default mode, so indexes, exports and an `upgrade` need no change."""

    def __init__(self, kind: type[Any], title: str, identity: object) -> None:
        super().__init__(kind, title, identity)
        layout = layout_of(kind)
        self._is_root = layout.is_root
        # Several fields may take their input from one key.
        is_unique = len(set(layout.keys.values())) == len(layout.keys)
        self._keys = layout.keys if is_unique else {name: name for name in layout.keys}
        self._names = {**layout.names, **{key: name for name, key in self._keys.items()}}
        self._is_renamed = any(key != name for key, name in self._names.items())
        self._private = getattr(kind, "__private_attributes__", {})
        # The codec of further fields, if the model allows them.
        self.extra: Codec | None = None
        # Whether the default mode is going to write what this reads.
        self.keeps_history = False
        for name, field in kind.model_fields.items():
            if getattr(field, "default_factory_takes_validated_data", False):
                self.fields.optional.add(name)
            elif default := default_of(field):
                self.fields.defaults[name] = default

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self.kind)
        if self._is_root:
            _set(value, "__dict__", {"root": self.fields.codecs["root"].decode(data, unknown)})
            _set(value, "__pydantic_fields_set__", {"root"})
        else:
            self._fill(value, data, unknown)
        if self._private or not self._is_root:
            _set(value, "__pydantic_private__", self._private_defaults(value) if self._private else None)
        if self.keeps_history:
            history.begin(value)
        return value

    def _fill(self, value: Any, data: Any, unknown: Unknown) -> None:
        if type(data) is not dict:
            raise expected("an object", data)
        unset = marks.unset_keys(data)
        extra = None
        if self.extra is not None:
            extra = self.extra.decode({key: item for key, item in data.items() if key not in self._names}, unknown)
            data = {key: item for key, item in data.items() if key in self._names}
        if self._is_renamed:
            data = {self._names.get(key, key): item for key, item in data.items()}
        fields = self.fields.decode(data, unknown, value)
        given = {name for name in fields if name in data}
        if unset:
            given.difference_update(map(self._names.get, unset))
        for name in self.fields.optional:
            if name not in fields:
                fields[name] = self.kind.model_fields[name].default_factory(fields)
        _set(value, "__dict__", fields)
        _set(value, "__pydantic_fields_set__", given.union(extra) if extra else given)
        _set(value, "__pydantic_extra__", extra)

    def _is_ordinary(self) -> bool:
        return not (self._is_root or self._is_renamed or self._private or self.extra or self.keeps_history)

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

    def _private_defaults(self, value: Any) -> dict[str, Any]:
        defaults: dict[str, Any] = {}
        for name, attribute in self._private.items():
            takes_data = getattr(attribute, "default_factory_takes_validated_data", False)
            make = attribute.default_factory or attribute.get_default
            defaults[name] = make({**vars(value), **defaults}) if takes_data else make()
        return {name: item for name, item in defaults.items() if type(item).__name__ != "PydanticUndefinedType"}

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if type(value) is not self.kind and origin_of(type(value)) is not origin_of(self.kind):
            if isinstance(value, origin_of(self.kind)):
                problem = f"expected an instance of {self._title}, got its subclass {type(value).__name__}"
                raise Mismatch(f"{problem}: annotate that class, or a union with it", ".__class__")
            raise expected(f"an instance of {self._title}", value)
        if not (self._private or len(value.__dict__) != len(self.fields.codecs)):
            return self._encode(value, unknown)
        if missing := sorted(self.fields.codecs.keys() - value.__dict__.keys()):
            error = Mismatch(f"missing, expected {self.fields.codecs[missing[0]].name}", f".{missing[0]}")
            raise _with_way_out(error, value)
        if self._private:
            self._check_private(value)
        data = self._encode(value, unknown)
        # A library may attach what its own `==` ignores, such as the id of a request.
        if (name := self._attached(value)) and not _is_equal(self.decode(data, {}), value):
            raise Mismatch(f'expected only the fields that {self._title} declares, or validate="always"', f".{name}")
        return data

    def _encode(self, value: Any, unknown: Unknown) -> Any:
        if self._is_root:
            return self.fields.codecs["root"].encode(value.root, unknown)
        given, fields, data = value.__pydantic_fields_set__, value.__dict__, {}
        for name, codec in self.fields.codecs.items():
            try:
                item = codec.encode(fields[name], unknown)
            except Mismatch as error:
                # Pydantic does not check defaults, as in `count: int = None`. The reader supplies such a one again.
                if name not in given and name in self.fields.defaults and fields[name] == self.fields.defaults[name]():
                    continue
                raise _with_way_out(error, value).within(f".{name}") from None
            key = self._keys[name]
            data[key if name in given else marks.marked(key, marks.UNSET, item)] = item
        if unknown and id(value) in unknown:
            data.update(unknown[id(value)][1])
        if self.extra is not None and value.__pydantic_extra__:
            try:
                data.update(self.extra.encode(value.__pydantic_extra__, unknown))
            except Mismatch as error:
                raise _with_way_out(error, value) from None
        return data

    def _check_private(self, value: Any) -> None:
        defaults, private = self._private_defaults(value), value.__pydantic_private__ or {}
        for name in self._private:
            if (name in defaults, defaults.get(name)) != (name in private, private.get(name)):
                problem = 'expected a field, a cached property, or validate="always", which lets validators derive it'
                raise Mismatch(f"{problem}: a private attribute is not stored", f".{name}")

    def _attached(self, value: Any) -> str | None:
        """Returns the name of an attribute that a reader would not get."""
        for name in sorted(value.__dict__.keys() - self.fields.codecs.keys()):
            if not (name.startswith("__") or isinstance(getattr(self.kind, name, None), functools.cached_property)):
                return str(name)
        return None


def _with_way_out(error: Mismatch, model: Any) -> Mismatch:
    """Advises a dump only if that loses nothing but types.

    It masks secrets, omits the fields of a subclass, and may use keys that the model does not read.
    """
    problem = error.args[0].removesuffix(_WAY_OUT)
    # Such an error is about an attribute that is no field, which no dump has. A serializer may hide anything.
    schema = model.__pydantic_core_schema__
    is_dumped = 'validate="always"' not in problem and not any(map(serializes, nodes_of(schema)))
    if is_dumped and not any(layout_of(kind).renamed for kind in classes_of(schema)) and may_probe(model):
        with contextlib.suppress(Mismatch), checking("a dump"):
            data = dump(model.__pydantic_serializer__, model)
            problem += _WAY_OUT if is_retyped(model, data) else ""
    return Mismatch(problem, error.path)


def _is_equal(read: Any, written: Any) -> bool:
    try:
        return bool(read == written)
    except (TypeError, ValueError):
        # An array of numpy compares item by item.
        return False
