#!/usr/bin/env python3
"""Compares entities with Durable Objects on workerd: calls a second over HTTP, and their cost.

    ./build && cargo build --release -p chatroom-entity --example bench
    python3 tools/bench/entities.py
    python3 tools/bench/entities.py --ratios
    python3 tools/bench/entities.py --only python --servers 1 --build ../old/chatroom --build target/release/chatroom
    python3 tools/bench/entities.py --only python --servers 1 --rows compute --workers 1,2

It needs Linux and wrk. workerd also needs x86-64, npm, and either root or user namespaces: it is installed into
--workerd, and then everything runs in a network namespace with loopback alone. The program is
target/release/chatroom or $CHATROOM_TEST_BINARY. All state is in $TMPDIR, which must be on a disk. Counting syncs
needs perf, root, and ext4, XFS or Btrfs. The row `models` needs pydantic.

The systems take turns, and begin each round with empty state. A client has one call in flight. Creating the entities
is not measured, and a warm-up counts only for the costs. After each row, the stored state must agree with the number
of replies. The state of 2 KB is a cart of 20 lines, of which a call changes one. The hook looks a token up in memory.

Each system syncs a change before it replies, and runs its handlers in one process. workerd has one node, even where
we have three. All programs and configurations are in subjects/.

    ours     `chatroom run` with its defaults. The subjects `-no-io` declare that their handlers do no I/O.
             A cart's lines are dataclasses or structs.
    workerd  Durable Objects in JavaScript, called by RPC, with SQLite on the local disk and no eviction. The Worker
             before them checks the token.
"""
from __future__ import annotations

import argparse
import importlib.util
import itertools
import json
import math
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from syncs import counting_syncs, perf_command

# This import also finds the kit.
from systems import LOGIN, PORT, SUBJECTS, TIMEOUT, Build, Failure, Ours, Running, Workerd, isolate, serving, tool

# isort: split
from kit import ROOT, until

# As in subjects/.
ITEMS, STRIDE = 2000, 7919
OURS = ["python", "python-no-io", "rust", "rust-no-io"]
ROLES = {"run": "gateway and supervisor", "serve": "server", "other": "worker"}
# The warm-up before each row, as a share of its measured time.
WARM_UP = 0.1
NUMBER = '{"number":%d}'

Subject = TypeVar("Subject", bound="Ours | Workerd")


@dataclass(frozen=True)
class Row:
    title: str
    clients: int
    keys: int
    type: str
    handler: str
    body: str = '{"by":1}'
    # What differs in the whole application, which therefore starts anew: `hook` or `pydantic`.
    variant: str = ""


COMMON_ROWS = {
    "one": Row("increment, 1 client", 1, 16, "Counter", "add"),
    "many": Row("increment, 64 clients, 256 keys", 64, 256, "Counter", "add"),
    "hot": Row("increment, 64 clients, 1 key", 64, 1, "Counter", "add"),
    "read": Row("read, 64 clients", 64, 16, "Counter", "get", "{}"),
    "large": Row(f"change 1 of {ITEMS:,} items, 16 clients", 16, 16, "Catalogue", "change", NUMBER),
    "relay": Row("call another entity and wait, 64 clients", 64, 256, "Front", "relay"),
    "cart": Row("change a state of 2 KB, 64 clients", 64, 256, "Cart", "add"),
    "update": Row("read and change an item, 16 clients", 16, 16, "Catalogue", "update", NUMBER),
    "hook": Row("increment through the hook, 64 clients", 64, 256, "Counter", "add", variant="hook"),
}
# Only ours in Python has these.
PYTHON_ROWS = {
    "item": Row("read an item, 64 clients", 64, 16, "Catalogue", "get", NUMBER),
    "ten": Row("read 10 neighbours by key, 64 clients", 64, 16, "Catalogue", "sum_ten", NUMBER),
    "range": Row("read a range of 10 items, 64 clients", 64, 16, "Catalogue", "sum_range", NUMBER),
    "models": Row("change 2 KB of pydantic models, 64 clients", 64, 256, "Cart", "add", variant="pydantic"),
    "compute": Row("compute for 1 ms, 64 clients", 64, 256, "Counter", "compute"),
}
ROWS = COMMON_ROWS | PYTHON_ROWS
# Pairs of rows with the same clients and keys.
RATIOS = {
    "read and change an item ÷ only change it": ("update", "large"),
    "read an item ÷ read a field": ("item", "read"),
    "read 10 neighbours by key ÷ read a field": ("ten", "read"),
    "read a range of 10 items ÷ read a field": ("range", "read"),
    "20 pydantic models ÷ 20 dataclasses": ("models", "cart"),
}


