"""Tests the chat's checker and generator, without servers."""
import os
import random
import unittest

from bench import ROOT

from chatroom_lab.checks import FAULTS
from chatroom_lab.checks.chat import MOST_BYTES, MOST_TEXTS, SENDS, ChatChecker, texts_of
from chatroom_lab.checks.generators import generate
from chatroom_lab.checks.model import Step, Violation

THREE = "0 start 3 1; 1 start 3 2; 2 start 3 3; "
REFUSED = "refused"


def verdict(history):
    """Judges steps between semicolons, whose effects are due at once. `-> A` gives a reply, and `+S` lets time pass."""
    checker = ChatChecker()
    late = None
    for event in history.split("; "):
        line, _, reply = event.partition(" -> ")
        if line.startswith("+"):
            checker.now += float(line)
        elif not checker.take(Step(line)):
            return REFUSED
        checker.deadlines.set_due(checker.now)
        try:
            if reply:
                checker.observe(Step(line), [reply])
        except Violation as violation:
            if not violation.grace:
                return violation.name
            late = violation.name + " unless soon"
    return late


def steps_of(seed, faults=FAULTS):
    return [Step(line) for line in generate("chat", seed, faults=faults)[1:]]


class Replies(unittest.TestCase):
    def check(self, beginning, *rows):
        for history, expected in rows:
            self.assertEqual((history, verdict(THREE + beginning + history)), (history, expected))

    def test_logs(self):
        self.check(
            "0 broadcast a; 0 broadcast b; ",
            ("1 broadcast c; 1 get -> messages c,a,b; 2 get -> messages a,c,b", None),
            ("0 broadcast b; 1 get -> messages a,b,b", None),
            ("0 crash; 1 get -> messages a; 2 get -> messages", None),
            ("0 cut 1; 0 broadcast c; 0 heal 1; 0 broadcast d; 1 get -> messages a,b,d", None),
            ("0 cut 1; 0 broadcast c; 0 heal 1; 0 broadcast d; 1 get -> messages a,b,c,d", None),
            ("1 get -> messages ab", "1-no-creation"),
            ("1 get -> messages a,b,b", "2-no-duplication"),
            ("1 get -> messages b,a", "3-fifo"),
            ("1 get -> messages b", "3-fifo"),
            ("0 crash; 0 start 3 4; 0 broadcast c; 1 get -> messages a,c,b", "4-incarnation-order"),
            ("0 get -> messages", "5-own-messages unless soon"),
            ("sleep 1; 0 crash; 1 get -> messages a", "6-validity unless soon"),
            ("0 crash; 1 get -> messages b", "7-prefix"),
            ("1 crash; 1 start 3 4; 1 get -> messages a,b", "8-empty-start"),
            ("1 get -> messages a,b; 1 get -> messages", "9-replies"),
            ("0 broadcast c,a; 1 get -> messages a,b,c,a", None),
            ("0 broadcast c,a; 1 get -> messages a,b,c", "1-no-creation"),
            ("0 burst 2 6 c; 1 get -> messages a,b,c.01xx,c.02xx", None),
            ("1 kill; 0 burst 1 0 c; 0 kill; 2 get -> messages", None),
            ("0 kill after 1; 0 burst 2 0 c; 0 kill; 1 get -> messages a,b,c.01", None),
            ("0 hold 1; 1 broadcast c; 0 broadcast d; 0 get -> messages a,b,d; 1 get -> messages a,b,c", None),
            ("0 hold 1; 0 broadcast c; 0 kill; 0 start 3 4; 0 broadcast d; 0 release 1; 1 get -> messages a,b,d,c",
             "4-incarnation-order"),
            ("+2; 1 get -> messages a", "6-validity"),
            ("0 kill after 1; 1 get", REFUSED),
            ("0 hold 1; 1 kill; 1 start 3 4", REFUSED),
            ("0 hold 1 after 2", REFUSED),
            ("1 broadcast a,c", REFUSED),
            ("1 broadcast a", REFUSED),
            ("1 pause; 1 get", REFUSED))

    def test_views(self):
        self.check(
            "",
            ("0 cut 1; 0 alive -> alive 0,2; 2 alive -> alive 0,1,2", None),
            ("0 hold 1; +9; 0 alive -> alive 0,2; 0 alive -> alive 0,1,2", None),
            ("0 alive -> alive 1,2,0", "9-replies"),
            ("1 pause; 0 alive -> alive 0,1,2", "10-completeness unless soon"),
            ("0 cut 1; +1; 0 alive -> alive 0,1,2", "10-completeness"),
            ("0 hold 1; +1; 1 alive -> alive 0,1,2", "10-completeness"),
            ("1 pause; 0 alive -> alive 0,2; +1; 0 alive -> alive 0,1,2", "10-completeness"),
            ("0 hold 1; 0 kill; +9; 0 release 1; 1 alive -> alive 0,1,2", "10-completeness unless soon"),
            ("0 pause; 1 kill; +9; 0 resume; 0 alive -> alive 0,1,2", "10-completeness unless soon"),
            ("2 kill; +2; 0 alive -> alive 0,2", "10-completeness"),
            ("+2; 0 alive -> alive 0,1", "11-accuracy unless soon"),
            ("+3; 0 alive -> alive 0,1", "11-accuracy"))

    def test_only_one_lapse_is_excused(self):
        flap = "0 alive -> alive 0,1,2; +9; 0 alive -> alive 0,1"
        slow = "1 pause; +0.8; 0 alive -> alive 0,1,2; 1 resume; +2"
        self.check(
            "",
            (flap + "; +2; 0 alive -> alive 0", "11-accuracy unless soon"),
            (flap + "; " + flap, "11-accuracy"),
            ("0 burst 50 60000 a; " + flap + "; " + flap, "11-accuracy unless soon"),
            (slow, "10-completeness unless soon"),
            (slow + "; " + slow, "10-completeness"))

    def test_a_second_slow_reply_is_a_violation(self):
        checker = ChatChecker()
        checker.check_delay(0, "get", 2)
        checker.now = 9
        checker.check_delay(0, "get", 1)
        self.assertRaises(Violation, checker.check_delay, 0, "get", 2)

    def test_a_log_passes_only_if_it_has_each_senders_texts_in_order(self):
        draw = random.Random(0)
        for _ in range(200):
            sent = [(draw.randrange(3), "t%d%s" % (at, draw.choice(["", ",", ",t0", "\tx"]))) for at in range(4)]
            log = draw.sample(sent + sent[:draw.randrange(2)], draw.choice([3, 4, 4]))
            is_right = sorted(log, key=lambda entry: entry[0]) == sorted(sent, key=lambda entry: entry[0])
            history = THREE + "".join("%d broadcast %s; " % entry for entry in sent)
            history += "0 get -> messages " + ",".join(text for _, text in log)
            self.assertEqual(verdict(history) is None, is_right, history)


