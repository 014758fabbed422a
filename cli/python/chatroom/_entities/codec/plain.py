"""The fast path for models without validators, serializers or aliases, which makes them as cheap as dataclasses.

Such a model is converted field by field. A value that has exactly its declared types and meets its constraints need not
be read back, and data with exactly the declared fields need not be searched for unknown fields. In any other case,
these functions raise without modifying their input. `Model` then falls back to the slow path, which handles coercion,
defaults and error messages.
"""

from __future__ import annotations

import enum
import functools
import math
import sys
from collections.abc import Callable
from json.encoder import encode_basestring
from typing import Any, NamedTuple, NoReturn

from .. import wire
from . import marks
from .adapters import DUMP_OPTIONS, pydantic
from .containers import in_order
from .core_schemas import Node, core, has_models
from .iterables import is_iterable
from .scalars import SCALARS, STRING, Number

Function = Callable[[Any], Any]

# How many levels of a recursive type are unrolled.
_MAX_DEPTH = 16
_MAX_BITS = 64
_MAX_CACHED_CHOICES = 256
_COLLECTIONS = {"list": list, "set": set, "frozenset": frozenset}
# Their values have no parts, such as an iterator that an attempt to write it would use up.
_MODULES_OF_ATOMS = {"datetime", "decimal", "uuid", "pydantic.networks"}
# Pydantic spells these alike as keys and as values.
_KEYS = ("int", "uuid", "date", "enum", "literal", "any", "definition-ref")
# These versions of pydantic may write computed fields in spite of `round_trip`, so callers expect them.
_WRITING_COMPUTED_FIELDS = ("2.0", "2.1.", "2.2.", "2.3.", "2.4.")
_SLOTS = ("__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")
# The words of a core schema and of its configuration that are heeded here, or mean nothing for exact values.
_BARE = {"type", "ref", "metadata", "strict"}
_WORDS = _BARE | {
    "schema", "schema_ref", "items_schema", "variadic_item_index", "keys_schema", "values_schema", "min_length",
    "max_length", "default", "default_factory", "default_factory_takes_data", "validate_default", "frozen", "cls",
    "config", "generic_origin", "custom_init", "root_model",
}
_SETTINGS = {
    "title", "strict", "extra_fields_behavior", "from_attributes", "populate_by_name", "validate_by_name",
    "validate_by_alias", "validate_default", "revalidate_instances", "hide_input_in_errors", "allow_inf_nan",
}


class Converter(NamedTuple):
    read: Function
    write: Function


def _decline(_: object) -> NoReturn:
    raise ValueError("expected exactly the declared type")


def _boolean(item: Any) -> Any:
    return item if type(item) is bool else _decline(item)


def _integer(item: Any) -> Any:
    return item if type(item) is int and item.bit_length() <= _MAX_BITS else _decline(item)


def _float(item: Any) -> Any:
    if type(item) is float and math.isfinite(item):
        return item
    return _float(float(item)) if type(item) in (int, Number) and float(item) == item else _decline(item)


def _string(item: Any) -> Any:
    if type(item) is not str:
        _decline(item)
    return item if item.isascii() else STRING.encode(item, None)


def _json(item: Any, depth: int = 0) -> Any:
    if type(item) is list and depth < _MAX_DEPTH:
        return [_json(part, depth + 1) for part in item]
    if type(item) is dict and depth < _MAX_DEPTH:
        return {_string(key): _json(part, depth + 1) for key, part in item.items()}
    return None if item is None else _SCALARS.get(type(item).__name__, _decline)(item)


_SCALARS: dict[str, Function] = {"bool": _boolean, "int": _integer, "float": _float, "str": _string}
_DECLINED = Converter(_decline, _decline)


def _optional(convert: Function) -> Function:
    return lambda item: None if item is None else convert(item)


