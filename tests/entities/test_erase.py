"""`chatroom entity erase` on real servers, whose files are searched afterwards."""

import re
import socket
import unittest

from tests.support import Servers
from tests.support.entities import TIMEOUT, App, until

import chatroom

CODE = """
    import pathlib
    import time

    import chatroom


    @chatroom.task
    def greet(task, name: str) -> None:
        while True:
            task.emit(name)
            time.sleep(0.2)


    @chatroom.entity(index=["name"])
    class Customer:
        name: str = ""
        notes: chatroom.Map[str] = chatroom.Map()

        def sign_up(self, ctx, name: str) -> str:
            self.name = self.notes[name] = name
            ctx.after(86400).refuse(name)
            ctx.start(greet)(name)
            ctx.send(Customer, ctx.key).refuse(name)
            ctx.send(Customer, ctx.key).stick(name)
            return name

        def linger(self, ctx, name: str) -> None:
            self.name = name
            pathlib.Path("began").touch()
            while not pathlib.Path("go").exists():
                time.sleep(0.02)

        def repeat(self, ctx, name: str) -> None:
            self.name = name
            ctx.send(Customer, ctx.key).repeat(name)

        def refuse(self, ctx, name: str) -> None:
            raise chatroom.Refused(name)

        def stick(self, ctx, name: str) -> None:
            raise chatroom.Retry(name)
"""


class Erase(unittest.TestCase):
    other_agents = ""

    def setUp(self):
        self.grid = Servers(3)
        self.addCleanup(self.grid.close)
        self.write_grid(shards=1)
        for number in range(3):
            self.start_server(number)
        self.app = App(self, CODE, start=False)
        self.app.options = ["--grid", self.grid.file, "--id", "0"]
        self.app.addresses = self.grid.addresses
        self.app.start()

    def write_grid(self, shards):
        types = {"Customer": shards, "task-greet": 1}
        tables = (f'[agent.{name}]\ntype = "entity"\nvoters = 3\nshards = {count}\n' for name, count in types.items())
        self.grid.write(tail="".join(tables) + self.other_agents)

    def start_server(self, number):
        self.grid.start(number, "--state", f"state-{number}", "--log", "error")

    def output(self, *words):
        done = self.app.chatroom(*words)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def holds(self, number, text):
        while True:
            try:
                files = [file for file in (self.grid.folder / f"state-{number}").rglob("*") if not file.is_dir()]
                return any(text in file.read_bytes() for file in files)
            except FileNotFoundError:
                continue

    def test_a_stuck_key_leaves_all_files_after_a_split_and_a_crash(self):
        with chatroom.Entities(self.grid.addresses, timeout=TIMEOUT) as client:
            for key in "SECRET", "KEPT":
                client.get("Customer", key).sign_up(name=key)
            until(lambda: "SECRET" in self.output("entity", "keys", "Customer", "--stuck"), "the key is stuck")
            until(lambda: self.output("entity", "events", "Customer", "SECRET"), "its task runs")
            self.write_grid(shards=3)
            self.output("grid", "apply", self.grid.file)
            self.grid.kill(2)

            self.assertIn("Server 2 is down", self.output("entity", "erase", "Customer", "SECRET"))
            self.grid.kill(0, 1)
            self.assertEqual([self.holds(number, b"SECRET") for number in range(3)], [False, False, True])
            for number in range(3):
                self.start_server(number)
            until(lambda: not self.holds(2, b"SECRET"), "the server that was down has erased it")
        self.assertEqual(self.output("entity", "find", "Customer", "--sort", "name").split(), ["KEPT"])


class BesideAGroupAgent(Erase):
    """The agents' journal is then nested in that of all services."""

    other_agents = '[agent.room]\ntype = "fifo"\n'


class ManyKeys(unittest.TestCase):
    def test_each_is_reported_as_erased_or_as_not_found(self):
        app = App(self, CODE)
        for key in "ann", "bob":
            app.chatroom("entity", "call", "Customer", key, "sign_up", '{"name": "SECRET"}').check_returncode()
        # This key has only a call in its mailbox.
        app.chatroom("entity", "call", "--no-wait", "Customer", "-1", "stick", '{"name": "SECRET"}').check_returncode()
        self.assertEqual(app.chatroom("entity", "erase", "Customer", "ann", "a\tb").returncode, 1)

        keys = ["Ann", "ann", "bob", "-1", *map(str, range(100))]
        for erased in ["ann", "bob", "-1"], []:
            done = app.chatroom("entity", "erase", "Customer", *keys, "ann")
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(re.findall(r"Erased Customer (.*)\.", done.stdout), erased)
            self.assertEqual(re.findall("Found no Customer (.*):", done.stdout), [k for k in keys if k not in erased])
        app.stop()
        stored = b"".join(file.read_bytes() for file in (app.folder / "state").rglob("*") if file.is_file())
        self.assertNotIn(b"SECRET", stored)


class RunningHandler(unittest.TestCase):
    def test_its_result_reaches_no_file(self):
        app = App(self, CODE)
        app.chatroom("entity", "call", "--no-wait", "Customer", "1", "linger", '{"name": "SECRET"}').check_returncode()
        until((app.folder / "began").exists, "the handler runs")
        app.chatroom("entity", "erase", "Customer", "1").check_returncode()
        (app.folder / "go").touch()
        app.chatroom("entity", "call", "Customer", "1", "linger", '{"name": "KEPT"}').check_returncode()
        app.stop()
        stored = b"".join(file.read_bytes() for file in (app.folder / "state").rglob("*") if file.is_file())
        self.assertEqual([b"KEPT" in stored, b"SECRET" in stored], [True, False])


class SendToItself(unittest.TestCase):
    def test_it_does_not_bring_the_entity_back(self):
        app = App(self, CODE, servers=3)
        # An erasure finds the send on its way about every second time.
        for key in "abcdef":
            app.chatroom("entity", "call", "Customer", key, "repeat", '{"name": "SECRET"}').check_returncode()
            app.chatroom("entity", "erase", "Customer", key).check_returncode()
        keys = app.chatroom("entity", "keys", "Customer")
        self.assertEqual((keys.returncode, keys.stdout), (0, ""))


class RecentRuns(unittest.TestCase):
    def test_no_server_lists_those_of_an_erased_key(self):
        app = App(self, CODE, servers=3)

        def recent(address):
            host, port = address.split(":")
            with socket.create_connection((host, int(port)), TIMEOUT) as link, link.makefile() as lines:
                link.sendall(b"@grid entities\nrecent\t1\t\t\t\n")
                return next(line for line in lines if line.startswith("1\t"))

        app.chatroom("entity", "call", "Customer", "1", "refuse", '{"name": "SECRET"}')
        until(lambda: "SECRET" in "".join(map(recent, app.addresses)), "the run is listed")
        app.chatroom("entity", "erase", "Customer", "1").check_returncode()
        self.assertNotIn("SECRET", "".join(map(recent, app.addresses)))
