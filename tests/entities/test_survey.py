"""What `chatroom test --from` finds in all entities of a backup before it runs any seed."""

import subprocess
import unittest

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT, App, until, without_progress

SHOP = """\
from typing import Optional

import chatroom
from chatroom import Context, testing

@chatroom.entity
class Account:
    mail: Optional[str] = ""
    points: int = 0
    note: str = ""

    @chatroom.internal
    def open(self, ctx: Context, mail: Optional[str], points: int, note: str) -> None:
        self.mail, self.points, self.note = mail, points, note

    def earn(self, ctx: Context) -> None:
        self.points += 1

    def contact(self, ctx: Context) -> Optional[str]:
        return self.mail

@chatroom.entity
class Order:
    parts: int = 0

    @chatroom.internal
    def place(self, ctx: Context, parts: int, days: int) -> None:
        self.parts = parts
        if days < 30:
            ctx.after(86400 * days).settle()
        else:
            ctx.after(86400 * days).archive()

    @chatroom.internal
    def settle(self, ctx: Context) -> None:
        self.parts = 0

    @chatroom.internal
    def archive(self, ctx: Context) -> None:
        self.parts = -1

    @chatroom.internal
    def jam(self, ctx: Context) -> None:
        raise chatroom.Retry("the gate is shut")

@chatroom.entity
class Setup:
    done: bool = False

    def fill(self, ctx: Context) -> None:
        self.done = True
        ctx.send(Order, "jammed").jam()
        ctx.send(Order, "far").place(1, 90)
        for n in range(40):
            ctx.send(Order, f"o{n}").place(n + 1, 10)
        for n in range(600):
            mail = None if n == 345 else f"user{n}@shop.org"
            ctx.send(Account, f"a{n}").open(mail, -5 if n in (77, 599) else 100, "x" * 140_000 * (n == 3))

testing.workload(lambda client: client.generate(Account))
"""
NO_DEBTS = """
@testing.invariant(Account)
def no_debts(account):
    assert account.points >= 0
"""
POST_TESTS = """
from chatroom import testing

@testing.invariant(Box)
def is_poor(box):
    assert box.coins != 35
"""
RELEASED = ROOT / "tests/released/2b7bf95"


