"""Runs handlers and tasks on another thread than the one that has imported the application, as servers do.

The threads take turns, so a seed still determines the run. The tests themselves stay on the importing thread.
"""

from __future__ import annotations

import contextlib
import gc
import sys
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

from .._entities.process import exit_if_forked
from ._suite import Suite

T = TypeVar("T")

# The position of `check_same_thread` among the arguments of `sqlite3.connect`.
_CHECK_SAME_THREAD = 4


class Thread:
    """Runs one function at a time, while its caller waits."""

    def __init__(self, name: str) -> None:
        self.is_enabled = True
        self.thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._outcomes: SimpleQueue[tuple[Any, BaseException | None]] = SimpleQueue()

    def run(self, function: Callable[[], T]) -> T:
        if not self.is_enabled or threading.get_ident() == self.thread.ident:
            return function()
        if self.thread.ident is None:
            self.thread.start()
        self._calls.put(function)
        value: T
        value, error = self._outcomes.get()
        if error is not None:
            raise error
        return value

    def _work(self) -> None:
        while True:
            self._outcomes.put(_outcome(self._calls.get()))


def _outcome(call: Callable[[], object]) -> tuple[object, BaseException | None]:
    # In a forked child, nobody waits for the outcome.
    try:
        value = call()
    except BaseException as error:  # noqa: BLE001 (the caller raises it)
        exit_if_forked(error)
        return None, error
    exit_if_forked()
    return value, None


# One thread has all handlers and tasks. On servers those are in different processes, so each may keep what it opens.
HANDLERS = Thread("handlers")
# It has the functions of `asyncio.to_thread` and `run_in_executor`.
EXECUTOR = Thread("executor")


def takes_turns(thread: threading.Thread) -> bool:
    """Whether it is one of the worker's threads, and none that the application has started."""
    return thread in (HANDLERS.thread, EXECUTOR.thread, threading.main_thread())


def name_threads(text: str) -> str:
    """Replaces the ids in an error of `sqlite3`, which would differ between two runs of one seed."""
    if "thread id " in text:
        for thread in (HANDLERS.thread, EXECUTOR.thread, threading.main_thread()):
            text = text.replace(f"thread id {thread.ident}", f"thread {thread.name}")
    return text


class Sharing:
    """Keeps these threads from failing what mocks and invariants share with handlers, since servers have neither."""

    def __init__(self) -> None:
        # How many connections `sqlite3` has opened for one thread, and whether it now opens them for all.
        self._bound_connections = 0
        self._shares_connections = False
        self._own_locals: list[threading.local] = []

    def before_application(self) -> None:
        # Python may be built without it.
        with contextlib.suppress(ImportError):
            import sqlite3

            self._real_connect: Callable[..., object] = sqlite3.connect
            vars(sqlite3)["connect"] = vars(sqlite3.dbapi2)["connect"] = self.connect
            # A call of the class `Connection` does not pass through that function.
            sys.addaudithook(self._count_connection)

    def before_tests(self, declared: Suite) -> None:
        """What the import has bound to its thread is the application's own, unless it has also declared mocks."""
        self._shares_connections = True
        if not declared.mocks:
            self._bound_connections = 0
            self._own_locals = _filled_locals()

    def before_runs(self, suites: list[Suite]) -> None:
        """Leaves handlers on the importing thread if a mock, which must have been made, may depend on that."""
        self._shares_connections = any(suite.declarations for suite in suites)
        if any(suite.mocks for suite in suites):
            foreign = set(map(id, _filled_locals())) - set(map(id, self._own_locals))
            HANDLERS.is_enabled = EXECUTOR.is_enabled = not foreign and self._bound_connections <= 0
            # A mock may call `get_event_loop`, which makes a loop only for the main thread.
            if HANDLERS.is_enabled and (asyncio := sys.modules.get("asyncio")):
                HANDLERS.run(lambda: asyncio.set_event_loop(asyncio.new_event_loop()))

    def connect(self, *args: Any, **kwargs: Any) -> object:
        if len(args) > _CHECK_SAME_THREAD:
            is_bound = args[_CHECK_SAME_THREAD] and not self._shares_connections
            args = (*args[:_CHECK_SAME_THREAD], is_bound, *args[_CHECK_SAME_THREAD + 1 :])
        else:
            is_bound = kwargs.get("check_same_thread", True) and not self._shares_connections
            kwargs["check_same_thread"] = is_bound
        if not is_bound:
            self._bound_connections -= 1
        return self._real_connect(*args, **kwargs)

    def _count_connection(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "sqlite3.connect":
            self._bound_connections += 1


def _filled_locals() -> list[threading.local]:
    """Returns each `threading.local` in which this thread has a value."""
    found = (each for each in gc.get_objects() if issubclass(type(each), threading.local))
    return [each for each in found if threading.local.__getattribute__(each, "__dict__")]


SHARING = Sharing()
