"""A blocking driver that other threads can wake while it waits for a socket.

A call to an entity may wait for minutes, and meanwhile its thread must send other threads' requests immediately.
"""

from __future__ import annotations

import contextlib
import os
import selectors
import socket
from time import monotonic
from typing import Any

from .._steps import Wait
from .._threads import ThreadDriver

# Only Windows lacks `poll`. Elsewhere, `select` refuses descriptors beyond 1023.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Waker:
    """A client's pair of sockets: a byte written to one ends a wait for the other."""

    def __init__(self) -> None:
        # By process, so that a forked child does not consume its parent's bytes.
        self._pairs: dict[int, tuple[socket.socket, socket.socket]] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        return Waker, ()

    def __del__(self) -> None:
        # Any earlier, another thread could be about to write to the descriptor.
        for reader, writer in self._pairs.values():
            reader.close()
            writer.close()

    def pair(self) -> tuple[socket.socket, socket.socket]:
        """Returns the reader and the writer. Only the call that has the turn uses this."""
        process = os.getpid()
        if process not in self._pairs:
            pair = socket.socketpair()
            for end in pair:
                end.setblocking(False)
            self._pairs[process] = pair
        return self._pairs[process]


class WakeableDriver(ThreadDriver):
    """A `Driver` for one blocking call."""

    def __init__(self, waker: Waker) -> None:
        super().__init__()
        self._waker = waker
        # It is set while the call waits for input.
        self._writer: socket.socket | None = None

    def wake(self) -> None:
        was_woken = not self._wakeups.empty()
        super().wake()
        if not was_woken and (writer := self._writer) is not None:
            with contextlib.suppress(BlockingIOError):
                writer.send(b"!")

    def _wait(self, wait: Wait) -> None:
        if wait.socket is None or wait.for_writing:
            super()._wait(wait)
            return
        reader, self._writer = self._waker.pair()
        if self._wakeups.empty():
            with _Selector() as selector:
                selector.register(wait.socket, selectors.EVENT_READ)
                woken = selector.register(reader, selectors.EVENT_READ)
                if woken in dict(selector.select(wait.deadline - monotonic())):
                    with contextlib.suppress(BlockingIOError):
                        reader.recv(4096)
        self._writer = None
        while not self._wakeups.empty():
            self._wakeups.get()
