"""Real servers, and the clients for asyncio behind the interface of the blocking ones."""

import asyncio
import inspect
import itertools
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import chatroom
import chatroom.aio

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = max(ROOT.glob("target/*/chatroom"), key=lambda path: path.stat().st_mtime)
# The time limit of whatever must succeed, in seconds.
TIMEOUT = 30
HOSTS = (f"127.{64 | os.getpid() >> 8 & 63}.{os.getpid() & 255}.{n}" for n in itertools.count(1))


def eventually(holds):
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def status(address):
    host, port = address.split(":")
    try:
        with socket.create_connection((host, port), TIMEOUT) as server:
            server.sendall(b"status\n")
            with server.makefile() as replies:
                return replies.readline()
    except ConnectionError:
        return "unready"


class Grid:
    """Three servers, which end with the test."""

    def __init__(self, test, head="", tail="", tls=False):
        self.folder = Path(tempfile.mkdtemp())
        test.addCleanup(shutil.rmtree, self.folder)
        host = next(HOSTS)
        self.addresses = [f"{host}:1000{n}" for n in range(3)]
        file = f'name = "test"\n{head}\n'
        if tls:
            self.cert("ca", "test")
            file += f'tls-ca = "{self.folder}/test-ca.pem"\n'
        for n, masters in enumerate(self.addresses):
            file += f'[[server]]\nid = {n}\nlisten = "{host}:300{n}"\nmasters = "{masters}"\n'
            if tls:
                self.cert("node", "test", str(n))
                own = self.folder / f"test-node-{n}"
                file += f'tls-cert = "{own}.pem"\ntls-key = "{own}.key"\n'
        (self.folder / "grid.toml").write_text(file + tail)
        options = ["--grid", self.folder / "grid.toml", "--log", "error"]
        options += ["--state", self.folder] if head or tail else []
        self.servers = {}
        for n, address in enumerate(self.addresses):
            self.servers[address] = subprocess.Popen([PROGRAM, "serve", str(n), *options], env={})
            test.addCleanup(self.kill, address)
        if not tls:
            eventually(self.is_ready)

    def is_ready(self):
        return all("up=[0,1,2]" in it and "unready" not in it for it in map(status, self.addresses))

    def cert(self, *words):
        command = [PROGRAM, "cert", *words, "--dir", self.folder]
        subprocess.run(command, check=True, capture_output=True, env={})

    def stop(self, address):
        self.servers[address].send_signal(signal.SIGSTOP)
        # Until the signal has reached all its threads, a server may still answer.
        os.waitpid(self.servers[address].pid, os.WUNTRACED)

    def kill(self, address):
        self.servers[address].kill()
        self.servers[address].wait()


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
