"""Decides which source text the application's modules are compiled from.

Cached bytecode is never used, because Python trusts a cache if the source has the same size and mtime, and reproducible
archives give all files the same mtime. A worker also sends its supervisor the sources that it has loaded, so that a
replacement can start even if the files on disk are broken. The supervisor keeps up to 10 MiB of the modules that
the application imported at startup, excluding installed packages, until the next reload.
"""

from __future__ import annotations

import importlib.util
import json
import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader

# A path with one of these is in the standard library or an installed package. Compiling them would take seconds.
_INSTALLED = (os.path.dirname(os.__file__) + os.sep, "/site-packages/", "/dist-packages/")
# The most bytes of sources that a supervisor is told. Escaping may make them six times as many.
_MAX_SIZE = 10 << 20


class Sources:
    """The application's modules. Those in `saved`, a result of `dump`, are not read from disk."""

    def __init__(self, saved: str = "[{},{}]") -> None:
        # The path of each module, and the content of each path, with one character for each byte.
        # A package without `__init__.py` has an empty path.
        self._paths: dict[str, str]
        self._texts: dict[str, str]
        self._paths, self._texts = json.loads(saved)
        self._saved = dict(self._texts)

    def install(self, application: str) -> None:
        """Takes over the loader of source files. A finder would miss the modules that other finders load."""
        read = SourceFileLoader.get_data

        def get_data(loader: SourceFileLoader, path: str) -> bytes:
            source = os.fspath(loader.path)
            if any(folder in source for folder in _INSTALLED) and source != application:
                return read(loader, path)
            if path == importlib.util.cache_from_source(source):
                raise FileNotFoundError(path)
            if path != loader.path:
                return read(loader, path)
            text = self._saved[source] if source in self._saved else read(loader, path).decode("latin-1")
            self._texts[source] = text
            if loader.name:
                self._paths[loader.name] = source
            return text.encode("latin-1")

        SourceFileLoader.get_data = get_data  # type: ignore[method-assign,assignment]
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def exists(self, path: str) -> bool:
        """Returns whether a file is saved or on disk."""
        return path in self._saved or os.path.exists(path)

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Finds a saved module whose file is gone, or hidden by a new one."""
        source = self._paths.get(name)
        if source != "" and source not in self._saved:
            return None
        found = PathFinder.find_spec(name, path)
        if found and (found.origin or "") == source:
            return found
        if source:
            return importlib.util.spec_from_file_location(name, source)
        package = ModuleSpec(name, None, is_package=True)
        package.submodule_search_locations = (found and found.submodule_search_locations) or []
        return package

    def dump(self) -> str | None:
        """Returns the modules that were loaded, as one line, unless they are too large."""
        texts, paths = dict(self._texts), {}
        for name, source in dict(self._paths).items():
            # A file that is run by its path may have been given the name of another module.
            if name in sys.modules and getattr(sys.modules[name], "__file__", source) == source:
                paths[name] = source
            while name := name.rpartition(".")[0]:
                if getattr(sys.modules.get(name), "__file__", "") is None:
                    paths[name] = ""
        return json.dumps([paths, texts]) if sum(map(len, texts.values())) <= _MAX_SIZE else None
