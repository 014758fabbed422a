"""The runs of `chatroom test --from` go on as the servers of the backup would have."""

import json
import re
import subprocess
import unittest

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT, App, until

# `Setup.fill` leaves every kind of pending work. No workload can make any of it.
OFFICE = """\
import datetime, os, subprocess, time
import chatroom
from chatroom import Refused, Result, testing

DAY = 24 * 3600

@chatroom.entity
class Desk:
    seen: list[str] = []

    def note(self, ctx, text: str) -> int:
        self.seen.append(f"{text} for {ctx.caller}")
        return len(self.seen)

    @chatroom.internal
    def block(self, ctx) -> None:
        while os.path.exists("blocked") and os.environ["OFFICE"] == "real":
            time.sleep(0.05)

    def open(self, ctx) -> None:
        ctx.send(Desk, ctx.key).block()
        ctx.after(0.3).note("timer")
        ctx.send(Clerk, "refuses", delay=0.1, then=self.told, context={"text": "callback"}).refuse()

    def told(self, ctx, result: Result[None], text: str) -> None:
        self.seen.append(f"{text} {result.code} {result.error}")

@chatroom.task(attempts=3, backoff=DAY)
def ship(task: chatroom.Task) -> str:
    if task.attempt == 1:
        raise ConnectionError("the first attempt fails")
    return f"{task.id} {task.attempt > 1} {task.caller}"

@chatroom.entity
class Clerk:
    answers: list[str] = []
    job: str = ""
    since: float = 0
    day: datetime.date = datetime.date.min
    items: chatroom.Map[int] = chatroom.Map()

    def refuse(self, ctx) -> None:
        raise Refused("no")

    def write(self, ctx) -> None:
        ctx.send(Desk, "desk").note("first")
        ctx.send(Desk, "desk", then=self.noted).note("second")

    def noted(self, ctx, result: Result[int]) -> None:
        self.answers.append(f"line {result.value}")

    def wait(self, ctx, lock: str) -> None:
        ctx.send(Lock, lock, then=self.granted, context={"lock": lock}).acquire()

    def granted(self, ctx, result: Result[str], lock: str) -> None:
        self.answers.append(f"{lock} {result.value}")

    def plan(self, ctx) -> None:
        self.job, self.since, self.day = ctx.start(ship, then=self.shipped)(), ctx.now, ctx.date.date()
        self.items.update({f"{number:04}": number for number in range(900)})
        ctx.publish("planned")
        ctx.after(3 * DAY).wake()
        ctx.after(40 * DAY).refuse()
        ctx.every(7 * DAY).weekly()

    def shipped(self, ctx, result: Result[str]) -> None:
        assert not result.ok or result.value == f"{self.job} True ann", result

    @chatroom.internal
    def wake(self, ctx) -> None:
        assert ctx.now >= self.since + 3 * DAY and ctx.caller == "ann"
        assert 2 <= (ctx.date.date() - self.day).days < 100
        self.answers.append(f"woke with {len(self.items)} items, {self.items['0899']} last")

    @chatroom.internal
    def weekly(self, ctx) -> None:
        assert (ctx.date.date() - self.day).days % 7 == 0

@chatroom.entity
class Lock:
    waiting: str = ""

    @chatroom.internal
    def acquire(self, ctx) -> str:
        self.waiting = ctx.defer()
        if ctx.key == "timed":
            ctx.after(2 * DAY).release()
        return chatroom.LATER

    @chatroom.internal
    def release(self, ctx) -> None:
        ctx.reply(self.waiting, "granted")

@chatroom.entity
class Plan:
    account: str = ""

    @chatroom.internal
    def subscribe(self, ctx, account: str) -> None:
        self.account = account
        ctx.after(20 * DAY).renew()

    @chatroom.internal
    def renew(self, ctx) -> None:
        ctx.send(Account, self.account).charge(10)

@chatroom.entity
class Account:
    discount: int = 0
    paid: int = 0

    @chatroom.internal
    def grant(self, ctx, discount: int) -> None:
        self.discount = discount

    @chatroom.internal
    def charge(self, ctx, amount: int) -> None:
        assert self.discount, "this account exists"
        self.paid += max(0, amount - self.discount)

    def statement(self, ctx, copies: int) -> int:
        return self.paid

@chatroom.entity
class Parcel:
    status: str = ""

    @chatroom.internal
    def become(self, ctx, status: str) -> None:
        self.status = status

@chatroom.entity
class Setup:
    def fill(self, ctx) -> None:
        for number in range(150):
            ctx.send(Account, f"a{number}").grant(25 if number == 77 else 1)
        for number in (3, 77):
            ctx.send(Plan, f"p{number}").subscribe(f"a{number}")
        for lock in ("timed", "manual"):
            ctx.send(Clerk, lock).wait(lock)
        ctx.send(Clerk, "planner").plan()
        ctx.send(Parcel, "parcel").become("sent")
        ctx.send(Parcel, "parcel", delay=DAY).become("delivered")

    def announce(self, ctx) -> None:
        ctx.after(DAY).charge_all()

    @chatroom.internal
    def charge_all(self, ctx) -> None:
        for number in range(150):
            ctx.send(Account, f"a{number}").charge(0)

@testing.workload
def customers(client):
    client.get(Account, "ann").statement(1)

@testing.invariant(Account)
def nobody_is_paid(account):
    assert account.paid >= 0

@testing.at_rest
def parcels_arrive(world):
    assert all(parcel.status == "delivered" for parcel in world.states(Parcel).values())
"""
# The invariant fails on purpose once it has seen what it expects, so that a run which skips it is noticed.
EXPECTATION = """
@testing.at_rest
def expectation(world):
    if {key!r} in world.stored({kind}):
        entity = world.states({kind})[{key!r}]
        assert False, f"<{{entity.{field}}}>"
"""


