"""Real servers of entities, whose own calls fill their equal disks."""

import itertools
import unittest
from concurrent.futures import ThreadPoolExecutor

from tests.support.disks import MIB, SmallDisks
from tests.support.entities import App, until

CODE = """
    import chatroom

    @chatroom.entity
    class Page:
        text: str = ""

        def write(self, ctx, letter: str, size: int) -> None:
            self.text = letter * size

        def write_later(self, ctx, size: int) -> None:
            ctx.after(1).write("z", size)

        def spread(self, ctx, keys: list[str], size: int) -> None:
            for key in keys:
                ctx.send(Page, key).write_later(size)

        def read(self, ctx) -> str:
            return self.text

        def first(self, ctx) -> str:
            return self.text[:1]

        def remove(self, ctx) -> None:
            ctx.delete()
"""
SIZE = 200_000
CLIENTS = 6


class FillingDisks(unittest.TestCase):
    def setUp(self):
        self.app = app = App(self, CODE, servers=3, http=True, start=False)
        (app.folder / "state").mkdir()
        self.disks = SmallDisks(self, app.folder, *(f"state/local-agents-{number}" for number in range(3)))
        for disk in range(3):
            self.disks.leave_free(40 * MIB, disk)
        app.prefix = self.disks.prefix
        app.start()
        self.keys = itertools.count()
        self.letters = {}

    def write(self, key, letter):
        status, body = self.app.post(f"/Page/{key}/write", {"letter": letter, "size": SIZE})
        if status == 200:
            self.letters[key] = letter
        else:
            self.assertEqual(body["code"], "full", body)
        return status == 200

    def each(self, work, items):
        with ThreadPoolExecutor(CLIENTS) as pool:
            return list(pool.map(work, items))

    def fill(self):
        while any(self.each(lambda key: self.write(key, "a"), itertools.islice(self.keys, CLIENTS))):
            pass

    def first(self, key):
        return self.app.post(f"/Page/{key}/first")[1]

    def remove_most(self):
        keys = [key for number, key in enumerate(self.letters) if number % 8]
        self.assertEqual(set(self.each(lambda key: self.app.post(f"/Page/{key}/remove")[0], keys)), {200})
        self.letters = {key: letter for key, letter in self.letters.items() if key not in keys}

    def test_filling_deleting_and_refilling_stops_no_server(self):
        servers = self.app.servers()
        for letter in "bcdefghijk":
            self.fill()
            self.assertGreater(len(self.letters) * SIZE, 8 * MIB)
            self.assertIn("writes refused", self.app.chatroom("status").stdout)
            self.assertTrue(all(self.each(lambda key, letter=letter: self.write(key, letter), list(self.letters))))
            self.assertEqual(self.each(self.first, self.letters), list(self.letters.values()))
            self.remove_most()
            until(lambda: self.write("probe", "a"), "writes resume")
        self.assertEqual(self.app.servers(), servers)

    def test_kept_results_leave_room_for_overwrites(self):
        self.fill()
        key = next(iter(self.letters))
        calls = (self.app.post(f"/Page/{key}/read", headers={"Idempotency-Key": str(n)}) for n in range(100))
        self.assertEqual(next(body for status, body in calls if status != 200)["code"], "full")
        self.assertTrue(self.write(key, "b"))
        self.assertEqual(self.app.post(f"/Page/{key}/read"), (200, "b" * SIZE))

    def test_accepted_work_waits_for_room(self):
        # One call has all the work accepted before any of it fills the disks, which cannot hold it twice.
        keys = [f"later{number}" for number in range(120)]
        self.assertEqual(self.app.post("/Page/all/spread", {"keys": keys, "size": SIZE})[0], 200)
        self.app.wait_for("writes are refused for lack of disk space")
        # The warning is about writes of ordinary size, so a small call fits for a little longer.
        until(lambda: self.app.post("/Page/new/first", headers={"Prefer": "respond-async"})[1].get("code") == "full",
              "a call that does not wait is refused")
        # Some of the work waits, so that a checkpoint still fits.
        self.assertTrue(any(self.first(key) != "z" for key in reversed(keys)))
        self.assertNotIn("maintenance waits", self.app.chatroom("status").stdout)
        for disk in range(3):
            self.disks.make_room(disk)
        until(lambda: set(self.each(self.first, keys)) == {"z"}, "every timer has its effect")
