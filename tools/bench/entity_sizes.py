#!/usr/bin/env python3
"""Measures how the cost of `find`, and of changing one item of a map, grows from a thousand to a million.

One server holds a small and a large type of orders, and a small and a large map. One client makes one request at a
time, on the two sizes in turns. The program is target/release/chatroom, and the state is in $TMPDIR.
"""

import argparse
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("tools/kit", "cli/python")]

from kit import ENVIRONMENT, HOSTS, MASTERS, PROGRAM

import chatroom

APP = """import chatroom

class Order:
    owner: int = 0
    status: str = ""
    placed: int = 0

    def place(self, ctx, number: int, owners: int) -> None:
        self.owner, self.status, self.placed = number % owners, "open" if number % 10 == 0 else "paid", -number

@chatroom.entity(index=["owner", "status", "placed"])
class Few(Order): ...

@chatroom.entity(index=["owner", "status", "placed"])
class Many(Order): ...

@chatroom.entity
class Catalog:
    items: chatroom.Map[int] = chatroom.Map()

    def fill(self, ctx, first: int, owners: int) -> None:
        for number in range(first, first + 1000):
            self.items[f"{number:07}"] = 0
            ctx.send(ctx.key, f"{number:07}").place(number=number, owners=owners)

    def add(self, ctx, number: int) -> None:
        self.items[f"{number:07}"] += 1
"""
BATCH = 1000
PAGE = 50
ROUNDS = 300


def fill(client: chatroom.Entities, name: str, size: int) -> None:
    """Gives a type and a map `size` entries. Each owner has 100 orders, and a tenth of all are open."""
    for first in range(0, size, BATCH):
        client.get("Catalog", name).fill(first=first, owners=size // 100)
        # Waiting keeps the mailboxes short.
        while not client.find(name, placed=-(first + BATCH - 1)).page(limit=1).keys:
            time.sleep(0.02)
    while sum(1 for _ in client.keys(name)) < size:
        time.sleep(1)


def requests(client: chatroom.Entities) -> dict[str, Callable[[str, int], object]]:
    def page(name: str, order: str = "", **conditions: object) -> None:
        found = client.find(name, **conditions)
        keys = (found.order_by(order) if order else found).page(limit=PAGE).keys
        assert len(keys) == PAGE, f"{len(keys)} keys for {conditions}"

    return {
        "find: one owner's, by date": lambda name, size: page(name, "placed", owner=random.randrange(size // 100)),
        "find: the open ones, by key": lambda name, _: page(name, status="open"),
        "find: the open ones, by date": lambda name, _: page(name, "-placed", status="open"),
        "find: a range of dates": lambda name, size: page(name, "placed", placed__gte=-random.randrange(PAGE, size)),
        "change one item of a map": lambda name, size: client.get("Catalog", name).add(number=random.randrange(size)),
    }


def measure(client: chatroom.Entities, sizes: dict[str, int]) -> None:
    for name, size in sizes.items():
        fill(client, name, size)
    print(f"{'median ms among':30}", *(f"{size:9,}" for size in sizes.values()), "    ratio")
    for title, request in requests(client).items():
        times: dict[str, list[float]] = {name: [] for name in sizes}
        for _ in range(ROUNDS):
            for name, size in sizes.items():
                begin = time.perf_counter()
                request(name, size)
                times[name].append(1000 * (time.perf_counter() - begin))
        few, many = map(statistics.median, times.values())
        print(f"{title:30} {few:9.2f} {many:9.2f} {many / few:9.1f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--thousands", type=int, default=1000, help="the larger size")
    sizes = {"Few": BATCH, "Many": BATCH * parser.parse_args().thousands}
    host = next(HOSTS)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "app.py").write_text(APP)
        command = [str(PROGRAM), "run", "app.py", "--host", host, "--log", "warn"]
        with subprocess.Popen(command, cwd=folder, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout and process.stdout.readline().startswith("ready: ")
                with chatroom.Entities(f"{host}:{MASTERS}") as client:
                    measure(client, sizes)
            finally:
                process.terminate()


if __name__ == "__main__":
    main()
