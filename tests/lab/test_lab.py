# -*- coding: utf-8 -*-
"""Tests master.py and grading.py with servers that behave and with servers that do not.

Runs under Python 2.7 and 3: `python3 -m unittest discover tests/lab`.
"""
import codecs
import fcntl
import os
import resource
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import unittest

from bench import Bench, FAKE, ROOT, possible

from chatroom_lab import (grader_addresses, grader_case, master_commands, master_connection, master_constants,
                          master_errors, master_signals, master_waits)

PAIR = b"0 start 2 10000\n1 start 2 10001\n"
# A master that gets a signal just after `Popen.poll` has taken its lock. The alarm ends it if it hangs.
INTERRUPTED_POLL = """
import os, signal, sys, master

def interrupt(frame, event, function):
    if event == "c_return" and function.__name__ == "acquire" and frame.f_globals["__name__"] == "subprocess":
        os.kill(os.getpid(), signal.SIGTERM)

signal.alarm(20)
sys.setprofile(interrupt)
sys.exit(master.main([]))
"""


def children(parent):
    """Returns the state of each child of a process, by process id, as in /proc."""
    found = {}
    for name in os.listdir("/proc"):
        try:
            with open(os.path.join("/proc", name, "stat"), "rb") as source:
                state, ppid = source.read().rsplit(b")", 1)[1].split()[:2]
        except (IOError, OSError, IndexError):
            continue    # not a process, or gone
        if name.isdigit() and int(ppid) == parent:
            found[int(name)] = state.decode("ascii")
    return found


def fed_in_pieces(reader, stream):
    """Yields a new reader for each size of pieces, after it was fed the stream in these."""
    for size in range(1, len(stream) + 1):
        fed = reader()
        for at in range(0, len(stream), size):
            fed.feed(stream[at:at + size])
        yield fed


class Parsing(unittest.TestCase):
    def error(self, line):
        with self.assertRaises(master_errors.LabError) as caught:
            master_commands.parse(line)
        return caught.exception.message

    def test_each_command_is_parsed(self):
        self.assertEqual(master_commands.parse(b"2 start 3 10000"),
                         master_commands.Command("start", 2, n=3, port=10000))
        self.assertEqual(master_commands.parse(b"0 get"), master_commands.Command("get", 0))
        self.assertEqual(master_commands.parse(b"7 alive"), master_commands.Command("alive", 7))
        self.assertEqual(master_commands.parse(b"7 crash"), master_commands.Command("crash", 7))
        self.assertEqual(master_commands.parse(b"sleep 20"), master_commands.Command("sleep", ms=20.0))
        self.assertEqual(master_commands.parse(b"exit"), master_commands.Command("exit"))

    def test_a_text_keeps_its_blanks_and_bytes(self):
        self.assertEqual(master_commands.parse(b"0 broadcast  a  b\xff").text, b" a  b\xff")

    def test_blanks_around_a_line_are_dropped(self):
        self.assertEqual(master_commands.parse(b" \t0  broadcast a b \r"),
                         master_commands.Command("broadcast", 0, text=b"a b"))

    def test_an_unknown_command_is_reported(self):
        for line in (b"0 dance", b"0", b"get", b"0 get x", b"0 broadcast", b"0 start 1", b"sleep x",
                     b"sleep nan", b"sleep -1", b"0 start 0 10000", b"0 start 1 10000 x"):
            self.assertEqual(self.error(line), b"Invalid command: " + line)

    def test_an_invalid_id_is_reported(self):
        for pid in (b"x", b"-1", b"+1", b"1_0", b"1.0", b"9999999999", u"\u0663".encode("utf-8")):
            self.assertEqual(self.error(pid + b" get"), b"Invalid pid: " + pid)
        self.assertEqual(self.error(b"3 start 3 10000"), b"Invalid pid: 3")

    def test_an_invalid_port_is_reported(self):
        for port in (b"x", b"9999", b"65536", b"-1", b"10000x", b"999999999999"):
            self.assertEqual(self.error(b"0 start 1 " + port), b"Invalid port: " + port)

    def test_lines_do_not_depend_on_chunk_boundaries(self):
        stream = b"a\n\nbc\n\xff d\nrest"
        for lines in fed_in_pieces(master_connection.Lines, stream):
            self.assertEqual(list(lines.complete), [b"a", b"", b"bc", b"\xff d"])
            self.assertEqual(lines.take_partial(), b"rest")


    def test_payloads_with_their_length_are_replies_too(self):
        stream = b"10-ack commit13-coordinator 0\n8-resp a\nbalive 0\n\nmessages 1-2\n"
        for replies in fed_in_pieces(master_connection.Replies, stream):
            self.assertEqual([reply for reply in replies.complete if reply],
                             [b"ack commit", b"coordinator 0", b"resp a\nb", b"alive 0", b"messages 1-2"])
            self.assertEqual(replies.take_partial(), b"")
        replies.feed(b"12 monkeys\n10-ack")
        self.assertEqual((replies.complete.pop(), replies.take_partial()), (b"12 monkeys", b"10-ack"))


