"""Tests master.py for the lab chain with servers that know only what the lab asks for."""
import os
import subprocess
import sys

from bench import Bench
from test_submissions import needs_sandbox

# The pauses that others' servers get are those of the course, seconds long.
HURRIED = """
import sys, threading
sys.path.insert(0, %r)
import master
from chatroom_lab import chain_lab
chain_lab.PAUSE = chain_lab.Chain.connect_after = 0.05
chain_lab.DIE_LIMIT = 1.0
status = master.main(sys.argv[1:])
# Under Python 2, a thread that outlives the master sometimes prints a traceback.
assert threading.active_count() == 1, threading.enumerate()
sys.exit(status)
"""

# A replica without links, which says who got which command. It accepts one connection, never
# acknowledges, never crashes later, and ends on commands that the course does not have.
REPLICA = """
import os, socket, sys
pid, port = sys.argv[1:]
listener = socket.socket()
listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
listener.bind((os.environ["CHATROOM_HOST"], int(port)))
listener.listen(1)
master, _ = listener.accept()
songs = []
for line in iter(master.makefile("r").readline, ""):
    words = line.split()
    reply = {"get": "resp " + pid, "snapshot": "snapshot " + ",".join([pid] + songs)}.get(words[0])
    if reply:
        master.sendall(("%d-%s" % (len(reply), reply) if pid == "1" else reply + "\\n").encode("ascii"))
    elif words[0] == "add":
        songs.append(words[1])
    elif words != ["crashAfterSending"]:
        sys.exit(0 if words == ["crash"] else 9)
"""


class Foreign(Bench):
    def play(self, script):
        os.mkdir(self.path("theirs"))
        self.write("theirs/replica.py", REPLICA)
        self.write("theirs/process", '#!/bin/sh\nexec "%s" replica.py "$@"\n' % sys.executable, 0o755)
        master = subprocess.Popen([sys.executable, "-c", HURRIED % self.folder, "--servers", self.path("theirs")],
                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                  env=self.environment())
        out, err = master.communicate(script)
        return master.returncode, out, err

    def test_commands_go_to_the_head_the_tail_or_a_position(self):
        script = (b"addReplica 1024\naddReplica 10001\naddReplica 10002\nadd a A\nget a\ncrash 0\nadd b B\n"
                  b"crash 1\nget a\nsnapshot\n")
        self.assertEqual(self.play(script), (0, b"0\n1\n1,b\n", b""))

    def test_a_replica_that_was_paused_returns_as_the_head(self):
        script = b"addReplica 10000\naddReplica 10001\n0 pause\n0 resume\nget a\n"
        self.assertEqual(self.play(script), (0, b"1\n", b""))

    @needs_sandbox
    def test_commands_go_to_the_side_of_the_newest_replica(self):
        script = b"addReplica 10000\naddReplica 10001\n0 cut 1\nget a\n0 heal 1\nget a\n"
        self.assertEqual(self.play(script), (0, b"1\n0\n", b""))

    def test_a_crash_before_its_update_is_an_error(self):
        status, _, err = self.play(b"addReplica 10000\ncrashAfterReceiving 0\naddReplica 10001\ncrash 0\n")
        self.assertEqual(status, 1)
        self.assertIn(b"server 0 ended unexpectedly", err)

    def test_a_crash_that_did_not_happen_is_an_error(self):
        status, out, err = self.play(b"addReplica 10000\naddReplica 10001\ncrashAfterSending 1\nadd a A\nget a\n")
        self.assertEqual((status, out), (3, b"1\n"))
        self.assertEqual(err, b"server 0 still runs 1 s after `crashAfterSending` and is killed\n  line 4\n")
