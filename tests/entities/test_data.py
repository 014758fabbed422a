"""Maps, indexes and queries in a deploy, a split, a restore and a full shard."""

import time
import unittest

from tests.support.entities import TIMEOUT, App, until

import chatroom

CODE = """
import chatroom

@chatroom.entity(index=INDEX)
class Box:
    size: int = 0
    items: chatroom.Map[str] = chatroom.Map()

    def fill(self, ctx, size: int, text: str = "x") -> None:
        self.size = size
        self.items.update((f"{number:03}", text) for number in range(size))

    def empty(self, ctx) -> None:
        self.items.clear()

    def jam(self, ctx) -> None:
        raise chatroom.Retry("jammed")

    @chatroom.query
    def last(self, ctx) -> list[str]:
        return list(self.items.keys(reverse=True, limit=1))
"""
PLAIN, INDEXED = CODE.replace("INDEX", "[]"), CODE.replace("INDEX", '["size"]')
COLORED = CODE.replace("INDEX", '["size", "color"]').replace("class Box:", 'class Box:\n    color: str = "red"')
SIZES = range(1, 101)
INVERTED = """
import chatroom

@chatroom.entity(index=["share"], version=2, upgrade=lambda old, _: {"share": 6 // (old["size"] % 3)})
class Box:
    share: int = 0

    def jam(self, ctx) -> None:
        raise chatroom.Retry("jammed")
"""
VERSIONED = """
import chatroom

@chatroom.entity(index=["{field}"], {options})
class Box:
    size: int = 0
    {field}: int = 5

    def fill(self, ctx) -> None:
        self.size += 1
"""
TYPED = """
import chatroom, datetime, typing

@chatroom.entity(index=["code", "note", "open", "size", "day", "color"])
class Box:
    code: str = ""
    note: typing.Optional[str] = None
    open: bool = True
    size: int = 5
    day: datetime.date = datetime.date(2030, 1, 31)
    color: typing.Literal["red", "1"] = "1"

    def label(self, ctx, code: str) -> None:
        self.code = code
"""


