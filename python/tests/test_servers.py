"""Both kinds of clients against real servers, and the examples in the documentation."""

import asyncio
import copy
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.support import ROOT, program, until
from tests.support.clients import KV, Asyncio, Awaited, Blocking, Service, first_attempt

import chatroom
from chatroom import Event, Txn


class Services:
    def test_store_takes_any_bytes_and_splits_scans(self):
        store = self.client("Store", Service(self, KV).addresses)
        for word in [b"-", b"%-", b"3-a", b" a b ", b"\n", bytes(range(256))]:
            self.assertEqual([store.create(word, word), store.create(word, "")], [True, False])
            self.assertEqual([store.cas(word, word, ""), store.cas(word, word, "x")], [True, False])
            self.assertEqual(store.get(word), b"")
            self.assertEqual([store.cas(word, "", word), store.delete_if(word, "")], [True, False])
            self.assertEqual(list(store.scan(word)), [(word, word)])
            self.assertEqual([store.delete_if(word, word), store.delete(word)], [True, False])
            self.assertIsNone(store.get(word))
        pairs = [(bytes([10, n]), bytes([n]) * 20_000) for n in range(30, 42)]
        for key, value in pairs:
            store.put(key, value)
        self.assertEqual(list(store.scan()), pairs)
        self.assertEqual(store.command("put", "é b", ""), b"ok")
        self.assertRaises(chatroom.InvalidError, store.put, "", "x")
        self.assertRaises(chatroom.TooLongError, store.put, "x", "x" * (3 << 20))
        self.assertRaisesRegex(TypeError, "5: expected bytes or str", store.put, "x", 5)
        self.assertTrue(store.delete("é b".encode()))

    def test_watch_sees_transactions_and_leases_across_servers(self):
        grid = Service(self, KV)
        store = self.client("Store", grid.addresses)
        watch, lease = self.closing(store.watch()), store.lease(300)
        txn = Txn().put("b", "").if_absent("a").hold(lease, "a", "1")
        self.assertEqual([store.txn(txn), store.txn(txn)], [True, False])
        first = next(watch)
        self.assertLess(watch.revision, first.revision, "one change of it is left")
        self.assertEqual([next(watch).revision, watch.revision], [first.revision] * 2)
        grid.kill(0)
        store.renew(lease)
        store.revoke(lease)
        self.assertRaises(chatroom.ExpiredError, store.hold, lease, "a", "2")
        self.assertTrue(store.txn(Txn().if_equal("b", "").delete("b")))
        self.assertEqual([next(watch)[1:], next(watch)[1:]], [(b"a", None), (b"b", None)])
        watch.close()
        self.assertEqual(list(watch), [])

    def test_watch_of_a_quiet_prefix_outlasts_the_history_and_its_server(self):
        grid = Service(self, KV)
        store = self.client("Store", grid.addresses)
        watch = self.closing(self.client("Store", grid.addresses[0]).watch("quiet"))
        store.put("quiet", "1")
        self.assertEqual(next(watch).value, b"1")
        for _ in range(120):
            store.put("busy", "x" * 50_000)
        grid.kill(0)
        grid.start(0, "--log", "error", "--state", ".")
        store.put("quiet", "2")
        self.assertEqual(next(watch).value, b"2")

    @first_attempt(1)
    def test_client_follows_the_leader_and_leaves_a_stopped_one(self):
        grid = Service(self, KV)
        all_ = grid.addresses
        for order in [all_, all_[1:] + all_[:1], all_[::-1]]:

            def finds_leader(order=order):
                store = self.client("Store", order)
                leader = store.server()
                store.close()
                return "role=leader" in grid.ask(grid.at(leader), "status")

            until(finds_leader, "the client is at the leader")
        store = self.client("Store", ",".join(all_))
        self.assertTrue(store.create("a", "1"))
        first = store.server()
        grid.stop(grid.at(first))
        self.assertTrue(store.cas("a", "1", "2"))
        self.assertNotEqual(store.server(), first)

    def test_chats_go_on_at_another_server(self):
        for head in ["", 'order = "total"']:
            grid = Service(self, head)
            chat = self.client("Chat", grid.addresses, follow_leader=False)
            until(lambda chat=chat: chat.alive() == [0, 1, 2], "all servers are up")
            chat.say("one, two")
            self.assertRaises(chatroom.InvalidError, chat.say, "a\ncrash")
            self.assertRaises(chatroom.TooLongError, chat.say, "x" * 70_000)
            self.assertEqual(chat.log(), "one, two")
            events = (it for it in self.closing(chat.watch(100)) if it.kind not in {"up", "down"})
            self.assertEqual(next(events), Event("delivered", 0, "one, two"))
            # Otherwise the watcher could get the text again there.
            until(lambda grid=grid: grid.ask(1, "get") == "messages one, two", "the next server has the text")
            grid.kill(grid.at(chat.server()))
            self.assertEqual(next(events), Event("reconnected"))
            if head:
                # A text is sent only once, and could time out during an election.
                until(lambda grid=grid: any("role=leader" in grid.ask(n, "status") for n in (1, 2)), "one leads")
            chat.say("three")
            self.assertEqual(next(events), Event("delivered", 1, "three"))

    def test_clients_outlive_a_group_that_lost_everything(self):
        grid = Service(self, KV)
        old, new = (self.client("Store", grid.addresses) for _ in range(2))
        lease, watch = old.lease(300), self.closing(old.watch())
        old.close()
        for n in range(3):
            grid.kill(n)
        grid.start_all("--log", "error", "--state", "empty")
        until(grid.is_ready, "the new group is ready")
        self.assertNotEqual(new.lease(300), lease)
        new.revision()
        self.assertEqual([new.create("lock", "new"), old.create("lock", "old")], [True, False])
        self.assertRaises(chatroom.ExpiredError, old.renew, lease)
        self.assertRaises(chatroom.ExpiredError, watch.poll)

    def test_agents_answer_with_codes(self):
        grid = Service(self, tail='[agent.a]\ntype = "kv"\n[agent.b]\ntype = "kv"\nvoters = 3\n')
        agent = self.client("Agent", grid.addresses, "b")
        self.assertEqual(agent.ask("put tea 3"), "ok")
        self.assertRaises(chatroom.RejectedError, agent.ask, "brew tea")
        self.assertRaises(chatroom.InvalidError, agent.ask, " agent a")
        self.assertRaises(chatroom.InvalidError, self.client("Agent", grid.addresses, "c").server)
        self.assertRaises(chatroom.InvalidError, self.client("Chat", grid.addresses).server)
        grid.kill(grid.at(agent.server()))
        self.assertEqual(agent.ask("get tea"), "value 3")

    def test_tls_needs_a_role_and_the_same_grid(self):
        grid = Service(self, KV, tls=True)
        at = grid.folder
        for end in ["pem", "key"]:
            shutil.copy(at / f"test-ca.{end}", at / f"other-ca.{end}")
        grid.cert("ca", "strange")

        def store(name, role, ca="test", **options):
            grid.cert("client", name, role, "--renew")
            own = at / f"{name}-client-{role}"
            tls = chatroom.Tls(f"{own}.pem", f"{own}.key", at / f"{ca}-ca.pem", **options)
            return self.client("Store", grid.addresses, tls=tls)

        store("test", "write").put("a", "x" * 50_000)
        reader = store("test", "read")
        self.assertEqual(reader.get("a"), b"x" * 50_000)
        self.assertRaises(chatroom.ForbiddenError, reader.delete, "a")
        plain = self.client("Store", grid.addresses)
        self.assertRaisesRegex(
            chatroom.ForbiddenError, "server of other", store("other", "read").server
        )
        for refused in [store("test", "read", "strange"), plain]:
            self.assertRaises(chatroom.ForbiddenError, refused.server)
        for n in range(2):
            grid.cert("revoke", "test", at / f"test-node-{n}.pem")
        self.assertEqual(store("test", "read", crl=at / "test-crl.pem").server(), grid.addresses[2])
        self.assertRaisesRegex(chatroom.InvalidError, "none-ca.pem", store, "test", "read", "none")


