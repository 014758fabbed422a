"""`chatroom test --old` tells harmful deploys from safe ones, and calls also come after long times."""

import re
import shlex
import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT

LOANS = """
    import chatroom
    from chatroom import testing

    DAY = 24 * 3600

    @chatroom.entity
    class Book:
        reader: str = ""
        fines: int = 0
        overdue: int = 0

        def lend(self, ctx, reader: str) -> None:
            if self.reader or not reader:
                raise chatroom.Refused("not available")
            self.reader = reader
            ctx.after(14 * DAY, name="due").fine(5)

        @chatroom.internal
        def fine(self, ctx, euros: int) -> None:
            self.overdue += 1
            self.fines += euros

        def give_back(self, ctx) -> None:
            self.reader = ""
            ctx.cancel("due")

    @testing.invariant(Book)
    def fines_add_up(book):
        assert book.fines == 5 * book.overdue
"""
POLLS = """
    import chatroom
    from chatroom import testing

    @chatroom.entity
    class Export:
        status: str = "new"
        since: float = 0

        def start(self, ctx) -> None:
            if self.status == "new":
                self.status, self.since = "polling", ctx.now
                ctx.after(60).poll(1)

        @chatroom.internal
        def poll(self, ctx, count: int) -> None:
            if count < 70:
                ctx.after(60).poll(count + 1)
            else:
                self.status = "gave up"

    @testing.workload
    def one_export(client):
        client.get(Export, "a").start()

    @testing.at_rest
    def all_end(world):
        assert all(export.status == "gave up" for export in world.states(Export).values())
"""
PERSISTS = """
    import chatroom
    from chatroom import testing

    @chatroom.task(attempts=2)
    def mail(task) -> None:
        pass

    @chatroom.entity
    class Letter:
        is_sent: bool = False

        def post(self, ctx) -> None:
            ctx.start(mail, name="mail", then=self.mailed)()

        def mailed(self, ctx, result: chatroom.Result[None]) -> None:
            self.is_sent |= result.ok
            if result.code in ("failed", "timeout"):
                ctx.start(mail, name="mail", delay=60, then=self.mailed)()

    @testing.at_rest
    def all_are_sent(world):
        assert len(world.states(Letter)) == len({call.key for call in world.calls(Letter)})
        assert all(letter.is_sent for letter in world.states(Letter).values())
"""
TWO_BUGS = """
    import chatroom
    from chatroom import testing

    @chatroom.entity
    class Jar:
        coins: int = 0

        def add(self, ctx) -> None:
            self.coins += 1

        def share(self, ctx) -> float:
            if self.coins > 1:
                raise KeyError(self.coins)
            return 1 / (self.coins // 2)

    @testing.workload
    def fills_first(client):
        for _ in range(9):
            client.get(Jar, "a").add()
        client.get(Jar, "a").share()
"""
RENAMED_TIMER = [(".fine(5)", ".charge(5)"), ("def fine(", "def charge(")]
IN_CENTS = [(".fine(5)", ".fine(500)"), ("== 5 *", "== 500 *")]
UPGRADE = "@chatroom.entity(version=2, upgrade=lambda old, _: {**old, 'late': old['overdue']})"
RENAMED_FIELD = [("overdue", "late")]
UPGRADED = [*RENAMED_FIELD, ("@chatroom.entity", UPGRADE)]
CRASHES = [('            self.reader = ""\n', '            self.reader = self.reader[0] and ""\n')]
FINES_BOB = [("self.reader = reader", "self.reader = reader; self.fines += reader == 'bob'")]


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def write(self, version, source, edits):
        for old, new in edits:
            self.assertIn(old, source)
            source = source.replace(old, new)
        (self.folder / version).mkdir(exist_ok=True)
        (self.folder / version / "app.py").write_text(textwrap.dedent(source))

    def command(self, *arguments, status):
        done = subprocess.run([program(), *arguments], cwd=self.folder, env=dict(ENVIRONMENT, COLUMNS="1000"),
                              capture_output=True, text=True, timeout=5 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout or done.stderr


class Deploys(Case):
    def deploy(self, new, *options, old=(), status):
        self.write("old", LOANS, old)
        self.write("new", LOANS, new)
        seeds = "100" if status else "10"
        return self.command("test", "new/app.py", "--old", "old/app.py", "--seeds", seeds, *options, status=status)

    def assert_story(self, report, *lines):
        self.assertRegex(report, re.compile(".*".join(lines), re.DOTALL))
        self.assertLessEqual(report.count("\n"), 15, report)

    def test_a_timer_whose_handler_is_gone_needs_no_invariant(self):
        report = self.deploy(RENAMED_TIMER, status=1)
        self.assert_story(report, "old +Book.*lend", "deploy", r"14d.*new +Book.*fine")
        hint = shlex.split(report.splitlines()[-1])[2:]
        self.assertEqual(self.command(*hint, status=1).splitlines(), report.splitlines()[:-1])
        self.assertIn("--old", self.command("test", "new/app.py", *hint[-2:], status=2))
        self.command("test", "new/app.py", "--seeds", "5", status=0)

    def test_a_deploy_comes_days_into_a_run(self):
        report = self.deploy(RENAMED_FIELD, status=1)
        self.assert_story(report, "violates fines_add_up", r"14d.*old +Book.*fine", "deploy")

    def test_a_pending_argument_changes_its_meaning(self):
        self.assert_story(self.deploy(IN_CENTS, status=1), "violates fines_add_up", "old +Book.*lend", "deploy")

    def test_a_renamed_class_leaves_its_entities_behind(self):
        self.assert_story(self.deploy([("Book", "Volume")], status=1), "violates servable: .*no type Book")

    def test_a_renamed_class_gets_calls_although_only_the_new_code_has_a_workload(self):
        workload = '    testing.workload(lambda client: client.get(Book, "a").lend("ann"))\n    @testing.invariant'
        new = [("    @testing.invariant", workload), ("Book", "Volume")]
        self.assertRegex(self.deploy(new, status=1), "violates servable: .*no type Book")

    def test_a_task_whose_function_is_gone_ends_the_story(self):
        self.write("old", PERSISTS, [('name="mail", then', 'name="mail", delay=3600, then')])
        self.write("new", PERSISTS, [("def mail(", "def send("), ("start(mail", "start(send")])
        lines = self.command("test", "new/app.py", "--old", "old/app.py", status=1).splitlines()
        self.assertRegex(lines[0], r"violates stuck: the task mail\(\) of .* can't run: the code has no task 'mail'")
        self.assertRegex(lines[-2], "new attempt . of mail.* again: the code has no task")

    def test_an_upgrade_is_safe_but_for_its_rollback(self):
        self.assertNotIn("warning", self.deploy(UPGRADED, status=0))
        self.assert_story(self.deploy(UPGRADED, "--rollback", status=1), "new +Book", "rollback")

    def test_clients_may_reach_a_version_without_their_handler(self):
        self.assertNotIn("warning", self.deploy([("def give_back(", "def hand_in(")], "--rollback", status=0))

    def test_a_new_query_waits_for_the_new_code(self):
        query = "@chatroom.query\n        def owed(self, ctx) -> int: return self.fines\n        @chatroom.internal"
        self.write("old", LOANS, [])
        self.write("new", LOANS, [("@chatroom.internal", query)])
        calls = [f"call\\tBook\\t{key}\\towed\\t{{}}" for key in "abcdef"]
        lines = [f'at 1000000 say 0/0 "{directive}"' for directive in ["deploy\\t60000", *calls]]
        head = "chatroom-plan 1\nseed 0\nhosts 1\nwarm-up 0\ntrouble 0\nheal 0\nend 100000000"
        (self.folder / "overlap.plan").write_text("\n".join([head, *lines, ""]))
        self.command("test", "new/app.py", "--old", "old/app.py", "--replay", "overlap.plan", status=0)

    def test_a_deploy_may_fix_an_exception(self):
        self.deploy([], "--accept=old-code-fails:Book.give_back", old=CRASHES, status=0)
        self.assertIn("violates no-exception", self.deploy(CRASHES, old=CRASHES, status=1))

    def test_a_deploy_may_fix_what_breaks_an_invariant(self):
        report = self.deploy([], old=FINES_BOB, status=1)
        self.assertIn("error: not judged: the old code violates fines_add_up by itself", report)
        self.assertIn("violates fines_add_up", self.deploy(FINES_BOB, old=FINES_BOB, status=1))


class LongTimes(Case):
    def simulate(self, source, edits, seeds, *, status):
        self.write("new", source, edits)
        return self.command("test", "new/app.py", "--seeds", str(seeds), status=status)

    def test_a_call_comes_after_a_timer_of_a_year(self):
        forgives = [("14 * DAY", "365 * DAY"), ('ctx.cancel("due")', 'ctx.cancel("due"); self.fines = 0')]
        self.assertRegex(self.simulate(LOANS, forgives, 100, status=1), r"365d.*give_back")

    def test_a_timer_of_decades_fires(self):
        self.simulate(POLLS, [("after(60).poll(1)", "after(90 * 365 * 24 * 3600).poll(70)")], 2, status=0)

    def test_shrinking_keeps_to_the_exception_that_was_found(self):
        self.assertIn("KeyError", self.simulate(TWO_BUGS, [], 1, status=1).splitlines()[0])

    def test_a_poll_may_give_up_after_many_rounds(self):
        self.simulate(POLLS, [], 3, status=0)
        self.simulate(POLLS, [("count < 70", "count < 700")], 1, status=0)

    def test_a_poll_may_give_up_after_a_long_time(self):
        self.simulate(POLLS, [("count < 70", "ctx.now < self.since + 20 * 24 * 3600")], 2, status=0)

    def test_the_faults_of_tasks_end(self):
        self.simulate(PERSISTS, [], 12, status=0)

    def test_a_poll_that_never_gives_up_is_found(self):
        report = self.simulate(POLLS, [("count < 70", "True"), ("after(60)", "after(7 * 24 * 3600)")], 1, status=1)
        self.assertRegex(report, re.compile("violates all_end.*endless", re.DOTALL))