class Waiting(unittest.TestCase):
    def test_descriptors_above_1023_can_be_polled(self):
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if soft < 1100:
            resource.setrlimit(resource.RLIMIT_NOFILE, (1100, hard))
            self.addCleanup(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        source, sink = os.pipe()
        high = fcntl.fcntl(source, fcntl.F_DUPFD, 1024)
        for each in (source, sink, high):
            self.addCleanup(os.close, each)
        self.assertRaises(master_errors.TimedOut, master_waits.ready, high, master_waits.now() + 0.01)
        os.write(sink, b"x")
        self.assertEqual(master_waits.ready(high, master_waits.now() + 10), select.POLLIN)


class Commands(Bench):
    def test_only_replies_are_printed(self):
        status, out, err = self.master(PAIR + b"0 alive\n0 broadcast x\n0 get\n1 get\n\nexit\n0 get\n")
        self.assertEqual((status, out, err), (0, b"alive 0,1\nmessages x\nmessages \n", b""))

    def test_text_is_kept_byte_for_byte(self):
        text = u"gr\u00fc\u00df ".encode("utf-8") + b"\xff\xfe\x00\x01, \t end"
        _, out, _ = self.master(b"0 start 1 10000\n0 broadcast  " + text + b"\n0 get\n")
        self.assertEqual(out, b"messages  " + text + b"\n")

    def test_lines_of_megabytes_work(self):
        text = b"0123456789abcdef" * 200000
        _, out, _ = self.master(b"0 start 1 10000\n0 broadcast " + text + b"\n0 get")
        self.assertEqual(out, b"messages " + text + b"\n")

    def test_a_crashed_server_can_be_restarted(self):
        status, out, _ = self.master(PAIR + b"1 crash\n0 alive\n1 start 2 10001\n0 alive\n")
        self.assertEqual((status, out), (0, b"alive 0\nalive 0,1\n"))

    def test_start_waits_for_a_late_listener(self):
        status, out, _ = self.master(PAIR + b"1 alive\n", modes="1:slow-start")
        self.assertEqual((status, out), (0, b"alive 0,1\n"))

    def test_debug_logs_to_standard_error_only(self):
        status, out, err = self.master(b"0 start 1 10000\n0 alive\n", ["debug"])
        self.assertEqual((status, out), (0, b"alive 0\n"))
        self.assertIn(b"server 0 operational after", err)

    def test_help_names_every_command(self):
        status, out, _ = self.master(b"", ["--help"])
        self.assertEqual(status, 0)
        for verb in (b"start", b"get", b"alive", b"broadcast", b"crash", b"sleep", b"exit"):
            self.assertIn(verb, out)

    def test_a_line_that_begins_with_a_number_sign_is_a_comment(self):
        script = b"# 0 dance\n" + PAIR + b"  \t#\n#exit\n0 broadcast # x\n0 get\n"
        self.assertEqual(self.master(script), (0, b"messages # x\n", b""))

    def test_replies_are_not_escaped_without_a_terminal(self):
        text = b"\x1b[2J \x9b \xe2\x80\xae \r."
        _, out, _ = self.master(b"0 start 1 10000\n0 broadcast " + text + b"\n0 get\n")
        self.assertEqual(out, b"messages " + text + b"\n")

    def test_servers_of_others_run_in_their_folder(self):
        os.mkdir(self.path("theirs"))
        shutil.copy(FAKE, self.path("theirs"))
        self.write("theirs/process", '#!/bin/sh\nexec "%s" fake_server.py "$@"\n' % sys.executable, 0o755)
        self.write("theirs/stopall", "#!/bin/sh\n: >stopped\n", 0o755)
        status, out, err = self.master(PAIR + b"1 alive\n", ["--servers", self.path("theirs"), "--connect-after", ".1"])
        self.assertEqual((status, out, err), (0, b"alive 0,1\n", b""))
        self.assertTrue(os.path.exists(self.path("theirs", "stopped")))

    def test_a_script_may_come_from_windows(self):
        script = (PAIR + b"0 broadcast " + u"gr\u00fc\u00df".encode("utf-8") + b"\n0 get\n").replace(b"\n", b"\r\n")
        text = script.decode("utf-8")
        for saved in (codecs.BOM_UTF8 + script, text.encode("utf-16"), text.encode("utf-16-le")):
            status, out, err = self.master(saved)
            self.assertEqual((status, out, err), (0, u"messages gr\u00fc\u00df\n".encode("utf-8"), b""))

    def test_a_slow_pipe_does_not_change_the_lab(self):
        script = "(echo 0 start 1 10000; sleep 0.3; echo -1 add a A; echo 0 crash) | exec \"$@\""
        tool = subprocess.Popen(["sh", "-c", script, "sh", sys.executable, self.path("master.py"), "debug"],
                                stderr=subprocess.PIPE, env=self.environment())
        err = tool.communicate()[1]
        self.assertEqual(tool.returncode, 0, err)

    def test_a_different_grid_size_causes_a_warning(self):
        status, out, err = self.master(b"0 start 2 10000\n1 start 3 10001\n0 alive\n")
        self.assertEqual((status, out), (0, b"alive 0,1\n"))
        self.assertEqual(err, b"warning: server 1 is started for a grid of 3, but server 0 for one of 2:"
                              b" all servers of a grid need the same N\n")

    def test_no_server_outlives_the_master(self):
        self.master(PAIR)
        self.assertEqual(self.living(), [])

    def test_a_server_that_ignores_sigterm_is_killed(self):
        self.assertEqual(self.master(PAIR, modes="0:ignore-sigterm")[0], 0)
        self.assertEqual(self.living(), [])

    def running(self, command=(), script=PAIR, **more):
        """Starts a master whose servers run, and which waits for further commands."""
        running = subprocess.Popen(list(command) + [sys.executable, self.path("master.py")],
                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self.environment(**more))
        for stream in (running.stdin, running.stdout):
            self.addCleanup(stream.close)
        self.addCleanup(lambda: running.poll() is None and running.kill())
        running.stdin.write(script + b"1 alive\n")
        running.stdin.flush()
        self.assertEqual(running.stdout.readline(), b"alive 0,1\n")
        return running

    def test_each_signal_that_ends_the_master_ends_the_servers_too(self):
        for which in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
            running = self.running()
            running.send_signal(which)
            running.wait()
            self.assertEqual(running.returncode, 128 + which)
            self.assertEqual(self.living(), [])

    def test_many_signals_at_once_leave_no_server(self):
        for gap in range(8):
            running = self.running()
            # Signals arrive while the servers are being ended, and during the command before that.
            running.stdin.write(b"1 crash\n1 start 2 10001\n")
            running.stdin.flush()
            for _ in range(12):
                try:
                    running.send_signal(signal.SIGINT)
                except OSError:
                    break
                time.sleep(gap * 0.0002)
            running.wait()
            self.assertEqual(running.returncode, 128 + signal.SIGINT)
            self.assertEqual(self.living(), [])

    def test_signals_during_a_start_leave_no_server(self):
        self.write("process", '#!/bin/sh\necho $$ >"%s/made-$1"\nfor _ in 1 2 3 4 5; do kill -INT $PPID; done\n'
                              'exec "%s" "%s" "$@"\n' % (self.grid, sys.executable, FAKE), 0o755)
        for _ in range(10):
            self.assertEqual(self.master(PAIR)[0], 128 + signal.SIGINT)
            self.assertEqual(self.living(), [])

    @unittest.skipIf(sys.version_info < (3,), "needs Python 3, which takes a lock to poll a process")
    def test_a_signal_while_a_server_is_polled_ends_the_run(self):
        self.write("interrupted.py", INTERRUPTED_POLL)
        self.assertEqual(self.run_tool("interrupted.py", [], PAIR)[0], 128 + signal.SIGTERM)
        self.assertEqual(self.living(), [])

    def test_a_signal_is_raised_again_if_it_was_lost(self):
        signals = master_signals.Signals()
        self.assertRaises(master_signals.Signalled, signals.handle, signal.SIGTERM, None)
        signals.handle(signal.SIGINT, None)
        signals.raised -= master_constants.RAISE_AGAIN
        self.assertRaises(master_signals.Signalled, signals.handle, signal.SIGINT, None)
        signals = master_signals.Signals()
        with self.assertRaises(master_signals.Signalled):
            with signals:
                signals.handle(signal.SIGTERM, None)
                reached = True
        self.assertTrue(reached)

    def test_processes_left_in_a_servers_group_are_killed(self):
        self.write("process", '#!/bin/sh\nsleep 600 &\necho $! >"%s/left-$1"\nexec "%s" "%s" "$@"\n'
                   % (self.grid, sys.executable, FAKE), 0o755)
        self.assertEqual(self.master(PAIR + b"sleep 500\n")[0], 0)
        self.assertEqual(len([name for name in os.listdir(self.grid) if name.startswith("left")]), 2)
        self.assertEqual(self.living(), [])

    def test_stopall_gets_the_mark_of_the_master(self):
        self.write("process", '#!/bin/sh\necho "$LAB_MASTER" >>"%s"\nexec "%s" "%s" "$@"\n'
                   % (self.path("marks"), sys.executable, FAKE), 0o755)
        self.write("stopall", '#!/bin/sh\necho "$LAB_MASTER" >>"%s"\n' % self.path("marks"), 0o755)
        self.assertEqual(self.master(PAIR, LAB_MASTER="x")[0], 0)
        self.assertEqual(self.master(PAIR)[0], 0)
        with open(self.path("marks")) as kept:
            marks = kept.read().split()
        self.assertEqual([marks.count(mark) for mark in marks], [3] * 6)

    @unittest.skipUnless(possible("-pf", "--mount-proc"), "no PID namespace can be made here (unshare -pf --mount-proc)")
    def test_as_pid_1_it_reaps_orphans(self):
        # Each start leaves an orphan that exits at once.
        self.write("process", '#!/bin/sh\n(true & )\nexec "%s" "%s" "$@"\n' % (sys.executable, FAKE), 0o755)
        inside = ["unshare", "-pf", "--mount-proc"]
        running = self.running(inside)
        init, = children(running.pid)
        # An orphan may exit after its server has answered.
        until = time.time() + 20
        while "Z" in children(init).values() and time.time() < until:
            time.sleep(0.01)
        zombies = [pid for pid, state in children(init).items() if state == "Z"]
        running.stdin.write(b"exit\n")
        running.stdin.flush()
        running.wait()
        self.assertEqual((running.returncode, zombies), (0, []))
        running = self.running(inside)
        os.kill(next(iter(children(running.pid))), signal.SIGTERM)
        running.wait()
        self.assertEqual(running.returncode, 128 + signal.SIGTERM)


class Failures(Bench):
    def fails(self, messages, script, modes="", arguments=(), out=b"", **more):
        """Runs a script that must fail with these messages, one a line. Returns its standard
        error."""
        status, printed, err = self.master(script, arguments, modes, **more)
        reported = [line for line in err.split(b"\n") if line.startswith(grader_case.ERROR_PREFIXES)]
        self.assertEqual((status, reported, printed), (1, messages, out), err)
        return err

    def test_a_wrong_command_does_not_end_the_run(self):
        self.fails([b"Invalid command: 0 dance"], b"0 start 1 10000\n0 dance\n0 alive\n", out=b"alive 0\n")

    def test_an_error_names_its_line_and_its_cause(self):
        space, dash = u"\u00a0".encode("utf-8"), u"\u2212".encode("utf-8")
        for script, message, hint in (
                (b"\n# x\n0 start", b"Invalid command: 0 start", b"line 3: did you mean `0 start N PORT`?"),
                (b"0" + space + b"alive", b"Invalid command: 0" + space + b"alive",
                 b"line 1: the character U+00A0 (no-break space) does not belong in a command"),
                (b"0 start" + space + b"1 10000", b"Invalid command: 0 start" + space + b"1 10000",
                 b"line 1: the character U+00A0 (no-break space) does not belong in a command"),
                (b"0 alive\n-1 add a A", b"Invalid pid: -1",
                 b"line 2: it belongs to the lab commit: start `python3 master.py --lab commit`"),
                (b"0 start 1 10000\r0 get", b"Invalid command: 0 start 1 10000\r0 get",
                 b"line 1: it has several lines that end with CR: save the script with the line ends of Linux"),
                (dash + b"1 add a A\n-1 add a A", b"Invalid pid: " + dash + b"1",
                 b"line 1: the character U+2212 (minus sign) does not belong in a command")):
            _, _, err = self.master(script + b"\n", ["--timeout", "2"])
            self.assertIn(message + b"\n  " + hint + b"\n", err)

    def test_a_script_with_line_ends_of_windows_cannot_run_as_a_server(self):
        for text, cause in ((b"#!/bin/sh\r\nexit\r\n", b"its lines end as on Windows (CR LF)"),
                            (b"#!/no/such/python\n", b"interpreter in its first line is missing: #!/no/such/python"),
                            (b"echo\n", b"a script begins with a line such as #!/bin/sh")):
            self.write("process", text, 0o755)
            self.assertIn(cause, self.fails([b"Master or testcase error!"], b"0 start 1 10000\n"))

    def test_a_command_to_a_missing_server_is_an_error(self):
        for verb in (b"get", b"alive", b"broadcast x", b"crash"):
            self.fails([b"Master or testcase error!"], b"0 " + verb + b"\n")

    def test_an_exit_during_startup_is_reported_at_once(self):
        began = time.time()
        err = self.fails([b"Master or testcase error!"], b"0 start 1 10000\n", "0:exit-at-start",
                         ["--start-limit", "60"])
        self.assertIn(b"status 3", err)
        self.assertLess(time.time() - began, 30)

    def test_a_missing_process_file_is_reported(self):
        os.remove(self.path("process"))
        err = self.fails([b"Master or testcase error!"], b"0 start 1 10000\n")
        self.assertIn(b"No such file", err)

    def test_a_server_that_never_listens_exceeds_the_start_limit(self):
        err = self.fails([b"Master or testcase error!"], b"0 start 1 10000\n0 get\n", "0:no-listener",
                         ["--start-limit", "0.2"])
        self.assertIn(b"not operational after 0.2 s: it does not accept", err)

    def test_a_server_that_others_do_not_list_is_not_operational(self):
        err = self.fails([], PAIR + b"0 alive\n", "0:list-only-itself", ["--start-limit", "2"], out=b"alive 0\n")
        self.assertIn(b"server 1 is not operational after 2 s: not listed by server 0", err)

    def test_a_server_that_does_not_list_others_is_not_operational(self):
        err = self.fails([], PAIR, "1:list-only-itself", ["--start-limit", "2"])
        self.assertIn(b"server 1 is not operational after 2 s: it does not list", err)

    def test_an_undetected_crash_is_an_error(self):
        err = self.fails([], PAIR + b"1 crash\n0 alive\n", "0:list-dead-servers", out=b"alive 0,1\n")
        self.assertIn(b"server 1 is still listed after 1 s by server 0", err)

    def test_a_taken_port_is_reported(self):
        err = self.fails([b"Invalid port: 10000"], b"0 start 2 10000\n1 start 2 10000\n")
        self.assertIn(b"something already listens on " + self.host.encode() + b":10000", err)
        self.assertIn(b"; CHATROOM_HOST=127.0.0.2 gives the grid a separate address\n", err)

    def test_a_taken_link_port_is_reported(self):
        listener = socket.socket()
        self.addCleanup(listener.close)
        listener.bind((self.host, 3456))
        listener.listen(1)
        err = self.fails([b"Master or testcase error!"], b"1 start 2 10000\n", "1:exit-at-start",
                         CHATROOM_BASE_PORT="3455")
        self.assertIn(b"something listens on its link port, " + self.host.encode() + b":3456; CHATROOM_HOST=", err)

    def test_a_full_standard_error_does_not_block_the_run(self):
        source, sink = os.pipe()
        self.addCleanup(os.close, source)
        # Once completely full, and once with less room than one message needs.
        for room in (0, 100):
            fcntl.fcntl(sink, fcntl.F_SETFL, fcntl.fcntl(sink, fcntl.F_GETFL) | os.O_NONBLOCK)
            try:
                while True:
                    os.write(sink, b"x")
            except OSError:
                pass
            os.read(source, room)
            fcntl.fcntl(sink, fcntl.F_SETFL, fcntl.fcntl(sink, fcntl.F_GETFL) & ~os.O_NONBLOCK)
            began = time.time()
            running = subprocess.Popen([sys.executable, self.path("master.py")], stdin=subprocess.PIPE, stderr=sink,
                                       stdout=subprocess.PIPE, env=self.environment("0:exit-at-start"))
            timer = threading.Timer(40, running.kill)
            timer.start()
            out, _ = running.communicate(b"0 start 1 10000\n" * 50)
            timer.cancel()
            self.assertEqual((running.returncode, out), (1, b""))
            self.assertLess(time.time() - began, 40)
        os.close(sink)

    def test_an_unread_standard_output_exceeds_the_time_limit(self):
        source, sink = os.pipe()
        self.addCleanup(os.close, source)
        script = b"0 start 1 10000\n0 broadcast " + b"x" * 300000 + b"\n0 get\n"
        running = subprocess.Popen([sys.executable, self.path("master.py"), "--timeout", "3"], stdin=subprocess.PIPE,
                                   stdout=sink, stderr=subprocess.PIPE, env=self.environment())
        os.close(sink)
        timer = threading.Timer(40, running.kill)
        timer.start()
        _, err = running.communicate(script)
        timer.cancel()
        self.assertEqual(running.returncode, 1)
        self.assertTrue(err.startswith(b"Timeout!"), err)
        self.assertEqual(self.living(), [])

    def test_a_hanging_stopall_is_reported(self):
        self.write("stopall", "#!/bin/sh\nexec sleep 600\n", 0o755)
        err = self.fails([], b"0 start 1 10000\n")
        self.assertIn(b"./stopall did not end within 10 s and was killed", err)

    def test_a_second_start_is_reported(self):
        self.fails([b"Invalid pid: 0"], b"0 start 2 10000\n0 start 2 10001\n")

    def test_an_incomplete_reply_is_reported(self):
        self.fails([b"Invalid Response: messages ha"], b"0 start 1 10000\n0 get\n0 alive\n", "0:partial-reply",
                   out=b"alive 0\n")

    def test_an_unknown_reply_is_reported(self):
        self.fails([b"Invalid Response: what?"], b"0 start 1 10000\n0 get\n0 alive\n", "0:invalid-reply",
                   out=b"alive 0\n")

    def test_a_refused_broadcast_does_not_answer_the_next_get(self):
        self.fails([b"Invalid Response: error not today"], b"0 start 1 10000\n0 broadcast x\n0 get\n",
                   "0:refuse-broadcasts", out=b"messages \n")

    def test_a_refused_last_broadcast_is_reported_at_exit(self):
        self.fails([b"Invalid Response: error not today"] * 2,
                   b"0 start 1 10000\n0 broadcast x\n0 broadcast y\n", "0:refuse-broadcasts")

    def test_an_unexpected_exit_is_reported_and_allows_a_restart(self):
        script = PAIR + b"1 get\n1 get\n1 start 2 10001\n1 alive\n"
        err = self.fails([b"Master or testcase error!"] * 2, script, "1:exit-on-get", out=b"alive 0,1\n")
        self.assertIn(b"server 1 ended unexpectedly with status 7", err)

    def test_an_unnoticed_exit_is_reported_later(self):
        script = PAIR + b"1 get\nsleep 1000\n"
        for more, out in ((b"", b""), (b"1 start 2 10001\n1 alive\n", b"alive 0,1\n")):
            err = self.fails([b"Master or testcase error!"], script + more, "1:exit-after-get",
                             out=b"messages \n" + out)
            self.assertIn(b"server 1 ended unexpectedly with status 7", err)

    def test_a_failed_shutdown_is_reported(self):
        err = self.fails([b"Master or testcase error!"], PAIR, "1:fail-on-sigterm")
        self.assertIn(b"server 1 ended with status 7 after SIGTERM", err)

    def test_no_answer_is_a_timeout_that_ends_the_run(self):
        script = b"0 start 1 10000\n0 get\n0 alive\n"
        self.fails([b"Timeout!"], script, "0:no-reply", ["--timeout", "2"])
        self.fails([b"Timeout!"], script, "0:no-reply", CHATROOM_TIMEOUT="2")

    def test_a_sleep_past_the_limit_is_a_timeout(self):
        self.fails([b"Timeout!"], b"sleep 600000\n", arguments=["--timeout", "0.2"])

    def test_a_closed_standard_output_ends_the_run_silently(self):
        began = time.time()
        self.assertEqual(self.redirected(["master.py"], "", b"0 start 1 10000\n0 get\nsleep 60000\n"),
                         (1, b""))
        self.assertLess(time.time() - began, 50)
        self.assertEqual(self.living(), [])

    def test_unusable_standard_streams_are_reported(self):
        for redirection, said in (
                ("<&-", b"standard input is closed: give it a file, such as /dev/null"),
                (">&-", b"standard output is closed: give it a file, such as /dev/null"),
                (">/dev/full", b"cannot print: No space left on device"),
                ("0>/dev/null", b"cannot read commands: Bad file descriptor")):
            self.assertEqual(self.redirected(["master.py"], redirection, b"0 start 1 10000\n0 get\n"),
                             (1, b"master.py: " + said + b"\n"))
        self.assertEqual(self.living(), [])

    def test_unprinted_errors_still_set_the_status(self):
        self.assertEqual(self.redirected(["master.py"], "2>/dev/full", b"0 dance\nsleep 0\n"), (1, b""))

    def test_wrong_options_have_status_2(self):
        for arguments in (["--timeout", "0"], ["--start-limit", "soon"], ["loud"]):
            self.assertEqual(self.master(b"", arguments)[0], 2)

    def test_a_failed_build_is_reported(self):
        self.write("build", "#!/bin/sh\necho no compiler\nexit 1\n", 0o755)
        status, out, err = self.master(b"0 start 1 10000\n")
        self.assertEqual((status, out), (1, b""))
        self.assertIn(b"./build runs first", err)
        self.assertIn(b"no compiler", err)

    def test_a_missing_binary_is_built_first(self):
        self.write("build", "#!/bin/sh\ncd \"$(dirname \"$0\")\"\nmkdir -p target/release\n"
                            "echo made\n: > target/release/chatroom\n", 0o755)
        status, out, err = self.master(b"0 start 1 10000\n0 alive\n")
        self.assertEqual((status, out), (0, b"alive 0\n"))
        self.assertIn(b"made", err)
        self.assertEqual(self.master(b"")[2], b"")

    def test_only_what_the_lab_needs_is_built(self):
        self.write("build", "#!/bin/sh\ncd \"$(dirname \"$0\")\"\nmkdir -p target/lab\n"
                            "echo \"made [$*]\"\n: > target/lab/chatroom\n", 0o755)
        self.assertIn(b"made [--lab]", self.master(b"0 start 1 10000\n")[2])
        self.assertEqual(self.master(b"", ["--lab", "paxos"])[2], b"")
        self.assertIn(b"made []", self.master(b"", ["--lab", "ovid"])[2])


class Grading(Bench):
    def setUp(self):
        Bench.setUp(self)
        os.mkdir(self.path("cases"))

    def case(self, name, script, output=None, errors=None):
        for ending, text in ((".input", script), (".output", output), (".errors", errors)):
            if text is not None:
                self.write(os.path.join("cases", name + ending), text)

    def grade(self, *arguments, **more):
        return self.run_tool("grading.py", [self.path("cases")] + list(arguments), **more)

    def test_concurrent_cases_are_reported_in_order(self):
        for name, pause in (("b", 1), ("a", 300), ("d", 1), ("c", 100)):
            self.case(name, "sleep %d\n0 start 1 10000\n0 get\n" % pause, "\n messages \n\n")
        for jobs in ("1", "4"):
            status, out, err = self.grade("--jobs", jobs)
            self.assertEqual(out, b"a correct\nb correct\nc correct\nd correct\n4 passed, 0 failed\n", err)
            self.assertEqual(status, 0)

    def test_a_folder_may_have_any_name(self):
        os.rename(self.path("cases"), self.path("[a]*"))
        self.write(os.path.join("[a]*", "one.input"), "0 start 1 10000\n0 alive\n")
        self.write(os.path.join("[a]*", "one.output"), "alive 0\n")
        status, out, err = self.run_tool("grading.py", [self.path("[a]*")])
        self.assertEqual((status, out), (0, b"one correct\n1 passed, 0 failed\n"), err)

    def test_huge_files_are_refused_unread(self):
        self.case("script", "", "")
        self.case("output", "", "")
        for name in ("script.input", "output.output"):
            with open(self.path(os.path.join("cases", name)), "r+b") as huge:
                huge.truncate(1 << 31)
        status, out, _ = self.grade("--strict")
        self.assertEqual(status, 1)
        for name in (b"script.input", b"output.output"):
            self.assertIn(name + b" has 2147483648 bytes: expected a text of at most 256 MiB", out)

    def test_a_wrong_case_shows_the_difference(self):
        self.case("right", "0 start 1 10000\n0 alive\n", "alive 0")
        self.case("wrong", "0 start 1 10000\n0 alive\n", "alive 0,1")
        status, out, _ = self.grade()
        self.assertEqual(status, 1)
        lines = out.decode("ascii").splitlines()
        self.assertEqual(lines[:2], ["right correct", "wrong wrong"])
        self.assertIn("    -alive 0,1", lines)
        self.assertIn("    +alive 0", lines)
        self.assertEqual(lines[-1], "1 passed, 1 failed")

    def test_line_ends_and_marks_do_not_count(self):
        script, output = b"0 start 1 10000\n0 get\n0 alive\n", b"messages \nalive 0\n"
        self.case("windows", script, codecs.BOM_UTF8 + output.replace(b"\n", b"\r\n"))
        self.case("trimmed", script, b"messages\nalive 0")
        self.case("utf-16", script, output.decode("ascii").encode("utf-16"))
        self.case("error", b"0 dance\n0 get\n", b"", b"Invalid command: 0 dance\r\nMaster or testcase error!\r\n")
        self.assertEqual(self.grade()[1], b"error correct\ntrimmed correct\nutf-16 correct\nwindows correct\n"
                                          b"4 passed, 0 failed\n")

    def test_the_difference_of_long_lines_shows_where_they_differ(self):
        words = [b"word%d" % number for number in range(300)]
        self.case("long", b"0 start 1 10000\n0 broadcast " + b",".join(words) + b"\n0 get\n",
                  b"messages " + b",".join(words[:200] + [b"surprise"] + words[200:]))
        self.case("alike", u"0 start 1 10000\n0 broadcast caf\u00e9\n0 get\n".encode("utf-8"),
                  u"messages cafe\u0301".encode("utf-8"))
        lines = self.grade()[1].splitlines()
        self.assertIn(b"    -'messages cafe\\xcc\\x81'", lines)
        self.assertIn(b"    +'messages caf\\xc3\\xa9'", lines)
        expected, printed = [next(line for line in lines if line.startswith(start))
                             for start in (b"    -...", b"    +...")]
        self.assertIn(b"word199,surprise,word200", expected)
        self.assertIn(b"word199,word200", printed)

    def test_a_server_cannot_control_the_terminal(self):
        self.write("process", "#!/bin/sh\nprintf '\\033]0;title\\007\\n' >&2\nexit 1\n", 0o755)
        self.case("one", "0 start 1 10000\n", "alive 0")
        out = self.grade()[1]
        self.assertIn(b"\\x1b]0;title\\x07", out)
        self.assertNotIn(b"\x1b", out)

    def test_the_output_is_kept(self):
        self.case("one", "0 start 1 10000\n0 alive\n0 dance\n", "alive 0")
        self.case("two", "sleep 0\n", "alive")
        self.assertIn(os.path.realpath(self.path("test_output")).encode("utf-8") + b"/\n", self.grade()[2])
        with open(self.path("test_output", "one.output"), "rb") as kept:
            self.assertEqual(kept.read(), b"alive 0\n")
        with open(self.path("test_output", "one.stderr"), "rb") as kept:
            self.assertIn(b"Invalid command: 0 dance", kept.read())

    def test_expected_errors_must_be_reported(self):
        self.case("reported", "0 dance\n", "", "Invalid command: 0 dance\n")
        self.case("unreported", "sleep 0\n", "", "Invalid command: 0 dance\n")
        _, out, _ = self.grade()
        self.assertTrue(out.startswith(b"reported correct\nunreported wrong\n"), out)

    def test_a_status_counts_only_when_strict(self):
        self.case("one", "0 dance\n", "")
        self.assertEqual(self.grade()[0], 0)
        self.assertEqual(self.grade("--strict")[0], 1)

    def test_blanks_at_the_ends_of_lines_count_only_when_strict(self):
        self.case("one", "0 start 1 10000\n0 alive\n0 alive\n", "alive 0 \nalive 0\n")
        self.assertEqual(self.grade()[0], 0)
        self.assertEqual(self.grade("--strict")[0], 1)

    def test_a_missing_output_file_is_wrong(self):
        self.case("one", "sleep 0\n")
        status, out, _ = self.grade()
        self.assertEqual(status, 1)
        self.assertIn(b"one.output is missing", out)

    def test_one_case_can_be_chosen_and_repeated(self):
        self.case("one", "sleep 0\n", "")
        self.case("two", "sleep 0\n", "")
        status, out, _ = self.grade("--case", "two", "--repeat", "3")
        self.assertEqual((status, out), (0, b"two correct\n" * 3 + b"3 passed, 0 failed\n"))

    def test_a_run_without_cases_is_an_error(self):
        self.assertEqual(self.grade()[0], 1)
        self.case("one", "sleep 0\n", "")
        self.assertEqual(self.grade("--case", "other")[0], 1)

    def test_the_runtime_reaches_the_servers(self):
        self.write("process", "#!/bin/sh\necho \"$CHATROOM_RUNTIME $CHATROOM_HOST\" >&2\nexit 1\n", 0o755)
        self.case("one", "0 start 1 10000\n", "")
        self.grade("--runtime", "smol")
        with open(self.path("test_output", "one.stderr"), "rb") as kept:
            self.assertTrue(kept.read().startswith(b"smol 127."))

    def test_errors_of_the_grader_are_one_sentence(self):
        self.case("one", "sleep 0\n", "")
        for number in ("0", "-1", "x"):
            status, _, err = self.grade("--jobs", number)
            self.assertEqual(status, 2)
            self.assertIn(b"expected a number from 1\n", err)
        grader = ["grading.py", self.path("cases")]
        self.assertEqual(self.redirected(grader, ""), (1, b""))
        self.assertEqual(self.redirected(grader, ">/dev/full"),
                         (1, b"grading.py: cannot print: No space left on device\n"))
        self.assertEqual(self.redirected(grader, ">&-")[0], 1)
        status, _, err = self.grade(CHATROOM_BASE_PORT="x")
        self.assertEqual((status, err.splitlines()[-1]),
                         (2, b"grading.py: error: CHATROOM_BASE_PORT must be a number"))
        os.rename(self.path("test_output"), self.path("kept"))
        self.write("test_output", "")
        status, _, err = self.grade("--repeat", "2")
        self.assertEqual((status, err.count(b"\n")), (1, 1), err)
        self.assertIn(b" for the output: Not a directory", err)

    def test_an_interrupted_grader_leaves_no_server(self):
        self.case("one", PAIR + b"sleep 60000\n", "")
        self.case("two", PAIR + b"sleep 60000\n", "")
        for which, times in ((signal.SIGINT, 6), (signal.SIGTERM, 3), (signal.SIGQUIT, 1)):
            grader = subprocess.Popen([sys.executable, self.path("grading.py"), self.path("cases"), "--jobs", "2"],
                                      stdout=subprocess.PIPE, env=self.environment())
            self.addCleanup(grader.stdout.close)
            until = time.time() + 30
            while len(self.living()) < 4 and time.time() < until:
                time.sleep(0.02)
            for _ in range(times):
                grader.send_signal(which)
                time.sleep(0.001)
            grader.wait()
            self.assertEqual(grader.returncode, 128 + which)
            self.assertEqual(self.living(), [])

    def test_addresses_in_use_are_skipped(self):
        one, two = grader_addresses.Addresses(3000), grader_addresses.Addresses(3000)
        held = [addresses.take() for addresses in (one, two, one, two)]
        self.assertEqual(len(set(host for host, _ in held)), 4)
        for _, holder in held:
            holder.close()


class Scripts(unittest.TestCase):
    def test_every_script_of_the_lab_has_its_output(self):
        names = os.listdir(os.path.join(ROOT, "tests"))
        scripts = [name for name in names if name.endswith(".input")]
        self.assertGreaterEqual(len(scripts), 40)
        for name in scripts:
            self.assertIn(name[:-len("input")] + "output", names)


if __name__ == "__main__":
    unittest.main()
