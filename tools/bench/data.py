#!/usr/bin/env python3
"""Measures how the cost of `find` and of a map's item follows the number of entities and items.

    python3 tools/bench/data.py [--size 1000000] [--rounds 300]

The program is target/release/chatroom, and the state is in $TMPDIR. Each figure is the median time of a request by
one client, first with a thousand orders and items, and then with --size of each.
"""
import argparse
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

# This import also finds the kit.
from application import BATCH, running
from kit import HOSTS, Master

APP = """import chatroom

@chatroom.entity(index=["owner", "status", "placed"])
class Order:
    owner: int = 0
    status: str = ""
    placed: int = 0

    def place(self, ctx: chatroom.Context, owner: int, status: str, placed: int) -> None:
        self.owner, self.status, self.placed = owner, status, placed

@chatroom.entity
class Bag:
    items: chatroom.Map[int] = chatroom.Map()

    def fill(self, ctx: chatroom.Context, start: int, stop: int) -> None:
        self.items.update((str(number), 0) for number in range(start, stop))

    def add(self, ctx: chatroom.Context, item: str) -> None:
        self.items[item] += 1
"""
SMALL, PAGE = 1000, 50
# The fields of each `find` after its type. Each has a full page among a thousand orders.
FINDS = {
    "all keys": f"|asc|{PAGE}",
    "an owner's 50, by date": f"placed|desc|{PAGE}||owner|eq|7",
    "a status of a quarter, by key": f'|asc|{PAGE}||status|eq|"open"',
    "a status of a quarter, by date": f'placed|desc|{PAGE}||status|eq|"open"',
    "a range of dates, by date": f"placed|asc|{PAGE}||placed|ge|500",
    "a range of 100 dates, by key": f"|asc|{PAGE}||placed|ge|500|placed|lt|600",
    "a status of a hundredth, by date": f'placed|desc|{PAGE}||status|eq|"late"',
}


class Caller:
    """Numbers the calls of one connection."""

    def __init__(self, client: Master) -> None:
        self.client, self.name, self.number = client, os.urandom(12).hex(), 0

    def call(self, calls: list[tuple[str, str, str, dict[str, object]]]) -> None:
        """Makes calls of (type, key, handler, arguments) at once, and waits for their results."""
        oldest, lines = self.number + 1, []
        for *names, arguments in calls:
            self.number += 1
            fields = ["call", "t", *names, json.dumps(arguments), self.name, str(self.number), str(oldest)]
            lines.append("\t".join(fields) + "\n")
        self.client.socket.sendall("".join(lines).encode())
        for _ in calls:
            reply = self.client.line()
            assert reply == "t\tok\tnull", reply


def grow(caller: Caller, start: int, stop: int) -> None:
    for at in range(start, stop, BATCH):
        numbers = range(at, min(at + BATCH, stop))
        calls: list[tuple[str, str, str, dict[str, object]]] = [
            ("Bag", "bag", "fill", {"start": at, "stop": numbers.stop})
        ]
        for n in numbers:
            late = n % 100 == 1 or (n < SMALL and n % 20 == 1)
            status = "open" if n % 4 == 0 else "late" if late else "done"
            key = f"{n * 2654435761 % 2**32:08x}"
            calls.append(("Order", key, "place", {"owner": n // PAGE, "status": status, "placed": n}))
        caller.call(calls)


def median(request: Callable[[int], None], rounds: int) -> float:
    times = []
    for number in range(rounds):
        began = time.perf_counter()
        request(number)
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1000


def measure(caller: Caller, size: int, rounds: int) -> dict[str, float]:
    def finder(fields: str) -> Callable[[int], None]:
        def find(_: int) -> None:
            reply = caller.client.ask(f"find|t|Order|{fields}".replace("|", "\t")).split("\t")
            assert reply[1] == "ok" and len(reply[3:]) == PAGE, reply

        return find

    def change(number: int) -> None:
        caller.call([("Bag", "bag", "add", {"item": str(number * 7919 % size)})])

    figures = {f"find {name}": median(finder(fields), rounds) for name, fields in FINDS.items()}
    return {**figures, "read and change one item": median(change, rounds)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=300)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "app.py").write_text(APP)
        with running(folder, next(HOSTS)) as (_, client):
            caller = Caller(client)
            grow(caller, 0, SMALL)
            small = measure(caller, SMALL, args.rounds)
            grow(caller, SMALL, args.size)
            large = measure(caller, args.size, args.rounds)
    print(f"{'ms':40}{SMALL:>10}{args.size:>10}{'ratio':>8}")
    for name, millis in small.items():
        print(f"{name:40}{millis:10.2f}{large[name]:10.2f}{large[name] / millis:8.1f}")


if __name__ == "__main__":
    main()
