# -*- coding: utf-8 -*-
"""Tests submissions: the sandbox, the faults that scripts inject, and the marks.

Runs under Python 2.7 and 3: `python3 -m unittest discover tests/lab`.
"""
import codecs
import csv
import io
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import unittest
import xml.etree.ElementTree as xml

import unprivileged
from bench import Bench, ROOT

from chatroom_lab import master_commands, master_errors, master_waits, reports, sandbox

FOREIGN = os.path.join(ROOT, "tests", "support", "foreign", "foreign.py")


# A sandbox that fails for one submission.
SOMETIMES_UNUSABLE = """
import os, sys
sys.argv[0] = %r
if any("unlucky" in word for word in sys.argv):
    sys.exit(os.write(2, b"no space left") and 125)
EXCEEDED, UNUSABLE = 122, 125
if __name__ == "__main__":
    os.execv(sys.executable, [sys.executable] + sys.argv)
"""


def boxed(*arguments):
    """Runs sandbox.py. Returns its status and its output."""
    running = subprocess.Popen([sys.executable, os.path.join(ROOT, "lab", "sandbox.py")] + list(arguments),
                               stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    said = running.communicate()[0]
    return running.returncode, said


USABLE = boxed("--", "true")[0] == 0
needs_sandbox = unittest.skipUnless(USABLE, "this machine allows no namespaces")


def running(mark):
    """Whether a running process has this word in its command line."""
    for name in os.listdir("/proc"):
        try:
            with open("/proc/%s/cmdline" % name, "rb") as source:
                if mark in source.read().split(b"\0"):
                    return True
        except (IOError, OSError):
            pass    # not a process, or gone
    return False


def catches(pid, number):   # type: (int, int) -> bool
    """Whether a process has installed a handler for a signal."""
    with open("/proc/%d/status" % pid) as source:
        return bool(int(source.read().partition("SigCgt:")[2].split()[0], 16) >> (number - 1) & 1)


class Sandbox(Bench):
    @needs_sandbox
    def test_the_status_is_that_of_the_command(self):
        self.assertEqual(boxed("--", "sh", "-c", "echo out; exit 7"), (7, b"out\n"))
        self.assertEqual(boxed("--", "sh", "-c", "kill -9 $$")[0], 137)

    @needs_sandbox
    def test_files_are_hidden_and_protected(self):
        for name in ("hidden", "written", "copied"):
            os.mkdir(self.path(name))
            self.write(os.path.join(name, "file"), name)
        status, said = boxed(
            "--hide", self.path("hidden"), "--write", self.path("written"), "--copy", self.path("copied"), "--",
            "sh", "-c", 'cd "$0"; ls hidden; umount hidden; cat written/file copied/file; echo x >written/new;'
                        ' echo x >copied/new; cat copied/new; echo x >"$1/new"', self.folder, ROOT)
        self.assertNotEqual(status, 0)
        self.assertIn(b"writtencopiedx\n", said)
        self.assertNotIn(b"file\n", said)
        self.assertTrue(os.path.exists(self.path("written", "new")))
        self.assertFalse(os.path.exists(self.path("copied", "new")))
        self.assertFalse(os.path.exists(os.path.join(ROOT, "new")))

    def test_a_detached_process_ends_with_the_command(self):
        for more in ([], ["--no-namespaces"]) if USABLE else (["--no-namespaces"],):
            mark = "600.%d" % os.getpid()
            status, said = boxed(*more + ["--", "sh", "-c", "(setsid sleep %s &) ; sleep 0.3; pgrep -f 'sleep %s'"
                                          % (mark, mark)])
            self.assertEqual((status, running(mark.encode("ascii"))), (0, False), said)

    def test_ctrl_c_reaches_the_program_that_a_script_waits_for(self):
        """Like bash, this shell ends only after its child has."""
        script = "trap exit INT; sh -c 'echo ready; sleep 20; echo survived'"
        for more in ([], ["--no-namespaces"]) if USABLE else (["--no-namespaces"],):
            build = subprocess.Popen([sys.executable, os.path.join(ROOT, "lab", "sandbox.py")] + more
                                     + ["--", "sh", "-c", script], stdout=subprocess.PIPE, bufsize=0)
            self.assertEqual(build.stdout.readline(), b"ready\n")
            self.assertTrue(master_waits.poll(lambda: catches(build.pid, signal.SIGQUIT), master_waits.now() + 30))
            build.send_signal(signal.SIGINT)
            self.assertEqual(build.communicate()[0], b"", more)

    def test_processes_beyond_a_limit_are_killed(self):
        hog = "x = b'x' * (200 << 20); import time; time.sleep(60)"
        crowd = "for i in 1 2 3 4 5 6 7 8 9 10 11 12; do sleep 60 & done; wait"
        for more in ([], ["--no-namespaces"]) if USABLE else (["--no-namespaces"],):
            status, said = boxed(*more + ["--read", sys.prefix, "--memory", "100", "--", sys.executable, "-c", hog])
            self.assertEqual((status, said), (sandbox.EXCEEDED,
                                              b"sandbox.py: killed: the command used more than 100 MiB of memory\n"))
        if os.getuid() == 0:    # the kernel refuses other users the tenth process
            status, said = boxed("--processes", "9", "--", "sh", "-c", crowd)
            self.assertEqual(status, sandbox.EXCEEDED, said)


class Faults(Bench):
    def setUp(self):
        Bench.setUp(self)
        self.write("process", '#!/bin/sh\nexec "%s" "%s" "$@"\n' % (sys.executable, FOREIGN), 0o755)

    def test_each_fault_is_parsed(self):
        for line, command in (
                (b"1 pause", master_commands.Command("pause", 1)), (b"1 resume", master_commands.Command("resume", 1)),
                (b"1 flood", master_commands.Command("flood", 1)),
                (b"1 stranger ping  x", master_commands.Command("stranger", 1, text=b"ping  x")),
                (b"1 cut 2", master_commands.Command("cut", 1, text=b"", n=2)),
                (b"1 heal 2 one-way", master_commands.Command("heal", 1, text=b"one-way", n=2))):
            self.assertEqual(master_commands.parse(line), command)
        for line in (b"1 cut", b"1 cut x", b"1 cut 2 3", b"1 pause 2", b"1 stranger"):
            self.assertRaises(master_errors.LabError, master_commands.parse, line)

    @needs_sandbox
    def test_a_cut_link_is_silent_and_heals(self):
        script = (b"0 start 2 10000\n1 start 2 10001\n0 cut 1\n0 alive\n1 alive\n0 broadcast lost\n"
                  b"0 heal 1\n0 alive\n1 alive\n")
        status, out, err = self.master(script, CHATROOM_HOST="127.0.0.1")
        self.assertEqual((status, out), (0, b"alive 0\nalive 1\nalive 0,1\nalive 0,1\n"), err)

    def test_a_paused_server_takes_no_command_until_it_is_resumed(self):
        status, out, err = self.master(b"0 start 1 10000\n0 pause\n0 get\n0 resume\n0 get\n0 resume\n0 pause\n")
        self.assertEqual((status, out), (1, b"messages \n"))
        self.assertIn(b"server 0 is paused: `0 resume` resumes it", err)
        self.assertIn(b"server 0 is not paused", err)

    def test_strangers_reach_the_link_port(self):
        status, out, err = self.master(b"0 start 2 10000\n0 stranger msg 1 forged\n0 get\n0 flood\n0 alive\n")
        self.assertEqual((status, out), (0, b"messages forged\nalive 0\n"), err)


class Marks(Bench):
    def submit(self, name, process, build="exit 0"):
        os.makedirs(self.path("class", name))
        for program, text in (("build", build), ("process", process), ("stopall", "exit 0")):
            # Not executable, as in some archives.
            self.write(os.path.join("class", name, program), "#!/bin/sh\n%s\n" % text)

    def case(self, name, script, output):
        self.write(os.path.join("cases", name + ".input"), script)
        self.write(os.path.join("cases", name + ".output"), output)

    def mark(self, *arguments):
        return self.run_tool("grading.py", [self.path("cases"), "--submission", self.path("list"), "--jobs", "4"]
                             + ["--connect-after", "0.1"] + list(arguments))

    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("cases"))
        # The sandbox hides the rest of /tmp, where this checkout may be.
        shutil.copy(FOREIGN, self.path("foreign.py"))
        self.foreign = 'exec "%s" "%s" "$@"' % (sys.executable, self.path("foreign.py"))
        self.case("alone", "0 start 1 10000\n0 alive\n", "alive 0")
        self.case("speaks", "0 start 1 10000\n0 broadcast x\n0 get\n", "messages x")
        self.write("cases/points", "# by heart\nspeak* 2.5\n")

    def endless_builds(self):
        """Yields a grader for each kind of sandbox, and a word in the command line of a program that its build runs."""
        mark = "600.%d" % os.getpid()
        self.submit("endless", self.foreign, "sleep %s\nexit 0" % mark)
        os.mkdir(self.path("home"))
        command = [sys.executable, "grading.py", "cases", "--submission=class/endless", "--marks=marks.csv",
                   "--allow-unsandboxed"]
        for prefix in ([], unprivileged.COMMAND):
            grader = subprocess.Popen(prefix + command, cwd=self.folder, env=self.environment(HOME=self.path("home")),
                                      stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            yield grader, mark.encode("ascii")

    def test_nothing_of_a_build_outlasts_its_time_limit(self):
        self.change("lab/submissions.py", "BUILD_SECONDS = 600", "BUILD_SECONDS = 2")
        for grader, mark in self.endless_builds():
            self.assertIn(b"./build did not end within 2 s", grader.communicate()[0])
            self.assertTrue(master_waits.poll(lambda mark=mark: not running(mark), master_waits.now() + 30))

    def test_nothing_of_a_build_outlasts_a_terminated_grader(self):
        for grader, mark in self.endless_builds():
            self.assertTrue(master_waits.poll(lambda mark=mark: running(mark), master_waits.now() + 60))
            grader.terminate()
            self.assertIn(b"add --resume", grader.communicate()[0])
            self.assertTrue(master_waits.poll(lambda mark=mark: not running(mark), master_waits.now() + 30))
            self.assertFalse(os.path.exists(self.path("marks.csv")))

    @needs_sandbox
    def test_every_submission_gets_a_verdict_quickly(self):
        self.submit("good", self.foreign)
        self.submit("cheats", "cat '%s' >&2; sleep 600" % self.path("cases", "alone.output"))
        self.submit("detaches", '(setsid %s &) >/dev/null 2>&1' % self.foreign[len("exec "):])
        self.submit("unbuilt", self.foreign, "echo no compiler; exit 3")
        self.write("list", "# the class\nclass/good\nclass/cheats\nclass/detaches\nclass/unbuilt\n")
        reports = [self.path("marks." + kind) for kind in ("csv", "json", "xml")]
        began = time.time()
        status, out, err = self.mark(*[word for path in reports for word in ("--report", path)])
        self.assertEqual(status, 1, err)
        self.assertLess(time.time() - began, 60)
        text = out.decode("utf-8")
        for line in ("good            2/2  3.5 of 3.5", "cheats          0/2  0 of 3.5",
                     "detaches        2/2  3.5 of 3.5",
                     "unbuilt         0/2  0 of 3.5  ./build failed with status 3", "    no compiler"):
            self.assertIn(line + "\n", text)
        self.assertIn("it does not accept connections on port 10000", text)
        self.assertIn("No such file", text)     # the expected output
        rows = self.table(reports[0])
        self.assertEqual([(row["submission"], row["case"], row["verdict"], row["points"]) for row in rows[:2]],
                         [("good", "alone", "correct", "1"), ("good", "speaks", "correct", "2.5")])
        with open(reports[1]) as source:
            self.assertEqual([row["verdict"] for row in json.load(source)], (["correct"] * 2 + ["wrong"] * 2) * 2)
        suites = xml.parse(reports[2]).getroot()
        self.assertEqual([suite.get("failures") for suite in suites], ["0", "2", "0", "2"])

    def table(self, path):
        """Returns the rows of a CSV file, which begins with a byte order mark for spreadsheets."""
        with open(path, "rb") as source:
            data = source.read()
        self.assertTrue(data.startswith(codecs.BOM_UTF8))
        text = data[len(codecs.BOM_UTF8):]
        return list(csv.DictReader(io.StringIO(text.decode("utf-8"), newline="") if str is not bytes
                                   else io.BytesIO(text)))

    @needs_sandbox
    def test_no_name_harms_others(self):
        names = [b"M\xfcller", u"Zo\u00eb".encode("utf-8"), b"a\x1b[31mb", b"=1+1", b"two\nlines", b"reference",
                 u"\uffff".encode("utf-8")]
        for name in names:
            folder = os.path.join(self.path("class").encode("utf-8"), name)
            os.makedirs(folder)
            with open(os.path.join(folder, b"process"), "wb") as out:
                out.write(("#!/bin/sh\n%s\n" % self.foreign).encode("utf-8"))
        paths = [os.path.join(self.path("class").encode("utf-8"), name) for name in names]
        reports = [self.path("cases." + kind) for kind in ("csv", "json", "xml")]
        status, out, err = self.run_tool("grading.py", [self.path("cases"), "--case", "alone", "--jobs", "7"] + [
            word for path in paths for word in ("--submission", path)] + [
            word for path in reports for word in ("--report", path)] + ["--marks", self.path("marks.csv")], HOME="/tmp")
        self.assertEqual(status, 0, out + err)
        self.assertNotIn(b"\x1b", out)
        rows = self.table(self.path("marks.csv"))
        shown = [u"M\\xfcller", u"Zo\u00eb", u"a\\x1b[31mb", u"'=1+1", u"two\\x0alines", u"reference", u"\uffff"]
        self.assertEqual([row["submission"] for row in rows],
                         [name if str is not bytes else name.encode("utf-8") for name in shown])
        self.assertEqual([(row["points"], row["of"], row["correct"]) for row in rows], [("1", "1", "1")] * 7)
        self.assertEqual(len(self.table(reports[0])), 7)
        self.assertEqual(len(xml.parse(reports[2]).getroot()), 7)

    @needs_sandbox
    def test_a_failed_sandbox_is_no_mark(self):
        self.submit("good", self.foreign, "exit 125")
        self.submit("unlucky", self.foreign, "exit 0")
        self.write("list", "class/good\nclass/unlucky\n")
        self.write("lab/sandbox.py", SOMETIMES_UNUSABLE % os.path.join(ROOT, "lab", "sandbox.py"))
        status, out, _ = self.mark("--marks", self.path("marks.csv"))
        self.assertEqual(status, 1)
        self.assertIn(b"\n0 passed, 2 failed, 2 could not be run\n", out)
        rows = self.table(self.path("marks.csv"))
        self.assertEqual([(row["submission"], row["points"], row["note"]) for row in rows],
                         [("good", "0", "./build failed with status 125"), ("unlucky", "", "no mark: no space left")])

    def test_a_submission_without_a_server_shows_what_it_has(self):
        os.makedirs(self.path("class", "alice"))
        os.makedirs(self.path("class", "bob"))
        self.write("list", "class\n")
        status, out, _ = self.mark("--case", "alone")
        self.assertEqual(status, 1)
        self.assertIn(b"\n== class\n    ./process is missing\n    there is: alice, bob\n", out)

    def test_formulas_are_no_formulas_in_a_spreadsheet(self):
        cells = [u"=1", u"+1", u"-1", u"@a", u"\t=1", u"\r=1", u"\n=1", u"a=1", u""]
        text = reports.table(["cell"], [[cell] for cell in cells])
        self.assertEqual([row[0] for row in csv.reader(io.StringIO(text.decode("utf-8-sig"), newline=""))][1:]
                         if str is not bytes else [u"'" + cell for cell in cells[:7]] + cells[7:],
                         [u"'" + cell for cell in cells[:7]] + cells[7:])

    def test_points_without_a_case_are_an_error(self):
        self.submit("good", self.foreign)
        self.write("list", "class/good\n")
        for text, cause in ((u"\ufeffspeaks 2\r\nspeeks 1\r\n", b"line 2: no case in "),
                            (u"# none\n", b"gives no points"),
                            (u"speaks two\n", b"line 1: speaks two: expected a case")):
            self.write("points", text)
            status, _, err = self.mark("--points", self.path("points"), "--case", "alone")
            self.assertEqual((status, err.count(b"\n")), (1, 1), err)
            self.assertIn(cause, err)

    @needs_sandbox
    def test_a_case_that_differs_from_run_to_run_is_flaky(self):
        # Each run has a copy of the folder; only the clock differs.
        self.submit("moody", "test $(($(date +%s%N) / 1000 % 2)) = 0 && exit 1\n" + self.foreign)
        self.write("list", "class/moody\n")
        _, out, _ = self.mark("--case", "alone", "--repeat", "12")
        self.assertIn(b"\nalone flaky: correct in ", out)
        self.assertIn(b"  flaky: alone\n", out)

    def test_invalid_arguments_are_reported_in_one_sentence(self):
        self.write("list", "class/nobody\n")
        status, _, err = self.mark()
        self.assertEqual((status, err.count(b"\n")), (1, 1), err)
        self.assertIn(b"lists class/nobody, which is not a folder or a ZIP file", err)
        status, _, err = self.mark("--report", "marks.txt")
        self.assertEqual(status, 2)
        self.assertIn(b"expected a name that ends with .xml, .json or .csv", err)


if __name__ == "__main__":
    unittest.main()
