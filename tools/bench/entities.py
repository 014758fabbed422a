#!/usr/bin/env python3
"""Compares entities with Restate, Durable Objects on workerd, and DBOS: calls a second over HTTP, in six workloads.

    ./build && cargo build --release -p chatroom-entity --example bench
    python3 tools/bench/entities.py
    python3 tools/bench/entities.py --only python,python-no-io --servers 1 --rows many,hot --cpu
    python3 tools/bench/entities.py --only python --servers 1 --rows compute --workers 1,2

It needs Linux and wrk. The peers also need x86-64, npm, PostgreSQL's server, and either root or user namespaces: they
are installed into --peers, and then everything runs in a network namespace with loopback alone. The program is
target/release/chatroom or $CHATROOM_TEST_BINARY. All state is in $TMPDIR, which must be on a disk.

The systems take turns, and begin each round with empty state. A client has one call in flight. Creating the entities
and a warm-up are not measured. After each row, the stored state must agree with the number of replies.

Each system syncs a change before it replies, and runs its handlers in one process. The peers have one node, even where
we have three, and their telemetry is off. All programs and configurations are in subjects/.

    ours     `chatroom run` with its defaults. The subjects `-no-io` declare that their handlers do no I/O.
    restate  Virtual objects in Python, served by Granian over HTTP/2. Reads are shared handlers, and a catalogue's
             state is lazy. The server is tuned to one partition and no retention of journals.
    workerd  Durable Objects in JavaScript, called by RPC, with SQLite on the local disk and no eviction.
    dbos     Python behind FastAPI and Uvicorn, on PostgreSQL with its defaults. A change is a workflow with one
             transaction at READ COMMITTED, a relay has a child workflow, and a read is a transaction alone.
             `dbos-plain` has a workflow only for the relay. That is just as durable, but leaves little of DBOS.
"""
from __future__ import annotations

import argparse
import math
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# This import also finds the kit.
from systems import PEERS, PORT, SUBJECTS, TIMEOUT, Failure, Ours, Peer, Running, isolate, serving, tool

# isort: split
from kit import ROOT, until

# As in subjects/.
ITEMS, STRIDE = 2000, 7919
OURS = ["python", "python-no-io", "rust", "rust-no-io"]
# The warm-up before each row, as a share of its measured time.
WARM_UP = 0.25


@dataclass(frozen=True)
class Row:
    title: str
    clients: int
    keys: int
    type: str
    handler: str
    body: str = '{"by":1}'


ROWS = {
    "one": Row("increment, 1 client", 1, 16, "Counter", "add"),
    "many": Row("increment, 64 clients, 256 keys", 64, 256, "Counter", "add"),
    "hot": Row("increment, 64 clients, 1 key", 64, 1, "Counter", "add"),
    "read": Row("read, 64 clients", 64, 16, "Counter", "get", "{}"),
    "large": Row(f"change 1 of {ITEMS:,} items, 16 clients", 16, 16, "Catalogue", "change", '{"number":%d}'),
    "relay": Row("call another entity and wait, 64 clients", 64, 256, "Front", "relay"),
    # Only ours in Python has this one.
    "compute": Row("compute for 1 ms, 64 clients", 64, 256, "Counter", "compute"),
}


@dataclass(frozen=True)
class Sample:
    rate: float
    # The processor time for one call, by role, in µs.
    cost: dict[str, float]


def call_each(system: Running, name: str, type_: str, handler: str, body: object) -> list[Any]:
    """Calls each key of a row, and returns the results."""
    paths = [f"/{type_}/{name}{key}/{handler}" for key in range(ROWS[name].keys)]
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(lambda path: system.post(path, body), paths))


def create(system: Running, name: str) -> None:
    """Creates the entities of a row. Each counter begins at 1."""
    row = ROWS[name]
    if row.type == "Catalogue":
        call_each(system, name, row.type, "fill", {})
    else:
        call_each(system, name, row.type, "relay" if row.type == "Front" else "add", {"by": 1})


