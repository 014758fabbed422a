"""Tests `kill writing`: whose files are watched, and what the kill leaves in them."""
import os
import random
import signal
import subprocess
import sys
import unittest

from bench import Bench

from chatroom_lab import file_tripwire, master_commands, master_errors, master_waits, process_tree
import solutions
from chatroom_lab import terminal
from chatroom_lab.checks.model import Step

LAYOUTS = ("state-@", "3pc_@.log", "@log.v2", "state/@.json", "state/server@/slot-#", "data@/#/log", "log-@-#",
           "state/2000@.db")
# Runs one line in a second thread, since a kill must stop that as promptly as the first.
WRITER = """
import os, sys, threading
line = sys.stdin.readline()
threading.Thread(target=lambda: eval(line)).start()
"""


@unittest.skipUnless(file_tripwire.IS_SUPPORTED, "inotify needs Linux")
class Files(Bench):
    def create(self, *names):
        for name in names:
            if not os.path.isdir(os.path.dirname(self.path("grid", name))):
                os.makedirs(os.path.dirname(self.path("grid", name)))
            self.write(os.path.join("grid", name), "old")

    def content(self, name):
        if not os.path.exists(self.path("grid", name)):
            return None
        with open(self.path("grid", name)) as source:
            return source.read()

    def is_killed(self, expression, place=None, is_alone=False, stdout=None):
        """Whether server 1 dies as it evaluates the expression."""
        writer = subprocess.Popen(["setsid", sys.executable, "-S", "-c", WRITER], cwd=self.grid, stdin=subprocess.PIPE,
                                  stdout=stdout)
        tree = process_tree.ProcessTree(writer.pid, "none")
        self.assertTrue(master_waits.poll(tree.is_alive, master_waits.now() + 30))
        wire = file_tripwire.FileTripwire(1, tree, self.grid, 1, place)
        self.addCleanup(wire.close)
        wire.arm(is_alone)
        writer.communicate(expression.encode())
        return writer.returncode == -signal.SIGKILL

    def test_each_server_owns_exactly_its_files_in_any_layout(self):
        for seed in range(30):
            chance = random.Random(seed)
            layouts = chance.sample(LAYOUTS, 3)
            owners = {os.path.join(str(seed), layout.replace("@", str(pid)).replace("#", str(slot))): pid
                      for layout in layouts for pid in range(4) for slot in chance.sample(range(4), 2)}
            self.create(*owners)
            for pid in range(4):
                found = file_tripwire.own_paths(self.path("grid", str(seed)).encode(), pid, False)
                self.assertEqual({os.path.relpath(path.decode(), self.grid) for path in found if os.path.isfile(path)},
                                 {name for name in owners if owners[name] == pid})

    def test_nothing_follows_the_first_change(self):
        for name in ("state-1", "state/1.json", "deep/1/er/log"):
            for expression, left in (
                    ("open(@, 'w').write('new')", ""),
                    ("[open(@, 'ab', 0).write(part) for part in (b'+a', b'+b')]", "old+a"),
                    ("os.remove(@), os.rename('draft', @)", None),
                    ("os.rename(@, 'backup'), os.rename('draft', @)", None),
                    ("open('draft', 'wb', 0).write(b'new'), os.rename('draft', @), os.remove(@)", "new")):
                self.create(name, "draft")
                self.assertTrue(self.is_killed(expression.replace("@", repr(name))), (name, expression))
                self.assertEqual(self.content(name), left)

    def test_reads_diagnostics_and_the_files_of_others_are_harmless(self):
        self.create("state-0", "state-1", "state-11", "d0/slot-1", "d1/slot-1")
        with open(self.path("grid", "output-1"), "w") as output:
            self.assertFalse(self.is_killed("open('state-1').read(), os.write(1, b'x'), [open(name, 'w') for name in"
                                            " ('state-0', 'state-11', 'state-2', 'd0/slot-1')]", stdout=output))
        self.assertEqual(self.content("d0/slot-1"), "")

    def test_a_new_file_counts_where_nobody_else_writes(self):
        self.create("d1/log")
        for name, is_alone in (("d1/new", False), ("new", True)):
            self.assertTrue(self.is_killed("open(%r, 'w').write('x')" % name, is_alone=is_alone))
            self.assertEqual(self.content(name), "")

    def test_a_number_selects_one_of_the_files_that_were_written(self):
        self.create("Main$1.class")
        os.utime(self.path("grid", "Main$1.class"), (0, 0))
        for place, left in ((1, ["", "old"]), (2, ["new", ""]), (3, ["", "old"])):
            self.create("a1", "b1")
            self.assertTrue(self.is_killed("[open(name, 'wb', 0).write(b'new') for name in ('a1', 'b1')]", place))
            self.assertEqual([self.content("a1"), self.content("b1")], left)

    def test_only_a_server_that_replaces_its_file_atomically_restarts(self):
        # Without a checker, the second start waits for the death.
        script = b"0 start 1 10000\n0 msg 1 a\n0 waitForAck 1\n0 kill writing\n0 msg 2 b\n0 start 1 10001\n"
        self.change("lab/paxos_lab.py", "self.idle(RESTART_PAUSE)", "pass")
        for bug in (None, "file_overwritten"):
            folder = solutions.hand_in(self.path(str(bug)), "paxos", bug)
            status, _, err = self.master(script, ["--servers", folder, "--connect-after=0.05"])
            self.assertEqual((status != 0, b"JSONDecodeError" in err), (bool(bug), bool(bug)), err)


class Lines(unittest.TestCase):
    def test_the_master_and_the_checker_read_a_line_alike(self):
        chance = random.Random(0)
        valid = set()
        for _ in range(2000):
            words = [chance.choice(["writing", "after", "2", "0"]) for _ in range(chance.randint(0, 3))]
            line = " ".join(["1", "kill"] + words)
            try:
                self.assertEqual(master_commands.parse(line.encode()).after, Step(line).after)
                valid.add(line)
            except master_errors.LabError:
                pass
        self.assertEqual(valid, {"1 kill", "1 kill after 2", "1 kill writing", "1 kill writing 2"})

    def test_the_terminal_completes_it(self):
        self.assertEqual(terminal.completions(["0", "kill"], "w", 1, [0], master_commands.COMMANDS), ["writing"])


if __name__ == "__main__":
    unittest.main()
