"""Small disks for real servers."""

import os
import shutil
import subprocess
import unittest
from pathlib import Path

MIB = 1 << 20


class SmallDisks:
    """A tmpfs of 128 MiB on each of some new folders, which a helper process keeps in a mount namespace of its own.

    `prefix` is a command that runs a program in that namespace, and `paths` lead to the disks from outside."""

    def __init__(self, test: unittest.TestCase, folder: Path, *names: str) -> None:
        script = 'for name; do mkdir "$name" && mount -t tmpfs -o size=128m none "$name" || exit; done; echo mounted; exec cat'
        holder = subprocess.Popen(
            ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "-", *names],
            cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        test.addCleanup(holder.communicate)
        assert holder.stdout
        if not holder.stdout.readline():
            test.skipTest("no tmpfs can be mounted here")
        self.paths = [Path(f"/proc/{holder.pid}/root{folder / name}") for name in names]
        # The directory is that of the helper, so that relative paths lead to the disks.
        self.prefix = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials", "--wd"]

    def leave_free(self, size: int, disk: int = 0) -> None:
        """Fills all but `size` bytes of a disk with the file `other`."""
        with open(self.paths[disk] / "other", "ab") as other:
            os.posix_fallocate(other.fileno(), 0, other.tell() + shutil.disk_usage(self.paths[disk]).free - size)

    def make_room(self, disk: int = 0) -> None:
        (self.paths[disk] / "other").unlink()
