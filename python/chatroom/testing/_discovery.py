"""Finds the files that declare an application's invariants, workloads and mocks."""

from __future__ import annotations

import ast
import os
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from .._entities.definition import is_entity
from ._modules import file_of, import_file, is_users, loaded_from, package_root
from ._suite import SUITE

# `simulate` sets this variable to a JSON array with the places of the declarations that the worker must have.
# Names that begin with CHATROOM_ belong to the command, which rejects those that it does not know.
EXPECTED = "_ENTITY_TEST_DECLARATIONS"
_DECLARATION = re.compile(
    r"(?:\btesting\.|@(?:\w+\.)?|\bchatroom\.testing import (?:\([^)]*|[\w, ]*)\b)"
    r"(?:invariant|at_rest|workload|mock|accept)\b(?!\.)"
)
_INVARIANT = re.compile(r"(?:\w+\.)*(?:invariant\(|at_rest$)")
_OPTIONAL_IMPORT = re.compile(r"\bexcept\b.*(?:ImportError|ModuleNotFoundError)|\bfind_spec\(")
_ENTITY = re.compile(r"@(?:\w+\.)?entity\b")
_USE_OF_TYPE = re.compile(r"\b(?:invariant|states|calls|get|generate)\(\s*(?:\w+\.)*[A-Z]")
_IMPORT = re.compile(r"^\s*(?:from|import) (.*)", re.MULTILINE)
_SIMULATE = re.compile(r"\bsimulate\(")
# The error for which each file was left out.
_OBSTACLES: dict[Path, str] = {}


def test_files(application: Path) -> list[Path]:
    """Returns the files that are loaded because they are named after the application."""
    beside = _beside(application)
    # The others may be unit tests, whose imports the worker's interpreter lacks.
    others = [file for file in _near(application) if _is_for(file, application) and _declares(_text(file))]
    return list(dict.fromkeys([beside, *others] if beside.exists() else others))


def load_tests(application: Path) -> None:
    """Imports all `test_files`."""
    for file in test_files(application):
        import_file(file)


def load_usable_tests(application: Path) -> None:
    """Leaves to `overlooked` those that were only found, and need a missing module, such as a test runner."""
    for file in test_files(application):
        try:
            import_file(file)
        except ModuleNotFoundError as error:
            if file == _beside(application):
                raise
            _OBSTACLES[file] = str(error)


def overlooked(application: Path, type_names: Iterable[str]) -> dict[Path, str]:
    """Returns the files nearby that have declarations for the application and are not loaded, each with a remedy."""
    names = "|".join(map(re.escape, [application.stem, *type_names]))
    files = {file: f"install what it imports ({error})" for file, error in _OBSTACLES.items()}
    for file in dict.fromkeys([*_near(application), *_in_test_folders(Path.cwd())]):
        text = _text(file)
        # The test runner gets to such a file by itself.
        has_own_run = EXPECTED in os.environ and _SIMULATE.search(text)
        if not _declares(text) or has_own_run or loaded_from(file) or not _declares_itself(text):
            continue
        may_be_only_checks = not (SUITE.invariants or SUITE.at_rest or _USE_OF_TYPE.search(text))
        if (re.search(rf"\b(?:{names})\b", text) or may_be_only_checks) and not _is_for_another(file, application):
            files.setdefault(file, "import it in the tests, or name it with --tests")
    return files


def skipped_invariants(application: Path) -> Iterator[tuple[Path, str]]:
    """Yields the invariants that loading their file has passed by: for lack of a module, or in a test function."""
    declared = {function.__name__ for function in (*SUITE.at_rest, *(each[1] for each in SUITE.invariants))}
    for file in filter(loaded_from, test_files(application)):
        tree = ast.parse(file.read_bytes())
        tests = [node for node in _functions(tree) if node.name.startswith("test")]
        for scope in [tree] if _OPTIONAL_IMPORT.search(_text(file)) else tests:
            for node in _functions(scope):
                # A decorator below the declaration may have given the function another name.
                is_invariant = node.decorator_list and _INVARIANT.match(ast.unparse(node.decorator_list[-1]))
                if is_invariant and node.name not in declared:
                    yield file, node.name


def _functions(scope: ast.AST) -> list[ast.FunctionDef]:
    return [node for node in ast.walk(scope) if isinstance(node, ast.FunctionDef)]


