"""The assistant and the queue on real servers, and the commands that look at their work. The shop is driven in a
browser by tests/browser/entities.py, and under faults by soak_webshop.py."""

import json
import subprocess
import unittest

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT, App, basic, until

import chatroom

EXAMPLES = ROOT / "examples"
# Stores a user as the shop of version 0.1.1 did.
EARLIER_SHOP = """
    import hashlib, os, chatroom

    @chatroom.entity
    class User:
        salt: bytes = b""
        digest: bytes = b""

        def create(self, ctx) -> None:
            self.salt = os.urandom(16)
            self.digest = hashlib.scrypt(b"of-old", salt=self.salt, n=2**14, r=8, p=1)
"""


class Examples(unittest.TestCase):
    def entity(self, app, *words):
        done = app.chatroom("entity", *words)
        self.assertEqual(done.returncode, 0, done.stderr)
        return [line.split("\t") for line in done.stdout.splitlines()]

    def test_the_assistant_streams_and_can_stop_its_tool(self):
        app = App(self, EXAMPLES / "assistant/assistant.py")
        with chatroom.Entities(app.addresses, timeout=TIMEOUT) as client, client.events("Chat", "ann") as events:
            chat, seen = client.get("Chat", "ann"), (event.value for event in events)
            chat.say(text="hello")
            answer = {"role": "assistant", "text": "I have read: hello"}
            tokens = [event["token"] for event in iter(seen.__next__, answer) if "token" in event]
            self.assertEqual(tokens, ["I ", "have ", "read: ", "hello "])

            chat.say(text="research 3000")
            list(iter(seen.__next__, {"progress": 0}))
            self.assertEqual([row[:3] for row in self.entity(app, "pending", "Chat", "ann")], [["work", "task", "research"]])
            self.assertRaisesRegex(chatroom.Refused, "still working", chat.say, text="are you there?")
            chat.stop()
            self.assertEqual(next(seen), {"role": "tool", "text": "(cancelled)"})

            chat.say(text="research 1")
            list(iter(seen.__next__, {"role": "assistant", "text": "I have read: 1 seconds of research"}))
            self.assertEqual(len(chat.history()), 9)
        self.assertIn(["items:            9 in messages"], self.entity(app, "show", "Chat", "ann"))

    def test_the_queue_converts_each_file_and_has_one_schedule(self):
        app = App(self, EXAMPLES / "jobs/jobs.py")
        for number in range(10):
            [[call]] = self.entity(app, "call", "--no-wait", "Queue", "q", "push", json.dumps({"file": f"f{number}"}))
        self.assertEqual(self.entity(app, "result", "Queue", "q", call), [["null"]])
        until(lambda: self.entity(app, "show", "--state", "Queue", "q") == [['{"done":10}']], "all are converted")
        [[name, kind, _, date, _]] = self.entity(app, "pending", "Queue", "q")
        self.assertEqual((name, kind), ("report", "schedule"))
        self.assertRegex(date, r"T0[78]:00:00Z$")
        self.assertIn("attrs.retention", app.chatroom("entity", "result", "Queue", "q", "unknown").stderr)

    def test_the_shop_stores_no_password_and_knows_its_earlier_users(self):
        app = App(self, EARLIER_SHOP, http=True, env={"SHOP_SECRET": "signing-key", "SHOP_MANAGER_PASSWORD": "in-charge"})
        app.post("/User/bob/create")
        app.stop()
        app.file = EXAMPLES / "webshop/main.py"
        app.start()
        logins = [("ann", "grüne:Tür", 200), ("ann", "mistyped", 409), ("ann", "grüne:Tür", 200), ("bob", "mistyped", 409),
                  ("bob", "of-old", 200), ("manager", "signing-key", 409), ("manager", "in-charge", 200)]
        for name, password, status in logins:
            _, challenge = app.post(f"/User/{name}/challenge")
            self.assertEqual(app.post(f"/User/{name}/login", challenge, basic(name, password))[0], status, (name, password))
            self.assertEqual(app.post(f"/User/{name}/login", {"password": password})[0], 403)
        stored = b"".join(file.read_bytes() for file in app.folder.rglob("*") if file.is_file() and file.name != "app.py")
        self.assertTrue(challenge["salt"].encode() in stored, "an argument is found")
        self.assertEqual([password for _, password, _ in logins if password.encode() in stored], [])

    def test_orders_are_found_from_a_shell(self):
        app = App(self, EXAMPLES / "webshop/main.py")
        for key, item in [("ann/1", "chair"), ("bob/1", "lamp"), ("ann/2", "piano"), ("ann/0", "lamp")]:
            self.entity(app, "call", "--caller", key[:3], "Order", key, "place", json.dumps({"item": item}))
        for words, keys in [
            ([], ["ann/0", "ann/1", "ann/2", "bob/1"]),
            (["owner=ann", "--sort=placed", "--reverse", "--limit=2"], ["ann/0", "ann/2"]),
            (["owner>ann", "placed>=2020-01-01T00:00:00Z"], ["bob/1"]),
        ]:
            self.assertEqual(self.entity(app, "find", "Order", *words), [[key] for key in keys])
        self.assertRegex(app.chatroom("entity", "find", "Order", "item=lamp").stderr, "item.*owner")
        self.assertIn("expected a field", app.chatroom("entity", "find", "Order", "=5").stderr)
        for condition, warns in ("owner==ann", True), ("owner=>ann", True), ("owner>=ann", False):
            done = app.chatroom("entity", "find", "Order", condition)
            self.assertEqual((done.returncode, "the operators are" in done.stderr), (0, warns), condition)

    def test_they_pass_their_simulations_without_any_warning(self):
        files = [tests.with_name(tests.name.removeprefix("test_")) for tests in sorted(EXAMPLES.glob("*/test_*.py"))]
        self.assertGreaterEqual(len(files), 6)
        for file in files:
            with self.subTest(file):
                done = subprocess.run([program(), "test", file, "--seeds=5", "--deny-warnings"], env=ENVIRONMENT,
                                      text=True, capture_output=True, timeout=5 * TIMEOUT, check=False)
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
                self.assertRegex(done.stdout, r"(?m)^no violation in 5 seeds")
                self.assertNotIn("accepted", done.stdout)

    def test_they_are_rehearsed_on_a_backup_without_any_warning(self):
        transfer = {"source": "ann", "target": "bob", "amount": 3}
        for name, calls in [
            ("bank/bank.py", [("Account", "ann", "deposit", {"amount": 9}), ("Transfer", "t1", "start", transfer)]),
            ("jobs/jobs.py", [("Queue", "q", "push", {"file": "f"})]),
            ("webshop/main.py", [("Order", f"ann/{item}", "place", {"item": item}) for item in ("chair", "piano")]),
        ]:
            with self.subTest(name):
                file = EXAMPLES / name
                app = App(self, file)
                for *target, arguments in calls:
                    self.entity(app, "call", "--no-wait", "--caller=ann", *target, json.dumps(arguments))
                app.chatroom("backup", "app.backup").check_returncode()
                app.stop()
                done = subprocess.run(
                    [program(), "test", file, "--old", file, "--from=app.backup", "--horizon=4d", "--seeds=5", "--deny-warnings"],
                    cwd=app.folder, env=ENVIRONMENT, text=True, capture_output=True, timeout=5 * TIMEOUT, check=False)
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_an_order_waits_three_days_and_a_sale_is_reported_at_nine(self):
        from webshop import main as shop

        harness = chatroom.Harness(shop.Order, shop.Sales, shop.Stock, shop.User)
        late, approved = (harness.get(shop.Order, key, caller="ann") for key in ("ann/1", "ann/2"))
        late.place("piano")
        approved.place("piano")
        harness.advance(3 * 86400 - 1)
        approved.decide(True)
        self.assertEqual([late.get()[0], approved.get()[0]], ["approving", "paid"])
        harness.advance(1)
        self.assertEqual(late.get()[0], "expired")
        harness.advance(25 * 3600)
        self.assertEqual(sum(total for _, total in harness.get(shop.Sales, "all").last_week()), 4200)
        self.assertEqual(harness.state(shop.Stock, "piano").count, 9)
