"""`chatroom test` uses the invariants and mocks of an application wherever they are, or says that it does not."""

import os
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT, without_progress

COUNTER = """
import chatroom

@chatroom.entity
class Counter:
    count: int = 0

    def add(self, ctx) -> None:
        self.count += 1
"""
FALSE = """
from chatroom import testing

@testing.at_rest
def impossible(world):
    return False
"""
TRUE = FALSE.replace("impossible", "certain").replace("False", "True")
SIMULATE = """
import unittest
from chatroom import testing

class Simulation(unittest.TestCase):
    def test(self):
        testing.simulate("counter.py", seeds=1)
"""


class Project(unittest.TestCase):
    def run_in(self, files, *command, status):
        """Runs a command in a new folder with these files, and returns its output."""
        with tempfile.TemporaryDirectory() as folder:
            for name, source in files.items():
                Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
                Path(folder, name).write_text(textwrap.dedent(source))
                Path(folder, name).chmod(0o755)
            environment = dict(ENVIRONMENT, PYTHONPATH=str(ROOT / "python"))
            environment["PATH"] = os.pathsep.join([str(program().parent), *os.get_exec_path()])
            done = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE,
                                  stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return without_progress(done.stdout)

    def simulate(self, files, *options, status):
        """Tests the first file."""
        return self.run_in(files, program(), "test", next(iter(files)), "--seeds", "2", *options, status=status)

    def discover(self, files, status):
        command = [sys.executable, "-m", "unittest", "discover", "-s", "tests"]
        return self.run_in({"counter.py": COUNTER, **files}, *command, status=status)


class Command(Project):
    def test_tests_that_are_named_after_the_application_are_loaded(self):
        for application, tests in [
            ("my-counter.py", "test_my_counter.py"),
            ("counter.py", "counter_test.py"),
            ("counter.py", "tests/slow/test_counter.py"),
            ("src/shop/counter.py", "tests/test_counter.py"),
        ]:
            with self.subTest(tests):
                files = {application: COUNTER, "src/shop/__init__.py": "", tests: FALSE}
                self.assertIn("violates impossible", self.simulate(files, status=1))

    def test_other_files_are_reported_and_can_be_named(self):
        files = {"counter.py": COUNTER, "tests/rules.py": FALSE, "tests/test_counter.py": "import missing"}
        said = self.simulate(files, status=1)
        self.assertIn("  0 invariants evaluated (0 times)\nnote: found no invariant", said)
        self.assertIn("error: not judged: tests/rules.py has declarations, and was not loaded", said)
        said = self.simulate(files, "--tests", "tests/rules.py", status=1)
        self.assertIn("replay: chatroom test counter.py --tests tests/rules.py --replay", said)
        self.assertIn("typo.py", self.simulate(files, "--tests", "typo.py", status=2))

    def test_the_tests_of_another_application_need_not_be_loaded(self):
        clock = COUNTER.replace("Counter", "Clock") + "# Like a counter.\n"
        for others in [
            {"clock.py": clock + FALSE},
            {"clock.py": clock, "tests/test_clock.py": "# Like a counter." + FALSE},
            {"tests/rules.py": FALSE.replace("False", "world.states(Clock)")},
        ]:
            with self.subTest(list(others)):
                self.simulate({"counter.py": COUNTER, **others}, status=0)
        self.simulate({"counter.py": COUNTER + "import clock", "clock.py": clock, "tests/test_clock.py": FALSE}, status=1)

    def test_a_found_file_that_needs_a_missing_module_is_an_error(self):
        files = {"counter.py": COUNTER + TRUE, "before.py": COUNTER, "tests/test_counter.py": "import missing" + FALSE}
        said = " ".join(self.simulate(files, status=1).split())
        self.assertRegex(said, "error: not judged: tests/test_counter.py has declarations.*No module named 'missing'")
        self.simulate(files, "--accept=unused-declaration:tests/test_counter.py", status=0)
        self.assertIn("ModuleNotFoundError", self.simulate(files, "--old", "before.py", status=2))
        self.simulate({"counter.py": COUNTER, "test_counter.py": "import missing"}, status=2)

    def test_the_tests_of_another_application_of_that_name_are_not_loaded(self):
        files = {"shop/counter.py": COUNTER, "shop/__init__.py": "", "test_counter.py": FALSE}
        self.simulate({**files, "counter.py": COUNTER}, status=0)
        self.simulate({**files, "counter.py": "from shop.counter import Counter"}, status=1)

    def test_the_summary_counts_evaluations_and_names_an_idle_invariant(self):
        source = COUNTER.replace("+= 1", "+= 0") + TRUE + "@testing.invariant(Counter)\ndef idle(counter): ..."
        said = self.simulate({"counter.py": source}, "--accept=invariant-not-evaluated:idle", status=0)
        self.assertIn("  1 invariant evaluated (2 times)\n  accepted: invariant-not-evaluated:idle", said)

    def test_an_invariant_that_returns_something_unevaluated_fails(self):
        for lazy in ("(False for _ in 'a')", "map(bool, [0])", "__import__('asyncio').sleep(0)", "world.states"):
            said = self.simulate({"counter.py": COUNTER + FALSE.replace("False", lazy)}, status=1)
            self.assertIn("it returned an unevaluated", said)

    def test_an_exit_in_a_child_task_is_the_exception_of_its_handler(self):
        source = COUNTER.replace("def add", "async def add").replace("self.count += 1", "await asyncio.gather(leave())")
        source += "import asyncio, sys\nasync def leave(): sys.exit(7)"
        self.assertIn("add: SystemExit: 7", self.simulate({"counter.py": source}, status=1))

    def test_a_worker_need_not_report_its_invariants(self):
        worker = f"""\
            #!{sys.executable}
            import socket
            link = socket.socket(fileno=0).makefile("rw")
            print("manifest\\t{{}}\\nhello\\t1\\tT", file=link, flush=True)
            calls = 'calls\\t[{{"type":"T","key":"k","handler":"h","arguments":{{}}}}]'
            while line := link.readline():
                verb, first = line.split("\\t")[:2]
                answers = {{"reset": "ready", "workload": calls, "task": f"done\\t{{first}}\\treturn\\tok\\t1"}}
                print(answers.get(verb, "holds"), file=link, flush=True)
            """
        self.assertIn("invariants not reported by this worker", self.simulate({"./worker": worker}, status=0))
        self.assertIn("expected a Python application", self.simulate({"./worker": worker}, "--tests", "a", status=2))


