"""Runs handlers and tasks on a different thread from the one that imported the application, as servers do.

Only one thread runs at a time, so a seed still determines the run. The tests themselves stay on the importing thread.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

from .._entities.process import exit_if_forked

T = TypeVar("T")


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


def stay_on_importing_thread() -> None:
    """For tests with mocks. One may need that thread in any way, and may hand a handler what is bound to it."""
    HANDLERS.is_enabled = EXECUTOR.is_enabled = False
