"""`chatroom backup` and `chatroom restore` with real servers of agents."""

import json
import re
import shutil
import subprocess
import unittest
from functools import partial
from pathlib import Path

from proxy import LossyProxy, RestoreCutter
from tests.support import ENVIRONMENT, ROOT, Master, Servers, until

STORE = '[agent.store]\ntype = "kv"\n'
SHARDED = STORE + 'shards = 3\nwithout = ["scan"]\n'
LOCKS = '[agent.doors]\ntype = "locks"\n'
RELEASED = Path(ROOT) / "tests/released/502d186/backup"


def says(grid: Servers, server: int, request: str, pattern: str) -> bool:
    return bool(re.search(pattern, grid.ask(server, request)))


class Backups(unittest.TestCase):
    def grid(self, agents: str = "", count: int = 1, *options: str) -> Servers:
        grid = Servers(count)
        self.addCleanup(grid.close)
        grid.write("" if agents else 'protocol = "kv"', agents)
        grid.start_all("--state", "state", "--log", "off", *options)
        grid.await_ready()
        probe = "get absent" if not agents.startswith(LOCKS) else "agent store\nget absent"
        until(lambda: grid.ask(0, probe) == "none", "the store")
        return grid

    def expect(self, grid: Servers, status: int, text: str, *words: object) -> None:
        command = [str(word) for word in (grid.program, *words, "--grid", grid.file)]
        done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, check=False)
        self.assertIn(text, done.stdout + done.stderr)
        self.assertEqual(done.returncode, status)

    def test_a_released_backup_moves_into_an_agent(self) -> None:
        steps = json.loads((RELEASED / "expect.json").read_text(encoding="utf-8"))["steps"]
        for agents in STORE, SHARDED:
            grid = self.grid(agents)
            self.expect(grid, 0, "58 keys", "restore", "--agent", "store", RELEASED / "kv.backup")
            for *_, request, reply in steps[1:6]:
                self.assertEqual(grid.ask(0, request), reply)

    def test_leases_expire_and_revisions_rise_after_a_move(self) -> None:
        old = self.grid()
        file = old.folder / "backup"
        old.ask(0, "put a 1")
        old.ask(0, f"hold {old.ask(0, 'lease 1000').split()[1]} leased 1")
        self.expect(old, 0, " key", "backup", file)
        revision = int(old.ask(0, "commit put b 1").split()[1])
        grids = [self.grid(STORE), self.grid(SHARDED)]
        for new in grids:
            self.expect(new, 0, "restored", "restore", "--agent", "store", file)
            for key in "ab":
                self.assertGreater(int(new.ask(0, f"commit put {key} 2").split()[1]), revision)
        until(lambda: all(new.ask(0, "get leased") == "none" for new in grids), "the expiry")

    def test_a_refused_restore_changes_nothing(self) -> None:
        old = self.grid(STORE + "voters = 3\n", 3)
        file, damaged = old.folder / "backup", old.folder / "damaged"
        for key in range(30):
            self.assertEqual(old.ask(0, f"put k{key} {key:040000}"), "ok")
        self.expect(old, 0, "1 agent", "backup", file)
        for grid, text in (
            (old, "it has data"),
            (self.grid(STORE + 'attrs.quota = "1MiB"\n'), "quota of 1048576 bytes"),
            (self.grid(SHARDED), "store has shards"),
            (self.grid(STORE.replace("store", "other")), 'no agent "store"'),
        ):
            self.expect(grid, 1, text, "restore", file)
            self.assertEqual(grid.ask(0, "put a 1"), "ok")

        new, whole = self.grid(STORE), file.read_bytes()
        for contents in whole[:-8], whole[:600_000] + b"x" + whole[600_001:]:
            damaged.write_bytes(contents)
            self.expect(new, 1, "damaged", "restore", damaged)
        self.assertEqual(new.ask(0, "get k0"), "none")
        self.expect(new, 0, "restored 1 agent", "restore", "--agent", "store", file)
        self.assertEqual(new.ask(0, "get k29"), f"value {29:040000}")
        self.expect(new, 1, "already been restored here, completely\nhint: nothing is left to do",
                    "restore", "--agent", "store", file)

    def test_a_restore_succeeds_although_its_last_reply_is_lost(self) -> None:
        grid = self.grid(STORE)
        proxy = LossyProxy(grid.addresses, 1, RestoreCutter)
        self.addCleanup(proxy.close)
        command = [grid.program, "restore", "--agent", "store", RELEASED / "kv.backup", "--server", proxy.address]
        done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, check=False)
        self.assertTrue(proxy.has_cut)
        self.assertEqual((done.returncode, done.stdout), (0, "restored 58 keys\n"), done.stderr)

    def test_an_empty_backup_replaces_a_good_one_only_by_force(self) -> None:
        for grid in self.grid(), self.grid(STORE), self.grid(STORE + '[agent.room]\ntype = "fifo"\n'):
            file = grid.folder / "backup"
            grid.ask(0, "put a 1")
            self.expect(grid, 0, ": 1 ", "backup", file)
            good = file.read_bytes()
            grid.ask(0, "delete a")
            self.expect(grid, 1, "--force", "backup", file)
            self.assertEqual(file.read_bytes(), good)
            self.expect(grid, 0, "backup: ", "backup", "--force", file)
            self.assertNotEqual(file.read_bytes(), good)
            self.expect(grid, 0, "backup: ", "backup", file)

    def test_an_emptied_agent_is_restored_only_by_itself(self) -> None:
        old, new = self.grid(LOCKS + STORE), self.grid(LOCKS + STORE)
        file = old.folder / "backup"
        self.assertEqual(old.ask(0, "agent store\nput a 1"), "ok")
        self.expect(old, 0, "2 agents", "backup", file)
        self.expect(new, 0, "restored 2 agents", "restore", file)
        for agents, options in (LOCKS, ["--delete"]), (LOCKS + STORE, []):
            new.write(tail=agents)
            subprocess.run([new.program, "grid", "apply", *options, new.file], check=True, capture_output=True)
        self.expect(new, 1, "only some agents are empty", "restore", file)
        self.expect(new, 0, "restored 1 agent", "restore", "--agent", "store", file)
        self.assertEqual(new.ask(0, "agent store\nget a"), "value 1")

    def test_a_good_backup_is_safe_from_wiped_and_other_grids(self) -> None:
        old, wiped, other = self.grid(LOCKS + STORE), self.grid(LOCKS + STORE), self.grid(STORE)
        file, unreadable = old.folder / "backup", old.folder / "of a later release"
        self.assertIn("token", old.ask(0, "lock front 600000"))
        self.expect(old, 0, "2 agents", "backup", file)
        good = file.read_bytes()
        unreadable.write_bytes(b"chatroom-backup 99\n")
        self.assertIn("session", wiped.ask(0, "@grid session"))
        self.expect(wiped, 1, "all agents are empty", "backup", file)
        self.expect(wiped, 1, "--force", "backup", unreadable)
        self.assertEqual(other.ask(0, "put a 1"), "ok")
        self.expect(other, 1, "other agents", "backup", file)
        self.assertEqual(file.read_bytes(), good)

    def test_a_backup_needs_only_a_majority_whatever_the_first_agent_is(self) -> None:
        grid = self.grid(LOCKS + "voters = 3\n" + STORE + "voters = 3\n", 3)
        self.assertIn("token", grid.ask(0, "lock front 600000"))
        grid.kill(0)
        self.expect(grid, 0, "2 agents", "backup", grid.folder / "backup")

    def test_an_idle_agent_is_backed_up_after_a_disk_is_replaced(self) -> None:
        grid = self.grid(LOCKS + "voters = 3\n" + STORE + "voters = 3\n", 3)
        self.assertIn("token", grid.ask(0, "lock front 600000"))
        for server in 0, 1, 2, 0, 1, 2:
            grid.kill(server)
            shutil.rmtree(grid.folder / f"state/test-agents-{server}")
            grid.start(server, "--state", "state", "--log", "off")
            until(partial(says, grid, server, "status", r"lacking=\[\](?!.*unready)"), "readiness")
            self.expect(grid, 0, "2 agents", "backup", grid.folder / "backup")

    def test_a_backup_of_the_wrong_kind_is_refused(self) -> None:
        store, agents = self.grid(), self.grid(STORE)
        file = agents.folder / "backup"
        self.expect(agents, 1, "add --agent NAME", "restore", RELEASED / "kv.backup")
        self.assertEqual(agents.ask(0, "put a 1"), "ok")
        self.expect(agents, 0, "1 agent", "backup", file)
        self.expect(store, 1, "run no agents", "restore", file)

    def test_a_server_that_is_full_of_watchers_still_takes_a_backup(self) -> None:
        for agents in "", STORE:
            grid = self.grid(agents, 1, "--max-clients", "4")
            for number in range(4):
                watcher = Master(grid.connect(0))
                self.addCleanup(watcher.close)
                self.assertEqual(watcher.ask(f"put k{number} 1"), "ok")
                revision = watcher.ask("revision").split()[1]
                watcher.socket.sendall(f"wait 600000 watch {revision} quiet\n".encode())
            self.assertIn("--max-clients", grid.ask(0, "get k0"))
            self.expect(grid, 0, "backup: ", "backup", grid.folder / "backup")

    def test_survivors_are_saved_after_the_table_is_lost(self) -> None:
        for placement, options in ("servers = [2]\n", []), ("voters = 3\n", ["--alone"]):
            with Servers(3) as old:
                old.write(tail=SHARDED + placement)
                old.start_all("--state", "state", "--log", "off")
                old.await_ready()
                until(partial(says, old, 2, "put a 1", "^ok"), "a write")
                for server in 0, 1:
                    old.kill(server)
                for server in 0, 1:
                    old.start(server, "--state", "empty", "--log", "off")
                until(partial(says, old, 0, "status", " lost="), "the report of the loss")
                new = self.grid(SHARDED)
                self.expect(old, 0, "1 agent", "backup", *options, new.folder / "backup")
            self.expect(new, 0, "restored", "restore", new.folder / "backup")
            self.assertEqual(new.ask(0, "get a"), "value 1")
