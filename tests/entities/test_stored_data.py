"""A rehearsal writes each stored state back and reads it again, and warns of the handlers that it could not judge."""

import re
import subprocess
import time
import unittest
from importlib.util import find_spec

from tests.support import ENVIRONMENT, program
from tests.support.entities import TIMEOUT, App

# Each comment marks where a deploy adds a field.
CLINIC = """\
import random, time, uuid
from dataclasses import dataclass, field
from datetime import date

import chatroom
from chatroom import testing
from pydantic import BaseModel, Field

@dataclass
class Dose:
    grams: int = 1
    # Dose


class Visit(BaseModel):
    doses: dict[str, tuple[Dose, ...]]
    # Visit


class Scan(BaseModel):
    size: int = 1
    # Scan

@dataclass
class Letter:
    text: str = "due"
    # Letter

@chatroom.task
def post(task, letter: Letter) -> None: ...

@chatroom.entity
class Patient:
    visits: list[Visit] = []
    scans: chatroom.Map[Scan] = chatroom.Map()
    # Patient

    def admit(self, ctx) -> None:
        self.visits = [Visit(doses={"day": (Dose(),)})]
        self.scans["arm"] = Scan()
        ctx.start(post, delay=3600)(Letter())

@chatroom.entity
class Desk:
    rings: int = 0

    def ring(self, ctx) -> None:
        self.rings += 1
"""
ONLY_RINGS = 'testing.workload(lambda client: client.get(Desk, "front").ring())'


