"""A submission's private home directory. Python 2.7 and 3.

It starts with the parts of the user's home directory that visibility.py lists, so that toolchains work. It keeps
what the build installs, and each case gets a temporary copy.
"""
import contextlib
import os
import shutil
import tempfile

from chatroom_lab.archives import is_inside
from chatroom_lab.handed_in import special
from chatroom_lab.mounts import make_mount_point
from chatroom_lab.visibility import View, is_within, users_home  # noqa: F401

MYPY = False
if MYPY:
    from typing import Iterator  # noqa: F401

# Without namespaces, only these folders of the user's home directory are copied. Package managers write to them.
LIBRARIES = (".cargo", ".config/go", ".config/pip", ".gem", ".gradle", ".ivy2", ".local/bin", ".local/lib",
             ".local/share/gem", ".m2", ".node_modules", ".npm-global", "go", "node_modules")
# These start empty, since their tools fill them again.
CACHES = (".cache", ".cargo/registry/src", ".gradle/caches", ".gradle/daemon", ".local/state", ".npm")
# Variables that move such folders.
LIBRARY_VARIABLES = ("CARGO_HOME", "GOBIN", "GOMODCACHE", "GOPATH", "GRADLE_USER_HOME", "NPM_CONFIG_PREFIX",
                     "PYTHONUSERBASE")
CACHE_VARIABLES = ("GOCACHE", "NPM_CONFIG_CACHE", "PIP_CACHE_DIR", "XDG_CACHE_HOME", "XDG_STATE_HOME")
OTHER_VARIABLES = ("XDG_CONFIG_HOME", "XDG_DATA_HOME")
SEARCH_PATHS = ("NODE_PATH", "PATH", "PYTHONPATH")
LARGE_FILE = 1 << 20    # bytes; package managers replace a larger file instead of editing it, so a link will do


class LayeredHome(object):
    """With namespaces: overlays on the user's home directory, at its usual path."""

    def __init__(self, folder, hidden):     # type: (str, list[str]) -> None
        self.folder = folder
        self.layers = []    # type: list[str]
        self.path = users_home()
        if not os.access(self.path, os.R_OK | os.X_OK) or self.path in map(os.path.realpath, ["/", "/tmp"] + hidden):
            self.path = tempfile.mkdtemp(dir=folder)

    def sandbox_options(self):      # type: () -> list[str]
        return ["--home=" + self.path] + ["--layer=" + layer for layer in self.layers]

    def variables(self):    # type: () -> dict[str, str]
        return {"HOME": self.path, "TMPDIR": "/tmp"}

    @contextlib.contextmanager
    def changing(self):     # type: () -> Iterator[list[str]]
        """Yields further options for a sandbox whose changes are kept."""
        layer = tempfile.mkdtemp(dir=self.folder)
        yield ["--save-layer=" + layer]
        self.layers.append(layer)


