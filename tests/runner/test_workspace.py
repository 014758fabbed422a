"""What cargo selects in the repository's root."""

import json
import re
import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def cargo(arguments):
    return subprocess.check_output(["cargo", *arguments.split(), "--locked"], cwd=ROOT, text=True)


class DefaultMembers(unittest.TestCase):
    def setUp(self):
        metadata = json.loads(cargo("metadata --no-deps --format-version=1"))
        self.packages = metadata["packages"]
        self.selected = [each for each in self.packages if each["id"] in metadata["workspace_default_members"]]

    def test_cargo_test_selects_every_published_crate(self):
        published = [each["name"] for each in self.packages if each["publish"] != []]
        self.assertCountEqual([each["name"] for each in self.selected], published)

    def test_each_published_crate_is_offered_to_users_or_says_that_it_is_internal(self):
        table = re.search(r"## Which crates to use(.*?)\n## ", (ROOT / "docs/start/concepts.md").read_text(), re.DOTALL)
        for package in self.selected:
            readme = Path(package["manifest_path"]).with_name("README.md").read_text()
            is_internal = "This is an internal crate" in readme
            self.assertNotEqual(f"`{package['name']}`" in table[1], is_internal, package["name"])

    def test_cargo_run_finds_one_program(self):
        targets = [target for each in self.selected for target in each["targets"]]
        self.assertEqual([target["name"] for target in targets if target["kind"] == ["bin"]], ["chatroom"])

    def test_other_members_add_no_features_to_the_program(self):
        tree = "tree --edges=no-dev --prefix=none --format={p}:{f}"
        alone, together = (set(cargo(tree + more).replace(" (*)", "").splitlines()) for more in [" -p chatroom", ""])
        self.assertEqual(alone - together, set())
