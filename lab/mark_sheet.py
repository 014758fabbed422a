"""Keeps the files of `--marks` and `--report` up to date while a class is marked. Python 2.7 and 3."""
import os
import shutil
import sys

from chatroom_lab import reports, weights
from chatroom_lab.grader_output import make_folder
from chatroom_lab.master_waits import now

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable

    from chatroom_lab.submissions import Result, Submission

REST = 20   # writing takes at most about a twentieth of the time, however large the class is


def prepare(paths):     # type: (list[str]) -> None
    """Creates the files' folders. Ends the run now, not after the whole class, if a file cannot be written."""
    targets = [os.path.realpath(path) for path in paths]
    for folder in map(os.path.dirname, paths):
        if folder and not os.path.isdir(folder):
            make_folder(folder)
    for path, target in zip(paths, targets):
        if not os.path.exists(path):
            reports.save(path, b"")
            os.remove(target)
        elif os.path.isdir(path) or not os.access(path, os.W_OK):
            sys.exit("grading.py: the report %s cannot be written: expected a file that you may change" % path)
    for target, path in dict(zip(targets, paths)).items():
        if targets.count(target) > 1 and (os.path.isfile(path) or not os.path.exists(path)):
            sys.stderr.write("warning: %s is named for several reports, and keeps only the last\n" % path)


class MarkSheet(object):
    """The files, and a function that returns the results so far."""

    def __init__(self, submissions, points, options, results):
        # type: (list[Submission], dict[str, float], Namespace, Callable[[], list[Result]]) -> None
        self.submissions = submissions
        self.points = points
        self.weights = {}   # type: dict[str, float]  # of the guarantees; they replace the points of the cases
        self.results = results
        self.next_save = 0.0
        self.files = [(path, self.write_report)
                      for path in options.report]   # type: list[tuple[str, Callable[[str], None]]]
        if options.marks:
            self.files.append((options.marks, self.write_marks))
        prepare([path for path, _ in self.files])

    def update(self):   # type: () -> None
        began = now()
        if began >= self.next_save:
            self.save_so_far()
            self.next_save = began + REST * (now() - began)

    def totals(self):   # type: () -> list[reports.Total]
        cases = len(self.points)
        most = weights.total(self.weights) or sum(self.points.values())
        return [total if total.cases == cases else
                total._replace(points=None, of=most, cases=cases, note="no mark: not finished")
                for total in reports.totals(self.submissions, self.results(), self.weights)]

    def write_report(self, path):   # type: (str) -> None
        reports.write(path, self.results())

    def write_marks(self, path):    # type: (str) -> None
        reports.write_marks(path, [total for total in self.totals() if not total.submission.is_reference])

    def save(self):     # type: () -> None
        for path, write in self.files:
            write(path)

    def save_so_far(self):      # type: () -> None
        """Replaces each file in one step, since the grader may be killed. A pipe or a link is written only at
        the end, as is a file in a read-only folder."""
        for path, write in self.files if self.results() else []:
            folder, name = os.path.split(os.path.abspath(path))
            is_plain = not os.path.lexists(path) or os.path.isfile(path) and not os.path.islink(path)
            if not is_plain or not os.access(folder, os.W_OK):
                continue
            draft = os.path.join(folder, ".draft-%d%s" % (os.getpid(), os.path.splitext(name)[1]))
            write(draft)
            if os.path.exists(path):
                shutil.copymode(path, draft)
            os.rename(draft, path)
