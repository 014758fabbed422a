"""Tests master.py and grading.py as modules that other programs import."""
import os
import re
import shutil
import subprocess
import sys
import unittest

from bench import LAB, ROOT, Bench

import grader_main
import grading
import master
import master_base
from chatroom_lab import NAMES
from test_submissions import needs_sandbox

IMPORT_ALL = """
import grading, master
for name in %r:
    __import__("chatroom_lab." + name)
""" % sorted(NAMES)


class EntryPoints(unittest.TestCase):
    def test_assignments_reach_the_code(self):
        for entry, part, name in ((master, master_base, "CRASH_LIMIT"), (grading, grader_main, "Case")):
            self.addCleanup(setattr, entry, name, getattr(entry, name))
            value = object()
            setattr(entry, name, value)
            self.assertIs(getattr(entry, name), value)
            self.assertIs(getattr(part, name), value)

    def test_every_way_to_load_them_offers_the_names(self):
        for program in ("from master import *; print(HERE)", "from grading import HERE; print(HERE)",
                        "import runpy; print(runpy.run_path('master.py')['HERE'])"):
            printed = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, universal_newlines=True)
            self.assertEqual(printed.strip(), os.path.realpath(ROOT))

    def test_no_module_of_the_lab_imports_them(self):
        for folder, _, names in os.walk(os.path.join(ROOT, "lab")):
            for name in names:
                if name.endswith(".py"):
                    with open(os.path.join(folder, name), "rb") as source:
                        self.assertFalse(re.search(br"(?m)^ *(from|import) (master|grading)\b", source.read()), name)


class Imports(Bench):
    def succeeds(self, program, *path):
        program = "import sys\nsys.path[:1] = %r\n%s" % (list(path), program)
        self.assertEqual(subprocess.call([sys.executable, "-c", program], cwd=self.grid), 0, program)

    def test_a_user_may_have_modules_of_the_same_names(self):
        names = sorted(NAMES) + ["lab"]
        check = "for name in %r:\n    assert __import__(name).MINE, name\n" % names
        os.mkdir(self.path("mine"))
        for name in names:
            self.write("mine/%s.py" % name, "MINE = True\n")
        for path in ([self.path("mine"), self.folder], [self.folder, self.path("mine")]):
            self.succeeds(check + IMPORT_ALL + check, *path)
            self.succeeds(IMPORT_ALL + check, *path)

    @unittest.skipIf(sys.version_info[0] == 2, "needs Python 3, in which a package may lack __init__.py")
    def test_a_user_may_have_plain_folders_of_the_same_names(self):
        for name in ("lab", "checks"):
            os.makedirs(self.path("mine", name))
            self.write("mine/%s/own.py" % name, "")
        self.succeeds(IMPORT_ALL + "import lab.own, checks.own", self.folder, self.path("mine"))

    def test_plain_names_give_the_same_modules_in_any_order(self):
        check = "for name in %r:\n" % (sorted(NAMES) + ["checks.model", "checks.masters.base"])
        check += "    __import__(name)\n    assert sys.modules[name] is sys.modules['chatroom_lab.' + name], name\n"
        check += "assert sys.modules['labs'].Chain is sys.modules['chain_lab'].Chain\n"
        self.succeeds(IMPORT_ALL + check, self.folder)
        for first in ("", "import texts", "import labs", "from checks.model import Step",
                      "from checks.generators import generate"):
            self.succeeds(first + IMPORT_ALL + check, self.folder, self.path("lab"))


class LinkedLab(Bench):
    """The bench is the course's folder, and `mine` has copies of its two scripts."""

    def setUp(self):
        Bench.setUp(self)
        self.mine = self.folder + "-mine"
        os.makedirs(os.path.join(self.mine, "tests"))
        self.addCleanup(shutil.rmtree, self.mine)
        for name in ("master.py", "grading.py", "process"):
            shutil.move(self.path(name), self.mine)
        os.symlink(self.path("lab"), os.path.join(self.mine, "lab"))
        self.write(self.mine + "/tests/one.input", "0 start 1 10000\n0 alive\n")
        self.write(self.mine + "/tests/one.output", "alive 0\n")

    def assert_passes(self, *options):
        status, out, err = self.run_tool(self.mine + "/grading.py", options)
        self.assertEqual((status, out.splitlines()[-1:]), (0, [b"1 passed, 0 failed"]), out + err)

    def test_the_servers_and_cases_beside_the_scripts_run(self):
        self.assert_passes()

    @needs_sandbox
    def test_the_sandbox_shows_both_folders(self):
        os.mkdir(self.path("ann"))
        shutil.copy(os.path.join(LAB, "student.py"), self.path("ann"))
        self.write("ann/process", '#!/bin/sh\nexec "%s" student.py plain "$@"\n' % sys.executable, 0o755)
        self.assert_passes("--submission", self.path("ann"), "--connect-after=0.05")


if __name__ == "__main__":
    unittest.main()
