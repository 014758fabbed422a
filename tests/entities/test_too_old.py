"""A worker or server that is too old gets one clear refusal, and a worker needs no more than the protocol's page."""

import socket
import subprocess
import sys
import threading
import unittest
from pathlib import Path

from tests.support import MASTERS, Servers
from tests.support.entities import App

CODE = """
import chatroom

@chatroom.entity
class Counter:
    count: int = 0

    def get(self, ctx) -> int:
        return self.count
"""
WORKER = r"""
import os
os.write(0, GREETING)
for line in open(0):
    word, *fields = line.rstrip("\n").split("\t")
    os.write(0, f"done\t{fields[0]}\treturn\tok\t7\n".encode() if word == "task" else b"pong\n")
"""
HELLO = b"hello\t1\tCounter\n"


def answer_as_old_server(listener: socket.socket) -> None:
    """Greets one supervisor, and knows none of its requests."""
    connection, _ = listener.accept()
    with connection, connection.makefile("rb") as frames:
        for _ in range(3):
            length = b"".join(iter(lambda: frames.read(1) or b"-", b"-"))
            word, *fields = frames.read(int(length)).split(b"\t")
            reply = fields[0] + b"\tinvalid\tunknown request" if fields else word.removeprefix(b"@grid ")
            connection.sendall(b"%d-%s" % (len(reply), reply))
        frames.read()


class TooOld(unittest.TestCase):
    def setUp(self) -> None:
        self.app = App(self, CODE, start=False)

    def executable(self, greeting: bytes) -> Path:
        file = self.app.folder / "worker"
        file.write_text(f"#!{sys.executable}" + WORKER.replace("GREETING", repr(greeting)))
        file.chmod(0o755)
        return file

    def assert_refused(self, result: "subprocess.CompletedProcess[str]", text: str) -> None:
        self.assertNotEqual(result.returncode, 0)
        self.assertEqual((result.stdout + result.stderr).count(text), 1, result.stderr)

    def test_an_executable_without_a_manifest_must_be_rebuilt(self) -> None:
        old = self.executable(HELLO)
        for words in [("run", old, *self.app.options), ("test", old), ("test", self.app.file, "--old", old)]:
            with self.subTest(words):
                self.assert_refused(self.app.chatroom(*words), "rebuild it")
        self.assertFalse(self.app.grid.exists())

    def test_an_empty_manifest_is_enough(self) -> None:
        self.app.file = self.executable(b"manifest\t{}\n" + HELLO)
        self.app.start()
        self.assertEqual(self.app.chatroom("entity", "call", "Counter", "a", "get").stdout, "7\n")

    def test_a_server_that_is_too_old_ends_the_supervisor(self) -> None:
        grid = Servers(1)
        self.addCleanup(grid.close)
        grid.write(tail='[agent.Counter]\ntype = "entity"\n')
        host = grid.addresses[0].rpartition(":")[0]
        with socket.create_server((host, MASTERS)) as listener:
            threading.Thread(target=answer_as_old_server, args=[listener], daemon=True).start()
            result = self.app.chatroom("run", self.app.file, "--grid", grid.file, "--id", "0")
        self.assert_refused(result, "is too old for this supervisor")