class Simulate(Project):
    def test_it_uses_the_declarations_of_its_process(self):
        for files in [
            {"tests/test_all.py": FALSE + SIMULATE},
            {"tests/test_all.py": "import rules" + SIMULATE, "tests/rules.py": FALSE},
            {"tests/test_all.py": SIMULATE, "tests/test_rules.py": FALSE},
        ]:
            with self.subTest(list(files)):
                self.assertIn("violates impossible", self.discover(files, status=1))

    def test_it_leaves_out_what_is_meant_for_another_run(self):
        said = self.discover({
            "clock.py": COUNTER.replace("Counter", "Clock"),
            "tests/test_clock.py": "import clock" + FALSE,
            "tests/test_lax.py": TRUE + SIMULATE,
            "tests/test_strict.py": FALSE + SIMULATE,
        }, status=1)
        self.assertRegex(said, r"(?s)FAIL: test \(test_strict.*Ran 2 tests.*failures=1\)")

    def test_a_declaration_that_the_worker_can_not_repeat_is_an_error(self):
        source = SIMULATE.replace("testing.simulate", "testing.at_rest(lambda world: False); testing.simulate")
        self.assertIn("expected it at the top level of a file", self.discover({"tests/test_all.py": source}, status=1))

    def test_a_pass_without_invariants_warns(self):
        self.assertIn("UserWarning: found no invariant", self.discover({"tests/test_all.py": SIMULATE}, status=0))


PAYMENTS = """
def secret(value):
    def charge(amount=1):
        return value
    return charge

charge = secret("real")

async def refund():
    return "real"

class Gateway:
    def pay(self):
        return "real"
"""
ORDERS = """
import functools, chatroom, payments
import shop.payments
from os import getlogin
from time import ctime
from payments import Gateway, charge as debit, refund

EARLY = Gateway()
TABLE = {"card": functools.partial(debit, 2)}

@chatroom.entity
class Order:
    async def pay(self, ctx) -> None:
        import shop.late
        seen = [debit(), TABLE["card"](), shop.payments.charge(), await refund(), Gateway().pay(), getlogin(), own(),
                shop.late.tax(), ctime()]
        assert seen == ["mock of real"] * 3 + ["mock"] * 6, seen
        assert shop.late.ctime() != "mock"

def own():
    return "real"
"""
MOCKS = """
from chatroom import testing
from payments import charge

@testing.mock("payments.charge")
class Spy:
    def __call__(self, amount=1):
        return "mock of " + charge()

@testing.mock("shop.payments.refund")
async def refund():
    return "mock"

@testing.mock("payments.Gateway")
class Gateway:
    def __call__(self):
        return self

    def pay(self):
        return "mock"

for name in ("os.getlogin", "shop.orders.own", "late.tax", "orders.ctime"):
    testing.mock(name)(lambda: "mock")
"""


class Mocks(Project):
    def test_a_mock_is_used_however_its_target_was_imported(self):
        said = self.simulate({
            "shop/orders.py": ORDERS,
            "shop/__init__.py": "",
            "shop/payments.py": PAYMENTS,
            "shop/late.py": "from time import ctime\ndef tax(): return 'real'",
            "shop/test_orders.py": MOCKS,
        }, status=1)
        self.assertIn("error: not judged: orders.EARLY is a real Gateway", said)
