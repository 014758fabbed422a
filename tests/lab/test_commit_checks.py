"""Tests the checker, the master and the generator of the commit lab."""
import collections
import itertools
import unittest

from bench import Bench
from test_checks import REFUSED, THREE
from test_submissions import needs_sandbox

import solutions
from chatroom_lab.checks.commit import COORDINATOR_POINTS, PARTICIPANT_POINTS, CommitChecker
from chatroom_lab.checks.generators import generate
from chatroom_lab.checks.generators.commit import CommitScript, Walk
from chatroom_lab.checks.generators.commit_coverage import SHARES
from chatroom_lab.checks.model import Step, Violation

ONE_SONG = THREE + "-1 add s a; 0 ack commit; "
SILENT = "silent"


def verdict(history):
    """Judges events between semicolons: steps, with `-> URL` after a read, servers' lines, and `rest`."""
    checker = CommitChecker()
    try:
        for event in history.split("; "):
            line, _, url = event.partition(" -> ")
            step = Step(line)
            if step.verb == "ack":
                checker.acknowledge(step.server, step.text)
            elif step.verb == "coordinator":
                checker.announce(step.server, int(step.text))
            elif step.verb == "rest":
                return SILENT if checker.missing_reply() else None
            elif not checker.take(step):
                return REFUSED
            if step.is_read:
                checker.observe(step, [url])
    except Violation as violation:
        return violation.name + (" unless soon" if violation.grace else "")
    return None


def outcome_by_the_book(point, told, points):
    """Runs the assignment's algorithm. Server 0 crashes at `point`, and the others at `points`, if they have one."""
    states = dict.fromkeys(points, "not voted")
    phases = (("crashVoteREQ", "uncertain", ("crashBeforeVote", "crashAfterVote")),
              ("crashPartialPreCommit", "committable", ("crashAfterAck",)), ("crashPartialCommit", "committed", ()))
    for phase, state, deadly in phases:
        for server in [server for server in states if phase != point or server in told]:
            states[server] = state
            if points[server] in deadly:
                del states[server]
        if phase == point or "crashBeforeVote" in points.values():
            break
    return "commit" if {"committable", "committed"} & set(states.values()) else "abort"


class Checker(unittest.TestCase):
    def check(self, beginning, *rows):
        for history, expected in rows:
            self.assertEqual((history, verdict(beginning + history)), (history, expected))

    def test_votes(self):
        self.check(
            ONE_SONG,
            ("1 vote NO; -1 delete s; 0 ack commit", "ac3-validity"),
            ("0 vote NO; 1 vote NO; -1 add s b; -1 add s c; 0 ack abort", "ac4-non-triviality"),
            ("-1 delete t; 0 ack abort", "ac4-non-triviality"),
            ("1 crashBeforeVote; -1 add s b; 0 ack commit", "ac3-validity"),
            ("1 crashAfterVote; -1 add s b; 0 ack abort", "ac5-termination"),
            ("1 vote NO; 0 crashVoteREQ", REFUSED))
        self.check(
            "vote length; " + THREE,
            ("0 crash; 1 coordinator 1; -1 add s sixsix; 1 ack commit", None),
            ("-1 add s sixsix; 0 ack commit", "ac3-validity"))

    def test_any_crash_points_end_as_the_assignment_says(self):
        fates = (None,) + PARTICIPANT_POINTS
        subsets = [told for size in range(4) for told in itertools.combinations((1, 2, 3), size)]
        for point, told, first, second in itertools.product(COORDINATOR_POINTS, subsets, fates, fates):
            points = {1: first, 2: second, 3: None}
            lines = ["%d start 4 %d" % (server, server) for server in range(4)]
            lines += ["%d %s" % pair for pair in points.items() if pair[1]]
            lines += ["0 %s %s" % (point, " ".join(map(str, told))), "-1 add s b", "3 get s -> "]
            commits = outcome_by_the_book(point, told, points) == "commit"
            self.check("; ".join(lines), ("b" if commits else "NONE", None))
            if "crashAfterAck" not in points.values():      # such a server may be asked for its state before it ends
                self.assertTrue(verdict("; ".join(lines) + ("NONE" if commits else "b")), lines)

    def test_only_a_reply_that_is_behind_gets_grace(self):
        self.check(
            ONE_SONG,
            ("2 get s -> NONE", "acknowledged unless soon"),
            ("2 get s -> a; 2 get s -> NONE", "acknowledged"),
            ("2 get s -> a; 2 crash; 2 start 3 4; 2 get s -> NONE", "durability unless soon"),
            ("1 vote NO; -1 add s b; 2 get s -> b", "ac3-validity"),
            ("2 get t -> a", "ac3-validity"))

    def test_kills(self):
        self.check(
            ONE_SONG + "0 kill after 3; ",
            ("-1 add s b; 1 get s -> a; 0 kill; 0 start 3 4; 0 get s -> a", None),
            ("-1 add s b; 1 get s -> a; 0 start 3 4; 0 get s -> b", "ac1-agreement"),
            ("-1 add s b; 1 get s -> b; 2 get s -> a", "ac1-agreement unless soon"),
            ("-1 add s b; 0 ack commit; 1 get s -> a", "acknowledged unless soon"),
            ("1 vote NO", REFUSED))
        self.check(ONE_SONG, ("0 cut 1", REFUSED), ("0 hold 1", REFUSED), ("0 pause", REFUSED))

    def test_announcements_and_acks(self):
        self.check(
            ONE_SONG,
            ("-1 crashPretialCommit; -1 add s b; 1 coordinator 1; -1 get s -> b; rest", None),
            ("1 crashAfterAck; 0 crashVoteREQ; -1 add s b; 2 coordinator 2; 1 coordinator 1; rest", None),
            ("0 crash; 0 start 3 4; 0 ack commit", None),
            ("0 crash; rest", SILENT),
            ("-1 add s b; 0 coordinator 0; rest", SILENT),
            ("0 crash; 0 start 3 4; 1 crash; 0 coordinator 0", "conformance"),
            ("0 crash; 1 coordinator 0", "conformance"),
            ("0 ack commit", "conformance"),
            ("0 crashPartialCommit; -1 add s b; 1 ack commit", "conformance"))

    def test_total_failure(self):
        held = "1 start 3 4; 1 coordinator 1; -1 add s c; "
        self.check(
            ONE_SONG + "1 kill; -1 add s b; 0 ack commit; 2 kill; 0 kill; ",
            ("1 start 3 4; 1 get s -> a", None),
            ("1 start 3 4; 1 get s -> NONE", "durability unless soon"),
            ("0 start 3 4; rest", SILENT),
            ("0 start 3 4; 0 coordinator 0; -1 add s c; rest", SILENT),
            (held + "2 start 3 5; rest", None),
            (held + "1 ack abort", "last-to-fail"),
            (held + "2 start 3 5; 1 ack commit", "last-to-fail"),
            ("1 start 3 4; 1 kill; " + held + "1 ack commit", "last-to-fail"),
            (held + "0 start 3 5; rest", SILENT),
            (held + "0 start 3 5; 0 coordinator 0; 1 ack commit; 0 get s -> c; rest", None),
            (held + "0 start 3 5; 0 crashAfterAck", REFUSED),
            (held + "1 get s", REFUSED))

    def test_total_failure_in_a_transaction(self):
        self.check(
            "0 start 2 1; 1 start 2 2; ",
            ("1 crashAfterAck; 0 crashPartialPreCommit 1; -1 add s b; 1 start 2 3; 0 start 2 4; 0 get s -> NONE",
             "durability unless soon"))
        self.check(
            "0 start 2 1; 1 start 2 2; 0 kill after 3; 1 kill after 2; -1 add s b; 0 start 2 3; ",
            ("0 get s -> NONE; 1 start 2 4; 0 get s -> b", None),
            ("0 get s -> b; 1 start 2 4; 1 get s -> NONE", "durability unless soon"),
            ("0 coordinator 0; -1 add t c; 0 ack commit", None))


