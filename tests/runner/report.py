"""Prints how each suite has ended, and what has not run.

A test that can't run on a machine says so: in Python with unittest's skips, and in Rust with a line
`SKIPPED what: why` on the standard error, written past the harness's capture.
"""

from __future__ import annotations

import re
import textwrap

from .execution import Outcome
from .suites import SMOKE, Suite


def paragraph(heading: str, names: list[str]) -> str:
    lines = textwrap.wrap(", ".join(names), 120, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False)
    return "\n".join([heading, *lines])


def show(outcome: Outcome) -> None:
    times = f"{outcome.seconds:5.0f} s ({outcome.processor_time:3.0f} s of processor time)"
    if outcome.failure:
        print(f"{outcome.output}\nFAILED {times}  {outcome.name}: {outcome.failure}", flush=True)
    else:
        print(f"ok     {times}  {outcome.name}", flush=True)


def show_left_out(suites: list[Suite]) -> None:
    """Names the suites that the default leaves out, as a whole or in part."""
    names = [suite.name for suite in suites if not suite.is_default]
    names += [f"the rest of {suite.name}" for suite in suites if SMOKE.get(suite.name)]
    print(paragraph("\nLeft out, since they need real servers and real time, or are benchmarks (--all runs them):",
                    sorted(names)))


def ignored(output: str) -> list[str]:
    """Returns the Rust tests that are marked `#[ignore]` and have not run."""
    return re.findall(r"^test (.+?) \.\.\. ignored", output, re.MULTILINE)


def skipped(output: str) -> list[str]:
    """Returns what the tests that skipped themselves have said, each once."""
    found = re.findall(r"\bSKIPPED:? (.+)", output)
    test = ""
    # A description, or the test's own output, may come between unittest's name for a test and its verdict.
    for line in output.splitlines():
        if begun := re.match(r"(\w+) \([\w.]+\)", line):
            test = begun[1]
        if verdict := re.search(r"(?:^|\.\.\. )skipped (['\"])(.*)\1$", line):
            found.append(f"{test}: {verdict[2]}")
    return list(dict.fromkeys(found))


def show_skipped(outcomes: list[Outcome]) -> None:
    outcomes = sorted(outcomes, key=lambda outcome: outcome.name)
    slow = [paragraph(f"{each.name}:", tests) for each in outcomes if (tests := ignored(each.output))]
    if slow:
        print("\nLeft out, since they are slow (--all runs them):", textwrap.indent("\n".join(slow), "  "), sep="\n")
    unable = [f"  {outcome.name}: {why}" for outcome in outcomes for why in skipped(outcome.output)]
    if unable:
        print("\nSkipped on this machine:", *unable, sep="\n")
    print("\nOnly .ci/run and .ci/release test the labs' tools, the browser, the manual, packages and time bounds.")
