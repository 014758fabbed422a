"""Finds the application's validators and serializers in the schemas that pydantic compiles for a type."""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

Node = dict[str, Any]

_CHILDREN = (
    "schema", "items_schema", "keys_schema", "values_schema", "extras_schema", "choices", "steps", "fields",
    "definitions", "lax_schema", "strict_schema", "json_schema", "python_schema", "arguments_schema",
)
_VALIDATING = ("post_init", "custom_init", "to_lower", "to_upper", "strip_whitespace")


def core() -> Any:
    return importlib.import_module("pydantic_core")


def map_children(node: Node, convert: Callable[[Node], Node]) -> Node:
    def each(child: Any) -> Any:
        if isinstance(child, (list, tuple)):
            return type(child)(map(each, child))
        if not isinstance(child, dict):
            return child
        return convert(child) if isinstance(child.get("type"), str) else {key: each(child[key]) for key in child}

    return {word: each(child) if word in _CHILDREN else child for word, child in node.items()}


def nodes_of(schema: Node) -> Iterator[Node]:
    pending = [schema]

    def add(child: Node) -> Node:
        pending.append(child)
        return child

    for node in pending:
        yield node
        map_children(node, add)


def classes_of(schema: Node) -> list[Any]:
    return [node["cls"] for node in nodes_of(schema) if node["type"] in ("model", "dataclass")]


def complete(model: Any) -> bool:
    """Lets pydantic finish a model whose schema it has deferred. A field may name `BaseModel`, which has none."""
    return hasattr(model, "__pydantic_generic_metadata__") and model.model_rebuild(raise_errors=False) is not False


@contextlib.contextmanager
def rebuilding(classes: list[Any]) -> Iterator[None]:
    """For a complete class, pydantic would take the validator and serializer that it has, whatever a schema says."""
    complete = [kind for kind in classes if vars(kind).get("__pydantic_complete__")]
    try:
        for kind in complete:
            kind.__pydantic_complete__ = False
        yield
    finally:
        for kind in complete:
            kind.__pydantic_complete__ = True


def has_models(schema: Node) -> bool:
    return any(node["type"] in ("model", "definition-ref") for node in nodes_of(schema))


def is_decimal(node: Node) -> bool:
    """Pydantic 2.0 has no node for decimals, and a `PlainValidator` leaves one only for the serializer."""
    written = node.get("serialization", {}).get("schema", {})
    return "decimal" in (node["type"], written.get("type")) or getattr(node.get("cls"), "__name__", "") == "Decimal"


def own_function(node: Node) -> Any:
    """Returns the function of a validator or a serializer, unless it is one of pydantic's."""
    function = node.get("function") if node.get("type", "").startswith("function-") else None
    if isinstance(function, dict):
        function = function["function"]
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return None if module.startswith("pydantic.") else function


def validates(node: Node) -> bool:
    config = node.get("config", {})
    return bool(own_function(node)) or any(node.get(word) or config.get(f"str_{word}") for word in _VALIDATING)


def model_of(node: Node) -> Any:
    """Returns the class of a model's node, or of one of the model's own validators around that."""
    if node["type"] == "model":
        return node["cls"]
    if node["type"] in ("function-after", "function-wrap") and (kind := model_of(node["schema"])):
        validators = kind.__pydantic_decorators__.model_validators.values()
        if any(validator.func == node["function"]["function"] for validator in validators):
            return kind
    return None


def serializes(node: Node) -> bool:
    return bool(own_function(node.get("serialization", {})))


class Hooks(NamedTuple):
    """The application's code in one model."""

    # The fields that have validators of their own, and those that a serializer writes.
    validated: set[str]
    serialized: set[str]
    # Whether the model as a whole has a validator or a hook, and a serializer.
    validates: bool
    serializes: bool

    @property
    def pairs(self) -> set[str]:
        """The fields that a serializer may encrypt, since a validator may decrypt them."""
        return self.serialized if self.validates else self.serialized & self.validated


NO_HOOKS = Hooks(set(), set(), False, False)


class UserCode:
    """Where the code is in a schema. Nodes are known by their `id`."""

    def __init__(self, schema: Node) -> None:
        nodes = list(nodes_of(schema))
        self._definitions = {node["ref"]: node for node in nodes if "ref" in node}
        self.models: dict[type, Hooks] = {}
        # The model of each table of fields, and the model and the field of each node that a serializer covers.
        self.tables: dict[int, type] = {}
        self.places: dict[int, tuple[type, str]] = {}
        # The validators that may undo a serializer.
        self.parsers: set[int] = set()
        for node in nodes:
            if node["type"] == "model":
                self._add_model(node)
        for node in nodes:
            if node["type"] == "function-wrap" and self.models.get(model_of(node), NO_HOOKS).serialized:
                self.parsers.add(id(node))
        outside = [node for node in self._own_nodes(schema) if not model_of(node)]
        if any(map(serializes, outside)):
            self.parsers.update(map(id, outside))

    def pairs(self) -> list[str]:
        return sorted(f"{kind.__name__}.{name}" for kind, hooks in self.models.items() for name in hooks.pairs)

    def _add_model(self, model: Node) -> None:
        kind, table, around = model["cls"], model["schema"], []
        decorators = kind.__pydantic_decorators__
        if model.get("root_model"):
            fields = {"root": table}
        else:
            while table["type"] != "model-fields" and "schema" in table:
                around.append(table)
                table = table["schema"]
            fields = table.get("fields", {})
            self.tables[id(table)] = kind
        post_init = getattr(getattr(kind, "model_post_init", None), "__module__", "pydantic.")
        has_hook = model.get("custom_init") or not post_init.startswith("pydantic.")
        is_validated = bool(has_hook or decorators.model_validators or decorators.root_validators)
        hooks = self.models[kind] = Hooks(set(), set(), is_validated, bool(decorators.model_serializers))
        for name, field in fields.items():
            nodes = list(self._own_nodes(field))
            own = [node for node in nodes if not model_of(node)]
            if any(map(own_function, own)) or any(node.get("post_init") for node in own):
                hooks.validated.add(name)
            if hooks.serializes or any(map(serializes, nodes)):
                hooks.serialized.add(name)
                self.places.update(dict.fromkeys(map(id, own), (kind, name)))
                self.parsers.update(map(id, (*own, *around)))

    def _own_nodes(self, field: Node) -> Iterator[Node]:
        """Yields the nodes of a field, but only the outermost node of each model in it."""
        pending, seen = [field], set()

        def add(child: Node) -> Node:
            pending.append(child)
            return child

        for node in pending:
            if id(node) not in seen:
                seen.add(id(node))
                yield node
                if definition := self._definitions.get(node.get("schema_ref")):
                    add(definition)
                elif not model_of(node):
                    map_children({**node, "definitions": []}, add)
