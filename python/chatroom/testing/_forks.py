"""Resets a worker that has private files, without importing the application again.

The process that has imported the application only waits, while a fork of it does the runs. After a run that has changed
files, the simulator sends `restart`. The fork then ends, the files are restored, and the next fork begins. Restoring
the files alone would not be enough, since a global variable may remember that a directory or a table has been created.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import importlib
import mmap
import os
import signal
import stat
import sys
import threading
import warnings
from collections.abc import Callable
from typing import NoReturn

from .._entities.process import become_worker, exit_now

# The program sets this variable if it can restore the files, which needs Linux.
_IS_WANTED = os.environ.pop("_ENTITY_TEST_FORKS", None) is not None
_PR_SET_PDEATHSIG = 1


class Forks:
    def __init__(self) -> None:
        # In a fork, this is a byte that it shares with its parent, and sets if it wants a successor.
        self._restarts: mmap.mmap | None = None

    @property
    def is_forked(self) -> bool:
        return self._restarts is not None

    def begin(self, message: str, answer_restart: Callable[[], str]) -> str:
        """Returns in each fork, or immediately if there can be none, with the first message to answer.

        That is `message` at first, and then what `answer_restart` returns in the parent.
        """
        if not _IS_WANTED or _shares_data() or not _is_alone():
            return message
        restarts = self._restarts = mmap.mmap(-1, 1)
        prctl = ctypes.CDLL(None).prctl
        offsets = _offsets()
        # Otherwise a collection in a fork would copy all of its parent's memory.
        gc.freeze()
        while child := os.fork():
            _wait_for(child)
            if not restarts[0]:
                os._exit(0)
            restarts[0] = 0
            # Otherwise each fork of an asynchronous application would import asyncio.
            for name in ("._loop", "._steps"):
                importlib.import_module(name, __package__)
            message = answer_restart()
            for descriptor, offset in offsets.items():
                os.lseek(descriptor, offset, os.SEEK_SET)
        become_worker()
        # The simulator kills only the parent of a fork that hangs.
        prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        return message

    def restart(self) -> NoReturn:
        """Ends this fork. It gets no successor if it has children, which could still change files."""
        if self._restarts is not None:
            self._restarts[0] = not _has_children()
        _save_coverage()
        exit_now(0)


FORKS = Forks()


def _save_coverage() -> None:
    """coverage.py saves in an `atexit` function, which a fork that restarts does not run."""
    tool = getattr(sys.modules.get("coverage"), "Coverage", None)
    if measurement := tool and tool.current():
        measurement.save()


def _shares_data() -> bool:
    """Whether the import has left data that all forks would share, and that restoring the files would miss.

    Writing to a shared mapping, such as the index of SQLite's WAL, need not change a file's times. A file from
    `tempfile.TemporaryFile` has no name.
    """
    with open("/proc/self/maps", "rb") as mappings:
        if any(line.split()[1] in (b"rw-s", b"rwxs") for line in mappings):
            return True
    return any(os.fstat(descriptor).st_nlink == 0 for descriptor in _offsets())


def _is_alone() -> bool:
    """Whether the import has left no thread, which a fork would lack, and no process, which all forks would share."""
    if threading.active_count() > 1 or _has_children():
        return False
    if _count_threads() > 1:
        # A library such as OpenBLAS stops its threads before a fork, and starts others when it needs them.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            _wait_for(os.fork() or os._exit(0))
    return _count_threads() == 1


def _count_threads() -> int:
    return len(os.listdir("/proc/self/task"))


def _has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _wait_for(child: int) -> None:
    # The application may ignore SIGCHLD.
    with contextlib.suppress(ChildProcessError):
        os.waitpid(child, 0)


def _offsets() -> dict[int, int]:
    """Returns the position in each file that the import has left open, since a fork moves its parent's too."""
    offsets = {}
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):
            file = os.fstat(descriptor)
            # The application may have duplicated a standard stream.
            if stat.S_ISREG(file.st_mode) and not any(os.path.sameopenfile(descriptor, own) for own in range(3)):
                offsets[descriptor] = os.lseek(descriptor, 0, os.SEEK_CUR)
    return offsets
