"""Tests the verdicts on guarantees, their weights, and how they are reported."""
import csv
import io
import json
import os
import re
import unittest
import xml.etree.ElementTree as xml
from argparse import Namespace

from bench import Bench, ROOT

from chatroom_lab import checks, guarantees
import solutions
from chatroom_lab import weights
from chatroom_lab.checks import exercises
from chatroom_lab.checks.generators import generate
from chatroom_lab.guarantees import HELD, NOT_JUDGED, VIOLATED

PAXOS = b"""# check: paxos
0 start 2 10000
1 start 2 10001
0 msg 1 a
0 waitForAck 1
1 get chatLog

0 kill
1 kill
0 start 2 10000
1 start 2 10001
0 msg 2 b
0 waitForAck 2
0 get chatLog
"""


def run(name=None, line=None, **more):
    fields = dict(submission=Namespace(broken=None, unmarked=None), restored=False, unmarked=None, skipped=False,
                  faults=["violates %s: somehow" % name] if name else [], failed_start=False,
                  violation=None if line is None else Namespace(line=line))
    return Namespace(**dict(fields, **more))


def having(verdict, verdicts):
    return [name for name in verdicts if verdicts[name] == verdict]


class Verdicts(unittest.TestCase):
    def check(self, given, held, violated):
        verdicts = guarantees.Script("paxos", PAXOS).verdicts(given)
        self.assertEqual((having(HELD, verdicts), having(VIOLATED, verdicts)), (held.split(), violated.split()))

    def test_only_the_lines_before_a_violation_count(self):
        self.check(run("conformance", 3, failed_start=True), "builds", "starts")
        self.check(run("conformance", 5), "builds starts", "conformance without-faults")
        self.check(run("alike", 6), "builds starts", "without-faults alike")
        self.check(run("conformance", 10, failed_start=True), "builds starts without-faults", "conformance")
        self.check(run("durability", 14), "builds starts conformance without-faults progress", "durability")

    def test_a_run_that_says_little_earns_little(self):
        self.check(run(unmarked="not judged"), "builds", "")
        self.check(run(skipped=True), "builds", "")
        self.check(run("agreement"), "builds", "agreement")
        self.check(run(faults=["killed: too much memory"]), "builds", "conformance")

    def test_every_guarantee_of_an_assignment_is_listed(self):
        for lab in checks.LABS:
            with io.open(os.path.join(ROOT, "lab", "assignments", lab + ".md"), encoding="utf-8") as source:
                section = source.read().split("## Guarantees")[1].split("\n## ")[0]
            self.assertEqual(sorted(re.findall(r"(?m)^\| `(\S+)` \|", section)), sorted(exercises.names(lab)[4:]))

    def test_ten_seeds_test_every_guarantee(self):
        for lab in checks.LABS:
            untested = set(exercises.names(lab))
            for seed in range(10):
                script = guarantees.Script(lab, "\n".join(generate(lab, seed)).encode("ascii"))
                self.check_that_failing_earlier_never_earns_more(script)
                untested -= set(having(HELD, script.verdicts(run())))
                if not untested:
                    break
            self.assertEqual(untested, set(), lab)

    def check_that_failing_earlier_never_earns_more(self, script):
        name = exercises.names(script.lab)[-1]
        lines = list(range(1, len(script.events) + 1)) + [0]
        held = [set(having(HELD, script.verdicts(run(name, line)))) for line in lines]
        self.assertTrue(all(earlier <= later for earlier, later in zip(held, held[1:])))
        self.assertEqual((held[0], held[-1]), ({"builds"}, set(script.tested) - {name}))

    def test_an_invalid_line_ends_a_script(self):
        for lab in checks.LABS:
            for line in (b"0 start", b"crash x", b"0 msg", b"0 kill after", b"\xff", b"exit", b"7"):
                self.assertEqual(guarantees.Script(lab, line + b"\n" + PAXOS).tested, ["builds"], (lab, line))