class LinkedHome(object):
    """Without namespaces: a folder with copies of the user's libraries, and symbolic links to the toolchains."""

    def __init__(self, path, shown):    # type: (str, list[str]) -> None
        self.path = path
        self.original = users_home()
        self.shown = shown
        self.libraries = set(LIBRARIES).union(self.places(LIBRARY_VARIABLES).values())
        self.caches = set(CACHES).union(self.places(CACHE_VARIABLES).values())

    def place_of(self, path):   # type: (str) -> str | None
        """Returns a path relative to the user's home directory, or None if it is not inside."""
        for home in (os.path.expanduser("~"), self.original):
            if os.path.normpath(path).startswith(os.path.normpath(home) + os.sep):
                return os.path.relpath(path, home)
        return None

    def places(self, variables):    # type: (tuple[str, ...]) -> dict[str, str]
        found = {name: self.place_of(os.environ.get(name, "")) for name in variables}
        return {name: place for name, place in found.items() if place}

    def fill(self, place="", is_library=False):     # type: (str, bool) -> None
        """Fills the empty folder at this relative path from the user's home directory."""
        folder = os.path.join(self.original, place)
        for name in os.listdir(folder) if os.access(folder, os.R_OK | os.X_OK) else []:
            self.add(os.path.join(place, name), is_library)

    def fill_shown(self):   # type: () -> None
        if self.original in map(os.path.realpath, self.shown):
            self.fill()
            return
        done = []   # type: list[str]
        for place in sorted(filter(None, map(self.place_of, self.shown))):
            if not any(is_within(place, each) for each in done + list(self.caches)):
                make_mount_point(os.path.dirname(os.path.join(self.path, place)), False)
                self.add(place, any(is_within(place, each) for each in self.libraries))
                done.append(place)

    def add(self, place, is_library):   # type: (str, bool) -> None
        source, target = os.path.join(self.original, place), os.path.join(self.path, place)
        if place in self.caches:
            os.mkdir(target)
        elif os.path.isdir(source) and self.is_copied(place, is_library):
            os.mkdir(target)
            self.fill(place, is_library or place in self.libraries)
        elif is_library and os.path.islink(source) and is_inside(source, self.original):
            os.symlink(os.path.join(self.path, os.path.relpath(os.path.realpath(source), self.original)), target)
        elif is_small_file(source) and not (is_library and os.path.islink(source)):
            shutil.copy2(source, target)
        else:
            os.symlink(source, target)

    def is_copied(self, place, is_library):     # type: (str, bool) -> bool
        if any((each + os.sep).startswith(place + os.sep) for each in self.libraries | self.caches):
            return True
        source = os.path.join(self.original, place)
        is_writable = bool(os.stat(source).st_mode & 0o200)     # Go's modules are not
        return is_library and is_writable and not os.path.islink(source) and not is_inside(self.path, source)

    def copy(self, path):   # type: (str) -> LinkedHome
        """Returns a copy for one case. It shares the libraries, which are large and which servers only read."""
        shared = []     # type: list[str]

        def skipped(folder, names):     # type: (str, list[str]) -> list[str]
            place = os.path.relpath(folder, self.path)
            found = [name for name in names if os.path.normpath(os.path.join(place, name)) in self.libraries]
            shared.extend(os.path.join(place, name) for name in found)
            return found + special(folder, names)

        shutil.copytree(self.path, path, symlinks=True, ignore=skipped)
        for place in shared:
            os.symlink(os.path.join(self.path, place), os.path.join(path, place))
        return LinkedHome(path, self.shown)

    def sandbox_options(self):      # type: () -> list[str]
        """All runs share the temporary folders, which also hold this home directory."""
        return ["--write=/tmp", "--write=" + tempfile.gettempdir()]

    def variables(self):    # type: () -> dict[str, str]
        places = self.places(LIBRARY_VARIABLES + CACHE_VARIABLES + OTHER_VARIABLES)
        found = {name: os.path.join(self.path, place) for name, place in places.items()}
        for name in set(SEARCH_PATHS).intersection(os.environ):
            found[name] = os.pathsep.join(map(self.redirected, os.environ[name].split(os.pathsep)))
        # Java takes the home directory from /etc/passwd.
        java = '%s -Duser.home="%s"' % (os.environ.get("JAVA_TOOL_OPTIONS", ""), self.path)
        return dict(found, HOME=self.path, JAVA_TOOL_OPTIONS=java.strip())

    def redirected(self, path):     # type: (str) -> str
        """Returns our copy of a folder among the user's libraries, and any other path unchanged."""
        place = self.place_of(path)
        if place and any((place + os.sep).startswith(each + os.sep) for each in self.libraries):
            return os.path.join(self.path, place)
        return path

    @contextlib.contextmanager
    def changing(self):     # type: () -> Iterator[list[str]]
        yield []


def is_small_file(path):    # type: (str) -> bool
    return os.path.isfile(path) and os.access(path, os.R_OK) and os.path.getsize(path) <= LARGE_FILE


def create(scratch, view, has_namespaces):    # type: (str, View, bool) -> LayeredHome | LinkedHome
    folder = tempfile.mkdtemp(prefix="home-", dir=scratch)
    if has_namespaces:
        return LayeredHome(folder, view.hidden)
    home = LinkedHome(folder, view.shown)
    home.fill_shown()
    return home
