"""Handlers and their effects under `chatroom.Harness`, including those of the examples."""

# An entity's defaults are copied for each key.
# ruff: noqa: RUF012

import asyncio
import runpy
import unittest
from collections import defaultdict
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from unittest.mock import ANY

import chatroom

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
BANK = runpy.run_path(str(EXAMPLES / "bank/bank.py"))
Account, Transfer = BANK["Account"], BANK["Transfer"]
Limiter = runpy.run_path(str(EXAMPLES / "limiter/limiter.py"))["Limiter"]


@chatroom.entity
class Notes:
    notes: list[str] = []
    # What `act` does.
    _action = None

    def act(self, ctx):
        return self._action(ctx)

    async def add(self, ctx, note: str) -> list[str]:
        await asyncio.sleep(0)
        self.notes.append(note)
        return self.notes

    def answered(self, ctx, result: chatroom.Result[str], prefix: str = "") -> None:
        self.notes.append(prefix + (result.value if result.ok else result.error))


class Effects(unittest.TestCase):
    def setUp(self):
        self.harness = chatroom.Harness(Notes)

    def act(self, action):
        Notes._action = action
        return self.harness.start(Notes, "a").act()

    def notes(self):
        state = self.harness.state(Notes, "a")
        return state and state.notes

    def test_keys_do_not_share_a_mutable_default(self):
        self.assertEqual([self.harness.get(Notes, key).add(key) for key in "aba"], [["a"], ["b"], ["a", "a"]])

    def test_a_mistake_fails_its_own_call_without_any_effect(self):
        for message, mistake in {
            r"Notes.notes\[0\]: expected a string": lambda entity, ctx: entity.notes.append(1),
            "Notes.nots: expected a field": lambda entity, ctx: setattr(entity, "nots", []),
            "state of Notes: expected at most": lambda entity, ctx: entity.notes.append("é" * 140_000),
            "Notes.add.note: expected a string": lambda entity, ctx: ctx.send(Notes, "b").add(1),
            "Notes.add.note: missing": lambda entity, ctx: ctx.after(1).add(),
            "Notes.ad does not exist": lambda entity, ctx: ctx.after(1).ad(""),
            "Notes.da does not exist": lambda entity, ctx: ctx.send("Notes", "b").da(),
            "Notes.add.x: unknown": lambda entity, ctx: ctx.send("Notes", "c").add(x=1),
            "notes: expected no change after ctx.delete": lambda entity, ctx: ctx.delete() or entity.notes.append(""),
            "no timer after ctx.delete": lambda entity, ctx: ctx.delete() or ctx.after(1).add(""),
            "key: expected": lambda entity, ctx: ctx.send(Notes, "a\tb").add(""),
            "then=Notes.add": lambda entity, ctx: ctx.ask("kv", "get", then=entity.add),
            "answered.x: unknown": lambda entity, ctx: ctx.ask("kv", "get", then=entity.answered, context={"x": 1}),
            "without tabs": lambda entity, ctx: ctx.ask("kv", "a\nb"),
            "ctx.after: expected 0 to": lambda entity, ctx: ctx.after(float("nan")),
            "effects of the call": lambda entity, ctx: [ctx.publish("x" * 250_000) for _ in range(5)],
            "after ctx.defer": lambda entity, ctx: ctx.defer(),
            "a call of ctx.defer": lambda entity, ctx: chatroom.LATER,
        }.items():
            with self.subTest(message), self.assertRaisesRegex(Exception, message):
                self.act(lambda entity, ctx, mistake=mistake: ctx.publish("early") or mistake(entity, ctx))
        self.assertEqual(self.harness.events(Notes, "a"), [])
        self.assertEqual(self.harness.get(Notes, "a").add("fine"), ["fine"])

    def test_the_first_call_gets_the_same_types_as_later_ones(self):
        @chatroom.entity
        class Tally:
            counts: dict[str, int] = defaultdict(int)

            def touch(self, ctx) -> str:
                self.counts["a"] = 1
                return type(self.counts).__name__

        tally = chatroom.Harness(Tally).get(Tally, "a")
        self.assertEqual([tally.touch(), tally.touch()], ["dict", "dict"])

    def test_a_nested_attribute_must_be_declared_or_derived(self):
        @dataclass
        class Item:
            price: int = 1

            def __post_init__(self):
                self.tax = 2 * self.price

            @cached_property
            def total(self):
                return self.price + self.tax

        @chatroom.entity
        class Cart:
            items: list[Item] = [Item()]

            def assign(self, ctx, name: str) -> int:
                setattr(self.items[0], name, 5)
                return self.items[0].total

        cart = chatroom.Harness(Cart).get(Cart, "a")
        self.assertEqual(cart.assign("price"), 7)
        with self.assertRaisesRegex(ValueError, r"Cart.items\[0\].prize: expected what the class derives"):
            cart.assign("prize")

    def test_only_named_timers_replace_each_other(self):
        def set_timers(_, ctx):
            for seconds, name in [(3, None), (2, None), (1, "replaced"), (4, "replaced"), (1, "cancelled")]:
                ctx.after(seconds, name).add(str(seconds))
            ctx.cancel("cancelled")

        self.act(set_timers)
        self.harness.advance(3.999)
        self.assertEqual(self.notes(), ["2", "3"])
        self.harness.advance(0.001)
        self.assertEqual(self.notes(), ["2", "3", "4"])

    def test_timers_that_are_due_together_precede_what_they_send(self):
        def set_timers(_, ctx):
            ctx.after(1, "again").add("replaced")
            ctx.after(1).act()
            for note in "zyxwvutsrqpo":
                ctx.after(1).add(note)
            ctx.after(1, "again").add("A")

        self.act(set_timers)
        Notes._action = lambda entity, ctx: ctx.send(Notes, "a").add("S")
        self.harness.advance(1)
        self.assertEqual("".join(self.notes()), "zyxwvutsrqpoAS")

    def test_an_error_that_nobody_receives_is_a_dead_letter(self):
        @chatroom.entity
        class Door:
            def start(self, ctx):
                ctx.send(Door, "b").knock(times=1)
                ctx.send(Door, "c", then=self.heard).knock(times=2)
                ctx.after(1).knock(times=0)

            def knock(self, ctx, times: int):
                raise chatroom.Refused(f"{1 / times}")

            def heard(self, ctx, result):
                raise chatroom.Refused("deaf")

        harness = chatroom.Harness(Door)
        with self.assertLogs("chatroom", "WARNING") as logs:
            harness.get(Door, "a").start()
            self.assertRaises(chatroom.Refused, harness.get(Door, "a").knock, 1)
            self.assertRaises(ZeroDivisionError, harness.advance, 1)
        letters = [
            chatroom.DeadLetter("Door", "b", "knock", {"times": 1}, "entity", "refused", "1.0"),
            chatroom.DeadLetter("Door", "a", "heard", {}, "callback", "refused", "deaf"),
            chatroom.DeadLetter("Door", "a", "knock", {"times": 0}, "timer", "failed", ANY),
        ]
        self.assertEqual((harness.dead_letters, len(logs.records)), (letters, 3))

    def test_a_callback_gets_its_result_and_context(self):
        for prefix in "12":
            self.act(lambda entity, ctx, p=prefix: ctx.ask("kv", "get", then=entity.answered, context={"prefix": p}))
        self.assertEqual(self.harness.sent, [chatroom.Sent("kv", text="get")] * 2)
        self.harness.sent[1].refuse("no")
        self.harness.sent[0].reply("yes")
        self.assertEqual(self.notes(), ["2no", "1yes"])

    def test_a_retry_keeps_its_id_and_its_place(self):
        attempts = []

        def flaky(entity, ctx):
            entity.notes.append("first")
            attempts.append((ctx.id, ctx.now))
            if len(attempts) < 3:
                raise chatroom.Retry

        self.act(flaky)
        with self.assertRaises(chatroom.UncertainError):
            self.harness.get(Notes, "a").add("second")
        self.harness.advance(0.3)
        self.assertEqual((self.notes(), attempts), (["first", "second"], attempts[:1] * 3))

    def test_an_older_state_is_upgraded_once_and_a_newer_one_is_left_alone(self):
        @chatroom.entity(version=2, upgrade=lambda state, version: {"cents": 100 * state["euros"]})
        class Purse:
            cents: int = 0

            def get(self, ctx) -> int:
                return self.cents

        harness = chatroom.Harness(Purse)
        harness.set_state(Purse, "old", {"euros": 2}, version=1)
        self.assertEqual([harness.get(Purse, "old").get() for _ in range(2)], [200, 200])
        harness.set_state(Purse, "new", {}, version=3)
        with self.assertRaisesRegex(ValueError, "a version up to 2, got 3"):
            harness.get(Purse, "new").get()

    def test_find_has_no_answer_while_a_state_cannot_be_upgraded(self) -> None:
        @chatroom.entity(index=["cents"], version=2, upgrade=lambda state, version: {"cents": 100 * state["euros"]})
        class Purse:
            cents: int = 0

            def get(self, ctx) -> int:
                return self.cents

        harness = chatroom.Harness(Purse)
        harness.set_state(Purse, "old", {"euros": 2}, version=1)
        self.assertEqual(list(harness.find(Purse, cents=200)), ["old"])
        harness.set_state(Purse, "odd", {"dollars": 2}, version=1)
        with self.assertRaisesRegex(chatroom.UnavailableError, "can't be upgraded to version 2"):
            list(harness.find(Purse, cents=200))
        self.assertEqual(list(harness.find(Purse)), ["odd", "old"])

    def test_find_decodes_a_state_only_once_and_sees_changes_between_pages(self) -> None:
        decoded = []

        def upgrade(state, version):
            decoded.append(state["euros"])
            return {"cents": 100 * state["euros"]}

        @chatroom.entity(index=["cents"], version=2, upgrade=upgrade)
        class Purse:
            cents: int = 0

            def get(self, ctx) -> int:
                return self.cents

        harness = chatroom.Harness(Purse)
        for euros, key in enumerate("abc", 1):
            harness.set_state(Purse, key, {"euros": euros}, version=1)
        found = harness.find(Purse, cents__gt=0).order_by("cents")
        page = found.page(1)
        harness.set_state(Purse, "b", {"euros": 4}, version=1)
        self.assertEqual(page.keys + found.page(after=page.next).keys, ["a", "c", "b"])
        self.assertEqual(list(harness.find(Purse, cents=200)), [])
        self.assertEqual(decoded, [1, 2, 3, 4])


