"""The threads behind `loop.run_in_executor` and `asyncio.to_thread` in a worker."""

from __future__ import annotations

import contextvars
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

T = TypeVar("T")


class Executor(ThreadPoolExecutor):
    """Its threads serve all keys, so each job starts from empty context variables, as each call does."""

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        return super().submit(lambda: contextvars.Context().run(fn, *args, **kwargs))
