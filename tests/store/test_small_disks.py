"""Real servers of a store, each on a disk of its own that other files fill."""

import http.client
import os
import re
import subprocess
import unittest
from contextlib import closing

from tests.support import ENVIRONMENT, Master, Servers, until
from tests.support.disks import MIB, SmallDisks

SHARDED = '[agent.store]\ntype = "kv"\nvoters = 3\nshards = 1\nwithout = ["scan"]\n'
WAITS = "waits for disk space"
# The values of this many keys have 8 MB.
KEYS = 200


def value(key: int) -> str:
    return f"{key:040000}"


class Grid(Servers):
    """The agents in `agents`, or else the standalone store."""

    def __init__(self, test: unittest.TestCase, count: int, agents: str = "") -> None:
        super().__init__(count)
        test.addCleanup(self.close)
        self.disks = SmallDisks(test, self.folder, *(f"disk{number}" for number in range(count)))
        self.write("" if agents else 'protocol = "kv"', agents)

    def command(self, number: int, *options: str) -> list[str]:
        return [*self.disks.prefix, *super().command(number, "--state", f"disk{number}/state", *options)]

    def launch(self, *numbers: int) -> None:
        for number in numbers:
            with open(self.folder / f"log{number}", "ab") as log:
                self.start(number, stdout=log, stderr=log)

    def launch_all(self) -> None:
        self.launch(*range(self.count))
        self.await_ready()
        until(lambda: self.ask(0, "get absent") == "none", "the store")

    def log(self, number: int) -> str:
        return (self.folder / f"log{number}").read_text()

    def fill(self, keys: int = KEYS) -> None:
        master = Master(self.connect(0))
        try:
            for key in range(keys):
                assert master.ask(f"put k{key} {value(key)}") == "ok"
        finally:
            master.close()

    def run(self, *words: object) -> "subprocess.CompletedProcess[str]":
        """Runs a command that asks server 0."""
        command = [str(word) for word in (self.program, *words, "--server", self.addresses[0])]
        return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, check=False)

    def await_refusal(self, server: int, *words: object) -> None:
        """Repeats a command that changes nothing, until it names the disk of `server`."""
        until(lambda: f"could fill the disk of server {server}" in self.run(*words).stderr, "the refusal")


class Inodes(unittest.TestCase):
    def test_the_metrics_count_inodes_if_the_disk_limits_them(self) -> None:
        grid = Grid(self, 1)
        grid.start(0, "--metrics", f"{grid.host}:9100", stderr=subprocess.DEVNULL)
        until(lambda: grid.ask(0, "put a 1") == "ok", "the store")

        def scrape(limit: int) -> dict[str, float]:
            subprocess.run([*grid.disks.prefix, "mount", "-o", f"remount,nr_inodes={limit}", "none", "disk0"], check=True)
            with closing(http.client.HTTPConnection(grid.host, 9100)) as connection:
                connection.request("GET", "/metrics")
                text = connection.getresponse().read().decode()
            return {name: float(value) for name, value in re.findall(r"(?m)^chatroom_disk_(\w+)_inodes (.+)", text)}

        self.assertEqual(scrape(100), {"size": 100, "free": os.statvfs(grid.disks.paths[0]).f_favail})
        self.assertEqual(scrape(0), {})


class Agents(unittest.TestCase):
    def test_a_split_checks_the_disk_of_a_peer(self) -> None:
        grid = Grid(self, 3, SHARDED)
        grid.launch_all()
        grid.fill()
        grid.write("", SHARDED.replace("shards = 1", "shards = 4"), name="split.toml")
        split = grid.folder / "split.toml"
        grid.disks.leave_free(4 * MIB, 2)
        grid.await_refusal(2, "grid", "plan", split)
        self.assertIn("could fill the disk of server 2", grid.run("grid", "apply", split).stderr)
        grid.disks.make_room(2)
        until(lambda: grid.run("grid", "apply", split).returncode == 0, "the split")
        self.assertEqual(grid.ask(2, "get k7"), f"value {value(7)}")

    def test_a_new_replica_checks_the_disk_of_its_server(self) -> None:
        single = SHARDED.replace("voters = 3", "voters = 1\nservers = [0]")
        grid = Grid(self, 3, single)
        grid.launch_all()
        grid.fill()
        grid.write("", SHARDED, name="grown.toml")
        grid.disks.leave_free(20 * MIB, 2)
        grid.await_refusal(2, "grid", "plan", grid.folder / "grown.toml")

    def test_a_restore_checks_every_disk(self) -> None:
        old, new = Grid(self, 3, SHARDED), Grid(self, 3, SHARDED)
        old.launch_all()
        old.fill()
        backup = old.folder / "backup"
        self.assertEqual(old.run("backup", backup).returncode, 0)
        for number in 0, 2:
            new.disks.leave_free(4 * MIB, number)
        new.launch_all()
        self.assertIn("could fill the disk of server 0", new.run("restore", backup).stderr)
        new.disks.make_room(0)
        new.await_refusal(2, "restore", backup)
        self.assertEqual(new.ask(2, "get k7"), "none")
        new.disks.make_room(2)
        until(lambda: new.run("restore", backup).returncode == 0, "the restore")
        self.assertEqual(new.ask(2, "get k7"), f"value {value(7)}")


class StandaloneStore(unittest.TestCase):
    def test_deletes_make_room_for_a_snapshot(self) -> None:
        grid = Grid(self, 1)
        grid.launch_all()
        # These cause exactly one snapshot.
        grid.fill(150)
        until(lambda: any(grid.disks.paths[0].rglob("paxos-snapshot.snapshot")), "the snapshot")
        grid.disks.leave_free(4 * MIB)
        until(lambda: "low on disk space" in grid.ask(0, f"put k0 {value(0)}"), "an overwrite is refused")
        for key in range(10, 150):
            self.assertEqual(grid.ask(0, f"delete k{key}"), "ok")
        until(lambda: grid.ask(0, f"put new {value(0)}") == "ok", "writes resume")
        self.assertEqual(grid.ask(0, "get k7"), f"value {value(7)}")


class LaggingServer(unittest.TestCase):
    def check_wait(self, agents: str) -> None:
        """Neither a peer's snapshot nor the writes that follow it may fill the disk."""
        grid = Grid(self, 3, agents)
        grid.launch_all()
        grid.kill(2)
        for _ in range(3):
            grid.fill()
        grid.disks.leave_free(5 * MIB, 2)
        grid.launch(2)
        until(lambda: WAITS in grid.log(2) or grid.processes[2].poll() is not None, "the warning")
        for key in range(KEYS):
            self.assertEqual(grid.ask(0, f"put k{key} {value(key + 1)}"), "ok")
        self.assertIsNone(grid.processes[2].poll(), grid.log(2))
        grid.disks.make_room(2)
        grid.kill(1)
        until(lambda: grid.ask(2, "put a 1") == "ok", "the server is part of the quorum")
        self.assertEqual(grid.ask(2, "get k7"), f"value {value(8)}")

    def test_an_agent_waits_for_space(self) -> None:
        self.check_wait(SHARDED)

    def test_the_standalone_store_waits_for_space(self) -> None:
        self.check_wait("")
