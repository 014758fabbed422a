"""Tests master.py for the lab commit with servers that know only what the lab asks for."""
import os
import subprocess
import sys

from bench import FAKE, Bench

# The pauses that others' servers get are those of the courses, seconds long.
HURRIED = """
import sys
sys.path.insert(0, %r)
import master
from chatroom_lab import labs
labs.SETTLE = labs.START_SETTLE = labs.Commit.connect_after = 0.1
labs.DIE_LIMIT = 0.3
sys.exit(master.main(sys.argv[1:]))
"""


class Foreign(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("theirs"))
        self.write("theirs/process", '#!/bin/sh\nexec "%s" "%s" "$@"\n' % (sys.executable, FAKE), 0o755)

    def play(self, script, modes):
        master = subprocess.Popen([sys.executable, "-c", HURRIED % self.folder, "--servers", self.path("theirs")],
                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                  env=self.environment(modes))
        out, err = master.communicate(script)
        return master.returncode, out, err

    def test_a_server_need_not_know_our_commands(self):
        script = (b"0 start 2 1024\n1 start 2 10001\n-1 add a A\n0 get a\n1 crashAfterVote\n-1 delete a A\n0 get a\n"
                  b"1 crash\n1 start 2 10002\n")
        for modes in ("0:contract-only,1:contract-only", "0:framed,1:framed"):
            self.assertEqual(self.play(script, modes), (0, b"A\nNONE\n", b""))

    def test_a_start_of_a_server_that_should_have_crashed_is_an_error(self):
        status, _, err = self.play(b"0 start 1 10000\n0 crashAfterVote\n0 start 1 10001\n", "0:contract-only")
        self.assertEqual(status, 3)
        self.assertIn(b"line 3: server 0 was told to crash, but still runs after 0.3 s\n", err)

    def test_a_server_may_still_be_crashing_at_the_end(self):
        script = b"0 start 2 10000\n1 start 2 10001\n1 crashBeforeVote\n"
        self.assertEqual(self.play(script, "0:contract-only,1:crash-late"), (0, b"", b""))

    def test_a_crash_that_did_not_happen_is_an_error(self):
        arm = b"0 start 2 10000\n1 start 2 10001\n%d crashAfterVote\n-1 add a A\n"
        status, _, err = self.play(arm.replace(b"%d", b"1"), "0:contract-only,1:contract-only")
        self.assertEqual((status, err), (3, b"server 1 did not crash at the step that was named\n"))
        # The coordinator is no participant.
        self.assertEqual(self.play(arm.replace(b"%d", b"0"), "0:contract-only,1:contract-only"), (0, b"", b""))
