"""Calls into pydantic, which is imported only once an annotation needs it."""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
from collections.abc import Iterator
from typing import Any

from ..wire import Mismatch, message
from . import iterables, marks
from .base import NO_SECRET, REFERENCE, Schema
from .containers import in_order
from .core_schemas import hooks_of
from .parts import layout_of, rewrite

_DUMP_OPTIONS = {"by_alias": True, "round_trip": True, "warnings": False}
# What pydantic writes in place of a secret.
_MASK = "**********"


def pydantic() -> Any:
    return importlib.import_module("pydantic")


def is_pydantic_type(hint: object) -> bool:
    """Returns whether a class tells pydantic how to read it, as models do."""
    return hasattr(hint, "__get_pydantic_core_schema__")


def is_converter(item: object) -> bool:
    """Returns whether an item of `Annotated` runs code of its own on input, and so may make anything of it."""
    return is_pydantic_type(item) and not is_serializer(item)


def is_serializer(item: object) -> bool:
    return type(item).__name__ in ("PlainSerializer", "WrapSerializer")


def adapter_for(hint: Any, config: Any = None) -> Any:
    if not getattr(hint, "__pydantic_complete__", True):
        # This raises `NameError` as long as the model names a class that is not defined.
        hint.model_rebuild()
    try:
        adapter = pydantic().TypeAdapter(hint, config=config)
    except pydantic().PydanticUserError as error:
        raise TypeError(f"unsupported type {hint!r}: {error.message}") from None
    iterables.use_lists(adapter)
    return adapter


@contextlib.contextmanager
def checking(name: str) -> Iterator[None]:
    """Turns an error of pydantic, or of the application's validators, into one that names the field."""
    try:
        yield
    except Mismatch:
        raise
    except pydantic().ValidationError as error:
        first = error.errors()[0]
        path = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in first["loc"])
        raise Mismatch(first["msg"], path) from None
    except Exception as error:
        raise Mismatch(f"expected {name}: {message(error)}") from error


def schema_of(adapter: Any, mode: str = "validation") -> Schema:
    try:
        schema: Schema = adapter.json_schema(ref_template=REFERENCE + "{model}", mode=mode)
    except Exception:  # noqa: BLE001 (a type that has no schema can still be served)
        return {}
    return schema


def dump(serializer: Any, value: Any, *, is_output: bool = False, is_final: bool = False, **options: Any) -> Any:
    """Returns what pydantic writes, in a form that it reads, with marks. With `is_final`, it needs neither."""
    text = serializer.to_json(value, **_DUMP_OPTIONS, **options).decode()
    if is_final and _MASK not in text:
        return json.loads(text)
    visit = functools.partial(_readable, is_output)
    return rewrite(value, json.loads(text), visit, leaf=str if _MASK in text else dict, is_written=True)


def _readable(is_output: bool, part: Any, data: Any) -> Any:
    if type(data) is dict and (layout := layout_of(type(part))):
        if layout.renamed:
            data = {layout.renamed.get(key, key): item for key, item in data.items()}
        if layout.is_model and not layout.keys.keys() <= (given := part.__pydantic_fields_set__):
            data = marks.with_mark(marks.UNSET, data, [key for name, key in layout.keys.items() if name not in given])
        if is_output and (keys := _verbatim_keys(part.__class__)):
            data = marks.with_mark(marks.VERBATIM, data, keys)
    elif type(data) is list and isinstance(part, (set, frozenset)):
        return in_order(data)
    elif _is_masked(part, data):
        raise Mismatch(NO_SECRET)
    return data


def _is_masked(part: Any, data: Any) -> bool:
    if isinstance(part, dict) and type(data) is dict:
        return _MASK in data and any(_is_masked(key, _MASK) for key in part)
    return data == _MASK and hasattr(part, "get_secret_value")


@functools.lru_cache(maxsize=1024)
def _verbatim_keys(kind: Any) -> list[str]:
    """Returns the keys of a class's output that a typed client of 0.1.6 would otherwise convert again."""
    hooks, keys = hooks_of(kind), layout_of(kind).keys
    if hooks is None:
        return list(keys.values()) if hasattr(kind, "__post_init__") else []
    has_validators = (hooks.validates or hooks.validated) and not hooks.serializes
    return [key for name, key in keys.items() if has_validators and name not in hooks.serialized]
