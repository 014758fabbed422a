"""Real servers of a store, whose own writes fill their equal disks."""

import itertools
import json
import re
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from tests.store.test_small_disks import SHARDED, Grid
from tests.support import ROOT, Master, until
from tests.support.disks import MIB

SIZE = 20_000
# How many requests each client sends before it reads their replies.
WINDOW = 50
FULL = "error the store is full"
# A server that has caught up by a snapshot knows only that its clients' requests were applied.
APPLIED = {"ok", "error this server was behind and has missed the answer"}


def value(key, version):
    return f"{key}.{version}.".ljust(SIZE, "x")


class Client:
    """Owns the keys of one server, and remembers what was acknowledged."""

    def __init__(self, test, grid, number):
        with grid.connect(number) as connection:
            self.link = connection.makefile("rwb")
        test.addCleanup(self.link.close)
        self.keys = (f"s{number}k{key}" for key in itertools.count())
        self.versions = {}

    def ask(self, lines):
        def send():
            self.link.writelines(line.encode() + b"\n" for line in lines)
            self.link.flush()

        sender = threading.Thread(target=send)
        sender.start()
        replies = [self.link.readline().decode().rstrip("\n") for _ in lines]
        sender.join()
        return replies

    def put(self, keys):
        """Returns how many writes were refused."""
        versions = {key: self.versions.get(key, 0) + 1 for key in keys}
        replies = self.ask([f"put {key} {value(key, version)}" for key, version in versions.items()])
        assert all(reply in APPLIED or reply.startswith(FULL) for reply in replies), set(replies)
        self.versions.update(pair for pair, reply in zip(versions.items(), replies) if reply in APPLIED)
        return sum(reply.startswith(FULL) for reply in replies)

    def add(self, count):
        return self.put(list(itertools.islice(self.keys, count)))

    def fill(self):
        while self.add(WINDOW) < WINDOW:
            pass

    def overwrite(self):
        assert self.put(list(self.versions)) == 0, "an overwrite was refused"

    def check(self):
        expected = [f"value {value(key, version)}" for key, version in self.versions.items()]
        assert self.ask([f"get {key}" for key in self.versions]) == expected, "a write is lost"

    def delete_most(self):
        keys = [key for number, key in enumerate(self.versions) if number % 8]
        assert set(self.ask([f"delete {key}" for key in keys])) <= APPLIED
        for key in keys:
            del self.versions[key]


class Drills:
    agents = ""

    def start(self, *free):
        self.grid = grid = Grid(self, len(free), self.agents.replace("voters = 3", f"voters = {len(free)}"))
        for disk, size in enumerate(free):
            grid.disks.leave_free(size, disk)
        grid.launch_all()
        self.clients = [Client(self, grid, number) for number in range(grid.count)]

    def together(self, work):
        with ThreadPoolExecutor() as pool:
            list(pool.map(work, self.clients))

    def status(self, server):
        return json.loads(self.grid.run("status", "--json").stdout)["servers"][server]

    def test_filling_deleting_and_refilling_stops_no_server(self):
        self.start(*[40 * MIB] * 3)
        for _ in range(10):
            self.together(Client.fill)
            self.assertGreater(sum(len(client.versions) for client in self.clients) * SIZE, 8 * MIB)
            self.assertIn("writes refused", self.grid.run("status").stdout)
            self.together(Client.overwrite)
            self.together(Client.check)
            self.together(Client.delete_most)
            until(lambda: all("disk" not in self.status(server) for server in range(3)), "writes resume")
        self.grid.kill(0, 1, 2)
        self.grid.launch_all()
        for client in self.clients:
            client.link = Client(self, self.grid, 0).link
            client.check()

    def test_the_disk_that_the_manual_asks_for_is_enough(self):
        row = re.search(r"\| disk, at least \| ([\d.]+) × the state, plus (\d+) MiB", (ROOT / "docs/operating/sizing.md").read_text())
        state = 32 * MIB
        self.start(*[int(float(row[1]) * state) + int(row[2]) * MIB] * 3)
        self.together(lambda client: self.assertEqual(client.add(state // SIZE // 3), 0))
        for _ in range(5):
            self.together(Client.overwrite)
        self.together(Client.check)

    def test_deletes_make_room_when_other_files_have_taken_it(self):
        self.start(100 * MIB)
        client = self.clients[0]
        client.add(19 * MIB // SIZE)
        self.grid.disks.leave_free(12 * MIB)
        until(lambda: client.add(1), "the refusal")
        client.delete_most()
        until(lambda: not client.add(1), "writes resume")
        client.check()

    def test_writes_need_the_room_of_a_quorum_and_resume_when_other_files_are_gone(self):
        self.start(3 * MIB, 100 * MIB, 100 * MIB)
        self.assertEqual(self.clients[0].add(1), 0)
        until(lambda: self.status(0).get("disk") == ["low"], "the status")
        self.grid.disks.leave_free(3 * MIB, 1)
        until(lambda: self.clients[2].add(1), "the refusal")
        self.assertEqual(self.status(2)["disk"], ["writes-refused"])
        self.assertEqual(self.status(2)["disk-missing-bytes"], 0)
        self.assertGreater(self.status(1)["disk-missing-bytes"], 3 * MIB)
        until(lambda: "writes are refused for lack of disk space" in self.grid.log(2), "the warning")
        self.grid.disks.make_room(0)
        until(lambda: not self.clients[2].add(1), "writes resume")

    def test_a_retry_gets_the_reply_of_its_first_attempt(self):
        self.start(100 * MIB)
        master = Master(self.grid.connect(0))
        self.addCleanup(master.close)
        request = f"@{master.ask('session').split()[1]} 1 put once 1"
        self.assertEqual([master.ask(request), master.ask("delete once")], ["ok", "ok"])
        self.grid.disks.leave_free(3 * MIB)
        until(lambda: self.clients[0].add(1), "the refusal")
        self.assertEqual([master.ask(request), master.ask("get once")], ["ok", "none"])


class StandaloneStore(Drills, unittest.TestCase):
    def test_a_snapshot_that_no_longer_fits_holds_up_no_delete(self):
        self.start(100 * MIB)
        client, folder = self.clients[0], self.grid.disks.paths[0]
        # Snapshots begin at about 4, 8 and 16 MiB.
        client.add(14 * MIB // SIZE)
        until(lambda: any(file.stat().st_size > 6 * MIB for file in folder.glob("state/*/*.snapshot")), "the snapshot")
        while not any(folder.glob("state/*/*.snapshot.new")):
            self.assertEqual(client.add(1), 0)
        self.grid.disks.leave_free(8 * MIB)
        client.delete_most()
        until(lambda: not client.add(1), "writes resume")
        self.grid.kill(0)
        self.grid.launch_all()
        client.link = Client(self, self.grid, 0).link
        client.check()


class Agent(Drills, unittest.TestCase):
    agents = SHARDED.replace("shards = 1", "shards = 4")
