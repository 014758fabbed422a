"""Workers of two releases take turns at the same generated values, as in a rolling upgrade or a roll back."""

import importlib.util
import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from tests.support import ROOT
from tests.support.releases import package

if not importlib.util.find_spec("pydantic"):
    raise unittest.SkipTest("pydantic is not installed")

SEEDS = os.environ.get("VALUE_SEEDS", "300")
OURS = str(ROOT / "python")


def turn(package_path, options, outcomes=()):
    """Returns what a package stores for each seed, or else what it reads of the states in `outcomes`."""
    command = [sys.executable, "-B", "-W", "ignore", Path(__file__).with_name("mixed_values.py"), SEEDS, *options]
    states = json.dumps([outcome["state"] for outcome in outcomes]).encode()
    path = os.pathsep.join([package_path, str(ROOT / "python/tests")])
    return json.loads(subprocess.check_output(command, input=states, env={**os.environ, "PYTHONPATH": path}))


def without_derived(read):
    if isinstance(read, dict):
        return {key: without_derived(part) for key, part in read.items() if key != "'_label'"}
    return list(map(without_derived, read)) if isinstance(read, list) else read


class MixedValues(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.last = package(Path(folder.name))

    def readings(self, writer, reader):
        """Yields, in both modes of the last release, what the writer and the reader get of each value that is stored."""
        for options in ([], ["input"]):
            written = turn(writer, options)
            pairs = enumerate(zip(written, turn(reader, options, written)))
            stored = [(seed, first["read"], second["read"]) for seed, (first, second) in pairs if first["read"] is not None]
            self.assertGreater(sum(read is not None for *_, read in stored), int(SEEDS) // 2)
            yield from stored

    def test_what_the_last_release_has_stored_opens_whole(self):
        for seed, theirs, ours in self.readings(self.last, OURS):
            self.assertEqual(ours, theirs, seed)

    def test_the_last_release_reads_our_values_or_refuses_them(self):
        for seed, ours, theirs in self.readings(OURS, self.last):
            # If a pydantic dataclass fails its validation, that release leaves out its derived attributes, whoever wrote it.
            if theirs is not None:
                self.assertEqual(without_derived(theirs), without_derived(ours), seed)