def _container(node: Node, source: type[Any], convert: Function) -> Function:
    lengths = range(node.get("min_length", 0), node.get("max_length", sys.maxsize - 1) + 1)

    def checked(items: Any) -> Any:
        if type(items) is not source or len(items) not in lengths:
            _decline(items)
        converted = convert(items)
        return converted if len(converted) == len(items) else _decline(items)

    return checked


def _collection(node: Node, kind: type[Any], item: Converter) -> Converter:
    read, write = item
    arrange: Function = in_order if kind in (set, frozenset) else list
    return Converter(
        _container(node, list, lambda data: kind([read(part) for part in data])),
        _container(node, kind, lambda value: arrange([write(part) for part in value])),
    )


def _tuple(items: list[Converter]) -> Converter:
    length = {"min_length": len(items)}
    return Converter(
        _container(length, list, lambda data: tuple(item.read(part) for item, part in zip(items, data))),
        _container(length, tuple, lambda value: [item.write(part) for item, part in zip(items, value)]),
    )


def _dict(node: Node, key: Function, item: Function) -> Function:
    return _container(node, dict, lambda pairs: {key(name): item(part) for name, part in pairs.items()})


def _scalar(node: Node, config: Node) -> Converter:
    exact = _SCALARS[node["type"]]
    if node.keys() <= _BARE:
        return Converter(exact, exact)
    validate = core().SchemaValidator(node, config).validate_python

    def constrained(item: Any) -> Any:
        return validate(exact(item))

    return Converter(constrained, constrained)


def _atom(node: Node, config: Node) -> Converter:
    """Lets pydantic convert a value that JSON has as a scalar, such as a date."""
    validate = core().SchemaValidator(node, config).validate_json
    serialize = functools.partial(core().SchemaSerializer(node, config).to_python, mode="json", **DUMP_OPTIONS)

    def read(data: Any) -> Any:
        if type(data) is str:
            return validate(encode_basestring(data))
        return validate(wire.spell(data)) if type(data) in SCALARS else _decline(data)

    def write(value: Any) -> Any:
        kind = type(value)
        if not (kind.__module__ in _MODULES_OF_ATOMS or kind in SCALARS or issubclass(kind, (bytes, enum.Enum))):
            _decline(value)
        data = serialize(value)
        again = read(data)
        return data if type(again) is kind and again == value else _decline(value)

    if node["type"] in ("enum", "literal"):
        cached = functools.lru_cache(_MAX_CACHED_CHOICES, typed=True)
        return Converter(cached(read), cached(write))
    return Converter(read, write)


def _model(kind: type[Any], fields: dict[str, Converter], *, is_input: bool) -> Converter:
    readers = [(name, field.read) for name, field in fields.items()]
    writers = {name: field.write for name, field in fields.items()}
    names = set(fields)
    # `model_construct` does the same, in more time than validation takes.
    set_values, set_given, set_extra, set_private = (vars(pydantic().BaseModel)[slot].__set__ for slot in _SLOTS)

    def read(data: Any) -> Any:
        if type(data) is not dict or len(data) != len(names):
            _decline(data)
        values = {}
        for name, convert in readers:
            values[name] = convert(data[name])
        given = names.copy()
        for key in data:
            if type(key) is not str:
                if is_input or key.marks != marks.UNSET or key.item != data[key]:
                    _decline(data)
                given.remove(key)
        value = object.__new__(kind)
        set_values(value, values)
        set_given(value, given)
        set_extra(value, None)
        set_private(value, None)
        return value

    def write(value: Any) -> Any:
        if type(value) is not kind or value.__pydantic_extra__ is not None:
            _decline(value)
        given = value.__pydantic_fields_set__
        data = {}
        for name, part in value.__dict__.items():
            item = writers[name](part)
            data[name if name in given else marks.marked(name, marks.UNSET, item)] = item
        return data if len(data) == len(names) else _decline(value)

    return Converter(read, write)


