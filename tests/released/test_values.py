"""Runs the same generated models, validators, serializers and assignments on the released Python packages and on ours.

VALUE_SEEDS sets how many. b91f4b6 is the first release that supports pydantic.
"""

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

from tests.released import value_programs

SEEDS = int(os.environ.get("VALUE_SEEDS", "300"))
RELEASES = ("b91f4b6", "da9498a", "fa29899f", "0cb6e15a", "a2e47038")
ERROR = "error"


def run(path):
    command = [sys.executable, "-B", value_programs.__file__, str(SEEDS)]
    return json.loads(subprocess.check_output(command, env={**os.environ, "PYTHONPATH": path}))


def validated(program, text):
    """Returns what validation makes of a text, by the rules of pydantic."""
    function = value_programs.VALIDATORS[program["validator"]][0]
    try:
        result = function(text)
    except ValueError:
        return ERROR
    constrained = result if program["hook"] == "before" else text
    return ERROR if program["constrained"] and len(constrained) > value_programs.MAX_LENGTH else result


def is_validated_by_application(program):
    is_replace = program["action"] == "copy" and program["owner"] == "dataclass"
    return program["action"] in ("construct", "input") or is_replace


def right_value(program):
    """Returns what readers must get. An assigned text that a validator would convert has no right value."""
    if program["action"] == "omit":
        return None
    if is_validated_by_application(program) or value_programs.VALIDATORS[program["validator"]][1]:
        return validated(program, program["text"])
    return NotImplemented


def value_of(outcome):
    """Returns what all reads have seen."""
    seen = outcome["seen"]
    return seen if seen == ERROR or len(set(seen)) > 1 else seen[0]


def is_refused(program):
    """Returns whether a converter comes before a serializer's parser, or rejects a mask.

    No reader could tell that converter from the parser, and storing the text without its serializer might reveal it.
    """
    is_sealed = program["serializer"] == "seal" or (program["serializer"], program["validator"]) == ("mask", "unit")
    return is_sealed and program["hook"] == "before" and not value_programs.VALIDATORS[program["validator"]][1]


def correction(program, released, ours):
    """Returns which wrong result of a release a difference corrects, if any."""
    right = right_value(program)
    if ours == right and released == ERROR:
        return "a model that was valid as input could not be stored"
    if ours == right == ERROR:
        return "a value escaped a constraint or a check"
    if ours == right:
        return "a value was converted twice, lost to a mask, or escaped its normalizer"
    if right is NotImplemented and isinstance(released, list):
        return "an assigned value changed at each read"
    if right is NotImplemented and released == ERROR and ours in (program["text"], validated(program, program["text"])):
        return "a validator rejected its own output"
    if program["serializer"] == "seal" and right != ERROR and ours in (ERROR, validated(program, program["text"])):
        return "a sealed field was stored in clear" if is_refused(program) or right is NotImplemented else None
    return None


class Values(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with tempfile.TemporaryDirectory() as folder:
            cls.released = [run(package(commit, Path(folder) / commit)) for commit in RELEASES]
        cls.ours = run(str(ROOT / "cli/python"))

    def programs(self):
        for older, newer in zip(self.released, self.released[1:]):
            for seed, outcomes in enumerate(zip(older, newer, self.ours)):
                yield seed, value_programs.describe(seed), *map(value_of, outcomes), outcomes[-1]

    def test_each_difference_corrects_a_wrong_result_or_follows_a_release(self):
        for seed, program, older, newer, ours, outcome in self.programs():
            # Where the releases disagree and neither is wrong, the older one's result needs a warning or an error.
            follows_older = ours == older and (outcome["warnings"] or ours == ERROR)
            with self.subTest(seed=seed, **program):
                is_explained = ours == newer or correction(program, newer, ours) or follows_older
                self.assertTrue(is_explained, (older, newer, outcome))

    def test_a_result_that_any_release_had_right_is_right(self):
        for seed, program, older, newer, ours, outcome in self.programs():
            if (right := right_value(program)) in (older, newer) and not (ours == ERROR and is_refused(program)):
                with self.subTest(seed=seed, **program):
                    self.assertEqual(ours, right, (older, newer, outcome))

    def test_no_value_changes_silently(self):
        for seed, program, _, _, ours, outcome in self.programs():
            text = program["text"]
            written = right_value(program) if is_validated_by_application(program) else text
            if program["action"] != "omit" and ours not in (written, ERROR):
                with self.subTest(seed=seed, **program):
                    self.assertRegex("".join(outcome["warnings"]), r"Record\.texts|note\(value\)", outcome)

    def test_a_model_that_was_valid_as_input_is_stored(self):
        for seed, program, _, _, ours, outcome in self.programs():
            is_valid = program["action"] == "omit" or is_validated_by_application(program)
            if is_valid and program["owner"] != "dataclass" and right_value(program) != ERROR:
                with self.subTest(seed=seed, **program):
                    if ours == ERROR and is_refused(program):
                        self.assertIn("texts", outcome["error"])
                    else:
                        self.assertEqual(ours, right_value(program), outcome)
