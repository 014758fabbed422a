"""The event loop of sessions, which leaves all waiting to the simulator."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any, NoReturn

from .._entities import wire
from .._entities.loops import unbind_from_loop
from .._entities.protocol import MAX_DELAY

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Ts = TypeVarTuple("Ts")

# How often a task is cancelled that goes on waiting.
_MAX_CANCELLATIONS = 10


class _Selector(selectors.SelectSelector):
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Stops the loop instead of waiting."""
        if timeout is None:
            asyncio.get_running_loop().stop()
        return []


class StepLoop(asyncio.SelectorEventLoop):
    """`run_forever` returns once every task waits. Each timer is a step, which `take` has the simulator take."""

    def __init__(
        self,
        take: Callable[[dict[str, Any]], asyncio.Future[Any]],
        adopt: Callable[[asyncio.Task[Any]], None],
        note_callback: Callable[[Context, BaseException], None],
    ) -> None:
        super().__init__(_Selector())
        self._take, self._adopt, self._note_callback = take, adopt, note_callback
        unbind_from_loop()

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self._adopt(task)
        return task

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        # The exceptions of tasks are checked when their session ends.
        if "handle" in context:
            self._note_callback(context["handle"]._context, context["exception"])
            super().default_exception_handler(context)

    def call_at(
        self, when: float, callback: Callable[[Unpack[Ts]], object], *args: Unpack[Ts], context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_later(when - self.time(), callback, *args, context=context)

    def call_later(
        self, delay: float, callback: Callable[[Unpack[Ts]], object], *args: Unpack[Ts], context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(self.time() + delay, callback, args, self, context)
        step = self._take({"wait": wire.milliseconds(min(max(delay, 0), MAX_DELAY // 1000), "delay")})
        step.add_done_callback(lambda _: timer.cancelled() or callback(*args), context=context)
        return timer

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: object) -> NoReturn:
        raise TypeError("a session can't wait for a thread: expected it to call the function itself")

    def abandon(self) -> None:
        """Cancels all tasks, and lets them unwind."""
        for _ in range(_MAX_CANCELLATIONS):
            if not (left := asyncio.all_tasks(self)):
                break
            for task in left:
                task.cancel()
            self.run_forever()
