"""Finds the application's validators and serializers in the schemas that pydantic compiles for a type."""

from __future__ import annotations

import contextlib
import functools
import importlib
from collections.abc import Callable, Iterator
from typing import Any

Node = dict[str, Any]

_CHILDREN = (
    "schema", "items_schema", "keys_schema", "values_schema", "extras_schema", "choices", "steps", "fields",
    "definitions", "lax_schema", "strict_schema", "json_schema", "python_schema", "arguments_schema",
)
_TABLES = ("model-fields", "dataclass-args", "typed-dict")
EXCLUDING = ("serialization_exclude", "serialization_exclude_if")
_CASES = ("to_lower", "to_upper", "strip_whitespace")
# The words of a node, or of its configuration, by which validation changes a value that has the right type.
NORMALIZING = ("post_init", "custom_init", *_CASES, *(f"str_{word}" for word in _CASES))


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
    # The decorators of pydantic 1 wrap the application's function in one of that module.
    return None if module.startswith("pydantic.") and not module.endswith("_decorators_v1") else function


def validates(node: Node) -> bool:
    """A model with private attributes has a `model_post_init` of pydantic's own."""
    if node["type"] == "model" and node["cls"].model_post_init.__name__ == "init_private_attributes":
        node = {**node, "post_init": None}
    return bool(own_function(node)) or any(node.get(word) or node.get("config", {}).get(word) for word in NORMALIZING)


def _parses(node: Node) -> bool:
    return bool(node.get("custom_init") or (own_function(node) and node["type"] != "function-after"))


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


class Hooks:
    """The application's code in a class, apart from that of the models in it. Without `is_class`, it has no fields."""

    def __init__(self, schema: Node, *, is_class: bool = True) -> None:
        self.definitions: list[Node] = schema.get("definitions", [])
        self._named = {node["ref"]: node for node in nodes_of(schema) if "ref" in node}
        root = schema["schema"] if schema["type"] == "definitions" else schema
        self.root = inner = self._resolve(root) if is_class else root
        # The nodes of the class and of its own validators, from the outside in.
        self.around: list[Node] = []
        while is_class and inner["type"] not in _TABLES and "schema" in inner:
            self.around.append(inner)
            inner = self._resolve(inner["schema"])
            if self.around[-1].get("root_model"):
                break
        self.inner = inner
        is_table = is_class and inner["type"] in _TABLES and not any(node.get("root_model") for node in self.around)
        fields = inner["fields"] if is_table else {}
        self.fields: dict[str, Node] = (
            fields if isinstance(fields, dict) else {field["name"]: field for field in fields}
        )
        # Pydantic has always written a model together with the dataclasses and the `TypedDict`s in it.
        self._is_model = any(node["type"] == "model" for node in self.around)
        whole = [*self.around, *([inner] if is_table else self._own_nodes(inner, is_deep=self._is_model))]
        # Whether the class as a whole has a validator or a hook, and a serializer.
        self.validates = any(map(validates, whole))
        self.serializes = any(map(serializes, whole))
        # Whether it may take a field from data that lacks the field's key.
        paths = (field.get("validation_alias", "") for field in self.fields.values())
        self.parses = any(not isinstance(path, str) for path in paths) or any(map(_parses, whole))
        # The fields whose data a validator sees before their type does.
        self.parsed = set(self.fields) if self.parses else self._fields_with(_parses)
        # The fields that have validators of their own, those that a serializer writes, and those that hold JSON text.
        self.validated = self._fields_with(validates)
        self.serialized = self._fields_with(serializes)
        # Such a validator may also undo the serializer of a model in the field.
        self.serialized |= {name for name in self.validated | self.parsed if self._has_lone_serializer(name)}
        self.serialized_within = self.serialized - self._fields_with(serializes, is_shallow=True)
        self.quoted = self._fields_with(lambda node: node["type"] == "json")

    @property
    def pairs(self) -> set[str]:
        """The fields that a serializer may encrypt, since a validator may decrypt them."""
        return self.serialized if self.validates else self.serialized & self.validated

    def with_fields(self, fields: dict[str, Node]) -> Node:
        """Returns the table of fields with others in their place."""
        if not self.fields:
            return self.inner
        table = {word: item for word, item in self.inner.items() if word != "ref"}
        return {**table, "fields": fields if isinstance(table["fields"], dict) else list(fields.values())}

    def _has_lone_serializer(self, name: str) -> bool:
        models = [node for node in map(self._resolve, nodes_of(self.fields[name])) if model_of(node)]
        parts = [list(nodes_of(model)) for model in models]
        return any(any(map(serializes, nodes)) and not any(map(validates, nodes)) for nodes in parts)

    def _resolve(self, node: Node) -> Node:
        return self._named.get(node.get("schema_ref"), node)

    def _fields_with(self, test: Callable[[Node], bool], *, is_shallow: bool = False) -> set[str]:
        is_deep = self._is_model and not is_shallow
        return {name for name, field in self.fields.items() if any(map(test, self._own_nodes(field, is_deep=is_deep)))}

    def _own_nodes(self, field: Node, *, is_deep: bool) -> Iterator[Node]:
        pending, seen = [field], set()

        def add(child: Node) -> Node:
            pending.append(child)
            return child

        for node in pending:
            if id(node) not in seen:
                seen.add(id(node))
                if kind := model_of(node):
                    # A field's serializer may be on the node of its model.
                    if node.get("serialization") and node["serialization"] != _serializer_of(kind):
                        yield {"type": "any", "serialization": node["serialization"]}
                    continue
                yield node
                if definition := self._named.get(node.get("schema_ref")):
                    add(definition)
                elif is_deep or node["type"] not in ("dataclass", "typed-dict"):
                    map_children(node, add)


def _serializer_of(model: Any) -> Any:
    nodes = nodes_of(model.__pydantic_core_schema__) if complete(model) else ()
    return next((node["serialization"] for node in nodes if model_of(node) is model and "serialization" in node), None)


@functools.lru_cache(maxsize=1024)
def hooks_of(kind: Any) -> Hooks | None:
    """Returns the code of a model or of a dataclass of pydantic. Other classes have no schema of their own."""
    complete(kind)
    return Hooks(kind.__pydantic_core_schema__) if vars(kind).get("__pydantic_complete__") else None
