"""Keeps the old and the new version of an application apart, although they run in one process.

One version is *active*: `sys.modules` has its modules, and the process has its settings. Libraries are shared,
except for those that can't serve two imports of the application.
"""

from __future__ import annotations

import contextlib
import contextvars
import decimal
import functools
import json
import locale
import os
import sys
import time
import traceback
import typing
from collections.abc import Callable, Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from types import ModuleType
from typing import Any, ClassVar, NamedTuple, TypeVar

from .._entities import background_tasks, hook
from .._entities.application import format_failure, load
from .._entities.host import Code
from ._discovery import load_tests, load_usable_tests
from ._isolation import seed
from ._mocks import Mocks
from ._modules import file_of, is_library, loaded_from, package_root
from ._overrides import Overrides
from ._suite import SUITE, Suite

T = TypeVar("T")

# For a git revision, this variable has a JSON array with the repository's root and the root of its export.
_EXPORT = "_ENTITY_TEST_EXPORT"
_DECIMAL_SETTINGS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp", "traps")
_EXTENSIONS = tuple(EXTENSION_SUFFIXES)
_SHARING = (
    "If the old version loads alone: it is imported after the new one, in the same process. Let the new version "
    "do on first use, and not on import, what a process can do only once."
)


class Settings(NamedTuple):
    """What an import may change for its whole process."""

    path: list[str]
    argv: list[str]
    folder: str
    environment: dict[str, str]
    # Each call's context of `decimal` is a copy of this one.
    arithmetic: decimal.Context
    locale: str

    @classmethod
    def now(cls) -> Settings:
        arithmetic = decimal.DefaultContext.copy()
        return cls(sys.path[:], sys.argv[:], os.getcwd(), dict(os.environ), arithmetic, locale.setlocale(locale.LC_ALL))

    def replace(self, present: Settings) -> None:
        """Puts these settings in the place of the present ones."""
        sys.path[:] = self.path
        sys.argv[:] = self.argv
        if self.folder != present.folder:
            os.chdir(self.folder)
        if self.environment != present.environment:
            for name in present.environment.keys() - self.environment.keys():
                del os.environ[name]
            os.environ.update(self.environment.items() - present.environment.items())
            time.tzset()
        if self.locale != present.locale:
            locale.setlocale(locale.LC_ALL, self.locale)
        for name in _DECIMAL_SETTINGS:
            setattr(decimal.DefaultContext, name, getattr(self.arithmetic, name))