@needs_sandbox
class Master(Bench):
    def setUp(self):
        Bench.setUp(self)
        self.change("lab/labs.py", "SETTLE = 2.", "SETTLE = 0.")
        solutions.hand_in(self.path("ann"), "commit")

    def passes(self, script):
        self.write("one.input", "# check: commit\n" + script.replace("; ", "\n") + "\n")
        status, out, err = self.run_tool("grading.py", [self.path("one.input"), "--submission", self.path("ann"),
                                                        "--connect-after=0.05", "--time=30"])
        self.assertEqual(status, 0, out + err)

    def test_a_coordinator_is_killed_by_its_role_right_after_its_election(self):
        self.passes("0 start 2 10000; 1 start 2 10001; 0 crash; -1 kill")

    def test_a_slow_transaction_is_awaited(self):
        self.change("ann/commit.py", "own_vote = ", "import time; time.sleep(2.3); own_vote = ")
        self.passes("0 start 1 10000; -1 add s a; 0 get s")


class Generator(unittest.TestCase):
    def test_ten_seeds_in_a_row_cover_the_assignment_in_time(self):
        for first, vote, excluded in ((0, None, "longest URL"), (503, "length", "delete is vetoed")):
            covered = collections.Counter()
            for seed in range(first, first + 10):
                walk = Walk(CommitScript(seed), generate("commit", seed, vote)[1:])
                covered.update(walk.coverage.points)
                self.assertLess(walk.seconds, 75)
            self.assertEqual({point for _, share in SHARES for point in share}.difference(covered, [excluded]), set())
            self.assertGreater(covered["last to fail was killed"] + covered["first back was killed"], 2)

    def test_logs_that_meet_count_only_if_a_reply_can_tell_them_apart(self):
        for missed, held, counts in (("-1 add s b", "t", True), ("-1 add s b", "s", False), ("sleep 1", "t", False)):
            lines = "0 start 2 1; 1 start 2 2; 1 kill; %s; 0 kill; 1 start 2 3; -1 add %s c; 0 start 2 4"
            walk = Walk(CommitScript(0), (lines % (missed, held)).split("; "))
            self.assertEqual("news comes last" in walk.coverage.points, counts)

    def test_crashes_alone_keep_to_the_handout(self):
        for seed in (3, 4):
            walk = Walk(CommitScript(seed), generate("commit", seed, None, ["crash"])[1:])
            self.assertFalse({"kill", "crashBeforeVote"} & {Step(line).verb for line in walk.lines})
            self.assertFalse({"unknown song is deleted", "late start"} & walk.coverage.points)


if __name__ == "__main__":
    unittest.main()