class Past(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        app = cls.app = App(cls, OFFICE, "--call-timeout", "10m", env={"OFFICE": "real"})

        def entity(*words):
            done = app.chatroom("entity", *words)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def wait_for_calls(count):
            until(lambda: re.search(rf"^pending calls: +{count}$", entity("show", "Desk", "desk"), re.MULTILINE), "the calls")

        (app.folder / "blocked").touch()
        entity("call", "Setup", "setup", "fill", "--caller", "ann")
        entity("call", "Setup", "hub", "announce")
        entity("call", "Desk", "desk", "open", "--caller", "bob")
        wait_for_calls(3)
        entity("call", "Desk", "desk", "note", '{"text": "client"}', "--caller", "cat", "--no-wait")
        entity("call", "Clerk", "writer", "write", "--caller", "dan")
        wait_for_calls(6)
        until(lambda: "first attempt fails" in entity("pending", "Clerk", "planner"), "the task has failed once")
        until(lambda: len(entity("keys", "Account").splitlines()) == 150, "the accounts exist")
        until(lambda: [len(entity("keys", kind).splitlines()) for kind in ("Lock", "Plan")] == [2, 2], "all wait")
        assert app.chatroom("backup", "office.backup").returncode == 0
        (app.folder / "blocked").unlink()
        wait_for_calls(0)
        cls.seen = json.loads(entity("keys", "Desk").split("\t")[1])["seen"]
        app.stop()

    def rehearse(self, source, *options, status):
        (self.app.folder / "new.py").write_text(source)
        if "--replay" not in options:
            options = ("--from", "office.backup", "--jobs", "1", *options)
        done = subprocess.run(
            [program(), "test", "new.py", *options], cwd=self.app.folder, capture_output=True, text=True,
            env={**ENVIRONMENT, "COLUMNS": "1000", "OFFICE": "test"}, timeout=4 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout

    def saved(self, report):
        return self.app.folder / re.search(r"--replay (\S+)", report)[1]

    def test_correct_code_raises_no_alarm_and_a_hub_is_bounded(self):
        gaps = "not-checked-at-rest", "handler-never-succeeds", "survey-incomplete:sends"
        accepted = [f"--accept={gap}" for gap in gaps]
        report = self.rehearse(OFFICE, "--old", "app.py", "--seeds", "1", *accepted, status=0)
        self.assertIn("further seeds", report, "one seed does not have all shapes")
        self.assertIn("not-checked-at-rest:Account", report)

    def test_pending_work_goes_on_as_on_the_servers(self):
        for kind, key, field, expected in [
            ("Desk", "desk", "seen", self.seen),
            ("Clerk", "writer", "answers", [f"line {self.seen.index('second for dan') + 1}"]),
            ("Clerk", "timed", "answers", ["timed granted"]),
            ("Clerk", "planner", "answers", ["woke with 900 items, 899 last"]),
        ]:
            with self.subTest(key):
                source = OFFICE + EXPECTATION.format(kind=kind, key=key, field=field)
                self.assertIn(f"<{expected}>", self.rehearse(source, "--seeds", "20", status=1))

    def test_a_harm_that_needs_two_old_entities_is_shrunk_to_them_and_replays_without_the_backup(self):
        harmful = OFFICE.replace("max(0, amount - self.discount)", "amount and amount - self.discount")
        report = self.rehearse(harmful, "--old", "app.py", status=1)
        self.assertIn("violates nobody_is_paid", report)
        self.assertLessEqual(len(report.splitlines()), 8, report)
        self.assertRegex(report, r'backup +Plan\("p77"\) has timer renew in 20d')
        plan = self.saved(report)
        self.assertEqual(sorted(re.findall(r'"past\\t\w+\\t(\w+)\\tstate', plan.read_text())), ["a77", "p77"])
        replay = ("--old", "app.py", "--replay", plan)
        self.assertIn("violates nobody_is_paid", self.rehearse(harmful, *replay, status=1))
        self.rehearse(OFFICE, *replay, status=0)

    def test_a_state_is_reported_with_those_like_it(self):
        report = self.rehearse(OFFICE.replace("account.paid >= 0", "account.discount != 1"), status=1)
        self.assertRegex(report, r"backup +Account\(.*\) has state")
        self.assertIn("148 more", report)

    def test_a_saved_failure_keeps_few_items_of_a_map(self):
        report = self.rehearse(OFFICE.replace("self.items['0899']", "1 / (self.items['0899'] - 899)"), status=1)
        self.assertIn("ZeroDivisionError", report)
        text = self.saved(report).read_text()
        self.assertEqual(("0899" in text, "\\t0001\\t" in text), (True, False))

    def test_no_subprocess_starts(self):
        starts = 'ctx.reply(self.waiting, str(subprocess.call(["touch", "started"])))'
        report = self.rehearse(OFFICE.replace('ctx.reply(self.waiting, "granted")', starts), status=1)
        self.assertIn("violates no-network", report)
        self.rehearse((self.app.folder / "new.py").read_text(), "--replay", self.saved(report), status=1)
        self.assertFalse((self.app.folder / "started").exists())
