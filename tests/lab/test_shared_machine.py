"""The grader as an ordinary user without namespaces."""
import json
import os
import shutil
import subprocess
import sys
import tempfile

import unprivileged
from bench import Bench

from chatroom_lab import grader_case, grader_options, port_pool

# Calls its peers once. `get` tells whether a call has arrived, or in the Paxos lab what the file STATE holds.
SERVER = """
import os, select, sys
from socket import *
me = int(sys.argv[1])
ports = [int(entry.split(":")[1]) for entry in os.environ["LAB_ADDRESSES"].split(",")]
own, STATE = ports[me], "state"
def listen(port):
    made = socket()
    made.bind(("127.0.0.1", port))
    made.listen(8)
    return made
%s
link = listen(own)
for port in ports[:me]:
    call = socket()
    call.settimeout(0.2)
    call.connect_ex(("127.0.0.1", port))
master = listen(int(sys.argv[3])).accept()[0]
for line in master.makefile():
    if line.startswith("msg"):
        os.close(os.open(STATE, os.O_CREAT))
        master.sendall(b"ack 0 0\\n")
    elif line == "get chatLog\\n":
        master.sendall(b"chatLog kept\\n" if os.path.exists(STATE) else b"chatLog \\n")
    elif line == "get\\n":
        master.sendall(b"messages %%d\\n" %% len(select.select([link], [], [], 0)[0]))
    elif line == "alive\\n":
        master.sendall(b"alive %%d\\n" %% me)
"""
CUT = "0 start 2 10000\n0 cut 1\n1 start 2 10001\n0 get\n"


