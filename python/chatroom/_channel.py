"""Name resolution, TCP and TLS on non-blocking sockets, written as generators for a driver to run."""

from __future__ import annotations

import _thread
import contextlib
import os
import re
import socket
import ssl
from time import monotonic
from typing import Any, NamedTuple, NoReturn

from ._errors import ForbiddenError, UnavailableError
from ._steps import Steps, Wait, is_ready
from ._tls import Tls

# How much is read at once, in bytes.
_CHUNK = 64 << 10
# After 5 s of silence the system probes the connection, and then once a second. So a waiting watch
# notices a dead host without a request to the server. Not all systems have these options.
_KEEPALIVE = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 1}
_IP_ADDRESS = re.compile(r"[0-9.]+|.*:.*")
_CLOSED = "the server closed the connection"


class Endpoint(NamedTuple):
    """One of the addresses of a name, as `socket` takes it."""

    family: int
    address: tuple[Any, ...]


def _fail(error: OSError) -> NoReturn:
    """Raises the client's error for one of the system."""
    has_ended = isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError))
    if isinstance(error, ssl.SSLError) and not has_ended:
        raise ForbiddenError(str(error)) from error
    # The system numbers its errors. This one is a signal handler's, such as `TimeoutError()`.
    if error.errno is None:
        raise error
    raise UnavailableError(str(error)) from error


def check_deadline(deadline: float) -> None:
    """Raises an error if the deadline has passed."""
    if monotonic() >= deadline:
        raise UnavailableError("timed out")


def _wait(deadline: float, on: socket.socket, *, for_writing: bool = False) -> Wait:
    check_deadline(deadline)
    return Wait(deadline, on, for_writing)


def resolve(host: str, port: int, deadline: float) -> Steps[list[Endpoint]]:
    """Looks up a name on another thread, because the system's resolver has no time limit."""
    answers: list[list[Endpoint] | Exception] = []

    def look_up(flags: int) -> list[Endpoint]:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
        return [Endpoint(family, address) for family, *_, address in found]

    def answer(writer: socket.socket) -> None:
        with writer, contextlib.suppress(OSError):
            try:
                answers.append(look_up(0))
            except (OSError, UnicodeError) as error:
                answers.append(error)
            writer.shutdown(socket.SHUT_WR)

    try:
        if _IP_ADDRESS.fullmatch(host):
            return look_up(socket.AI_NUMERICHOST)
        reader, writer = socket.socketpair()
        with reader:
            # `Thread.start` takes locks that an interrupt can leave held, and a program can't exit
            # while a lookup hangs in asyncio's executor.
            _thread.start_new_thread(answer, (writer,))
            while not answers:
                yield _wait(deadline, reader)
    except OSError as error:
        _fail(error)
    if isinstance(answers[0], Exception):
        raise UnavailableError(str(answers[0])) from answers[0]
    return answers[0]


class Channel:
    """A stream of bytes to a server. It belongs to no thread and to no event loop."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint = endpoint
        # Whether it waits for input. A call that is interrupted there has dropped no bytes.
        self.awaits_input = False
        # TLS runs in memory: an interrupt in `wrap_socket` can leave a descriptor with two owners.
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        try:
            self._socket = socket.socket(endpoint.family)
        except OSError as error:
            _fail(error)

    def connect(self, deadline: float) -> Steps[None]:
        """Opens the TCP connection."""
        try:
            self._socket.setblocking(False)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, seconds in _KEEPALIVE.items():
                if hasattr(socket, option):
                    self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), seconds)
            with contextlib.suppress(BlockingIOError):
                self._socket.connect(self.endpoint.address)
            while not is_ready(self._socket, for_writing=True):
                yield _wait(deadline, self._socket, for_writing=True)
            if code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))
        except OSError as error:
            _fail(error)

    def start_tls(self, tls: Tls, deadline: float) -> Steps[None]:
        """Makes the handshake, whose last message is sent with the first request."""
        self._tls = tls.context.wrap_bio(self._incoming, self._outgoing)
        try:
            while not self._shake_hands(self._tls):
                yield from self._exchange_records(deadline)
        except OSError as error:
            _fail(error)
        tls.check(self._tls.getpeercert())

    def send(self, data: bytes, deadline: float) -> Steps[None]:
        """Sends all bytes."""
        self.awaits_input = False
        try:
            if self._tls is None:
                yield from self._send(data, deadline)
                return
            while data:
                data = data[self._tls.write(data) :]
                yield from self._send(self._outgoing.read(), deadline)
        except OSError as error:
            _fail(error)

    def receive(self, until: float) -> Steps[bytes]:
        """Waits once, and returns the bytes that have arrived, if any."""
        self.awaits_input = False
        try:
            if self._tls is None:
                return (yield from self._receive(until))
            self._incoming.write((yield from self._receive(until)))
            return self._decrypt(self._tls)
        except OSError as error:
            _fail(error)

    def is_quiet(self) -> bool:
        """Returns whether it is open and nothing has arrived."""
        return not self._incoming.pending and not is_ready(self._socket)

    def close(self) -> None:
        """Closes this process's descriptor, which leaves that of a parent process connected."""
        self._socket.close()

    def _shake_hands(self, tls: ssl.SSLObject) -> bool:
        try:
            tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError:
            # The alert lets the server log why it was refused.
            with contextlib.suppress(ConnectionError, BlockingIOError):
                self._socket.send(self._outgoing.read())
            raise
        return True

    @staticmethod
    def _decrypt(tls: ssl.SSLObject) -> bytes:
        """Returns the content of all complete records."""
        plain = b""
        try:
            while record := tls.read(_CHUNK):
                plain += record
        except ssl.SSLWantReadError:
            return plain
        if not plain:
            raise UnavailableError(_CLOSED)
        return plain

    def _exchange_records(self, deadline: float) -> Steps[None]:
        yield from self._send(self._outgoing.read(), deadline)
        check_deadline(deadline)
        self._incoming.write((yield from self._receive(deadline)))

    def _send(self, data: bytes, deadline: float) -> Steps[None]:
        while data:
            try:
                data = data[self._socket.send(data) :]
            except BlockingIOError:
                yield _wait(deadline, self._socket, for_writing=True)

    def _receive(self, until: float) -> Steps[bytes]:
        # Waiting first lets other tasks run, however fast the server is.
        wait = Wait(until, self._socket)
        self.awaits_input = True
        yield wait
        self.awaits_input = False
        try:
            arrived = self._socket.recv(_CHUNK)
        except BlockingIOError:
            return b""
        if not arrived:
            raise UnavailableError(_CLOSED)
        return arrived
