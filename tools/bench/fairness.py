#!/usr/bin/env python3
"""Measures how a burst of work delays other keys, and whether memory returns when records are gone.

    python3 tools/bench/fairness.py [--size 100000] [--only after,at,fan-out,memory,scale] [--delay 20]

The program is target/release/chatroom, and the state is in $TMPDIR. In a burst, --size entities each get one call:
from timers that are due together, or from a fan-out. Meanwhile three clients each keep calling one further key: of
the same type, of another type, and one that calls another entity and waits for it. `memory` stores --size states,
events and results with an idempotency key, and then deletes them or lets them expire. `scale` sends a
text of 1 kB or 20 kB to 400 entities and to 4,000, on one server and on three.
"""
import argparse
import contextlib
import itertools
import math
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# This import also finds the kit.
from application import BATCH, descendants, running
from data import Caller
from kit import ENVIRONMENT, HOSTS, MASTERS, PROGRAM, Master, connect

APP = """from datetime import datetime, timezone
import chatroom

RUNG = 0

@chatroom.entity
class Item:
    text: str = ""

    def after(self, ctx: chatroom.Context, due: float) -> None:
        ctx.after(max(0, due - ctx.date.timestamp())).ring()

    def at(self, ctx: chatroom.Context, due: float) -> None:
        ctx.at(datetime.fromtimestamp(due, timezone.utc)).ring()

    def ring(self, ctx: chatroom.Context) -> None:
        global RUNG
        RUNG += 1
        self.text = "rung"

    def progress(self, ctx: chatroom.Context) -> int:
        return RUNG

    def read(self, ctx: chatroom.Context, text: str) -> None:
        self.ring(ctx)

    def fill(self, ctx: chatroom.Context) -> None:
        self.text = "x" * 500

    def publish(self, ctx: chatroom.Context, count: int) -> None:
        for _ in range(count):
            ctx.publish("x" * 500)

    def delete(self, ctx: chatroom.Context) -> None:
        ctx.delete()

@chatroom.entity
class Other:
    def fan_out(self, ctx: chatroom.Context, size: int, width: int) -> None:
        for start in range(0, size, width):
            ctx.send(Other, str(start)).spread(start, min(start + width, size))

    def spread(self, ctx: chatroom.Context, start: int, stop: int) -> None:
        for number in range(start, stop):
            ctx.send(Item, str(number)).ring()

    def announce(self, ctx: chatroom.Context, first: int, text: str) -> None:
        for group in range(first, first + 10):
            ctx.send(Other, str(group)).pass_on(text)

    def pass_on(self, ctx: chatroom.Context, text: str) -> None:
        for member in range(40):
            ctx.send(Item, f"{ctx.key}-{member}").read(text)

    def progress(self, ctx: chatroom.Context) -> int:
        return RUNG

    def relay(self, ctx: chatroom.Context) -> int:
        ctx.send(Item, "far", then=self.relayed, context={"caller": ctx.defer()}).progress()
        return chatroom.LATER

    def relayed(self, ctx: chatroom.Context, result: chatroom.Result[int], caller: str) -> None:
        ctx.reply(caller, result.value)
"""
PROBES = {"same type": ("Item", "progress"), "other type": ("Other", "progress"), "call and wait": ("Other", "relay")}
# The seconds between the calls of a probe.
PAUSE = 0.005


def call_all(client: Master, size: int, handler: str, arguments: dict[str, object]) -> None:
    caller = Caller(client)
    for at in range(0, size, BATCH):
        caller.call([("Item", str(n), handler, arguments) for n in range(at, min(at + BATCH, size))])


def probe(host: str, target: tuple[str, str], size: int) -> list[float]:
    """Calls one key until the burst is over, and returns the latencies in order of length."""
    kind, handler = target
    name, latencies = os.urandom(12).hex(), []
    with contextlib.closing(Master(connect(host, MASTERS), timeout=120)) as client:
        client.ask("@grid entities")
        for number in itertools.count(1):
            began, code = time.perf_counter(), "pending"
            while code == "pending":
                request = f"call\tt\t{kind}\t{handler}\t{handler}\t{{}}\t{name}\t{number}\t{number}"
                _, code, value = client.ask(request).split("\t")
            latencies.append(time.perf_counter() - began)
            assert code == "ok", value
            if int(value) >= size:
                break
            time.sleep(PAUSE)
    return sorted(latencies)


