"""A test fails if it did not judge or saw data being lost, unless that is accepted. It never fails by bad luck."""

import re
import sys

from tests.entities.test_declarations import Project
from tests.support import program

SAFE = """
import chatroom
from chatroom import testing

@chatroom.entity
class Safe:
    coins: int = 0
    papers: chatroom.Map[int] = chatroom.Map()

    def fill(self, ctx) -> None:
        self.coins += 1
        self.papers["deed"] = 1
"""
ALARM = """
@chatroom.entity
class Alarm:
    is_set: bool = False

    def set(self, ctx) -> None:
        self.is_set = True
"""
# About one seed in ten gets through `open`.
RARE = """
import random

@chatroom.entity
class Lock:
    opened: int = 0

    def open(self, ctx, code: int) -> None:
        if code != 7:
            raise chatroom.Refused("wrong code")
        self.opened += 1

@testing.workload
def burglar(client):
    client.get(Safe, "a").fill()
    client.get(Lock, "a").open(random.randrange(100))

@testing.invariant(Lock)
def counts(lock):
    assert lock.opened > 0
"""
CARD = """
import dataclasses
import chatroom

@dataclasses.dataclass
class Part:
    size: int = 1
    {inner}

def copy_left(state, version):
    return {{**state, "part": {{**state["part"], "left": state["left"]}}}}

@chatroom.entity({options})
class Card:
    uses: int = 0
    part: Part = dataclasses.field(default_factory=Part)
    {fields}

    def use(self, ctx) -> None:
        self.uses += 1
        {change}
"""
NEVER = RARE.replace("!= 7", "!= -1")
GAPS = {"handler-never-succeeds:Lock.open", "invariant-not-evaluated:counts"}


def offered(said: str) -> set[str]:
    return set(re.findall("to accept it: --accept (.*)", said))


