"""Loads an application's file, and formats its exceptions."""

from __future__ import annotations

import ast
import importlib.machinery
import importlib.util
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from types import ModuleType
from typing import cast

from .._startup import restore_path
from . import background_tasks
from .definition import EntityType, is_entity, type_of
from .logs import format_traceback
from .loops import unbind_from_loop
from .wire import Mismatch, describe

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


def load(path: str, exists: Callable[[str], bool] = os.path.exists) -> dict[str, EntityType]:
    """Runs a file as a module, and returns the entity types that it defines or imports by name.

    A file with a relative import is imported under its full name, such as `shop.main`. Any other runs like a script.

    A type in a module that it merely imports may belong to another application, which this one sends to.
    `exists` also knows the files that a worker has got from its predecessor.
    """
    path = os.path.abspath(path)
    restore_path()
    source = importlib.machinery.SourceFileLoader("", path).get_data(path)
    tree = ast.parse(source, path)
    level = import_level(tree)
    root = package_root(path, level, exists)
    module = _import_from_package(path, root) if level else _run_alone(path, root, tree)
    unbind_from_loop()
    types: dict[str, EntityType] = {}
    for kind in map(type_of, filter(is_entity, list(vars(module).values()))):
        kind.check()
        if types.setdefault(kind.name, kind) is not kind:
            raise TypeError(f"{path} has two entity types called {kind.name}: expected different names")
    if not types:
        raise TypeError(f"{path} has no entity type: expected a class with the decorator @chatroom.entity")
    return types


def import_level(tree: ast.AST) -> int:
    """Returns how many packages the relative imports of a module need around it."""
    return max((node.level for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)), default=0)


def package_root(path: str, level: int = 0, exists: Callable[[str], bool] = os.path.exists) -> str:
    """Returns the folder from which a file is imported under its full name, within at least `level` packages."""
    folder = os.path.dirname(path)
    while (level > 0 or exists(os.path.join(folder, "__init__.py"))) and folder != os.path.dirname(folder):
        folder = os.path.dirname(folder)
        level -= 1
    return folder


def _run_alone(path: str, root: str, tree: ast.Module) -> ModuleType:
    """Runs a file as Python runs a script, which imports its neighbours by their own names."""
    # Under its own name, the file does not run again if one of its neighbours imports it.
    name = os.path.splitext(os.path.basename(path))[0]
    if name in sys.modules:
        name = f"_application_{name}"
    module = importlib.util.module_from_spec(importlib.machinery.ModuleSpec(name, None, origin=path))
    module.__file__ = path
    sys.modules[name] = module
    sys.path.insert(0, os.path.dirname(path))
    if root not in sys.path:
        sys.path.append(root)
    code = compile(tree, path, "exec", dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 (running this file is the purpose)
    # A circular import has run it again under its full name. The neighbours have the classes of that run.
    twin = sys.modules.get(_full_name(path, root), module)
    is_twin = twin is not module and os.path.realpath(getattr(twin, "__file__", None) or "") == os.path.realpath(path)
    # The first definition of a task is served, and must have the same classes as the handlers.
    if is_twin and all(task.function.__module__ != name for task in background_tasks.defined().values()):
        module = sys.modules[name] = twin
    sys.meta_path.insert(0, _Alias(path, module))
    return module


class _Alias:
    """Gives an import of a file by its full name the module that it has. A second one would have other classes."""

    def __init__(self, path: str, module: ModuleType) -> None:
        self._folder, self._name = os.path.split(os.path.splitext(path)[0].removesuffix(os.sep + "__init__"))
        self._module = module

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> importlib.machinery.ModuleSpec | None:
        # A reload has a target. `chatroom test` takes a version's modules away while the other one runs.
        if target or name.rpartition(".")[2] != self._name or self._module not in list(sys.modules.values()):
            return None
        if os.path.realpath(self._folder) not in map(os.path.realpath, sys.path if path is None else path):
            return None
        return importlib.machinery.ModuleSpec(name, cast("importlib.abc.Loader", self))

    def create_module(self, spec: object) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = self._module


def _full_name(path: str, root: str) -> str:
    return os.path.splitext(os.path.relpath(path, root))[0].replace(os.sep, ".").removesuffix(".__init__")


def _import_from_package(path: str, root: str) -> ModuleType:
    """Imports a file under its full name, as `python -m` would."""
    name = _full_name(path, root)
    sys.path.insert(0, root)
    # Behind the libraries, which the modules of a package must not hide.
    sys.path.append(os.path.dirname(path))
    spec = None
    try:
        spec = importlib.util.find_spec(name)
    except ModuleNotFoundError as error:
        if not f"{name}.".startswith(f"{error.name}."):
            raise
    if spec is None or not spec.origin or os.path.realpath(spec.origin) != os.path.realpath(path):
        problem = f"{path} has relative imports, and Python does not find it as {name}"
        raise ImportError(f"{problem}: rename the folder or the file, if a library has that name or it has a dot")
    return importlib.import_module(name)


def format_failure(error: BaseException, path: str) -> str:
    """Explains why an application or its tests could not be loaded."""
    text = format_exception(error, is_trusted=True).rstrip()
    name = os.path.splitext(os.path.basename(path))[0]
    if f"_application_{name}" in sys.modules and not isinstance(error, SyntaxError):
        text += f"\n`import {name}` gives Python's own module: rename {os.path.basename(path)}, if anything imports it"
    return text


def format_exception(error: BaseException, *, is_trusted: bool = False) -> str:
    """Returns a traceback without the frames of this package. Unless it `is_trusted`, it may quote a user."""
    try:
        summary = traceback.TracebackException.from_exception(error)
    except Exception:  # noqa: BLE001 (an exception's `__getattr__` may raise anything)
        summary = traceback.TracebackException(Exception, Exception(describe(error)), error.__traceback__)
    summary.stack[:] = [frame for frame in summary.stack if not frame.filename.startswith(_PACKAGE)]
    text = "".join(summary.format()) if is_trusted else format_traceback(summary)
    text = text.replace(f"{Mismatch.__module__}.{Mismatch.__name__}:", "ValueError:")
    return f"{text.rstrip()} (in {sys.executable})\n" if isinstance(error, ImportError) else text
