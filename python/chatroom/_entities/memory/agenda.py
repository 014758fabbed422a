"""The clock of a `Harness`, and the work scheduled on it."""

from __future__ import annotations

import contextlib
import heapq
import itertools
import threading
from collections import deque
from collections.abc import Callable, Iterator

from ..._errors import UnavailableError
from .clock import Clock, current

# After this many calls at one instant, the entities are taken to call each other forever.
_MAX_CALLS = 100_000
# How many seconds a thread waits for its turn.
_MAX_WAIT = 60

Action = Callable[[], object]


class Agenda(Clock):
    """Times are in milliseconds."""

    def __init__(self, date: int | None) -> None:
        super().__init__(date)
        self._lock = threading.RLock()
        # The exceptions that the test has yet to see. A thread that outlives its handler adds one at any time.
        self.errors: list[BaseException] = []
        # The runs of the application's code that can begin, each with its subject.
        self._ready: deque[tuple[object, Action]] = deque()
        # A heap with the time and number of each alarm. One that is cancelled has no action.
        self._alarms: list[tuple[int, int]] = []
        self._actions: dict[int, Action] = {}
        self._numbers = itertools.count()

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Keeps other threads out, except those that work for the handler or task which runs now."""
        if (run := current()) is not None and run.clock is self:
            yield
            return
        if not self._lock.acquire(timeout=_MAX_WAIT):
            raise UnavailableError(f"another thread has been in this Harness for {_MAX_WAIT} s: expected it to return")
        try:
            yield
        finally:
            self._lock.release()

    def run(self, subject: object, action: Action) -> None:
        """Adds a run to those of `settle`."""
        self._ready.append((subject, action))

    def after(self, delay: int, action: Action) -> Action:
        """Sets an alarm, and returns what cancels it. Those for the past ring first, in the order of their times."""
        number = next(self._numbers)
        heapq.heappush(self._alarms, (self.now + delay, number))
        self._actions[number] = action
        return lambda: self._actions.pop(number, None)

    def advance(self, time: int) -> None:
        """Moves the clock, and stops at each alarm."""
        end, calls = self.now + time, self.settle()
        while self._alarms and (due := self._alarms[0][0]) <= end:
            if due > self.now:
                self.now, calls = due, 0
            # As on a server, all timers join their mailboxes before any runs, in the order in which they were set.
            while self._alarms and self._alarms[0][0] <= self.now:
                if action := self._actions.pop(heapq.heappop(self._alarms)[1], None):
                    action()
            calls = self.settle(calls)
        # A task that has waited as a client may have moved it further.
        self.now = max(self.now, end)

    def settle(self, calls: int = 0) -> int:
        """Goes on until no run is ready, and adds their number to `calls`."""
        self.raise_error()
        while self._ready:
            calls += 1
            if calls > _MAX_CALLS:
                raise RuntimeError(f"{_MAX_CALLS} calls at one instant, next at {self._ready[0][0]}: expected an end")
            self._ready.popleft()[1]()
            self.raise_error()
        return calls

    def raise_error(self) -> None:
        if self.errors:
            error = self.errors[0]
            self.errors.clear()
            raise error
