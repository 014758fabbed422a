"""Tests the checker and the generator of the chain lab, without servers."""
import re
import unittest

from test_assignments import assignment

from chatroom_lab.checks.chain import RECEIVING, SENDING, UPDATES, ChainChecker, urls
from chatroom_lab.checks.generators import generate
from chatroom_lab.checks.generators.chain import ChainScript
from chatroom_lab.checks.model import Step, Violation

REFUSED = "refused"
THREE = "addReplica 1; addReplica 2; addReplica 3; add s a; 2 ack commit; "


def snapshot(short):
    """Expands `ab/a`, the URLs of the song `s` in the speculative and the stable history."""
    return "".join("<%s>" % "".join("<add:s:%s>" % url for url in urls) for urls in short.split("/"))


def verdict(history):
    """Judges steps between semicolons. `-> A B` gives the replies to a read; `ID ack` and `ID shows` are a server's."""
    checker = ChainChecker()
    try:
        for event in history.split("; "):
            line, _, replies = event.partition(" -> ")
            step = Step(line)
            if step.verb == "ack":
                checker.acknowledge(step.server, step.text)
            elif step.verb == "shows":
                checker.check_snapshot(step.server, snapshot(step.text))
            elif not checker.take(step):
                return REFUSED
            elif replies:
                checker.observe(step, [replies] if step.verb == "get" else list(map(snapshot, replies.split())))
    except Violation as violation:
        return violation.name + (" unless soon" if violation.grace else "")
    return None


class Checker(unittest.TestCase):
    def check(self, *rows):
        for history, expected in rows:
            self.assertEqual((history, verdict(THREE + history)), (history, expected))

    def test_acknowledgements(self):
        self.check(
            ("crashAfterSending 0; add s b; 1 ack commit", None),
            ("2 kill after 1; add s b; 2 ack commit; 1 ack commit", None),
            ("1 hold 0; add s b; 0 kill; 2 ack commit", None),
            ("2 ack commit", "conformance"),
            ("addReplica 4; 3 ack commit", "conformance"),
            ("add s b; 2 ack abort", "conformance"),
            ("add s b; 0 ack commit", "conformance"),
            ("crashAfterReceiving 0; add s b; 2 ack commit", "linearizable"),
            ("1 hold 0; add s b; 2 ack commit", "linearizable"))

    def test_get_has_grace_only_until_an_update_was_seen(self):
        self.check(
            ("delete t; get t -> NONE; get s -> a", None),
            ("crashAfterReceiving 0; delete s; get s -> a", None),
            ("crashAfterSending 0; delete s; get s -> a", "linearizable unless soon"),
            ("crashAfterSending 0; delete s; get s -> z", "linearizable"),
            ("crashAfterSending 0; delete s; get s -> NONE; get s -> a", "linearizable"),
            ("get s -> NONE", "linearizable"))

    def test_snapshots(self):
        self.check(
            ("1 hold 0; add s b; snapshot; 2 shows ab/a; 1 release 0; 0 shows ab/ab", None),
            ("1 hold 0; add s b; snapshot; 2 shows ab/ab", "update-propagation"),
            ("addReplica 4; snapshot -> / a/a a/a a/a", "update-propagation unless soon"),
            ("addReplica 4; snapshot -> / a/a aa/a a/a", "update-propagation"),
            ("snapshot -> a/a / a/a", "update-propagation"),
            ("1 shows a/a; 1 shows a/", "update-propagation"),
            ("snapshot -> a/a a/ a/a", "progress unless soon"),
            ("snapshot -> a/ a/a a/a", "progress"),
            ("snapshot -> a/a a/aa a/a", "progress"))

    def test_an_update_in_doubt_is_kept_by_all_or_none(self):
        for doubt in ("2 kill after 1; add s b; 2 kill; ", "2 hold 1; add s b; 2 kill; 2 release 1; "):
            self.check(
                (doubt + "get s -> a; snapshot -> a/a a/a; add s c; snapshot -> ac/ac ac/ac", None),
                (doubt + "snapshot -> ab/ab ab/ab; add s c; snapshot -> abc/abc abc/abc", None),
                (doubt + "snapshot -> a/a a/a; add s c; 1 shows abc/a", "update-propagation"),
                (doubt + "snapshot -> ab/a a/a", "update-propagation unless soon"),
                (doubt + "get s -> b; snapshot -> a/a a/a", "update-propagation"),
                (doubt + "2 ack commit; get s -> a", "linearizable"))

    def test_what_the_assignment_leaves_open_is_refused(self):
        self.check(*[(history, REFUSED) for history in (
            "crash 0; crash 0; crash 0", "0 kill; 1 kill; 2 kill after 1", "0 pause", "0 cut 1", "2 hold 0",
            "2 hold 1; sleep 1", "2 hold 1; add s b; add s c", "2 hold 1; add s b; snapshot; 1 kill",
            "1 kill after 1; addReplica 4", "1 kill after 1; add s b; get s", "crashAfterSending 2",
            "crashAfterSending 1; 0 kill after 1", "crashAfterReceiving 1; 2 kill after 1",
            "crashAfterReceiving 1; crashAfterReceiving 0")])


class Generator(unittest.TestCase):
    def test_any_ten_seeds_have_every_fault_and_take_about_a_minute_each(self):
        for first in (0, 17, 504):
            verbs = set()
            for seed in range(first, first + 10):
                script = ChainScript(seed)
                verbs.update(Step(line).verb for line in script.write())
                self.assertLess(script.seconds, 72)
            self.assertLessEqual({RECEIVING, SENDING, "crash", "kill", "hold"}.union(UPDATES), verbs)

    def test_songs_and_urls_are_those_of_the_assignment(self):
        longest = re.search(r"up to (\d+) letters and digits", assignment("chain")).group(1)
        steps = [Step(line) for seed in range(6) for line in ChainScript(seed).write()]
        words = [word for step in steps if step.verb in UPDATES for word in step.words]
        self.assertTrue(all(word.isalnum() for word in words))
        self.assertEqual(max(map(len, words)), int(longest))

    def test_crashes_alone_ask_nothing_that_the_handout_leaves_open(self):
        for seed in range(10):
            checker = ChainChecker()
            for step in map(Step, generate("chain", seed, faults=["crash"])[1:]):
                if step.verb == "delete":
                    self.assertNotEqual(urls(checker.history, step.text)[-1], "NONE")
                elif step.is_read:
                    self.assertTrue(checker.history and not checker.armed)
                self.assertTrue(checker.take(step))

    def test_only_the_chosen_fault_is_made(self):
        for fault in ("crash", "kill", "hold"):
            for seed in range(7, 10):
                script = ChainScript(seed)
                script.faults = frozenset([fault])
                self.assertLessEqual({Step(line).fault for line in script.write()}, {None, fault})
