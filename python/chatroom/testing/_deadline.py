"""Abandons a run whose simulated sleeps take longer than real servers would wait."""

from __future__ import annotations

import contextlib
import contextvars
import math
import random
import threading
from collections.abc import Callable, Iterator

from .._entities import protocol
from ._threads import takes_turns

# A worker is killed only when its other calls have ended, so a late handler may go on. The seed chooses for how many
# sleeps, including the one that has made it late. A background task is meant to notice its timeout, and gets more.
_SPARE_SLEEPS = (0, 10)
_SPARE_SLEEPS_OF_BACKGROUND_TASK = 1000
# An exempt handler that begins this many sleeps after the call timeout is taken to have no end.
_EXTRA_SLEEPS = 10_000

# Whether an `async def` mock is running. Even its `time.sleep` stands for a service's delay, which blocks no loop.
IS_REMOTE = contextvars.ContextVar("chatroom.remote", default=False)


class Killed(BaseException):
    """Unwinds a run whose worker real servers would have killed."""


class Deadline:
    """Adds up the sleeps of one run at a time. Those of threads that it starts overlap, and do not count."""

    def __init__(self) -> None:
        # In milliseconds, if the test names that of its servers.
        self.call_timeout: int | None = None
        self._begin(math.inf, 0)

    def _begin(self, limit: float, spare_sleeps: int, *, may_block: bool = True, extra_sleeps: int = 0) -> None:
        # Why the run is too late, if it is.
        self.lapse: str | None = None
        self.is_killed = False
        self._limit = limit
        self._spare_sleeps = spare_sleeps
        # How many sleeps may still end beyond the limit without making the run late.
        self._extra_sleeps = extra_sleeps
        self._may_block = may_block
        self._slept = 0.0
        # The seconds slept since the event loop last ran, while it runs a coroutine.
        self._blocked: float | None = None

    @contextlib.contextmanager
    def watching(self, task: protocol.Task, rng: random.Random, *, is_exempt: bool) -> Iterator[None]:
        """A task runs within this block. If it `is_exempt`, a handler may sleep for any time, but not for ever."""
        if task.origin == protocol.BACKGROUND_TASK:
            self._begin(int(task.timeout) / 1000, _SPARE_SLEEPS_OF_BACKGROUND_TASK)
        else:
            limit = protocol.CALL_TIMEOUT if self.call_timeout is None else self.call_timeout / 1000
            extra_sleeps = _EXTRA_SLEEPS if is_exempt else 0
            self._begin(limit, rng.choice(_SPARE_SLEEPS), may_block=False, extra_sleeps=extra_sleeps)
        try:
            yield
        finally:
            self._begin(math.inf, 0)

    @contextlib.contextmanager
    def aside(self) -> Iterator[Callable[[], float]]:
        """The run does not wait for this block. Yields what tells for how long the block has slept."""
        saved = dict(vars(self))
        self._spare_sleeps = _SPARE_SLEEPS_OF_BACKGROUND_TASK
        self._blocked = None
        self._may_block = True
        try:
            yield lambda: self._slept - saved["_slept"]
        finally:
            vars(self).update(saved)

    @property
    def has_overslept(self) -> bool:
        return self._extra_sleeps < 0

    def enter_loop(self) -> None:
        self._blocked = None if self._may_block else 0.0

    def leave_loop(self) -> None:
        self._blocked = None

    def spend(self, seconds: float) -> None:
        """Notes a sleep. Raises `Killed` if the run does not wake from it."""
        if not takes_turns(threading.current_thread()):
            return
        self._slept += seconds
        if self._blocked is not None and not IS_REMOTE.get():
            self._blocked += seconds
            if self._blocked > protocol.BLOCKED_TIMEOUT:
                self.lapse = self.lapse or (
                    f"it blocks the event loop for over {protocol.BLOCKED_TIMEOUT} s, so servers kill its worker: "
                    "expected `await`, `asyncio.to_thread` or a plain `def`"
                )
        if self._slept >= self._limit:
            self._extra_sleeps -= 1
        if self.has_overslept:
            self.lapse = self.lapse or self._timeout()
        if self.lapse:
            self._spare_sleeps -= 1
            self.is_killed |= self._spare_sleeps < 0
        self.check()

    def wait_for_ever(self) -> None:
        """Raises `Killed` for a run that nothing can wake."""
        self.lapse = self.lapse or self._timeout()
        self.is_killed = True
        self.check()

    def check(self) -> None:
        """Raises `Killed` if the run must have no further effect."""
        if self.is_killed:
            raise Killed

    def _timeout(self) -> str:
        return f"no result within the call timeout of {self._limit:g} s"


DEADLINE = Deadline()
