"""Which files the scripts for nightly backups delete, with a stand-in for `chatroom`."""

import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from tests.support import ROOT

# Acts as if the folder had room for $CAPACITY files.
CHATROOM = '#!/bin/sh\n[ "$(ls "$(dirname "$4")" | wc -l)" -lt "$CAPACITY" ] && echo data >"$4"\n'
OLDEST, OLD, LAST = (f"2020-01-0{day}T030000.backup" for day in (1, 2, 3))


class Container(unittest.TestCase):
    SCRIPT = "container/back-up"

    def back_up(self, ages: dict[str, int], capacity: int) -> tuple[bool, set[str]]:
        """Takes files with their ages in days. Returns whether there is a new backup, and which files remain."""
        with tempfile.TemporaryDirectory() as programs, tempfile.TemporaryDirectory() as folder:
            Path(programs, "chatroom").write_text(CHATROOM)
            Path(programs, "chatroom").chmod(0o755)
            for name, days in ages.items():
                Path(folder, name).touch()
                os.utime(Path(folder, name), (0, time.time() - days * 86400))
            environment = {"PATH": f"{programs}:{os.environ['PATH']}", "CAPACITY": str(capacity), "KEEP_FREE": "0"}
            done = subprocess.run([ROOT / "docs/deploy" / self.SCRIPT, folder], env=environment, capture_output=True, check=False)
            names = set(os.listdir(folder))
        is_saved = bool(names - set(ages))
        self.assertEqual(done.returncode == 0, is_saved, done.stderr)
        return is_saved, names & set(ages)

    def test_expired_backups_make_room_on_a_full_volume(self) -> None:
        self.assertEqual(self.back_up({OLDEST: 15, OLD: 2, LAST: 1}, capacity=3), (True, {OLD, LAST}))

    def test_an_abandoned_draft_makes_room(self) -> None:
        self.assertEqual(self.back_up({OLD: 2, f"{LAST}.7.partial": 1}, capacity=2), (True, {OLD}))

    def test_the_last_backup_stays_until_there_is_a_new_one(self) -> None:
        ages = {OLD: 21, LAST: 20, "uploaded.backup": 0}
        self.assertEqual(self.back_up(ages, capacity=0), (False, {LAST, "uploaded.backup"}))
        self.assertEqual(self.back_up(ages, capacity=3), (True, {"uploaded.backup"}))
        self.assertEqual(self.back_up({"renamed.backup": 20}, capacity=0), (False, {"renamed.backup"}))


class Host(Container):
    SCRIPT = "host/back-up"
