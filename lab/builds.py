"""Has ./process build what a run needs, before any time limit begins. Python 2.7 and 3.

Only ./process knows which build a server needs.
"""
import os
import subprocess

from chatroom_lab import journal
from chatroom_lab.master_constants import HERE

MYPY = False
if MYPY:
    from argparse import Namespace  # noqa: F401  # ruff does not read type comments

PROCESS = os.path.join(HERE, "process")
VARIABLE = "LAB_PREPARE"
SCRIPT_BYTES = 1 << 16      # more than our ./process has; a student's may be a large program
WHOLE = "ovid"              # the lab that needs the whole program


def is_on_demand():     # type: () -> bool
    """Whether ./process chooses and builds its program. Students put their own ./process and ./build here."""
    if os.environ.get("LAB_BINARY") or not os.path.exists(os.path.join(HERE, "build")):
        return False
    try:
        with open(PROCESS, "rb") as script:
            return VARIABLE.encode("ascii") in script.read(SCRIPT_BYTES)
    except EnvironmentError:
        return False


def prepare(lab, mode):     # type: (str, str) -> bool
    """Builds what the servers of a lab need. Returns False if that failed, which ./process has then reported."""
    environment = dict(os.environ, **{VARIABLE: mode})
    if lab != "chat":
        environment["CHATROOM_PROTOCOL"] = lab
    server = ["boxes.json", "127.0.0.1:5000", "10000"] if lab == "ovid" else ["0", "1", "10000"]
    return subprocess.call(["/bin/sh", PROCESS] + server, env=environment, close_fds=True) == 0


def prepare_script(lab):    # type: (str) -> bool
    """Builds what the master needs. Under the grader, that has already decided whether to rebuild."""
    return prepare(lab, "missing" if journal.VARIABLE in os.environ else "edited")


def prepare_cases(options):     # type: (Namespace) -> bool
    """Builds what the grader needs. Returns False if that failed."""
    runs_ours = bool(options.reference or not options.submission)
    mode = "current" if runs_ours and not options.no_build else "missing"
    if options.browser:
        return prepare(WHOLE, mode)
    if not runs_ours:
        return True
    # Each build can do all that a smaller one can, and ./process prefers it, so one build serves every case.
    return prepare(max(labs_of_cases(options), key=lambda lab: (lab == WHOLE, lab != "chat")), mode)


def labs_of_cases(options):     # type: (Namespace) -> list[str]
    from chatroom_lab import labs
    from chatroom_lab.grader_case import Case
    from chatroom_lab.grader_selection import all_cases, collect
    if options.seeds:
        return [options.lab]
    found = ["chat"]
    for name in collect(options, all_cases(options.dir)):
        try:
            found.append(labs.choose(options, Case(name, options.dir, None, options).read(".input") or b"").name)
        except ValueError:
            pass    # the case reports that itself
    return found
