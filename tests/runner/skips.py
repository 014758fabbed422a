"""Finds the checks that were skipped, and decides which of them fail in CI.

A check that lacks a prerequisite says so: in Python with unittest's skips, and in Rust or a script by printing
`SKIPPED what: why`. With CI=true, any skip that `ALLOWED` does not list is a failure.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, replace

from .execution import Outcome

# The variable in which .ci/tiers.py names the current step.
STEP = "CI_STEP"


@dataclass(frozen=True)
class Allowed:
    # A part of the skip's message.
    text: str
    # The step that provides the prerequisite, and so may not skip the check.
    except_in: str | None = None


ALLOWED = [
    # These take too long to build or install for the gate, so the release tier runs them.
    Allowed(".ci/last-release builds it", except_in="all-tests"),
    Allowed("the check by promtool", except_in="all-tests"),
    Allowed("needs schemathesis", except_in="openapi"),
    # The same suites run on old and new interpreters, and the newest runs every test.
    Allowed("needs Python 3"),
    # The release tier also tests with pydantic 2.0, which lacks some features. The gate has the newest.
    Allowed("needs a later pydantic", except_in="tests"),
    # Another test runs these in a network namespace, and fails if they skip there.
    Allowed("run by Ports"),
    # Toolchains and targets come from no package registry, so a machine that only has mirrors can't get them.
    Allowed("rustup cannot install"),
]


def in_ci() -> bool:
    return os.environ.get("CI", "").lower() in ("true", "1")


def is_failure(message: str, step: str | None = None) -> bool:
    """Returns whether a skip with this message fails `step`, which is by default the current one."""
    step = step or os.environ.get(STEP, "")
    return in_ci() and not any(each.text in message and each.except_in != step for each in ALLOWED)


def complaint(message: str) -> str:
    return f"skipped in CI, which tests/runner/skips.py does not allow: {message}"


def skipped(output: str) -> list[str]:
    """Returns the distinct messages of the skips in a command's output."""
    in_unittest = []
    test = ""
    # A description, or the test's own output, may come between unittest's name for a test and its verdict.
    for line in output.splitlines():
        if begun := re.match(r"(\w+) \([\w.]+\)", line):
            test = begun[1]
        if verdict := re.search(r"skipped (['\"])(.*)\1$", line):
            in_unittest.append(f"{test}: {verdict[2]}")
    if len(in_unittest) < sum(map(int, re.findall(r"^OK \(skipped=(\d+)", output, re.MULTILINE))):
        in_unittest.append("tests that unittest names only with --verbose")
    return list(dict.fromkeys(re.findall(r"\bSKIPPED:? (.+)", output) + in_unittest))


def enforce(outcome: Outcome, step: str | None = None) -> Outcome:
    """Turns a passed outcome into a failure if it has skipped what it may not."""
    forbidden = [message for message in skipped(outcome.output) if is_failure(message, step)]
    if outcome.failure or not forbidden:
        return outcome
    others = f" (and {len(forbidden) - 1} more)" if forbidden[1:] else ""
    return replace(outcome, failure=complaint(forbidden[0]) + others)
