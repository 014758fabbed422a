"""The memory of a real server."""

import json
import platform
import re
import subprocess
import unittest
from pathlib import Path
from unittest import mock

from tests.support import ENVIRONMENT, ROOT, Servers
from tests.support.entities import TIMEOUT, App, until

import chatroom

CODE = """
import chatroom

@chatroom.entity
class Bag:
    items: chatroom.Map[str] = chatroom.Map()

    def fill(self, ctx) -> None:
        self.items.update((str(number), "x" * 10_000) for number in range(100))

    def empty(self, ctx) -> None:
        ctx.delete()
"""
BAGS = 32
NOTES, NOTE_BYTES = 1_000, 50_000
STATE_BYTES = NOTES * NOTE_BYTES


@unittest.skipUnless(platform.libc_ver()[0] == "glibc", "other allocators decide for themselves")
class Memory(unittest.TestCase):
    def test_deleted_records_return_to_the_system_although_a_later_one_stays(self):
        app = App(self, CODE)
        client = chatroom.Entities(app.addresses, timeout=TIMEOUT)
        self.addCleanup(client.close)

        def resident_kib():
            status = Path(f"/proc/{app.servers()[0]}/status").read_text()
            return int(status.split("RssAnon:")[1].split()[0])

        for key in range(BAGS + 1):
            client.get("Bag", str(key)).fill()
        peak = resident_kib()
        for key in range(BAGS):
            client.get("Bag", str(key)).empty()
        until(lambda: peak - resident_kib() > BAGS * 1000 // 2, "half of the deleted bytes have returned")


class Restart(unittest.TestCase):
    """A server keeps to the memory that the manual asks for, both while it runs and when it replays its journal."""

    def setUp(self) -> None:
        self.grid = Servers(1)
        self.addCleanup(self.grid.close)

    def command(self, verb: str, *words: str) -> list[str]:
        return [str(self.grid.program), "entity", verb, "--grid", str(self.grid.file), f"--timeout={TIMEOUT}s", *words]

    def entity(self, verb: str, *words: str) -> bytes:
        done = subprocess.run(self.command(verb, *words), env=ENVIRONMENT, capture_output=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def start(self) -> None:
        with mock.patch.dict(ENVIRONMENT, MALLOC_ARENA_MAX="1"):
            self.grid.start(0, "--state", "state", "--log", "error")
        self.grid.connect(0).close()
        self.entity("show", "Note", "0")

    def overwrite(self, count: int, letter: str) -> None:
        file = self.grid.folder / "notes.jsonl"
        state = {"kind": "state", "type": "Note", "value": {"text": letter * NOTE_BYTES}}
        file.write_text("".join(json.dumps({**state, "key": str(key)}) + "\n" for key in range(count)))
        self.entity("import", "--overwrite", str(file))

    def peak_bytes(self) -> int:
        status = Path(f"/proc/{self.grid.processes[0].pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) << 10

    def fill(self, options: str) -> None:
        """Leaves a checkpoint, and a log that is nearly long enough to cause the next one."""
        self.grid.write(tail=f'[agent.Note]\ntype = "entity"\nvoters = 1\n{options}\n')
        self.start()
        self.program_bytes = self.peak_bytes()
        self.overwrite(NOTES, "a")
        self.entity("erase", "Note", "nobody")
        self.overwrite(NOTES, "b")
        self.overwrite(NOTES * 9 // 10, "c")

    def crash_and_check(self) -> None:
        running = self.peak_bytes()
        self.grid.kill(0)
        self.start()
        starting = self.peak_bytes()
        self.assertLessEqual(starting, 1.25 * running)
        factor = re.search(r"\| memory \| (\d+) × the state", (ROOT / "docs/operating/sizing.md").read_text("utf-8"))
        assert factor, "the manual gives no figure"
        self.assertLessEqual(max(running, starting) - self.program_bytes, int(factor[1]) * STATE_BYTES)
        states = dict(line.split(b"\t") for line in self.entity("keys", "Note").splitlines())
        letters = "".join(json.loads(states[b"%d" % key])["text"][0] for key in range(NOTES))
        self.assertEqual(letters, ("c" * (NOTES * 9 // 10)).ljust(NOTES, "b"))

    def test_a_crash_with_a_long_log_of_several_shards(self) -> None:
        self.fill("shards = 4")
        self.crash_and_check()

    def test_a_crash_during_the_checkpoint_of_an_unsharded_type(self) -> None:
        def stored_bytes() -> int:
            try:
                return sum(path.stat().st_size for path in (self.grid.folder / "state").rglob("*"))
            except FileNotFoundError:
                return 0

        self.fill("")
        halfway = stored_bytes() + STATE_BYTES // 2
        erase = subprocess.Popen(self.command("erase", "Note", "nobody"), env=ENVIRONMENT, stdout=subprocess.DEVNULL)
        try:
            until(lambda: stored_bytes() > halfway or erase.poll() is not None, "half of a checkpoint is written")
        finally:
            erase.kill()
            erase.wait()
        self.crash_and_check()
