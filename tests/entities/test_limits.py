"""`chatroom test` and the limits of size and quota."""

import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT

SHOP = """\
import chatroom
from chatroom import testing

@chatroom.entity
class Order:
    is_placed: bool = False
    is_listed: bool = False

    def place(self, ctx, owner: str):
        self.is_placed = True
        {send}

    def listed(self, ctx, result: chatroom.Result[None]):
        self.is_listed = result.ok

@chatroom.entity
class Gate:
    passed: int = 0

    @chatroom.internal
    def admit(self, ctx, order: str):
        if self.passed != 1500:
            self.passed += 1
            ctx.send(Listing, "all").add(order)

    @chatroom.internal
    def batch(self, ctx, order: str):
        self.passed += 1
        if self.passed % 135 == 0:
            ctx.send(Listing, "all").clear()
        ctx.send(Listing, "all").add(order)

@chatroom.entity
class Listing:
    rows: {rows}

    @chatroom.internal
    def add(self, ctx, order: str):
{add}

    @chatroom.internal
    def clear(self, ctx):
        self.rows.clear()

ROW = 100 * "x"
{rest}
"""
DICT = "dict[str, str] = {}"
LIST = "list[str] = []"
PUT = "self.rows[order] = ROW"
SEND = 'ctx.send(Listing, "all").add(ctx.key)'
HEARD = 'ctx.send(Listing, "all", then=self.listed).add(ctx.key)'
LAST = "self.rows = [*self.rows, order + ROW][-40:]"
# Each variant of the shop uses only some of its handlers.
UNUSED_HANDLERS = "--accept=handler-never-succeeds"
ADVICE = "Listing.rows gains an item for each Order, and about 2300 of them fill a real state: make it a Map"


def shop(rows=DICT, add=PUT, send=SEND, rest=""):
    return SHOP.format(rows=rows, add=textwrap.indent(add, 8 * " "), send=send, rest=textwrap.dedent(rest))


