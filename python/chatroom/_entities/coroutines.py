"""Runs a worker's `async def` handlers on one event loop, whose thread starts on first use."""

from __future__ import annotations

import functools
import threading
from collections import deque
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from .process import exit_if_forked
from .supervisor import Supervisor
from .threads import Threads, thread_limit

if TYPE_CHECKING:
    import asyncio


class Coroutines:
    """Sends each coroutine's answer to the supervisor. Any thread may call its methods."""

    def __init__(self, threads: Threads, supervisor: Supervisor, wake_monitor: threading.Event) -> None:
        self._threads = threads
        self._supervisor = supervisor
        self._wake_monitor = wake_monitor
        self._loop: asyncio.AbstractEventLoop | None = None
        self._starting_loop = threading.Lock()
        # Waking the event loop is a system call, so one wake-up starts all of these.
        self._unstarted: deque[Coroutine[Any, Any, str]] = deque()
        self._is_spawn_scheduled = False
        self._held: deque[str] = deque()
        self._thread: int | None = None
        # The event loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, handler: Coroutine[Any, Any, str]) -> None:
        self._unstarted.append(handler)
        if not self._is_spawn_scheduled:
            self._is_spawn_scheduled = True
            self._event_loop().call_soon_threadsafe(self._spawn)

    def queue_when_responsive(self, line: str) -> None:
        """Queues a line for the supervisor once the event loop gets to it, or at once if there is no loop."""
        if self._loop is None:
            self._supervisor.queue(line)
        else:
            self._held.append(line)
            self._loop.call_soon_threadsafe(self.release_held)

    def release_held(self) -> None:
        """Queues the lines that wait for the event loop. Only its thread calls this."""
        while self._held:
            self._answer(self._held.popleft())

    def is_current_thread(self) -> bool:
        """Returns whether the caller runs on the event loop."""
        return threading.get_ident() == self._thread

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        with self._starting_loop:
            if self._loop is None:
                # These imports would double the start-up time of an application that does not need them.
                import asyncio

                from .executor import Executor, run_until

                self._loop = asyncio.new_event_loop()
                # With the default of a few threads, slow calls of `asyncio.to_thread` would delay other keys.
                self._loop.set_default_executor(Executor(thread_limit()))
                self._threads.run(functools.partial(run_until, self._loop, lambda: self._supervisor.is_closed))
            return self._loop

    def _spawn(self) -> None:
        # This comes first, so that a coroutine which is added meanwhile schedules another call.
        self._is_spawn_scheduled = False
        self._thread = threading.get_ident()
        loop = self._event_loop()
        for _ in range(len(self._unstarted)):
            task = loop.create_task(self._await(self._unstarted.popleft()))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _await(self, handler: Coroutine[Any, Any, str]) -> None:
        answer = await handler
        exit_if_forked()
        self._answer(answer)

    def _answer(self, line: str) -> None:
        self._supervisor.queue(line)
        self._event_loop().call_soon(self._supervisor.flush)
        # The monitor sends the answer if another coroutine blocks the loop first.
        if not self._wake_monitor.is_set():
            self._wake_monitor.set()