def burst(name: str, host: str, client: Master, args: argparse.Namespace) -> None:
    if name == "fan-out":
        Caller(client).call([("Other", "root", "fan_out", {"size": args.size, "width": args.width})])
        due = time.time()
    else:
        due = time.time() + args.delay
        call_all(client, args.size, name, {"due": due})
        assert time.time() < due - 0.2, "the timers were not set in time: raise --delay"
        time.sleep(due - 0.2 - time.time())
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda target: probe(host, target, args.size), PROBES.values()))
    cells = (f"{each[math.ceil(0.99 * len(each)) - 1] * 1000:.0f} / {each[-1] * 1000:.0f}" for each in results)
    print(f"{name:20}{time.time() - due:10.1f}", *(f"{cell:>15}" for cell in cells), flush=True)


@contextlib.contextmanager
def application(servers: int = 1) -> Iterator[tuple[str, str, int, Master]]:
    """Runs APP, and yields its folder, its host, its process id and a client."""
    host = next(HOSTS)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "app.py").write_text(APP)
        with running(folder, host, servers) as (pid, client):
            yield folder, host, pid, client


def announce(servers: int, length: int, size: int) -> float:
    """Returns the seconds until `size` entities have read a text."""
    with application(servers) as (_, host, _, client):
        began = time.perf_counter()
        arguments = ({"first": first, "text": "x" * length} for first in range(0, size // 40, 10))
        Caller(client).call([("Other", "root", "announce", each) for each in arguments])
        probe(host, PROBES["same type"], size)
        return time.perf_counter() - began


def scale() -> None:
    print(f"{'seconds':24}{'400':>8}{'4,000':>8}{'ratio':>8}")
    for servers, length in itertools.product((1, 3), (1000, 20_000)):
        few, many = (announce(servers, length, size) for size in (400, 4000))
        print(f"{f'{length // 1000} kB, --servers {servers}':24}{few:8.2f}{many:8.2f}{many / few:8.1f}", flush=True)


def resident(pid: int) -> str:
    """Returns the resident MiB of the servers, and of the supervisor with its workers."""
    pages = {True: 0, False: 0}
    for each in descendants(pid):
        is_server = b"\0serve\0" in Path(f"/proc/{each}/cmdline").read_bytes()
        pages[is_server] += int(Path(f"/proc/{each}/statm").read_text().split()[1])
    return "".join(f"{count * os.sysconf('SC_PAGESIZE') / 2**20:10.0f}" for count in pages.values())


def memory(folder: str, pid: int, client: Master, args: argparse.Namespace) -> None:
    print(f"{'resident MiB':48}{'servers':>10}{'others':>10}\n{'at the start':48}{resident(pid)}")
    for at in range(0, args.size, BATCH):
        numbers = range(at, min(at + BATCH, args.size))
        calls = (f"call\tt\tItem\t{n}\tfill\t{{}}\t{os.urandom(16).hex()}\t0\t0\n" for n in numbers)
        client.socket.sendall("".join(calls).encode())
        for _ in numbers:
            reply = client.line()
            assert reply == "t\tok\tnull", reply
    for _ in range(10):
        call_all(client, args.size // 1000, "publish", {"count": 100})
    print(f"{'with states, events and idempotency keys':48}{resident(pid)}")
    call_all(client, args.size, "delete", {})
    grid = Path(folder, "state/grid.toml")
    lowered = '[agent.Item]\nattrs.retention = "1s"\nattrs.history = "1024"\n'
    grid.write_text(grid.read_text().replace("[agent.Item]\n", lowered))
    subprocess.run([PROGRAM, "grid", "apply", grid], check=True, stdout=subprocess.DEVNULL, env=ENVIRONMENT)
    # An entity's events are trimmed when it next publishes.
    call_all(client, args.size // 1000, "publish", {"count": 1})
    time.sleep(args.delay / 4)
    print(f"{'after they are deleted and have expired':48}{resident(pid)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=100_000)
    parser.add_argument("--width", type=int, default=1000, help="the sends of one call in the fan-out")
    parser.add_argument("--delay", type=float, default=20, help="the seconds until the timers are due")
    parser.add_argument("--only", default="after,at,fan-out,memory,scale")
    args = parser.parse_args()
    if set(args.only.split(",")) - {"memory", "scale"}:
        print(f"{'ms: 99 % / worst':20}{'burst, s':>10}", *(f"{name:>15}" for name in PROBES))
    for name in args.only.split(","):
        if name == "scale":
            scale()
            continue
        with application() as (folder, host, pid, client):
            if name == "memory":
                memory(folder, pid, client, args)
            else:
                burst(name, host, client, args)


if __name__ == "__main__":
    main()
