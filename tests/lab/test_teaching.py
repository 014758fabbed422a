"""The exercises: scripts for real servers print what the solutions show, and no exercise is missing.

tests/manual/docs.py checks the output of the simulator.
"""
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

from bench import ROOT

from chatroom_lab import grader_addresses, master_constants


def read(page):
    """Returns the text of a page in docs/."""
    with open(os.path.join(ROOT, "docs", page), "rb") as source:
        return source.read().decode("utf-8")


class Pages(unittest.TestCase):
    @unittest.skipUnless(os.path.exists(master_constants.BINARY), "needs ./build")
    def test_scripts_print_what_is_shown(self):
        host, holder = grader_addresses.Addresses(3000).take()
        self.addCleanup(holder.close)
        state = tempfile.mkdtemp()      # a program outside target/ has no default
        self.addCleanup(shutil.rmtree, state)
        environment = dict(os.environ, CHATROOM_HOST=host, CHATROOM_STATE=state)
        scripts = re.findall(r"(?ms)^\$ python3 master\.py < (\S+)\n(.*?)^```$", read("exercises/SOLUTIONS.md"))
        self.assertTrue(scripts)
        for script, output in scripts:
            with open(os.path.join(ROOT, script), "rb") as commands:
                said = subprocess.check_output([sys.executable, "master.py"], cwd=ROOT, env=environment, stdin=commands)
            self.assertEqual(said.decode("utf-8"), output, script)

    def test_every_plan_and_script_has_its_exercise(self):
        exercises = read("labs/teaching.md")
        for name in os.listdir(os.path.join(ROOT, "docs", "exercises")):
            self.assertIn("(../exercises/%s)" % name, exercises)


if __name__ == "__main__":
    unittest.main()
