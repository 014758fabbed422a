"""Makes this folder the package `chatroom_lab`, so that its modules share no names with a user's. Python 2.7 and 3.

The folder has no __init__.py, because as a package named `lab` it would hide a user's own `lab`.

Programs that were written for earlier releases import its modules by their plain names, as in `import chain_lab`.
They get the package's module, unless they have another module of that name.
"""
import importlib
import os
import sys

MYPY = False
if MYPY:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

FOLDER = os.path.dirname(os.path.abspath(__file__))     # may be a symbolic link
PREFIX = "chatroom_lab."
NAMES = {name[:-len(".py")] for name in os.listdir(FOLDER) if name.endswith(".py")} - {"chatroom_lab"} | {"checks"}

__path__ = [FOLDER]
if sys.version_info < (3,):
    # Python 2 tries a relative import first, and would load this file again as a package within the package.
    sys.modules[PREFIX + "chatroom_lab"] = None


def source(name):   # type: (str) -> str | None
    """Returns the file of our module with this plain name, such as `checks.model`, or None."""
    if name.partition(".")[0] not in NAMES:
        return None
    stem = os.path.join(FOLDER, *name.split("."))
    return next((path for path in (stem + ".py", os.path.join(stem, "__init__.py")) if os.path.isfile(path)), None)


def is_ours(name, path):    # type: (str, str | None) -> bool
    """Whether Python has found this name in our folder. Under Python 2, `path` may be that of a .pyc file."""
    ours = source(name)
    return bool(ours and path and os.path.realpath(ours) == os.path.realpath(os.path.splitext(path)[0] + ".py"))


class PlainNames(object):
    """An import hook that resolves a plain name to the package's module, so that no module is loaded twice."""

    def find_spec(self, name, path=None, target=None):
        # type: (str, Sequence[str] | None, ModuleType | None) -> ModuleSpec | None
        if not source(name):
            return None
        from importlib.machinery import ModuleSpec
        others = [finder for finder in sys.meta_path if finder is not self and hasattr(finder, "find_spec")]
        found = next(filter(None, (finder.find_spec(name, path, target) for finder in others)), None)
        if is_ours(name, found.origin) if found else path is None:
            return ModuleSpec(name, self)   # type: ignore[arg-type]  # Python 2 has no importlib.abc.Loader
        return None

    def create_module(self, _):     # type: (ModuleSpec) -> None
        return None

    def exec_module(self, module):      # type: (ModuleType) -> None
        self.load_module(module.__name__)

    def load_module(self, name):    # type: (str) -> ModuleType
        sys.modules[name] = importlib.import_module(PREFIX + name)
        return sys.modules[name]

    if sys.version_info < (3,):
        def find_module(self, name, path=None):     # type: (str, list[str] | None) -> PlainNames | None
            if not source(name):
                return None
            import pkgutil
            finders = filter(None, map(pkgutil.get_importer, path or sys.path))
            found = next((loader for loader in (finder.find_module(name) for finder in finders) if loader), None)
            return self if (is_ours(name, found.get_filename(name)) if found else path is None) else None


def adopt_imported_modules():   # type: () -> None
    """A program that has put this folder on its path may have imported some of its modules before the package."""
    for name, module in list(sys.modules.items()):
        if source(name) and is_ours(name, getattr(module, "__file__", None)):
            sys.modules[PREFIX + name] = module
            if "." not in name:
                globals()[name] = module


adopt_imported_modules()
sys.meta_path.insert(0, PlainNames())
