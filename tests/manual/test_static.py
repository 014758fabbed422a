"""A message that names a page or a heading that is gone must fail the manual's checks."""
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import static

PAGE = static.ARCHITECTURE


class Mentions(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(folder.name)
        subprocess.run(["git", "init", "--quiet"], check=True)
        Path(PAGE).parent.mkdir(parents=True)
        Path(PAGE).write_text("## An entity's `call`\n\n```python\n# comment\n```\n")

    def faults(self, mention):
        Path("main.rs").write_text(f'let hint = "see {mention}.";')
        subprocess.run(["git", "add", "main.rs"], check=True)
        return list(static.faults())

    def test_a_heading_is_named_as_on_github(self):
        self.assertEqual(self.faults(f"{PAGE}#an-entitys-call"), [])

    def test_a_comment_in_an_example_is_no_heading(self):
        self.assertEqual(self.faults(f"{PAGE}#comment"), [f"main.rs: {PAGE} has no heading #comment"])

    def test_a_page_in_another_folder_is_missing(self):
        moved = PAGE.replace("internals", "reference")
        self.assertEqual(self.faults(moved), [f"main.rs: there is no {moved}"])
