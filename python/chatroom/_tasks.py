"""The driver for asyncio. A socket is registered with an event loop only while a call waits for it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections.abc import Coroutine, Sequence
from inspect import CORO_CLOSED, getcoroutinestate
from time import monotonic
from typing import Any

from ._request import Request
from ._steps import Driver, Steps, T, Wait

# How often a socket is tried under a loop that can't watch it, as on Windows, in seconds.
_POLL_INTERVAL = 0.002


class TaskDriver:
    """A `Driver` for one call in the running event loop."""

    def __init__(self) -> None:
        self.request: Request | None = None
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._process = os.getpid()
        self._waiter: asyncio.Future[None] | None = None
        self._run: Coroutine[Any, Any, object]

    def run(self, steps: Steps[T]) -> Coroutine[Any, Any, T]:
        """Performs all steps of the call, and returns its result."""
        self._run = run = self._drive(steps)
        return run

    def wake(self) -> None:
        # The loop may be closed.
        with contextlib.suppress(RuntimeError):
            # A loop that runs a task is awake, which saves a system call.
            if self._thread == threading.get_ident() and asyncio.current_task(self._loop):
                self._loop.call_soon(self._resume)
            else:
                self._loop.call_soon_threadsafe(self._resume)

    def has_ended(self) -> bool:
        return self._loop.is_closed() or getcoroutinestate(self._run) == CORO_CLOSED

    def is_stuck_behind(self, queue: Sequence[Driver]) -> bool:
        # A loop that was stopped in the middle of a call, as by Ctrl-C, may never run again.
        for first in queue[:1]:
            return isinstance(first, TaskDriver) and not first._loop.is_running()
        return False

    async def _drive(self, steps: Steps[T]) -> T:
        try:
            while True:
                try:
                    wait = next(steps)
                except StopIteration as end:
                    result: T = end.value
                    return result
                await self._wait(wait)
        finally:
            steps.close()

    async def _wait(self, wait: Wait) -> None:
        # A plain future, because `wait_for` can swallow a cancellation before Python 3.12.
        loop, timeout = self._loop, wait.deadline - monotonic()
        self._waiter = loop.create_future()
        register = loop.add_writer if wait.for_writing else loop.add_reader
        unregister = loop.remove_writer if wait.for_writing else loop.remove_reader
        descriptor = None if wait.socket is None else wait.socket.fileno()
        timer = None
        try:
            if descriptor is not None:
                try:
                    register(descriptor, self._resume)
                except NotImplementedError:
                    descriptor, timeout = None, _POLL_INTERVAL
            timer = loop.call_later(timeout, self._resume)
            await self._waiter
        finally:
            # A forked child shares the loop's selector, and would unregister the parent's socket.
            if descriptor is not None and self._process == os.getpid():
                unregister(descriptor)
            if timer is not None:
                timer.cancel()

    def _resume(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            # The SIGINT handler of `asyncio.run` may cancel the waiter even after that check.
            with contextlib.suppress(asyncio.InvalidStateError):
                self._waiter.set_result(None)
