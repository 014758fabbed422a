"""Tests what students are handed: the assignments and the starter."""
import importlib
import io
import os
import re
import subprocess
import sys
import unittest

from bench import ROOT, Bench

from chatroom_lab import checks, master_constants


def assignment(lab):
    with io.open(os.path.join(ROOT, "lab", "assignments", lab + ".md"), encoding="utf-8") as source:
        return source.read()


class Assignments(Bench):
    def test_each_states_every_property_that_is_checked(self):
        for lab in checks.LABS:
            constants = vars(importlib.import_module("chatroom_lab.checks." + lab))
            names = [value for name, value in constants.items()
                     if name.isupper() and isinstance(value, str) and value.islower()]
            self.assertTrue(names, lab)
            self.assertEqual([name for name in names if "| `%s` |" % name not in assignment(lab)], [], lab)

    @unittest.skipUnless(os.path.exists(master_constants.BINARY), "needs ./build")
    def test_our_servers_print_what_the_examples_show(self):
        for lab in checks.LABS:
            script, shown = re.findall(br"(?s)```text\n(.*?)```", assignment(lab).encode("utf-8"))
            run = subprocess.Popen([sys.executable, os.path.join(ROOT, "master.py"), "--start-limit", "30"],
                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                   env=self.environment())
            out, err = run.communicate(script)
            self.assertEqual(out, shown, err)


@unittest.skipIf(sys.version_info < (3, 8), "the starter needs Python 3.8")
class Starter(Bench):
    def check(self, script, expected):
        status, out, err = self.master(script, ["--servers", self.path("lab", "starter"), "--connect-after", "0.01"])
        self.assertEqual((status, out), (0, expected), err)

    def test_chat(self):
        self.check(b"1 start 2 10000\n1 broadcast a  b\n1 broadcast c\n1 get\n1 alive\n", b"messages a  b,c\nalive 1\n")

    def test_commit(self):
        self.check(b"1 start 2 10000\n-1 add a A\n-1 get a\n", b"A\n")

    def test_paxos(self):
        self.check(b"0 start 1 10000\n0 msg 7 a\n-1 waitForAck 7\n0 get chatLog\n0 crash\n", b"chatLog a\n")

    def test_chain(self):
        self.check(b"addReplica 10000\nadd a A\nsnapshot\n", b"<<add:a:A>><<add:a:A>>\n")


if __name__ == "__main__":
    unittest.main()
