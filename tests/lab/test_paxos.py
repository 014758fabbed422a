# -*- coding: utf-8 -*-
"""Tests master.py and grading.py for the lab paxos: its commands, and what a case expects."""
import os
import unittest

from bench import Bench

from chatroom_lab import expected_logs, master_errors, paxos_lab


class Parsed(object):
    """The part of a master for this lab that parses commands."""
    parse = paxos_lab.Paxos.__dict__["parse"]


class Commands(unittest.TestCase):
    def parse(self, line):
        command = Parsed().parse(line)
        return command.verb, command.pid, command.text

    def test_each_command_is_parsed(self):
        for line, parsed in [
                (b"0 msg 7 hello", ("msg", 0, b"msg 7 hello")),
                (b"-1 waitForAck 7", ("wait_for_ack", -1, b"7")),
                (b"3 waitForAck 7", ("wait_for_ack", 3, b"7")),
                (b"2 get chatLog", ("chat_log", 2, None)),
                (b"1 crash", ("crash", 1, None)),
                (b"1 crashAfterP1b", ("arm", 1, b"crashAfterP1b")),
                (b"1 crashP1a", ("arm", 1, b"crashP1a")),
                (b"1 crashP2a  0 2", ("arm", 1, b"crashP2a 0 2")),
                (b"1 crashDecision 0", ("arm", 1, b"crashDecision 0"))]:
            self.assertEqual(self.parse(line), parsed)

    def test_invalid_commands_are_refused(self):
        for line in [b"0 msg 7", b"0 msg 7 two words", b"0 msg x y", b"-1 msg 7 a", b"-1 crash",
                     b"0 get", b"0 get all", b"1 crashAfterP1b 2", b"1 crashP1a x", b"1 crash 2",
                     b"x crash", b"1 broadcast a"]:
            self.assertRaises(master_errors.LabError, self.parse, line)


class Exiting(object):
    """A master and its only server, which refuses connections but whose process has yet to end."""
    arm = paxos_lab.Paxos.__dict__["arm"]
    foreign = False
    agreed_at = deadline = 0

    def __init__(self):
        self.endings = iter([False, False, True])

    def server(self, pid):
        return self

    def send(self, pid, text):
        pass

    def ask_log(self, pid):
        raise paxos_lab.LabError(b"Master or testcase error!", "cannot connect")

    def limit(self, seconds):
        return paxos_lab.now() + seconds

    def ended(self):
        return next(self.endings)


class Arming(unittest.TestCase):
    def test_a_server_may_crash_at_once_and_take_a_moment_to_exit(self):
        exiting = Exiting()
        exiting.arm(Parsed().parse(b"2 crashAfterP1b"))
        self.assertTrue(exiting.armed)


class Acknowledgements(Bench):
    def test_an_awaited_message_is_sent_again_until_it_is_acknowledged(self):
        script = b"0 start 1 10000\n0 msg 7 a\n0 waitForAck 7\n0 get chatLog\n"
        status, out, err = self.master(script, ["--lab", "paxos"], modes="0:ack-again")
        self.assertEqual((status, out, err), (0, b"chatLog a,a\n", b""))

    def test_a_start_and_a_msg_wait_as_in_the_course(self):
        # Server 0 acknowledges nothing before server 1 runs, so a start must not wait for that, and the
        # second msg not for the first.
        script = (b"0 start 2 10000\n0 msg 1 a\n0 msg 2 b\n-1 waitForAck 1\n-1 waitForAck 2\n1 start 2 10001\n"
                  b"0 get chatLog\n")
        status, out, err = self.master(script, modes="0:ack-with-peer")
        self.assertEqual((status, out, err), (0, b"chatLog a,b\n", b""))

    def test_a_message_that_was_never_sent_is_an_error_at_once(self):
        status, _, err = self.master(b"0 start 1 10000\n-1 waitForAck 7\n0 get chatLog\n")
        self.assertEqual(status, 1)
        self.assertIn(b"  line 2: no `msg 7 WORD` was sent, so nobody can acknowledge it\n", err)

    def test_the_log_can_be_printed_as_in_the_course(self):
        script = b"0 start 1 10000\n0 msg 7 a\n0 msg 8 b\n0 get chatLog\n"
        self.assertEqual(self.master(script, ["--bare-log"]), (0, b"a,b\n", b""))

    def test_a_server_that_does_not_crash_when_told_makes_the_case_wrong(self):
        os.mkdir(self.path("cases"))
        self.write("cases/stays.input", "0 start 1 10000\n0 msg 7 a\n0 crash\n")
        self.write("cases/stays.output", "")
        status, out, _ = self.run_tool("grading.py", [self.path("cases")], modes="0:ignore-crash")
        self.assertEqual(status, 1)
        self.assertTrue(out.startswith(b"stays wrong\n    a server did not crash when it was told to\n"), out)


class Expected(unittest.TestCase):
    def faults(self, printed):
        text = b"{'count': 2, 'mandatory': 'A,B', 'optional': 'C'}\n"
        self.assertTrue(expected_logs.ExpectedLogs.matches(text))
        return expected_logs.ExpectedLogs(text).faults(printed)

    def test_equal_logs_with_all_mandatory_words_are_correct(self):
        self.assertEqual(self.faults(b"chatLog A,B\nchatLog A,B\n"), [])
        self.assertEqual(self.faults(b"chatLog B,C,A\nchatLog B,C,A\n"), [])

    def test_each_fault_is_reported(self):
        for printed, words in [
                (b"chatLog A,B\n", "1 logs were printed: expected 2"),
                (b"chatLog A,B\nchatLog B,A\n", "two logs differ"),
                (b"chatLog A\nchatLog A\n", "missing from the log: B"),
                (b"chatLog A,B,D\nchatLog A,B,D\n", "unexpected in the log: D"),
                (b"messages A,B\nmessages A,B\n", "not a log")]:
            faults = self.faults(printed)
            self.assertTrue(any(words in fault for fault in faults), faults)

    def test_the_form_is_that_of_python_and_json(self):
        for text in (b'{"optional": "", "mandatory": "A, B", "count": 1}', b"{'count':1,'mandatory':'A,B',}",
                     b"{'count': 1, 'mandatory': \"B,A\", 'optional': ''}\r\n\r\n"):
            self.assertEqual(expected_logs.ExpectedLogs(text).faults(b"chatLog A,B\n"), [], text)
        fault, = expected_logs.ExpectedLogs(b"{'count': 1; 'mandatory': 'A'}").faults(b"chatLog A\n")
        self.assertIn("the expected output is not valid: {'count': 1; ", fault)

    def test_each_line_describes_the_next_logs(self):
        expected = expected_logs.ExpectedLogs(b"{'count': 2, 'mandatory': 'A'}\n{'count': 1, 'mandatory': 'A,B'}")
        self.assertEqual(expected.faults(b"chatLog A\nchatLog A\nchatLog A,B\n"), [])
        self.assertEqual(expected.faults(b"chatLog A\nchatLog A,B\nchatLog A,B\n"),
                         ["two logs differ: chatLog A and chatLog A,B"])

    def test_an_empty_log_is_valid(self):
        expected = expected_logs.ExpectedLogs(b"{'count': 1, 'mandatory': '', 'optional': ''}")
        self.assertEqual(expected.faults(b"chatLog \n"), [])

    def test_other_outputs_are_compared_exactly(self):
        self.assertFalse(expected_logs.ExpectedLogs.matches(b"messages a\n"))


if __name__ == "__main__":
    unittest.main()
