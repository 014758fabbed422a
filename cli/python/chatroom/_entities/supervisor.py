"""A worker's end of the socket to its supervisor, which reads and writes lines in batches."""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable
from socket import MSG_DONTWAIT
from socket import socket as Socket
from typing import NoReturn

# The most bytes that are read at once.
_CHUNK = 256 << 10


class Supervisor:
    """Any thread may write, but only one at a time may read. A thread that finds the socket closed exits."""

    def __init__(self, socket: Socket, on_close: Callable[[], None]) -> None:
        self.is_closed = False
        self._socket = socket
        self._on_close = on_close
        self._received: deque[str] = deque()
        self._partial = b""
        self._unsent: deque[str] = deque()
        self._writing = threading.Lock()

    def receive(self) -> str:
        """Returns the next line. Sends what is queued before it waits for one."""
        while not self._received:
            self.flush()
            self._read()
        return self._received.popleft()

    def take_early(self, line: str) -> bool:
        """Removes this line from those that have arrived, and returns whether it was among them. Never waits."""
        try:
            while line not in self._received:
                self._read(MSG_DONTWAIT)
        except BlockingIOError:
            return False
        self._received.remove(line)
        return True

    def queue(self, line: str) -> None:
        self._unsent.append(line)

    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def flush(self) -> None:
        # The thread that holds the lock looks again afterwards, so no other needs to wait for it.
        while self._unsent and self._writing.acquire(blocking=False):
            try:
                lines = [self._unsent.popleft() for _ in range(len(self._unsent))]
                self._socket.sendall("\n".join([*lines, ""]).encode(errors="backslashreplace"))
            except ConnectionError:
                self._close()
            finally:
                self._writing.release()

    def _read(self, flags: int = 0) -> None:
        try:
            arrived = self._socket.recv(_CHUNK, flags)
        except ConnectionError:
            arrived = b""
        if not arrived:
            self._close()
        complete, _, self._partial = (self._partial + arrived).rpartition(b"\n")
        if complete:
            self._received.extend(complete.decode(errors="replace").split("\n"))

    def _close(self) -> NoReturn:
        self.is_closed = True
        self._on_close()
        sys.exit()
