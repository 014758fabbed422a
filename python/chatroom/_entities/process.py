"""Handles the exit of a worker process, and of processes that its handlers fork."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import threading
import traceback
from typing import NoReturn

# It has an element in a forked child. Asking for the process's id would be a system call in each task.
_FORKED: list[bool] = []
# For how many seconds a worker that ends waits for the application's threads.
_GRACE = 1.0


def _begin_child() -> None:
    """Makes the thread that has forked an ordinary main thread.

    `multiprocessing` ends a child by joining its threads, and reports a failure if that raises. Before Python 3.13 it
    does so on a thread that `threading` has not started, as ours are, and on one of an executor, which joins itself.
    """
    _FORKED.append(True)
    internals = vars(threading)
    if isinstance(threading.current_thread(), internals["_DummyThread"]):
        internals["_main_thread"] = internals["_MainThread"]()
    getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", {}).clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_begin_child)


def become_worker() -> None:
    """Lets a forked child answer in the place of its parent."""
    _FORKED.clear()


def exit_now(status: int) -> NoReturn:
    """Ends the process without waiting for threads, and without running `atexit` functions."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(status)


def exit_soon() -> NoReturn:
    """Ends as a program does, but without waiting long for threads: their task may already have a further attempt."""
    joined = threading.Event()
    # These functions run once the threads have ended, the last one first.
    atexit.register(joined.set)

    def insist() -> None:
        if not joined.wait(_GRACE):
            atexit._run_exitfuncs()
            exit_now(0)

    with contextlib.suppress(RuntimeError):
        threading.Thread(target=insist, daemon=True).start()
    sys.exit()


def crash() -> NoReturn:
    """Exits after an exception outside any handler, so that the supervisor repeats the unanswered tasks."""
    traceback.print_exc()
    exit_now(1)


def exit_if_forked(error: BaseException | None = None) -> None:
    """Ends a forked child that has left its handler, with the status of a program. Only its parent may answer."""
    if not _FORKED:
        return
    if error is None:
        exit_now(0)
    if not isinstance(error, SystemExit):
        traceback.print_exception(type(error), error, error.__traceback__)
    elif error.code is None or isinstance(error.code, int):
        exit_now(error.code or 0)
    else:
        print(error.code, file=sys.stderr)
    exit_now(1)
