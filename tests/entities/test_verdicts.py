"""Status 0 means safe to deploy: ordinary edits of a billing application, under `chatroom test`."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, program, rust_example
from tests.support.entities import TIMEOUT, App, without_progress

BILLING = """\
import random, time
from dataclasses import dataclass
from datetime import timedelta

import chatroom
from chatroom import Context, Result, testing

TEMPLATES = {"receipt": "Thank you.", "dunning": "Please pay."}

@dataclass
class Line:
    cents: int = 0

@dataclass
class Bill:
    total: int = 0

@dataclass
class Receipt:
    number: str = ""

def post(text): raise NotImplementedError

@chatroom.task(attempts=3)
def charge(task, bill: Bill) -> Receipt:
    answer = post(str(bill.total))
    return Receipt(answer["id"])

@chatroom.task(attempts=2)
def mail(task, template: str) -> str:
    return TEMPLATES[template]

@chatroom.entity(index=["plan"])
class Account:
    plan: str = ""
    paid: str = ""
    lines: chatroom.Map[Line] = chatroom.Map()

    def subscribe(self, ctx: Context) -> None:
        self.plan = "gold"
        self.lines["fee"] = Line(900)
        ctx.start(charge, then=self.charged, delay=3600)(Bill(900))
        ctx.start(mail, delay=7200)("dunning")
        ctx.at(ctx.date + timedelta(days=9)).renew()

    def charged(self, ctx: Context, result: Result[Receipt]) -> None:
        if result.ok:
            self.paid = result.value.number

    @chatroom.internal
    def renew(self, ctx: Context) -> None:
        self.paid = ""

testing.mock(f"{__name__}.post", fails=TimeoutError)(lambda text: {"id": "r1", "status": random.choice([200, 500])})
"""
BOTH = ("--old", "old/app.py", "--from", "app.backup")
OLD = BOTH[:2]
FROM = BOTH[2:]
ACCEPTS_MAIL = ("--deny-warnings", "--accept=old-code-fails:mail", "--accept=task-never-succeeds:mail")
ANSWER = "    answer = post(str(bill.total))\n"
WRAPS = """\
    try:
        answer = post(str(bill.total))
    except TimeoutError as error:
        raise TypeError("no answer") from error