class _Compiler:
    def __init__(self, definitions: list[Node], *, is_input: bool) -> None:
        self._is_input = is_input
        # An alias is left out, since the configuration of the model that uses it may not hold for it.
        self._definitions = {node["ref"]: node for node in definitions if node["type"] in ("model", "enum")}
        self._models: dict[tuple[int, int], Converter] = {}

    def compile(self, node: Node, config: Node, depth: int) -> Converter:
        def child(node: Node) -> Converter:
            return self.compile(node, config, depth)

        kind = node["type"]
        if kind in _SCALARS and "serialization" not in node:
            return _scalar(node, config)
        if node.keys() <= _WORDS:
            if kind in ("model-field", "default"):
                return child(node["schema"])
            if kind == "definition-ref" and node["schema_ref"] in self._definitions:
                return child(self._definitions[node["schema_ref"]])
            if kind == "model":
                if (id(node), depth) not in self._models:
                    self._models[id(node), depth] = self._model(node, depth)
                return self._models[id(node), depth]
            if converter := _compound(node, child):
                return converter
        return _DECLINED if has_models(node) else _atom(node, config)

    def _model(self, node: Node, depth: int) -> Converter:
        kind = node["cls"]
        config = node.get("config", {})
        is_known = config.keys() <= _SETTINGS and config.get("extra_fields_behavior") != "allow"
        is_ordinary = issubclass(kind, pydantic().BaseModel) and kind.__new__ is object.__new__
        if not (is_known and is_ordinary) or node["schema"]["type"] != "model-fields" or depth == _MAX_DEPTH:
            return _DECLINED
        if node["schema"].get("computed_fields") and pydantic().VERSION.startswith(_WRITING_COMPUTED_FIELDS):
            return _DECLINED
        fields = {name: self.compile(field, config, depth + 1) for name, field in node["schema"]["fields"].items()}
        return _model(kind, fields, is_input=self._is_input)


def _compound(node: Node, child: Callable[[Node], Converter]) -> Converter | None:
    kind = node["type"]
    if kind == "any":
        return Converter(_json, _json)
    if kind == "nullable":
        return Converter(*map(_optional, child(node["schema"])))
    if kind in _COLLECTIONS and not is_iterable(node):
        return _collection(node, _COLLECTIONS[kind], child(node["items_schema"]))
    if kind == "tuple" and node.get("variadic_item_index") == 0 and len(node["items_schema"]) == 1:
        return _collection(node, tuple, child(node["items_schema"][0]))
    if kind == "tuple" and node.keys() - _BARE == {"items_schema"}:
        return _tuple([child(item) for item in node["items_schema"]])
    if kind == "dict":
        key = _key(node["keys_schema"]["type"], child(node["keys_schema"]))
        item = child(node["values_schema"])
        return Converter(_dict(node, key.read, item.read), _dict(node, key.write, item.write))
    return None


def _key(kind: str, key: Converter) -> Converter:
    def write(value: Any) -> Any:
        return str(key.write(value)) if kind == "int" else _string(key.write(value))

    def read(text: Any) -> Any:
        value = key.read(int(text) if kind == "int" else text)
        # For other spellings, pydantic's rules for keys differ from those for values.
        return value if write(value) == text else _decline(text)

    if kind == "str":
        return key
    return Converter(read, write) if kind in _KEYS else _DECLINED


def converter_for(schema: Node, *, is_input: bool) -> Converter | None:
    """Takes the core schema of a model for which `Validators.is_plain` holds. Input with marks is declined."""
    if set(pydantic().BaseModel.__slots__) != set(_SLOTS):
        return None
    root = schema["schema"] if schema["type"] == "definitions" else schema
    try:
        converter = _Compiler(schema.get("definitions", []), is_input=is_input).compile(root, {}, 0)
    except (KeyError, RecursionError, core().SchemaError):
        # A class may supply a schema of any shape.
        return None
    return None if converter is _DECLINED else converter