class Examples(unittest.TestCase):
    def test_a_transfer_conserves_money_however_it_ends(self):
        for delay, is_approved, outcome, balances in [
            (0, True, "done", [7, 3]),
            (0, False, "declined", [10, 0]),
            (60, True, "timed out", [10, 0]),
        ]:
            harness = chatroom.Harness(Account, Transfer)
            harness.get(Account, "ann").deposit(10)
            harness.hold(BANK["approve"])
            reply = harness.start(Transfer, "t").start("ann", "bob", 3)
            harness.advance(delay)
            for attempt in harness.held(BANK["approve"]):
                attempt.reply(is_approved)
            harness.advance(60)
            self.assertEqual(reply.result(0), outcome)
            self.assertEqual([harness.get(Account, key).get() for key in ("ann", "bob")], balances)

    def test_a_transfer_needs_funds_and_a_new_id(self):
        transfer = chatroom.Harness(Account, Transfer).get(Transfer, "t")
        for reason in ("insufficient funds", "already used"):
            with self.assertRaisesRegex(chatroom.Refused, reason):
                transfer.start("ann", "bob", 3)

    def test_the_limiter_refills_and_forgets(self):
        harness = chatroom.Harness(Limiter)
        limiter = harness.get(Limiter, "ann")
        self.assertEqual([limiter.acquire().allowed for _ in range(11)], [True] * 10 + [False])
        harness.advance(limiter.acquire(3).retry_after)
        self.assertEqual([limiter.acquire(3).allowed, limiter.acquire().allowed], [True, False])
        harness.advance(10)
        self.assertIsNone(harness.state(Limiter, "ann"))
