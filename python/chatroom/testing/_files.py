"""Refuses writes to real files, using Python's audit events, on a system that gives the worker no private copy.

The kernel may reject them too, but its error suggests no fix.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import json
import os
import stat
import sys
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlsplit

_WRITABLE = "_ENTITY_TEST_WRITABLE"
_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
# The events that change an entry of a folder. Each path's position comes with that of its folder's descriptor.
_OF_ENTRIES = {
    "os.remove": [(0, 1)],
    "os.rmdir": [(0, 1)],
    "os.mkdir": [(0, 2)],
    "os.rename": [(0, 2), (1, 3)],
    "os.link": [(0, 2), (1, 3)],
    "os.symlink": [(1, 2)],
}
# Audit events that change the file behind a path or descriptor, with the position of the folder's descriptor.
_OF_FILES = {
    "os.chmod": 2,
    "os.chown": 3,
    "os.utime": 3,
    **dict.fromkeys(["os.truncate", "os.chflags", "os.setxattr", "os.removexattr"]),
}
_EVENTS = {"open", "sqlite3.connect", *_OF_ENTRIES, *_OF_FILES}
_STREAMS = ("/dev/stdout", "/dev/stderr", "/dev/fd/1", "/dev/fd/2", "/proc/self/fd/1", "/proc/self/fd/2")
# Bytes 18 and 19 of an SQLite database in WAL mode.
_WAL_VERSIONS = b"\2\2"
_REFUSAL = (
    "a test can't change real files: use tempfile's folder, name the folder with --share, or replace the function "
    'that writes, with @chatroom.testing.mock("MODULE.FUNCTION")'
)

# The paths to which a write was refused since this was cleared.
REFUSED: set[str] = set()


def watch_files() -> None:
    """Refuses writes for the rest of the process's life, if the program has listed the only writable folders."""
    if listed := os.environ.pop(_WRITABLE, None):
        scratch, *shared = json.loads(listed)
        writable = tuple(os.path.join(folder, "") for folder in (scratch, *shared))

        def is_real(path: str) -> bool:
            return not f"{path}/".startswith(writable)

        _refuse(is_real)
        _divert_logs(is_real, scratch)
        _explain_locks()


def _refuse(is_real: Callable[[str], bool]) -> None:
    def refuse(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in _EVENTS:
            return
        for path in filter(is_real, _changed(event, arguments)):
            # These fail by themselves, with errors that callers expect.
            if event == ("os.mkdir" if _find(path) else "os.remove"):
                continue
            REFUSED.add(path)
            raise PermissionError(errno.EACCES, _REFUSAL, path)

    sys.addaudithook(refuse)
    try:
        import sqlite3
    except ImportError:
        return
    connect = sqlite3.connect

    # An audit event does not tell whether a database will be written, and reading one is harmless.
    @functools.wraps(connect)
    def connect_read_only(database: Any, *args: Any, **kwargs: Any) -> Any:
        path = _database(database, unless=["memory"])
        if path is not None and is_real(path) and _find(path):
            options = "mode=ro&immutable=1" if _lacks_log(path) else "mode=ro"
            database, kwargs["uri"] = f"file:{quote(os.fsencode(path))}?{options}", True
        return connect(database, *args, **kwargs)

    vars(sqlite3)["connect"] = vars(sqlite3.dbapi2)["connect"] = connect_read_only


def _divert_logs(is_real: Callable[[str], bool], folder: str) -> None:
    """Moves the real files of `logging` into the folder. They are opened at import, before any mock applies."""
    import logging

    construct = logging.FileHandler.__init__

    @functools.wraps(construct)
    def construct_diverted(self: logging.FileHandler, filename: Any, *args: Any, **kwargs: Any) -> None:
        for path in _changed("open", (filename, None, os.O_WRONLY)):
            if is_real(path):
                filename = f"{folder}/logs{path}"
                os.makedirs(os.path.dirname(filename), exist_ok=True)
        construct(self, filename, *args, **kwargs)

    type.__setattr__(logging.FileHandler, "__init__", construct_diverted)


def _explain_locks() -> None:
    """Names the path at which the kernel denies a lock of `multiprocessing`. It has no audit event."""
    try:
        from multiprocessing.synchronize import SemLock
    except ImportError:
        return
    construct = SemLock.__init__

    @functools.wraps(construct)
    def construct_or_explain(*args: Any, **kwargs: Any) -> None:
        try:
            construct(*args, **kwargs)
        except PermissionError:
            reason = (
                "a test can't create the files of multiprocessing's locks here: "
                "use threads, mock the function that needs them, or allow user namespaces"
            )
            raise PermissionError(errno.EACCES, reason, "/dev/shm") from None

    type.__setattr__(SemLock, "__init__", construct_or_explain)


def _lacks_log(database: str) -> bool:
    """Whether a database is in WAL mode and closed, so that even a reader would create files beside it."""
    if _find(f"{database}-wal"):
        return False
    with contextlib.suppress(OSError), open(database, "rb") as file:
        return file.read(20).endswith(_WAL_VERSIONS)
    return False


def _changed(event: str, arguments: tuple[Any, ...]) -> Iterator[str]:
    """Yields the real paths that the call with this event may change."""
    if event == "open":
        file, _, flags = arguments
        # To wrap a descriptor opens nothing.
        if flags & _WRITING and not isinstance(file, int) and os.fsdecode(file) not in _STREAMS:
            path = os.path.realpath(os.fsdecode(file))
            if not ((found := _find(path)) and stat.S_ISCHR(found.st_mode)):
                yield path
    elif event == "sqlite3.connect":
        if database := _database(arguments[0], unless=["ro", "memory"]):
            yield from (database, f"{database}-wal")
    elif event in _OF_FILES:
        position = _OF_FILES[event]
        yield os.path.realpath(_path(arguments[0], None if position is None else arguments[position]))
    else:
        for entry, folder in _OF_ENTRIES[event]:
            parent, name = os.path.split(_path(arguments[entry], arguments[folder]).rstrip("/"))
            yield os.path.normpath(os.path.join(os.path.realpath(parent), name))


def _database(name: Any, *, unless: list[str]) -> str | None:
    """Returns the file of an SQLite database, if it has one, and `unless` does not have the mode in its address."""
    path = os.fsdecode(name)
    if path.startswith("file:"):
        address = urlsplit(path)
        if dict(parse_qsl(address.query)).get("mode") in unless:
            return None
        path = unquote(address.path)
    return None if path in ("", ":memory:") else os.path.realpath(path)


def _path(file: Any, folder: int | None) -> str:
    if not isinstance(file, int):
        return os.path.join("" if folder is None or folder < 0 else _path(folder, None), os.fsdecode(file))
    if (command := getattr(fcntl, "F_GETPATH", None)) is not None:
        return os.fsdecode(fcntl.fcntl(file, command, bytes(1024)).partition(b"\0")[0])
    return f"/proc/self/fd/{file}"


def _find(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except OSError:
        return None
