"""Makes pydantic keep the items of an `Iterable` in a list. Its own iterator is empty once anybody has read it."""

from __future__ import annotations

import io
import weakref
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ..wire import Mismatch
from .core_schemas import Node, classes_of, complete, core, map_children, nodes_of, rebuilding

# In the metadata of a node that was changed. Schemas share and copy their nodes.
_LISTED = "chatroom_iterable"
_REBUILT: weakref.WeakSet[type] = weakref.WeakSet()


def _is_iterable(node: Node) -> bool:
    return node["type"] == "generator" or _LISTED in (node.get("metadata") or ())


def _has_iterables(schema: Node) -> bool:
    return any(map(_is_iterable, nodes_of(schema)))


def _making_lists(original: Node) -> Node:
    """Returns the schema for a validator, in which an `Iterable` accepts what pydantic's does, and makes a list."""
    node = map_children(original, _making_lists)
    schemas = core().core_schema
    before = schemas.no_info_before_validator_function
    if _is_iterable(node):
        reference = node.pop("ref", None)
        # A union then prefers a member that takes a string or a mapping as it is.
        python = schemas.lax_or_strict_schema(
            before(_as_list, node), before(_as_list_if_collection, node), strict=False
        )
        return dict(schemas.json_or_python_schema(node, python, ref=reference))
    if node["type"] == "union" and any(_is_iterable(it) or it["type"] == "definition-ref" for it in nodes_of(original)):
        reference = node.pop("ref", None)
        # An error's path would otherwise name all these validators. The first versions of pydantic have no labels.
        if "mode" in schemas.UnionSchema.__annotations__:
            members = zip(original["choices"], node["choices"])
            node["choices"] = [
                (new, "iterable") if type(old) is dict and _is_iterable(old) else new for old, new in members
            ]
        return dict(schemas.json_or_python_schema(node, before(_read_once, node), ref=reference))
    return node


def _as_list(value: Any) -> Any:
    return list(value) if isinstance(value, Iterable) else value


def _as_list_if_collection(value: Any) -> Any:
    return value if isinstance(value, (str, bytes, bytearray, Mapping)) else _as_list(value)


def _read_once(given: Any) -> Any:
    """Returns the input of a union with lists in place of its iterators, which the first member would use up."""
    if isinstance(given, Iterator) and not isinstance(given, io.IOBase):
        return [_read_once(item) for item in given]
    if type(given) is dict:
        return {key: _read_once(item) for key, item in given.items()}
    return type(given)(map(_read_once, given)) if type(given) in (list, tuple) else given


def use_lists(adapter: Any) -> None:
    """Changes a `TypeAdapter`, and the classes within it, since the application calls their constructors too."""
    if _has_iterables(schema := adapter.core_schema):
        for kind in classes_of(schema):
            complete(kind)
            use_lists_in(kind)
        adapter.validator, adapter.serializer = _compile(schema)


def use_lists_in(kind: Any) -> None:
    """Changes a class, if pydantic validates it."""
    if vars(kind).get("__pydantic_complete__") and kind not in _REBUILT:
        _REBUILT.add(kind)
        if _has_iterables(schema := kind.__pydantic_core_schema__):
            kind.__pydantic_validator__, kind.__pydantic_serializer__ = _compile(schema)


def _compile(schema: Node) -> tuple[Any, Any]:
    nodes = list(nodes_of(schema))
    for node in nodes:
        if node["type"] == "generator":
            node.update(type="list", strict=False, metadata={**(node.get("metadata") or {}), _LISTED: True})
    config = next((node["config"] for node in nodes if "config" in node and "cls" in node), None)
    with rebuilding(classes_of(schema)):
        return core().SchemaValidator(_making_lists(schema), config), core().SchemaSerializer(schema, config)


def listed(name: str, items: Any) -> list[Any]:
    """Returns the items of a field that another validator has made, such as the application's own `TypeAdapter`."""
    if items.index:
        raise Mismatch(
            "expected a list, got pydantic's iterator, which has been read: call `list` on it first", f".{name}"
        )
    return list(items)
