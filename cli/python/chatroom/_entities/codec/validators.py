"""Derives validators from a type's core schema, which the default mode uses to read data written by typed code.

The application's validators run on that data too, since they may migrate an old field or derive a private attribute.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import json
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from ..wire import Mismatch
from . import trust
from .core_schemas import (
    Node,
    UserCode,
    classes_of,
    core,
    has_models,
    is_decimal,
    map_children,
    model_of,
    nodes_of,
    own_function,
    rebuilding,
    serializes,
    validates,
)
from .iterables import has_iterables, making_items

# Takes a model's class, its data, and the function that validates such data.
Hook = Callable[[type, Any, Callable[[Any], Any]], Any]

_SERIALIZING = ("serialization_exclude", "serialization_exclude_if", "serialization_alias", "validation_alias")
_DATA: ContextVar[Any] = ContextVar("chatroom.data")
# The class and the name of the field whose data is only being parsed.
_PARSING: ContextVar[tuple[type, str] | None] = ContextVar("chatroom.parsing", default=None)


class Skipped(str):
    """The key of a field that skips its validators. A model's own validators still see its data."""

    __slots__ = ("item", "keep", "make", "name")

    name: str
    # The data for which that holds.
    item: Any
    # Returns the field's value, or raises `Mismatch` if it must be validated after all. Without it, parsers still run.
    make: Callable[[], Any] | None
    # Is told what the parsers have made of the data.
    keep: Callable[[Any], object]


class _Value(NamedTuple):
    value: Any


class _Unparsed(NamedTuple):
    key: Skipped


def _replace_skipped(names: set[str], data: Any) -> Any:
    if type(data) is not dict or Skipped not in map(type, data):
        return data
    data = dict(data)
    for key, item in data.items():
        if type(key) is Skipped and key.name in names and key.item == item:
            with contextlib.suppress(Mismatch):
                data[key] = _Value(key.make()) if key.make else _Unparsed(key)
    return data


def _field(place: tuple[type, str], item: Any, validate: Callable[[Any], Any]) -> Any:
    if type(item) is not _Unparsed:
        return item.value if type(item) is _Value else validate(item)
    token = _PARSING.set(place)
    try:
        value = validate(copy.deepcopy(item.key.item))
    finally:
        _PARSING.reset(token)
    item.key.keep(value)
    return value


def _unless_parsing(place: tuple[type, str], function: Callable[..., Any], value: Any, *rest: Any) -> Any:
    return value if _PARSING.get() == place else function(value, *rest)


def _overruled(function: Callable[..., Any], errors: Any, is_wrap: bool, value: Any, *rest: Any) -> Any:
    try:
        return function(value, *rest)
    except errors as error:
        if not trust.overrules(error):
            raise
    return rest[0](value) if is_wrap else value


def _post_init(method: str, arguments: tuple[Any, ...], value: Any) -> Any:
    _overruled(getattr(type(value), method), Exception, False, value, *arguments)
    return value


def _as_json(data: Any) -> str:
    try:
        return json.dumps(data)
    except TypeError as error:
        raise ValueError("no JSON data") from error


