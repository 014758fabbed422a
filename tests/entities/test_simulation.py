"""`chatroom test` passes the Python examples, and finds the bugs that are injected into them."""

import importlib.util
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT, without_progress

OVERDRAFT = ("amount > self.balance", "self.balance == 0")
FRESH_KEY = ("post(task.id,", "post(os.urandom(8).hex(),")
# A shrunk report has at most this many calls from clients, and lines.
MAX_CALLS, MAX_LINES = 4, 25


class Example:
    """A copy of an example and its tests."""

    def __init__(self, test, name):
        self.test, self.folder = test, Path(tempfile.mkdtemp())
        test.addCleanup(shutil.rmtree, self.folder)
        self.file, self.tests = self.folder / f"{name}.py", self.folder / f"test_{name}.py"
        for file in (self.file, self.tests):
            shutil.copy(ROOT / "examples" / name / file.name, file)

    def patch(self, old, new):
        source = self.file.read_text()
        self.test.assertEqual(source.count(old), 1, old)
        self.file.write_text(source.replace(old, new))

    def run(self, *command, status):
        environment = dict(ENVIRONMENT, PYTHONPATH=str(ROOT / "python"))
        environment["PATH"] = os.pathsep.join([str(program().parent), *os.get_exec_path()])
        done = subprocess.run(command, cwd=self.folder, env=environment, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, timeout=5 * TIMEOUT, check=False)
        self.test.assertEqual(done.returncode, status, done.stdout)
        return without_progress(done.stdout)

    def simulate(self, *options, status):
        return self.run(program(), "test", self.file.name, *options, status=status)


class InjectedBugs(unittest.TestCase):
    def find(self, name, patch, violated, story):
        """Checks that a bug is found and shrunk, and that its replay fails in the same way until it is fixed."""
        example = Example(self, name)
        correct = example.file.read_text()
        example.patch(*patch)
        report, _, command = example.simulate(status=1).partition("replay: ")
        self.assertIn(f" violates {violated}: ", report)
        self.assertRegex(report, re.compile(story, re.DOTALL))
        self.assertIn(report.count("  client  "), range(1, MAX_CALLS + 1), report)
        self.assertLessEqual(report.count("\n"), MAX_LINES, report)
        self.assertEqual(example.run(*command.split(), status=1), report)
        example.file.write_text(correct)
        example.run(*command.split(), status=0)

    def test_wrong_check_of_funds(self):
        self.find("bank", OVERDRAFT, "no_overdraft", r"account.balance = -\d")

    def test_no_refund_after_a_timeout(self):
        patch = ("self._pay(ctx)\n", "self._pay(ctx) if result.ok else ctx.reply(self.caller, self.status)\n")
        self.find("bank", patch, "money_is_conserved", r"approve.*decided.*timed out")

    def test_late_approval_pays_after_the_refund(self):
        # The timer does not cancel the task.
        timer = (
            "        ctx.after(1).expire()\n\n"
            "    @chatroom.internal\n"
            "    def expire(self, ctx):\n"
            "        if self.status == 'approving':\n"
            "            self.status = 'timed out'\n"
            "            self._pay(ctx)\n\n"
        )
        patch = ("\n    def decided(", timer + "    def decided(")
        self.find("bank", patch, "money_is_conserved", r"expire.*decided")

    def test_new_idempotency_key_in_each_attempt(self):
        self.find("bank", FRESH_KEY, "approved_once", r"approve\(.*approve\(")

    def test_outage_of_the_outside_service_is_not_handled(self):
        # A handler calls it, in place of the task.
        patch = ('self.status = "approving"', 'post(ctx.id, {"transfer": "", "amount": 1})')
        self.find("bank", patch, "no-exception", "TimeoutError")

    def test_declined_transfer_is_paid(self):
        self.find("bank", ('"done" if result.value else "declined"', '"done"'), "approved_once", r"decisions = \[False\]")

    def test_caller_is_never_answered(self):
        self.find("bank", ("ctx.refuse(self.caller, result.error)", "pass"), "progress", "never answered")

    def test_second_start_overwrites_a_running_transfer(self):
        patch = ('self.status != "new"', 'self.status not in ("new", "withdrawing")')
        self.find("bank", patch, "progress", r"client +Transfer.*client +Transfer")

    def test_negative_request_overfills_the_bucket(self):
        self.find("limiter", ("not 1 <= tokens <= BURST", "tokens > BURST"), "no-exception", r"tokens\W+-\d")

    def test_idle_keys_are_never_deleted(self):
        self.find("limiter", ("ctx.delete()", "self.tokens = BURST"), "idle_keys_are_forgotten", r"timer .*forget")

    def test_counter_outside_the_state_skips_a_number_when_a_result_is_lost(self):
        service = (
            "\n\n@chatroom.testing.mock('rooms.counters')\n"
            "class counters(dict):\n"
            "    def increment(self, key):\n"
            "        self[key] = self.get(key, 0) + 1\n"
            "        return self[key]\n"
        )
        correct = (ROOT / "examples/rooms/rooms.py").read_text()
        wrong = correct.replace("self.messages += 1", "self.messages = counters.increment(ctx.key)")
        wrong = "import chatroom.testing\n" + wrong + service
        self.find("rooms", (correct, wrong.replace("(io=False)", "")), "numbers_have_no_gap", r"repeat +Room")
        self.find("rooms", (correct, wrong), "no-io", r"say calls the mock of rooms.counters.*rooms.py:\d+")


class Command(unittest.TestCase):
    def test_the_examples_pass(self):
        for name in ("bank", "limiter", "rooms"):
            with self.subTest(name):
                report = Example(self, name).simulate("--seeds", "5", status=0)
                self.assertRegex(report, r"^no violation in 5 seeds: .*\([1-9]\d* repeated\)")

    def test_the_same_seeds_give_the_same_report(self):
        bank = Example(self, "bank")
        bank.patch(*FRESH_KEY)
        self.assertEqual(bank.simulate(status=1), bank.simulate(status=1))

    def test_an_invariant_may_be_in_the_application(self):
        rooms = Example(self, "rooms")
        rooms.tests.unlink()
        invariant = "from chatroom import testing\n@testing.invariant(Room)\ndef quiet(room): return room.messages < 2"
        rooms.file.write_text(rooms.file.read_text() + invariant)
        self.assertIn("violates quiet", rooms.simulate(status=1))

    def test_tests_that_do_not_load_are_an_error_and_no_violation(self):
        rooms = Example(self, "rooms")
        rooms.tests.write_text("from rooms import Rom")
        said = rooms.run(sys.executable, "-c", "from chatroom import testing; testing.simulate('rooms.py')", status=1)
        self.assertRegex(said, r"(?s)RuntimeError: `chatroom test` exited with status 2.*test_rooms.py.*'Rom'")

    @unittest.skipUnless(importlib.util.find_spec("pytest"), "needs pytest")
    def test_pytest_shows_the_report(self):
        rooms = Example(self, "rooms")
        # The worker must get the interpreter that has pytest.
        rooms.tests.write_text("import pytest\n" + rooms.tests.read_text().replace("seeds=20", "seeds=2"))
        self.assertIn("1 passed", rooms.run(sys.executable, "-m", "pytest", status=0))
        rooms.patch("+= 1", "+= 2")
        said = rooms.run(sys.executable, "-m", "pytest", status=1)
        self.assertRegex(said, r"(?s)Violation: seed \d+ violates numbers_have_no_gap.*replay: .*1 failed")