def declared_here(application: Path, callers: set[str]) -> list[str]:
    """Returns the files whose declarations in this process are meant for a `simulate` of the application.

    `callers` are the files on the stack. Not every declaration applies, because a test runner also imports the tests
    of other applications, and tests that declare different mocks and workloads for the same application.
    """
    imported = set().union(*map(_imports, callers))
    files = []
    for file in dict.fromkeys(declaration.file for declaration in SUITE.declarations):
        entities = _entities(file)
        foreign = [entity for entity in entities if not _belongs(entity, application)]
        path = Path(file)
        if any(_is_named_after(path, entity.__module__.rpartition(".")[2]) for entity in foreign):
            is_meant = _is_named_after(path, application.stem)
        elif entities and entities == foreign:
            is_meant = file in callers
        else:
            is_meant = file in callers or file in imported or not _SIMULATE.search(_text(path))
        if is_meant:
            files.append(file)
    # Of two mocks for one name, the later one counts.
    return sorted(files, key=lambda file: file in callers)


def needed_folders(application: Path, files: Iterable[str]) -> list[str]:
    """Returns the folders of the module path from which some files import, and which a worker would not search."""
    pending = [application, *map(Path, files)]
    searched = {Path.cwd(), *(folder.resolve() for file in pending for folder in (file.parent, package_root(file)))}
    seen: set[str] = set()
    folders = set()
    while pending:
        for name in set(re.findall(r"[\w.]+", " ".join(_IMPORT.findall(_text(pending.pop()))))) - seen:
            seen.add(name)
            if is_users(module := sys.modules.get(name)):
                file = Path(file_of(module)).resolve()
                pending.append(file)
                folders.add(file.parents[name.count(".") + (file.stem == "__init__")])
    path = dict.fromkeys(Path(folder).resolve() for folder in sys.path)
    return [str(folder) for folder in path if folder in folders - searched]


def _globals(file: str) -> list[object]:
    return [value for module in loaded_from(file) for value in vars(module).values()]


def _imports(file: str) -> set[str]:
    """Returns the files of the user's modules that a file has imported."""
    return {os.path.realpath(file_of(value)) for value in _globals(file) if is_users(value)}


def _entities(file: str) -> list[type]:
    """Returns the entity classes in a file, and in the modules that it has imported."""
    values = [value for each in (file, *sorted(_imports(file))) for value in _globals(each)]
    return [value for value in values if isinstance(value, type) and is_entity(value)]


def _belongs(entity: type, application: Path) -> bool:
    if loaded_from(application):
        return any(value is entity for value in _globals(str(application)))
    return bool(re.search(rf"\b{entity.__name__}\b", _text(application)))


def _beside(application: Path) -> Path:
    return application.with_name(f"test_{application.stem}.py")


def _is_for(file: Path, application: Path) -> bool:
    """Whether a file is named after the application, and not after another of that name in its own folder."""
    if not _is_named_after(file, application.stem):
        return False
    return file.parent == application.parent or not _ENTITY.search(_text(file.with_name(application.name)))


def _is_for_another(file: Path, application: Path) -> bool:
    """Whether a file is another application, or is named after one."""
    if _ENTITY.search(text := _text(file)):
        return application.stem not in re.findall(r"\w+", " ".join(_IMPORT.findall(text)))
    namesakes = [other for other in _near(application) if _is_named_after(file, other.stem)]
    return any(_ENTITY.search(_text(other)) and not loaded_from(other) for other in namesakes)


def _is_named_after(file: Path, module: str) -> bool:
    stem = module.replace("-", "_")
    return file.stem.replace("-", "_") in (f"test_{stem}", f"{stem}_test", f"{stem}_tests")


def _near(application: Path) -> list[Path]:
    """Returns the Python files beside the application and its packages, and in the folders of tests there."""
    root = package_root(application)
    top = root.parent if root.name == "src" else root
    folders = [folder for folder in application.parents if folder.is_relative_to(top)]
    return [file for folder in folders for file in (*sorted(folder.glob("*.py")), *_in_test_folders(folder))]


def _in_test_folders(folder: Path) -> list[Path]:
    return [file for name in ("tests", "test") for file in sorted((folder / name).rglob("*.py"))]


def _declares(text: str) -> bool:
    return "chatroom" in text and "testing" in text and bool(_DECLARATION.search(text))


def _declares_itself(text: str) -> bool:
    """Whether a declaration is in a file's code, and not only in a comment or a string."""
    try:
        tree = ast.parse(text)
    except (SyntaxError, ValueError):
        return True
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant):
            node.value = ""
    return bool(_DECLARATION.search(ast.unparse(tree)))


def _text(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