"""
CHECKS_STATUS = {ANSWER: ANSWER + '    if answer["status"] == 500: raise OSError("status 500")\n'}
UNKNOWN_TEMPLATE = {'("dunning")': '("welcome")'}
UPGRADES_LINES = {
    "cents": "amount",
    "Map()": "Map(version=2, upgrade=lambda line, _: {'amount': line['cents']})",
    "testing.mock(": "@testing.invariant(Account)\n"
                     "def whole(account): assert all(line.amount == 900 for line in account.lines.values())\n"
                     "testing.mock(",
}
SLEEPS = {"    return TEMPLATES": "    time.sleep(60)\n    return TEMPLATES"}
OVERSLEEPS = {"    return TEMPLATES": "    time.sleep(6000)\n    return TEMPLATES"}
POLLS = {ANSWER: ANSWER + '    while answer["status"] != 201: time.sleep(100)\n'}

# What is replaced, the options that must each find it, and what they say.
HARMFUL = [
    ({"plan": "tier"}, [OLD, FROM], "error: data lost: .* data in plan"),
    ({"cents": "amount"}, [OLD, FROM], "error: data lost: .* data in Line.cents.*version=2, upgrade="),
    ({**UPGRADES_LINES, "['cents']": "['cent']"}, [FROM], "violates servable: .*KeyError"),
    ({"lines": "items"}, [BOTH], "has no map"),
    ({"total": "amount"}, [OLD, FROM], "total"),
    ({"template:": "name:", "[template]": "[name]"}, [BOTH], "violates stuck"),
    ({"Result[Receipt]": "Result[int]"}, [BOTH], "violates"),
    ({"renew": "extend"}, [BOTH], "violates stuck"),
    ({"charged": "settled"}, [BOTH], "violates stuck"),
    ({"mail": "send_mail"}, [BOTH], "violates stuck"),
    ({'"dunning":': '"reminder":'}, [OLD, BOTH], r"violates no-exception: the task mail .*KeyError.*app.py:\d+"),
    ({'answer["id"]': 'answer["ID"]'}, [OLD, BOTH], "violates no-exception: the task charge .*KeyError"),
    ({'answer["id"]': 'answer["ID"]'}, [FROM], r"error: not judged: the task charge .*KeyError: 'ID' \(app.py:\d+\)"),
    (OVERSLEEPS, [OLD, BOTH], "violates no-exception: the task mail .*no result within"),
    (POLLS, [OLD], "violates no-exception: the task charge .*no result within"),
    (UNKNOWN_TEMPLATE, [OLD], "error: not judged: the task mail .*KeyError: 'welcome'"),
    ({"lambda text: {": "lambda text: int(text) and {", "str(bill.total)": "'nine'"}, [OLD], "charge"),
]
HARMLESS = [
    {},
    {"    cents: int = 0\n": "    cents: int = 0\n    tax: int = 0\n", "Please pay": "Pay"},
    {"    paid: str": "    note: str = ''\n    paid: str", "attempts=3": "attempts=4"},
    {ANSWER: WRAPS},
    UPGRADES_LINES,
    {ANSWER: ANSWER + "    time.sleep(random.choice([1, 6000]))\n"},
]


def edited(edits):
    source = BILLING
    for before, after in edits.items():
        assert before in source, before
        source = source.replace(before, after)
    return source


class Rehearsals(unittest.TestCase):
    def run_test(self, *words, status):
        done = subprocess.run(
            [program(), "test", *words, "--jobs", "1"], cwd=self.folder, text=True,
            env={**ENVIRONMENT, "COLUMNS": "1000"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            timeout=4 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return without_progress(done.stdout)

    @classmethod
    def back_up(cls, code):
        app = App(cls, code)
        cls.folder = app.folder
        assert app.chatroom("entity", "call", "Account", "ann", "subscribe").returncode == 0
        assert app.chatroom("backup", "app.backup").returncode == 0
        app.stop()


class Python(Rehearsals):
    @classmethod
    def setUpClass(cls):
        cls.back_up(BILLING)
        (cls.folder / "old").mkdir()

    def rehearse(self, edits, *options, status, old=None, seeds="2"):
        (self.folder / "app.py").write_text(edited(edits))
        (self.folder / "old/app.py").write_text(edited(old or {}))
        return self.run_test("app.py", "--seeds", seeds, *options, status=status)

    def test_harmful_edits_fail(self):
        for edits, ways, said in HARMFUL:
            for options in ways:
                with self.subTest(edits=edits, options=options):
                    self.assertRegex(self.rehearse(edits, *options, status=1), said)

    def test_harmless_edits_pass(self):
        for edits in HARMLESS:
            with self.subTest(edits):
                self.rehearse(edits, *BOTH, "--deny-warnings", status=0)

    def test_a_task_that_raises_on_purpose_is_no_violation(self):
        self.assertNotIn("warning", self.rehearse(CHECKS_STATUS, *BOTH, old=CHECKS_STATUS, status=0))
        said = self.rehearse(UNKNOWN_TEMPLATE, *BOTH, old=UNKNOWN_TEMPLATE, status=1)
        self.assertRegex(said, "error: not judged: the task mail .*KeyError.*\n.*\n.*task-never-succeeds:mail")
        for options in (BOTH, FROM, ()):
            with self.subTest(options):
                self.assertRegex(self.rehearse(CHECKS_STATUS, *options, status=0), "warning: the task .*status 500")
        said = self.rehearse(UNKNOWN_TEMPLATE, "--accept=task-never-succeeds:mail", status=0)
        self.assertRegex(said, "warning: the task .*KeyError")

    def test_without_old_code_a_pending_task_that_never_passes_is_an_error(self):
        for edits, reason in [({'"dunning":': '"reminder":'}, "KeyError"), (OVERSLEEPS, "no result within")]:
            with self.subTest(edits):
                self.assertRegex(self.rehearse(edits, *FROM, status=1), f"error: not judged: the task mail .*{reason}")

    def test_a_timeout_counts_only_against_the_deploy_that_causes_it(self):
        hurried = {**SLEEPS, "attempts=2": "attempts=2, timeout=30"}
        self.assertIn("not in the old code: no result within", self.rehearse(hurried, *OLD, old=SLEEPS, status=1))
        self.rehearse(hurried, *OLD, *ACCEPTS_MAIL, old=hurried, status=0)

    def test_a_task_is_broken_although_it_shares_a_failure_with_the_old_code(self):
        said = self.rehearse({**CHECKS_STATUS, 'answer["id"]': 'answer["ID"]'}, *OLD, old=CHECKS_STATUS, status=1)
        self.assertRegex(said, "violates no-exception: the task charge .*KeyError")

    def test_a_task_that_gets_through_at_a_later_attempt_is_not_broken(self):
        waits = {"    return TEMPLATES": "    if task.attempt == 1: raise OSError('not ready')\n    return TEMPLATES",
                 "attempts=2": "attempts=20"}
        self.assertRegex(self.rehearse(waits, *OLD, status=0), "warning: the task mail .*not ready")
        cancels = {"delay=7200)(\"dunning\")": "name='mail')('dunning'); ctx.after(0.3).give_up()",
                   "    def charged": "    @chatroom.internal\n    def give_up(self, ctx): ctx.cancel('mail')\n    def charged"}
        self.assertRegex(self.rehearse({**waits, **cancels}, *OLD, old=cancels, status=0), "warning: .*not ready")

    def test_a_broken_task_that_needs_the_mocks_memory_is_an_error(self):
        remembers = {
            "    return TEMPLATES": "    if not ledger.has_charge(): raise OSError('no charge')\n    return TEMPLATES",
            ANSWER: "    ledger.charge()\n" + ANSWER,
            "def post(": "ledger = object()\n"
                         "@testing.mock(f'{__name__}.ledger', fails=False)\n"
                         "class Ledger:\n"
                         "    is_charged = False\n"
                         "    def charge(self): self.is_charged = True\n"
                         "    def has_charge(self): return self.is_charged\n"
                         "def post(",
        }
        self.rehearse(remembers, *OLD, "--deny-warnings", old=remembers, status=0)
        said = self.rehearse({**remembers, '"dunning":': '"reminder":'}, *OLD, old=remembers, status=1)
        self.assertRegex(said, "error: not judged: the task mail .*KeyError")
        waits = {**remembers, "raise OSError('no charge')": "time.sleep(6000)"}
        self.rehearse(waits, *OLD, "--deny-warnings", old=waits, status=0)
        said = self.rehearse({**waits, "not ledger.has_charge()": "ledger.has_charge() != 'yes'"},
                             *OLD, old=waits, status=1)
        self.assertRegex(said, "error: not judged: the task mail .*no result within")

    def test_a_task_that_a_rollback_breaks_is_an_error(self):
        welcomes = {**UNKNOWN_TEMPLATE, '"receipt":': '"welcome":'}
        said = self.rehearse(welcomes, *OLD, "--rollback", status=1, seeds="6")
        self.assertRegex(said, "error: data lost: a rollback breaks the task mail: KeyError")
        self.rehearse({}, *OLD, "--rollback", *ACCEPTS_MAIL, old={'"dunning":': '"reminder":'}, status=0, seeds="6")

    def test_a_broken_task_fails_its_replay_until_it_is_mended(self):
        broken = {'"dunning":': '"reminder":'}
        hint = self.rehearse(broken, *BOTH, status=1).partition("replay: chatroom test ")[2].split()
        self.assertIn("KeyError", self.run_test(*hint, status=1))
        (self.folder / "app.py").write_text(BILLING)
        self.run_test(*hint, status=0)

    def test_a_renamed_field_of_a_result_is_an_error(self):
        at_once = {", delay=3600": ""}
        said = self.rehearse({**at_once, "number": "code"}, *OLD, old=at_once, status=1, seeds="12")
        self.assertRegex(said, "error: data lost: the result for Account.charged has data in (number|code)")

    def test_a_timer_beyond_the_horizon_is_reached_without_the_backup(self):
        later = {"    def subscribe": "    def wait(self, ctx): ctx.after(90 * 86400).wake()\n"
                                      "    @chatroom.internal\n    def wake(self, ctx): ...\n    def subscribe"}
        self.assertIn("further seeds", self.rehearse(later, *FROM, "--horizon", "1d", status=0, seeds="1"))

    def test_a_run_in_the_survey_counts(self):
        said = self.rehearse({"def subscribe": "def look(self, ctx): ...\n    @chatroom.internal\n    def subscribe"},
                             *FROM, "--horizon", "1s", "--accept=handler-never-succeeds", status=0, seeds="1")
        self.assertIn("accepted: handler-never-succeeds:Account.subscribe\n", said)


class Rust(Rehearsals):
    """The name of the executable chooses its version."""

    @classmethod
    def setUpClass(cls):
        cls.programs = Path(tempfile.mkdtemp(prefix="chatroom-"))
        cls.addClassCleanup(shutil.rmtree, cls.programs)
        for name in ("billing", "billing-renamed", "billing-aliased", "billing-upgraded", "billing-broken", "billing-slow"):
            shutil.copy(rust_example("studio"), cls.programs / name)
        cls.back_up(cls.programs / "billing")

    def rehearse(self, name, options, status):
        options = [self.programs / "billing" if word == "old/app.py" else word for word in options]
        return self.run_test(self.programs / name, "--seeds", "2", "--deny-warnings", *options, status=status)

    def test_harmful_edits_fail(self):
        for options, verdict in [(OLD, "violates no-exception"), (FROM, "error: not judged")]:
            with self.subTest(options):
                said = self.rehearse("billing-renamed", options, 1)
                self.assertRegex(said, "error: data lost: .*lines has data in cents.*upgrade_item")
                self.assertIn("error: data lost: a stored Account has data in cents", said)
                self.assertIn("--accept renamed-field:Account.lines.cents", said)
                self.rehearse("billing-renamed", [*options, "--accept=renamed-field:Account"], 0)
                self.assertRegex(self.rehearse("billing-broken", options, 1), f"{verdict}: .*template")
                self.assertRegex(self.rehearse("billing-slow", options, 1), f"{verdict}: .*no result within")

    def test_harmless_edits_pass(self):
        for name in ("billing", "billing-aliased", "billing-upgraded"):
            with self.subTest(name):
                self.rehearse(name, BOTH, 0)
