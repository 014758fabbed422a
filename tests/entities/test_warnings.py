"""Each error and each warning of `chatroom test` has a name by which a user can accept it."""

import re
import shlex
import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, ROOT, program
from tests.support.entities import TIMEOUT, App

LAMP = """\
import asyncio, os, pathlib, chatroom
from chatroom import testing

@chatroom.task(attempts=2)
def bill(task) -> int:
    return 1

@chatroom.entity
class Lamp:
    uses: int = 0
    is_on: bool = False

    def light(self, ctx) -> None:
        self.uses += 1
        self.is_on = True
        ctx.start(bill, delay=60)()
        ctx.after(600, name="off").dim()

    def keep(self, ctx) -> None:
        if not self.is_on:
            raise chatroom.Refused("too late")
        ctx.cancel("off")

    @chatroom.internal
    def dim(self, ctx) -> None:
        self.is_on = False

    @chatroom.query
    def shines(self, ctx) -> bool:
        return self.is_on
"""
STAYS_ON = """
@testing.workload
async def reader(client):
    lamp = client.get(Lamp, os.urandom(8).hex())
    await lamp.light()
    await client.sleep(30)
    await lamp.keep()
    await client.sleep(3600)
    assert await lamp.shines(), "it went dark"
"""
UNUSED = "--accept=handler-never-succeeds"
INDEX = """\
import os, chatroom

@chatroom.entity
class Order:
    def place(self, ctx) -> None:
        ctx.send(Listing, "all").add(ctx.key)

@chatroom.entity
class Listing:
    rows: list[str] = []

    @chatroom.internal
    def add(self, ctx, order: str) -> None:
        self.rows.append(order)
        if len(self.rows) > 60:
            os._exit(3)
"""


