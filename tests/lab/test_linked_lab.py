"""Tests copies of master.py and grading.py beside a link to the lab."""
import os
import shutil
import sys
import unittest

from bench import LAB, Bench

from test_submissions import needs_sandbox


class LinkedLab(Bench):
    """The bench is the course's folder, and `mine` has copies of its two scripts."""

    def setUp(self):
        Bench.setUp(self)
        self.mine = self.folder + "-mine"
        os.makedirs(os.path.join(self.mine, "tests"))
        self.addCleanup(shutil.rmtree, self.mine)
        for name in ("master.py", "grading.py", "process"):
            shutil.move(self.path(name), self.mine)
        os.symlink(self.path("lab"), os.path.join(self.mine, "lab"))
        self.write(self.mine + "/tests/one.input", "0 start 1 10000\n0 alive\n")
        self.write(self.mine + "/tests/one.output", "alive 0\n")

    def assert_passes(self, *options):
        status, out, err = self.run_tool(self.mine + "/grading.py", options)
        self.assertEqual((status, out.splitlines()[-1:]), (0, [b"1 passed, 0 failed"]), out + err)

    def test_the_servers_and_cases_beside_the_scripts_run(self):
        self.assert_passes()

    @needs_sandbox
    def test_the_sandbox_shows_both_folders(self):
        os.mkdir(self.path("ann"))
        shutil.copy(os.path.join(LAB, "student.py"), self.path("ann"))
        self.write("ann/process", '#!/bin/sh\nexec "%s" student.py plain "$@"\n' % sys.executable, 0o755)
        self.assert_passes("--submission", self.path("ann"), "--connect-after=0.05")


if __name__ == "__main__":
    unittest.main()
