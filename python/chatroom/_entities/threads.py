"""Starts a worker's threads, within the limits of its memory and of the system."""

from __future__ import annotations

import _thread
import re
import threading
from collections import deque
from collections.abc import Callable

from .process import crash
from .protocol import MAX_WINDOW

# A thread without work ends after this many seconds.
_IDLE = 30.0
# The worker's own threads, and at most one more for each task of a supervisor's window.
_MIN_THREADS = 4
_MAX_THREADS = _MIN_THREADS + MAX_WINDOW
# The size of a stack in bytes, if no limit sets it.
_STACK = 8 << 20


def _limits(names: str) -> list[int]:
    """Returns the soft limits that are set. The module `resource` could be a file of the application."""
    try:
        with open("/proc/self/limits", encoding="ascii") as limits:
            return [int(limit) for limit in re.findall(rf"Max (?:{names}) +(\d+)", limits.read())]
    except OSError:
        return []


def thread_limit() -> int:
    """Returns how many threads a pool may have. Their stacks count against a memory limit even if they are unused.

    A third of that limit is for the handlers' threads, a third for `asyncio.to_thread`, and a third for data."""
    size = threading.stack_size()
    # Asking for the size has reset it.
    threading.stack_size(size)
    stack = size or min(_limits("stack size"), default=_STACK)
    counts = [memory // 3 // stack for memory in _limits("data size|address space")]
    return max(_MIN_THREADS, min([_MAX_THREADS, *counts]))


class Threads:
    """Runs each job on an idle thread or a new one. If there is neither, the job waits."""

    def __init__(self) -> None:
        self._jobs: deque[Callable[[], object]] = deque()
        # Each sleeping thread waits for one of these. The latest wakes first: its memory is warm, and others can end.
        self._sleepers: list[threading.Lock] = []
        self._lock = threading.Lock()
        self._limit = thread_limit()
        self._count = 0
        # The idle threads, less the jobs that no thread has taken yet.
        self._spare = 0

    def has_spare(self) -> bool:
        """Returns whether the next job would not wait. It starts a thread for that, if need be."""
        if self._spare > 0:
            return True
        with self._lock:
            if self._count < self._limit:
                try:
                    # `Thread.start` waits until the thread runs, which is slow while a handler hogs the interpreter.
                    _thread.start_new_thread(self._work, ())
                except (RuntimeError, MemoryError):
                    return False
                self._count += 1
                self._spare += 1
            return self._spare > 0

    def run(self, job: Callable[[], object]) -> None:
        self.has_spare()
        with self._lock:
            self._spare -= 1
            self._jobs.append(job)
            sleeper = self._sleepers.pop() if self._sleepers else None
        if sleeper is not None:
            sleeper.release()

    def _next_job(self, wake: threading.Lock) -> Callable[[], object] | None:
        """Waits for a job, or returns None if the thread should end."""
        while True:
            with self._lock:
                if self._jobs:
                    return self._jobs.popleft()
                self._sleepers.append(wake)
            while not wake.acquire(True, _IDLE):
                with self._lock:
                    if self._spare > 1 and wake in self._sleepers:
                        self._sleepers.remove(wake)
                        self._spare -= 1
                        self._count -= 1
                        return None

    def _work(self) -> None:
        wake = threading.Lock()
        wake.acquire()
        while job := self._next_job(wake):
            try:
                job()
            except SystemExit:
                return
            except BaseException:  # noqa: BLE001
                crash()
            with self._lock:
                self._spare += 1
