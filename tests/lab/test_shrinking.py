"""Tests the shrinker without servers, on the scripts that an earlier release has saved."""
import glob
import os
import random
import shutil
import tempfile
import threading
import unittest
from argparse import Namespace

from bench import LAB, ROOT

from chatroom_lab.checks.model import Step
from chatroom_lab.checks.shrink import CHECKERS, SHORT, Shrinker
from chatroom_lab.generated import Search


def saved(*pattern):
    """Returns the lab and the steps of each script."""
    found = []
    for path in sorted(glob.glob(os.path.join(*pattern))):
        with open(path) as source:
            lines = source.read().splitlines()
        found.append((lines[0].split()[-1], [line for line in lines if not line.startswith("#")]))
    assert found, pattern
    return found


def sample(name):
    return saved(LAB, "saved", "b91f4b6", name + ".input")[0]


def refused(lab, lines):
    checker = CHECKERS[lab]()
    return [line for line in lines if not checker.take(Step(line))]


class SavedScripts(unittest.TestCase):
    def test_the_checkers_accept_them(self):
        for lab, lines in saved(LAB, "saved/*/*.input") + saved(ROOT, "tests/released/*/lab-script/*.input"):
            self.assertEqual(refused(lab, lines), [], lines)


class Shrinking(unittest.TestCase):
    def shrunk(self, script, fails):
        """Keeps 20 candidates running, of which the shortest ends first. `fails` gets a candidate's verbs."""
        shrinker = Shrinker(*script)
        while True:
            while len(shrinker.running) < 20 and shrinker.propose():
                pass
            if not shrinker.running:
                return shrinker.lines(shrinker.best())
            candidate = min(shrinker.running, key=len)
            lines = shrinker.lines(candidate)
            self.assertEqual(refused(shrinker.lab, lines), [])
            shrinker.note(candidate, len(lines) if fails([Step(line).verb for line in lines]) else 0)

    def test_only_the_cause_and_what_it_needs_are_left(self):
        lines = self.shrunk(sample("chat-6"), lambda verbs: "heal" in verbs)
        self.assertEqual([Step(line).verb for line in lines if "start" not in line], ["cut", "heal", "get"])

    def test_the_rule_for_voting_stays(self):
        lines = self.shrunk(sample("commit-2"), lambda verbs: True)
        self.assertEqual([Step(line).verb for line in lines if "start" not in line], ["vote", "get"])

    def test_a_script_that_fails_only_once_is_no_counterexample(self):
        luck = [True]
        lines = self.shrunk(sample("chat-6"), lambda verbs: "heal" in verbs or luck and luck.pop())
        self.assertEqual((luck, len([line for line in lines if "heal" in line])), ([], 1))

    def test_a_race_shrinks_too(self):
        for seed in range(3):
            coin = random.Random(seed)
            lines = self.shrunk(sample("paxos-0"), lambda verbs: "cut" in verbs and coin.random() < 0.6)
            self.assertLessEqual(len(lines), SHORT)

    def test_a_search_that_is_out_of_time_gives_the_shortest_failure_so_far(self):
        shrinker = Shrinker(*sample("chat-6"))
        shorter = shrinker.propose()
        shrinker.note(shorter, len(shorter))
        shrinker.failures[shrinker.whole] += 1      # the longer script is the better confirmed one
        case = Namespace(kept=tempfile.mkdtemp(), options=Namespace(shrink_time=0.01))
        self.addCleanup(shutil.rmtree, case.kept)
        search = Search(case, shrinker, None, None)
        endless = threading.Thread(target=search.over.wait)
        endless.start()
        search.running[endless] = None
        search.start_trials = lambda _: None
        self.assertEqual((search.run(threading.Event()), search.is_out_of_time), (shorter, True))

    def test_a_strike_follows_its_replica(self):
        lines = ["addReplica 1", "addReplica 2", "addReplica 3", "0 kill", "2 hold 1 after 2", "1 kill after 1"]
        self.assertEqual(Shrinker("chain", lines).lines(frozenset(range(1, 6))),
                         ["addReplica 2", "addReplica 3", "1 hold 0 after 2", "0 kill after 1"])
