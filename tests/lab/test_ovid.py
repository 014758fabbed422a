# -*- coding: utf-8 -*-
"""Tests master.py and grading.py for the lab ovid: its commands, and which configuration a case has."""
import os
import shutil
import tempfile
import unittest

import bench  # noqa: F401 (it sets the path)

from chatroom_lab import grader_case, labs, master_base, master_errors, ovid_lab


class Parser(ovid_lab.Ovid):
    """The part of a master for this lab that parses commands."""
    def __init__(self):     # pylint: disable=super-init-not-called
        self.boxes = {}


class Commands(unittest.TestCase):
    def test_each_command_is_parsed(self):
        for line, parsed in [
                (b"127.0.0.1:5000 start 10000", ("start", 5000, None, 65536, 10000)),
                (b"127.0.0.1:5000 get", ("get", 5000, None, None, None)),
                (b"127.0.0.1:5000 alive", ("alive", 5000, None, None, None)),
                (b"[::1]:5000 crash", ("crash", 5000, None, None, None)),
                (b"127.0.0.1:5000 broadcast  a b", ("broadcast", 5000, b" a b", None, None)),
                (b"127.0.0.1:5000 cut 127.0.0.1:5001 one-way", ("cut", 5000, b"one-way", 5001, None)),
                (b"127.0.0.1:5000 type 10 a b", ("type_line", 5000, [b"10", b"a b"], None, None)),
                (b"127.0.0.1:5000 show 10", ("show_line", 5000, [b"10"], None, None))]:
            self.assertEqual(tuple(Parser().parse(line)[:5]), parsed)

    def test_errors_repeat_the_line(self):
        for line, error in [
                (b"127.0.0.1:5000 jump", b"Invalid command: 127.0.0.1:5000 jump"),
                (b"127.0.0.1:5000", b"Invalid command: 127.0.0.1:5000"),
                (b"127.0.0.1:5000 type 10", b"Invalid command: 127.0.0.1:5000 type 10"),
                (b"127.0.0.1:5000 start 80", b"Invalid port: 80"),
                (b"127.0.0.1:65536 get", b"Invalid pid: 127.0.0.1:65536"),
                (b"0 get", b"Invalid pid: 0")]:
            with self.assertRaises(master_errors.LabError) as raised:
                Parser().parse(line)
            self.assertEqual(raised.exception.message, error)

    def test_addresses_show_the_lab(self):
        self.assertIs(labs.lab_of(b"127.0.0.1:5000 alive\n"), ovid_lab.Ovid)
        self.assertIs(labs.lab_of(b"0 broadcast 127.0.0.1:5000\n"), master_base.Master)


class Configurations(unittest.TestCase):
    def test_longest_name_counts(self):
        folder = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, folder)
        for name in ("a.json", "a_b.json", "c.json"):
            open(os.path.join(folder, name), "w").close()
        for case, name in [("a_b_c", "a_b.json"), ("a_c", "a.json"), ("b", None)]:
            found = grader_case.Case(case, folder, folder, None).configuration()
            self.assertEqual(found and os.path.basename(found), name)


if __name__ == "__main__":
    unittest.main()
