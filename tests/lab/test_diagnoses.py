"""Tests that the report of a failure shows its cause."""
import os
import re
import subprocess
import sys
import unittest

import unprivileged
from bench import FAKE, Bench

from chatroom_lab import journal, timeline, timeline_excerpt
from chatroom_lab.checks.chat import ChatChecker, texts_of
from chatroom_lab.checks.model import Step, Violation, quoted
from chatroom_lab.checks.shrink import CHECKERS
from chatroom_lab.timeline import ERROR, RECEIVED, SENT, STEP


class Texts(unittest.TestCase):
    def test_a_long_line_keeps_its_ends_and_its_true_size(self):
        for size in (1001, 5000, 180000):
            entry = timeline.Timeline().entry(0, RECEIVED, b"first" + b"y" * (size - 9) + b"last")
            shown, = timeline_excerpt.narrowed(entry.splitlines())
            self.assertTrue(re.search(r"> firsty+ \.\.\. y+last \(%d bytes\)$" % size, shown), shown)
            self.assertLess(len(shown), 200)

    def test_an_excerpt_shows_the_wrong_reply_and_the_origin_of_its_text(self):
        entry = timeline.Timeline().entry
        noise = [entry(1, STEP, b"1 alive"), entry(1, SENT, b"alive"), entry(1, RECEIVED, b"alive 1")] * 30
        for size in (0, 30, 200, 60000):
            sent = texts_of(Step("0 burst 20 %d dune" % size))
            lines = noise + [entry(9, STEP, b"0 burst")]
            lines += [entry(0, SENT, b"broadcast " + text.encode("utf-8")) for text in sent] + noise
            lines += [entry(1, RECEIVED, ",".join(sent[:10] + sent[9:]).encode("utf-8")),
                      entry(None, ERROR, b"server 1 has %s 2 times" % quoted(sent[9]).encode("utf-8"))]
            shown = timeline_excerpt.narrowed(timeline_excerpt.excerpt(b"".join(lines).splitlines()))
            self.assertEqual(shown[-2].count("dune.10"), 2)
            for origin in (": 0 burst", "< broadcast dune.10"):
                self.assertIn(origin, "\n".join(shown))

    def test_a_truncated_text_is_recognised_wherever_it_is_cut(self):
        checker, burst = ChatChecker(), Step("0 burst 1 300 dune")
        checker.take(Step("0 start 1 10000"))
        checker.take(burst)
        whole = texts_of(burst)[0].encode("utf-8")
        for text in [whole[:size] for size in range(1, 300)] + [b"other", whole + b"!", whole + b"\xff"]:
            with self.assertRaises(Violation) as caught:
                checker.identify(0, [text.decode("utf-8", "replace")])
            self.assertEqual("beginning of a broadcast of 300 bytes" in caught.exception.detail, whole.startswith(text))

    def detail(self, lab, lines, reply):
        """Returns the violation that a reply to the last line causes."""
        checker = CHECKERS[lab]()
        for line in lines:
            self.assertTrue(checker.take(Step(line)), line)
        with self.assertRaises(Violation) as caught:
            checker.observe(Step(lines[-1]), [reply])
        return caught.exception.detail

    def test_every_lab_shows_where_a_text_is_garbled(self):
        sent, start = u"dune" + u"x" * 150 + u"end", "0 start 1 10000"
        chain = ["addReplica 10000", "add song " + sent]
        for lab, lines, reply in (
                ("chat", [start, "0 broadcast elm" + sent[4:], "0 broadcast " + sent, "0 get"], "messages %s"),
                ("paxos", [start, "0 msg 1 " + sent, "0 get chatLog"], "chatLog %s"),
                ("commit", [start, "-1 add song " + sent, "0 get song"], "%s"),
                ("chain", chain + ["get song"], "%s"),
                ("chain", chain + ["snapshot"], "<<add:song:%s>><>")):
            for place in range(30, 140, 7):
                for wrong in (u"\ufffd", u"?!"):
                    garbled = sent[:place] + wrong + sent[place + 1:]
                    detail = self.detail(lab, lines, reply % garbled)
                    shown = garbled[place - 12:place + 12], u"x" * 24
                    self.assertIn(u'"...%s..." instead of "...%s..."' % shown, detail)
                    if lines[-1] != "snapshot":
                        self.assertIn('%s at character %d: ' % (quoted(sent), place + 1), detail)
            self.assertNotIn("differs", self.detail(lab, lines, reply % "other"))


class Runs(Bench):
    def play(self, script, modes=""):
        """Returns the journal and the timeline of a run."""
        self.write("recorded.py", "import os, sys\nos.chdir(sys.path[0])\n"
                   "os.execvp('sh', ['sh', '-c', 'exec \"$0\" master.py 8> journal 9> timeline', sys.executable])")
        self.run_tool("recorded.py", [], script, modes, **{journal.VARIABLE: "8", timeline.VARIABLE: "9"})
        with open(self.path("journal"), "rb") as records, open(self.path("timeline"), "rb") as entries:
            return journal.Journal(records.read()), entries.read()

    def test_an_invalid_reply_between_two_lines_ends_the_run(self):
        told, entries = self.play(b"# check: chat\n0 start 2 10000\n0 broadcast a\n1 start 2 10001\n", "0:invalid-reply")
        self.assertEqual(told.violation.detail, "Invalid Response: what?: expected `messages ...` from server 0")
        self.assertEqual(re.findall(b": 1 start 2 10001(.{0,9})", entries), [b" (not run"])
        self.assertEqual(os.listdir(self.grid).count("1"), 0)

    def test_starvation_excuses_no_exit_of_the_first_server_or_in_a_paxos_restart(self):
        script = b"# check: paxos\n0 start 2 10000\n1 start 2 10001\n0 kill\n0 start 2 10002\n"
        for port, expected in ((10000, (2, "starts", True)), (10001, (3, "starts", False)),
                               (10002, (5, "conformance", True))):
            self.write("process", '#!/bin/sh\n[ $3 != %d ] && exec "%s" "%s" "$@"\n' % (port, sys.executable, FAKE), 0o755)
            told, _ = self.play(script)
            self.assertEqual((told.violation.line, told.violation.name, told.is_unsafe), expected)

    def test_a_server_that_never_starts_in_repeated_runs_without_namespaces(self):
        self.change("lab/runner.py", "case.may_be_late() and meter.is_starved(case.late_since)", "runs == 1")
        os.mkdir(self.path("ann"))
        self.write("ann/process", "#!/bin/sh\nexit 1\n", 0o755)
        command = [sys.executable, "grading.py", "--submission=ann", "--lab=chat", "--seeds=2"]
        said = subprocess.Popen(unprivileged.COMMAND + command, cwd=self.folder, env=self.environment(),
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT).communicate()[0]
        for text in (b"ann's probe runs again", b"ann's seed-1 runs again", b"violates starts: ",
                     b"ann runs one case at a time: a server did not start"):
            self.assertIn(text, said)
        self.assertEqual(said.count(b"replay: "), 2, said)


if __name__ == "__main__":
    unittest.main()