class Limits(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def expect(self, status, code, *options):
        (self.folder / "app.py").write_text(code)
        seeds = [] if "--replay" in options else ["--seeds", "2", "--jobs", "1", UNUSED_HANDLERS]
        done = subprocess.run([program(), "test", "app.py", *seeds, *options], cwd=self.folder, text=True, check=False,
                              env={**ENVIRONMENT, "COLUMNS": "1000"}, capture_output=True, timeout=3 * TIMEOUT)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def deploy(self, status, send=SEND, rest=""):
        """Rehearses a deploy that removes the bound of the collection."""
        (self.folder / "before.py").write_text(shop(add=f"if len(self.rows) < 30:\n    {PUT}", send=send))
        return self.expect(status, shop(send=send, rest=rest), "--old", "before.py")

    def test_an_index_whose_entities_may_be_few_gets_a_warning(self):
        self.assertIn(f"warning: {ADVICE}", self.expect(0, shop()))

    def test_a_new_index_overflows_until_it_is_a_map_or_bounded(self):
        report = self.deploy(1)
        self.assertIn('violates limits: the state of Listing("all") is full, so a call of add is lost', report)
        self.assertRegex(report, r"the limit of a state is lowered from 256 KiB to \d+ bytes")
        self.assertIn(ADVICE, report)
        self.assertLessEqual(len(report.splitlines()), 10, report)
        [plan] = self.folder.glob("sim-failures/*.plan")
        self.assertIn(ADVICE, self.expect(1, shop(), "--replay", plan))
        self.expect(0, shop(rows="chatroom.Map[str] = chatroom.Map()"), "--replay", plan)
        self.expect(0, shop(rows=LIST, add=LAST), "--replay", plan)

    def test_bounded_collections_and_histories_pass(self):
        recent = "self.rows = {key: at for key, at in self.rows.items() if at > ctx.now - 86400} | {order: ctx.now}"
        to_owner = 'if owner in ("ann", "bob"): ctx.send(Listing, owner).add(ctx.key)'
        applications = {
            "the last few": shop(rows=LIST, add=LAST),
            "an exact size": shop(add=f"if len(self.rows) != 40:\n    {PUT}"),
            "a bound before the index": shop(send='ctx.send(Gate, "main").admit(ctx.key)'),
            "a sender that clears it": shop(send='ctx.send(Gate, "main").batch(ctx.key)'),
            "recent ones": shop(rows="dict[str, float] = {}", add=recent),
            "its own timer": shop(add=f"{PUT}\nctx.after(86400).clear()"),
            "a ledger": shop(rows=LIST, add="self.rows.append(order + ROW)", send=to_owner),
        }
        for name, code in applications.items():
            with self.subTest(name):
                self.assertNotIn("Listing.rows", self.expect(0, code))

    def test_what_removes_an_item_follows_the_rules_of_servers(self):
        def visit(begin):
            handlers = """
                def end(self, ctx): ctx.send(Listing, "all").clear()
                def quit(self, ctx, result: chatroom.Result[None]): ctx.delete()
                def abort(self, ctx): ctx.cancel("end")
                def late(self, ctx, result: chatroom.Result[None]): result.ok or self.end(ctx)
                def hang(self, ctx): ctx.after(3600).release(ctx.defer())
                def release(self, ctx, caller: str): ctx.reply(caller, None)
                def count(self, ctx, left: int): ctx.after(1).count(left - 1) if left else self.end(ctx)
                def idle(self, ctx): ...
            """
            workload = 'import datetime, random\n' \
                'testing.workload(lambda client: client.get(Order, f"order-{random.randrange(9)}").place("ann"))'
            send = f"{SEND}; {begin}\n{textwrap.indent(textwrap.dedent(handlers), 4 * ' ')}"
            return shop(send=send, rest=workload)

        later = 'ctx.after(60, name="end").end(); '
        for begin, leaks in {
            later + "ctx.send(Order, ctx.key, then=self.quit).idle()": True,
            later + "ctx.after(30).abort()": True,
            "ctx.at(ctx.date + datetime.timedelta(seconds=60)).end()": False,
            "ctx.at(ctx.date + datetime.timedelta(hours=1)).end()": True,
            "ctx.every(60).end()": False,
            "ctx.every(60).idle()": True,
            "ctx.send(Order, ctx.key, timeout=5, then=self.late).hang()": False,
            "self.count(ctx, 20)": False,
        }.items():
            with self.subTest(begin):
                self.assertEqual("Listing.rows gains" in self.expect(0, visit(begin)), leaks)

    def test_a_callback_hears_of_the_overflow(self):
        self.assertIn(f"warning: {ADVICE}", self.deploy(0, HEARD))
        invariant = """
            @testing.at_rest
            def all_are_listed(world):
                assert all(order.is_listed for order in world.states(Order).values())
        """
        report = self.deploy(1, HEARD, invariant)
        self.assertIn("violates all_are_listed", report)
        self.assertIn("listed() with failed", report)

    def test_only_an_index_that_the_old_code_lacks_counts(self):
        (self.folder / "old").mkdir()
        (self.folder / "old/app.py").write_text(shop())
        self.assertIn(f"note: as in the old code, {ADVICE}", self.expect(0, shop(), "--old", "old/app.py"))
        (self.folder / "old/app.py").write_text(shop(add=f"if len(self.rows) < 30:\n    {PUT}"))
        self.assertIn(ADVICE, self.expect(1, shop(), "--old", "old/app.py"))

    def test_the_limit_on_states_can_be_set(self):
        self.assertNotIn("Listing.rows", self.expect(0, shop(), "--limit", "state=256KiB"))
        self.assertIn("lowered from 256 KiB to 150 bytes", self.expect(1, shop(), "--limit", "state=150"))
        for wrong in ["state=1MiB", "state=0", "size=1", "quota"]:
            self.assertIn("expected", self.expect(2, shop(), "--limit", wrong))

    def test_a_small_quota_refuses_clients_and_holds_sends(self):
        invariants = """
            @testing.at_rest
            def only_accepted_calls_count(world):
                placed = {call.key for call in world.calls(Order) if call.ok}
                listed = {key for listing in world.states(Listing).values() for key in listing.rows}
                assert placed == set(world.states(Order)) == listed
                print("codes", *{call.code for call in world.calls(Order)})
        """
        code = shop(rows="chatroom.Map[str] = chatroom.Map()", rest=invariants)
        report = self.expect(0, code, "--limit", "quota=30", "-s")
        self.assertRegex(report, "codes.* full")
        report = self.expect(1, code + "    assert all(call.ok for call in world.calls(Order))", "--limit", "quota=30")
        self.assertIn("full: Order has reached its quota", report)
        self.assertIn("the quota is lowered to 30 bytes", report)

    def test_a_real_limit_is_told_plainly(self):
        report = self.expect(1, shop(add="for n in range(1025): ctx.after(60, name=str(n)).clear()"))
        self.assertRegex(report, r"violates limits: .* would leave its entity with 1025 timers: expected at most 1024")
        report = self.expect(1, shop(add="self.rows[order] = 3000 * ROW"))
        self.assertRegex(report, "violates no-exception: .*expected at most 262144 bytes")
