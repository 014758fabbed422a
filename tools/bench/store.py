#!/usr/bin/env python3
"""Measures a replicated store of three servers over a longer time.

    python3 tools/bench/store.py catch-up [--commands N]    an empty server catches up with N commands
    python3 tools/bench/store.py steady [--minutes N]       memory and disk of the servers at full speed
    python3 tools/bench/store.py snapshots                  the slowest requests while 38 MiB change, and 0.1

    [--runtime std|smol] [--durability disk|memory] [--directory DIR]

The servers' files are in a folder under DIR, which must be on the disk to be measured, and are removed
afterwards. Run ./build first.
"""
import argparse
import os
import shutil
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))

from kit import Master, Servers, until

# How many commands a client sends together, once the previous ones are answered.
BATCH = 500
KEYS = 100000


class Flood:
    """Clients that put values as fast as their servers accept them."""

    def __init__(self, group, servers, most):
        self.group, self.done, self.stop = group, 0, False
        self.clients = [threading.Thread(target=self.run, args=(server, most // len(servers))) for server in servers]
        for client in self.clients:
            client.start()

    def run(self, server, most):
        lines = [b"put k%06d %s\n" % (key, b"x" * 50) for key in range(server, KEYS, 3)]
        batches = [b"".join(lines[at:at + BATCH]) for at in range(0, len(lines) - BATCH, BATCH)]
        with self.group.connect(server) as client:
            answers = client.makefile("rb")
            client.sendall(batches[0])
            sent = 1
            while sent * BATCH < most and not self.stop:
                client.sendall(batches[sent % len(batches)])
                sent += 1
                for _ in range(BATCH):
                    answers.readline()
                self.done += BATCH

    def end(self):
        for client in self.clients:
            client.join()


class Group(Servers):
    def __init__(self, options):
        super().__init__(3, parent=options.directory)
        self.options = options

    def start(self, number):
        options = ["--runtime", self.options.runtime, "--durability", self.options.durability]
        options += ["--state", "."] if self.options.durability == "disk" else []
        super().start(number, "--protocol", "kv", "--log", "error", *options)

    def remove(self, number):
        """Kills a server and removes its files."""
        self.kill(number)
        for folder in self.folder.glob("*/*-{}".format(number)):
            shutil.rmtree(folder)

    def use(self):
        """Returns the servers' resident memory, and the size of their files, in MiB."""
        files = [os.path.join(folder, name) for folder, _, names in os.walk(self.folder) for name in names]
        return self.memory() / 1024, sum(os.path.getsize(file) for file in files if os.path.exists(file)) / 2**20


def catch_up(group, commands):
    group.remove(2)
    begin = time.monotonic()
    Flood(group, [0, 1], commands).end()
    print("{} commands per second without it".format(int(commands / (time.monotonic() - begin))))
    flood = Flood(group, [0, 1], 1 << 40)
    time.sleep(3)
    before, done, begin = flood.done / 3, flood.done, time.monotonic()
    group.start(2)
    ahead, behind = (Master(group.connect(number)) for number in (0, 2))
    until(lambda: int(ahead.status()["applied"]) - int(behind.status()["applied"]) < 100, "it catches up", 600)
    took = time.monotonic() - begin
    time.sleep(max(0, 2 - took))
    rate = (flood.done - done) / (time.monotonic() - begin) / before
    flood.stop = True
    flood.end()
    print("caught up after {:.2f} s; during these 2 s the others reached {:.2f} of their previous throughput".format(took, rate))


def steady(group, minutes):
    flood = Flood(group, [0, 1, 2], 1 << 40)
    for minute in range(minutes):
        before = flood.done
        time.sleep(60)
        resident, files = group.use()
        print("minute {}: {} commands per second, {:.0f} MiB resident, {:.0f} MiB of files".format(
            minute + 1, (flood.done - before) // 60, resident, files), flush=True)
    flood.stop = True
    flood.end()


def snapshots(group: Group, keys: int, seconds: int = 20) -> None:
    """Replaces large values, of which the servers take snapshots, while other clients have small ones."""
    slowest, over = [0.0] * seconds, threading.Event()

    def probe(number: int) -> None:
        with group.connect(number) as client:
            answers = client.makefile("rb")
            while not over.is_set():
                sent = time.monotonic()
                client.sendall(b"put probe 1\nget probe\n")
                answers.readline(), answers.readline()
                second = min(int(sent - begin), seconds - 1)
                slowest[second] = max(slowest[second], time.monotonic() - sent)
                time.sleep(0.005)

    with group.connect(0) as client:
        answers = client.makefile("rb")

        def put(first: int, count: int) -> None:
            client.sendall(b"".join(b"put k%05d %s\n" % (key % keys, b"x" * 1000) for key in range(first, first + count)))
            for _ in range(count):
                answers.readline()

        for first in range(0, keys, 500):
            put(first, 500)
        begin, first = time.monotonic(), 0
        probes = [threading.Thread(target=probe, args=(number,)) for number in range(3)]
        for thread in probes:
            thread.start()
        while time.monotonic() < begin + seconds:
            put(first, 50)
            first += 50
            time.sleep(max(0, begin + first / 5000 - time.monotonic()))
        over.set()
        for thread in probes:
            thread.join()
    print("{} kB of values: the slowest request took {:.0f} ms, and {:.0f} ms in half of the seconds".format(
        keys, 1000 * max(slowest), 1000 * sorted(slowest)[seconds // 2]))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["catch-up", "steady", "snapshots"])
    parser.add_argument("--commands", type=int, default=1000000)
    parser.add_argument("--minutes", type=int, default=10)
    parser.add_argument("--runtime", choices=["std", "smol"], default="std")
    parser.add_argument("--durability", choices=["disk", "memory"], default="disk")
    parser.add_argument("--directory", default=".")
    options = parser.parse_args()
    with Group(options) as group:
        group.start_all()
        until(lambda: group.ask(0, "put k 1") == "ok", "a write is decided")
        if options.what == "catch-up":
            catch_up(group, options.commands)
        elif options.what == "snapshots":
            for keys in (100, 38000):
                snapshots(group, keys)
        else:
            steady(group, options.minutes)


if __name__ == "__main__":
    main()
