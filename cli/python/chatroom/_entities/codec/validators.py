"""Derives from a type's core schema the validators for data that typed code has written.

The application's validators run on it too, since they may migrate an old field or derive a private attribute.
"""

from __future__ import annotations

import functools
import importlib
import json
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from . import trust

Node = dict[str, Any]
# Takes a model's class, its data, and the function that validates such data.
Hook = Callable[[type, Any, Callable[[Any], Any]], Any]

_CHILDREN = (
    "schema", "items_schema", "keys_schema", "values_schema", "extras_schema", "choices", "steps", "fields",
    "definitions", "lax_schema", "strict_schema", "json_schema", "python_schema", "arguments_schema",
)
_VALIDATING = ("post_init", "custom_init", "to_lower", "to_upper", "strip_whitespace")
_SERIALIZING = ("serialization_exclude", "serialization_exclude_if", "serialization_alias", "validation_alias")
_DATA: ContextVar[Any] = ContextVar("chatroom.data")


def core() -> Any:
    return importlib.import_module("pydantic_core")


def _map_children(node: Node, convert: Callable[[Node], Node]) -> Node:
    def each(child: Any) -> Any:
        if isinstance(child, (list, tuple)):
            return type(child)(map(each, child))
        if not isinstance(child, dict):
            return child
        return convert(child) if isinstance(child.get("type"), str) else {key: each(child[key]) for key in child}

    return {word: each(child) if word in _CHILDREN else child for word, child in node.items()}


def _nodes(schema: Node) -> Iterator[Node]:
    pending = [schema]

    def add(child: Node) -> Node:
        pending.append(child)
        return child

    for node in pending:
        yield node
        _map_children(node, add)


def has_models(schema: Node) -> bool:
    return any(node["type"] in ("model", "definition-ref") for node in _nodes(schema))


def _own_function(node: Node) -> Any:
    """Returns the function of a validator or a serializer, unless it is one of pydantic's."""
    function = node.get("function") if node.get("type", "").startswith("function-") else None
    if isinstance(function, dict):
        function = function["function"]
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return None if module.startswith("pydantic.") else function


def _validates(node: Node) -> bool:
    config = node.get("config", {})
    return bool(_own_function(node)) or any(node.get(word) or config.get(f"str_{word}") for word in _VALIDATING)


def _model_of(node: Node) -> Any:
    """Returns the class of a model's node, or of one of the model's own validators around that."""
    if node["type"] == "model":
        return node["cls"]
    if node["type"] in ("function-after", "function-wrap") and (kind := _model_of(node["schema"])):
        validators = kind.__pydantic_decorators__.model_validators.values()
        if any(validator.func == node["function"]["function"] for validator in validators):
            return kind
    return None


def _overruled(function: Callable[..., Any], is_wrap: bool, value: Any, *rest: Any) -> Any:
    try:
        return function(value, *rest)
    except Exception as error:
        if not trust.overrules(error):
            raise
    return rest[0](value) if is_wrap else value


def _post_init(method: str, arguments: tuple[Any, ...], value: Any) -> Any:
    _overruled(getattr(type(value), method), False, value, *arguments)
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
        nodes = list(_nodes(schema))
        self.classes = [node["cls"] for node in nodes if node["type"] in ("model", "dataclass")]
        self.has_validators = any(map(_validates, nodes))
        self.has_serializers = any(_own_function(node.get("serialization", {})) for node in nodes)
        is_renamed = any(node.get(word) for node in nodes for word in _SERIALIZING)
        self.reads_clock = any("now_op" in node for node in nodes)
        self.is_strict = any(node.get("strict") or node.get("config", {}).get("strict") for node in nodes)
        has_set_of_models = any(node["type"] in ("set", "frozenset") and has_models(node) for node in nodes)
        # Whether data and value have the same parts in the same order, as with a dataclass.
        self.is_plain = not (self.has_validators or self.has_serializers or is_renamed or has_set_of_models)

    def validates_field(self, kind: type, name: str) -> bool:
        """Returns whether a field of a model has validators of its own, or within it."""
        return (kind, name) in self._validated

    @functools.cached_property
    def _validated(self) -> set[tuple[type, str]]:
        validated = set()
        for model in (node for node in _nodes(self._schema) if node["type"] == "model"):
            tables = (node["fields"] for node in _nodes(model) if node["type"] == "model-fields")
            fields = {"root": model["schema"]} if model.get("root_model") else next(tables, {})
            for name, field in fields.items():
                if any(_validates(node) or node["type"] == "definition-ref" for node in _nodes(field)):
                    validated.add((model["cls"], name))
        return validated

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
        schema = core().core_schema.no_info_before_validator_function(lambda _: _DATA.get(), derived)
        # For a complete class, pydantic takes the validator that it has, whatever the schema says.
        complete = [kind for kind in self.classes if vars(kind).get("__pydantic_complete__")]
        try:
            for kind in complete:
                kind.__pydantic_complete__ = False
            return core().SchemaValidator(schema)
        finally:
            for kind in complete:
                kind.__pydantic_complete__ = True

    def _derive(self, original: Node, is_lenient: bool, *, is_hooked: bool = False) -> Node:
        schemas = core().core_schema
        model = _model_of(original)
        is_around = model is not None and original["type"] != "model"
        node = _map_children(original, lambda child: self._derive(child, is_lenient, is_hooked=is_around))
        reference = node.pop("ref", None)
        if is_lenient:
            node = self._lenient(node)
        if node["type"] == "union" and not has_models(node):
            # In `float | Decimal`, only the rules for JSON take "1.5" for a decimal.
            parsed = schemas.no_info_before_validator_function(_as_json, schemas.json_schema(node))
            node = schemas.union_schema([parsed, node], mode="left_to_right")
        if model is not None and not is_hooked:
            node = schemas.no_info_wrap_validator_function(functools.partial(self._hook, model), node)
        return {**node, "ref": reference} if reference else node

    def _lenient(self, node: Node) -> Node:
        node.pop("now_op", None)
        if method := node.pop("post_init", None):
            call = (method, (None,)) if node["type"] == "model" else ("__post_init__", ())
            after = core().core_schema.no_info_after_validator_function
            return dict(after(functools.partial(_post_init, *call), node))
        # Beside a serializer, a validator that sees the raw data may be what decrypts it.
        kinds = ("function-after",) if self.has_serializers else ("function-after", "function-before", "function-wrap")
        if node["type"] in kinds and (function := _own_function(node)):
            lenient = functools.partial(_overruled, function, node["type"] == "function-wrap")
            node["function"] = {**node["function"], "function": lenient}
        return node