class Scripts(unittest.TestCase):
    def test_the_assignment_states_their_limits(self):
        with open(os.path.join(ROOT, "lab", "assignments", "chat.md")) as source:
            assignment = source.read()
        self.assertIn("up to {:,} bytes".format(MOST_BYTES), assignment)
        self.assertIn("Up to %d broadcasts" % MOST_TEXTS, assignment)

    def test_they_keep_to_the_limits_of_the_assignment_and_the_handout(self):
        for faults, most_texts, most_bytes in ((FAULTS, MOST_TEXTS, MOST_BYTES), (["crash"], 10, 200)):
            for seed in range(10):
                checker = ChatChecker()
                for step in steps_of(seed, faults):
                    self.assertTrue(checker.take(step))
                    self.assertLessEqual(sum(sent.sender == step.server for sent in checker.under_way), most_texts)
                    if step.verb in SENDS:
                        self.assertLessEqual(len(texts_of(step)[-1].encode("utf-8")), most_bytes)

    def test_ten_seeds_have_each_fault_several_times(self):
        for first in (0, 503):
            scripts = [{step.verb for step in steps_of(seed)} for seed in range(first, first + 10)]
            self.assertEqual([kind for kind in FAULTS if sum(kind in verbs for verbs in scripts) < 2], [])
