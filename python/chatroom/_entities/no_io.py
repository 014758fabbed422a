"""Detects I/O in a type that is declared with `io=False`, under `chatroom test` and in a `Harness`.

An audit hook detects new files, connections and processes, and a profile function detects the use of those already
open. Hosts report their own sleeps and mocks. The I/O is not blocked, so a handler has no exception to catch.
"""

from __future__ import annotations

import contextlib
import functools
import io
import os
import socket
import sys
import sysconfig
import threading
from collections.abc import Callable, Iterator
from types import FrameType, ModuleType
from typing import Any

from .host import Host
from .protocol import Task

# What happens below a function of these packages and modules is no I/O of the handler.
_EXEMPT = (
    # Imports and what they load on demand.
    *("importlib", "_frozen_importlib", "_frozen_importlib_external", "zipimport", "importlib_metadata"),
    *("mimetypes", "gettext", "platform", "sysconfig", "uuid"),
    *("zoneinfo", "pytz", "dateutil.tz", "dateutil.zoneinfo", "tzlocal"),
    # Logs, traces, and the sources that they quote.
    *("logging", "loguru", "structlog", "opentelemetry", "sentry_sdk", "warnings", "linecache", "inspect"),
    # Debuggers, and finalizers, which may belong to anything.
    *("bdb", "pdb", "pydevd", "_pydevd_bundle", "debugpy", "coverage", "weakref"),
    # The reads of maps and events, and reports of errors.
    *("chatroom._entities.scope", "chatroom._entities.batch", "chatroom.testing._explain"),
)
_PREFIXES = tuple(f"{name}." for name in _EXEMPT)
_STANDARD = sysconfig.get_path("stdlib") + os.sep
_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep
_DEVICES = (os.devnull, "/dev/stdout", "/dev/stderr", "/dev/random", "/dev/urandom", "/etc/localtime")
_WRITING = os.O_WRONLY | os.O_RDWR

# What each audit event does, and the position of its object among the arguments.
_EVENTS = {
    "open": ("opens the file", 0),
    "sqlite3.connect": ("opens the database", 0),
    "os.spawn": ("starts the program", 1),
    **dict.fromkeys(["subprocess.Popen", "os.system", "os.exec", "os.posix_spawn"], ("starts the program", 0)),
    **dict.fromkeys(["os.listdir", "os.scandir"], ("lists the folder", 0)),
    **dict.fromkeys(["os.mkdir", "os.rmdir", "os.remove", "os.rename", "os.truncate"], ("changes the file", 0)),
    **dict.fromkeys(["os.link", "os.symlink", "os.chmod", "os.chown", "os.utime"], ("changes the file", 0)),
    **dict.fromkeys(["socket.connect", "socket.bind", "socket.sendto"], ("uses a socket for", 1)),
    **dict.fromkeys(["socket.getaddrinfo", "socket.gethostbyname", "socket.gethostbyaddr"], ("looks up", 0)),
}
# How the names of the methods begin that do I/O.
_OF_FILES = ("read", "write", "truncate", "peek")
_OF_SOCKETS = ("send", "recv", "accept", "connect")
_OF_DATABASES = ("execute", "fetch", "commit", "rollback", "callproc")
_FILES = (io.FileIO, io.BufferedReader, io.BufferedWriter, io.BufferedRandom, io.TextIOWrapper)
# The functions of `os` that have no audit event.
_OF_OS = {
    **dict.fromkeys(["read", "readv", "pread", "write", "writev", "pwrite", "sendfile"], "uses a file descriptor"),
    **dict.fromkeys(["fork", "forkpty"], "starts a process"),
}
_LOOKS = ("stat", "lstat", "access")
_PATH_MODULES = ("os", "genericpath", "posixpath", "ntpath", "pathlib")
# Functions in Python, by module and name. What another thread does could not be followed.
_FUNCTIONS = {
    ("threading", "start"): "hands work to another thread",
    ("concurrent.futures.thread", "submit"): "hands work to another thread",
    ("threading", "wait"): "waits for another thread",
    ("asyncio.tasks", "sleep"): "sleeps",
    ("ssl", "send"): "uses a socket",
    ("ssl", "read"): "uses a socket",
}
_FUNCTION_NAMES = {name for _, name in _FUNCTIONS}


class UndeclaredIO(RuntimeError):
    """A handler has done I/O although its type is declared with `io=False`."""


class _Thread(threading.local):
    # Is told of the first I/O of the call that this thread runs, with its place.
    accuse: Callable[[str, str], None] | None = None


_THREAD = _Thread()


