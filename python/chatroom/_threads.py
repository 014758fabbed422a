"""The driver that blocks its thread."""

from __future__ import annotations

import threading
from collections.abc import Generator, Sequence
from inspect import GEN_RUNNING, getgeneratorstate
from queue import Empty, SimpleQueue
from time import monotonic

from ._request import Request
from ._steps import Driver, Steps, T, Wait, is_ready

# The longest wait, in seconds. Python restarts `poll` after a signal handler returns, so this is how
# a call notices that its stream was closed.
_MAX_WAIT = 0.1


class ThreadDriver:
    """A `Driver` for one blocking call."""

    def __init__(self) -> None:
        self.request: Request | None = None
        self._thread = threading.get_ident()
        # Unlike an `Event`, this is safe in signal handlers. It holds about one wake-up.
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._run: Generator[object, None, None]

    def run(self, steps: Steps[T]) -> T:
        """Performs all steps of the call, and returns its result."""
        # `KeyboardInterrupt` can skip any `finally`, so no flag can tell whether the call still
        # runs. For a generator, the interpreter keeps track of that.
        self._run = run = self._drive(steps)
        [result] = run
        return result

    def wake(self) -> None:
        if self._wakeups.empty():
            self._wakeups.put(None)

    def has_ended(self) -> bool:
        return getgeneratorstate(self._run) != GEN_RUNNING

    def is_stuck_behind(self, queue: Sequence[Driver]) -> bool:
        # A thread is in two calls if a signal handler or a finalizer has interrupted the first.
        return self._thread in [
            other._thread
            for other in queue[:]
            if isinstance(other, ThreadDriver) and not other.has_ended()
        ]

    def _drive(self, steps: Steps[T]) -> Generator[T, None, None]:
        try:
            while True:
                try:
                    wait = next(steps)
                except StopIteration as end:
                    result = end.value
                    break
                self._wait(wait)
        finally:
            steps.close()
        yield result

    def _wait(self, wait: Wait) -> None:
        timeout = max(0.0, min(_MAX_WAIT, wait.deadline - monotonic()))
        if wait.socket is not None:
            is_ready(wait.socket, for_writing=wait.for_writing, timeout=timeout)
            return
        try:
            self._wakeups.get(timeout=timeout)
        except Empty:
            pass
