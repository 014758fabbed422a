"""Distinguishes a blocked thread from one that is computing, or waiting for a CPU or the GIL."""

from __future__ import annotations

import contextlib
import sys
import threading
import time


class Activity:
    """Lets another thread observe the thread that creates this object."""

    def __init__(self) -> None:
        self._folder = f"/proc/self/task/{threading.get_native_id()}"
        self._clock: int | None = None
        if sys.platform == "linux":
            self._clock = time.pthread_getcpuclockid(threading.get_ident())

    def stays_blocked(self, seconds: float) -> bool:
        """Sleeps for longer than the interpreter's switch interval, and returns whether the thread did too."""
        before = self._cpu_time()
        time.sleep(seconds)
        if self._clock is None:
            return self._cpu_time() - before < seconds / 10
        # A thread that wants the interpreter lock wakes in each switch interval, so it has run or is runnable.
        # It may run while its state is read, hence the second look at its clock.
        return self._cpu_time() == before and self._is_asleep() and self._cpu_time() == before

    def preempted(self) -> float:
        """Returns for how many seconds the thread has waited for a processor, or 0 if the system does not tell."""
        try:
            with open(f"{self._folder}/schedstat", "rb", buffering=0) as stat:
                return int(stat.read(256).split()[1]) / 1e9
        except (OSError, IndexError):
            return 0

    def _cpu_time(self) -> float:
        """Returns the thread's CPU time, or the process's if the thread has no clock or has ended."""
        if self._clock is not None:
            with contextlib.suppress(OSError):
                return time.clock_gettime(self._clock)
        return time.process_time()

    def _is_asleep(self) -> bool:
        try:
            with open(f"{self._folder}/stat", "rb", buffering=0) as stat:
                return stat.read(256).rpartition(b") ")[2].startswith(b"S")
        except OSError:
            return True
