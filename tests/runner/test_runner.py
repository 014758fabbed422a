"""tests/run.py loses no suite, reports what was skipped, and leaves no process behind."""

import os
import re
import signal
import sys
import tempfile
import unittest
from fnmatch import fnmatch
from pathlib import Path
from unittest import mock

from tests.runner import cargo, report, skips, suites
from tests.runner.execution import Job, Outcome, execute
from tests.runner.suites import Tier

# Starts a process in a session of its own, which holds a lock on the file `held` until it dies.
DAEMON = """
import fcntl, os, signal, subprocess, sys
held = open("held", "w")
fcntl.flock(held, fcntl.LOCK_EX)
subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"], stdin=held, start_new_session=True)
print("begun", flush=True)
"""
IS_FREE = 'import fcntl; fcntl.flock(open("held"), fcntl.LOCK_EX | fcntl.LOCK_NB)'
SKIP_CLASS = "setUpClass = classmethod(lambda _: unittest.TestCase().skipTest('not here'))"
SKIPPING = '''
import unittest

class Tests(unittest.TestCase):
    def test_a(self):
        pass

    def test_b(self):
        """A description."""
        print("some output", flush=True)
        self.skipTest("can't be here")

    @unittest.skip("needs root")
    def test_c(self):
        pass

unittest.main(verbosity=2)
'''


class Execution(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def outcomes(self, *programs, time_limit=600, needs_tests=False):
        jobs = [Job("job", [sys.executable, "-c", program], self.folder, {}, needs_tests) for program in programs]
        return list(execute(jobs, 1, time_limit))

    def failures(self, *programs, **options):
        return [outcome.failure for outcome in self.outcomes(*programs, **options)]

    def test_a_failure_stops_no_other_job(self):
        self.assertEqual(self.failures("raise SystemExit(3)", "pass"), ["exit status 3", None])

    def test_a_job_ends_at_its_time_limit(self):
        self.assertEqual(self.failures("import signal; signal.pause()", time_limit=0.1), ["no end within 0.1 s"])

    @unittest.skipUnless(sys.platform == "linux", "daemons are found in /proc")
    def test_a_job_leaves_no_daemon(self):
        self.assertEqual(self.failures(DAEMON, IS_FREE), [None, None])

    @unittest.skipUnless(sys.platform == "linux", "daemons are found in /proc")
    def test_an_interrupt_ends_all_processes_and_keeps_their_output(self):
        interrupt = f"os.kill(os.getppid(), {signal.SIGINT.value}); signal.pause()"
        [outcome] = self.outcomes(DAEMON + interrupt, "pass")
        self.assertEqual((outcome.failure, outcome.output), ("interrupted", "begun\n"))
        self.assertEqual(self.failures(IS_FREE), [None])

    def test_a_part_without_tests_fails(self):
        empty = ["import unittest; unittest.main(exit=False)", "print('\\nrunning 0 tests')"]
        self.assertEqual(self.failures(*empty, needs_tests=True), ["it has run no test"] * 2)

    def test_a_class_that_skips_itself_is_no_failure(self):
        program = SKIPPING.replace("def test_a(self):\n        pass", SKIP_CLASS)
        self.assertEqual(self.failures(program, needs_tests=True), [None])

    def test_a_hangup_is_ignored_under_nohup(self):
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_IGN))
        hang_up = f"import os; os.kill(os.getppid(), {signal.SIGHUP.value})"
        self.assertEqual(self.failures(hang_up, "pass"), [None, None])

    def test_skips_in_python_are_found(self):
        [outcome] = self.outcomes(SKIPPING)
        self.assertEqual(skips.skipped(outcome.output), ["test_b: can't be here", "test_c: needs root"])

    def test_skips_in_rust_are_found(self):
        output = "test a::b ... SKIPPED b: no root\nok\ntest c ... ignored, slow: 9 seeds\nSKIPPED b: no root\n"
        self.assertEqual(skips.skipped(output), ["b: no root"])
        self.assertEqual(report.ignored(output), ["c"])


class Skips(unittest.TestCase):
    def failure(self, output, **variables):
        with mock.patch.dict(os.environ, variables, clear=True):
            return skips.enforce(Outcome("suite", None, output, 0, 0)).failure

    def test_a_skip_fails_only_in_ci(self):
        for output in ("SKIPPED b: no root", "test_a (m.T) ... skipped 'no root'\nOK (skipped=1)"):
            self.assertIsNone(self.failure(output))
            self.assertIsNone(self.failure(output, CI="false"))
            self.assertRegex(self.failure(output, CI="true"), "no root$")

    def test_a_skip_without_a_message_fails(self):
        self.assertIn("--verbose", self.failure("..s\nOK (skipped=1)", CI="true"))

    def test_a_listed_skip_fails_only_the_step_that_must_run_the_test(self):
        output = "test_a (m.T) ... skipped 'needs schemathesis'\nOK (skipped=1)"
        self.assertIsNone(self.failure(output, CI="true"))
        self.assertIsNone(self.failure(output, CI="true", CI_STEP="servers"))
        self.assertIn("schemathesis", self.failure(output, CI="true", CI_STEP="openapi"))

    def test_the_summary_has_counts_and_names_only_on_request(self):
        outcomes = [Outcome("core", None, "test a ... ignored\ntest b ... ignored\nSKIPPED c: no root", 0, 0)]
        short, long = (report.not_run(["soak"], outcomes, verbose=verbose).splitlines() for verbose in (False, True))
        self.assertEqual([line.split()[-1] for line in short[1:]], ["1", "2", "1"])
        self.assertEqual([line.strip() for line in long[1:] if line not in short],
                         ["soak", "core: a", "core: b", "core: c: no root"])
        self.assertEqual(report.not_run([], [], verbose=False), "")


