"""The last release's Python examples pass their simulations on this release. .ci/outside compiles those in Rust."""

import importlib.util
import subprocess
import tempfile
import unittest
from pathlib import Path

from tests.support import ENVIRONMENT, program
from tests.support.releases import unpack


@unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
class TestExamples(unittest.TestCase):
    def test_each_passes(self):
        with tempfile.TemporaryDirectory() as folder:
            tests = sorted(unpack(Path(folder), "examples").glob("*/test_*.py"))
            self.assertGreaterEqual(len(tests), 6)
            for test in tests:
                with self.subTest(test.parent.name):
                    done = subprocess.run(
                        [program(), "test", test.name.removeprefix("test_"), "--seeds", "0..10", "--deny-warnings"],
                        cwd=test.parent, env=ENVIRONMENT, capture_output=True, text=True, check=False)
                    self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
