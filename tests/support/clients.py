"""Real servers, and the clients for asyncio behind the interface of the blocking ones."""

import asyncio
import inspect
import socket
import unittest
from unittest import mock

from tests.support import SLOW_SUSPICION, TIMEOUT, Servers, until

import chatroom
import chatroom.aio

KV = 'protocol = "kv"'


def first_attempt(seconds):
    """Returns a patch with which a client waits this long for a slow server, or a quarter of its timeout."""
    return mock.patch("chatroom._link._ATTEMPT_TIMEOUT", seconds)


def silent(test, accepts=True):
    """Returns a listener that sends nothing. Unless it `accepts`, its full queue drops handshakes."""
    listener = socket.create_server(("127.0.0.1", 0), backlog=128 if accepts else 0)
    listener.settimeout(TIMEOUT)
    test.addCleanup(listener.close)
    if not accepts:
        test.addCleanup(socket.create_connection(listener.getsockname()).close)
    return listener


def named(test, *addresses):
    """Returns a server whose name resolves to these listeners and `HOST:PORT`s."""
    pairs = [at.split(":") if isinstance(at, str) else at.getsockname() for at in addresses]
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, int(port))) for host, port in pairs]
    real = socket.getaddrinfo

    def look_up(host, *args, **kwargs):
        return list(found) if host == "grid.test" else real(host, *args, **kwargs)

    patch = mock.patch("socket.getaddrinfo", look_up)
    patch.start()
    test.addCleanup(patch.stop)
    return "grid.test:1"


class Service(Servers):
    """Servers, which end with the test."""

    def __init__(self, test, head="", tail="", tls=False, count=3):
        super().__init__(count)
        test.addCleanup(self.close)
        self.write(head, tail, tls)
        self.start_all("--log", "error", *(["--state", "."] if head or tail else []))
        if not tls:
            until(self.is_ready, "all servers are ready")

    def command(self, number, *options):
        return super().command(number, *options, *SLOW_SUSPICION)

    def is_ready(self):
        up = f"up=[{','.join(map(str, range(self.count)))}]"
        statuses = (self.ask(n, "status") for n in range(self.count))
        return all(up in status and "unready" not in status for status in statuses)

    def credentials(self):
        self.cert("client", "test", "write")
        files = ["test-client-write.pem", "test-client-write.key", "test-ca.pem"]
        return chatroom.Tls(*(self.folder / name for name in files))

    def at(self, address):
        """Returns the id of a server."""
        return self.addresses.index(address)


class Awaited:
    """Runs each coroutine of an object to its end."""

    def __init__(self, loop, inner):
        self.loop, self.inner = loop, inner

    def __getattr__(self, name):
        found = getattr(self.inner, name)
        if not callable(found):
            return found

        def call(*args, **kwargs):
            result = found(*args, **kwargs)
            if inspect.iscoroutine(result):
                result = self.loop.run_until_complete(result)
            return Awaited(self.loop, result) if hasattr(result, "__anext__") else result

        return call

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self.loop.run_until_complete(self.inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


class Blocking(unittest.TestCase):
    def run(self, result=None):
        # Otherwise a stall of a second makes a client leave its server, and doubt whether its call took effect.
        with first_attempt(TIMEOUT):
            return super().run(result)

    def client(self, kind, *args, timeout=TIMEOUT, **kwargs):
        return self.closing(getattr(chatroom, kind)(*args, timeout=timeout, **kwargs))

    def closing(self, client):
        self.addCleanup(client.close)
        return client


class Asyncio(Blocking):
    def setUp(self):
        self.loop = asyncio.new_event_loop()
        self.addCleanup(self.loop.close)

    def client(self, kind, *args, timeout=TIMEOUT, **kwargs):
        inner = getattr(chatroom.aio, kind)(*args, timeout=timeout, **kwargs)
        return self.closing(Awaited(self.loop, inner))
