"""Tests that a saved script runs again as it was marked, however it was saved, and that no result is lost."""
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import unittest

from bench import Bench, LAB

from chatroom_lab import checks, grader_options, replay_command, submissions, texts
from chatroom_lab.checks import FAULTS, LAB_FAULTS
from chatroom_lab.checks.generators import generate
from test_submissions import needs_sandbox

SCRIPT = "# check: chat\n0 start 1 10000\n0 alive\n"
# Its id, and so its reply to `alive`, tells what it can see.
PROCESS = """#!/bin/sh
exec "%s" student.py plain "x7$CHATROOM_ZONE$(cat ~/*/secret ~/*/*/secret 2>/dev/null)" "$3"
""" % sys.executable


@needs_sandbox
class Replays(Bench):
    def setUp(self):
        Bench.setUp(self)
        self.change("lab/generated.py", "generate(options.lab, seed, vote, faults)",
                    "%r + ['# %%s' %% list(faults)]" % SCRIPT.splitlines())
        for folder in ("ann", "home/bob", "home/out"):
            os.makedirs(self.path(folder))
            self.write(folder + "/secret", "9")
        shutil.copy(os.path.join(LAB, "student.py"), self.path("ann"))
        self.write("ann/source", PROCESS)
        self.write("ann/build", "touch ~/escaped; cp source process\n")
        self.write("ann/stopall", "touch ~/escaped\n")
        self.archive = shutil.make_archive(self.path("home", "ann's lab"), "zip", self.path("ann"))
        self.given = ["--submission", self.archive, "--output", self.path("home", "out"), "--connect-after", "0.05"]

    def environment(self, modes="", **more):
        return Bench.environment(self, modes, HOME=self.path("home"), **more)

    def mark(self, *more):
        given = ["--lab=chat", "--seeds=1", "--no-shrink", "--submission", self.path("home", "bob")]
        return b"".join(self.run_tool("grading.py", self.given + given + list(more), CHATROOM_ZONE="8")[1:])

    def test_the_printed_command_is_confined_and_gives_the_same_verdict(self):
        said = self.mark()
        verdict = re.search(b"violates .*", said).group()
        self.assertTrue(re.search(br"\bx78\b", verdict), verdict)
        command = re.sub(b" python[23] ", b' "$0" ', re.search(b"replay: (.*)", said).group(1))
        replay = subprocess.Popen(["sh", "-c", command, sys.executable], env=self.environment(),
                                  stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertIn(verdict + b"\n", replay.communicate()[0])
        self.assertFalse(os.path.exists(self.path("home", "escaped")))
        self.assertIn(b"1 of 2 runs are done", self.mark("--resume"))
        self.assertIn(b"0 of 2 runs are done", self.mark("--resume", "--faults=crash"))

    def test_the_master_of_the_page_is_confined_too(self):
        self.write("one.input", SCRIPT.partition("\n")[2])
        given = [self.path("one.input"), "--hide", self.path("home", "bob")] + self.given
        page, theirs = socket.socketpair()
        self.addCleanup(page.close)
        self.addCleanup(theirs.close)
        page.sendall(b"\n")
        master = subprocess.Popen([sys.executable, self.path("lab", "replay.py"), "run", given[0], self.archive],
                                  env=self.environment(LAB_GRADER_OPTIONS=json.dumps(given)),
                                  stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertIn(b"server 0: alive x7\n", master.communicate()[0])
        self.assertIn(b"\nreply 0 alive x7\n", page.recv(1 << 16))
        self.assertFalse(os.path.exists(self.path("home", "escaped")))

    def test_the_page_hides_the_output_of_the_grader_that_opens_it(self):
        self.write("one.input", SCRIPT)
        self.write("chatroom", "#!/bin/sh\nprintenv LAB_GRADER_OPTIONS\n", 0o755)
        given = [self.path("one.input"), "--submission", self.archive, "--browser"]
        carried = self.run_tool("grading.py", given, LAB_BINARY=self.path("chatroom"))[1]
        self.assertEqual(grader_options.arguments(json.loads(carried.decode("ascii"))).output, self.path("test_output"))

    def test_reports_are_checked_before_any_build(self):
        os.symlink("nowhere/marks.csv", self.path("link.csv"))
        for name in ("ann", "process/marks.csv", "link.csv"):
            said = self.mark("--marks", self.path(name), "--report", self.path("new", "report.csv"))
            self.assertIn(texts.raw(self.path(name.split("/")[0])), said)
            self.assertEqual(os.listdir(self.path("home", "out", "ann's lab")), [])
        self.mark("--marks", self.path("a", "b", "marks.csv"))
        self.assertEqual(os.listdir(self.path("a", "b")), ["marks.csv"])

    def test_a_file_that_is_named_twice_gets_a_warning(self):
        said = self.mark("--marks", self.path("both.csv"), "--report", self.path("both.csv"))
        self.assertIn(b"both.csv is named for several reports", said)
        self.assertGreater(os.path.getsize(self.path("both.csv")), 0)


class WithoutRelays(Bench):
    def test_scripts_have_no_faults_of_links_unless_they_are_chosen(self):
        self.change("lab/socket_table.py", '"AF_NETLINK"', '"MISSING"')
        self.change("lab/generated.py", "generate(options.lab, seed, vote, faults)",
                    "[header('chat'), '# ' + ','.join(faults)]")
        for given, kinds, warnings in (([], "crash,kill,pause,stranger", 1), (["--faults=cut"], "cut", 0)):
            said = self.run_tool("grading.py", ["--lab=chat", "--seeds=1"] + given)[2]
            self.assertEqual(said.count(b"no link can be cut"), warnings, said)
            with open(self.path("test_output", "generated", "chat", "seed-0.input")) as script:
                self.assertEqual(script.read().split()[-1], kinds)


class ChosenFaults(Bench):
    def test_a_lab_takes_exactly_the_kinds_that_its_scripts_have(self):
        for lab, kinds in LAB_FAULTS.items():
            for kind in FAULTS:
                lines = [line for seed in range(10) for line in generate(lab, seed, faults=[kind])]
                is_drawn = any(word.startswith(kind) for line in lines for word in line.split()[:2])
                self.assertEqual(is_drawn, kind in kinds, (lab, kind))
        said = self.run_tool("grading.py", ["--lab=commit", "--seeds=1", "--faults=pause,cut"])[2]
        self.assertIn(b"the lab commit has no such fault: expected some of crash,kill", said)

    def test_a_list_is_accepted_if_some_of_it_applies(self):
        self.write("process", "#!/bin/sh\n", 0o755)
        status, _, said = self.run_tool("grading.py", ["--lab=commit", "--seeds=1", "--no-shrink", "--faults=crash,cut"])
        self.assertEqual(status, 1, said)
        self.assertIn(b"warning: the lab commit has no fault cut, so it is left out", said)


class Commands(unittest.TestCase):
    def words(self, line):
        printed = subprocess.check_output(["sh", "-c", b"printf '%s\\0' " + line.encode("utf-8")])
        return [texts.file_name(word) for word in printed.split(b"\0")[:-1]]

    def test_every_option_of_a_verdict_is_carried(self):
        given = ["--submission=ann", "--lab=commit", "--seeds=1", "--vote=length", "--runtime=smol", "--strict",
                 "--time=7.5", "--connect-after=8", "--memory=99", "--processes=98", "--python=pypy", "--master-debug"]
        marked = grader_options.arguments(given)
        marked.kept = marked.output
        words = self.words(replay_command.command("one.input", "ann", marked))
        replayed = grader_options.arguments(words[words.index("one.input"):])
        for name in set(submissions.DECISIVE + ("python", "master_debug")) - {"lab"}:
            self.assertTrue(getattr(marked, name), name)
            self.assertEqual(getattr(replayed, name), getattr(marked, name))

    def test_the_shell_reads_any_name_as_it_is(self):
        names = [texts.file_name(bytes(bytearray([byte])) + b"\xc3\xab") for byte in range(1, 256)]
        self.assertEqual(self.words(" ".join(map(replay_command.quoted, names))), names)


class SavedTexts(Bench):
    def test_encodings_and_line_ends_make_no_difference(self):
        encodings = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
        for encoding, end in itertools.product(encodings, ["\n", "\r\n", "\r", "\r\r\n"]):
            text = texts.utf8(SCRIPT.replace("\n", end).encode(encoding))
            self.assertEqual((checks.named_lab(text), texts.lines(text)), ("chat", SCRIPT.encode("ascii").splitlines()))

    def test_no_comment_hides_commands(self):
        for end in u"\r\0\f\x85\u2028":
            status, _, err = self.master(SCRIPT.replace("\n", end).encode("utf-8") + b"\n")
            self.assertEqual((status, b"line ends of Linux" in err), (1, True), err)

    def test_any_other_comment_is_skipped(self):
        for end in u"\r\0\v\f\x85\u2028\u2029":
            status, _, err = self.master((u"# pasted%s from the handout%s\nexit\n" % (end, end)).encode("utf-8"))
            self.assertEqual(status, 0, err)

    def test_a_header_that_does_not_count_gets_a_warning(self):
        for header in (b"# mine\n# check: chat\n", b"# check chat\n", b"# check:\xc2\xa0chat\n"):
            self.assertIn(b"is not checked", self.master(header)[2])
