#!/usr/bin/env python3
"""Measures how many seeds, and how much CPU time, a sweep needs to find each injected bug.

    ./build && tools/bench/detection.py
    tools/bench/detection.py --rounds 10 stale-accepted read-unconfirmed
    tools/bench/detection.py --program target/debug/examples/raft --table examples/raft/findings.txt

The table lists the bugs, with the options that select servers which can show them. CPU time is that of the whole
process until the first violation, without shrinking. --reports also shrinks each failure, and measures the lines and
requests of the shrunk plan and the CPU time of the report. It fails unless the correct code passes each shrunk plan.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The summary also counts the bugs that a sweep of the gate's size finds.
QUICK = 200
# A report is short if its plan has at most this many lines and requests, and it takes at most this many seconds.
SHORT_LINES, SHORT_REQUESTS, SHORT_SECONDS = 25, 8, 10


@dataclass(frozen=True)
class Bug:
    name: str
    options: list[str]


@dataclass(frozen=True)
class Report:
    lines: int
    requests: int
    cpu_seconds: float
    # What a replay without the bug has printed, if it failed.
    false_alarm: str | None

    def is_short(self) -> bool:
        return self.lines <= SHORT_LINES and self.requests <= SHORT_REQUESTS and self.cpu_seconds <= SHORT_SECONDS


@dataclass(frozen=True)
class Search:
    seeds: int
    cpu_seconds: float
    # The violated property, or None if the sweep missed the bug.
    violated: str | None
    report: Report | None = None


def read_table(path: Path) -> list[Bug]:
    rows = [line.split() for line in path.read_text().splitlines() if not line.startswith("#")]
    return [Bug(row[0], row[3:]) for row in rows if row]


def run(command: list[str], expected_status: int) -> tuple[bytes, float]:
    """Returns the command's output and its CPU time."""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout
        output = process.stdout.read()
        # Unlike wait(), this gives the CPU time of one child among several.
        _, status, usage = os.wait4(process.pid, 0)
    if (code := os.waitstatus_to_exitcode(status)) != expected_status:
        sys.exit(f"error: `{' '.join(command)}` exited with status {code}")
    return output, usage.ru_utime + usage.ru_stime


def without_profile(options: list[str]) -> list[str]:
    pairs = zip(options[::2], options[1::2])
    return [word for pair in pairs if pair[0] != "--profile" for word in pair]


def measure_report(program: Path, bug: Bug, seed: int) -> Report:
    with tempfile.TemporaryDirectory() as folder:
        command = [str(program), "sim", "run", "--broken", bug.name, *bug.options, "--seed", str(seed)]
        _, seconds = run([*command, "--failures", folder], expected_status=1)
        plan = next(Path(folder).glob("*.plan"))
        lines = [line for line in plan.read_text().splitlines() if not line.startswith("note broken ")]
        plan.write_text("\n".join(lines) + "\n")
        replay = subprocess.run([str(program), "sim", "replay", *without_profile(bug.options), str(plan)], cwd=folder,
                                capture_output=True, text=True, check=False)
    lines = [line for line in lines if line.startswith("at ")]
    said = [line for line in lines if line.split()[2] == "say"]
    return Report(len(lines), sum(max(1, line.count(r"\n")) for line in said), seconds,
                  replay.stdout + replay.stderr if replay.returncode else None)


def search(program: Path, bug: Bug, seeds: range, has_report: bool) -> Search:
    command = [str(program), "sim", "sweep", "--broken", bug.name, *bug.options, "--json",
               "--seeds", f"{seeds.start}..{seeds.stop}"]
    output, seconds = run(command, expected_status=0)
    swept = json.loads(output)
    failure = swept["failure"]
    report = measure_report(program, bug, failure["seed"]) if failure and has_report else None
    return Search(swept["seeds"], seconds, failure and failure["property"], report)


def row(bug: Bug, searches: list[Search]) -> str:
    seeds = statistics.mean(each.seeds for each in searches)
    seconds = statistics.mean(each.cpu_seconds for each in searches)
    properties = sorted({each.violated or "MISSED" for each in searches})
    reports = "".join(f"; {it.lines} lines, {it.requests} requests, {it.cpu_seconds:.1f} s"
                      for each in searches if (it := each.report))
    return f"{bug.name:28} {seeds:6.0f} {seconds:8.2f}  {', '.join(properties)}{reports}"


