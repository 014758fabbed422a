"""Runs an `async def` handler in simulated time."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from .._entities.executor import run_until
from ._isolation import CLOCK

T = TypeVar("T")


class _Selector(selectors.SelectSelector):
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Advances the clock to the loop's next timer instead of waiting for it."""
        ready = super().select(None if timeout is None else 0)
        if timeout and not ready:
            CLOCK.sleep(timeout)
        return ready


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__(_Selector())

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: object) -> asyncio.Future[Any]:
        """Runs the function at once, since a thread would race with the simulated clock."""
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001 (whoever awaits the future gets it)
            future.set_exception(error)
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
    answer = _run(handler)
    if left := asyncio.all_tasks(_LOOP):
        for task in left:
            task.cancel()
        _run(asyncio.wait(left))
    return answer