class TestBlocking(Services, Blocking):
    def test_only_servers_of_the_grid_are_accepted(self):
        grid = Service(self, tls=True)
        grid.cert("client", "test", "read")
        files = ["test-client-read.pem", "test-client-read.key", "test-ca.pem"]
        tls = chatroom.Tls(*(grid.folder / name for name in files), names=["A.example", "b"])
        node, named = ("URI", "spiffe://x/grid/test/node/1"), ("DNS", "a.EXAMPLE")
        for names in [[node], [named]]:
            tls.check({"subjectAltName": names})
        client = ("URI", "spiffe://x/grid/test/client/admin")
        for names in [[], [client, named], [node, ("URI", "urn:a")], [named, ("DNS", "b")]]:
            self.assertRaises(chatroom.ForbiddenError, tls.check, {"subjectAltName": names})

    def test_watcher_of_a_chat_leaves_a_stopped_server(self):
        grid = Service(self)
        events = self.closing(self.client("Chat", grid.addresses).watch())
        events.timeout = 4
        grid.stop(0)
        self.assertIn(Event("reconnected"), events)

    def test_threads_and_forks_share_a_client(self):
        store = self.client("Store", Service(self, KV).addresses)
        with ThreadPoolExecutor(4) as pool:
            self.assertEqual(sum(pool.map(lambda n: store.create(str(n % 10), ""), range(40))), 10)
        child = os.fork()
        if child == 0:
            try:
                store.put("child", "1")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        store.put("parent", "2")
        self.assertEqual([store.get("child"), store.get("parent")], [b"1", b"2"])

    def test_documentation_shows_what_happens(self):
        servers = ",".join(Service(self, KV).addresses)
        path = f"{program().parent}:{os.environ['PATH']}"

        def printed(*command):
            variables = {"PATH": path, "CHATROOM_SERVERS": servers, "PYTHONPATH": str(ROOT / "python")}
            return subprocess.check_output(command, env=variables, text=True).splitlines()

        page = (ROOT / "docs/services/clients.md").read_text()
        example = re.search(r"```python\n# client.py\n(import chatroom\n.*?)```", page, re.DOTALL)[1]
        example = example.replace("10000,10001,10002", servers)
        shown = re.findall(r"print\(.*# (.*)", example)
        self.assertEqual(printed(sys.executable, "-c", example), shown)
        lines = re.search(r"```\n(\$ chatroom kv .*?)```", page, re.DOTALL)[1].splitlines()
        script = "\n".join(line[2:] for line in lines if line.startswith("$ "))
        self.assertEqual(printed("sh", "-c", script), [it for it in lines if it[:2] != "$ "])