@unittest.skipUnless(find_spec("pydantic"), "pydantic is not installed")
class Rehearsal(unittest.TestCase):
    app: App

    @classmethod
    def setUpClass(cls) -> None:
        app = cls.app = App(cls, CLINIC)
        app.chatroom("entity", "call", "Patient", "ann", "admit").check_returncode()
        app.chatroom("backup", "app.backup").check_returncode()
        app.stop()

    def run_test(self, *options: str, more: str = "", **added: str) -> tuple[int, str]:
        """Tests the clinic with lines added to its classes, and `more` at its end."""
        code = CLINIC + more
        for name, lines in added.items():
            code = code.replace(f"# {name}", lines.replace("\n", "\n    "))
        (self.app.folder / "new.py").write_text(code)
        done = subprocess.run(
            [program(), "test", "new.py", "--seeds=4", "--jobs=1", *options], cwd=self.app.folder, text=True,
            env={**ENVIRONMENT, "COLUMNS": "1000"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            timeout=4 * TIMEOUT, check=False)
        return done.returncode, done.stdout

    def warnings(self, *options: str, **edits: str) -> set[str]:
        status, said = self.run_test(*options, **edits)
        self.assertEqual(status, int("error: not judged" in said), said)
        return set(re.findall("to accept it: --accept (.*)", said))

    def test_generated_defaults_are_named_at_any_depth(self) -> None:
        added = {
            "Patient": "since: date = field(default_factory=date.today)",
            "Visit": "room: int = Field(default_factory=lambda: random.randrange(1000))",
            "Dose": "given: float = field(default_factory=time.time)",
            "Scan": "id: uuid.UUID = Field(default_factory=uuid.uuid4)",
            "Letter": "key: uuid.UUID = field(default_factory=uuid.uuid4)",
        }
        fields = ["Patient.since", "Patient.Visit.room", "Patient.Dose.given", "Patient.Scan.id", "post.Letter.key"]
        for option in ("--from=app.backup", "--old=app.py"):
            with self.subTest(option):
                self.assertEqual(self.warnings(option, **added), {f"generated-default:{name}" for name in fields})

    def test_a_default_that_all_readers_agree_on_gets_no_warning(self) -> None:
        added = {
            "Patient": "ward: uuid.UUID = field(default_factory=lambda: uuid.uuid5(uuid.NAMESPACE_DNS, 'ward'))",
            "Visit": "notes: list[str] = Field(default_factory=list)",
            "Dose": "limit: float = 2.5",
            "Letter": "copies: int = 1",
        }
        self.assertEqual(self.warnings("--from=app.backup", "--old=app.py", **added), set())

    def test_a_state_that_cannot_be_stored_again_fails_without_any_call(self) -> None:
        added = "seen: object = None\ndef model_post_init(self, _): self.seen = date(2030, 1, 1)"
        for cls in ("Visit", "Scan"):
            with self.subTest(cls):
                status, said = self.run_test("--from=app.backup", more=ONLY_RINGS, **{cls: added})
                self.assertEqual(status, 1, said)
                self.assertRegex(said, r"violates servable: the state of Patient\('ann'\) .*seen")

    def test_code_that_no_workload_reaches_is_not_judged_unless_pending_work_does(self) -> None:
        uncalled = {"handler-never-succeeds:Patient.admit"}
        self.assertEqual(self.warnings("--from=app.backup", more=ONLY_RINGS), uncalled)
        self.assertEqual(self.warnings("--old=app.py", more=ONLY_RINGS), {*uncalled, "task-never-succeeds:post"})


LIBRARY = """\
import time
from dataclasses import dataclass

import chatroom
from chatroom import testing

@dataclass
class Book:
    number: int


def is_listed(number: int) -> bool:
    return True


def upgrade(item: dict, version: int) -> dict:
    # upgrade
    return item

@chatroom.entity
class Shelf:
    days: int = 0
    books: chatroom.Map[Book] = chatroom.Map()

    def fill(self, ctx) -> None:
        self.books.update({str(number): Book(number) for number in range(3)})
        ctx.after(86400).dust()

    @chatroom.internal
    def dust(self, ctx) -> None:
        # dust
        self.days += 1
        if self.days < 25:
            ctx.after(86400).dust()

    @chatroom.query
    def age(self, ctx) -> int:
        return self.days

testing.workload(lambda client: client.get(Shelf, "a").age())
"""


class UnchangedItems(unittest.TestCase):
    """Timers change each shelf 25 times, and no call reads a book."""

    app: App

    @classmethod
    def setUpClass(cls) -> None:
        app = cls.app = App(cls, LIBRARY)
        for key in "ab":
            app.chatroom("entity", "call", "Shelf", key, "fill").check_returncode()
        app.chatroom("backup", "app.backup").check_returncode()
        app.stop()

    def start(self, more: str = "", **added: str) -> subprocess.Popen[str]:
        code = LIBRARY.replace("Map()", "Map(version=2, upgrade=upgrade)") + more
        for name, line in added.items():
            code = code.replace(f"# {name}", line)
        (self.app.folder / "new.py").write_text(code)
        return subprocess.Popen(
            [program(), "test", "new.py", "--from=app.backup", "--seeds=1", "--jobs=1", "--no-capture",
             "--accept=handler-never-succeeds"],
            cwd=self.app.folder, text=True, env={**ENVIRONMENT, "COLUMNS": "1000"}, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT)

    def rehearse(self, more: str = "", **added: str) -> str:
        with self.start(more, **added) as process:
            self.addCleanup(process.kill)
            return process.communicate(timeout=4 * TIMEOUT)[0]

    def test_they_are_not_decoded_again_after_each_call(self) -> None:
        invariant = "@testing.invariant(Shelf)\ndef is_full(shelf):\n    print('checked')\n    assert len(shelf.books) == 3"
        said = self.rehearse(invariant, upgrade="print('decoded', item['number'])")
        self.assertIn("no violation", said)
        self.assertGreater(said.count("checked\n"), 50)
        self.assertIn(said.count("decoded 0\n"), range(1, 25))

    def test_each_invariant_gets_its_own_values(self) -> None:
        invariant = "def takes(shelf):\n    shelf.books['1'].number += 1\n    assert shelf.books['1'].number == 2\n"
        self.assertIn("no violation", self.rehearse(f"@testing.invariant(Shelf)\n{invariant}" * 2))

    def test_one_that_becomes_unreadable_with_time_is_found(self) -> None:
        said = self.rehearse(upgrade=f"assert time.time() < {time.time() + 10 * 86400}, 'expired'")
        self.assertRegex(said, "violates servable: .* is unreadable: .*expired")

    def test_one_that_a_mock_makes_unreadable_is_found(self) -> None:
        mock = (
            "@testing.mock('new.is_listed')\nclass Catalog:\n    is_open = True\n"
            "    def __call__(self, number):\n        self.is_open &= number >= 0\n        return self.is_open"
        )
        said = self.rehearse(mock, upgrade="assert is_listed(0), 'withdrawn'", dust="is_listed(5 - self.days)")
        self.assertRegex(said, "violates servable: .* is unreadable: .*withdrawn")

    def test_the_progress_counts_each_entity(self) -> None:
        with self.start("SEEN = set()", dust="while SEEN.add(ctx.key) or len(SEEN) == 2: pass") as process:
            assert process.stdout is not None
            line = next((line for line in process.stdout if line.startswith("progress: checking")), "")
            process.terminate()
        self.assertIn("entities, 1 of 2", line)
