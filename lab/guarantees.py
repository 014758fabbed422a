"""Turns the runs of checked scripts into a verdict on each guarantee. Python 2.7 and 3."""
import collections
import re

from chatroom_lab import checks
from chatroom_lab.checks import exercises
from chatroom_lab.checks.exercises import BUILDS, STARTS, WITHOUT_FAULTS
from chatroom_lab.checks.model import CONFORMANCE

MYPY = False
if MYPY:
    from chatroom_lab.grader_case import Case  # noqa: F401
    from chatroom_lab.submissions import Result, SubmissionCase  # noqa: F401

NOT_JUDGED, HELD, VIOLATED = VERDICTS = ("not judged", "held", "violated")    # a later one overrides an earlier one
SHOWN_CASES = 3


class Script(object):
    """What a checked script can show."""

    def __init__(self, lab, text):      # type: (str, bytes) -> None
        self.lab = lab
        self.events = exercises.events_by_line(lab, text)
        self.tested = exercises.exercised(lab, "".join(self.events))

    def verdicts(self, run):    # type: (SubmissionCase) -> dict[str, str]
        found = collections.OrderedDict((name, NOT_JUDGED) for name in exercises.names(self.lab))
        if run.submission.broken and not run.restored:
            found[BUILDS] = VIOLATED
        elif run.unmarked or run.skipped:
            found[BUILDS] = NOT_JUDGED if run.submission.unmarked else HELD
        elif run.faults:
            found.update(self.verdicts_of_failure(run))
        else:
            found.update(dict.fromkeys(self.tested, HELD))
        return found

    def verdicts_of_failure(self, run):     # type: (SubmissionCase) -> dict[str, str]
        """Only the lines before the violation count. Its line is 0 at the script's end, and None if unknown."""
        line = run.violation.line if run.violation else None
        passed = "" if line is None else "".join(self.events[:line - 1] if line else self.events)
        is_before_faults = exercises.before_faults(passed) == passed
        if run.failed_start and is_before_faults:
            return {BUILDS: HELD, STARTS: VIOLATED}
        found = dict.fromkeys(exercises.exercised(self.lab, passed), HELD)
        # Verdicts that older versions saved have the name only in this text. A run without one exceeded a limit.
        named = re.search(r"(?m)^violates (\S+):", "\n".join(run.faults))
        found[named.group(1) if named else CONFORMANCE] = VIOLATED
        if is_before_faults and line is not None:
            found[WITHOUT_FAULTS] = VIOLATED
        return found


def script_of(run):     # type: (Case) -> Script | None
    """Returns None for a written case."""
    text = run.read(".input") or b""
    lab = checks.named_lab(text)
    return Script(lab, text) if lab and lab in checks.LABS else None


def of_run(run):    # type: (SubmissionCase) -> list[tuple[str, str]]
    """Returns pairs, which keep their order in a saved verdict."""
    script = script_of(run)
    return list(script.verdicts(run).items()) if script else []


def of_runs(runs):      # type: (list[SubmissionCase]) -> dict[str, str]
    return combined([collections.OrderedDict(run.guarantees) for run in runs])


def combined(parts):    # type: (list[dict[str, str]]) -> dict[str, str]
    """Returns the verdicts of several runs or cases together."""
    found = collections.OrderedDict()   # type: dict[str, str]
    for verdicts in parts:
        for name, verdict in verdicts.items():
            found[name] = max(verdict, found.get(name, NOT_JUDGED), key=VERDICTS.index)
    return found


def of_results(results):    # type: (list[Result]) -> dict[str, str]
    return combined([result.guarantees for result in results])


def described(results):     # type: (list[Result]) -> dict[str, str]
    """Returns each verdict on a submission, with the cases that show a violation."""
    found = of_results(results)
    for name, verdict in found.items():
        if verdict == VIOLATED and name != BUILDS:
            cases = [result.name for result in results if result.guarantees.get(name) == VIOLATED]
            more = " and %d more" % (len(cases) - SHOWN_CASES) if len(cases) > SHOWN_CASES else ""
            found[name] = "violated in %s%s" % (", ".join(cases[:SHOWN_CASES]), more)
    return found


def why_not_judged(results):    # type: (list[Result]) -> str
    verdicts = {result.verdict for result in results}
    if "not run" in verdicts:
        return "some cases have no verdict"
    return "no script tests it" if verdicts == {"correct"} else "no run reached a test of it"


def table(results, shares):     # type: (list[Result], dict[str, str]) -> list[str]
    """Returns the lines that show a submission's guarantees. `shares` has their points, if they are weighted."""
    texts = described(results)
    if not texts:
        return []
    rows = [("guarantee", "points" if shares else "", "result")]
    for name, text in texts.items():
        if text == HELD and name != BUILDS:
            tested = sum(each.guarantees.get(name) == HELD for each in results)
            text += " (tested in %d of %d cases)" % (tested, len(results))
        elif text == NOT_JUDGED:
            text += ": " + why_not_judged(results)
        rows.append((name, shares.get(name, ""), text))
    widths = [max(map(len, column)) for column in zip(*rows)]
    return [""] + ["  ".join(cell.ljust(width) for cell, width in zip(row, widths) if width).rstrip() for row in rows]
