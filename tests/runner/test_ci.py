"""No check drops out of the tiers of .ci, and a failed step fails its tier."""

import contextlib
import io
import os
import re
import subprocess
import tempfile
import unittest
from unittest import mock

from tests.runner import skips
from tests.support import ROOT

# isort: split
import tiers
from steps import ALONE, BUILDS, GATE, MAIN, RELEASE, STEPS, Step


def names(steps):
    return [step.name for step in steps]


class Table(unittest.TestCase):
    def test_the_two_tiers_have_every_step(self):
        gate, _ = tiers.choose(GATE, [])
        release, _ = tiers.choose(RELEASE, [])
        hunt, _ = tiers.choose(RELEASE, ["hunt"])
        self.assertNotIn("hunt", names(release))
        self.assertCountEqual(set(names(gate + release + hunt)), names(STEPS))
        self.assertEqual({step.tier for step in gate}, {GATE})

    def test_the_gate_has_no_release_build(self):
        for step in tiers.choose(GATE, [])[0]:
            self.assertNotRegex(step.command, r"\./build(?! --chat)|release", step.name)

    def test_a_step_needs_only_earlier_ones(self):
        for number, step in enumerate(STEPS):
            earlier = [each for each in STEPS[:number] if step.lane is ALONE or each.lane is not ALONE]
            self.assertLessEqual(set(step.needs.split()), set(names(earlier)), step.name)

    def test_every_script_is_run_by_a_step(self):
        scripts = {path.name for path in (ROOT / ".ci").iterdir() if path.is_file() and os.access(path, os.X_OK)}
        commands = " ".join(step.command for step in STEPS)
        self.assertEqual(scripts - set(re.findall(r"\.ci/([\w-]+)", commands)), {"run", "release", "sweep", "unpack"})

    def test_bash_can_parse_every_command(self):
        for step in STEPS:
            parsed = subprocess.run(["bash", "-n", "-c", step.command], capture_output=True, text=True, check=False)
            self.assertEqual((parsed.returncode, parsed.stderr), (0, ""), step.name)

    def test_each_deferred_test_has_its_step(self):
        self.assertLessEqual({each.except_in for each in skips.ALLOWED}, {None, *names(STEPS)})

    def test_the_gate_begins_with_the_commands_of_the_readme(self):
        commands = re.findall(r"^\$ (.*)", (ROOT / "README.md").read_text(), re.MULTILINE)[:2]
        first = [step.command.split(" | ")[0] for step in STEPS if (step.tier, step.lane) == (GATE, MAIN)]
        self.assertEqual(first[:2], commands)


@mock.patch("tiers.missing_packages", lambda steps: ["jq", "wrk"])
@mock.patch("subprocess.run")
class Packages(unittest.TestCase):
    @mock.patch.dict(os.environ, CI="")
    def test_outside_ci_they_are_only_named(self, run):
        with self.assertRaisesRegex(SystemExit, "apt-get install .*jq wrk"):
            tiers.provide_packages(STEPS)
        run.assert_not_called()

    @mock.patch.dict(os.environ, CI="true")
    def test_in_ci_they_are_installed(self, run):
        with contextlib.redirect_stdout(io.StringIO()):
            tiers.provide_packages(STEPS)
        self.assertRegex(" ".join(run.call_args.args[0]), "apt-get install .*jq wrk")


class Running(unittest.TestCase):
    def run_steps(self, *rows, keep_going=True):
        """Returns the name and the failure of each step, in the order in which they have ended."""
        with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()):
            steps = [Step(name, GATE, lane, f"cd {folder}; {command}", needs) for name, lane, command, needs in rows]
            return [(outcome.name, outcome.failure) for outcome in tiers.run(steps, keep_going=keep_going)]

    def test_a_step_waits_for_its_lane_and_its_needs(self):
        ended = self.run_steps(
            ("last", ALONE, "true", ""),
            ("first", BUILDS, "touch first", ""),
            ("second", MAIN, "mv first second", "first"),
            ("third", MAIN, "rm second", ""))
        self.assertEqual(ended, [(name, None) for name in ("first", "second", "third", "last")])

    def test_lanes_run_side_by_side(self):
        wait = "until [ -e {} ]; do sleep 0.01; done"
        ended = self.run_steps(
            ("ping", MAIN, "touch ping; " + wait.format("pong"), ""),
            ("pong", BUILDS, "touch pong; " + wait.format("ping"), ""))
        self.assertCountEqual(ended, [("ping", None), ("pong", None)])

    def test_a_failure_fails_only_what_needs_it(self):
        ended = self.run_steps(
            ("broken", BUILDS, "false | true; true", ""), ("user", MAIN, "true", "broken"), ("other", MAIN, "true", ""))
        self.assertEqual(ended, [("broken", "exit status 1"), ("user", "it needs broken"), ("other", None)])

    @mock.patch.dict(os.environ, CI="true")
    def test_a_step_that_skips_fails_in_ci(self):
        ended = self.run_steps(("lazy", MAIN, "echo SKIPPED all: no root", ""))
        self.assertEqual(ended, [("lazy", skips.complaint("all: no root"))])

    def test_a_failure_ends_the_other_steps(self):
        ended = self.run_steps(("endless", MAIN, "sleep 9999", ""), ("broken", BUILDS, "false", ""), keep_going=False)
        self.assertEqual(ended, [("broken", "exit status 1")])
