"""Real servers, and the clients for asyncio behind the interface of the blocking ones."""

import asyncio
import inspect
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "tools/kit"))

from kit import ROOT, TIMEOUT, Servers, until

import chatroom
import chatroom.aio

# Not `target/*`: the documentation and the last release have that name too.
BUILDS = [ROOT / "target" / profile / "chatroom" for profile in ("debug", "release")]
PROGRAM = max(filter(Path.is_file, BUILDS), key=lambda path: path.stat().st_mtime)


class Service(Servers):
    """Three servers, which end with the test."""

    def __init__(self, test, head="", tail="", tls=False):
        super().__init__(3, PROGRAM)
        test.addCleanup(self.close)
        self.write(head, tail, tls)
        self.start_all("--log", "error", *(["--state", "."] if head or tail else []))
        if not tls:
            until(self.is_ready, "all servers are ready")

    def is_ready(self):
        return all("up=[0,1,2]" in it and "unready" not in it for it in (self.ask(n, "status") for n in range(3)))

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
    def client(self, kind, *args, timeout=TIMEOUT, **kwargs):
        return self.closing(getattr(chatroom, kind)(*args, timeout=timeout, **kwargs))

    def closing(self, client):
        self.addCleanup(client.close)
        return client


class Asyncio(Blocking):
    def setUp(self):
        self.loop = asyncio.new_event_loop()
        self.addCleanup(self.loop.close)
        # Transports close their sockets in the next round of the loop.
        self.addCleanup(lambda: self.loop.run_until_complete(asyncio.sleep(0)))

    def client(self, kind, *args, timeout=TIMEOUT, **kwargs):
        inner = getattr(chatroom.aio, kind)(*args, timeout=timeout, **kwargs)
        return self.closing(Awaited(self.loop, inner))
