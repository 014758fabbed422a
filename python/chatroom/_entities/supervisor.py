"""A worker's end of the socket to its supervisor, which reads and writes lines in batches."""

from __future__ import annotations

import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from socket import socket as Socket
from typing import NoReturn

from .._errors import UnavailableError
from . import protocol

# The most bytes that are read at once.
_CHUNK = 256 << 10
_DATA = f"{protocol.DATA}\t"


class Supervisor:
    """Any thread may write or `ask`, but only one at a time may receive. A thread that finds the socket closed exits.

    Whoever receives also reads the socket, until the first `ask`. From then on a thread of its own does, so that
    an answer never waits behind tasks, or for the thread that waits for it. The `data` for a `read` that was only
    queued goes to the receiver.
    """

    def __init__(self, socket: Socket, on_close: Callable[[], None]) -> None:
        self.is_closed = False
        self._socket = socket
        self._on_close = on_close
        self._received: deque[str] = deque()
        self._data: deque[str] = deque()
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

    def receive(self) -> str | None:
        """Returns the next line, or None if there is data to take first."""
        if not self._received:
            self.wait()
        return None if self._data else self._received.popleft()

    def wait(self) -> None:
        """Returns once there is a line or data. Sends what is queued before it waits."""
        while not (self._received or self._data):
            self.flush()
            self._read(None)

    def wait_for_data(self, seconds: float) -> None:
        """As `wait`, for a limited time in which other lines don't count."""
        if not self._data:
            self.flush()
            end = time.monotonic() + seconds
            while not self._data and self._read(max(0, end - time.monotonic())):
                pass

    def take_data(self) -> list[str] | None:
        """Returns the fields of the next `data` from the task's number on, if one has been received."""
        return self._data.popleft().split("\t")[1:] if self._data else None

    def take_early(self, line: str) -> bool:
        """Removes this line from those that have arrived, and returns whether it was among them. Never waits."""
        while line not in self._received:
            if not self._read(0):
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
                if lines := self._read_socket(None):
                    self._batches.put(lines)

    def _read(self, timeout: float | None) -> bool:
        """Returns whether anything has arrived in time."""
        lines: list[str] | None
        if self._has_reader or not self._reading.acquire(False):
            try:
                lines = self._batches.get(timeout=timeout)
            except Empty:
                return False
        else:
            try:
                lines = self._read_socket(timeout)
            finally:
                self._reading.release()
        for line in lines or ():
            (self._data if line.startswith(_DATA) else self._received).append(line)
        return lines is not None

    def _read_socket(self, timeout: float | None) -> list[str] | None:
        """Passes on the answers to `ask`, and returns the other lines, or None after the timeout."""
        # A thread that waits in `recv` also wakes whenever the supervisor has read an answer.
        if not self._poll.poll(timeout and timeout * 1000):
            return None
        try:
            size = self._socket.recv_into(self._buffer)
        except ConnectionError:
            size = 0
        if not size:
            self._close()
        complete, _, self._partial = (self._partial + self._buffer[:size]).rpartition(b"\n")
        lines = complete.decode(errors="replace").split("\n") if complete else []
        return [line for line in lines if not self._deliver(line)] if self._answers else lines

    def _deliver(self, line: str) -> bool:
        if not line.startswith(_DATA):
            return False
        _, number, *fields = line.split("\t")
        if (answer := self._answers.get(number)) is not None:
            answer.put(fields)
        return answer is not None

    def _close(self) -> NoReturn:
        self.is_closed = True
        self._on_close()
        sys.exit()
