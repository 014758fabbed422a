"""tools/bench/entities.py runs, without its peers. It needs wrk, and `cargo build -p chatroom-entity --examples`."""

import subprocess
import sys
import unittest

from support import ENVIRONMENT, PROGRAM, ROOT

BENCH = ROOT / "tools/bench"
sys.path.append(str(BENCH))

import entities
from systems import Failure, Ours, Restate, Workerd


def bench(*options, **variables):
    environment = {**ENVIRONMENT, "CHATROOM_TEST_BINARY": str(PROGRAM), **variables}
    command = [sys.executable, BENCH / "entities.py", "--rust", ROOT / "target/debug/examples/bench", *options]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


class Stored:
    """A system in which each counter has this value."""

    def __init__(self, value):
        self.value = value

    def post(self, path, body):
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

    def test_the_ratio_divides_our_median_by_the_best_peers(self):
        ours = Ours(BENCH / "subjects/on_chatroom.py", io=True, servers=1, workers=1)
        rates = {Restate(ROOT): [100, 100, 900], Workerd(ROOT): [100, 400, 500], ours: [10, 1000, 2000]}
        results = entities.Results(list(rates), ["hot"])
        for subject, figures in rates.items():
            results.samples[subject, "hot"] = [entities.Sample(rate, {}) for rate in figures]
        self.assertEqual([results.rate_cell(subject, "hot") for subject in rates], ["100", "400", "1,000 (2.50)"])

    def test_what_is_missing_or_unknown_is_named(self):
        self.assertIn("error: wrk is not on the PATH", bench("--only=python", PATH="").stderr)
        self.assertIn("is missing: run `cargo build", bench("--only=rust", "--rust=absent").stderr)
        self.assertIn("'cold': expected some of one,many", bench("--only=python", "--rows=cold").stderr)
