#!/usr/bin/env python3
"""Tests the built-in agents on real servers: the migration of a sharded store's keys, and ids after lost state."""

from __future__ import annotations

import argparse
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/kit"))

from kit import PROGRAM, ROOT, Master, Servers

OPTIONS = ("--state", "state", "--log", "error")
TIMEOUT = 120
PIPELINE = 200


def ask(grid: Servers, server: int, agent: str, requests: list[str]) -> list[str]:
    """Sends pipelined requests, and returns the replies."""
    replies: list[str] = []
    with closing(Master(grid.connect(server), TIMEOUT)) as client:
        for first in range(0, len(requests), PIPELINE):
            batch = requests[first:first + PIPELINE]
            client.socket.sendall("\n".join([f"agent {agent}", *batch, ""]).encode())
            replies += [client.line() for _ in batch]
    return replies


def apply(grid: Servers, agents: str) -> None:
    grid.write(tail=agents, name="next.toml")
    command = [str(grid.program), "grid", "apply", "--delete", "next.toml"]
    subprocess.run(command, cwd=grid.folder, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT)


def store(shards: int) -> str:
    return f'[agent.store]\ntype = "kv"\nvoters = 3\nshards = {shards}\nwithout = ["scan"]\n'


def count_up(grid: Servers, stop: threading.Event) -> int:
    """Increments a key that moves, with requests that succeed only in order. Returns the last value."""
    count = 0
    with closing(Master(grid.connect(0), TIMEOUT)) as client:
        # Paces the requests, which must not wait for replies: only then can one overtake another.
        while not stop.wait(0.01):
            client.socket.sendall(f"cas count%2F {count} {count + 1}\n".encode())
            count += 1
        replies = {client.line() for _ in range(count)}
    assert replies <= {"ok"}, replies
    return count


def keys_migrate_in_a_rolling_upgrade(old: Path, new: Path, keys: int) -> None:
    with Servers(3, old) as grid, ThreadPoolExecutor() as pool:
        def restart(*servers: int) -> None:
            grid.kill(*servers)
            for server in servers:
                grid.start(server, *OPTIONS)
            grid.await_ready(TIMEOUT)

        def check(separator: str) -> None:
            values = ask(grid, 0, "store", [f"get dir{separator}{key}" for key in range(keys)])
            wrong = [(key, value) for key, value in enumerate(values) if value != f"value {key}"]
            assert not wrong, wrong[:5]

        grid.write(tail=store(3))
        grid.start_all(*OPTIONS)
        grid.await_ready(TIMEOUT)
        writes = [f"put dir%2F{key} {key}" for key in range(keys)]
        assert set(ask(grid, 0, "store", [*writes, "put count%2F 0", "put a:b kept", "put a%3Ab moved"])) == {"ok"}
        grid.program = new.resolve()
        for server in (0, 1):
            restart(server)
            check("%2F")
        stop = threading.Event()
        counter = pool.submit(count_up, grid, stop)
        try:
            restart(2)
            restart(1)
            check("%2F")
        finally:
            stop.set()
        count = counter.result()
        apply(grid, store(4))
        restart(0, 1, 2)
        check("/")
        values = ask(grid, 1, "store", ["get count/", "get a%3Ab", "get chatroom.conflicts-1", "get a:b.conflict-1"])
        assert values == [f"value {count}", "value kept", "value a:b.conflict-1", "value moved"], values


def token(grid: Servers, agent: str) -> int:
    grid.await_ready(TIMEOUT)
    return int(ask(grid, 0, agent, ["lock door 600000"])[0].removeprefix("token "))


def tokens_increase_across_histories(program: Path) -> None:
    volatile = '[agent.volatile]\ntype = "locks"\ndurable = false\n'
    both = volatile + '[agent.durable]\ntype = "locks"\n'
    with Servers(1, program) as grid:
        grid.write(tail=both)
        grid.start(0, *OPTIONS)
        tokens = [token(grid, "durable")]
        for _ in range(2):
            apply(grid, volatile)
            apply(grid, both)
            tokens.append(token(grid, "durable"))
        starts: list[tuple[str, tuple[str, ...]]] = [("volatile", OPTIONS), ("durable", ("--durability", "memory"))]
        for agent, options in [*starts, *starts, ("durable", ("--state", "new-disk", "--log", "error"))]:
            grid.kill(0)
            grid.start(0, *options)
            tokens.append(token(grid, agent))
        assert tokens[-1] < 2 ** 53 and tokens == sorted(set(tokens)), tokens


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=Path, default=PROGRAM)
    parser.add_argument("--old", type=Path, default=ROOT / "target/releases/502d186/chatroom",
                        help="a release that hashes keys as they are written; .ci/last-release builds it")
    parser.add_argument("--keys", type=int, default=300)
    options = parser.parse_args()
    tokens_increase_across_histories(options.program)
    keys_migrate_in_a_rolling_upgrade(options.old, options.program, options.keys)


if __name__ == "__main__":
    main()
