"""The grader's side of `--seeds`: writes the scripts, and makes a counterexample of one that fails.
Python 2.7 and 3."""
import os
import shutil
import tempfile
import threading

import grading
import pacing
import replay_command
from checks import FAULTS, header
from checks.generators import generate
from checks.shrink import Shrinker
from replay_command import argument
from stalls import now
from texts import shown

MYPY = False
if MYPY:
    from argparse import Namespace

FOLDER = "generated"
WIDTH = 20          # candidates in a round of shrinking
ROUNDS = 6
ATTEMPTS = 3        # of a candidate that fails while the machine stands still
SHORT = 15          # once a script has no more lines,
SECONDS = 50        # no round begins that would end later than this after the first began


def write_lines(path, lines):   # type: (str, list[str]) -> None
    with open(path, "w") as out:
        out.writelines(line + "\n" for line in lines)


def write_scripts(kept, options):   # type: (str, Namespace) -> list[str]
    """Makes a folder of the scripts the folder of the cases. Returns their names."""
    options.dir = os.path.join(kept, FOLDER, options.lab)
    grading.make_folder(options.dir)
    names = ["seed-%d" % seed for seed in options.seeds]
    vote = options.vote or os.environ.get("CHATROOM_VOTE")
    faults = options.faults or FAULTS
    for name, seed in zip(names, options.seeds):
        write_lines(os.path.join(options.dir, name + ".input"), generate(options.lab, seed, vote, faults))
    return names


class Counterexamples(object):
    """Shrinks the first script in which a submission breaks each property. The others mostly show the same bug."""

    def __init__(self, pacer, addresses):   # type: (pacing.Pacer, grading.Addresses) -> None
        self.pacer = pacer
        self.addresses = addresses
        self.first = {}     # type: dict[tuple[str, str], grading.Case]

    def explain(self, case, stopping):      # type: (grading.Case, threading.Event) -> None
        """Saves the counterexample of a case that has run, if there is one, and adds it to its faults."""
        path = os.path.join(case.kept, case.name + ".input")
        if os.path.exists(path):
            os.remove(path)
        if not case.violation:
            return
        lines = case.read(".input").decode("ascii").splitlines()[:case.violation.line or None]
        write_lines(path, lines)
        submission = case.servers() if case.options.submission else None
        replay = "replay: " + replay_command.command(path, submission, case.options)
        if case.options.no_shrink or not case.violation.line or case.failed_start:
            case.faults.append(replay)
            return
        first = self.first.setdefault((case.servers(), case.violation.name), case)
        if first is not case:
            case.faults.append("%s has a counterexample for this property" % first.label)
            case.stderr = []
            return
        grading.print_text("grading.py: shrinking %s, which violates %s" % (argument(path), case.violation.name), 2)
        smaller, trial = self.shrink(case, lines, stopping)
        write_lines(path, smaller)
        if stopping.is_set():
            case.faults.append("shrinking was interrupted at %d lines:" % len(smaller))
        elif trial is case:
            case.faults.append("no script of less than these %d lines has failed in the same way:" % len(smaller))
        else:
            case.faults.append("shrunk to %d lines:" % len(smaller))
        case.faults.extend("  " + shown(line.encode("ascii")) for line in smaller)
        if trial is not case and trial.violation:
            case.faults.append("after which " + trial.violation.detail)
        case.stderr = trial.stderr
        case.faults.append(replay)

    def shrink(self, case, lines, stopping):
        # type: (grading.Case, list[str], threading.Event) -> tuple[list[str], grading.Case]
        """Returns the shortest script that was seen to fail as `case` did, and its run."""
        shrinker = Shrinker(case.options.lab, lines)
        runs = {shrinker.best(): case}
        began = now()
        for number in range(1, ROUNDS + 1):
            candidates = shrinker.candidates(min(WIDTH, self.pacer.admission.most))
            scripts = [[header(shrinker.lab)] + shrinker.lines(candidate) for candidate in candidates]
            for candidate, trial in zip(candidates, self.run_together(case, scripts, stopping)):
                found = None if trial.stalled else trial.violation
                if found and case.violation and found.name == case.violation.name and found.line:
                    runs[shrinker.failed(candidate, found.line - 1)] = trial
                else:
                    shrinker.passed(candidate)
            is_late = (now() - began) * (number + 1) / number > SECONDS
            if not candidates or stopping.is_set() or is_late and len(shrinker.best()) < SHORT:
                break
        return [header(shrinker.lab)] + shrinker.lines(shrinker.best()), runs[shrinker.best()]

    def run_together(self, case, scripts, stopping):
        # type: (grading.Case, list[list[str]], threading.Event) -> list[grading.Case]
        def run(trial, _):      # type: (grading.Case, threading.Event) -> None
            for _attempt in range(ATTEMPTS):
                trial.reset()
                with self.pacer.turn(stopping):
                    if not stopping.is_set():
                        trial.attempt(self.addresses, stopping)
                if not (trial.violation and trial.stalled):
                    return

        folder = tempfile.mkdtemp(prefix="shrinking-", dir=case.kept)
        try:
            trials = [case.trial(str(number), folder) for number in range(len(scripts))]
            for trial, script in zip(trials, scripts):
                write_lines(os.path.join(folder, trial.name + ".input"), script)
            grading.run_all(trials, len(trials), run)
            return trials
        finally:
            shutil.rmtree(folder)
