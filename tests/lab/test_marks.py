"""Tests that a mark is the submission's own, and that its reason shows."""
import json
import os
import shutil
import sys
import tempfile

from bench import LAB, ROOT, Bench
from test_submissions import needs_sandbox

from chatroom_lab import grader_case, master_connection

SERVER = 'exec "%s" student.py plain "$@"\n' % sys.executable


@needs_sandbox
class Verdicts(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("cases"))
        os.mkdir(self.path("ann"))
        shutil.copy(os.path.join(LAB, "student.py"), self.path("ann"))
        self.write("ann/process", "#!/bin/sh\n" + SERVER)
        self.case("0 start 1 10000\n0 alive\n", "alive 0\n")

    def case(self, script, output):
        self.write("cases/one.input", script)
        self.write("cases/one.output", output)

    def expect(self, points, reason="", options=(), **variables):
        """Marks the submission, and returns what the grader printed."""
        _, out, err = self.run_tool("grading.py", [
            self.path("cases"), "--submission", self.path("ann"), "--connect-after", "0.01",
            "--report", self.path("report.json")] + list(options), **variables)
        with open(self.path("report.json")) as source:
            row, = json.load(source)
        self.assertEqual(row["points"], points, out + err)
        self.assertIn(reason, row["reason"])
        self.assertIn(reason.encode("ascii"), out)
        return out

    def test_programs_may_be_empty(self):
        self.write("ann/build", "")
        self.write("ann/stopall", "")
        self.expect(1, options=["--strict"])

    def test_a_build_without_a_first_line_may_make_the_process(self):
        os.rename(self.path("ann/process"), self.path("ann/source"))
        self.write("ann/build", b"\xef\xbb\xbfcp source process\r\n")
        self.expect(1)

    def test_a_process_that_leaves_no_server_gets_no_points(self):
        self.write("ann/process", "#!/bin/sh\n(setsid false &)\n")
        self.expect(0, "server 0 ended with status 0 during startup")

    def test_a_folder_called_build_is_no_program(self):
        os.mkdir(self.path("ann/build"))
        self.expect(1)

    def test_stopall_removes_old_state_and_may_kill_the_master(self):
        self.write("ann/old.log", "")
        self.write("ann/process", "#!/bin/sh\ntest -e old.log || " + SERVER)
        self.write("ann/stopall", '#!/bin/sh\nrm -f old.log\ntest -z "$LAB_MASTER" || kill -9 $PPID\n')
        self.case("0 start 1 10000\n0 get chatLog\n", "chatLog a\n")
        self.expect(1, options=["--strict"])

    def test_the_reason_and_the_last_words_show_after_much_output(self):
        self.write("ann/process", "#!/bin/sh\nseq 500\necho out of ideas\nexit 4\n")
        self.assertIn(b"out of ideas\n", self.expect(0, "server 0 ended with status 4 during startup"))

    def test_an_exceeded_limit_shows_after_much_output(self):
        hog = "x = b'x' * (200 << 20); import time; time.sleep(60)"
        self.write("ann/process", '#!/bin/sh\nseq 500\nprintf x\n"%s" -c "%s"\n' % (sys.executable, hog))
        self.expect(0, "more than 100 MiB of memory", ["--memory", "100"])

    def test_what_a_server_prints_is_no_error_of_the_master(self):
        self.write("ann/process", "#!/bin/sh\necho 'Timeout!'\n" + SERVER)
        self.case("0 start 1 10000\n0 dance\n", "")
        self.write("cases/one.errors", "Invalid command: 0 dance\n")
        self.expect(1)

    def test_an_endless_log_is_trimmed(self):
        with open(self.path("log"), "a+b") as log:
            log.truncate(3 * grader_case.KEPT_BYTES)
            grader_case.trim(log.fileno())
        self.assertAlmostEqual(os.path.getsize(self.path("log")), grader_case.KEPT_BYTES, delta=100)

    def test_a_master_that_does_not_start_gives_no_mark(self):
        self.expect(None, "No such file", ["--python", self.path("missing")])
        self.expect(None, "master.py did not start", ["--python", "true"])

    def test_a_master_that_fails_gives_no_mark(self):
        self.change("lab/master_base.py", "self.prepare()", "1 // 0")
        self.expect(None, "master.py failed: ZeroDivisionError")
        self.change("lab/master_base.py", "1 // 0", "os.kill(os.getpid(), 9)")
        self.expect(None, "master.py was stopped during the script")

    def test_a_machine_that_cannot_cut_links_gives_no_mark(self):
        self.write("lab/relays.py", "raise OSError('no namespaces')\n")
        self.case("0 cut 1\n", "alive 0\n")
        self.expect(None, "links cannot be cut here")

    def test_a_broken_case_gives_no_mark(self):
        self.case("0 alvie\n", "alive 0\n")
        self.expect(None, "one.input: Invalid command: 0 alvie")
        self.case("", "{'count'\n")
        self.expect(None, "the expected output is not valid")
        os.remove(self.path("cases/one.output"))
        self.expect(None, "one.output is missing")

    def test_a_case_has_the_configuration_of_the_teacher(self):
        self.case("127.0.0.1:5000 start 10000\n127.0.0.1:5000 get\n", "messages\n")
        self.write("cases/one.json", "teacher")
        self.write("ann/process", '#!/bin/sh\ngrep teacher "$1" && ' + SERVER)
        self.write("ann/one.json", "student")
        self.expect(1)
        os.remove(self.path("ann/one.json"))
        os.symlink(self.path("outside"), self.path("ann/one.json"))
        self.expect(1)
        self.assertFalse(os.path.exists(self.path("outside")))

    def test_an_installed_grader_names_no_scripts(self):
        def expect(points, reason, *options):
            self.assertNotIn(b".py", self.expect(points, reason, options, LAB_PROGRAM="chatroom"))

        self.case("0 alive\n", "")
        expect(0, "chatroom master ended with status 1", "--strict")
        expect(None, "chatroom master did not start", "--python", "true")
        expect(None, "sandbox: ", "--python", self.path("missing"))

    def test_a_link_to_a_hidden_or_missing_file_is_named(self):
        os.rename(self.path("ann/process"), self.path("cases/run"))
        for program in ("build", "process"):
            for target, state in ((self.path("cases/run"), "the sandbox hides"), ("../cases/run", "is not in")):
                os.symlink(target, self.path("ann", program))
                self.expect(0, "./%s is a symbolic link to %s, which %s" % (program, target, state))
                os.remove(self.path("ann", program))

    def test_the_master_names_a_dangling_link(self):
        os.symlink("gone", self.path("cases/process"))
        _, _, err = self.master(b"0 start 1 10000\n", ["--servers", self.path("cases")])
        self.assertIn(b"it is a symbolic link to gone", err)

    def test_a_link_to_a_visible_file_runs(self):
        os.rename(self.path("ann/process"), self.path("ann/run"))
        os.symlink("run", self.path("ann/process"))
        os.symlink("/bin/true", self.path("ann/build"))
        self.expect(1)

    def test_a_reply_without_a_newline_shows(self):
        self.write("ann/process", "#!/bin/sh\n" + SERVER.replace("plain", "unended"))
        self.change("lab/master_constants.py", "REPLY_LIMIT = 10.0", "REPLY_LIMIT = 3.0")
        self.expect(0, "within 3 s; server 0 sent no newline after `alive 0`")

    def test_an_incomplete_frame_shows_in_one_line(self):
        replies = master_connection.Replies()
        replies.feed(b"3-ack\n")
        self.assertEqual(replies.partial_hint("it"), "")
        replies.feed(b"9-ack\xff\n")
        self.assertEqual(replies.partial_hint("it"), r"; it sent an incomplete frame `9-ack\xff\x0a`")

    def with_reference(self):
        """Returns the grader's status and its last line."""
        status, out, _ = self.run_tool("grading.py", [
            self.path("cases"), "--submission", self.path("ann"), "--connect-after", "0.01", "--reference"],
            LAB_BINARY="")
        return status, out.splitlines()[-1]

    def test_a_reference_that_fails_fails_the_run(self):
        self.write("process", "#!/bin/sh\nexit 1\n", 0o755)
        self.assertEqual(self.with_reference(), (1, b"1 passed, 0 failed; the reference failed 1 of 1"))

    def test_the_reference_does_not_share_its_name_with_a_submission(self):
        self.write("process", "#!/bin/sh\nexit 1\n", 0o755)
        os.rename(self.path("ann"), self.path("reference"))
        self.run_tool("grading.py", [
            self.path("cases"), "--submission", self.path("reference"), "--connect-after", "0.01", "--reference",
            "--report", self.path("report.json")], LAB_BINARY="")
        with open(self.path("report.json")) as source:
            points = {row["submission"]: row["points"] for row in json.load(source)}
        self.assertEqual(points, {"our reference": 0, "reference": 1})

    def test_the_program_of_the_reference_may_be_in_a_hidden_folder(self):
        hidden = tempfile.mkdtemp(dir="/tmp")
        self.addCleanup(shutil.rmtree, hidden)
        shutil.copy(os.path.join(ROOT, "process"), self.folder)
        shutil.copy(os.path.join(LAB, "student.py"), self.folder)
        self.write(hidden + "/program", '#!/bin/sh\nshift\nexec "%s" "%s" plain "$@"\n'
                   % (sys.executable, self.path("student.py")), 0o755)
        os.makedirs(self.path("target/release"))
        os.symlink("program", hidden + "/link")
        os.symlink(hidden + "/link", self.path("target/release/chatroom"))
        self.assertEqual(self.with_reference(), (0, b"1 passed, 0 failed"))
