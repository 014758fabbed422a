#!/usr/bin/env python3
"""Builds and runs the tests.

    python3 tests/run.py [--core | --gate | --servers | --long | --all] [--rust] [--verbose] [WORD...]

By default these are the unit, documentation and property tests, stored samples, the simulator's saved plans and
pinned seeds, and a few smoke tests on real processes. --servers runs the other tests on real servers, --gate a few of
those, --long those marked `#[ignore]` for being slow, and --all everything. --core tests only the core, the chat, the
runtimes, the simulator and the chat lab. runner/suites.py says what belongs where. With --core or a WORD, only what
the chosen suites need is built.

Suites run side by side, since many wait for servers. What a suite prints is shown if it fails. With CI=true,
a suite also fails if it skips a test, unless runner/skips.py allows that.
"""

from __future__ import annotations

import argparse
import compileall
import os
import resource
import sys
import time

from runner import report, skips
from runner.cargo import ROOT, test_targets
from runner.execution import execute, interruptible
from runner.suites import SLOW_TESTS, Tier, build_for, choose, find_suites

# A suite that takes this many seconds hangs. The slowest needs a few minutes on a busy machine.
TIME_LIMIT = 1200
# The same with the slow tests. Two of the simulator's suites then need over ten minutes of CPU time each.
SLOW_TIME_LIMIT = 3600
VARIABLES = """CHATROOM_TEST_BINARY names another program for the suites in Python, `conformance` and `soak`.
CHATROOM_GOLDEN=write updates the golden files, some of which need --all. Tests that mix old and new servers need the
build of .ci/last-release, and are skipped without it unless REQUIRE_RELEASES=1. Property tests try the same cases each
time, except with --all. PROPTEST_CASES, CHATROOM_STORAGE_SEEDS, CHATROOM_ATTACKS, PROGRAM_SEEDS=FIRST..END and
CHATROOM_LONG=1 make the tests of --all try more cases."""


def processor_time() -> float:
    """Returns the seconds that all children have used so far."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Builds and runs the tests.", epilog=VARIABLES)
    tiers = parser.add_mutually_exclusive_group()
    tiers.add_argument("--all", dest="tier", action="store_const", const=Tier.ALL,
                       help="also run the slow tests, and all tests on real servers")
    tiers.add_argument("--core", dest="tier", action="store_const", const=Tier.CORE,
                       help="build and test only the core, the chat, both runtimes, the simulator and the chat lab")
    tiers.add_argument("--servers", dest="tier", action="store_const", const=Tier.SERVERS,
                       help="run only the tests on real servers, with the default's build")
    tiers.add_argument("--gate", dest="tier", action="store_const", const=Tier.GATE,
                       help="run only the part of --servers that the gate has time for")
    tiers.add_argument("--long", dest="tier", action="store_const", const=Tier.LONG,
                       help="run only the slow Rust tests, which are marked #[ignore]")
    parser.set_defaults(tier=Tier.DEFAULT)
    parser.add_argument("--rust", action="store_true", help="run only the test programs in Rust")
    parser.add_argument("--no-run", action="store_true", help="only build the tests")
    parser.add_argument("--time-limit", metavar="SECONDS", type=float,
                        help=f"how long each suite may take (default: {TIME_LIMIT}, or {SLOW_TIME_LIMIT} with the "
                             "slow tests)")
    parser.add_argument("-v", "--verbose", action="store_true", help="name the suites and tests that did not run")
    parser.add_argument("words", metavar="WORD", nargs="*",
                        help="run the suites whose names contain one of these, even if they need --all otherwise")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    suites = find_suites(test_targets())
    for word in options.words:
        if not any(word in suite.name for suite in suites):
            names = report.paragraph("The suites are:", sorted(suite.name for suite in suites))
            print(f"error: no suite has {word!r} in its name\n{names}", file=sys.stderr)
            return 2
    chosen = [suite for suite in choose(suites, options.tier, options.words) if suite.target or not options.rust]

    build = build_for(chosen, options.tier, options.words)
    if options.no_run:
        return 0
    # The tests start hundreds of interpreters. With PYTHONDONTWRITEBYTECODE, each would compile these again.
    for package in ("python/chatroom", "lab"):
        compileall.compile_dir(ROOT / package, quiet=2)
    to_build = processor_time()

    begin = time.monotonic()
    outcomes = []
    jobs = [suite.job(build, options.tier) for suite in chosen]
    time_limit = options.time_limit
    if time_limit is None:
        time_limit = SLOW_TIME_LIMIT if options.tier in SLOW_TESTS else TIME_LIMIT
    for outcome in execute(jobs, at_once=2 * (os.cpu_count() or 1), time_limit=time_limit):
        outcomes.append(skips.enforce(outcome))
        report.show(outcomes[-1])

    left_out = report.left_out(suites) if options.tier is Tier.DEFAULT and not options.words else []
    if not_run := report.not_run(left_out, outcomes, verbose=options.verbose):
        print(f"\n{not_run}")
    failed = [outcome.name for outcome in outcomes if outcome.failure]
    if failed:
        print(report.paragraph("\nFAILED:", failed))
    print(f"\n{len(outcomes) - len(failed)} of {len(jobs)} suites passed in {time.monotonic() - begin:.0f} s, with "
          f"{processor_time() - to_build:.0f} s of processor time after {to_build:.0f} s for the build")
    return 0 if outcomes and len(outcomes) == len(jobs) and not failed else 1


if __name__ == "__main__":
    sys.exit(interruptible(main))