class Survey(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        app = App(cls, SHOP)
        cls.folder = app.folder
        assert app.chatroom("backup", "empty.backup").returncode == 0
        assert app.chatroom("entity", "call", "Setup", "setup", "fill").returncode == 0

        def count(*words):
            return len(app.chatroom("entity", "keys", *words).stdout.splitlines())

        until(lambda: (count("Account"), count("Order"), count("Order", "--stuck")) == (600, 41, 1), "all have run")
        assert app.chatroom("backup", "shop.backup").returncode == 0
        app.stop()

    def rehearse(self, new, *options, status, old=None, backup="shop.backup", seeds="1"):
        (self.folder / "new.py").write_text(new)
        if old:
            (self.folder / "old.py").write_text(old)
            options = ("--old", "old.py", *options)
        if "--jobs" not in options:
            options = ("--jobs", "1", *options)
        # What the survey finds needs no further seeds.
        options += ("--accept=handler-never-succeeds", "--accept=shapes-left-out")
        done = subprocess.run(
            [program(), "test", "new.py", "--from", backup, "--seeds", seeds, *options], cwd=self.folder, text=True,
            env={**ENVIRONMENT, "COLUMNS": "1000"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            timeout=4 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return without_progress(done.stdout)

    def test_what_is_no_fault_of_the_deploy_is_an_error(self):
        new = SHOP.replace("archive(", "shelve(").replace("note", "remark") + NO_DEBTS
        new = new.replace("@chatroom.entity\nclass Setup", "class Setup")
        report = self.rehearse(new, old=SHOP + NO_DEBTS, status=1)
        for warning in [
            'left out Order("jammed"), already stuck in the backup: the gate is shut',
            'left out Account("a77") and 1 more, where the old code violates no_debts too',
            'archive of Order("far") is due after the horizon',
            'the code has no type Setup, so it can\'t reach Setup("setup")',
            "a stored Account has data in note, which the code does not know, and lacks remark",
            'the state of Account("a3") is above half of the limit of 256 KiB, with 136 KiB',
            "shapes-left-out",
        ]:
            self.assertIn(warning, report)
        self.assertEqual(report.count("was renamed"), 1)

    def test_every_state_is_checked_alike_by_any_number_of_jobs(self):
        one, three = (self.rehearse(SHOP + NO_DEBTS, "--jobs", jobs, old=SHOP, status=1) for jobs in "13")
        self.assertRegex(one, r"(?s)violates no_debts.*a77.*1 more entity")
        self.assertEqual(one, three)

    def test_a_crash_is_blamed_on_its_state(self):
        dies = NO_DEBTS.replace("assert account.points >= 0", "account.points >= 0 or os._exit(3)")
        self.assertRegex(self.rehearse(f"import os\n{SHOP}{dies}", status=1), r"(?s)violates no-crash.*a77")

    def test_a_survey_that_ends_early_is_an_error(self):
        dies = "account.mail in ('user1@shop.org', 'user2@shop.org') and os._exit(3)"
        code = f"import os\n{SHOP}" + NO_DEBTS.replace("assert account.points >= 0", dies)
        report = self.rehearse(code, old=code, status=1)
        self.assertRegex(report, r"not judged: only \d+ of the backup's 643 .*\n.*\n.*survey-incomplete:states")

    def test_a_failure_that_no_run_confirms_is_an_error(self):
        rarely = SHOP.replace("self.parts = 0", "assert self.parts != 23 or next(LUCK), 'bad luck'")
        report = self.rehearse(rarely + "import itertools\nLUCK = itertools.count()\n", status=1)
        self.assertRegex(report, r"not judged: .*o22.*bad luck.*\n.*\n.*failure-not-confirmed:Order.settle")

    def test_every_pending_call_is_tried(self):
        report = self.rehearse(SHOP.replace("self.parts = 0", "self.parts //= self.parts - 23"), status=1)
        self.assertRegex(report, r"(?s)ZeroDivisionError.*o22")
        report = self.rehearse(SHOP.replace("settle(", "close("), old=SHOP, status=1)
        self.assertRegex(report, r"(?s)settle.*39 more entities")

    def test_the_workload_is_tried_on_a_rare_state(self):
        report = self.rehearse(SHOP.replace("return self.mail", "return self.mail.lower()"), seeds="50..51", status=1)
        self.assertRegex(report, r"(?s)AttributeError.*a345")

    def test_a_type_that_is_gone_must_have_no_work_and_no_successor(self):
        report = self.rehearse(SHOP.replace("Setup", "Start"), status=1)
        self.assertRegex(report, r"violates servable: .*has no type Setup")
        report = self.rehearse(SHOP.replace("@chatroom.entity\nclass Order", "class Order"), status=1)
        self.assertRegex(report, r"violates servable: .*has no type Order")

    def test_the_hint_of_a_failure_that_no_run_shows_fails_again(self):
        once = "import itertools\nn = itertools.count()\ntesting.invariant(Account)(lambda account: next(n) != 100)\n"
        report, _, hint = self.rehearse(SHOP + once, status=1).partition("replay: chatroom ")
        for words, status, text in [(hint, 1, report), (hint.replace("--from shop.backup", ""), 2, "expected --from")]:
            done = subprocess.run([program(), *words.split()], cwd=self.folder, env={**ENVIRONMENT, "COLUMNS": "1000"},
                                  text=True, capture_output=True, timeout=4 * TIMEOUT, check=False)
            self.assertEqual(done.returncode, status, done.stderr)
            self.assertIn(text, done.stdout + done.stderr)

    def test_a_released_backup_opens(self):
        report = self.rehearse((RELEASED / "post.py").read_text() + POST_TESTS, status=1,
                               backup=RELEASED / "entities-backup/post.backup")
        self.assertRegex(report, r'(?s)violates is_poor.*Box\("k34"\).*1 more entity')

    def test_the_backup_of_another_application_is_refused(self):
        report = self.rehearse(SHOP, old=SHOP, backup=RELEASED / "entities-backup/post.backup", status=2)
        self.assertIn("which neither version knows", report)

    def test_another_file_is_refused(self):
        whole = (self.folder / "shop.backup").read_bytes()
        (self.folder / "short.backup").write_bytes(whole[:-9])
        (self.folder / "flipped.backup").write_bytes(whole.replace(b"user77@", b"user78@"))
        for file, reason in [
            ("short.backup", "is damaged or cut short"),
            ("flipped.backup", "is damaged or cut short"),
            ("empty.backup", "has no entities: its entity types are empty"),
            ("app.py", "is not a backup"),
            (RELEASED / "kv-backup/kv.backup", "is the backup of a key-value store"),
            (RELEASED / "agents-backup/farm.backup", "has no entities, but only the agents"),
        ]:
            with self.subTest(file):
                self.assertIn(f"{file} {reason}", self.rehearse(SHOP, backup=file, status=2))
