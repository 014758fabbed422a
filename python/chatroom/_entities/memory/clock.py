"""The simulated time that application code sees when it reads the clock or sleeps in a `Harness`."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator

from .. import no_io
from ..clocks import REAL
from ..protocol import BLOCKED_TIMEOUT, CALL_TIMEOUT

# In seconds: the shortest sleep that a task skips, and the real wait after which it skips all.
_LONG_SLEEP_OF_BACKGROUND_TASK = 1
_BACKGROUND_TASK_WAIT = 10
# After this many readings, each advances a fixed date by a tick in nanoseconds, so that a loop that waits for it ends.
_EXACT_READINGS = 1000
_TICK = 10_000
_SECOND = 1_000_000_000
_MILLISECOND = 1_000_000


class Overdue(BaseException):
    """Ends a run whose time is up. It is no `Exception`, which a handler might catch and retry."""


class Clock:
    """Times are in milliseconds. Without a `date`, the real time passes as well for code that asks the system."""

    def __init__(self, date: int | None) -> None:
        self.now = 0
        self.is_fixed = date is not None
        # The seconds of all sleeps that have taken no real time.
        self.skipped = 0.0
        self._first_date = time.time_ns() // _MILLISECOND if date is None else date

    @property
    def date(self) -> int:
        return self._first_date + self.now


class _Thread(threading.local):
    run: Stopwatch | None = None
    # Whether it works for a handler whose event loop goes on meanwhile.
    is_helper = False


_THREAD = _Thread()


def current() -> Stopwatch | None:
    """Returns the stopwatch of the handler or task that this thread runs for a `Harness`."""
    return _THREAD.run


class Stopwatch:
    """The time of one run, in seconds. Only waiting counts against `limit`, so that a debugger may stop the run.

    Any sleep may be waiting for something real, such as a program. So a handler's sleeps really pass, unless one alone
    would outlast a call. A task may sleep for hours, and only its short sleeps are real.
    """

    def __init__(self, clock: Clock, limit: float, *, is_background_task: bool) -> None:
        self.clock = clock
        self.limit = limit
        self.is_background_task = is_background_task
        # The shortest sleep that may be skipped from the start.
        self.long_sleep = _LONG_SLEEP_OF_BACKGROUND_TASK if is_background_task else min(limit, CALL_TIMEOUT)
        self.overdue: Overdue | None = None
        self._given_up = threading.Event()
        self._waited = self._skipped = 0.0
        self._readings = 0
        # For how long it has kept an event loop from turning, if it has one that other keys would share.
        self._blocked: float | None = None

    @property
    def left(self) -> float:
        return self.limit - self._waited - self._skipped

    @property
    def has_waited_enough(self) -> bool:
        """Whether it has waited for so long that nothing real is likely to come."""
        return self._waited >= (_BACKGROUND_TASK_WAIT if self.is_background_task else CALL_TIMEOUT)

    def may_skip(self, seconds: float) -> bool:
        """Whether a sleep of this length need take no real time."""
        return seconds >= self.long_sleep or (self.is_background_task and self.has_waited_enough and seconds > 0)

    @contextlib.contextmanager
    def timing(self) -> Iterator[None]:
        """Within this block, the current thread belongs to the run."""
        outer = _THREAD.run, _THREAD.is_helper
        _THREAD.run, _THREAD.is_helper = self, False
        try:
            yield
        finally:
            _THREAD.run, _THREAD.is_helper = outer

    def adopt_helper(self) -> None:
        """Makes the current thread a helper of the run, for the rest of its life."""
        _THREAD.run, _THREAD.is_helper = self, True

    def turn_loop(self) -> None:
        """Notes that the event loop has control."""
        self._blocked = None if self.is_background_task else 0.0

    def count(self, seconds: float) -> None:
        """Notes a real wait."""
        self._waited += seconds
        self._check()

    def skip(self, seconds: float) -> None:
        """Lets time pass at once."""
        seconds = max(0.0, min(seconds, self.limit))
        self._skipped += seconds
        self.clock.skipped += seconds
        self._check()

    def sleep(self, seconds: float) -> None:
        if seconds > 0:
            no_io.note("sleeps")
        if _THREAD.is_helper and seconds > 0:
            # It may race with a timeout or with other helpers, so only the event loop counts this time.
            if self._given_up.wait(seconds):
                raise Overdue
            return
        if self._blocked is not None:
            self._blocked += seconds
            if self._blocked > BLOCKED_TIMEOUT:
                self._give_up(
                    f"blocks the event loop for over {BLOCKED_TIMEOUT} s, after which servers kill its worker: "
                    "expected `await`, `asyncio.to_thread` or a plain `def`"
                )
        # Nothing that happens meanwhile can save a run whose time ends within this sleep.
        if self.may_skip(seconds) or seconds >= self.left:
            self.skip(seconds)
        else:
            REAL["sleep"](seconds)
            self.count(seconds)

    def time_ns(self) -> int:
        clock = self.clock
        if not clock.is_fixed:
            return int(REAL["time_ns"]()) + clock.now * _MILLISECOND + round(clock.skipped * _SECOND)
        slept = round((self._waited + self._skipped) * _SECOND)
        self._readings += 1
        return clock.date * _MILLISECOND + slept + max(0, self._readings - _EXACT_READINGS) * _TICK

    def time(self) -> float:
        return self.time_ns() / _SECOND

    def steady(self, real: float) -> float:
        return real + self.clock.skipped

    def _check(self) -> None:
        if self.left <= 0:
            self._give_up(
                f"waits beyond the call timeout of {self.limit:g} s, after which servers give it up and run it again: "
                "expected a timer or a task for that, or a longer `call_timeout`"
            )

    def _give_up(self, reason: str) -> None:
        error = Overdue(reason)
        self.overdue = self.overdue or error
        self._given_up.set()
        raise error
