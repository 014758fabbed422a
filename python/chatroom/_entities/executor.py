"""How a worker runs its event loop, and the threads behind `loop.run_in_executor` and `asyncio.to_thread`."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from .process import exit_if_forked

T = TypeVar("T")


def run_until(loop: asyncio.AbstractEventLoop, is_done: Callable[[], bool]) -> None:
    """Runs a loop again whenever it stops too early, as asyncio makes it do if any task calls `sys.exit`."""
    while not is_done():
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            exit_if_forked(error)
            if not is_done():
                # Whoever awaits the task gets the exception too, but there may be nobody.
                loop.call_exception_handler({"message": "a task or callback tried to exit", "exception": error})


class Executor(ThreadPoolExecutor):
    """Its threads serve all keys, so each background task starts from empty context variables, as each call does."""

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        return super().submit(lambda: contextvars.Context().run(fn, *args, **kwargs))
