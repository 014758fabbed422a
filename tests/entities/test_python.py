"""The Python clients and worker with real servers."""

import asyncio
import os
import runpy
import signal
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT, App, until

# isort: split
from tests.support import Servers

import chatroom
import chatroom.aio

BANK, LIMITER = ROOT / "examples/bank/bank.py", ROOT / "examples/limiter/limiter.py"
Account, Transfer = map(runpy.run_path(str(BANK)).get, ["Account", "Transfer"])
Limiter = runpy.run_path(str(LIMITER))["Limiter"]

CLERK = """
import chatroom

@chatroom.entity
class Clerk:
    async def ask(self, ctx, text: str, route: str = "store") -> str:
        ctx.ask(route, text, then=self.answered, context={"caller": ctx.defer()})
        return chatroom.LATER

    def answered(self, ctx, result: chatroom.Result[str], caller: str) -> None:
        ctx.publish(result.code)
        ctx.reply(caller, result.value if result.ok else result.error)
"""
AGENTS = """
[agent.Clerk]
type = "entity"
voters = 1
routes = { store = "store" }

[agent.store]
type = "kv"
voters = 1
"""


def closing(test, client):
    test.addCleanup(client.close)
    return client


class Bank(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.app = App(cls, BANK, servers=3, env={"APPROVAL_URL": ""})

    def setUp(self):
        self.client = closing(self, chatroom.Entities(self.app.addresses, timeout=TIMEOUT))

    def test_a_transfer_replies_once_the_money_has_arrived(self):
        self.client.get(Account, "ann").deposit(10)
        outcome = self.client.get(Transfer, "first").start("ann", "zoë b", 3)
        balances = [self.client.get(Account, key).get() for key in ("ann", "zoë b")]
        # On a very busy machine, the timeout can overtake the approval.
        self.assertIn((outcome, balances), [("done", [7, 3]), ("timed out", [10, 0])])

    def test_errors_have_their_classes(self):
        for error, message, call in [
            (chatroom.Refused, "insufficient", lambda: self.client.get(Transfer, "big").start("poor", "b", 1)),
            (chatroom.Refused, "account", lambda: self.client.get(Transfer, "bad").start("ann", "", 1)),
            (chatroom.InvalidError, "amount", lambda: self.client.get("Account", "a").deposit(amount="1")),
            (chatroom.NotFoundError, "withdraw", lambda: self.client.get(Account, "a").withdraw(1)),
            (chatroom.NotFoundError, "Acount", lambda: self.client.get("Acount", "a").get()),
        ]:
            self.assertRaisesRegex(error, message, call)

    def test_an_idempotency_key_holds_across_clients(self):
        for address in self.app.addresses:
            with chatroom.Entities(address, timeout=TIMEOUT) as client:
                account = client.get(Account, "once", idempotency_key="order 7")
                self.assertEqual(account.deposit(5), 5)
                self.assertRaises(chatroom.RejectedError, account.deposit, 6)

    def test_a_forked_child_makes_calls_of_its_own(self):
        account = self.client.get(Account, "forked")
        account.deposit(1)
        if (child := os.fork()) == 0:
            try:
                account.deposit(1)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual(account.deposit(1), 3)

    def test_tasks_share_a_client(self):
        async def deposit():
            async with chatroom.aio.Entities(self.app.addresses, timeout=TIMEOUT) as client:
                account = client.get(Account, "tasks")
                await account.deposit(1)
                async with await client.events(Account, "tasks", after=None) as events:
                    return await asyncio.gather(events.__anext__(), *(account.deposit(1) for _ in range(40)))

        event, *balances = asyncio.run(deposit())
        self.assertEqual(event.value, {"change": 1, "balance": 2})
        self.assertCountEqual(balances, range(2, 42))

    def test_threads_and_events_continue_when_their_server_is_paused(self):
        account, server = self.client.get(Account, "paused"), self.app.servers()[0]
        events = closing(self, self.client.events(Account, "paused", after=None))
        self.addCleanup(os.kill, server, signal.SIGCONT)

        def deposit(number):
            if number == 20:
                os.kill(server, signal.SIGSTOP)
            return account.deposit(1)

        with ThreadPoolExecutor(9) as threads:
            seen = threads.submit(lambda: [event.value["balance"] for event in islice(events, 60)])
            with events:
                self.assertCountEqual(threads.map(deposit, range(60)), range(1, 61))
                self.assertEqual(seen.result(TIMEOUT), list(range(1, 61)))


class Others(unittest.TestCase):
    def test_the_limiter_denies_a_burst_and_forgets_idle_keys(self):
        app = App(self, LIMITER)
        client = closing(self, chatroom.Entities(app.addresses, timeout=TIMEOUT))
        self.assertTrue(client.get(Limiter, "modest").acquire().allowed)
        until(lambda: not client.get(Limiter, "greedy").acquire(10).allowed, "a request is denied")

        def is_forgotten():
            keys = app.chatroom("entity", "keys", "Limiter")
            return keys.returncode == 0 and "modest" not in keys.stdout

        until(is_forgotten, "the idle key is deleted")

    def test_an_entity_asks_a_store_under_tls(self):
        grid = closing(self, Servers(1))
        grid.write('state = "state"', AGENTS, tls=True)
        for role in ("write", "admin"):
            grid.cert("client", "test", role)
        (grid.folder / "clerk.py").write_text(CLERK)
        command = [program(), "run", "clerk.py", "--grid", grid.file, "--id", "0", "--log", "error"]
        command += ["--tls-cert=test-client-admin.pem", "--tls-key=test-client-admin.key", "--tls-ca=test-ca.pem"]
        grid.start(0, "--log", "error")
        run = subprocess.Popen(command, cwd=grid.folder, env=ENVIRONMENT, stdout=subprocess.DEVNULL)
        self.addCleanup(run.wait)
        self.addCleanup(run.kill)
        files = ["test-client-write.pem", "test-client-write.key", "test-ca.pem"]
        options = {"timeout": TIMEOUT, "tls": chatroom.Tls(*(grid.folder / name for name in files))}
        client = closing(self, chatroom.Entities(grid.addresses, **options))
        clerk = client.get("Clerk", "c")

        clerk.ask(text="put colour red")
        self.assertEqual(closing(self, chatroom.Store(grid.addresses, agent="store", **options)).get("colour"), b"red")
        self.assertIn("red", clerk.ask(text="get colour"))
        clerk.ask(text="nonsense")
        events = closing(self, client.events("Clerk", "c"))
        self.assertEqual([event.value for event in islice(events, 3)], ["ok", "ok", "refused"])
        self.assertRaisesRegex(chatroom.FailedError, "nowhere", clerk.ask, text="get colour", route="nowhere")
        with chatroom.Entities(grid.addresses, timeout=TIMEOUT) as plain:
            self.assertRaises(chatroom.ForbiddenError, plain.get("Clerk", "c").ask, text="get colour")