@dataclass(frozen=True)
class Sample:
    rate: float
    # The processor time for one call, by role, in µs.
    cost: dict[str, float]
    # The syncs for one call, if they could be counted.
    syncs: float | None = None


def call_each(system: Running, name: str, type_: str, handler: str, body: object) -> list[Any]:
    """Calls each key of a row, and returns the results."""
    paths = [f"/{type_}/{name}{key}/{handler}" for key in range(ROWS[name].keys)]
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(lambda path: system.post(path, body), paths))


def create(system: Running, name: str) -> None:
    """Creates the entities of a row. Each count begins at 1."""
    row = ROWS[name]
    if row.type in ("Catalogue", "Cart"):
        call_each(system, name, row.type, "fill", {})
    else:
        call_each(system, name, row.type, "relay" if row.type == "Front" else "add", {"by": 1})


def load(system: Running, name: str, seconds: float) -> tuple[float, int]:
    """Runs wrk. Returns the calls a second, and the number of all replies."""
    row = ROWS[name]
    options = ["-t1", f"-c{row.clients}", f"-d{math.ceil(2 * seconds) + TIMEOUT}", f"--timeout={TIMEOUT}"]
    if row.variant == "hook":
        options.append(f"--header=Authorization: {LOGIN}")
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


def items_agree(system: Running, name: str, replies: int) -> bool:
    """Checks the item that the second call to each catalogue has used."""
    row = ROWS[name]
    number = 2 * STRIDE
    values = map(int, call_each(system, name, row.type, "get", {"number": number}))
    if row.handler == "change":
        return all(value % ITEMS == number % ITEMS for value in values)
    if row.handler == "update":
        # Each pass over all items adds 1.
        return all(2 <= value <= 2 + replies // (row.keys * ITEMS) for value in values)
    return all(value == 1 for value in values)


def check_hook(system: Running) -> None:
    try:
        system.post("/Counter/stranger/add", {"by": 1}, login="Bearer weed")
    except Failure as failure:
        if "please log in" not in str(failure):
            raise
    else:
        raise Failure("hook: a call with an unknown token succeeded: expected a refusal")


def check(system: Running, name: str, replies: int) -> None:
    """Compares what is stored with the replies. Each client may have had one more call in flight."""
    row = ROWS[name]
    if row.variant == "hook":
        check_hook(system)
    if row.type == "Catalogue":
        until(lambda: items_agree(system, name, replies), f"{name}: each catalogue agrees with its calls", TIMEOUT)
        return
    added = sum(call_each(system, name, "Counter" if row.type == "Front" else row.type, "get", {})) - row.keys
    least, most = (0, 0) if row.handler == "get" else (replies, replies + row.clients)
    if not least <= added <= most:
        raise Failure(f"{name}: the counters rose by {added} after {replies} replies: expected {least} to {most}")


def measure(system: Running, name: str, seconds: float) -> Sample:
    create(system, name)
    with counting_syncs(system.pids()) as stop_counting:
        before = system.processor_times()
        rate, replies = load(system, name, seconds)
        cost = {role: (used - before[role]) * 1e6 / replies for role, used in system.processor_times().items()}
        syncs = stop_counting()
    check(system, name, replies)
    return Sample(rate, cost, None if syncs is None else syncs / replies)


def measure_all(subject: Ours | Workerd, rows: list[str], seconds: float) -> dict[str, Sample]:
    """Measures the rows that a subject has, with one start for each variant."""
    variants = defaultdict(list)
    for row in rows:
        if row in COMMON_ROWS or (isinstance(subject, Ours) and subject.is_python):
            variants[ROWS[row].variant].append(row)
    samples: dict[str, Sample] = {}
    for variant, names in variants.items():
        with serving(subject, variant) as system:
            samples.update((name, measure(system, name, seconds)) for name in names)
    return samples


def print_table(caption: str, head: list[str], lines: Iterable[list[str]]) -> None:
    print(f"\n{caption}\n")
    for cells in [head, ["---"] + ["---:"] * (len(head) - 1), *lines]:
        print(f"| {' | '.join(cells)} |")


class Results:
    """The samples of each subject and row."""

    def __init__(self, subjects: list[Ours | Workerd], rows: list[str]) -> None:
        self.subjects = subjects
        self.rows = rows
        self.samples: dict[tuple[Ours | Workerd, str], list[Sample]] = defaultdict(list)

    def rate(self, subject: Ours | Workerd, row: str) -> float:
        return statistics.median(sample.rate for sample in self.samples[subject, row])

    def rate_cell(self, subject: Ours | Workerd, row: str) -> str:
        rate = self.rate(subject, row)
        for peer in self.subjects:
            if isinstance(subject, Ours) and isinstance(peer, Workerd) and self.samples[peer, row]:
                return f"{rate:,.0f} ({rate / self.rate(peer, row):.2f})"
        return f"{rate:,.0f}"

    def cost(self, subject: Ours | Workerd, row: str) -> float:
        return statistics.median(sum(sample.cost.values()) for sample in self.samples[subject, row])

    def cost_cell(self, subject: Ours | Workerd, row: str) -> str:
        counts = [sample.syncs for sample in self.samples[subject, row] if sample.syncs is not None]
        syncs = f"{statistics.median(counts):.2f}" if counts else "–"
        return f"{self.cost(subject, row):,.0f}; {syncs}"

    def save(self, path: Path) -> None:
        """Writes the samples of every round as JSON, which plot.py reads."""
        series = [
            {"subject": subject.title, "peer": isinstance(subject, Workerd), "workload": ROWS[row].title,
             "samples": [asdict(sample) for sample in samples]}
            for subject in self.subjects for row in self.rows if (samples := self.samples[subject, row])
        ]
        path.write_text(json.dumps({"entities": series}) + "\n")

    def print(self, caption: str, cell: Callable[[Subject, str], str], subjects: Sequence[Subject]) -> None:
        lines = (
            [subject.title, *(cell(subject, row) if self.samples[subject, row] else "–" for row in self.rows)]
            for subject in subjects
        )
        print_table(caption, ["system", *(ROWS[row].title for row in self.rows)], lines)

    def print_roles(self, subject: Ours) -> None:
        lines = []
        for row in self.rows:
            if samples := self.samples[subject, row]:
                parts = [statistics.median(sample.cost.get(role, 0) for sample in samples) for role in ROLES]
                lines.append([ROWS[row].title, *(f"{part:,.0f}" for part in [*parts, self.cost(subject, row)])])
        print_table(f"Processor time for one call in µs ({subject.title}):", ["workload", *ROLES.values(), "all"], lines)

    def print_ratios(self, subjects: list[Ours]) -> None:
        def cell(subject: Ours, row: str, base: str) -> str:
            return f"{self.cost(subject, row) / self.cost(subject, base):.2f}" if self.samples[subject, row] else "–"

        lines = ([title, *(cell(subject, *pair) for subject in subjects)] for title, pair in RATIOS.items())
        print_table("Ratios of processor time:", ["calls", *(subject.title for subject in subjects)], lines)

    def print_builds(self, subjects: list[Ours], base: Build) -> None:
        def cell(subject: Ours, row: str) -> str:
            old = replace(subject, build=base)
            return "; ".join(f"{figure(subject, row) / figure(old, row):.2f}" for figure in (self.cost, self.rate))

        others = [subject for subject in subjects if subject.build != base]
        self.print(f"Processor time for one call; calls a second. Both are divided by those of {base.name}:", cell, others)


def run(subjects: list[Ours | Workerd], rows: list[str], rounds: int, seconds: float) -> Results:
    results = Results(subjects, rows)
    for turn in range(rounds):
        # Each round begins with another subject.
        first = turn * len(subjects) // rounds
        for subject in subjects[first:] + subjects[:first]:
            began = time.monotonic()
            samples = measure_all(subject, rows, seconds)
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

    option("--only", some_of(["workerd", *OURS]), ",".join(["workerd", *OURS]), "the subjects")
    option("--rows", some_of(ROWS), ",".join(COMMON_ROWS), f"the workloads; Python also has {','.join(PYTHON_ROWS)}")
    option("--servers", some_of(range(1, 10)), "1,3", "the numbers of our servers")
    option("--workers", some_of(range(1, 17)), "1", "the numbers of our workers")
    option("--seconds", float, "5", "how long a row is measured")
    option("--rounds", int, "3", "how often; the tables have the medians")
    option("--workerd", Path, str(ROOT / "target/peers/workerd"), "where workerd is installed")
    option("--rust", Path, str(ROOT / "target/release/examples/bench"), "the executable of subjects/on_chatroom.rs")
    parser.add_argument("--build", type=Build.parse, action="append", metavar="PROGRAM[:PACKAGE]",
                        help="our program, with the Python package that it embeds or the one in the folder PACKAGE; "
                             "repeat it to compare builds with the first")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also save the samples of every round, for plot.py")
    parser.add_argument("--cpu", action="store_true", help="also print the processor time of each of our processes")
    parser.add_argument("--ratios", action="store_true",
                        help="measure what reading items and pydantic add, by default in Python on one server")
    if parser.parse_args().ratios:
        parser.set_defaults(only="python", servers="1", rows=[])
    args = parser.parse_args()
    if args.ratios:
        args.rows = list(dict.fromkeys(itertools.chain(args.rows, *RATIOS.values())))
    if "models" in args.rows and not importlib.util.find_spec("pydantic"):
        parser.error(f"the row `models` needs pydantic: install it for {sys.executable}")
    if not 0 < args.seconds < math.inf or args.rounds < 1:
        parser.error(f"--seconds {args.seconds:g} --rounds {args.rounds}: expected both above 0")
    if args.json and (args.json.is_dir() or not args.json.parent.is_dir()):
        parser.error(f"--json {args.json}: expected a file in an existing folder")
    return args


def main() -> None:
    args = parse_arguments()
    peers = [Workerd(args.workerd.resolve())] if "workerd" in args.only else []
    apps = {"python": SUBJECTS / "on_chatroom.py", "rust": args.rust.resolve()}
    builds = args.build or [Build()]
    ours = [
        Ours(apps[name.removesuffix("-no-io")], not name.endswith("-no-io"), servers, workers, build)
        for servers in args.servers for name in args.only if name in OURS for workers in args.workers
        for build in builds
    ]
    tool("wrk", "the package wrk")
    subjects: list[Ours | Workerd] = [*peers, *ours]
    # A missing build is reported before workerd is installed.
    for subject in reversed(subjects):
        subject.prepare()
    if peers:
        isolate()
    if not perf_command():
        print("warning: syncs are not counted, which needs perf, root, and $TMPDIR on ext4, XFS or Btrfs", file=sys.stderr)
    results = run(subjects, args.rows, args.rounds, args.seconds)
    ratios = "; in brackets, divided by those of workerd" if peers and ours else ""
    results.print(f"Calls a second{ratios}:", results.rate_cell, subjects)
    results.print("Processor time in µs; syncs. Both are for one call, over all processes:", results.cost_cell, subjects)
    if args.cpu:
        for subject in ours:
            results.print_roles(subject)
    if args.ratios:
        results.print_ratios(ours)
    if len(builds) > 1:
        results.print_builds(ours, builds[0])
    if args.json:
        results.save(args.json)


if __name__ == "__main__":
    # The systems have sessions of their own, so they must be stopped on the way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
