"""Real servers on a small tmpfs, which other files or calls fill."""

import json
import os
import shutil
import subprocess
import unittest
from pathlib import Path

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
MIB = 1 << 20
SIZE = 250_000
UNSHARE = ["unshare", "--map-root-user", "--mount"]


class FullDisk(unittest.TestCase):
    def start(self, servers: int) -> None:
        """Starts the application on a tmpfs, which a helper process keeps in a mount namespace of its own."""
        self.app = app = App(self, CODE, servers=servers, start=False)
        self.mount = app.folder / "disk"
        self.mount.mkdir()
        script = 'mount -t tmpfs -o size=128m none "$0" && echo mounted && exec cat'
        holder = subprocess.Popen([*UNSHARE, "sh", "-c", script, self.mount], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.addCleanup(holder.communicate)
        assert holder.stdout
        if not holder.stdout.readline():
            self.skipTest("no tmpfs can be mounted here")
        self.disk = Path(f"/proc/{holder.pid}/root{self.mount}")
        app.prefix = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials", f"--wd={app.folder}"]
        app.options[1] = str(self.mount / "state")
        app.start()
        for key in range(24):
            self.assertEqual(self.fill(key, SIZE).returncode, 0)

    def fill(self, key: int, size: int, *options: str) -> "subprocess.CompletedProcess[str]":
        return self.app.chatroom("entity", "call", "Customer", str(key), "fill", json.dumps({"size": size}), *options)

    def leave_free(self, size: int) -> None:
        with open(self.disk / "other", "ab") as other:
            os.posix_fallocate(other.fileno(), 0, other.tell() + shutil.disk_usage(self.disk).free - size)

    def test_maintenance_that_does_not_fit_waits_or_is_refused(self) -> None:
        self.start(servers=3)
        app = self.app
        self.assertEqual(app.chatroom("entity", "erase", "Customer", "0").returncode, 0)
        self.leave_free(4 * MIB)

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

        (self.disk / "other").unlink()
        self.assertEqual(app.chatroom("entity", "erase", "Customer", "1").returncode, 0)
        self.assertNotIn("No space left", app.log())

    def test_a_server_that_filled_its_disk_starts_with_a_little_space(self) -> None:
        self.start(servers=1)
        app = self.app
        self.leave_free(SIZE // 2)
        keys = iter(range(24, 1000))
        until(lambda: self.fill(next(keys), SIZE, "--timeout", "1s").returncode and "No space left" in app.log(), "the disk is full")
        app.process.terminate()
        app.process.wait()
        self.leave_free(0)
        os.truncate(self.disk / "other", (self.disk / "other").stat().st_size - 2 * MIB)
        app.start()
        self.assertEqual(self.fill(0, 10).returncode, 0)
        self.assertEqual(app.chatroom("entity", "call", "Customer", "11", "size").stdout, f"{SIZE}\n")
