"""Tests that the written cases mark by the handout, and tell right from wrong."""
import glob
import os
import re
import shutil
import tempfile
import unittest

from bench import ROOT

from chatroom_lab import grader_selection
from chatroom_lab.expected_logs import ExpectedLogs
from chatroom_lab.handout import beyond_handout

TESTS = os.path.join(ROOT, "tests")
FOLDERS = [folder for folder in [TESTS] + glob.glob(os.path.join(TESTS, "*")) if grader_selection.all_cases(folder)]


def read(*path):
    with open(os.path.join(TESTS, *path), "rb") as source:
        return source.read()


class MarkingCases(unittest.TestCase):
    def setUp(self):
        self.cases = [os.path.join(folder, name) for folder in FOLDERS
                      for name in set(grader_selection.all_cases(folder)) - set(beyond_handout(folder))]
        self.assertGreater(len(self.cases), 150)

    def matching(self, ending, pattern):
        return [case for case in self.cases if re.search(pattern, read(case + ending))]

    def test_none_takes_a_port_of_the_peers(self):
        self.assertEqual(self.matching(".input", br"(start( \d+)?|addReplica) 2\d{4}\b"), [])

    def test_none_needs_our_errors_or_commands(self):
        self.assertEqual([case for case in self.cases if os.path.exists(case + ".errors")], [])
        self.assertEqual(self.matching(".input", br":\d+ (type|show) "), [])

    def test_none_expects_only_empty_replies(self):
        self.assertEqual(self.matching(".output", br"\A(NONE|messages|<>|\s)*\Z"), [])

    def test_every_expected_log_counts_its_words(self):
        self.assertEqual(self.matching(".output", br"(?m)^\{(?!.*'counted': True)"), [])

    def test_every_pattern_beyond_the_handout_names_a_case(self):
        for folder in filter(beyond_handout, FOLDERS):
            for pattern in re.findall(r"(?m)^[^#\s]+", read(folder, "beyond-handout").decode()):
                self.assertTrue(glob.glob(os.path.join(folder, pattern + ".input")), pattern)


class BeyondHandout(unittest.TestCase):
    def setUp(self):
        self.folder = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.folder)
        for name in ("a1", "a2", "b"):
            open(os.path.join(self.folder, name + ".input"), "w").close()

    def listed(self, text):
        with open(os.path.join(self.folder, "beyond-handout"), "wb") as out:
            out.write(text)
        return beyond_handout(self.folder)

    def test_the_list_is_optional(self):
        self.assertEqual(beyond_handout(self.folder), {})

    def test_the_first_matching_line_gives_the_reason(self):
        text = u"# b stays\r\n\r\na2.input  too long\r\na* too fast\r\ndeleted too slow".encode("utf-16")
        self.assertEqual(self.listed(text), {"a1": "too fast", "a2": "too long"})

    def test_a_line_needs_a_reason(self):
        with self.assertRaises(ValueError) as raised:
            self.listed(b"a1 why\nb\xff\n")
        self.assertIn("beyond-handout, line 2: b\\xff: expected a case", str(raised.exception))

    def test_an_unreadable_list_is_an_error(self):
        os.symlink("nowhere", os.path.join(self.folder, "beyond-handout"))
        with self.assertRaises(ValueError) as raised:
            beyond_handout(self.folder)
        self.assertIn("beyond-handout cannot be read", str(raised.exception))


class Logs(unittest.TestCase):
    def faults(self, expected, logs):
        return ExpectedLogs(expected).faults(b"".join(b"chatLog " + log + b"\n" for log in logs))

    def test_a_repeated_message_is_one_entry(self):
        expected = read("paxos/known_id.output")
        self.assertEqual(self.faults(expected, [b"once,more"] * 3), [])
        self.assertEqual(self.faults(expected, [b"once,more,once"] * 3), ["too often in the log: once"])

    def test_equal_words_are_two_entries(self):
        expected = read("paxos/equal_words.output")
        self.assertEqual(self.faults(expected, [b"same,same"] * 3), [])
        self.assertEqual(self.faults(expected, [b"same"] * 3), ["too seldom in the log: same"])

    def test_a_decided_slot_never_changes(self):
        expected = read("paxos-failures/acceptor_remembers.output")
        self.assertEqual(self.faults(expected, [b"one"] * 2 + [b"one,two"] * 2), [])
        self.assertEqual(self.faults(expected, [b"one"] * 2 + [b"two,one"] * 2),
                         ["chatLog two,one does not begin with the earlier chatLog one"])

    def test_the_form_of_the_course_compares_sets(self):
        self.assertEqual(self.faults(b"{'count': 1, 'mandatory': 'A,B'}\n" * 2, [b"A,B,A", b"B,A"]), [])

    def test_our_keys_are_booleans_of_python_or_json(self):
        expected = b'{"count": 1, "mandatory": "", "optional": "A", "counted": true}'
        self.assertEqual(self.faults(expected, [b"A,A"]), ["too often in the log: A"])
        self.assertIn("not valid", ExpectedLogs(expected.replace(b"true", b'"no"')).invalid())


if __name__ == "__main__":
    unittest.main()
