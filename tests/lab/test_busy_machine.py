"""Tests the grader with real processes that are starved, frozen, or short of open files."""
import json
import os
import resource
import signal
import subprocess
import sys
import threading
import unittest

from bench import LAB, Bench

from chatroom_lab.cpu_times import ProcessTable
from chatroom_lab.master_waits import now, poll
from chatroom_lab.pacing import Pacer, Turn
from test_submissions import needs_sandbox

SPIN = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: pass"
IN_THREAD = "import threading\nthreading.Thread(target=lambda: exec(%r)).start()" % SPIN
IN_SHORT_PROCESSES = SPIN.replace("pass", "os.wait() if os.fork() else os._exit(sum(range(200000)) and 0)")


@unittest.skipUnless(hasattr(os, "sched_setaffinity"), "needs Python 3 on Linux")
class RealLoad(unittest.TestCase):
    """Stands in for a case, whose only process shares a core with four others."""

    def start(self, program):
        process = subprocess.Popen([sys.executable, "-S", "-c", program])
        os.sched_setaffinity(process.pid, {max(os.sched_getaffinity(0))})
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process.pid

    def reset(self):
        self.meter = None

    def may_be_late(self):
        return True

    def attempt(self, *_):
        self.meter.root = self.start(self.program)
        self.meter.has_begun = True
        poll(self.meter.is_starved_from_outside, now() + 20)

    def check_starves(self, program, has_schedstat=True):
        self.program = program
        for _ in range(4):
            self.start(SPIN)
        with Pacer(1, 1) as pacer:
            pacer.table.has_schedstat &= has_schedstat
            self.assertTrue(pacer.attempt(self, Turn(), None, threading.Event()).is_starved_from_outside())

    def test_a_second_thread(self):
        self.check_starves(IN_THREAD)

    def test_a_second_thread_without_scheduler_statistics(self):
        self.check_starves(IN_THREAD, has_schedstat=False)

    def test_short_lived_processes(self):
        self.check_starves(IN_SHORT_PROCESSES)


@needs_sandbox
class Grader(Bench):
    withholds_verdicts = True

    def setUp(self):
        Bench.setUp(self)
        for folder in ("cases", "ann"):
            os.mkdir(self.path(folder))
        with open(os.path.join(LAB, "student.py")) as source:
            self.write("ann/student.py", source.read())
        self.write("ann/process", '#!/bin/sh\nexec "%s" student.py plain "$@"\n' % sys.executable, 0o755)
        self.given = [self.path("cases"), "--submission", self.path("ann"), "--connect-after=0.05"]

    def case(self, name, commands, output):
        self.write("cases/%s.input" % name, "0 start 1 10000\n%s\n" % commands)
        self.write("cases/%s.output" % name, output)

    def starve_every_run(self):
        self.change("lab/starvation.py", "LIMIT = 0.4", "LIMIT = -1")
        self.change("lab/starvation.py", "BUSY_SECONDS = 0.25", "BUSY_SECONDS = 1000")

    def start_grader(self, *more, **options):
        return subprocess.Popen([sys.executable, self.path("grading.py")] + self.given + list(more),
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=self.environment(), **options)

    def test_a_starved_failure_gets_no_mark_until_it_is_resumed(self):
        self.starve_every_run()
        self.case("right", "0 alive", "alive 0")
        self.case("late", "0 broadcast hi\n0 alive", "alive 0,1")
        self.case("invented", "0 get chatLog", "chatLog b")
        self.write("cases/checked.input", "# check: paxos\n0 start 1 10000\n0 get chatLog\n")
        status, out, err = self.run_tool("grading.py", self.given + ["--jobs=4", "--report", self.path("report.json")])
        self.assertEqual((status, err.count(b"runs again")), (1, 2), err)
        for text in (b"\nlate not judged: the machine was", b"no mark: not judged", b"1 passed, 2 failed, 1 not judged"):
            self.assertIn(text, out)
        with open(self.path("report.json")) as source:
            points = {row["case"]: row["points"] for row in json.load(source)}
        self.assertEqual(points, {"right": 1, "late": None, "invented": 0, "checked": 0})
        self.change("lab/starvation.py", "LIMIT = -1", "LIMIT = 1000")
        _, out, err = self.run_tool("grading.py", self.given + ["--resume"])
        self.assertIn(b"3 of 4 runs are done", err)
        self.assertIn(b"\nlate wrong", out)

    def test_the_labs_own_servers_are_not_judged_either(self):
        self.starve_every_run()
        self.case("late", "0 alive", "alive 0,1")
        status, out, _ = self.run_tool("grading.py", [self.path("cases")])
        self.assertEqual((status, out.splitlines()[-1]), (1, b"0 passed, 0 failed, 1 not judged"))

    def test_the_servers_of_a_lingering_run_outlive_the_script(self):
        began = now()
        self.assertEqual(self.master(b"0 start 1 10000\n", LAB_LINGER="1.5")[0], 0)
        self.assertGreater(now() - began, 1.5)

    def test_a_failure_on_a_frozen_machine_runs_again(self):
        # The second server keeps the run going until the machine has been frozen.
        wait = "while [ $1 = 1 -a ! -e '%s' ]; do sleep 0.1; done" % self.path("thawed")
        self.change("ann/process", "exec", wait + "\nexec")
        self.case("late", "0 alive\n1 start 2 10001", "alive 0,1")
        grader = self.start_grader()
        output = self.path("test_output", "ann", "late.output")
        self.assertTrue(poll(lambda: os.path.exists(output) and os.path.getsize(output), now() + 60))
        threads = ProcessTable().trees([grader.pid])[grader.pid].threads
        pids = " ".join(map(str, threads))
        subprocess.call("kill -%d %s; sleep 1.5; kill -%d %s" % (signal.SIGSTOP, pids, signal.SIGCONT, pids), shell=True)
        self.write("thawed", "")
        self.assertIn(b"late runs again", grader.communicate()[0])

    def test_parallel_runs_stay_within_the_limit_on_open_files(self):
        for number in range(10):
            self.case("case%d" % number, "0 alive", "alive 0")
        grader = self.start_grader("--jobs=10", close_fds=True,
                                   preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (50, 50)))
        said = grader.communicate()[0]
        self.assertIn(b"--jobs 10: the limit on open files allows only 3", said)
        self.assertIn(b"10 passed, 0 failed", said)
