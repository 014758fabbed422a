"""Real servers on a small tmpfs, which other files or calls fill."""

import json
import os
import subprocess
import unittest

from tests.support.disks import MIB, SmallDisks
from tests.support.entities import App, until

CODE = """
    import chatroom

    @chatroom.entity
    class Customer:
        notes: str = ""

        def fill(self, ctx, size: int) -> None:
            self.notes = "x" * size

        def size(self, ctx) -> int:
            return len(self.notes)
"""
SIZE = 250_000


class FullDisk(unittest.TestCase):
    def start(self, servers: int) -> None:
        self.app = app = App(self, CODE, servers=servers, start=False)
        self.disks = SmallDisks(self, app.folder, "disk")
        self.disk = self.disks.paths[0]
        app.prefix = self.disks.prefix
        app.options[1] = str(app.folder / "disk/state")
        app.start()
        for key in range(24):
            self.assertEqual(self.fill(key, SIZE).returncode, 0)

    def fill(self, key: int, size: int, *options: str) -> "subprocess.CompletedProcess[str]":
        return self.app.chatroom("entity", "call", "Customer", str(key), "fill", json.dumps({"size": size}), *options)

    def test_maintenance_that_does_not_fit_waits_or_is_refused(self) -> None:
        self.start(servers=3)
        app = self.app
        self.assertEqual(app.chatroom("entity", "erase", "Customer", "0").returncode, 0)
        self.disks.leave_free(4 * MIB)

        def explains() -> bool:
            erased = app.chatroom("entity", "erase", "Customer", "1", "--wait", "1s")
            self.assertEqual(erased.returncode, 4, erased.stderr)
            warning, _, error = erased.stderr.partition("error: ")
            return "free disk space" in warning and error.count("MiB more free disk space") == 3

        until(explains, "erase names the space that each server lacks")
        app.wait_for("waits for disk space")

        backup = app.chatroom("backup", str(self.disk / "monday.backup"))
        self.assertIn("which a server may need", backup.stderr)
        self.assertEqual(sorted(path.name for path in self.disk.iterdir()), ["other", "state"])
        split = app.folder / "split.toml"
        split.write_text((self.disk / "state/grid.toml").read_text().replace("shards = 1", "shards = 2"))
        self.assertIn("could fill the disk", app.chatroom("grid", "apply", str(split)).stderr)
        self.assertEqual(self.fill(2, 10).returncode, 0)

        self.disks.make_room()
        self.assertEqual(app.chatroom("entity", "erase", "Customer", "1").returncode, 0)
        self.assertNotIn("No space left", app.log())

    def test_an_import_stops_before_it_fills_the_disk(self) -> None:
        self.start(servers=3)
        app = self.app
        state = {"kind": "state", "type": "Customer", "value": {"notes": "x" * 100_000}}
        (app.folder / "new.jsonl").write_text("".join(json.dumps({**state, "key": f"n{n}"}) + "\n" for n in range(100)))
        self.disks.leave_free(25 * MIB)
        stopped = app.chatroom("entity", "import", "new.jsonl")
        self.assertIn("the import could fill the disk", stopped.stderr)
        self.assertEqual(self.fill(2, 10).returncode, 0)
        self.disks.make_room()
        until(lambda: app.chatroom("entity", "import", "new.jsonl").returncode == 0, "the import is complete")
        self.assertNotIn("No space left", app.log())

    def test_an_import_leaves_room_on_the_disk_that_it_sorts_on(self) -> None:
        self.start(servers=1)
        app = self.app
        state = {"kind": "state", "type": "Customer", "value": {"notes": "x" * 100_000}}
        (app.folder / "new.jsonl").write_text("".join(json.dumps({**state, "key": f"n{n}"}) + "\n" for n in range(200)))
        # The input would fit, and each of its sorted files would leave more than its own size free.
        self.disks.leave_free(30 * MIB)
        app.environment["TMPDIR"] = str(self.disk)
        stopped = app.chatroom("entity", "import", "new.jsonl")
        self.assertRegex(stopped.stderr, "cannot use a temporary file in .* which a server may need")
        self.assertEqual(self.fill(2, 10).returncode, 0)

    def test_a_server_whose_disk_was_full_starts_with_a_little_space(self) -> None:
        self.start(servers=1)
        app = self.app
        self.disks.leave_free(0)
        # Calls would be refused, but an erasure is logged however little room there is.
        erase = ("entity", "erase", "--timeout", "1s", "--wait", "1s", "Customer", *(f"{key:0200}" for key in range(400)))
        until(lambda: app.chatroom(*erase).returncode and "No space left" in app.log(), "the disk is full")
        app.process.terminate()
        app.process.wait()
        self.disks.leave_free(0)
        os.truncate(self.disk / "other", (self.disk / "other").stat().st_size - 2 * MIB)
        app.start()
        self.assertEqual(self.fill(0, 10).returncode, 0)
        self.assertEqual(app.chatroom("entity", "call", "Customer", "11", "size").stdout, f"{SIZE}\n")
