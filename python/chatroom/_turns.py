"""How threads, tasks, signal handlers and forked processes share a client.

A signal handler can run, and raise, between any two instructions, so it could deadlock on a lock or leave one held.
This module therefore uses no locks, and each call cleans up whatever the previous call left unfinished.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from time import monotonic
from typing import Generic, TypeVar

from ._errors import Error, UnavailableError
from ._link import Call, Core
from ._steps import Driver, Steps, T, Wait, sleep
from ._threads import ThreadDriver

C = TypeVar("C", bound=Core)

# How often a waiting call checks whether the first one has ended without waking it, in seconds.
_RECHECK = 1.0
# The most checks per second by all waiting calls, so that a long queue does not starve the first.
_MAX_RECHECK_RATE = 100


def _remove(queue: list[Driver], driver: Driver) -> None:
    # Another thread may have done it.
    try:
        queue.remove(driver)
    except ValueError:
        pass


def _first(queue: list[Driver]) -> Driver | None:
    """Returns the call that has the turn."""
    while head := queue[:1]:
        if not head[0].has_ended():
            return head[0]
        _remove(queue, head[0])
    return None


class Turns(Generic[C]):
    """Lets one call at a time use a core, in the order of their arrival."""

    def __init__(self, core: C) -> None:
        self.core = core
        # One entry for each call in progress, by process: a child must not wait for its parent's.
        self._queues: dict[int, list[Driver]] = {}
        self._process = os.getpid()
        # Whether the last call has not reached its result or its `Error`.
        self._is_unfinished = False
        self._must_close = False
        # Serves the calls that would wait here in vain. It is kept so that they share one session.
        self._spare: Turns[C] | None = None

    def call(self, driver: Driver, timeout: float, steps: Callable[[C], Steps[T]]) -> Steps[T]:
        """Returns the steps of a call, beginning with the wait for its turn."""
        return self.join(driver, Call(timeout, self.core.held), steps)

    def join(self, driver: Driver, call: Call, steps: Callable[[C], Steps[T]]) -> Steps[T]:
        """Returns the same for a call whose time limit is already running."""
        if not self._is_stuck(driver):
            return self._in_turn(driver, call, steps)
        if self._spare is None:
            self._spare = Turns(self.core.spare())
        return self._spare.join(driver, call, steps)

    def close(self, timeout: float = 0.0) -> None:
        """Closes the connection after the call in progress, and blocks up to `timeout` for that."""
        self._must_close = True
        self._take_empty_turn(timeout)
        if self._spare is not None:
            self._spare.close(timeout)

    def wake_all(self) -> None:
        """Resumes all calls in progress."""
        for driver in self._queue()[:]:
            driver.wake()

    def _queue(self) -> list[Driver]:
        return self._queues.setdefault(os.getpid(), [])

    def _is_stuck(self, driver: Driver) -> bool:
        queue = self._queue()
        return _first(queue) is not None and driver.is_stuck_behind(queue)

    def _take_empty_turn(self, timeout: float) -> None:
        """Runs `_repair`, or leaves that to the calls in progress."""
        self.try_turn(timeout, lambda _: sleep(0))

    def try_turn(self, timeout: float, steps: Callable[[C], Steps[None]]) -> None:
        """Runs steps on this thread, if their turn comes within `timeout`."""
        driver = ThreadDriver()
        if not self._is_stuck(driver):
            with contextlib.suppress(UnavailableError):
                driver.run(self._in_turn(driver, Call(max(0.0, timeout)), steps))

    def _in_turn(self, driver: Driver, call: Call, steps: Callable[[C], Steps[T]]) -> Steps[T]:
        queue = self._queue()
        try:
            queue.append(driver)
            while _first(queue) is not driver:
                if not call.left():
                    raise call.busy()
                if not self.core.is_shared:
                    self.core.is_shared = True
                    self.wake_all()
                interval = max(_RECHECK, len(queue) / _MAX_RECHECK_RATE)
                yield Wait(min(call.deadline, monotonic() + interval))
            self._repair()
            self.core.callers = queue
            self.core.link.call, self._is_unfinished = call, True
            try:
                result = yield from steps(self.core)
            except Error:
                self._is_unfinished = False
                raise
            self._is_unfinished = False
            return result
        finally:
            self._leave(queue, driver)

    def _leave(self, queue: list[Driver], driver: Driver) -> None:
        # The garbage collector gets here for an abandoned call, whose turn is over.
        if queue is not self._queue() or driver.has_ended():
            return
        if self._is_unfinished and _first(queue) is driver:
            self._repair()
        _remove(queue, driver)
        if (successor := _first(queue)) is not None:
            successor.wake()
        elif self._must_close:
            self._take_empty_turn(0.0)

    def _repair(self) -> None:
        """Prepares the core for the next call. Each flag is cleared last, in case of an interrupt."""
        # After a fork, two processes in one session would get each other's replies.
        if self._process != os.getpid():
            self.core.forget()
            self._process = os.getpid()
        if self._is_unfinished:
            self.core.cancel()
            self._is_unfinished = False
        if self._must_close:
            self.core.close()
            self._must_close = False