class Version:
    """An application's code and its tests."""

    active: ClassVar[Version]
    # The process before any application was loaded, and the names of the modules that belong to no version.
    _initial: ClassVar[Settings]
    _shared: ClassVar[set[str]]
    # The installed packages of which each version has a copy.
    _copied: ClassVar[set[str]] = set()
    _overrides: ClassVar[Overrides] = Overrides()

    code: Code
    # The module of the application's file.
    module: ModuleType

    def __init__(self, file: Path, suite: Suite, settings: Settings) -> None:
        self.file = file
        self.suite = suite
        self.mocks = Mocks([])
        # Its own modules. This is up to date only while another version is active.
        self.modules: dict[str, ModuleType] = {}
        # The names of all modules before its tests were loaded.
        self._imported: set[str] = set()
        self._settings = settings
        # The context variables that its imports have set. Tests see them, and handlers do not.
        self._variables = contextvars.Context()

    @classmethod
    def prepare(cls) -> None:
        """Notes what the process is like without an application."""
        cls._initial = Settings.now()
        cls._shared = set(sys.modules)

    @classmethod
    def loaded(cls, file: Path, code: Code) -> Version:
        """Adds the tests to the application that this process has loaded first."""
        version = cls.active = cls(file, Suite(), Settings.now())
        version.suite.__dict__ = vars(SUITE)
        version._variables = contextvars.copy_context()
        version.code = code
        version.module = loaded_from(file)[0]
        version.run(version._load_tests, load_usable_tests)
        return version

    def load_old(self, file: str) -> Version:
        """Loads an earlier version with its tests, as a process of its own would."""
        path = Path(os.path.abspath(os.path.join(self._initial.folder, file)))
        settings = self._initial._replace(path=_old_search_path(self._initial.path, self.file, path), argv=[file])
        while True:
            old = Version(path, Suite(), settings)
            # What `activate` would swap is left from an attempt that has failed.
            Version._overrides = Overrides()
            old.activate()
            try:
                with self._overrides.recording():
                    old.run(old._load_beside, self)
                return old
            except Exception as error:  # noqa: BLE001 (the application's file may raise anything)
                failure = format_failure(error, file)
                # A package may refuse to register a name twice, as that of a metric.
                packages = _libraries_in(error) - self._copied - _compiled(set(sys.modules))
            self.activate()
            if not packages:
                sys.exit(f"{failure}\n{_SHARING}")
            self._copied.update(packages)
            self._shared.difference_update([name for name in self._shared if name.partition(".")[0] in packages])

    def _load_beside(self, new: Version) -> None:
        background_tasks._DEFINED.clear()
        hook._DEFINED.clear()
        seed("import")
        self.code = Code(load(str(self.file)), background_tasks.defined(), hook.defined())
        self.module = loaded_from(self.file)[0]
        if self.file.parent == new.file.parent:
            # This copy stands for the file whose name its neighbours know.
            sys.modules.setdefault(new.module.__name__, self.module)
        self._load_tests(load_tests)

    def _load_tests(self, load_files: Callable[[Path], None]) -> None:
        # Tests name a module of a package by its full name.
        sys.path.append(str(package_root(self.file)))
        self._imported = set(sys.modules)
        load_files(self.file)

    @functools.cached_property
    def test_modules(self) -> set[str]:
        """The names of the modules with mocks or their base classes, unless they belong to the application."""
        parts = [part for mock in self.suite.mocks.values() for part in getattr(mock, "__mro__", [mock])]
        return {getattr(part, "__module__", "builtins") for part in parts} - self._imported

    def run(self, function: Callable[..., T], *arguments: Any) -> T:
        """Activates this version, and calls a function with the context variables of its tests."""
        self.activate()
        return self._variables.run(function, *arguments)

    def activate(self) -> None:
        """Makes this the active version."""
        other = Version.active
        if other is self:
            return
        other.mocks.suspend()
        other._take_modules()
        other._settings = Settings.now()
        Version.active = self
        sys.modules.update(self.modules)
        self._settings.replace(other._settings)
        self._overrides.swap()
        SUITE.__dict__ = vars(self.suite)
        # `Optional["Item"]` is cached, and remembers the class that it has found.
        for clear in getattr(typing, "_cleanups", ()):
            clear()
        self.mocks.resume()

    @contextlib.contextmanager
    def visit(self) -> Iterator[None]:
        """Activates this version within a block."""
        other = Version.active
        self.activate()
        try:
            yield
        finally:
            other.activate()

    def has_loaded(self, file: Path) -> bool:
        """Whether a file is one of its modules."""
        with self.visit():
            return bool(loaded_from(file))

    def module_for(self, name: str, other: Version) -> ModuleType | None:
        """Returns this version's module that corresponds to the one which has a name in the other."""
        mine, theirs = (sys.modules if each is Version.active else each.modules for each in (self, other))
        return self.module if theirs.get(name) is other.module else mine.get(name)

    def _take_modules(self) -> None:
        """Moves its modules out of `sys.modules`, also those that handlers have imported meanwhile."""
        names = sys.modules.keys() - self._shared
        if fresh := names - self.modules.keys():
            own = self._own_among(fresh)
            self._shared.update(fresh - own)
            names -= fresh - own
        self.modules = {name: sys.modules.pop(name) for name in sorted(names)}

    def _own_among(self, names: set[str]) -> set[str]:
        # The application's package, or else its file, may be installed.
        root = package_root(self.file)
        top = root / self.file.relative_to(root).parts[0]
        places = {name: _places(sys.modules[name]) for name in names}
        # An extension can't be loaded twice, so its package is a library wherever it lies.
        compiled = _compiled(names)

        def is_own(name: str, place: str) -> bool:
            package = name.partition(".")[0]
            is_shared = package not in self._copied and (is_library(place) or package in compiled)
            return Path(place).is_relative_to(top) or not is_shared

        return {name for name in names if places[name] and all(is_own(name, place) for place in places[name])}


def _compiled(names: set[str]) -> set[str]:
    """Returns the packages that have an extension among these modules."""
    return {name.partition(".")[0] for name in names if file_of(sys.modules.get(name)).endswith(_EXTENSIONS)}


def _libraries_in(error: BaseException) -> set[str]:
    """Returns the installed packages that an exception has passed through, apart from this one."""
    modules = [frame.f_globals for frame, _ in traceback.walk_tb(error.__traceback__)]
    installed = [module for module in modules if "-packages/" in (module.get("__file__") or "")]
    return {module["__name__"].partition(".")[0] for module in installed} - {"chatroom"}


def _places(module: object) -> list[str]:
    """Returns a module's file, or the folders of a package without `__init__.py`."""
    if file := file_of(module):
        return [file]
    return list(vars(module).get("__path__", ())) if type(module) is ModuleType else []


def _old_search_path(folders: list[str], new: Path, old: Path) -> list[str]:
    """Redirects those folders of the module path that lie in the new version's tree to the old one's."""
    if _EXPORT in os.environ:
        new_top, old_top = map(Path, json.loads(os.environ[_EXPORT]))
    else:
        new_top, old_top = new.parent, old.parent
        while new_top != old_top and new_top.name == old_top.name:
            new_top, old_top = new_top.parent, old_top.parent
    path = []
    for folder in folders:
        real = Path(folder).resolve()
        if real.is_relative_to(new_top.resolve()) and not is_library(f"{real}{os.sep}"):
            path.append(str(old_top / real.relative_to(new_top.resolve())))
        # The old tree may lack files that both use, such as generated ones.
        path.append(folder)
    return path
