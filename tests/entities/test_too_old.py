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
    """Answers the greeting of one supervisor or client."""
    connection, _ = listener.accept()
    with connection, connection.makefile("rb") as requests:
        for reply in b"codes", b"status id=0 servers=1 version=0.1.5", b"entities":
            connection.sendall(b"%d-%s" % (len(reply), reply))
        requests.read()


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

    def test_a_backup_goes_on_to_the_next_server(self) -> None:
        grid = Servers(1)
        self.addCleanup(grid.close)
        grid.write(tail='[agent.house]\ntype = "kv"\n')
        grid.start(0, "--state", ".", "--log", "error")
        grid.await_ready()
        with socket.create_server((grid.host, 0)) as listener:
            threading.Thread(target=answer_as_old_server, args=[listener], daemon=True).start()
            old = "{}:{}".format(*listener.getsockname())
            result = self.app.chatroom("backup", "house.backup", "--server", f"{old},{grid.addresses[0]}")
        self.assertEqual(result.returncode, 0, result.stderr)
