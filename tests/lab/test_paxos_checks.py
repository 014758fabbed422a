"""Tests the checker and the generator of the Paxos lab, without servers."""
import itertools
import unittest

from test_checks import REFUSED, THREE, verdict

from chatroom_lab.checks import FAULTS
from chatroom_lab.checks.generators.paxos import PaxosScript
from chatroom_lab.checks.model import Step


class Checker(unittest.TestCase):
    def check(self, *rows):
        beginning = THREE + "0 msg 1 a; -1 waitForAck 1; 0 ack 1 5; "
        for history, expected in rows:
            self.assertEqual((history, verdict("paxos", beginning + history)), (history, expected))

    def test_logs_have_what_a_majority_has_decided(self):
        self.check(
            ("1 msg 2 a; 1 get chatLog -> chatLog a,a", None),
            ("0 crash; 1 get chatLog -> chatLog ", None),
            ("0 cut 1; 0 cut 2; 0 msg 2 b; 0 crash; 0 heal 1; 1 ack 2 6", None),
            ("1 ack 7 6", "validity"),
            ("1 get chatLog -> chatLog a,z", "validity"),
            ("1 msg 1 a; 1 get chatLog -> chatLog a,a", "order"),
            ("0 get chatLog -> chatLog a; 0 msg 0 b; 0 get chatLog -> chatLog b,a", "order"),
            ("1 msg 2 b; 0 get chatLog -> chatLog a,b; 1 get chatLog -> chatLog b,a", "agreement"),
            ("0 get chatLog -> chatLog a; 0 get chatLog -> chatLog ", "agreement"),
            ("1 pause; 2 crash; 0 msg 2 b; 0 get chatLog -> chatLog a,b", "agreement"),
            ("0 cut 1; 0 cut 2; 0 msg 2 b; 0 ack 2 6", "acknowledged"),
            ("0 get chatLog -> chatLog a; 1 crash; 1 start 3 4; 1 get chatLog -> chatLog ", "durability unless soon"),
            ("0 msg 2 b; 0 get chatLog -> chatLog a,b; 1 get chatLog -> chatLog a", "alike unless soon"))

    def test_replies_have_their_form(self):
        self.check(
            ("1 ack 1", "conformance"),
            ("1 ack 1 -1", "conformance"),
            ("1 ack 1 5 a", "conformance"),
            ("0 crash; 1 get chatLog -> chatLog", "conformance"))

    def test_of_two_logs_one_begins_with_the_other(self):
        logs = [",".join(log) for size in range(4) for log in itertools.permutations("abc", size)]
        history = "0 msg 2 b; 0 msg 3 c; 2 kill; 0 get chatLog -> chatLog %s; 1 get chatLog -> chatLog %s"
        for one, other in itertools.product(logs, logs):
            is_prefix = one.startswith(other) or other.startswith(one)
            self.check((history % (one, other), None if is_prefix else "agreement"))

    def test_slots_differ_and_have_the_order_of_the_log(self):
        for slot in range(12):
            expected = None if slot > 5 else "agreement" if slot == 5 else "acknowledged unless soon"
            self.check(("1 msg 2 b; 1 ack 2 %d; 1 get chatLog -> chatLog a,b" % slot, expected))

    def test_messages_that_were_open_together_may_share_a_slot(self):
        batch = "1 msg 2 b; 2 msg 3 c; 1 ack 2 6; 2 ack 3 6; "
        self.check(
            (batch + "1 get chatLog -> chatLog a,c,b", None),
            (batch + "0 msg 3 c; 0 ack 3 6", None),
            (batch + "1 get chatLog -> chatLog a,b,c; 2 get chatLog -> chatLog a,c", "agreement"),
            (batch + "0 msg 4 d; 0 ack 4 6", "agreement"))

    def test_a_message_may_win_a_second_slot(self):
        self.check(
            ("1 msg 2 b; 1 ack 2 6; 2 msg 1 a; 2 ack 1 7; 2 get chatLog -> chatLog a,b", None),
            ("1 msg 2 b; 1 kill; 0 msg 3 c; 0 ack 3 7; 2 ack 2 8; 2 get chatLog -> chatLog a,b,c", None),
            ("0 crashDecision; 1 msg 2 b; 2 msg 3 c; 2 ack 3 7; 1 ack 2 8; 2 get chatLog -> chatLog a,b,c", None))

    def test_progress_needs_a_sure_majority_and_a_server_that_has_the_message(self):
        self.check(
            ("1 pause; 2 kill; 0 msg 2 b; 1 resume; -1 waitForAck 2", None),
            ("0 hold 1; 0 cut 1; 0 cut 2; 1 msg 2 b; -1 waitForAck 2", None),
            ("0 msg 2 b; 0 kill; 0 start 3 4; -1 waitForAck 2", REFUSED),
            ("2 msg 1 a; 2 pause; -1 waitForAck 1", REFUSED),
            ("0 hold 1 after 2; 0 msg 2 b; 0 waitForAck 2", REFUSED),
            ("1 crash; 2 crashAfterP1b; 0 msg 2 b; 0 waitForAck 2", REFUSED),
            ("1 crash; 2 kill after 1; 0 msg 2 b; 0 waitForAck 2", REFUSED),
            ("2 kill after 1; 2 get chatLog", REFUSED))


class Generator(unittest.TestCase):
    def test_the_handout_repeats_what_was_sent_between_a_fault_and_the_next_decision(self):
        for seed in range(12):
            script = PaxosScript(seed)
            script.faults = frozenset(["crash"])
            is_calm, safe = False, set()
            for step in map(Step, script.write()):
                if step.fault or step.verb == "start":
                    is_calm, safe = False, set()
                elif step.verb == "msg" and is_calm:
                    safe.add(step.words[0])
                elif step.verb == "waitForAck":
                    self.assertTrue(step.server >= 0 or step.text in safe, (seed, step.line))
                    is_calm = True

    def test_any_faults_are_repaired_in_time_and_every_log_is_judged(self):
        choices = [kinds for count in range(1, 6) for kinds in itertools.combinations(FAULTS, count)]
        for seed, kinds in enumerate(choices):
            script = PaxosScript(seed)
            script.faults = frozenset(kinds)
            steps = [Step(line) for line in script.write()]
            self.assertLessEqual({step.fault for step in steps} - {None}, set(kinds))
            self.assertEqual(script.paxos.majority(), set(range(script.size)))
            self.assertTrue(script.paxos.caught_up and steps[-1].is_read, (seed, kinds))
            self.assertLess(script.seconds, 75)
