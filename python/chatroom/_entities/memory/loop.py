"""The event loop of a `Harness`, which skips long sleeps, but really waits for sockets and threads."""

from __future__ import annotations

import asyncio
import atexit
import math
import selectors
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..clocks import REAL, is_sleep
from ..loops import unbind_from_loop
from .clock import Stopwatch, current


class _Selector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        # The future of each `asyncio.sleep` with its seconds, and those of the functions in other threads.
        self.sleeps: dict[asyncio.Future[Any], float] = {}
        self.futures: set[asyncio.Future[Any]] = set()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if run := current():
            run.turn_loop()
        if run is None or run.overdue or timeout == 0:
            return super().select(timeout)
        if timeout is not None and self._may_skip(run):
            if not (ready := super().select(0)):
                run.skip(timeout)
            return ready
        # The run may reach its limit on waiting meanwhile.
        timeout = min(run.long_sleep, run.left, math.inf if timeout is None else timeout)
        begin = REAL["monotonic"]()
        ready = super().select(timeout)
        run.count(min(timeout, REAL["monotonic"]() - begin))
        return ready

    def _may_skip(self, run: Stopwatch) -> bool:
        """Any timer but that of a sleep may be the timeout of something real, which must have its chance."""
        if not self.sleeps:
            return False
        if run.is_background_task:
            sleep = max(self.sleeps.values())
            # The loop has one socket of its own.
            is_idle = not self.futures and len(self.get_map()) == 1
        else:
            # A long sleep, such as a watchdog's, must not hurry what the handler awaits beside it.
            sleep = min(self.sleeps.values())
            is_idle = len(self.sleeps) == len(asyncio.all_tasks())
        return run.may_skip(sleep) and (is_idle or run.has_waited_enough)


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._waits = _Selector()
        super().__init__(self._waits)

    def time(self) -> float:
        run = current()
        return float(REAL["monotonic"]()) + (run.clock.skipped if run else 0)

    def call_later(self, delay: float, callback: Callable[..., object], *args: object, context: Any = None) -> Any:
        if is_sleep(callback):
            sleep: Any = args[0]
            self._waits.sleeps[sleep] = delay
            sleep.add_done_callback(self._waits.sleeps.pop)
        return super().call_later(delay, callback, *args, context=context)

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: object) -> asyncio.Future[Any]:
        future = super().run_in_executor(executor, func, *args)
        self._waits.futures.add(future)
        future.add_done_callback(self._waits.futures.discard)
        return future


# Loops are used again, since an application's objects may remember theirs.
_IDLE: list[_Loop] = []


def complete(answer: Coroutine[Any, Any, str], run: Stopwatch) -> str:
    """Runs a coroutine in another thread, since the test's thread may be running an event loop."""

    def in_thread() -> str:
        with run.timing(), ThreadPoolExecutor(initializer=run.adopt_helper) as helpers:
            loop.set_default_executor(helpers)
            try:
                return loop.run_until_complete(answer)
            finally:
                if left := asyncio.all_tasks(loop):
                    for task in left:
                        task.cancel()
                    loop.run_until_complete(asyncio.wait(left))

    unbind_from_loop()
    try:
        loop = _IDLE.pop()
    except IndexError:
        loop = _Loop()
        atexit.register(loop.close)
    try:
        with ThreadPoolExecutor(1) as executor:
            return executor.submit(in_thread).result()
    finally:
        if not loop.is_running():
            _IDLE.append(loop)
