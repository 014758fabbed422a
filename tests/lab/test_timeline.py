"""Tests the timeline of a run, and its excerpt in a failure report."""
import json
import os
import random
import shutil
import sys
import unittest

from bench import LAB, Bench
from test_submissions import needs_sandbox

from chatroom_lab import server_output, timeline, timeline_excerpt

SERVER = 'exec "%s" student.py plain "$@"\n' % sys.executable


class Capture(unittest.TestCase):
    def test_lines_do_not_depend_on_how_they_are_written(self):
        for seed in range(50):
            chance = random.Random(seed)
            pieces = [chance.choice([b"a", b"\n", b"\xff\0", b"b\nc"]) for _ in range(60)] + [b"unfinished"]
            lines, copy = [], []
            output = server_output.ServerOutput(lines.extend, copy.append)
            for piece in pieces:
                os.write(output.inlet, piece)
                if chance.random() < 0.5:
                    output.drain()
            os.close(output.inlet)
            output.close()
            self.assertEqual(b"".join(copy), b"".join(pieces))
            self.assertEqual(lines, b"".join(pieces).split(b"\n"))

    def test_an_endless_line_in_a_pipe_that_stays_open(self):
        lines = []
        output = server_output.ServerOutput(lines.extend)
        self.addCleanup(os.close, output.inlet)
        written = os.write(output.inlet, b"x" * 1000001)
        output.close()
        self.assertEqual(sum(map(len, lines)), written)
        self.assertLess(max(map(len, lines)), 2 * server_output.READ_BYTES)


class Excerpts(unittest.TestCase):
    def test_noise_hides_nothing_and_every_gap_is_counted(self):
        entry = timeline.Timeline().entry
        for seed in range(30):
            chance = random.Random(seed)
            lines = [entry(0, chance.choice([timeline.PRINTED, timeline.RECEIVED]), b"noise")
                     for _ in range(chance.randrange(1000))]
            rare = [entry(1, timeline.PRINTED, b"why"), entry(None, timeline.ERROR, b"Timeout!"),
                    entry(10000, timeline.STEP, b"1 kill")]
            for line in rare:
                lines.insert(chance.randint(0, len(lines)), line)
            shown = timeline_excerpt.excerpt(lines)
            self.assertLessEqual(set(rare), set(shown))
            self.assertLess(len(shown), 90)
            self.assertEqual(sum(int(line.split()[1]) if line.startswith(b"...") else 1 for line in shown), len(lines))


@needs_sandbox
class Runs(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("cases"))
        os.mkdir(self.path("ann"))
        shutil.copy(os.path.join(LAB, "student.py"), self.path("ann"))
        self.write("cases/one.output", "something else\n")

    def grade(self, *options):
        return self.run_tool("grading.py", [self.path("cases"), "--submission", self.path("ann"),
                                            "--connect-after", "0.01"] + list(options))[1]

    def play(self, process, script):
        self.write("ann/process", "#!/bin/sh\n" + process)
        self.write("cases/one.input", script)
        return self.grade()

    def kept(self, ending):
        with open(self.path("test_output", "ann", "one" + ending), "rb") as source:
            return source.read()

    def assert_in_order(self, text, *parts):
        rest = b" ".join(text.split())
        for part in parts:
            self.assertIn(part, rest)
            rest = rest.partition(part)[2]

    def test_a_restart_is_in_the_file_and_in_the_reports(self):
        out = self.play("printf 'port %s\\033\\n' $3 >&2\n" + SERVER,
                        "3 start 4 10000\n3 alive\n3 kill\n3 start 4 10001\n2 get\n")
        resumed = self.grade("--resume", "--report", self.path("report.json"))
        with open(self.path("report.json")) as source:
            row, = json.load(source)
        for text in (self.kept(".timeline"), out, resumed, "\n".join(row["timeline"]).encode("ascii")):
            self.assert_in_order(text, b"line 1 : 3 start", b"server 3 | port 10000\\x1b", b"server 3 < alive",
                                 b"server 3 > alive", b"line 3 : 3 kill", b"server 3 * ./process ended with signal 9",
                                 b"server 3 | port 10001", b"master ! Master or testcase error!")
        times = [float(line.split()[0]) for line in self.kept(".timeline").splitlines()]
        self.assertEqual(times, sorted(times))
        self.assertTrue(self.kept(".stderr").startswith(b"port 10000\x1b\n"))
        self.assertIn("port 10000\\x1b", row["stderr"])

    def test_unflushed_last_words_follow_a_flood(self):
        dying = "import os, sys; sys.stdout.write('last words'); os.kill(os.getpid(), 9)"
        out = self.play('seq 1000000\nexec "%s" -c "%s"\n' % (sys.executable, dying), "0 start 1 10000\n")
        self.assert_in_order(out, b"server 0 | 1 ", b"server 0 | 1000000", b"server 0 | last words", b"signal 9")
        self.assertLess(len(self.kept(".timeline")), 2 * timeline.STREAM_BYTES)

    def test_an_endless_flood_hides_no_other_server(self):
        out = self.play("if [ $1 = 0 ]; then seq 100000; yes noise & else echo quiet; fi\n" + SERVER,
                        "0 start 2 10000\n1 start 2 10001\n0 alive\n")
        self.assert_in_order(out, b"server 1 | quiet", b"server 0 > alive")

    def test_a_warning_about_the_script_is_shown(self):
        self.assertIn(b"this script is not checked", self.play(SERVER, "sleep 0\n# check: chat\n"))


if __name__ == "__main__":
    unittest.main()