class Validators:
    """Validates data with a `hook` around each model. Only there is it certain which data became which instance."""

    def __init__(self, schema: Node, hook: Hook) -> None:
        self._schema = schema
        self._hook = hook
        self._built: dict[bool, Any] = {}
        nodes = list(nodes_of(schema))
        self.code = UserCode(schema)
        self.classes = classes_of(schema)
        self.has_validators = any(map(validates, nodes))
        self.has_serializers = any(map(serializes, nodes))
        is_renamed = any(node.get(word) for node in nodes for word in _SERIALIZING)
        self.has_decimals = any(map(is_decimal, nodes))
        self.reads_clock = any("now_op" in node for node in nodes)
        self.is_strict = any(node.get("strict") or node.get("config", {}).get("strict") for node in nodes)
        has_set_of_models = any(node["type"] in ("set", "frozenset") and has_models(node) for node in nodes)
        # Whether data and value have the same parts in the same order, as with a dataclass.
        self.is_plain = not (self.has_validators or self.has_serializers or is_renamed or has_set_of_models)

    def validate(self, data: Any, *, is_lenient: bool = False, **options: Any) -> Any:
        """With `is_lenient`, the constraints on the present don't hold, nor the checks that `trust` overrules."""
        if is_lenient not in self._built:
            self._built[is_lenient] = self._build(is_lenient)
        # Validators must see the mode "json", but pydantic's parser would drop the marks.
        token = _DATA.set(data)
        try:
            return self._built[is_lenient].validate_json("null", strict=False, **options)
        finally:
            _DATA.reset(token)

    def _build(self, is_lenient: bool) -> Any:
        derived = self._derive(self._schema, is_lenient)
        derived = making_items(derived) if has_iterables(derived) else derived
        schema = core().core_schema.no_info_before_validator_function(lambda _: _DATA.get(), derived)
        with rebuilding(self.classes):
            return core().SchemaValidator(schema)

    def _derive(self, original: Node, is_lenient: bool, *, is_hooked: bool = False) -> Node:
        schemas = core().core_schema
        model = model_of(original)
        is_around = model is not None and original["type"] != "model"
        node = map_children(original, lambda child: self._derive(child, is_lenient, is_hooked=is_around))
        reference = node.pop("ref", None)
        place = self.code.places.get(id(original))
        if place and node["type"] == "function-after" and (function := own_function(node)):
            node["function"] = {**node["function"], "function": functools.partial(_unless_parsing, place, function)}
        if is_lenient:
            node = self._lenient(node, original)
        if node["type"] == "model-fields" and (kind := self.code.tables.get(id(original))):
            node = _skipping(kind, node, original, is_lenient)
        if node["type"] == "union" and not has_models(node):
            # In `float | Decimal`, only the rules for JSON take "1.5" for a decimal.
            parsed = schemas.no_info_before_validator_function(_as_json, schemas.json_schema(node))
            # Pydantic 2.0 has no modes.
            has_modes = "mode" in schemas.UnionSchema.__annotations__
            node = schemas.union_schema([parsed, node], **({"mode": "left_to_right"} if has_modes else {}))
        if model is not None and not is_hooked:
            node = schemas.no_info_wrap_validator_function(functools.partial(self._hook, model), node)
        return {**node, "ref": reference} if reference else node

    def _lenient(self, node: Node, original: Node) -> Node:
        node.pop("now_op", None)
        if method := node.pop("post_init", None):
            call = (method, (None,)) if node["type"] == "model" else ("__post_init__", ())
            after = core().core_schema.no_info_after_validator_function
            return dict(after(functools.partial(_post_init, *call), node))
        if not own_function(original) or node["type"] == "function-plain":
            return node
        errors: Any = Exception
        if id(original) in self.code.parsers:
            # Data that has not been decrypted must not pass for the value.
            errors = (ValueError, AssertionError) if node["type"] == "function-after" else ()
        lenient = functools.partial(_overruled, node["function"]["function"], errors, node["type"] == "function-wrap")
        return {**node, "function": {**node["function"], "function": lenient}}


def _skipping(kind: type, table: Node, original: Node, is_lenient: bool) -> Node:
    """Lets the fields of a model heed `Skipped`. Those that pydantic checks quickly do so only after a failure."""
    schemas = core().core_schema
    fields, names = dict(table["fields"]), set()
    for name, field in table["fields"].items():
        if is_lenient or has_models(field) or any(map(validates, nodes_of(original["fields"][name]))):
            wrap = functools.partial(schemas.no_info_wrap_validator_function, functools.partial(_field, (kind, name)))
            inner = field["schema"]
            inner = {**inner, "schema": wrap(inner["schema"])} if inner["type"] == "default" else wrap(inner)
            fields[name] = {**field, "schema": inner}
            names.add(name)
    replace = functools.partial(_replace_skipped, names)
    return dict(schemas.no_info_before_validator_function(replace, {**table, "fields": fields})) if names else table
