"""Builds the JSON of the `manifest` message, in which a worker reports what its code declares."""

from __future__ import annotations

import inspect
import json
from collections.abc import Mapping
from typing import Any

from .background_tasks import TaskFunction
from .codec import Schemas
from .definition import EntityType, Handler


def manifest(types: Mapping[str, EntityType], tasks: Mapping[str, TaskFunction], authorizes: bool) -> str:
    """Describes an application's entity types, the options of its tasks, and whether it has a hook."""
    schemas = Schemas()
    described = {name: _type(kind, schemas) for name, kind in types.items()}
    policies = {name: function.policy._asdict() for name, function in tasks.items()}
    data = {"types": described, "tasks": policies, "authorizes": authorizes, "schemas": schemas.named}
    # A docstring may have an unpaired surrogate, and a model's schema may have an infinite default.
    text = json.dumps(data, ensure_ascii=False).encode(errors="replace")
    return json.dumps(json.loads(text, parse_constant=lambda _: None), separators=(",", ":"))


def _type(kind: EntityType, schemas: Schemas) -> dict[str, Any]:
    handlers = {name: _handler(handler, schemas) for name, handler in kind.handlers.items() if not handler.is_internal}
    defaults = kind.index_defaults
    indexes = [
        {"field": name, "collation": codec.collation, "default": defaults[name], "schema": codec.schema(schemas)}
        for name, codec in kind.indexes.items()
    ]
    return {
        # Also without an `upgrade`, or servers would take this code for a rollback to version 1.
        "upgrades_to": kind.version if kind.version > 1 else None,
        "io": kind.io,
        "maps": list(kind.maps),
        "indexes": indexes,
        "handlers": handlers,
    }


def _handler(handler: Handler, schemas: Schemas) -> dict[str, Any]:
    return {
        "query": handler.is_query,
        "description": inspect.cleandoc(handler.function.__doc__ or ""),
        "arguments": handler.arguments_schema(schemas),
        "result": handler.result_schema(schemas),
    }