class TestAsyncio(Services, Asyncio):
    def test_tasks_share_a_client_and_may_be_cancelled(self):
        store = self.client("Store", Service(self, KV).addresses).inner

        async def share():
            created = await asyncio.gather(*(store.create(str(n % 9), str(n)) for n in range(27)))
            self.assertEqual(created, [True] * 9 + [False] * 18)
            tasks = [asyncio.ensure_future(store.get(str(n))) for n in range(4)]
            await asyncio.sleep(0)
            # The first one has sent its query, and the third one waits for its turn.
            self.assertTrue(tasks[0].cancel() and tasks[2].cancel())
            self.assertEqual([await tasks[1], await tasks[3]], [b"1", b"3"])

        self.loop.run_until_complete(share())

    def test_forks_and_copies_have_their_own_sessions(self):
        store = self.client("Store", Service(self, KV).addresses)
        store.put("before", "1")
        child = os.fork()
        if child == 0:
            try:
                asyncio.run(store.inner.put("child", "2"))
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        store.put("parent", "3")
        store.close()
        self.closing(Awaited(self.loop, copy.deepcopy(store.inner))).put("copy", "4")
        store.put("original", "5")
        self.assertEqual(b"".join(sorted(value for _, value in store.scan(""))), b"12345")

    def test_watcher_of_a_chat_loses_nothing_when_it_is_cancelled(self):
        chat = self.client("Chat", Service(self).addresses)
        events = self.closing(chat.watch())
        with self.assertRaises(asyncio.TimeoutError):
            self.loop.run_until_complete(asyncio.wait_for(events.inner.__anext__(), 0.01))
        chat.say("hi")
        self.assertEqual(next(it for it in events if it.kind not in {"up", "down"}).text, "hi")
