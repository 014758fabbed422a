#!/usr/bin/env python3
"""Compares one durable put at a time through each client with a plain line on a socket.

The two alternate, at the leader of three servers. Exits with 1 if a client's median is beyond its
target. Run ./build and `cargo build --release -p chatroom-bench --bin chatroom-bench-client` first.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import statistics
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "cli/python"), str(ROOT / "tools/kit")]

from kit import PROGRAM, Servers

import chatroom.aio

VALUE = b"v" * 64
LINE = b"put key %b\n" % VALUE


def medians(marks: list[float]) -> list[float]:
    """Returns the median microseconds of each kind, from the times between alternating puts."""
    times = [(end - begin) * 1e6 for begin, end in zip(marks, marks[1:])]
    return [statistics.median(times[kind::2]) for kind in range(2)]


def blocking(leader: str, count: int) -> list[float]:
    """Measures the blocking client against a blocking socket."""
    host, port = leader.split(":")
    with chatroom.Store(leader) as store, socket.create_connection((host, int(port))) as raw:
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        marks = [time.perf_counter()]
        for _ in range(count):
            raw.sendall(LINE)
            assert raw.recv(100) == b"ok\n"
            marks.append(time.perf_counter())
            store.put(b"key", VALUE)
            marks.append(time.perf_counter())
    return medians(marks)


async def awaiting(leader: str, count: int) -> list[float]:
    """Measures the client for asyncio against asyncio's streams."""
    reader, writer = await asyncio.open_connection(*leader.split(":"))
    async with chatroom.aio.Store(leader) as store:
        marks = [time.perf_counter()]
        for _ in range(count):
            writer.write(LINE)
            assert await reader.readline() == b"ok\n"
            marks.append(time.perf_counter())
            await store.put(b"key", VALUE)
            marks.append(time.perf_counter())
    writer.close()
    return medians(marks)


def main() -> None:
    """Starts the servers, and prints a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=5000, help="puts of each kind")
    parser.add_argument("--directory", default=ROOT / "target", help="a folder on the disk to use")
    parser.add_argument("--server", default=PROGRAM)
    parser.add_argument("--rust", default=ROOT / "target/release/chatroom-bench-client")
    options = parser.parse_args()
    with Servers(3, options.server, options.directory) as servers:
        servers.start_all("--protocol", "kv", "--state", ".")
        with chatroom.Store(servers.addresses) as store:
            store.put(b"key", VALUE)
            # Now there is a leader, which a new connection finds.
            store.close()
            leader = store.server()
        rust = subprocess.check_output([options.rust, leader, "--count", str(options.count)])
        rows = [
            ("Rust", [float(word) for word in rust.split()], 1.1),
            ("Python", blocking(leader, options.count), 1.5),
            ("asyncio", asyncio.run(awaiting(leader, options.count)), 1.5),
        ]
    print("| | plain line, µs | client, µs | ratio | target |\n| --- | ---: | ---: | ---: | ---: |")
    for name, (raw, client), target in rows:
        print(f"| {name} | {raw:.0f} | {client:.0f} | {client / raw:.2f} | {target} |")
    sys.exit(any(client > target * raw for _, (raw, client), target in rows))


if __name__ == "__main__":
    main()
