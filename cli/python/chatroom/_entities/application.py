"""Loads an application's file, and formats its exceptions."""

from __future__ import annotations

import importlib.machinery
import importlib.util
import os
import sys
import traceback

from .definition import EntityType, is_entity, type_of
from .wire import Mismatch, describe

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


def load(path: str) -> dict[str, EntityType]:
    """Runs a file as a module, and returns the entity types that it defines or imports by name."""
    path = os.path.abspath(path)
    # Under its own name, the file does not run again if one of its neighbours imports it.
    name = os.path.splitext(os.path.basename(path))[0]
    if name in sys.modules:
        name = f"_application_{name}"
    module = importlib.util.module_from_spec(importlib.machinery.ModuleSpec(name, None, origin=path))
    module.__file__ = path
    sys.modules[name] = module
    sys.path.insert(0, os.path.dirname(path))
    source = importlib.machinery.SourceFileLoader(name, path).get_data(path)
    code = compile(source, path, "exec", dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 (running this file is the purpose)
    types: dict[str, EntityType] = {}
    for kind in map(type_of, filter(is_entity, list(vars(module).values()))):
        kind.check()
        if types.setdefault(kind.name, kind) is not kind:
            raise TypeError(f"{path} has two entity types called {kind.name}: expected different names")
    if not types:
        raise TypeError(f"{path} has no entity type: expected a class with the decorator @chatroom.entity")
    return types


def format_exception(error: BaseException) -> str:
    """Returns a traceback without the frames of this package."""
    try:
        summary = traceback.TracebackException.from_exception(error)
    except Exception:  # noqa: BLE001 (an exception's `__getattr__` may raise anything)
        summary = traceback.TracebackException(Exception, Exception(describe(error)), error.__traceback__)
    summary.stack[:] = [frame for frame in summary.stack if not frame.filename.startswith(_PACKAGE)]
    return "".join(summary.format()).replace(f"{Mismatch.__module__}.{Mismatch.__name__}:", "ValueError:")
