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
OURS = str(ROOT / "cli/python")


def turns(*paths):
    """Returns, for each value that the first package can store, the text that each package has seen."""
    command, outcomes = [sys.executable, "-B", Path(__file__).with_name("mixed_values.py"), SEEDS], [[]]
    for path in paths:
        states = json.dumps([outcome["state"] for outcome in outcomes[-1]]).encode()
        printed = subprocess.check_output(command, input=states, env={**os.environ, "PYTHONPATH": path})
        outcomes.append(json.loads(printed))
    each = enumerate(zip(*outcomes[1:]))
    return {seed: [outcome["text"] for outcome in seen] for seed, seen in each if seen[0]["state"]}


class MixedValues(unittest.TestCase):
    def test_the_last_release_and_ours_read_what_the_other_writes(self):
        with tempfile.TemporaryDirectory() as folder:
            last = package(Path(folder))
            for paths in [(OURS, last, OURS), (last, OURS, last)]:
                values = turns(*paths)
                self.assertGreater(len(values), int(SEEDS) // 2)
                self.assertEqual({seed: texts for seed, texts in values.items() if len(set(texts)) > 1}, {})
