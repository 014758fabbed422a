"""Selects the cases to run. Python 2.7 and 3."""
import os
import sys

from chatroom_lab import handout, texts
from chatroom_lab.grader_output import print_text


def all_cases(folder):
    """Returns the names of the cases in a folder."""
    found = os.listdir(folder) if os.path.isdir(folder) else []
    return sorted(name[:-len(".input")] for name in found if name.endswith(".input") and not name.startswith("."))


def collect(options, names):
    """Returns the names of the cases to run, in the order in which they are reported."""
    if options.case:
        wanted = [name[:-len(".input")] if name.endswith(".input") else name for name in options.case]
        missing = [name for name in wanted if name not in names]
        if missing:
            sys.exit("grading.py: no case %s in %s: a case is a file NAME.input"
                     % (", ".join(missing), options.dir))
        names = [name for name in names if name in wanted]
    if not names:
        sys.exit("grading.py: no case in %s: a case is a file NAME.input" % options.dir)
    return names


def within_handout(options, names):
    """Returns the cases to run for a submission, and those of them that give no points."""
    try:
        reasons = handout.beyond_handout(options.dir)
    except ValueError as error:
        sys.exit("grading.py: %s" % error)
    left_out = [name for name in names if name in reasons]
    if options.case:
        for name in left_out:
            print_text(u"grading.py: %s gives no points: %s" % (texts.label(name), reasons[name]), 2)
        return names, left_out
    if left_out == names:
        sys.exit("grading.py: %s lists every case: --all-cases runs them" % os.path.join(options.dir, "beyond-handout"))
    if left_out:
        print_text(u"grading.py: %d of %d cases ask more than the handout, and are left out: --all-cases runs them"
                   % (len(left_out), len(names)), 2)
    return [name for name in names if name not in reasons], []
