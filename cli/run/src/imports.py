"""Prints how well this interpreter suits the application in `sys.argv[1]`, without running any of its code.

The output is a list of numbers, of which an earlier one outweighs all later ones. For each `Need` it has the count of
the imported modules that exist here. The last number is 1 if any library is installed at all.
"""

from __future__ import annotations

import ast
import contextlib
import enum
import importlib.util
import os
import pkgutil
import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path


class Need(enum.IntEnum):
    """When a module is imported, from the most certain to the least."""

    AT_START = 0
    IN_A_FUNCTION = 1
    IN_TESTS = 2
    PERHAPS = 3


NEED_WITHIN = {
    **dict.fromkeys(["FunctionDef", "AsyncFunctionDef", "Lambda"], Need.IN_A_FUNCTION),
    **dict.fromkeys(["If", "Try", "With"], Need.PERHAPS),
}
STANDARD_LIBRARY = Path(os.__file__).parent
IN_EVERY_ENVIRONMENT = {"chatroom", "pip", "setuptools", "pkg_resources", "wheel"}


def imported_names(node: ast.AST) -> list[str]:
    """Returns the names of what may be modules. Those of a relative import lack their leading dots."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        return [f"{node.module}.{alias.name}" if node.module else alias.name for alias in node.names]
    if isinstance(node, ast.Call) and node.args and isinstance(name := node.args[0], ast.Constant):
        function = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
        return [str(name.value)] if function in ("import_module", "__import__") else []
    return []


def find(name: str, folders: list[str] | None) -> Iterator[ModuleSpec]:
    """Yields the modules along a dotted name, up to the first that is a library."""
    for part in name.split("."):
        spec = None
        with contextlib.suppress(ImportError, ValueError):
            spec = importlib.util.find_spec(part) if folders is None else PathFinder.find_spec(part, folders)
        if spec is None or (part == "chatroom" and folders is None):
            return
        if spec.origin:
            yield spec
            if not is_own_source(spec.origin):
                return
        folders = list(spec.submodule_search_locations or [])


def is_own_source(origin: str) -> bool:
    return origin.endswith(".py") and "-packages/" not in origin and STANDARD_LIBRARY not in Path(origin).parents


def tests(application: Path, folders: list[Path]) -> Iterator[Path]:
    """Yields the files that `chatroom test` may load."""
    yield application.with_name(f"test_{application.name}")
    for folder in folders:
        for file in [*folder.glob("*.py"), *folder.glob("tests/**/*.py"), *folder.glob("test/**/*.py")]:
            with contextlib.suppress(OSError):
                if b"chatroom" in (text := file.read_bytes()) and b"testing" in text:
                    yield file


def count_modules(files: dict[Path, Need]) -> list[int]:
    """Follows the imports of the files. A file counts too, if this version of Python can parse it."""
    found: dict[tuple[str, str], Need] = {}
    pending = list(files)
    while pending:
        file = pending.pop()
        try:
            nodes: list[tuple[ast.AST, Need]] = [(ast.parse(file.read_bytes()), files[file])]
        except (OSError, SyntaxError, ValueError):
            continue
        found["", str(file)] = files[file]
        while nodes:
            node, need = nodes.pop()
            need = max(need, NEED_WITHIN.get(type(node).__name__, need))
            nodes += [(child, need) for child in ast.iter_child_nodes(node)]
            level = node.level if isinstance(node, ast.ImportFrom) else 0
            folders = [os.path.normpath(file.joinpath(*[".."] * level))] if level else None
            for spec in [spec for name in imported_names(node) for spec in find(name, folders)]:
                origin = str(spec.origin)
                if not is_own_source(origin):
                    found[spec.name, origin] = min(need, found.get((spec.name, origin), need))
                elif (source := Path(origin)) not in files or need < files[source]:
                    files[source] = need
                    pending.append(source)
    return [list(found.values()).count(need) for need in Need]


def main() -> None:
    application = Path(sys.argv[1])
    installed = pkgutil.iter_modules([folder for folder in sys.path if folder.endswith("-packages")])
    has_libraries = any(name not in IN_EVERY_ENVIRONMENT and name[0] != "_" for _, name, _ in installed)
    root = next(folder for folder in application.parents if not (folder / "__init__.py").exists())
    folders = list(dict.fromkeys([application.parent, root, Path.cwd()]))
    files = {**dict.fromkeys(tests(application, folders), Need.IN_TESTS), application: Need.AT_START}
    sys.path += dict.fromkeys(map(str, [*folders, *(file.parent for file in files)]))
    print(*count_modules(files), int(has_libraries))


main()
