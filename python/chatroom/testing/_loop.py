"""Runs an `async def` handler in simulated time."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import selectors
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from .._entities.executor import run_until
from ._deadline import DEADLINE, IS_REMOTE, Killed
from ._isolation import CLOCK, is_alone
from ._threads import EXECUTOR

T = TypeVar("T")

# How often a task is cancelled that goes on waiting.
_MAX_CANCELLATIONS = 10


class _Selector(selectors.SelectSelector):
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Advances the clock to the loop's next timer instead of waiting for it."""
        is_endless = timeout is None and is_alone(self)
        ready = super().select(None if timeout is None and not is_endless else CLOCK.real_wait(timeout or 0))
        DEADLINE.leave_loop()
        if is_endless and not ready:
            DEADLINE.wait_for_ever()
        if timeout and not ready:
            CLOCK.skip(timeout)
        DEADLINE.enter_loop()
        return ready


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__(_Selector())

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: object) -> asyncio.Future[Any]:
        """Runs the function at once and waits for it, since it would otherwise race with the simulated clock.

        Its sleeps hold up only its result, as they would in a thread.
        """
        future = self.create_future()
        settle: Callable[[Any], None] = future.set_result
        began = CLOCK.elapsed
        # As on servers, it has no context variables. But what a mock hands off must still count as that mock.
        variables = contextvars.copy_context() if IS_REMOTE.get() else contextvars.Context()
        # In a test with mocks the function stays on this thread, where it must be able to run a loop of its own.
        running = asyncio._get_running_loop()
        asyncio._set_running_loop(None)
        try:
            with DEADLINE.aside() as slept:
                try:
                    outcome = EXECUTOR.run(lambda: variables.run(func, *args))
                except Exception as error:  # noqa: BLE001 (whoever awaits the future gets it)
                    outcome = error
                    settle = future.set_exception
                duration = slept()
        except Killed:
            CLOCK.elapsed = began
            return future
        finally:
            asyncio._set_running_loop(running)
        if duration:
            CLOCK.elapsed = began
            self.call_later(duration, lambda: None if future.cancelled() else settle(outcome))
        else:
            settle(outcome)
        return future


# One loop runs all handlers, since an application's objects may remember it.
_LOOP = _Loop()


def _run(coroutine: Coroutine[Any, Any, T]) -> T:
    task = _LOOP.create_task(coroutine)
    task.add_done_callback(lambda _: _LOOP.stop())
    run_until(_LOOP, task.done)
    return task.result()


def complete(handler: Coroutine[Any, Any, str]) -> str:
    """Runs a coroutine to its end. Cancels the tasks that it leaves, which would otherwise affect a later run."""
    try:
        return _run(handler)
    finally:
        for _ in range(_MAX_CANCELLATIONS):
            if not (left := asyncio.all_tasks(_LOOP)):
                break
            for task in left:
                task.cancel()
            with contextlib.suppress(Killed), DEADLINE.aside():
                _run(asyncio.wait(left))