class Warnings(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def run_test(self, new: str, *options: str, status: int, old: str = "", seeds: int = 3) -> str:
        (self.folder / "app.py").write_text(new)
        if old:
            (self.folder / "old").mkdir(exist_ok=True)
            (self.folder / "old/app.py").write_text(old)
            options = ("--old=old/app.py", *options)
        done = subprocess.run(
            [program(), "test", "app.py", f"--seeds={seeds}", "--jobs=1", "--deny-warnings", *options], cwd=self.folder,
            env={**ENVIRONMENT, "COLUMNS": "1000"}, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            timeout=3 * TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def expect(self, accepted: list[str], new: str, *options: str, old: str = "", seeds: int = 3) -> str:
        """Checks that exactly these acceptances are offered, and that the test passes with them."""
        said = self.run_test(new, *options, old=old, seeds=seeds, status=1)
        offered = {shlex.split(words)[0] for words in re.findall("to accept it: --accept (.*)", said)}
        self.assertEqual(offered, set(accepted), said)
        declared = "".join(f"\nimport chatroom.testing; chatroom.testing.accept({each!r})" for each in accepted)
        self.run_test(new + declared, *options, old=old, seeds=seeds, status=0)
        return said

    def test_a_workload_that_fails_only_across_a_deploy(self) -> None:
        old = LAMP + STAYS_ON
        said = self.expect(["workload-across-versions:reader"], old.replace('"off"', '"timeout"'), old=old, seeds=10)
        self.assertRegex(said, "error: not judged: the workload reader failed in seed [0-9] .*both versions.*it went dark")

    def test_a_workload_that_fails_only_before_a_deploy(self) -> None:
        tests = """
            @testing.workload
            async def early(client):
                assert IS_FIXED
                await client.get(Lamp, "a").light()
        """
        code = LAMP + textwrap.dedent(tests)
        said = self.run_test(code + "IS_FIXED = True", UNUSED, old=code + "IS_FIXED = False", status=1)
        self.assertRegex(said, "early failed .*only the old code.*IS_FIXED.*\n.*\n.*old-code-fails:early")

    def test_a_workload_whose_callback_fails(self) -> None:
        workload = """
            @testing.workload
            async def caller(client):
                asyncio.get_running_loop().call_soon(lambda: 1 / 0)
                await client.get(Lamp, "a").light()
        """
        self.expect(["workload-callback-fails:caller"], LAMP + textwrap.dedent(workload), UNUSED, seeds=1)

    def test_a_deploy_that_repairs_the_old_code(self) -> None:
        for before, after, subject in [("self.uses += 1", "1 / 0", "Lamp.light"), ("return 1", "raise OSError", "bill")]:
            with self.subTest(subject):
                said = self.expect([f"old-code-fails:{subject}"], LAMP, old=LAMP.replace(before, after), seeds=6)
                self.assertRegex(said, "error: not judged: .*old code.*Error")

    def test_old_code_that_nothing_can_call(self) -> None:
        gone = """
            import dataclasses
            @dataclasses.dataclass
            class Code:
                text: str
                def __post_init__(self): raise ValueError("no valid code")
            @chatroom.entity
            class Safe:
                def open(self, ctx, code: Code) -> None: ...
        """
        workload = "\ntesting.workload(lambda client: client.generate(Lamp))"
        self.expect(["old-code-not-called:Safe.open"], LAMP + workload, old=LAMP + textwrap.dedent(gone))

    def test_a_search_for_a_bound_that_is_given_up(self) -> None:
        self.expect(["growth-not-measured:Listing.rows"], INDEX, seeds=1)

    def test_a_call_that_fails_on_real_data_in_both_versions(self) -> None:
        app = App(self, LAMP.replace("uses += 1", "uses += 999"))
        app.chatroom("entity", "call", "Lamp", "hall", "light").check_returncode()
        app.chatroom("backup", self.folder / "app.backup").check_returncode()
        app.stop()
        worn = LAMP.replace("return self.is_on", "assert self.uses < 999; return self.is_on")
        # The runs without a deploy would find that the new code fails by itself.
        worn += '\ntesting.workload(lambda client: client.get(Lamp, "a").shines())'
        said = self.run_test(worn, "--from=app.backup", UNUSED, "--accept=task-never-succeeds", old=worn, seeds=1, status=1)
        self.assertRegex(said, "not judged: a call of shines fails .* old code too.*\n.*\n.*old-code-fails:Lamp.shines")

    def test_an_entity_that_is_too_large_to_check_after_each_call(self) -> None:
        shelf = textwrap.dedent("""
            import chatroom.testing
            @chatroom.entity
            class Shelf:
                books: chatroom.Map[int] = chatroom.Map()
                visits: int = 0
                def fill(self, ctx, row: int) -> None:
                    for number in range(501):
                        self.books[f"{row}/{number}"] = number
                def visit(self, ctx) -> None:
                    self.visits += 1
            chatroom.testing.workload(lambda client: client.get(Shelf, "all").visit())
        """)
        app = App(self, shelf)
        for row in range(10):
            app.chatroom("entity", "call", "Shelf", "all", "fill", f'{{"row": {row}}}').check_returncode()
        app.chatroom("backup", self.folder / "app.backup").check_returncode()
        app.stop()
        # No workload fills the shelf, and hundreds of further seeds would try to reach that handler.
        tested = shelf + 'chatroom.testing.accept("handler-never-succeeds:Shelf.fill")'
        self.expect(["large-entity:Shelf"], tested, "--from=app.backup", seeds=1)

    def test_an_acceptance_is_for_one_subject_and_a_useless_one_is_reported(self) -> None:
        new = LAMP.replace("uses", "hours")
        said = self.run_test(new, "--accept=renamed-field:Lamp.use", old=LAMP, status=1)
        self.assertIn("note: renamed-field:Lamp.use is accepted, but did not occur", said)
        said = self.run_test(new, "--accept=renamed-field:Lamp", old=LAMP, status=0)
        self.assertIn("accepted: renamed-field:Lamp.uses", said)
        self.run_test(new, old=LAMP + 'testing.accept("renamed-field")', status=1)
        said = self.run_test(LAMP + 'testing.accept("renamed:Lamp")', status=2)
        self.assertRegex(said, 'the tests accept "renamed:Lamp": expected NAME .* renamed-field')

    def test_the_libraries_use_only_known_names(self) -> None:
        said = self.run_test(LAMP, "--accept=unheard-of", status=2)
        names = re.findall("[a-z-]+", said.partition("these names:")[2].partition("\n")[0])
        for folder, files, pattern in [
            ("python/chatroom", "*.py", r'(?:NamedWarning|warn)\("([a-z-]+)"'),
            ("cli/entity/src", "*.rs", r' \[([a-z]+-[a-z-]+):\S+\]"'),
        ]:
            used = {name for file in (ROOT / folder).rglob(files) for name in re.findall(pattern, file.read_text())}
            self.assertIn("renamed-field", used)
            self.assertEqual(used - set(names), set())
