"""Tests master.py and grading.py as modules that other programs import."""
import os
import re
import subprocess
import sys
import unittest

from bench import ROOT

import grader_main
import grading
import master
import master_base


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


if __name__ == "__main__":
    unittest.main()