def summarize(first: int, limit: int, searches: dict[str, Search]) -> None:
    found = [each.seeds for each in searches.values() if each.violated]
    counts = [f"{sum(seeds <= most for seeds in found)} within {most}" for most in sorted({min(QUICK, limit), limit})]
    print(f"from seed {first}: of {len(searches)} bugs, {' and '.join(counts)} seeds; "
          f"{sum(each.seeds for each in searches.values())} seeds and "
          f"{sum(each.cpu_seconds for each in searches.values()):.0f} s of CPU time in total")
    if missed := [name for name, each in searches.items() if not each.violated]:
        print("missed:", ", ".join(missed))
    if reports := [each.report for each in searches.values() if each.report]:
        print(f"{sum(report.is_short() for report in reports)} of {len(reports)} shrunk plans have at most {SHORT_LINES} "
              f"lines and {SHORT_REQUESTS} requests within {SHORT_SECONDS} s; the medians are "
              f"{statistics.median(report.lines for report in reports):.0f} lines, "
              f"{statistics.median(report.requests for report in reports):.0f} requests and "
              f"{statistics.median(report.cpu_seconds for report in reports):.1f} s")


def pin(table: Path, first: int, searches: dict[str, Search]) -> None:
    """Rewrites the seed of each bug that was found, and lists the property that this seed violates."""
    lines = table.read_text().splitlines()
    for index, line in enumerate(lines):
        words = line.split()
        if words and (result := searches.get(words[0])) and result.violated:
            properties = dict.fromkeys([*words[1].split(","), result.violated])
            properties.pop("-", None)
            seed = first + result.seeds - 1
            lines[index] = f"{words[0]:24} {','.join(properties):30} {seed:<5} {' '.join(words[3:])}".rstrip()
    table.write_text("\n".join(lines) + "\n")


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not positive")
    return int(text)


def parse_arguments() -> tuple[argparse.Namespace, list[Bug]]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("names", metavar="BUG", nargs="*", help="measure only these bugs")
    add("--program", type=Path, default=ROOT / "target/release/chatroom", help="a program with `sim sweep --broken`")
    add("--table", type=Path, default=ROOT / "cli/sim/src/findings.txt", help="the list of its bugs")
    add("--first", type=int, default=random.randrange(10**9), help="the first seed (default: random)")
    add("--limit", type=positive, default=1000, help="give up on a bug after this many seeds (default: 1000)")
    add("--rounds", type=positive, default=1, help="repeat with the following seeds, and print each bug's means")
    add("--jobs", type=positive, default=1, help="search for this many bugs concurrently")
    add("--max-misses", type=int, metavar="N", help="fail if a round misses more than N bugs")
    add("--max-seeds", type=int, metavar="N", help="fail if a round needs more than N seeds in total")
    add("--reports", action="store_true", help="also shrink each failure, measure its plan, and replay it without the bug")
    add("--pin", action="store_true", help="write the seeds of the first round into the table")
    options = parser.parse_args()
    for path in (options.program, options.table):
        if not path.is_file():
            parser.error(f"there is no file {path}")
    bugs = read_table(options.table)
    if unknown := set(options.names) - {bug.name for bug in bugs}:
        parser.error(f"{options.table} lists no bug {min(unknown)}")
    if not bugs:
        parser.error(f"{options.table} lists no bugs")
    return options, [bug for bug in bugs if not options.names or bug.name in options.names]


def main() -> int:
    options, bugs = parse_arguments()
    rounds: dict[int, dict[str, Search]] = {options.first + n * options.limit: {} for n in range(options.rounds)}

    def measure(bug: Bug) -> list[Search]:
        program = options.program.resolve()
        return [search(program, bug, range(first, first + options.limit), options.reports) for first in rounds]

    print(f"{'bug':28} {'seeds':>6} {'CPU (s)':>8}  property")
    with ThreadPoolExecutor(options.jobs) as pool:
        for bug, results in zip(bugs, pool.map(measure, bugs)):
            print(row(bug, results), flush=True)
            for searches, result in zip(rounds.values(), results):
                searches[bug.name] = result
    if options.pin:
        pin(options.table, options.first, rounds[options.first])
    status = 0
    for first, searches in rounds.items():
        summarize(first, options.limit, searches)
        for name, each in searches.items():
            if each.report and each.report.false_alarm:
                print(f"error: the shrunk plan of {name} fails without it:\n{each.report.false_alarm}", file=sys.stderr)
                status = 1
        misses = sum(not each.violated for each in searches.values())
        seeds = sum(each.seeds for each in searches.values())
        for what, count, most in [("misses", misses, options.max_misses), ("seeds", seeds, options.max_seeds)]:
            if most is not None and count > most:
                print(f"error: {count} {what}, but at most {most} are allowed", file=sys.stderr)
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
