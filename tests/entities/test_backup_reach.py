"""Which entities of a backup `chatroom test --from` reaches through async workloads, and through pending work."""

import subprocess
import textwrap
import unittest

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT, App, until

LIBRARY = """\
import uuid, chatroom
from chatroom import testing

@chatroom.entity
class Member:
    tier: str = "basic"
    owed: int = 0

    @chatroom.internal
    def join(self, ctx, tier: str) -> None:
        self.tier, self.owed = tier, 1

    @chatroom.internal
    def charge(self, ctx) -> None:
        self.owed += 5

    def debt(self, ctx) -> int:
        return self.owed

@chatroom.entity
class Book:
    holder: str = ""
    is_late: bool = False
    seen: int = 0

    @chatroom.internal
    def lend(self, ctx, member: str) -> None:
        self.holder = member
        ctx.after(86400).overdue()

    @chatroom.internal
    def overdue(self, ctx) -> None:
        self.is_late = True
        ctx.send(Book, ctx.key).fine()

    @chatroom.internal
    def fine(self, ctx) -> None:
        assert self.is_late
        ctx.send(Member, self.holder).charge()

    def look(self, ctx) -> int:
        self.seen += 1
        return self.seen

    def enquire(self, ctx) -> int:
        ctx.send(Member, "m1", then=self.answer, context={"token": ctx.defer()}).debt()
        return chatroom.LATER

    def answer(self, ctx, result: chatroom.Result[int], token: str) -> None:
        ctx.reply(token, result.value)

    def stock(self, ctx) -> None:
        for n in range(30):
            ctx.send(Member, f"m{n}").join("staff" if n == 17 else "basic")
            ctx.send(Book, f"b{n}").lend(f"m{n}")
"""
FRESH = "assert await client.get(Book, str(uuid.uuid4())).look() == 1"


def with_workload(body: str) -> str:
    return f"{LIBRARY}\n@testing.workload\nasync def reader(client):\n{textwrap.indent(body, '    ')}\n"


class Reach(unittest.TestCase):
    app: App

    @classmethod
    def setUpClass(cls) -> None:
        app = cls.app = App(cls, LIBRARY)
        app.chatroom("entity", "call", "Book", "b0", "stock").check_returncode()
        until(lambda: all(len(app.chatroom("entity", "keys", kind).stdout.splitlines()) == 30 for kind in ("Book", "Member")),
              "all have run")
        app.chatroom("backup", "app.backup").check_returncode()
        app.stop()

    def rehearse(self, new: str, *options: str, status: int, old: str = "", seeds: int = 2) -> str:
        (self.app.folder / "new.py").write_text(new)
        if old:
            (self.app.folder / "old.py").write_text(old)
            self.addCleanup((self.app.folder / "old.py").unlink)
            options = ("--old=old.py", *options)
        done = subprocess.run(
            [program(), "test", "new.py", "--from=app.backup", "--horizon=2d", f"--seeds={seeds}", "--jobs=1",
             "--deny-warnings", "--accept=shapes-left-out", "--accept=handler-never-succeeds", *options],
            cwd=self.app.folder, env={**ENVIRONMENT, "COLUMNS": "1000"}, text=True, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, timeout=4 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def test_a_workload_keeps_its_keys_and_is_judged_on_them(self) -> None:
        self.rehearse(with_workload(FRESH), status=0)
        said = self.rehearse(with_workload(FRESH).replace("seen += 1", "seen += 2"), status=1)
        self.assertIn("violates reader", said)

    def test_a_workload_that_involves_the_backup_is_not_judged(self) -> None:
        for call in ['get(Member, "m1").debt()', "get(Book, str(uuid.uuid4())).enquire()"]:
            with self.subTest(call):
                said = self.rehearse(with_workload(f"assert await client.{call} == 0"), status=1)
                self.assertRegex(said, r'not judged: the workload reader failed in seed \d .*Member\("m1"\).*: assert await')
                self.assertIn("--accept workload-on-backup:reader", said)
                self.assertNotIn("violates", said)

    def test_accepting_the_backups_past_does_not_accept_a_failure_across_versions(self) -> None:
        old = with_workload("""book = client.get(Book, str(uuid.uuid4()))
first = await book.look()
await client.sleep(3600)
assert await book.look() == 2 * first""")
        said = self.rehearse(old.replace("seen += 1", "seen += 2"), "--accept=workload-on-backup", old=old, seeds=4, status=1)
        self.assertIn("--accept workload-across-versions:reader", said)

    def test_the_sends_of_pending_work_are_tried_on_their_receivers(self) -> None:
        old = with_workload(FRESH)
        new = old.replace("self.owed += 5", 'self.owed += {"basic": 5}[self.tier]')
        self.assertRegex(self.rehearse(new, old=old, seeds=1, status=1), r"(?s)violates no-exception.*KeyError.*b17")

    def test_too_many_sends_are_an_error_and_a_loop_is_not(self) -> None:
        code, send = with_workload(FRESH), "ctx.send(Member, self.holder).charge()"
        many = code.replace(send, f"for _ in range(101 * (ctx.key == 'b9')): {send}")
        self.assertIn("--accept survey-incomplete:sends", self.rehearse(many, seeds=1, status=1))
        self.rehearse(code.replace(send, "ctx.send(Book, ctx.key, delay=86400).overdue()"), seeds=1, status=0)
