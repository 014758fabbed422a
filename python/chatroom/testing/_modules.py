"""Distinguishes the user's modules from libraries, and loads each of the user's files at most once."""

from __future__ import annotations

import ast
import importlib
import importlib.abc
import importlib.machinery
import importlib.util
import os
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

from .._entities import application

_PACKAGE = os.path.dirname(os.path.dirname(__file__))
# How the names of files that are not the user's begin.
LIBRARIES = ("<", _PACKAGE + os.sep, *(sysconfig.get_path(name) + os.sep for name in ("stdlib", "purelib", "platlib")))


def file_of(module: object) -> str:
    """Returns a module's file, or an empty string. Unlike `getattr`, this wakes no lazy module."""
    if not issubclass(type(module), ModuleType):
        return ""
    return object.__getattribute__(module, "__dict__").get("__file__") or ""


def is_library(path: str) -> bool:
    """Whether a file is installed, for this interpreter or for one whose packages it uses."""
    return path.startswith(LIBRARIES) or "/site-packages/" in path or "/dist-packages/" in path


def is_users(module: object) -> bool:
    """Whether a module comes from a file that is not installed."""
    return bool(file := file_of(module)) and not file.startswith(LIBRARIES)


def loaded_from(path: str | Path) -> list[ModuleType]:
    """Returns the modules of a file. There are two if it was imported as `orders` and as `shop.orders`."""
    path = os.path.realpath(path)
    modules = dict.fromkeys(module for module in list(sys.modules.values()) if file_of(module))
    return [module for module in modules if os.path.realpath(file_of(module)) == path]


def package_root(path: Path, level: int = 0) -> Path:
    """Returns the folder from which a file is imported under its full name."""
    return Path(application.package_root(str(path), level))


def import_file(path: Path) -> None:
    """Imports a file as a test runner would, unless it is loaded."""
    if loaded_from(path):
        return
    root = package_root(path, application.import_level(ast.parse(path.read_bytes(), str(path))))
    sys.path += [folder for folder in dict.fromkeys([str(root), str(path.parent)]) if folder not in sys.path]
    package = ".".join(path.parent.relative_to(root).parts)
    name = f"{package}.{path.stem}" if package else path.stem
    if name in sys.modules:
        # Several folders may have a conftest.py, or tests of the same name.
        name += f"_{len(sys.modules)}"
    loader = importlib.machinery.SourceFileLoader(name, str(path))
    module = sys.modules[name] = ModuleType(name)
    vars(module).update(__file__=str(path), __package__=package, __spec__=importlib.util.spec_from_loader(name, loader))
    try:
        loader.exec_module(module)
    except BaseException:
        sys.modules.pop(name, None)
        raise


class OneModulePerFile(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Gives an import the module that a file already has under another name.

    Otherwise a mock might reach only a second copy, while the handlers of the first call the real function.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        spec = importlib.machinery.PathFinder.find_spec(fullname, path)
        # A reload has a target, and is meant to run the file again.
        if target or spec is None or spec.origin is None or spec.origin.startswith(LIBRARIES):
            return None
        modules = loaded_from(spec.origin)
        return importlib.machinery.ModuleSpec(fullname, self, loader_state=modules[0]) if modules else None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        sys.modules[module.__name__] = module.__spec__.loader_state
