"""`chatroom entity export`, of running applications and of the backups of earlier releases."""

import json
import os
import pty
import select
import socket
import subprocess
import threading
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest.mock import ANY

from tests.support import ENVIRONMENT, MASTERS, ROOT, Servers, program
from tests.support.entities import TIMEOUT, App, until

import chatroom

HARBOUR = ROOT / "tests/released/b91f4b6/run-backup/harbour.backup"
POST = ROOT / "tests/released/2b7bf95/entities-backup/post.backup"
CODE = """
import chatroom

@chatroom.entity
class Purse:
    coins: int = 0
    notes: chatroom.Map[int] = chatroom.Map(version=2)
    lists: chatroom.Map[list] = chatroom.Map()

    def note(self, ctx, number: int) -> None:
        self.coins = number
        self.notes["a"] = number
        self.lists["b"] = ["$item_version", 7, 8]
        ctx.publish(number)

    def pay(self, ctx, to: list[str], hops: int) -> None:
        for key in to:
            self.coins -= 1
            ctx.send(Purse, key).receive(hops)

    def receive(self, ctx, hops: int) -> None:
        self.coins += 1
        if hops:
            self.pay(ctx, [str((int(ctx.key) * 7 + hops) % 40)], hops - 1)
"""
CLERK = """
import chatroom

@chatroom.entity
class Clerk:
    def ask(self, ctx) -> None:
        ctx.ask("store", "nonsense")
        for text in "put a b", "nonsense":
            ctx.ask("store", text, then=self.answered)

    def answered(self, ctx, result: chatroom.Result[str]) -> None:
        raise chatroom.Retry("later")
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


def export(*words, **options):
    options = {"stdout": subprocess.PIPE, "env": ENVIRONMENT, **options}
    return subprocess.run(
        [program(), "entity", "export", *words], stderr=subprocess.PIPE, timeout=TIMEOUT, check=False, **options)


def fields(lines, kind, key):
    """Returns the further fields of the lines of one kind and key."""
    return [
        {name: value for name, value in line.items() if name not in ("kind", "type", "key")}
        for line in lines if line["kind"] == kind and line["key"] == key]


class Case(unittest.TestCase):
    maxDiff = None

    def lines(self, *words):
        done = export("--timeout", f"{TIMEOUT}s", *words)
        self.assertEqual(done.returncode, 0, done.stderr)
        *lines, end = map(json.loads, done.stdout.splitlines())
        self.assertEqual(end, {"kind": "end", "complete": True, "lines": len(lines), "date": ANY, "format": 2})
        return lines

    def assert_fails(self, done, text):
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertIn(text, done.stderr.decode())
        self.assertNotIn(b'"complete":true', done.stdout or b"")


class Backups(Case):
    def test_maps_tasks_dates_and_dead_letters(self):
        lines = self.lines("--from", HARBOUR)
        self.assertCountEqual([line["key"] for line in lines if line["type"] == "Ship"], [f"s{n}" for n in range(12)])
        items = fields(lines, "item", "book")
        self.assertEqual(len(items), 40)
        self.assertEqual(items[7], {"map": "log", "item": "008", "version": 1, "value": "-8"})
        self.assertIn({
            "number": ANY, "age_ms": ANY, "origin": "timer", "handler": "receive", "arguments": {"text": "timer"},
            "error": {"code": "refused", "reason": "closed: “storm”"}}, fields(lines, "dead_letter", "lost"))
        self.assertEqual(fields(lines, "task", "west"), [{
            "id": ANY, "name": "runs", "handler": "crane", "arguments": {"how": "runs", "tons": "2.0"},
            "caller": "clerk", "due_in_ms": 0, "failures": 0, "stuck": False,
            "then": {"handler": "answered", "arguments": {}}}])
        self.assertEqual(fields(lines, "send", "far")[0]["arguments"], {"text": "farewell"})
        self.assertRegex(fields(lines, "timer", "far")[0]["date"], r"^2119-06-01T\d\d:\d\d:00\.000Z$")
        self.assertEqual(fields(lines, "timer", "bell")[1]["schedule"], "30 9 * * SUN")

    def test_mailboxes_and_deferred_replies_of_the_first_format(self):
        lines = self.lines("--from", POST)
        calls = [(call["handler"], call.get("status")) for call in fields(lines, "call", "north")]
        self.assertEqual(calls, [("jam", "parked"), ("enter", None)])
        self.assertCountEqual(fields(lines, "deferred", "desk"), [
            {"id": ANY}, {"id": ANY, "reply_to": {"type": "Box", "key": "bob", "then": ANY}}])
        self.assertEqual(fields(lines, "event", "ann")[-1], {"number": 3, "value": {"added": 20}})
        self.assertEqual(fields(lines, "state", "café/日本 100%")[0]["value"]["coins"], 2**70)

    def test_a_type_and_a_key_select_lines(self):
        quays = [line for line in self.lines("--from", HARBOUR) if line["type"] == "Quay"]
        self.assertEqual(self.lines("--from", HARBOUR, "Quay"), quays)
        self.assertEqual(self.lines("--from", HARBOUR, "Quay", "far"), [line for line in quays if line["key"] == "far"])
        self.assert_fails(export("--from", HARBOUR, "Key"), 'has no entity type "Key"')

    def test_a_key_that_is_not_found_is_named(self):
        done = export("--from", HARBOUR, "Quay", "Far")
        self.assertEqual(done.returncode, 0)
        self.assertIn(b"found no Quay Far", done.stderr)

    def test_other_backups_are_refused(self):
        self.assert_fails(export("--from", ROOT / "tests/released/502d186/backup/kv.backup"), "key-value store")
        self.assert_fails(export("--from", ROOT / "tests/released/2b7bf95/agents-backup/farm.backup"), "no entities")

    def test_a_backup_that_is_cut_short_fails(self):
        whole = HARBOUR.read_bytes()
        for length in range(len(whole) - 1, 100, -4_000):
            self.assert_fails(export("--from", "/dev/stdin", input=whole[:length]), "cut short")

    def test_a_closed_pipe_and_a_full_disk_fail(self):
        reader, writer = os.pipe()
        os.close(reader)
        for target in (writer, "/dev/full"):
            with open(target, "wb") as output:
                for selection in ([], ["Ship", "s1"]):
                    self.assert_fails(export("--from", HARBOUR, *selection, stdout=output), "is incomplete")


class Running(Case):
    def setUp(self):
        self.app = App(self, CODE)
        self.client = chatroom.Entities(self.app.addresses, timeout=TIMEOUT)
        self.addCleanup(self.client.close)

    def failing_server(self):
        """Returns the address of a relay that ends each connection in the middle of a backup."""
        listener = socket.create_server((self.app.host, 0))
        self.addCleanup(listener.close)
        self.addCleanup(listener.shutdown, socket.SHUT_RDWR)

        def serve():
            with suppress(OSError):
                while True:
                    with listener.accept()[0] as near, socket.create_connection((self.app.host, MASTERS)) as far:
                        relay_first_part(near, far)

        threading.Thread(target=serve, daemon=True).start()
        return f"{self.app.host}:{listener.getsockname()[1]}"

    def test_values_are_exact_and_printed_once_although_a_server_is_lost(self):
        self.assertEqual(self.lines("--grid", self.app.grid), [])
        number = 10**30 + 1
        owner = {"type": "Purse", "key": '"\\é'}
        self.client.get("Purse", owner["key"]).note(number=number)
        failing = self.failing_server()
        self.assertEqual(self.lines("--server", f"{failing},{self.app.addresses[0]}"), [
            {"kind": "state", **owner, "value": {"coins": number}},
            {"kind": "item", **owner, "map": "lists", "item": "b", "version": 1, "value": ["$item_version", 7, 8]},
            {"kind": "item", **owner, "map": "notes", "item": "a", "version": 2, "value": number},
            {"kind": "event", **owner, "number": 1, "value": number}])

        scratch = self.app.folder / "scratch"
        environment = {**ENVIRONMENT, "TMPDIR": str(scratch)}
        self.assert_fails(export("--grid", self.app.grid, env=environment), "set TMPDIR")
        scratch.mkdir()
        self.assert_fails(export("--server", failing, env=environment), "starting over")
        self.assertEqual(list(scratch.iterdir()), [])

    def test_a_terminal_gets_json_without_its_control_characters(self):
        key = "a\u200f\xad\U000e0067"
        self.client.get("Purse", key).receive(hops=0)
        screen, terminal = pty.openpty()
        with open(screen, "rb") as shown, open(terminal, "wb") as output:
            self.assertEqual(export("--grid", self.app.grid, stdout=output).returncode, 0)
            self.assertEqual(json.loads(shown.readline().decode("ascii"))["key"], key)

    def test_each_coin_is_there_once_while_shards_split(self):
        self.client.get("Purse", "0").pay(to=[str(key) for key in range(20)], hops=10**9)
        self.app.grid.write_text(self.app.grid.read_text().replace("shards = 1", "shards = 4"))

        def check():
            lines = self.lines("--grid", self.app.grid)
            states = [line for line in lines if line["kind"] == "state"]
            self.assertEqual(sum(state["value"]["coins"] for state in states), -20)
            keys = {state["key"] for state in states}
            self.assertEqual(Counter(line["kind"] for line in lines), {"state": len(keys), "call": 20})

        with ThreadPoolExecutor() as pool:
            split = pool.submit(self.app.chatroom, "grid", "apply", self.app.grid)
            while not split.done():
                check()
        self.assertEqual(split.result().returncode, 0, split.result().stderr)
        check()


class BesideAStore(Case):
    def test_the_results_of_asks_are_exported_over_tls_but_the_store_is_not(self):
        grid = Servers(1)
        self.addCleanup(grid.close)
        grid.write('state = "state"', AGENTS, tls=True)
        options = {}
        for role in ("write", "admin"):
            grid.cert("client", "test", role)
            files = grid.folder / f"test-client-{role}"
            options[role] = [
                "--grid", grid.file, "--tls-ca", grid.folder / "test-ca.pem",
                "--tls-cert", f"{files}.pem", "--tls-key", f"{files}.key"]
        admin = options["admin"]
        grid.start(0, "--log", "error")
        app = App(self, CLERK, start=False)
        app.options = [*admin, "--id", "0"]
        app.start()
        done = app.chatroom("entity", "call", *admin, "Clerk", "c", "ask")
        self.assertEqual(done.returncode, 0, done.stderr)
        until(lambda: len(fields(self.lines(*admin), "call", "c")) == 2, "both callbacks wait")

        lines = self.lines(*admin)
        refusal = {"code": "refused", "reason": ANY}
        stored, refused = fields(lines, "call", "c")
        self.assertEqual((stored["origin"], stored["result"], refused["error"]), ("callback", "ok", refusal))
        self.assertEqual(fields(lines, "dead_letter", "c"), [
            {"number": ANY, "age_ms": ANY, "origin": "ask", "route": "store", "message": "nonsense", "error": refusal}])
        self.assert_fails(export(*options["write"]), "admin")
        self.assert_fails(export(*admin, "store"), 'has no entity type "store"')


def relay_first_part(client, server):
    requests = b""
    while requests.count(b"backup more") < 2:
        source = select.select([client, server], [], [])[0][0]
        data = source.recv(1 << 16)
        if not data:
            return
        if source is client:
            requests += data
            server.sendall(data)
        else:
            client.sendall(data)
