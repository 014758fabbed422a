"""The driver that performs steps with blocking sockets."""

from __future__ import annotations

import contextlib
import queue
import socket
import ssl
import threading
import time
from typing import Any

from ._steps import Dial, Exchange, Steps, T

# How much is read at once, in bytes.
_PIECE = 64 << 10


def _left(deadline: float) -> float:
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError
    return left


def _resolve(step: Dial) -> list[Any]:
    """Looks up a name on another thread, because the system's resolver has no time limit."""

    def look_up(flags: int) -> list[Any]:
        return socket.getaddrinfo(step.host, step.port, type=socket.SOCK_STREAM, flags=flags)

    def answer() -> None:
        try:
            answers.put(look_up(0))
        except OSError as error:
            answers.put(error)

    with contextlib.suppress(socket.gaierror):
        return look_up(socket.AI_NUMERICHOST)
    answers: queue.SimpleQueue[list[Any] | OSError] = queue.SimpleQueue()
    threading.Thread(target=answer, daemon=True).start()
    try:
        found = answers.get(timeout=_left(step.deadline))
    except queue.Empty:
        raise TimeoutError from None
    if isinstance(found, OSError):
        raise found
    return found


class _Channel:
    def __init__(self, step: Dial, family: int, address: Any, timeout: float) -> None:
        self._socket = socket.socket(family)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.settimeout(timeout)
            self._socket.connect(address)
            if step.tls is not None:
                self._socket.settimeout(_left(step.deadline))
                self._socket = step.tls.context.wrap_socket(self._socket)
        except BaseException:
            self.close()
            raise

    def exchange(self, request: bytes, deadline: float) -> bytes:
        while request:
            self._socket.settimeout(_left(deadline))
            request = request[self._socket.send(request) :]
        self._socket.settimeout(_left(deadline))
        return self._socket.recv(_PIECE)

    def is_quiet(self) -> bool:
        self._socket.settimeout(0)
        try:
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, (BlockingIOError, ssl.SSLWantReadError))
        return False

    def certificate(self) -> dict[str, Any] | None:
        return self._socket.getpeercert() if isinstance(self._socket, ssl.SSLSocket) else None

    def close(self) -> None:
        self._socket.close()


def _dial(step: Dial) -> _Channel:
    """Connects to one of a name's addresses, which share the time."""
    found = _resolve(step)
    while True:
        share = _left(step.deadline) / len(found)
        family, *_, address = found.pop(0)
        try:
            return _Channel(step, family, address, share)
        except OSError:
            if not found:
                raise


def run(steps: Steps[T]) -> T:
    """Performs all steps of a call, and returns its result."""
    result: object
    try:
        step = next(steps)
        while True:
            try:
                if isinstance(step, Exchange):
                    result = step.channel.exchange(step.request, step.deadline)
                elif isinstance(step, Dial):
                    result = _dial(step)
                else:
                    result = None
                    time.sleep(step.seconds)
            except OSError as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        outcome: T = end.value
        return outcome
    finally:
        steps.close()
