"""Tests that master.py asks no more of others' servers than the courses' masters do."""
import os
import re
import socket
import sys
import time

from bench import LAB, Bench

from chatroom_lab import master_base, master_connection, master_options, master_waits

# The pauses after commands are seconds long.
HURRIED = """
import sys
import master
from chatroom_lab import chain_lab, labs, master_base, paxos_lab
labs.SETTLE = labs.START_SETTLE = chain_lab.PAUSE = master_base.CRASH_LIMIT = 0.01
paxos_lab.ACK_LIMIT = paxos_lab.AGREE_LIMIT = paxos_lab.RESTART_PAUSE = paxos_lab.LEARN_LIMIT = 0.01
labs.DIE_LIMIT = chain_lab.DIE_LIMIT = paxos_lab.LEAVE_LIMIT = 30
sys.exit(master.main(sys.argv[1:]))
"""
START = b"0 start 1 10000\n"
STARTS = {"chat": START, "commit": START, "paxos": START, "chain": b"addReplica 10000\n",
          "ovid": b"127.0.0.1:5000 start 10000\n"}


class Habits(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("theirs"))
        self.write("hurried.py", HURRIED)

    def play(self, script, habit="plain", options=(), process="#!/bin/sh\nexec %s\n"):
        server = '"%s" "%s" %s "$@"' % (sys.executable, os.path.join(LAB, "student.py"), habit)
        self.write("theirs/process", process % server, 0o755)
        return self.run_tool("hurried.py", ["--servers", self.path("theirs"), "--connect-after", "0.01",
                                            "--start-limit", "30"] + list(options), script)

    def test_only_servers_of_others_get_the_pause_of_their_course(self):
        for name, lab in master_base.labs_module().LABS.items():
            pauses = [lab(master_options.arguments(options), None).connect_after
                      for options in ([], ["--servers", "/"])]
            self.assertEqual(pauses, [0, 2 if name == "chain" else 3])

    def test_every_lab_pauses_before_it_connects(self):
        for lab, start in STARTS.items():
            question = {"chat": b"0 get", "commit": b"0 get a", "paxos": b"0 get chatLog", "chain": b"get a",
                        "ovid": b"127.0.0.1:5000 get"}[lab]
            began = time.time()
            _, _, err = self.play(start + question, "clock",
                                  ["--lab", lab, "--connect-after", "0.6", "--server-output", "--no-probes"])
            self.assertGreaterEqual(float(re.search(br"connected at (\S+)", err).group(1)), began + 0.6, lab)

    def test_one_connection_is_enough(self):
        for habit in ("plain", "frames", "java"):
            self.assertEqual(self.play(START + b"0 alive\n0 pause\n0 resume\n0 get\n", habit),
                             (0, b"alive 0\nmessages \n", b""))

    def test_a_probe_hides_no_refusal(self):
        status, out, err = self.play(START + b"0 broadcast x\n0 pause\n0 resume\n0 get\n", "refuses")
        self.assertEqual((status, out), (1, b"messages \n"))
        self.assertIn(b"it refuses the broadcast in line 2", err)

    def test_a_row_without_a_reply_adds_a_command(self):
        for reply in ("", "-"):
            self.write("table.txt", "get | messages | print\ntell ID TEXT | %s | send\n" % reply)
            self.write("hurried.py", HURRIED.replace("sys.exit(", "from chatroom_lab import queries\n"
                                                     "queries.TABLE = %r\nqueries.QUERIES = queries.read_table()\n"
                                                     "sys.exit(" % self.path("table.txt")))
            played = self.play(START + b"0 tell 0  psst\n0 get\n", options=["--server-output", "--no-probes"])
            self.assertEqual(played, (0, b"messages \n", b"got tell 0  psst\ngot get\n"))

    def test_a_timeout_names_what_was_awaited_and_the_line_that_asked(self):
        for script, line, awaited in ((b"0 msg 8 a\n-1 waitForAck 8\n0 get chatLog\n", 3, b"`ack 8` from any server"),
                                      (b"0 msg 8 a\n-1 waitForAck 8\n", 3, b"`ack 8` from any server"),
                                      (b"0 add b B\n0 get a\n", 2, b"`ack commit` or `ack abort`"),
                                      (b"0 add a A\n0 get b\n", 3, b"`resp` from server 0")):
            err = self.play(START + script, options=["--timeout", "3"])[2]
            self.assertIn(b"line %d: the run took more than 3 s, waiting for %s\n" % (line, awaited), err)

    def test_the_time_limit_ends_commands_that_never_wait(self):
        status, _, err = self.play(START + b"0 broadcast x\n" * 1000000, options=["--timeout", "2"])
        self.assertEqual(status, 1)
        self.assertIn(b"the run took more than 2 s", err)

    def test_a_program_of_another_system_is_named_once(self):
        for head, system in ((b"\xcf\xfa\xed\xfe", b"macOS"), (b"\xca\xfe\xba\xbe\0\0\0\2", b"macOS"),
                             (b"MZ", b"Windows"), (b"\x7fELF", b"another processor")):
            self.write("theirs/process", head + b"\0" * 99, 0o755)
            err = self.master(START + b"0 msg 7 a\n", ["--servers", self.path("theirs"), "--fail-fast"])[2]
            self.assertIn(b"compiled for another system (" + system, err)
            self.assertEqual(err.count(b"  line "), 1, err)

    def test_the_chosen_lab_overrules_the_variable(self):
        self.write("theirs/process", '#!/bin/sh\necho "runs ${CHATROOM_PROTOCOL:-chat}" >&2; exit 1\n', 0o755)
        for lab in ("chat", "commit"):
            err = self.master(START, ["--servers", self.path("theirs"), "--lab", lab], CHATROOM_PROTOCOL="paxos")[2]
            self.assertIn(b"runs " + lab.encode("ascii"), err)

    def test_a_late_answer_to_a_probe_is_not_taken_for_a_reply(self):
        self.write("hurried.py", HURRIED.replace("sys.exit(", "from chatroom_lab import faults\n"
                                                 "faults.resume = lambda run, _: "
                                                 "faults.await_views(run, 0, 'resume')\nsys.exit("))
        _, out, err = self.play(START + b"0 resume\n0 get\n0 alive\n", "late", ["--no-probes"])
        self.assertEqual(out, b"messages \nalive 0\n")
        self.assertIn(b"server 0 does not answer", err)
        self.assertNotIn(b"Invalid Response", err)

    def test_a_server_gets_only_the_commands_of_the_script(self):
        for script, got in ((b"0 get\n", b"got get\n"),
                            (b"0 crashP1a\n0 get chatLog\n", b"got crashP1a\ngot get chatLog\n")):
            self.assertEqual(self.play(START + script, options=["--no-probes", "--server-output"])[2], got)

    def test_a_server_may_outlive_its_process_script(self):
        for process in ("#!/bin/sh\n%s &\n", "#!/bin/sh\nsetsid %s &\n", "nohup %s &\nexit 1\n"):
            played = self.play(START + b"0 alive\n0 crash\n" + START + b"0 get\n", process=process)
            self.assertEqual(played, (0, b"alive 0\nmessages \n", b""), process)
            self.assertRaises(socket.error, master_connection.dial, self.host, 10000, master_waits.now() + 5)

    def test_a_crash_may_leave_threads_or_helpers(self):
        for lab, script, habit, process in (
                ("commit", START + b"0 crash\n" + START, "lingers", "exec %s"),
                ("paxos", START + b"0 crash\n" + START, "plain", "sleep 60 &\n%s &"),
                ("chain", STARTS["chain"] + b"crash 0\n" + STARTS["chain"], "lingers", "%s &")):
            self.assertEqual(self.play(script, habit, ["--lab", lab], process), (0, b"", b""), lab)

    def test_only_the_first_two_words_of_a_reply_count(self):
        for script, out in ((START + b"0 add a A\n0 get a\n", b"A\n"), (STARTS["chain"] + b"get a\n", b"A\n"),
                            (START + b"0 msg 7 a\n-1 waitForAck 7\n0 get chatLog\n", b"chatLog a\n")):
            self.assertEqual(self.play(script, "frames"), (0, out, b""))

    def test_white_space_around_frames_is_no_reply(self):
        stream = b"7-alive 0\n7-alive 1\r\n8-alive 2\n\nalive 3\n9-messages 7-alive 4\n"
        for size in range(1, len(stream) + 1):
            replies = master_connection.Replies()
            for at in range(0, len(stream), size):
                replies.feed(stream[at:at + size])
            self.assertEqual(b"|".join(replies.complete), b"alive 0|alive 1|alive 2|alive 3|messages |alive 4")
