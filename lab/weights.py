"""Gives points for guarantees instead of cases, for `--weights`. Python 2.7 and 3."""
import re
import sys

from chatroom_lab import guarantees
from chatroom_lab.checks import exercises
from chatroom_lab.grader_output import print_text
from chatroom_lab.handed_in import lines_of
from chatroom_lab.texts import label

MYPY = False
if MYPY:
    from chatroom_lab.submissions import Result, SubmissionCase  # noqa: F401

# A spreadsheet may have saved the file, with any separator and with quotes.
BLANK = re.compile(r'[\s,;"]*$', re.UNICODE)
RULE = re.compile(r'[\s,;"]*([\w-]+)[\s,;:="]+([0-9]{1,6}(?:\.[0-9]+)?)[\s,;"]*$', re.UNICODE)


def parse(lines, names):    # type: (list[str], list[str]) -> dict[str, float]
    """Raises ValueError with the place and the reason."""
    weights = {}    # type: dict[str, float]
    for number, line in enumerate(lines, 1):
        text = " ".join(map(label, line.partition("#")[0].split()))
        if BLANK.match(text):
            continue
        where = "line %d: %s: " % (number, text)
        rule = RULE.match(text)
        if not rule:
            raise ValueError(where + "expected a guarantee and its points, such as `starts 1.5`, or a comment after #")
        name = rule.group(1).lower()
        if name not in names:
            raise ValueError(where + "expected one of " + ", ".join(names))
        if name in weights:
            raise ValueError(where + "expected each guarantee only once")
        weights[name] = float(rule.group(2))
    if not any(weights.values()):
        raise ValueError("it gives no points: expected lines `GUARANTEE POINTS` for some of " + ", ".join(names))
    return weights


def read(path, runs):   # type: (str, list[SubmissionCase]) -> dict[str, float]
    """Ends the grader if the file is unusable."""
    try:
        return for_scripts(lines_of(path), runs)
    except EnvironmentError as error:
        reason = "%s: expected a text file" % error.strerror
    except ValueError as error:
        reason = error.args[0]
    print_text(u"grading.py: --weights %s: %s" % (label(path), reason), 2)
    sys.exit(1)


def for_scripts(lines, runs):   # type: (list[str], list[SubmissionCase]) -> dict[str, float]
    """Raises ValueError unless the scripts of these runs can judge every guarantee that has points."""
    names = []      # type: list[str]
    tested = set()  # type: set[str]
    for run in runs:
        script = guarantees.script_of(run)
        if not script:
            raise ValueError("%s is a written case: expected --seeds, or scripts that begin with `# check: LAB`"
                             % run.label)
        names += [name for name in exercises.names(script.lab) if name not in names]
        tested.update(script.tested)
    weights = parse(lines, names)
    untested = [name for name in names if weights.get(name) and name not in tested]
    if untested:
        raise ValueError("no script tests %s: run more seeds or faults, or remove those points" % ", ".join(untested))
    return weights


def earned(weights, results):   # type: (dict[str, float], list[Result]) -> dict[str, float]
    """Returns a submission's points for each guarantee. Passing every case earns all of them."""
    verdicts = guarantees.of_results(results)
    has_passed = all(result.verdict == "correct" for result in results)
    return {name: weight if has_passed or verdicts.get(name) == guarantees.HELD else 0
            for name, weight in weights.items()}


def shares(weights, results):   # type: (dict[str, float], list[Result]) -> dict[str, str]
    has_mark = all(result.points is not None for result in results)
    return {name: "%s of %g" % ("%g" % points if has_mark else "-", weights[name])
            for name, points in earned(weights, results).items()}


def total(points):      # type: (dict[str, float]) -> float
    """Returns a sum that prints as 3 or 0.3, not as 3.0 or 0.30000000000000004."""
    value = round(sum(points.values()), 9)
    return int(value) if value == int(value) else value
