"""Tests the checkers and the generator, without servers."""
import hashlib
import os
import unittest

from bench import ROOT

from chatroom_lab.checks import FAULTS, LABS, chain, chat, commit, paxos
from chatroom_lab.checks.model import Step, Violation
from chatroom_lab.checks.generators import generate
from chatroom_lab.checks.shrink import CHECKERS

THREE = "0 start 3 1; 1 start 3 2; 2 start 3 3; "
REFUSED = "refused"


def verdict(lab, history):
    """Judges steps between semicolons. `-> A | B` gives the replies to a read, and `ID ack X` is a server's."""
    checker = CHECKERS[lab]()
    try:
        for event in history.split("; "):
            line, _, replies = event.partition(" -> ")
            step = Step(line)
            if step.verb == "ack":
                checker.acknowledge(step.server, step.text)
            elif not checker.take(step):
                return REFUSED
            if step.is_read:
                checker.observe(step, replies.split(" | "))
    except Violation as violation:
        return violation.name + (" unless soon" if violation.grace else "")
    return None


class Checkers(unittest.TestCase):
    def check(self, lab, beginning, *rows):
        for history, expected in rows:
            self.assertEqual((history, verdict(lab, beginning + history)), (history, expected))


    def test_the_properties_are_those_of_the_simulator(self):
        for module, path in ((chain, "replication/src/chain/checker.rs"), (chat, "chat/src/chat/judge/property.rs"),
                             (commit, "replication/src/commit/checker.rs"),
                             (paxos, "replication/src/paxos/checker.rs")):
            with open(os.path.join(ROOT, "protocols/checkers", path), "rb") as source:
                theirs = source.read().decode("utf-8")
            names = [value for name, value in vars(module).items()
                     if name.isupper() and isinstance(value, str) and value.islower()]
            self.assertTrue(names)
            self.assertEqual([name for name in names if ': &str = "%s";' % name not in theirs], [])


class Generator(unittest.TestCase):
    def test_every_version_of_python_writes_the_same_scripts(self):
        text = "\n".join(line for lab in LABS for seed in range(3) for line in generate(lab, seed))
        self.assertEqual(hashlib.sha256(text.encode("ascii")).hexdigest()[:16], "ee41c15f7f28504f")

    def test_a_script_has_only_the_chosen_faults(self):
        for lab in LABS:
            for seed, kind in enumerate(FAULTS):
                steps = [Step(line) for line in generate(lab, seed, faults=[kind])[1:]]
                self.assertLessEqual({step.fault for step in steps}, {None, kind}, lab)
                self.assertTrue(any(step.is_read for step in steps), (lab, kind))
