"""tools/bump_version.py, on a copy of the checkout."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class BumpVersion(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.copy = Path(folder.name, "copy")
        unneeded = shutil.ignore_patterns(".*", "target", "venv", "__pycache__", "corpus", "released", "test_output*")
        shutil.copytree(ROOT, self.copy, symlinks=True, ignore=unneeded)
        self.old = re.search(r'\nversion = "(.+)"', self.read("Cargo.toml"))[1]

    def read(self, name):
        return (self.copy / name).read_text(encoding="utf-8")

    def files(self):
        return {path: path.read_bytes() for path in self.copy.rglob("*") if path.is_file()}

    def bump(self, version, status=0):
        command = [sys.executable, self.copy / "tools/bump_version.py", version]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stderr)
        return done.stderr

    def test_two_bumps_update_every_place(self):
        foreign = f'\n[[package]]\nname = "other"\nversion = "{self.old}"\n'
        (self.copy / "Cargo.lock").write_text(self.read("Cargo.lock") + foreign)
        self.bump("90.9.0")
        self.bump("90.10.0")

        metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=self.copy)
        locks = "".join(path.read_text(encoding="utf-8") for path in self.copy.rglob("Cargo.lock"))
        for package in json.loads(metadata)["packages"]:
            locked = re.findall(rf'name = "{package["name"]}"\nversion = "(.+)"', locks)
            self.assertEqual({package["version"], *locked}, {"90.10.0"}, package["name"])
            required = {each["req"] for each in package["dependencies"] if "path" in each}
            self.assertLessEqual(required, {"*", "^90.10.0", "=90.10.0"}, package["name"])
        self.assertIn(foreign, locks)

        old_tags = [path for path, content in self.files().items()
                    if self.copy / "docs" in path.parents and f":{self.old}".encode() in content]
        self.assertEqual(old_tags, [])
        self.assertIn("image: chatroom:90.10.0\n", self.read("docs/deploy/kubernetes/chatroom.yaml"))
        self.assertEqual(re.findall(r"\n## (.+)", self.read("CHANGELOG.md"))[:3], ["90.10.0", "90.9.0", self.old])

    def test_an_error_changes_nothing(self):
        (self.copy / "CHANGELOG.md").write_text("# Changelog\n")
        before = self.files()
        for version in "1.0", "v1.0.0", "1.02.0", "":
            self.assertIn(f"{version!r}: expected MAJOR.MINOR.PATCH", self.bump(version, status=1))
        for version in self.old, "0.0.9":
            self.assertIn(f"expected a higher one than {self.old}", self.bump(version, status=1))
        self.assertIn("CHANGELOG.md: expected", self.bump("90.0.0", status=1))
        self.assertEqual([path for path, content in self.files().items() if content != before[path]], [])