class Weights(unittest.TestCase):
    NAMES = exercises.names("chat")

    def test_separators_and_comments(self):
        for line in ("3-fifo 1.5", "3-FIFO:\t1.5  # order", '"3-fifo","1.5",', "3-fifo;1.50", "3-fifo = 1.5"):
            self.assertEqual(weights.parse(["# chat", ",", line], self.NAMES), {"3-fifo": 1.5})

    def test_an_error_names_its_line(self):
        for line in ("fifo 1", "3-fifo", "3-fifo -1", "3-fifo 1,5", "3-fifo nan", "3-fifo 1 2", "starts 2"):
            with self.assertRaises(ValueError) as caught:
                weights.parse(["starts 1", line], self.NAMES)
            self.assertIn("line 2: %s: expected" % line, caught.exception.args[0])
        self.assertRaises(ValueError, weights.parse, ["starts 0"], self.NAMES)


class Reports(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("cases"))
        self.write("cases/one.input", "# check: commit\n0 start 1 17441\n-1 add a A\n0 get a\n")
        self.write("weights", "builds 0.1\nstarts 0.2\nconformance 2.7\n")
        self.write("list", "class/good\nclass/loud\nclass/broken\n")
        for name in ("good", "loud", "broken"):
            solutions.hand_in(self.path("class", name), "commit")
        self.change("class/loud/commit.py", "ack commit", "ack COMMIT")
        self.write("class/broken/build", "exit 1\n")
        self.weighted = "--weights=" + self.path("weights")

    def mark(self, *more):
        given = [self.path("cases"), "--submission", self.path("list"), "--marks", self.path("marks.csv")]
        return b"".join(self.run_tool("grading.py", given + list(more))[1:])

    def column(self, name, path="marks.csv"):
        with io.open(self.path(path), encoding="utf-8-sig") as source:
            return [row[name] for row in csv.DictReader(source)]

    def test_every_report_has_the_guarantees_and_saved_verdicts_can_be_weighted(self):
        said = self.mark(*["--report=" + self.path("report." + kind) for kind in ("csv", "json", "xml")])
        self.assertIn(b"\nstarts held (tested in 1 of 1 cases)\nconformance violated in one\n", re.sub(b" +", b" ", said))
        self.assertEqual(self.column("points"), ["1", "0", "0"])
        self.assertEqual(self.column("builds"), [HELD, HELD, VIOLATED])
        by_case, overall = [HELD, VIOLATED, NOT_JUDGED], [HELD, "violated in one", NOT_JUDGED]
        self.assertEqual(self.column("conformance"), overall)
        self.assertEqual(self.column("conformance", "report.csv"), by_case)
        with open(self.path("report.json")) as source:
            self.assertEqual([row["guarantees"]["conformance"] for row in json.load(source)], by_case)
        found = xml.parse(self.path("report.xml")).findall(".//property[@name='guarantee.conformance']")
        self.assertEqual([each.get("value") for each in found], overall)

        self.assertIn(b"2 of 3 runs are done", self.mark("--resume", self.weighted))
        self.assertEqual((self.column("points"), self.column("of")), (["3", "0.3", "0"], ["3"] * 3))

        for name in ("test_output/good/one.result", "test_output/loud/one.result"):
            with open(self.path(name)) as source:
                released = {key: values[:5] for key, values in json.load(source).items()}
            self.write(name, json.dumps(released))
        self.assertIn(b"2 of 3 runs are done", self.mark("--resume"))
        self.assertEqual(self.column("conformance"), overall)
        self.assertIn(b"1 of 3 runs are done", self.mark("--resume", self.weighted))
        self.assertEqual(self.column("points"), ["3", "0.3", "0"])

    def test_weights_that_cannot_be_judged_are_refused(self):
        self.write("weights", b"st\xc3\xa4rts 1\n")
        self.assertIn(b"line 1: st\xc3\xa4rts 1: expected one of builds, starts", self.mark(self.weighted))
        self.write("weights", "durability 1\n")
        self.assertIn(b"no script tests durability", self.mark(self.weighted))
        self.assertIn(b"cannot be combined", self.mark(self.weighted, "--fail-fast"))
        self.write("cases/written.input", "0 start 1 17441\n")
        self.assertIn(b"written is a written case", self.mark(self.weighted))