class Data(unittest.TestCase):
    def start(self, code, servers=1):
        self.app = App(self, code, servers=servers)
        self.client = chatroom.Entities(self.app.addresses, timeout=TIMEOUT)
        self.addCleanup(self.client.close)

    def succeeds(self, *words):
        result = self.app.chatroom(*words)
        self.assertEqual(result.returncode, 0, result.stderr)

    def change_grid(self, settings):
        self.app.grid.write_text(self.app.grid.read_text().replace("shards = 1", settings))
        self.succeeds("grid", "apply", self.app.grid)

    def box(self, key):
        return self.client.get("Box", str(key))

    def largest(self):
        return self.client.find("Box", size__gt=90).order_by("-size").page(limit=4)

    def finds(self):
        try:
            return self.largest()
        except (chatroom.InvalidError, chatroom.FullError):
            return None

    def assert_intact(self):
        first = self.largest()
        rest = self.client.find("Box", size__gt=90).order_by("-size").page(after=first.next)
        self.assertEqual(first.keys + rest.keys, [str(size) for size in range(100, 90, -1)])
        self.assertEqual(list(self.client.find("Box").order_by("size")), [str(size) for size in SIZES])
        self.assertEqual(self.box(42).last(), ["041"])

    def test_they_outlast_a_split_and_a_restore_that_lacks_an_index(self):
        self.start(PLAIN, servers=3)
        for size in SIZES:
            self.box(size).fill(size=size)
        with self.assertRaisesRegex(chatroom.InvalidError, "indexed field"):
            self.largest()
        self.app.write(INDEXED)
        until(self.finds, "the index is built")
        self.change_grid("shards = 3")
        self.assert_intact()
        backup = self.app.folder / "backup"
        self.succeeds("backup", backup)
        self.start(COLORED)
        self.succeeds("restore", backup)
        self.assert_intact()
        self.assertEqual(len(list(self.client.find("Box", color="red"))), len(SIZES))

    def test_a_full_shard_serves_queries_and_builds_an_index_once_it_has_room(self):
        self.start(PLAIN)
        self.box("large").fill(size=5, text="x" * 100_000)
        self.change_grid('shards = 1\nattrs.quota = "400KiB"')
        with self.assertRaises(chatroom.FullError):
            self.box("large").fill(size=6, text="x" * 100_000)
        self.box("large").fill(size=5, text="y" * 100_000)
        self.app.write(INDEXED)
        self.app.wait_for("can't be completed")
        with self.assertRaisesRegex(chatroom.FullError, "attrs.quota"):
            self.largest()
        self.assertEqual(self.box("large").last(), ["004"])
        self.box("large").empty()
        until(self.finds, "the index is built")
        self.assertEqual(list(self.client.find("Box", size=5)), ["large"])

    def test_find_has_no_answer_until_every_state_is_upgraded(self):
        self.start(INDEXED)
        self.change_grid("shards = 3")
        for size in range(1, 31):
            self.box(size).fill(size=size)
        self.client.start("Box", "1").jam()
        self.app.stop()
        self.app.write(INVERTED)
        self.app.start()
        self.app.wait_for("can't be upgraded to version 2: 10, such as")
        self.assertEqual(len(self.app.chatroom("entity", "keys", "--stuck").stdout.splitlines()), 11)
        found = self.app.chatroom("entity", "find", "--timeout", "2s", "Box", "share=6")
        self.assertEqual((found.returncode, found.stdout), (1, ""))
        self.assertIn("can't be upgraded to version 2", found.stderr)
        self.app.write(INVERTED.replace("% 3", "% 3 or 6"))
        self.assertEqual(sorted(map(int, self.client.find("Box", share=6))), list(range(1, 31, 3)))
        self.assertEqual(len(list(self.client.find("Box", share=1))), 10)

    def test_an_idle_application_writes_nothing_and_still_notices_old_states(self) -> None:
        def stamps() -> dict[str, int]:
            return {str(file): file.stat().st_mtime_ns for file in self.app.grid.parent.glob("**/*") if file.is_file()}

        def is_quiet() -> bool:
            # A search for old states would make a shard log its time at least every 2 s.
            before = stamps()
            time.sleep(2.5)
            return stamps() == before

        self.start(INDEXED, servers=3)
        # Each server then follows the leader of some shard.
        self.change_grid("shards = 3")
        self.box("old").fill(size=1)
        backup = self.app.folder / "backup"
        self.succeeds("backup", backup)
        self.app.write(INVERTED)
        self.app.wait_for("states upgraded to version 2: 1")
        until(is_quiet, "the servers stop writing")
        self.succeeds("restore", "--agent", "Box", "--force", backup)
        self.app.wait_for("states upgraded to version 2: 1", 2)
        self.assertEqual(list(self.client.find("Box", share=6)), ["old"])

    def test_find_answers_when_a_version_loses_its_upgrade_or_never_had_one(self):
        for options, field in [("version=2, upgrade=lambda old, _: old", "a"), ("version=2", "b"), ("version=3", "c")]:
            code = VERSIONED.format(options=options, field=field)
            if field == "a":
                self.start(code)
                self.box("old").fill()
            else:
                self.app.stop()
                self.app.write(code)
                self.app.start()
            self.assertEqual(list(self.client.find("Box", **{field: 5})), ["old"])

    def test_the_shell_reads_a_value_by_its_field(self):
        self.start(TYPED)
        self.box("a").label(code="17")
        typed = ["code=17", "code<2", "color=1", "open=true", "day=2030-01-31"]
        as_json = ['code="17"', "note=null", "size=5.0", "size>4.5", "day>2030-01", "color<s"]
        for condition in typed + as_json:
            self.assertEqual(self.app.chatroom("entity", "find", "Box", condition).stdout, "a\n", condition)
        for condition, expected in [
            ("open=True", "true or false"), ("size<many", "an integer"), ("day<today", "a date"),
            ("color=RED", "one of"),
        ]:
            result = self.app.chatroom("entity", "find", "Box", condition)
            self.assertNotEqual(result.returncode, 0)
            self.assertIn(f"expected {expected}", result.stderr)

    def test_a_query_passes_a_stuck_call(self):
        self.start(INDEXED)
        self.box("a").fill(size=2)
        self.client.start("Box", "a").jam()
        self.assertEqual(self.box("a").last(), ["001"])
