"""A worker's end of the socket to its supervisor, which reads and writes lines in batches."""

from __future__ import annotations

import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from socket import MSG_DONTWAIT
from socket import socket as Socket
from typing import NoReturn

from .._errors import UnavailableError
from . import protocol

# The most bytes that are read at once.
_CHUNK = 256 << 10


class Supervisor:
    """Any thread may write or `ask`, but only one at a time may receive. A thread that finds the socket closed exits.

    Whoever receives also reads the socket, until the first `ask`. From then on a thread of its own does, so that
    an answer never waits behind tasks, or for the thread that waits for it.
    """

    def __init__(self, socket: Socket, on_close: Callable[[], None]) -> None:
        self.is_closed = False
        self._socket = socket
        self._on_close = on_close
        self._received: deque[str] = deque()
        # `recv` would map and unmap this much memory each time.
        self._buffer = memoryview(bytearray(_CHUNK))
        self._partial = b""
        self._poll = select.poll()
        self._poll.register(socket, select.POLLIN)
        self._unsent: deque[str] = deque()
        self._writing = threading.Lock()
        self._reading = threading.Lock()
        self._starting_reader = threading.Lock()
        self._has_reader = False
        self._batches: SimpleQueue[list[str]] = SimpleQueue()
        # By the number of the task that has asked.
        self._answers: dict[str, SimpleQueue[list[str]]] = {}

    def receive(self) -> str:
        """Returns the next line. Sends what is queued before it waits for one."""
        while not self._received:
            self.flush()
            self._read(may_wait=True)
        return self._received.popleft()

    def take_early(self, line: str) -> bool:
        """Removes this line from those that have arrived, and returns whether it was among them. Never waits."""
        try:
            while line not in self._received:
                self._read(may_wait=False)
        except (BlockingIOError, Empty):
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
            self._write_and_release()

    def send(self, line: str) -> None:
        """Waits until the socket has taken a line, so that a supervisor can slow down whoever writes too many."""
        self._unsent.append(line)
        self._writing.acquire()
        self._write_and_release()
        self.flush()

    def ask(self, number: str, line: str, timeout: float | None) -> list[str]:
        """Sends a task's `read`, and returns the fields of its `data`, or an error like the server's."""
        answer = self._answers[number] = SimpleQueue()
        try:
            self._start_reader()
            self.send(line)
            return answer.get(timeout=timeout)
        except Empty:
            return [UnavailableError.code, f"no answer within {timeout} s"]
        except RuntimeError as error:
            return [UnavailableError.code, str(error)]
        finally:
            del self._answers[number]

    def _write_and_release(self) -> None:
        try:
            lines = [self._unsent.popleft() for _ in range(len(self._unsent))]
            self._socket.sendall("\n".join([*lines, ""]).encode(errors="backslashreplace"))
        except ConnectionError:
            self._close()
        finally:
            self._writing.release()

    def _start_reader(self) -> None:
        with self._starting_reader:
            if not self._has_reader:
                threading.Thread(target=self._read_forever, daemon=True).start()
                self._has_reader = True

    def _read_forever(self) -> None:
        with self._reading:
            while True:
                if lines := self._read_socket(0):
                    self._batches.put(lines)

    def _read(self, *, may_wait: bool) -> None:
        if self._has_reader or not self._reading.acquire(blocking=False):
            self._received.extend(self._batches.get(may_wait))
            return
        try:
            self._received.extend(self._read_socket(0 if may_wait else MSG_DONTWAIT))
        finally:
            self._reading.release()

    def _read_socket(self, flags: int) -> list[str]:
        """Passes on each `data`, and returns the other lines."""
        try:
            if not flags:
                # A thread that waits in `recv` also wakes whenever the supervisor has read an answer.
                self._poll.poll()
            size = self._socket.recv_into(self._buffer, 0, flags)
        except ConnectionError:
            size = 0
        if not size:
            self._close()
        complete, _, self._partial = (self._partial + self._buffer[:size]).rpartition(b"\n")
        lines = complete.decode(errors="replace").split("\n") if complete else []
        return [line for line in lines if not self._deliver(line)] if self._has_reader else lines

    def _deliver(self, line: str) -> bool:
        if not line.startswith(f"{protocol.DATA}\t"):
            return False
        _, number, *fields = line.split("\t")
        if (answer := self._answers.get(number)) is not None:
            answer.put(fields)
        return True

    def _close(self) -> NoReturn:
        self.is_closed = True
        self._on_close()
        sys.exit()
