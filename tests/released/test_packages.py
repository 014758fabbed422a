"""Clients and workers work with the servers and supervisors of the other release, as during an upgrade."""

import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path
from unittest import mock

from tests.support import ENVIRONMENT, ROOT, Servers, program
from tests.support.releases import TIMEOUT, Grid, package, released_program

from chatroom import testing


class TestOldPackage(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.program, self.path = program(), package(Path(folder.name))

    def run_program(self, servers, source):
        """Runs `source` with the package, and returns the lines that it prints."""
        head = f"import chatroom\nassert chatroom.__file__.startswith({self.path!r})\nat = {servers.addresses!r}\n"
        done = subprocess.run(
            [sys.executable, "-c", head + textwrap.dedent(source)], cwd=servers.folder, capture_output=True, text=True,
            env={**ENVIRONMENT, "PYTHONPATH": self.path}, timeout=2 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.splitlines()

    def start(self, *options):
        servers = Servers(1, self.program)
        self.addCleanup(servers.close)
        servers.start(0, "--log", "error", *options)
        servers.await_ready(TIMEOUT)
        return servers

    def start_grid(self):
        grid = Grid(self, 1)
        grid.serve(0, self.program)
        grid.supervise(0, self.program, PYTHONPATH=self.path)
        grid.await_ready(TIMEOUT)
        return grid

    def test_store(self):
        self.assertEqual(self.run_program(self.start("--protocol", "kv", "--state", "."), """
            with chatroom.Store(at, timeout=90) as store, store.watch("k") as changes:
                store.put("k", b"\\xff one")
                print(store.get("k"), next(changes).value)
                print(store.cas("k", "other", "two"), store.txn(chatroom.Txn().put("a", "1").delete("k")))
                print(store.get("k"), store.get("a"))
        """), [r"b'\xff one' b'\xff one'", "False True", "None b'1'"])

    def test_chat(self):
        self.assertEqual(self.run_program(self.start(), """
            with chatroom.Chat(at, timeout=90) as chat:
                chat.say("hello")
                print(chat.log(), chat.alive())
        """), ["hello [0]"])

    def test_agents(self):
        self.assertEqual(self.run_program(self.start_grid(), """
            with chatroom.Agent(at, "house", timeout=90) as house:
                print(house.ask("put a 1"), house.ask("get a"))
                try:
                    house.ask("renew 12345")
                except chatroom.Error as error:
                    print(type(error).__name__)
        """), ["ok value 1", "RejectedError"])

    def test_client_and_worker_of_entities(self):
        self.assertEqual(self.run_program(self.start_grid(), """
            with chatroom.Entities(at, timeout=90) as client:
                payer = client.get("Payer", "ann")
                print(payer.pay(number=7), [client.get("Payer", "ann", idempotency_key="x").pay(number=8) for _ in "12"])
                with client.events("Payer", "ann") as events:
                    print(next(events).value, next(events).value)
                while min(map(len, payer.read())) < 2:
                    pass
                print(payer.read())
                for call in lambda: payer.pay(number="nine"), lambda: client.get("Nobody", "ann").read():
                    try:
                        call()
                    except chatroom.Error as error:
                        print(error.code)
        """), ["1 [2, 2]", "7 8", "[[7, 8], [7, 8], [7, 8]]", "invalid", "not-found"])


class TestOldServers(TestOldPackage):
    def setUp(self):
        self.program, self.path = released_program(), str(ROOT / "python")


class TestOldProgram(unittest.TestCase):
    def test_simulate_refuses_a_program_that_has_no_sandbox(self):
        with mock.patch("shutil.which", return_value=str(released_program())):
            self.assertRaisesRegex(RuntimeError, "without a sandbox", testing.simulate, "app.py")