def load(system: Running, name: str, seconds: float) -> tuple[float, int]:
    """Runs wrk. Returns the calls a second, and the number of all replies."""
    row = ROWS[name]
    options = ["-t1", f"-c{row.clients}", f"-d{math.ceil(2 * seconds) + TIMEOUT}", f"--timeout={TIMEOUT}"]
    arguments = [seconds * WARM_UP, seconds, row.clients, row.keys, f"/{row.type}/{name}%d/{row.handler}", row.body]
    command = ["wrk", *options, f"-s{SUBJECTS / 'load.lua'}", f"http://{system.host}:{PORT}", "--", *map(str, arguments)]
    # wrk's lines, by their first words.
    said: dict[str, str] = {}
    with subprocess.Popen(["stdbuf", "-oL", *command], stdout=subprocess.PIPE, text=True) as wrk:
        assert wrk.stdout
        try:
            for line in wrk.stdout:
                word, _, rest = line.strip().partition(" ")
                said[word] = rest
                # The script can't end wrk, but SIGINT does so in good order once wrk is running.
                if word in ("Running", "rate") and "Running" in said and "rate" in said:
                    wrk.send_signal(signal.SIGINT)
        finally:
            wrk.kill()
    if "rate" not in said or said.get("failures") != "0":
        raise Failure(f"{name}: requests failed or got no reply; wrk said {said}")
    return float(said["rate"]), int(said["replies"])


def check(system: Running, name: str, replies: int) -> None:
    """Compares what is stored with the replies. Each client may have had one more call in flight."""
    row = ROWS[name]
    if row.type == "Catalogue":
        number = 2 * STRIDE

        def is_changed() -> bool:
            values = map(int, call_each(system, name, row.type, "get", {"number": number}))
            return all(value > 0 and value % ITEMS == number % ITEMS for value in values)

        until(is_changed, f"{name}: each catalogue has its second change", TIMEOUT)
        return
    added = sum(call_each(system, name, "Counter", "get", {})) - row.keys
    least, most = (0, 0) if row.handler == "get" else (replies, replies + row.clients)
    if not least <= added <= most:
        raise Failure(f"{name}: the counters rose by {added} after {replies} replies: expected {least} to {most}")


def measure(system: Running, name: str, seconds: float) -> Sample:
    create(system, name)
    before = system.processor_times()
    rate, replies = load(system, name, seconds)
    cost = {role: (used - before[role]) * 1e6 / replies for role, used in system.processor_times().items()}
    check(system, name, replies)
    return Sample(rate, cost)


class Results:
    """The samples of each subject and row."""

    def __init__(self, subjects: list[Ours | Peer], rows: list[str]) -> None:
        self.subjects = subjects
        self.rows = rows
        self.samples: dict[tuple[Ours | Peer, str], list[Sample]] = defaultdict(list)

    def rate(self, subject: Ours | Peer, row: str) -> float:
        return statistics.median(sample.rate for sample in self.samples[subject, row])

    def rate_cell(self, subject: Ours | Peer, row: str) -> str:
        peers = [peer for peer in self.subjects if isinstance(peer, Peer) and self.samples[peer, row]]
        best = max((self.rate(peer, row) for peer in peers), default=0)
        rate = self.rate(subject, row)
        return f"{rate:,.0f} ({rate / best:.2f})" if best and isinstance(subject, Ours) else f"{rate:,.0f}"

    def cost_cell(self, subject: Ours | Peer, row: str) -> str:
        samples = self.samples[subject, row]
        parts = [statistics.median(it.cost.get(role, 0) for it in samples) for role in ("run", "serve", "other")]
        shares = " + ".join(f"{part:.0f}" for part in parts)
        return f"{sum(parts):,.0f} = {shares}" if isinstance(subject, Ours) else f"{sum(parts):,.0f}"

    def print(self, caption: str, cell: Callable[[Ours | Peer, str], str]) -> None:
        def line(first: str, others: Iterable[str]) -> None:
            print(f"| {first} | {' | '.join(others)} |")

        print(f"\n{caption}\n")
        line("system", (ROWS[row].title for row in self.rows))
        line("---", ("---:" for _ in self.rows))
        for subject in self.subjects:
            line(subject.title, (cell(subject, row) if self.samples[subject, row] else "–" for row in self.rows))