class Errors(Project):
    def check(self, source: str, *options: str, status: int, old: str = "") -> str:
        files = {"app.py": source, "old/app.py": old}
        deploy = ["--old=old/app.py"] if old else []
        return self.run_in(files, program(), "test", "app.py", *deploy, *options, status=status)

    def test_code_that_no_seed_reaches_fails_until_each_gap_is_accepted(self) -> None:
        idle = "\n    @chatroom.internal\n    def idle(self, ctx): ...\n@chatroom.task\ndef rest(task): ...\n"
        gaps = {*GAPS, "handler-never-succeeds:Safe.idle", "task-never-succeeds:rest"}
        said = self.check(SAFE + idle + NEVER, "--seeds=1", status=1)
        self.assertEqual(offered(said), gaps)
        self.assertIn("error: not judged: Lock.open was refused every time\n  to mend it: add a workload", said)
        self.assertIn("299 further seeds", said)
        self.assertTrue(said.endswith("failed: 4 errors\n"), said)
        said = self.check(SAFE + idle + NEVER, "--seeds=1", *(f"--accept={gap}" for gap in gaps), status=0)
        self.assertNotIn("further", said)

    def test_few_seeds_do_not_fail_by_bad_luck(self) -> None:
        for old in ("", SAFE + RARE):
            reports = [self.check(SAFE + RARE, f"--seeds={seed}..{seed + 1}", old=old, status=0) for seed in range(3)]
            self.assertIn("further seed", "".join(reports))

    def test_each_seed_leads_to_a_deploy(self) -> None:
        for seed in range(10):
            said = self.check(SAFE.replace("coins", "money"), f"--seeds={seed}..{seed + 1}", old=SAFE, status=1)
            self.assertEqual(offered(said), {"renamed-field:Safe.coins"})

    def test_further_seeds_find_the_bug_behind_a_gap_whatever_the_jobs(self) -> None:
        broken = SAFE + RARE.replace("+= 1", "-= 1")
        reports = {self.check(broken, "--seeds=1000..1002", f"--jobs={jobs}", status=1) for jobs in (1, 2)}
        (report,) = reports
        self.assertRegex(report, r"^seed \d{1,2} violates counts")

    def test_a_replay_need_not_reach_anything(self) -> None:
        script = f"{program()} test app.py; cp fixed.txt app.py; {program()} test app.py --replay sim-failures/*.plan"
        files = {"app.py": SAFE + RARE.replace("+= 1", "-= 1"), "fixed.txt": SAFE + NEVER}
        self.assertIn("never evaluated: counts", self.run_in(files, "sh", "-c", script, status=0))

    def test_a_deploy_that_loses_data_fails_until_that_is_accepted(self) -> None:
        no_map = "\n".join(line for line in SAFE.splitlines() if "papers" not in line)
        for new, loss in [
            (SAFE.replace("coins", "money") + ALARM, "renamed-field:Safe.coins"),
            (no_map + ALARM, "unknown-map:Safe.papers"),
            (SAFE, "unknown-type:Alarm"),
        ]:
            with self.subTest(loss):
                said = self.check(new, "--seeds=3", old=SAFE + ALARM, status=1)
                self.assertIn("error: data lost: ", said)
                self.assertEqual(offered(said), {loss})
                self.check(f"{new}\ntesting.accept({loss!r})", "--seeds=3", "--deny-warnings", old=SAFE + ALARM, status=0)

    def test_a_field_is_lost_whatever_its_value_or_its_new_place(self) -> None:
        def card(fields: str, change: str = "pass", inner: str = "pass", options: str = "") -> str:
            return CARD.format(fields=fields, change=change, inner=inner, options=options)

        outside, inside = card("left: int = 0", "self.left = 5"), card("", "self.part.left = 5", "left: int = 0")
        notes = card("notes: dict[str, int] = {}", "self.notes['a'] = 1")
        papers = "papers: chatroom.Map[int] = chatroom.Map()"
        upgraded = card("", inner="left: int = 0", options="version=2, upgrade=copy_left")
        for old, new, lost in [
            (card("left: int = 100", "self.left = 0"), card("rest: int = 100"), "left"),
            (card("left: float = 1.5", "self.left = 0.0"), card("rest: float = 1.5"), "left"),
            (card("tags: set[int] = {1}", "self.tags.clear()"), card("rest: set[int] = {1}"), "tags"),
            (outside, inside, "left"),
            (inside, outside, "Part.left"),
            (notes, card(papers), "notes"),
            (card("unused: int = 0"), card("currency: str = 'EUR'"), None),
            (outside, card(""), None),
            (outside, card("", inner="other: int = 0"), None),
            (outside, upgraded, None),
            (notes.replace("notes:", f"{papers}; notes:"), card(papers), None),
        ]:
            with self.subTest(old=old, new=new):
                said = self.check(new, "--seeds=2", old=old, status=1 if lost else 0)
                self.assertEqual(offered(said), {f"renamed-field:Card.{lost}"} if lost else set())

    def test_an_invariant_counts_however_it_is_declared(self) -> None:
        imports = "from chatroom import testing\nfrom app import Safe\n"
        rule = "    @testing.invariant(Safe)\n    def rule(safe): return False\n"
        skipped = "--accept invariant-not-evaluated:rule"
        for tests, expected in [
            ("from chatroom.testing import at_rest as check\n@check\ndef rule(world): return False", "violates rule"),
            ("from chatroom.testing import (\n    at_rest,\n)\nat_rest(lambda world: False)", "violates <lambda>"),
            (f"{imports}try:\n{rule}except ImportError: pass", "violates rule"),
            (f"{imports}try:\n    import absent\n{rule}except ImportError: pass", skipped),
            (f"{imports}def test_safe():\n{rule}", skipped),
        ]:
            with self.subTest(tests):
                files = {"app.py": SAFE, "tests/test_app.py": tests}
                self.assertIn(expected, self.run_in(files, program(), "test", "app.py", "--seeds=1", status=1))

    def test_advice_fails_only_if_warnings_are_denied(self) -> None:
        source = SAFE + "        ctx.start(mail)()\n@chatroom.task\ndef mail(task):\n    if task.attempt == 1: raise OSError"
        self.assertIn("warning: the task mail failed", self.check(source, "--seeds=1", status=0))
        self.check(source, "--seeds=1", "--deny-warnings", status=1)

    def test_simulate_follows_the_same_rule(self) -> None:
        command = sys.executable, "-c", "from chatroom import testing; testing.simulate('app.py', seeds=1)"
        files = {"app.py": SAFE, "tests/rules.py": "from chatroom import testing\ntesting.at_rest(print)"}
        self.assertRegex(self.run_in(files, *command, status=1), "(?s)Violation: .*error: not judged: tests/rules.py")
        files["app.py"] += "testing.accept('unused-declaration')"
        self.run_in(files, *command, status=0)