@contextlib.contextmanager
def watching(host: Host, task: Task) -> Iterator[None]:
    """Reports the first I/O of the current thread within this block, unless the task's type may do I/O."""
    kind = host.code.types.get(task.type)
    if kind is None or kind.io:
        yield
        return

    def accuse(deed: str, place: str) -> None:
        problem = f"{task.type}({task.key!r}).{task.handler} {deed}, but {task.type} is declared with io=False"
        remedy = "do that in a @chatroom.task, or remove io=False"
        host.report(task, UndeclaredIO(f"{problem}: {remedy}{place}"))

    _add_audit_hook()
    outer, _THREAD.accuse = _THREAD.accuse, accuse
    # A profiler that is written in C could not be put back.
    may_profile = sys.getprofile() is None
    if may_profile:
        sys.setprofile(_profile)
    try:
        yield
    finally:
        if may_profile:
            sys.setprofile(None)
        _THREAD.accuse = outer


def note(deed: str, frame: FrameType | None = None) -> None:
    """Tells of something that a call without I/O must not do, such as "sleeps"."""
    accuse = _THREAD.accuse
    if accuse is None:
        return
    place = ""
    frame = frame or sys._getframe(1)
    while frame is not None and _module(frame) != "chatroom._entities.task":
        if f"{_module(frame)}.".startswith(_PREFIXES) or frame.f_code.co_name == "__del__":
            return
        if not place and _is_applications(frame):
            place = f" ({os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno})"
        frame = frame.f_back
    _THREAD.accuse = None
    accuse(deed, place)


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_installed(path: str) -> bool:
    return path.startswith((_STANDARD, _PACKAGE)) or "/site-packages/" in path or "/dist-packages/" in path


def _is_applications(frame: FrameType) -> bool:
    path = frame.f_code.co_filename
    return not path.startswith("<") and not _is_installed(path)


def _is_harmless(file: object, *, is_written: bool) -> bool:
    """Returns whether a path or descriptor is a standard stream, a device, or data that is read like code."""
    if not isinstance(file, (str, bytes, os.PathLike)):
        return file in (1, 2)
    path = os.fsdecode(file)
    return path in _DEVICES or (not is_written and (_is_installed(path) or "/zoneinfo/" in path))


@functools.cache
def _add_audit_hook() -> None:
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or _THREAD.accuse is None:
        return
    deed, position = _EVENTS[event]
    target = arguments[position]
    is_written = bool(arguments[2] & _WRITING) if event == "open" else event not in ("os.listdir", "os.scandir")
    # To wrap a descriptor opens nothing.
    if deed.endswith(("file", "folder")) and (isinstance(target, int) or _is_harmless(target, is_written=is_written)):
        return
    note(f"{deed} {_shown(target)}")


def _shown(target: object) -> str:
    return repr(os.fsdecode(target) if isinstance(target, (bytes, os.PathLike)) else target)


def _profile(frame: FrameType, event: str, function: Any) -> None:
    if event == "c_call":
        deed = _deed(function, frame)
    elif event == "call" and frame.f_code.co_name in _FUNCTION_NAMES:
        deed = _FUNCTIONS.get((_module(frame), frame.f_code.co_name))
    else:
        return
    if deed is not None:
        note(deed, frame)


def _deed(function: Any, frame: FrameType) -> str | None:
    """Returns what a built-in function or method does, if that is I/O."""
    owner, name = getattr(function, "__self__", None), function.__name__
    kind: type = type(owner)
    if kind is ModuleType:
        if getattr(owner, "__name__", "") != os.name:
            return None
        # Its argument can't be seen, and libraries look for their own files.
        return "looks for a file" if name in _LOOKS and _is_asked_by_application(frame) else _OF_OS.get(name)
    if issubclass(kind, _FILES):
        return _use_of_file(owner) if name.startswith(_OF_FILES) else None
    if issubclass(kind, socket.SocketType):
        return "uses a socket" if name.startswith(_OF_SOCKETS) else None
    if name.startswith(_OF_DATABASES):
        # Each driver that follows PEP 249 has this variable.
        for package in (base.__module__.partition(".")[0] for base in kind.__mro__):
            if hasattr(sys.modules.get(package), "apilevel"):
                return f"uses a database of {package}"
    return None


def _is_asked_by_application(frame: FrameType) -> bool:
    while frame.f_back is not None and _module(frame).partition(".")[0] in _PATH_MODULES:
        frame = frame.f_back
    return _is_applications(frame)


def _use_of_file(file: Any) -> str | None:
    try:
        descriptor, is_written = file.fileno(), file.writable()
    except (AttributeError, OSError, ValueError):
        # It is closed, or only in memory.
        return None
    # A test runner may have put files in the place of the standard streams.
    for stream in (sys.stdout, sys.stderr):
        if file is stream or file is getattr(stream, "buffer", None):
            return None
    name = descriptor if descriptor <= 2 else getattr(file, "name", descriptor)
    return None if _is_harmless(name, is_written=is_written) else f"uses the file {_shown(name)}"