class Tiers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.targets = cargo.test_targets()
        cls.suites = suites.find_suites(cls.targets)

    def names(self, tier, *words):
        return [suite.name for suite in suites.choose(self.suites, tier, list(words))]

    def test_all_runs_every_target_and_includes_the_default(self):
        self.assertLessEqual(set(self.targets), {suite.target for suite in suites.choose(self.suites, Tier.ALL, [])})
        self.assertLess(set(self.names(Tier.DEFAULT)), set(self.names(Tier.ALL)))

    def test_servers_has_what_the_default_leaves_out(self):
        benchmarks = {suite.name for suite in self.suites if suite.target and suite.target.package in cargo.BENCHMARKS}
        whole = {suite.name for suite in suites.choose(self.suites, Tier.DEFAULT, []) if suite in self.suites}
        self.assertCountEqual(self.names(Tier.SERVERS), set(self.names(Tier.ALL)) - whole - benchmarks)

    def test_no_two_suites_have_one_name(self):
        self.assertCountEqual(self.names(Tier.ALL), set(self.names(Tier.ALL)))

    def test_each_rule_names_a_suite(self):
        for pattern in [*suites.ON_SERVERS, *suites.SMOKE, *suites.COMBINED, *suites.SLOWEST, *suites.RUN_EXAMPLES,
                        *suites.WITHOUT_PROGRAM, *suites.GATE, *(f"{folder}/*" for folder in suites.CORE)]:
            self.assertTrue(any(fnmatch(suite.name, pattern) for suite in self.suites), pattern)

    def test_a_word_selects_a_suite_of_either_tier(self):
        self.assertNotIn("operations/tls", self.names(Tier.DEFAULT))
        self.assertCountEqual(self.names(Tier.DEFAULT, "operations/tls", "core/suite"), ["operations/tls", "core/suite"])

    def built(self, tier, *words, **variables):
        """Returns what each of cargo's commands selects for a run."""
        printed = b'{"executable": "built", "profile": {"test": false}, "target": {"name": "chatroom"}}'
        chosen = suites.choose(self.suites, tier, list(words))
        with mock.patch.dict(os.environ, variables, clear=True), mock.patch.object(cargo, "ask") as ask:
            ask.side_effect = lambda command, _: printed if "--bin=chatroom" in command else b""
            suites.build_for(chosen, tier, list(words))
        selects = re.compile(f"--(?:package=(?!{cargo.FEATURES})|(?=lib|bin|test|examples|workspace))(.*)")
        return [" ".join(found[1] for found in map(selects.match, call.args[0]) if found) for call in ask.mock_calls]

    def test_a_word_builds_only_what_its_suites_need(self):
        for words, expected in {
            "runner/": [],
            "core/suite sim/suite chatroom_commit": ["chatroom-commit lib", "chatroom-core chatroom-sim test=suite"],
            "operations/tls": ["chatroom test=operations"],
            "commands/raft": ["chatroom examples", "chatroom test=commands"],
            "entities/rust": ["chatroom-entity examples", "chatroom bin=chatroom"],
            "lab/": ["chatroom-chat-server"],
            "lab/ store/quota": ["chatroom bin=chatroom"],
        }.items():
            for tier in (Tier.DEFAULT, Tier.ALL):
                self.assertEqual(self.built(tier, *words.split()), expected, words)

    def test_a_given_program_is_not_built(self):
        self.assertEqual(self.built(Tier.DEFAULT, "lab/", "store/quota", CHATROOM_TEST_BINARY="given"), [])

    def test_a_suite_that_runs_an_example_is_listed(self):
        for path in [*cargo.ROOT.glob("tests/*/*.rs"), *cargo.ROOT.glob("tests/*/test_*.py")]:
            if re.search(r'\brust_example\(|with_file_name\("examples', path.read_text(encoding="utf-8")):
                names = {path.parent.name, f"{path.parent.name}/{path.stem.removeprefix('test_')}"}
                self.assertTrue(names & set(suites.RUN_EXAMPLES), path)

    def test_the_core_runs_whole_suites_without_the_whole_program(self):
        chosen = {suite.name: suite for suite in suites.choose(self.suites, Tier.CORE, [])}
        self.assertLess({"runtime-std/suite", "runtime-smol/suite", "lab/std", "lab/smol"}, set(chosen))
        self.assertFalse(any(suite.is_part for suite in chosen.values()))
        self.assertIn("--package=chatroom-core", chosen["documentation"].arguments)
        selected = " ".join(self.built(Tier.CORE)).split()
        self.assertIn("chatroom-chat-server", selected)
        self.assertFalse({"chatroom", "workspace"} & set(selected))
