"""Programs keep the Python package of an earlier release while their servers and supervisors are upgraded."""

import subprocess
import sys
import textwrap
import unittest

from tests.support import ENVIRONMENT, Servers, program
from tests.support.releases import TIMEOUT, Grid, package


class TestPackages(unittest.TestCase):
    def run_program(self, servers, path, source):
        """Runs `source` with the package in `path`, and returns the lines that it prints."""
        head = f"import chatroom\nassert chatroom.__file__.startswith({path!r})\nat = {servers.addresses!r}\n"
        done = subprocess.run(
            [sys.executable, "-c", head + textwrap.dedent(source)], cwd=servers.folder,
            env={**ENVIRONMENT, "PYTHONPATH": path}, capture_output=True, text=True, timeout=2 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.splitlines()

    def start(self, *options):
        servers = Servers(1)
        self.addCleanup(servers.close)
        servers.start(0, "--log", "error", *options)
        servers.await_ready(TIMEOUT)
        return servers

    def test_store_and_chat(self):
        # The first release has no package.
        for commit in ("502d186", "2b7bf95", "b91f4b6", "da9498a", "fa29899f", "0cb6e15a", "a2e47038"):
            with self.subTest(commit):
                store = self.start("--protocol", "kv", "--state", ".")
                path = package(commit, store.folder / commit)
                self.assertEqual(self.run_program(store, path, """
                    with chatroom.Store(at, timeout=90) as store, store.watch("k") as changes:
                        store.put("k", b"\\xff one")
                        print(store.get("k"), next(changes).value)
                        print(store.cas("k", "other", "two"), store.txn(chatroom.Txn().put("a", "1").delete("k")))
                        print(store.get("k"), store.get("a"))
                """), [r"b'\xff one' b'\xff one'", "False True", "None b'1'"])
                self.assertEqual(self.run_program(self.start(), path, """
                    with chatroom.Chat(at, timeout=90) as chat:
                        chat.say("hello")
                        print(chat.log(), chat.alive())
                """), ["hello [0]"])

    def start_grid(self, commit):
        """Returns a grid of one server, and the path of an earlier package."""
        grid = Grid(self, 1)
        grid.serve(0, program())
        return grid, package(commit, grid.folder / commit)

    def test_agents(self):
        # The server can't tell the package of 502d186 from a client that 2b7bf95 promised the store's codes.
        for commit in ("502d186", "2b7bf95", "b91f4b6", "da9498a", "fa29899f", "0cb6e15a", "a2e47038"):
            error = "ExpiredError" if commit == "502d186" else "RejectedError"
            with self.subTest(commit):
                grid, path = self.start_grid(commit)
                grid.supervise(0, program())
                grid.await_ready(TIMEOUT)
                self.assertEqual(self.run_program(grid, path, """
                    with chatroom.Agent(at, "house", timeout=90) as house:
                        print(house.ask("put a 1"), house.ask("get a"))
                        try:
                            house.ask("renew 12345")
                        except chatroom.Error as error:
                            print(type(error).__name__)
                """), ["ok value 1", error])

    def test_client_and_worker_of_entities(self):
        for commit in ("2b7bf95", "b91f4b6", "da9498a", "fa29899f", "0cb6e15a", "a2e47038"):
            with self.subTest(commit):
                self.check_entities(*self.start_grid(commit))

    def check_entities(self, grid, path):
        grid.supervise(0, program(), PYTHONPATH=path)
        self.assertEqual(self.run_program(grid, path, """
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
