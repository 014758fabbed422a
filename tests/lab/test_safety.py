"""Tests which failures count on an overloaded machine: those that no delay explains."""
import glob
import os
import random
import unittest

from bench import ROOT

from chatroom_lab import texts
from chatroom_lab.checks.model import Step, Violation
from chatroom_lab.checks.shrink import CHECKERS
from chatroom_lab.wrong_replies import violates_safety

TWO = "0 start 2 10000;1 start 2 10001;"
CHAT = TWO + "0 broadcast a;0 broadcast b;"
PAXOS = TWO + "0 msg 1 a;0 msg 2 b;-1 waitForAck 2;"
CHAIN = "addReplica 10000;addReplica 10001;add s u;add s v;"


class CheckedScripts(unittest.TestCase):
    def is_safety(self, lab, script):
        """Plays steps, `READ=REPLY` and `SERVER ack TEXT`, of which the last breaks a property."""
        checker = CHECKERS[lab]()

        def play(event):
            line, _, reply = event.partition("=")
            step = Step(line)
            if step.verb == "ack":
                checker.acknowledge(step.server, step.text)
                return
            self.assertTrue(checker.take(step), line)
            if reply:
                checker.observe(step, [reply] * len(checker.up))

        events = script.split(";")
        for event in events[:-1]:
            play(event)
        with self.assertRaises(Violation) as raised:
            play(events[-1])
        return raised.exception.is_safety

    def check(self, lab, start, wrong, late):
        for events in wrong + late:
            self.assertEqual(self.is_safety(lab, start + events), events in wrong, events)

    def test_chat(self):
        self.check("chat", CHAT,
                   wrong=["1 get=messages a,a", "1 get=messages b,a", "1 get=messages c", "0 get=messages b",
                          "1 alive=alive 1,0", "1 get=messages a,b;1 get=messages a"],
                   late=["1 get=messages a", "1 get=messages b", "1 alive=alive 1"])

    def test_paxos(self):
        self.check("paxos", PAXOS,
                   wrong=["0 ack 3 1", "0 get chatLog=chatLog a,a", "0 get chatLog=chatLog a;1 get chatLog=chatLog b"],
                   late=["0 ack 2 1;1 get chatLog=chatLog a"])

    def test_commit(self):
        self.check("commit", TWO,
                   wrong=["-1 add s u;1 get s=x", "0 vote NO;-1 add s u;0 ack commit"],
                   late=["-1 add s u;1 get s=NONE", "-1 add s u;0 ack abort", "1 vote NO;-1 add s u;0 ack commit"])

    def test_chain(self):
        self.check("chain", CHAIN,
                   wrong=["get s=x", "snapshot=<<add:s:u><add:s:u>><>", "snapshot=nonsense", "1 ack COMMIT"],
                   late=["1 ack commit;get s=u", "snapshot=<<add:s:v>><>", "0 ack commit"])

    def test_a_server_without_peers_cannot_blame_failure_detection(self):
        self.assertTrue(self.is_safety("chain", "addReplica 10000;add s u;0 ack commit;get s=NONE"))
        self.assertTrue(self.is_safety("commit", "0 start 1 10000;-1 add s u;0 get s=u;0 get s=NONE"))


class WrittenCases(unittest.TestCase):
    def test_a_log_may_lack_anything_but_not_repeat_reorder_or_invent(self):
        for seed in range(100):
            draw = random.Random(seed)
            sent = [b"text %d" % number for number in range(8)]
            script = b"".join(b"%d broadcast %s\n" % (draw.randrange(3), text) for text in sent)
            part = sorted(draw.sample(sent, draw.randint(4, 7)))
            for log in (part, part[::-1], part + [draw.choice(part)], part + [b"text"]):
                self.assertEqual(violates_safety("chat", script, b"", b"messages " + b",".join(log)), log != part)

    def test_no_loss_from_a_log_of_our_cases_is_a_violation(self):
        draw = random.Random(0)
        for path in glob.glob(ROOT + "/tests/*.input") + glob.glob(ROOT + "/tests/failures/*.input"):
            script, expected = (texts.read(each, each) for each in (path, os.path.splitext(path)[0] + ".output"))
            logs = [line[len(b"messages "):].split(b",") for line in texts.lines(expected) if line.startswith(b"messages ")]
            late = [b"messages " + b",".join(entry for entry in log if draw.random() < 0.8) for log in logs]
            self.assertFalse(violates_safety("chat", script, expected, b"\n".join(late)), path)

    def test_the_later_labs(self):
        for lab, script, late, wrong in (("paxos", PAXOS, b"chatLog a,b\nchatLog a", b"chatLog a,b\nchatLog b"),
                                         ("chain", CHAIN, b"NONE\nu\n<<add:s:v>><>", b"w")):
            script = script.replace(";", "\n").encode("ascii")
            self.assertEqual([violates_safety(lab, script, b"", out) for out in (late, wrong)], [False, True])
