"""Tests in simulated time that the default Paxos seeds find the bugs that need a late message."""
import os
import subprocess
import sys
import unittest

from bench import LAB

BUGS = ("ballot_reused_after_restart", "answers_to_an_earlier_life", "promise_stored_late",
        "accepts_counted_across_ballots")


@unittest.skipIf(sys.version_info < (3, 8), "each solution needs Python 3.8")
class Detection(unittest.TestCase):
    def test_ten_seeds_find_each_bug_and_pass_the_solution(self):
        table = subprocess.check_output([sys.executable, os.path.join(LAB, "detection.py"), "--seeds=10"]
                                        + ["--bug=" + bug for bug in BUGS]).decode()
        is_found = {row.split()[0]: row.split()[1] != "0" for row in table.splitlines()[1:]}
        self.assertEqual(is_found, dict(dict.fromkeys(BUGS, True), none=False))


if __name__ == "__main__":
    unittest.main()
