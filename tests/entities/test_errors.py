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
