"""tools/bench/entities.py runs, without workerd. It needs wrk, and `cargo build -p chatroom-entity --examples`."""

import contextlib
import io
import os
import shutil
import subprocess
import sys
import tempfile
import unittest

from tests.support import ENVIRONMENT, ROOT, program, rust_example

# isort: split
import entities
from syncs import counting_syncs, perf_command
from systems import Build, Failure, Ours, Workerd

BENCH = ROOT / "tools/bench"


def bench(*options, **variables):
    if not shutil.which("wrk"):
        raise unittest.SkipTest("wrk is not installed")
    environment = {**ENVIRONMENT, "CHATROOM_TEST_BINARY": str(program()), **variables}
    command = [sys.executable, BENCH / "entities.py", "--rust", rust_example("bench"), *options]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


class Stored:
    """A system in which each counter has this value."""

    def __init__(self, value):
        self.value = value

    def post(self, path, body, login=None):
        return self.value


class Benchmark(unittest.TestCase):
    def test_each_row_has_a_rate_and_a_cost_in_both_languages(self):
        done = bench("--only=python,rust-no-io", "--servers=1", "--seconds=0.05", "--rounds=1", "--cpu")
        self.assertEqual(done.returncode, 0, done.stderr)
        for title in ("Python, 1 server", "Rust, no I/O, 1 server"):
            self.assertRegex(done.stdout, rf"\n\| {title} \|( [\d,]+ \|){{9}}\n")
            self.assertRegex(done.stdout, rf"\n\| {title} \|( [\d,]+; ([\d.]+|–) \|){{9}}\n")
        self.assertRegex(done.stdout, r"\n\| increment, 1 client \|( [\d,]+ \|){4}\n")

    def test_lost_and_repeated_increments_are_noticed(self):
        # The one counter began at 1, and 64 calls may have been in flight.
        for value in (101, 165):
            entities.check(Stored(value), "hot", replies=100)
        for value in (100, 166):
            with self.assertRaisesRegex(Failure, "after 100 replies: expected 100 to 164"):
                entities.check(Stored(value), "hot", replies=100)

    def test_lost_and_repeated_updates_of_an_item_are_noticed(self):
        # Items begin at 1, and 40,000 calls to 16 catalogues reach each item once or twice.
        agreeing = [value for value in range(5) if entities.items_agree(Stored(value), "update", replies=40_000)]
        self.assertEqual(agreeing, [2, 3])

    def test_a_hook_that_admits_everyone_is_noticed(self):
        with self.assertRaisesRegex(Failure, "expected a refusal"):
            entities.check(Stored(1), "hook", replies=0)

    def test_syncs_are_counted_exactly_or_not_at_all(self):
        with tempfile.TemporaryFile() as file, counting_syncs([os.getpid()]) as stop:
            os.fsync(file)
            os.fdatasync(file)
            self.assertEqual(stop(), 2 if perf_command() else None)

    def test_builds_are_divided_by_the_first_and_rows_by_their_plain_ones(self):
        old, new = (Ours(BENCH / "app.py", io=True, servers=1, workers=1, build=Build.parse(name)) for name in "ab")
        results = entities.Results([old, new], ["item"])
        for subject, row, cost in ((old, "read", 100), (old, "item", 500), (new, "read", 50), (new, "item", 100)):
            results.samples[subject, row] = [entities.Sample(1e6 / cost, {"run": 10, "serve": cost - 10})]
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            results.print_builds([old, new], old.build)
            results.print_ratios([old, new])
        self.assertIn("| Python, 1 server, b | 0.20; 5.00 |", printed.getvalue())
        self.assertIn("| read an item ÷ read a field | 5.00 | 2.00 |", printed.getvalue())

    def test_the_ratio_divides_our_median_by_that_of_workerd(self):
        ours = Ours(BENCH / "subjects/on_chatroom.py", io=True, servers=1, workers=1)
        rates = {Workerd(ROOT): [100, 400, 500], ours: [10, 1000, 2000]}
        results = entities.Results(list(rates), ["hot"])
        for subject, figures in rates.items():
            results.samples[subject, "hot"] = [entities.Sample(rate, {}) for rate in figures]
        self.assertEqual([results.rate_cell(subject, "hot") for subject in rates], ["400", "1,000 (2.50)"])

    def test_what_is_missing_or_unknown_is_named(self):
        self.assertIn("error: wrk is not on the PATH", bench("--only=python", PATH="").stderr)
        self.assertIn("is missing: run `cargo build", bench("--only=rust", "--rust=absent").stderr)
        self.assertIn("lacks the package chatroom", bench("--only=python", f"--build={program()}:absent").stderr)
        self.assertIn("'cold': expected some of one,many", bench("--only=python", "--rows=cold").stderr)
