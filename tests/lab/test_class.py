"""Tests what a teacher needs for a class: generated scripts, saved marks, limits, and cases side by side."""
import csv
import io
import os
import signal
import subprocess
import sys
import unittest

from bench import Bench, LAB

import solutions
from test_submissions import needs_sandbox

STUDENT = 'exec "%s" student.py plain "$@"' % sys.executable
QUICK = ["--connect-after", "0.05"]


@needs_sandbox
class Class(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("cases"))
        self.case("one", "0 start 1 10000\n0 alive\n", "alive 0\n")

    def case(self, name, script, output):
        self.write("cases/%s.input" % name, script)
        self.write("cases/%s.output" % name, output)

    def hand_in(self, name, commands=STUDENT):
        if not os.path.isdir(self.path("class", name)):
            os.makedirs(self.path("class", name))
        with open(os.path.join(LAB, "student.py")) as source:
            self.write("class/%s/student.py" % name, source.read())
        self.write("class/%s/process" % name, "#!/bin/sh\n%s\n" % commands, 0o755)
        return ["--submission", self.path("class", name)]

    def grade(self, arguments):
        status, out, err = self.run_tool("grading.py", [self.path("cases")] + QUICK + arguments)
        return status, out + err

    def generate(self, *lines):
        """Makes every seed give this script."""
        self.change("lab/generated.py", "generate(options.lab, seed, vote, faults)", repr(("# check: chat",) + lines))

    def marks(self):
        with io.open(self.path("marks.csv"), encoding="utf-8-sig") as source:
            return [row["points"] for row in csv.DictReader(source)]

    def interrupt(self, given, marks):
        """Interrupts the grader after the first submission, when it must have written these marks."""
        grader = subprocess.Popen([sys.executable, self.path("grading.py"), self.path("cases")] + QUICK + given,
                                  stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=self.environment())
        self.assertIn(b"one correct\n", iter(grader.stdout.readline, b""))
        self.assertEqual(self.marks(), marks)
        grader.send_signal(signal.SIGINT)
        self.assertIn(b"add --resume", grader.communicate()[1])

    def test_a_late_submission_that_renames_the_others_repeats_none_of_their_runs(self):
        early = self.hand_in("early/ann") + self.hand_in("early/bob")
        self.grade(early)
        status, said = self.grade(early + self.hand_in("late/eve") + ["--resume"])
        self.assertEqual(status, 0, said)
        self.assertIn(b"2 of 3 runs are done already", said)
        self.assertFalse(os.path.exists(self.path("test_output", "ann")))

    def test_an_interrupted_run_keeps_its_marks_and_goes_on(self):
        given = self.hand_in("ann") + self.hand_in("bob", "sleep 100") + ["--marks", self.path("marks.csv")]
        self.interrupt(given, ["1", ""])
        self.assertFalse(os.path.exists(self.path("test_output", "bob", "one.result")))
        self.hand_in("bob")
        self.assertIn(b"1 of 2 runs are done already", self.grade(given + ["--resume"])[1])
        self.assertEqual(self.marks(), ["1", "1"])

    def test_a_late_submission_blanks_no_mark_behind_it(self):
        ann, bob, cem = self.hand_in("ann"), self.hand_in("bob", "sleep 100"), self.hand_in("cem")
        self.grade(ann + cem)
        self.interrupt(ann + bob + cem + ["--resume", "--marks", self.path("marks.csv")], ["1", "", "1"])

    def test_a_full_disk_ends_the_run(self):
        os.makedirs(self.path("test_output", "ann"))
        os.symlink("/dev/full", self.path("test_output", "ann", "one.result"))
        self.case("two", "", "")
        status, said = self.grade(self.hand_in("ann") + ["--jobs", "1"])
        self.assertEqual((status, b"one.result" in said, b"Traceback" in said), (1, True, False), said)

    def test_no_submission_shares_a_folder_with_the_scripts(self):
        given = self.hand_in("generated", "exit 1")
        self.run_tool("grading.py", ["--lab=chat", "--seeds=1"] + given)
        self.assertEqual(os.listdir(self.path("test_output", "generated")), ["chat"])

    def test_a_server_that_never_stops_talking_times_out(self):
        self.case("one", "0 start 1 10000\n0 vote NO\n0 get a\n", "A\n")
        given = self.hand_in("ann")
        self.change("class/ann/student.py", '    unsent = ""\n    for', '    while 1: master.sendall(b"ack x\\n" * 9999)\n    for')
        self.assertIn(b"one wrong", self.grade(given + ["--time", "4"])[1])

    def test_a_verdict_is_kept_only_while_nothing_changes(self):
        given = self.hand_in("ann") + ["--resume"]
        for change, done in ((lambda: None, 0), (lambda: None, 1), (lambda: self.hand_in("ann", STUDENT + " "), 0),
                             (lambda: given.append("--strict"), 0),
                             (lambda: self.write("test_output/ann/one.result", "{"), 0),
                             (lambda: self.write("cases/one.output", "alive 1\n"), 0), (lambda: None, 1)):
            change()
            status, said = self.grade(given)
            self.assertIn(b"%d of 1 runs are done" % done, said)
        self.assertEqual(status, 1)
        self.assertIn(b"+alive 0", said)

    def test_a_failed_start_is_told_once(self):
        self.case("two", "1 start 2 10001\n0 start 2 10000\n" + "0 alive\n" * 5, "alive 0,1\n" * 5)
        for failing in ("true", "[ $1 = 0 ]"):
            status, said = self.grade(self.hand_in("ann", "%s && echo no settings && exit 1\n%s" % (failing, STUDENT)))
            self.assertEqual((status, said.count(b"no settings"), said.count(b"not running")), (1, 1, 0), said)
            self.assertIn(b"a server did not start, as in one", said)

    def test_limits_grow_with_the_grid(self):
        self.case("one", "".join("%d start 9 1000%d\n" % (i, i) for i in range(9)) + "sleep 500\n0 alive\n", "alive 0\n")
        given = self.hand_in("ann", "for i in $(seq 60); do sleep 100 & done\n" + STUDENT)
        self.assertEqual(self.grade(given)[0], 0)
        self.assertEqual(self.grade(given + ["--processes", "100"])[0], 1)

    def test_a_broadcast_has_a_second_however_short_the_sleep(self):
        self.hand_in("ann")
        log = self.master(b"0 start 1 10000\n0 broadcast a\nsleep 1\n0 alive\n",
                          ["debug", "--servers", self.path("class", "ann")] + QUICK)[2]
        times = dict((line[12:], float(line[1:10])) for line in log.splitlines() if line.startswith(b"["))
        self.assertGreater(times[b"0 alive"] - times[b"0 broadcast a"], 0.99)

    def test_a_case_beyond_the_handout_costs_no_point(self):
        self.case("ours", "0 start 1 10000\n0 alive\n", "alive 7\n")
        self.write("cases/beyond-handout", "ours only we say so\n")
        given = self.hand_in("ann")
        for more, row in (([], b"1/1  1 of 1"), (["--case", "ours"], b"0/1  0 of 0"), (["--all-cases"], b"1 of 2")):
            self.assertIn(row, self.grade(given + more)[1])

    def test_a_checked_script_is_judged_by_its_replies_alone(self):
        given = self.hand_in("ann")
        self.write("class/ann/stopall", "#!/no/such/shell\n", 0o755)
        for step, said in (("0 get chatLog", b'violates validity: server 0 has "a"'), ("0 msg 7 a", b"one correct"),
                           ("1 crash", b"one not run: one.input: Invalid command: 1 crash line 3: the checker can't")):
            self.write("cases/one.input", "# check: paxos\n0 start 1 10000\n%s\n" % step)
            self.assertIn(said, self.grade(given)[1])

    @unittest.skipIf(sys.version_info[0] == 2, "each solution needs Python 3")
    def test_a_generated_script_fails_shrinks_and_replays(self):
        self.change("lab/generated.py", "FOR_SHORTER = 15", "FOR_SHORTER = 0")
        self.change("lab/generated.py", "WIDTH = 20", "WIDTH = 2")
        self.generate("0 start 2 10000", "1 start 2 10001", *["sleep 1"] * 20 + ["0 broadcast two words", "1 get"])
        servers = solutions.hand_in(self.path("ann"), "chat", "first_word_only")
        status, out, _ = self.run_tool("grading.py", ["--lab=chat", "--seeds=4..5", "--submission", servers] + QUICK)
        self.assertEqual(status, 1)
        self.assertIn(b"seed-4 wrong\n    violates 1-no-creation", out)
        with open(self.path("test_output", "ann", "seed-4.input"), "rb") as source:
            script = source.read()
        self.assertLessEqual(len(script.splitlines()), 15)
        status, _, err = self.master(script, ["--servers", servers, "--cuts"] + QUICK, CHATROOM_HOST="127.0.0.1")
        self.assertEqual(status, 1)
        self.assertIn(b"line %d violates 1-no-creation" % len(script.splitlines()), err)

    def test_an_interrupt_while_shrinking_keeps_the_mark_and_claims_no_minimum(self):
        self.change("lab/generated.py", "        folder = temp", "        stopping.wait()\n        folder = temp")
        self.generate("0 start 1 10000", "0 broadcast a", "0 get")
        ann = self.hand_in("ann", 'exec "%s" student.py plain "$1" 1 "$3"' % sys.executable)
        given = ["--lab=chat", "--seeds=1"] + ann + QUICK
        grader = subprocess.Popen([sys.executable, self.path("grading.py")] + given,
                                  stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=self.environment())
        self.assertTrue(any(b"shrinking" in line for line in iter(grader.stderr.readline, b"")))
        grader.send_signal(signal.SIGINT)
        grader.communicate()
        _, out, _ = self.run_tool("grading.py", given + ["--resume"])
        self.assertIn(b"seed-0 wrong", out)
        self.assertIn(b"shrinking was interrupted", out)

    def failing_seed(self):
        """Returns the options for one generated script, which fails in its last line."""
        self.generate("0 start 1 10000", "0 alive", "0 alive", "0 broadcast a", "0 get")
        ann = self.hand_in("ann", 'exec "%s" student.py plain "$1" 1 "$3"' % sys.executable)
        return ["--lab=chat", "--seeds=1"] + ann + QUICK

    def test_shrinking_ends_at_its_time_limit_although_no_trial_does(self):
        self.change("lab/generated.py", "for _ in range(ATTEMPTS):", "self.over.wait()\n        for _ in ():")
        status, out, _ = self.run_tool("grading.py", self.failing_seed() + ["--shrink-time=0.2"])
        self.assertEqual(status, 1)
        self.assertIn(b"stopped early, after 0.2 s (--shrink-time); the shortest failing script so far has", out)
        self.assertIn(b"replay: ", out)

    def test_resuming_repeats_a_run_only_to_shrink_it(self):
        given = self.failing_seed() + ["--resume", "--shrink-time=0.01"]
        for more, done in ((["--no-shrink"], 0), ([], 0), ([], 1), (["--no-shrink"], 1),
                           (["--no-shrink", "--case=seed-0"], 1), (["--shrink-time=9"], 1)):
            _, out, err = self.run_tool("grading.py", given + more)
            self.assertIn(b"%d of 1 runs are done already" % done, err, more)
            self.assertIn(b"seed-0 wrong", out)
        written = self.hand_in("ann") + ["--resume"]
        self.grade(written + ["--no-shrink"])
        self.assertIn(b"1 of 1 runs are done already", self.grade(written)[1])

    def test_wrong_options_for_seeds(self):
        for given, said in (("--seeds 3", b"needs --lab"), ("--seeds 3 --lab ovid", b"needs --lab"),
                            ("--shrink-time 0", b"'0': expected a number of seconds"),
                            ("--seeds 5..5 --lab chat", b"'5..5': expected"), ("x --seeds 1 --lab chat", b"no folder")):
            status, _, err = self.run_tool("grading.py", given.split())
            self.assertEqual(status, 2)
            self.assertIn(said, err)