def run(subjects: list[Ours | Peer], rows: list[str], rounds: int, seconds: float) -> Results:
    results = Results(subjects, rows)
    for turn in range(rounds):
        # Each round begins with another subject.
        first = turn * len(subjects) // rounds
        for subject in subjects[first:] + subjects[:first]:
            began = time.monotonic()
            computes = isinstance(subject, Ours) and subject.is_python
            with serving(subject) as system:
                samples = {row: measure(system, row, seconds) for row in rows if row != "compute" or computes}
            for row, sample in samples.items():
                results.samples[subject, row].append(sample)
            rates = ", ".join(f"{row} {sample.rate:.0f}" for row, sample in samples.items())
            print(f"round {turn + 1}, {subject.title}: {rates} ({time.monotonic() - began:.0f} s)", file=sys.stderr)
    return results


def some_of(choices: Iterable[object]) -> Callable[[str], list[Any]]:
    """Returns a parser for a list of these choices, with commas between them."""
    known = {str(choice): choice for choice in choices}

    def parse(text: str) -> list[Any]:
        for word in text.split(","):
            if word not in known:
                raise argparse.ArgumentTypeError(f"{word!r}: expected some of {','.join(known)}")
        return [known[word] for word in dict.fromkeys(text.split(","))]

    return parse


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)

    def option(name: str, kind: Callable[[str], object], default: str, meaning: str) -> None:
        parser.add_argument(name, type=kind, default=default, help=f"{meaning} (default: %(default)s)")

    option("--only", some_of([*PEERS, *OURS]), ",".join([*PEERS, *OURS]), "the subjects")
    option("--rows", some_of(ROWS), "one,many,hot,read,large,relay", "the workloads; Python also has `compute`")
    option("--servers", some_of(range(1, 10)), "1,3", "the numbers of our servers")
    option("--workers", some_of(range(1, 17)), "1", "the numbers of our workers")
    option("--seconds", float, "2", "how long a row is measured")
    option("--rounds", int, "3", "how often; the tables have the medians")
    option("--peers", Path, str(ROOT / "target/peers"), "where the peers are installed")
    option("--rust", Path, str(ROOT / "target/release/examples/bench"), "the executable of subjects/on_chatroom.rs")
    parser.add_argument("--cpu", action="store_true", help="also print the processor time for one call")
    args = parser.parse_args()
    if not 0 < args.seconds < math.inf or args.rounds < 1:
        parser.error(f"--seconds {args.seconds:g} --rounds {args.rounds}: expected both above 0")
    return args


def main() -> None:
    args = parse_arguments()
    peers = [PEERS[name](args.peers.resolve() / name.removesuffix("-plain")) for name in args.only if name in PEERS]
    apps = {"python": SUBJECTS / "on_chatroom.py", "rust": args.rust.resolve()}
    ours = [
        Ours(apps[name.removesuffix("-no-io")], not name.endswith("-no-io"), servers, workers)
        for servers in args.servers for name in args.only if name in OURS for workers in args.workers
    ]
    tool("wrk", "the package wrk")
    subjects: list[Ours | Peer] = [*peers, *ours]
    # A missing build is reported before the peers are installed.
    for subject in reversed(subjects):
        subject.prepare()
    if peers:
        isolate()
    results = run(subjects, args.rows, args.rounds, args.seconds)
    ratios = "; in brackets, divided by those of the best peer" if peers and ours else ""
    results.print(f"Calls a second{ratios}:", results.rate_cell)
    if args.cpu:
        results.print("Processor time for one call in µs; ours is supervisor and gateway + servers + workers:",
                      results.cost_cell)


if __name__ == "__main__":
    # The systems have sessions of their own, so they must be stopped on the way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
