#!/usr/bin/env python3
"""Exports many entities with maps, imports them into an empty grid through a server's crash, and exports them again.

Also checks that the import is at least as fast as the calls that have created the entities, and that its memory does
not grow with the file.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support import ENVIRONMENT, MASTERS, Servers, program
from tests.support.entities import TIMEOUT, App

import chatroom.aio

CODE = """
import chatroom

@chatroom.entity(io=False)
class Customer:
    points: int = 0
    orders: chatroom.Map[int] = chatroom.Map()
    notes: chatroom.Map[str] = chatroom.Map(version=2)

    def join(self, ctx, number: int) -> None:
        self.points = 10**20 + number
        self.orders[str(number % 7)] = number
        self.notes["é"] = "a"
"""
LINES_PER_ENTITY = 3
CONCURRENT_CALLS = 256
# A file and its half may need different amounts of memory by chance.
MEMORY_SLACK_KIB = 4 << 10


def start_grid(stack: ExitStack) -> Servers:
    grid = stack.enter_context(Servers(3))
    grid.write('state = "state"', '[agent.Customer]\ntype = "entity"\nvoters = 3\nshards = 2\n')
    grid.start_all("--log", "error")
    # Servers are not ready without a supervisor, so this waits for all shards instead.
    subprocess.run(command(grid, "keys", "Customer"), env=ENVIRONMENT, check=True)
    return grid


def command(grid: Servers, action: str, *words: str | Path) -> list[str | Path]:
    return [program(), "entity", action, "--grid", grid.file, "--timeout", f"{TIMEOUT}s", *words]


def create(grid: Servers, count: int) -> float:
    """Creates each entity with one call, and returns the seconds that this took."""

    async def call_all() -> None:
        numbers = iter(range(count))

        async def call_some() -> None:
            for number in numbers:
                await client.get("Customer", str(number)).join(number=number)

        async with chatroom.aio.Entities(grid.addresses, timeout=TIMEOUT) as client:
            await asyncio.gather(*(call_some() for _ in range(CONCURRENT_CALLS)))

    with closing(App(None, CODE, start=False)) as app:
        app.options = ["--grid", grid.file, "--id", "0"]
        app.start()
        began = time.monotonic()
        asyncio.run(call_all())
        return time.monotonic() - began


def export(grid: Servers) -> list[bytes]:
    """Returns the lines without the last."""
    done = subprocess.run(command(grid, "export"), env=ENVIRONMENT, stdout=subprocess.PIPE, check=True)
    return done.stdout.splitlines(keepends=True)[:-1]


async def import_through_a_crash(grid: Servers, file: Path, crash_after: int) -> None:
    """Relays the command's connections, and kills the server in use once it has sent `crash_after` bytes."""
    sent = 0
    killed = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, receiver: int | None = None) -> None:
        nonlocal sent
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                sent += 0 if receiver is None else len(data)
                if receiver is not None and sent >= crash_after and not killed:
                    killed.append(receiver)
                    grid.kill(receiver)

    async def relay(number: int, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with closing(client), suppress(OSError):
            replies, server = await asyncio.open_connection(grid.host, MASTERS + number)
            await asyncio.gather(copy(requests, server, number), copy(replies, client))

    relays = [await asyncio.start_server(partial(relay, number), grid.host, 0) for number in range(grid.count)]
    addresses = ",".join(f"{grid.host}:{each.sockets[0].getsockname()[1]}" for each in relays)
    importer = await asyncio.create_subprocess_exec(
        program(), "entity", "import", "--server", addresses, "--timeout", f"{TIMEOUT}s", file, env=ENVIRONMENT)
    status = await importer.wait()
    for each in relays:
        each.close()
    assert status == 0
    assert killed, "no server has crashed"
    grid.start(killed[0], "--log", "error")


def check_round_trip(count: int) -> tuple[list[bytes], float]:
    """Returns the exported lines, and the seconds that the calls took."""
    with ExitStack() as stack:
        grid = start_grid(stack)
        seconds = create(grid, count)
        lines = export(grid)
    assert len(lines) == LINES_PER_ENTITY * count
    with ExitStack() as stack:
        grid = start_grid(stack)
        file = grid.folder / "all.jsonl"
        file.write_bytes(b"".join(lines))
        # The requests have about a third of the file's size.
        asyncio.run(import_through_a_crash(grid, file, crash_after=file.stat().st_size // 6))
        assert sorted(export(grid)) == sorted(lines), "the exports differ"
    return lines, seconds


def measure_import(lines: list[bytes]) -> tuple[float, int]:
    """Returns the seconds and the peak memory in KiB. That of a direct child would include this process's."""
    with ExitStack() as stack:
        grid = start_grid(stack)
        file, usage = grid.folder / "all.jsonl", grid.folder / "usage"
        file.write_bytes(b"".join(lines))
        timed = ["time", "--format=%e %M", f"--output={usage}", *command(grid, "import", file)]
        subprocess.run(timed, env=ENVIRONMENT, check=True)
        seconds, peak = usage.read_text().split()
        return float(seconds), int(peak)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("entities", type=int, help="from some 40,000 on, half of them fill the command's buffers")
    count = parser.parse_args().entities
    lines, call_seconds = check_round_trip(count)
    print(f"both exports have the same {len(lines)} lines", flush=True)
    seconds, peak = measure_import(lines)
    print(f"{count} entities: calls took {call_seconds:.1f} s, the import {seconds:.1f} s and {peak} KiB", flush=True)
    _, half_peak = measure_import(lines[:len(lines) // 2])
    print(f"half of the file took {half_peak} KiB")
    assert seconds <= call_seconds, "the import is slower than calls"
    assert peak <= half_peak + MEMORY_SLACK_KIB, "the import's memory grows with the file"


if __name__ == "__main__":
    main()
