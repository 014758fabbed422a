#!/usr/bin/env python3
"""Checks that a large `kv` agent on three servers loses nothing while clients write to it and its operator has a
bad day: kill -9 of one server and of all, a wiped disk, a split, and a backup that is restored on other servers.

Each client increments its own counter by compare-and-swap, so a write that is lost or repeated shows at once. After
each step, all the other data is read and compared. The full size is `--mib 1024 --clients 1000`.
"""

import argparse
import asyncio
import hashlib
import resource
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests/support/kit"), str(ROOT / "python")]

from kit import MASTERS, PROGRAM, Servers

from chatroom.aio import Store

VALUE_BYTES = 4096
# Requests that are sent together when the data is written or read.
BATCH = 256
# In seconds.
PATIENCE, THINK_TIME = 300, 0.5


def frame(body):
    return b"%d-%s" % (len(body), body)


def value(number):
    return hashlib.sha512(b"%d" % number).digest() * (VALUE_BYTES // 64)


class Grid(Servers):
    def __init__(self, options):
        super().__init__(3, options.program)
        self.options = options
        self.configure(options.shards)

    def configure(self, shards):
        self.write(tail='[agent.store]\ntype = "kv"\nvoters = 3\n' + (f"shards = {shards}\n" if shards else ""))

    async def boot(self, *numbers):
        """Starts servers, and waits until they have caught up."""
        for number in numbers:
            self.start(number, "--state", f"state{number}", "--runtime", self.options.runtime,
                       "--log", self.options.log)
        for number in numbers:
            while not await asyncio.to_thread(self.is_ready, number):
                await asyncio.sleep(0.1)

    def is_ready(self, number):
        status = self.ask(number, "status")
        return "unready=" not in status and "lacking=[]" in status

    async def run(self, *words):
        done = await asyncio.to_thread(subprocess.run, [self.program, *words], capture_output=True, text=True,
                                       timeout=PATIENCE, check=False)
        assert done.returncode == 0, done

    async def for_each_key(self, server, request, expected):
        reader, writer = await asyncio.open_connection(self.host, MASTERS + server, limit=1 << 22)
        for first in range(0, (self.options.mib << 20) // VALUE_BYTES, BATCH):
            batch = range(first, first + BATCH)
            writer.write(b"".join(frame(request(number)) for number in batch))
            for number in batch:
                reply = await reader.readexactly(int((await reader.readuntil(b"-"))[:-1]))
                assert reply == expected(number), f"data/{number} at server {server}: {reply[:200]}"
        writer.close()

    async def fill(self):
        await self.for_each_key(0, lambda number: b"put data/%d %s" % (number, frame(value(number))), lambda _: b"ok")

    async def verify(self, server):
        await self.for_each_key(server, lambda number: b"get data/%d" % number,
                                lambda number: b"value " + frame(value(number)))

    def peak_mib(self):
        texts = (Path(f"/proc/{process.pid}/status").read_text() for process in self.processes.values())
        return max(int(text.split("VmHWM:")[1].split()[0]) >> 10 for text in texts)


class Trial:
    def __init__(self, grid, options):
        self.grid, self.options = grid, options
        self.acknowledged = [0] * options.clients
        self.slowest = 0
        self.clients = [asyncio.create_task(self.count(number)) for number in range(options.clients)]

    async def count(self, number):
        await asyncio.sleep(THINK_TIME * number / self.options.clients)
        addresses = self.grid.addresses[number % 3:] + self.grid.addresses[:number % 3]
        async with Store(addresses, timeout=PATIENCE) as store:
            while True:
                count, begin = self.acknowledged[number], time.monotonic()
                key = f"counter/{number}"
                swapped = await (store.cas(key, str(count), str(count + 1)) if count else store.create(key, "1"))
                assert swapped, f"{key} is not {count}"
                self.acknowledged[number] += 1
                self.slowest = max(self.slowest, time.monotonic() - begin)
                await asyncio.sleep(THINK_TIME)

    async def each_client_writes(self):
        for number, before in enumerate(list(self.acknowledged)):
            while self.acknowledged[number] == before:
                if self.clients[number].done():
                    await self.clients[number]
                await asyncio.sleep(0.05)

    async def step(self, name, work, server=0):
        self.slowest, begin = 0, time.monotonic()
        await asyncio.wait_for(work, PATIENCE)
        took = time.monotonic() - begin
        await self.each_client_writes()
        print(f"{name}: {took:.1f} s, slowest write {self.slowest:.1f} s, peak {self.grid.peak_mib()} MiB", flush=True)
        await self.grid.verify(server)

    async def crash(self, *numbers, wipe=False):
        self.grid.kill(*numbers)
        for number in numbers if wipe else []:
            shutil.rmtree(self.grid.folder / f"state{number}")
        await self.grid.boot(*numbers)

    async def run(self):
        grid = self.grid
        await self.step("fill", grid.fill())
        await self.step("kill -9 of one server", self.crash(0))
        await self.step("a wiped disk", self.crash(1, wipe=True), server=1)
        if self.options.shards:
            grid.configure(2 * self.options.shards)
            await self.step("a split", grid.run("grid", "apply", grid.file))
        await self.step("kill -9 of all servers", self.crash(0, 1, 2), server=2)
        backup, before_backup = grid.folder / "backup", list(self.acknowledged)
        await self.step("backup", grid.run("backup", "--grid", grid.file, backup))
        for client in self.clients:
            assert client.cancel(), client.exception()
        await asyncio.wait(self.clients)
        grid.kill(0, 1, 2)
        await self.restore(backup, before_backup)

    async def restore(self, backup, before_backup):
        with Grid(self.options) as other:
            await asyncio.wait_for(other.boot(0, 1, 2), PATIENCE)
            begin = time.monotonic()
            await other.run("restore", "--grid", other.file, backup)
            print(f"restore on other servers: {time.monotonic() - begin:.1f} s, peak {other.peak_mib()} MiB")
            await other.verify(0)
            async with Store(other.addresses, timeout=PATIENCE) as store:
                for number, least in enumerate(before_backup):
                    restored = int(await store.get(f"counter/{number}"))
                    assert least <= restored <= self.acknowledged[number], f"counter/{number} is {restored}"


async def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=48, help="the size of the data")
    parser.add_argument("--clients", type=int, default=100)
    parser.add_argument("--shards", type=int, default=2, help="before the split; 0 for an agent without shards")
    parser.add_argument("--runtime", default="std")
    parser.add_argument("--log", default="error", help="the servers' log level")
    parser.add_argument("--program", default=PROGRAM)
    options = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with Grid(options) as grid:
        await asyncio.wait_for(grid.boot(0, 1, 2), PATIENCE)
        trial = Trial(grid, options)
        await trial.run()
    print(f"nothing is lost of {options.mib} MiB and {sum(trial.acknowledged)} increments")


if __name__ == "__main__":
    asyncio.run(main())