class Grader(Bench):
    def setUp(self):
        Bench.setUp(self)
        self.change("lab/shared_machine.py", '"sleep 1000"', '"sleep 1"')
        for folder in ("ann", "cases", "home"):
            os.mkdir(self.path(folder))
        self.write("ann/process", '#!/bin/sh\nexec "%s" server.py "$@"\n' % sys.executable, 0o755)
        self.write("ann/stopall", "#!/bin/sh\ncd '%s'\necho >> stops\nrm -f state\n" % self.folder, 0o755)
        self.write("ann/server.py", SERVER % "")

    def read(self, *names):
        with open(self.path(*names), "rb") as source:
            return source.read().decode("utf-8")

    def cases(self, script, output, count=1):
        for number in range(count):
            self.write("cases/%d.input" % number, script)
            self.write("cases/%d.output" % number, output)

    def grade(self, *options):
        """Returns the rows of the report, and all that was printed."""
        command = [sys.executable, "grading.py", "--submission=ann", "--connect-after=0.001", "--report=report.json",
                   "--allow-unsandboxed"]
        grader = subprocess.Popen(unprivileged.COMMAND + command + list(options), cwd=self.folder,
                                  env=self.environment(HOME=self.path("home")),
                                  stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        said = grader.communicate()[0].decode("utf-8")
        self.assertNotIn("Traceback", said)
        rows = json.loads(self.read("report.json"))
        self.assertEqual(grader.returncode, int(any(row["verdict"] != "correct" for row in rows)), said)
        return rows, said

    def test_marking_needs_consent_but_checking_one_folder_does_not(self):
        self.cases("", "")
        self.write("ann/build", "#!/bin/sh\ntouch '%s'\nexit 1\n" % self.path("built"), 0o755)
        self.write("class.txt", "ann\n")
        shutil.make_archive(self.path("ann"), "zip", self.path("ann"))

        def is_built(*options):
            grader = subprocess.Popen(unprivileged.COMMAND + [sys.executable, "grading.py", "cases"] + list(options),
                                      cwd=self.folder, env=self.environment(HOME=self.path("home")),
                                      stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            said = grader.communicate()[0]
            built = os.path.exists(self.path("built"))
            self.assertEqual((grader.returncode, b"--allow-unsandboxed" in said), (1, not built), said)
            if built:
                os.remove(self.path("built"))
            return built

        for options in (["--submission=class.txt"], ["--submission=ann.zip"], ["--submission=ann", "--marks=m.csv"],
                        ["--submission=ann", "--report=r.json"], ["--submission=ann", "--hide=cases"],
                        ["--submission=ann", "--submission=ann.zip"]):
            self.assertFalse(is_built(*options), options)
        self.assertTrue(is_built("--submission=class.txt", "--allow-unsandboxed"))
        self.assertTrue(is_built("--submission=ann"))
        self.change("lab/landlock.py", "version() >= 2", "False")
        self.assertFalse(is_built("--submission=class.txt"))

    def test_runs_overlap_with_cuts_and_without_stopall(self):
        # Server 2 starts only once that of the other run has.
        os.mkdir(self.path("met"))
        self.write("ann/server.py", SERVER % ("""
while me == 2 and len(os.listdir(%r)) < 2:
    open(%r + "/%%d" %% own, "w").close()
    select.select([], [], [], 0.01)""" % ((self.path("met"),) * 2)))
        self.cases("0 start 3 10000\n0 cut 2\n2 start 3 10002\n0 get\n", "messages 0", count=2)
        rows, said = self.grade("cases", "--jobs=2")
        self.assertEqual([(row["verdict"], row["untested"]) for row in rows], [("correct", [])] * 2, said)
        self.assertEqual(len(self.read("stops")), 2)    # after the build, and after the probe

    def test_servers_that_bypass_the_proxies_get_no_mark_for_a_cut(self):
        self.cases("0 cut 1\n", "")
        for change, evidence in (("second = listen(0)", "server 0 listens on port"),
                                 ("ports = []", "no server has contacted a peer")):
            self.write("ann/server.py", SERVER % change)
            rows, said = self.grade("cases")
            self.assertIn("ann runs one case at a time: " + evidence, said)
            self.assertEqual((rows[0]["points"], rows[0]["untested"]), (None, ["cut"]))

    def test_untested_faults_leave_no_mark_until_the_teacher_leaves_them_out(self):
        self.write("ann/server.py", SERVER % "own = 0")
        self.change("lab/generated.py", "generate(options.lab, seed, vote, faults)",
                    "[header('chat')] + ['0 %s 1' % kind for kind in faults if kind in LINK_FAULTS]")
        for done in (0, 1):
            rows, said = self.grade("--lab=chat", "--seeds=1", "--resume", "--marks=m.csv", "--report=r.csv",
                                    "--report=r.xml")
            self.assertIn("%d of 1 runs are done" % done, said)
            self.assertEqual((rows[0]["verdict"], rows[0]["points"]), ("not run", None))
            for text in ("seed-0 not judged: passed, but", "pass --faults crash,pause,stranger", "0 failed, 1 not judged"):
                self.assertIn(text, said)
            for text in [said] + [self.read(name) for name in ("m.csv", "r.csv", "r.xml", "report.json")]:
                self.assertIn("not tested: cut, hold", text)
        rows, said = self.grade("--lab=chat", "--seeds=1", "--resume", "--faults=crash,pause,stranger")
        self.assertEqual(rows[0]["points"], 1, said)

    def test_a_counted_kill_that_cannot_strike_leaves_no_mark(self):
        self.write("ann/server.py", SERVER % "own = 0")
        self.cases("0 start 1 10000\n0 kill after 1\n0 kill\n", "")
        rows, said = self.grade("cases")
        self.assertEqual(rows[0]["points"], None, said)
        self.assertIn("passed, but some faults were not tested: kill after", said)

    def test_junit_has_one_output_for_the_timeline_and_the_untested_faults(self):
        self.write("ann/server.py", "")
        self.cases("0 kill after 1\n", "alive 0")
        self.grade("cases", "--report=r.xml")
        _, output = self.read("r.xml").split("<system-out>")
        self.assertTrue(output.startswith("not tested: kill after\n") and "line 1" in output, output)

    def test_a_starved_probe_does_not_earn_points_for_an_easier_script(self):
        self.change("lab/runner.py", 'str("the machine', 'case.withhold_verdict("the machine')
        self.change("lab/runner.py", "RUNS = 3", "RUNS = 1")
        self.change("lab/starvation.py", "LIMIT = 0.4", "LIMIT = -1")
        self.change("lab/generated.py", "generate(options.lab, seed, vote, faults)",
                    "[header('chat')] + ['0 cut 1'] * (seed == 1 and 'cut' in faults)")
        for change, is_saved in (("ports = []", False), ("own = 0", True)):
            self.write("ann/server.py", SERVER % change)
            rows, said = self.grade("--lab=chat", "--seeds=2")
            self.assertEqual([row["points"] for row in rows], [1, None], said)
            self.assertEqual(os.path.exists(self.path("test_output/ann/seed-1.result")), is_saved)

    def test_state_outside_the_folder_is_removed_between_runs(self):
        self.write("ann/server.py", SERVER % ("STATE = %r" % self.path("state")))
        self.cases("0 start 1 10000\n0 get chatLog\n0 msg 0 kept\n", "chatLog", count=2)
        rows, said = self.grade("cases")
        self.assertIn("keep state outside", said)
        self.assertEqual([row["verdict"] for row in rows], ["correct"] * 2, said)

    def test_the_probe_waits_for_a_slow_first_decision(self):
        slow = (SERVER % ("STATE = %r" % self.path("state"))).replace('"msg"):', '"msg"):\n        time.sleep(1)')
        self.write("ann/server.py", "import time" + slow)
        self.cases("", "")
        self.assertIn("keep state outside", self.grade("cases", "--lab=paxos")[1])

    def test_a_master_inherits_no_file_that_is_being_copied_for_another_run(self):
        """Linux refuses to run a program that any process has open for writing."""
        case = grader_case.Case("one", self.folder, self.folder, grader_options.arguments([]))
        case.command = lambda: ["ls", "-l", "/proc/self/fd"]
        with open(self.path("half-copied"), "wb"), open(self.path("listing"), "wb") as out, \
                tempfile.TemporaryFile() as records:
            case.spawn(self.host, records, stdout=out).wait()
        self.assertIn("one.timeline", self.read("listing"))
        self.assertNotIn("half-copied", self.read("listing"))

    def test_the_master_alone_refuses_a_cut_that_would_miss(self):
        self.change("lab/namespaces.py", "getattr(LIBC, name, None)", "None")
        for change, printed in (("", b"messages 0\n"), ("own = 0", b"")):
            self.host = "127.0.0.1"
            self.write("ann/server.py", SERVER % change)
            ports = port_pool.PortPool()
            script = CUT.replace("10000", str(ports.take())).replace("10001", str(ports.take()))
            _, out, err = self.master(script.encode(), ["--servers", self.path("ann"), "--connect-after=0.001"])
            ports.holders.pop().close()
            self.assertEqual((out, b"not in LAB_ADDRESSES" in err), (printed, not printed), err)
