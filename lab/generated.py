"""The grader's side of `--seeds`: writes the scripts, and makes a counterexample of one that fails.
Python 2.7 and 3."""
import os
import shutil
import subprocess
import sys
import tempfile
import threading

from chatroom_lab import pacing, replay_command
from chatroom_lab.checks import FAULTS, LAB_FAULTS, header
from chatroom_lab.checks.generators import generate
from chatroom_lab.checks.shrink import REPEATS, SHORT, Shrinker
from chatroom_lab.grader_addresses import Addresses
from chatroom_lab.grader_case import Case
from chatroom_lab.grader_output import make_folder, print_text
from chatroom_lab.master_constants import HERE
from chatroom_lab.master_waits import now
from chatroom_lab.replay_command import argument
from chatroom_lab.texts import shown

MYPY = False
if MYPY:
    from argparse import Namespace

    from chatroom_lab.checks.shrink import Candidate

FOLDER = "generated"
WIDTH = 20          # candidates that run at once
ATTEMPTS = 3        # of a candidate that fails while it is starved
# Once a script is short, so many seconds from the start are spent on a shorter one, or on one that always fails.
FOR_SHORTER = 15
FOR_STEADIER = 90
RACY_REPLAYS = 5
LINK_FAULTS = ("cut", "hold")
OTHER_FAULTS = [kind for kind in FAULTS if kind not in LINK_FAULTS]


def write_lines(path, lines):   # type: (str, list[str]) -> None
    with open(path, "w") as out:
        out.writelines(line + "\n" for line in lines)


def succeeds(statement):    # type: (str) -> bool
    with open(os.devnull, "w") as null:
        return subprocess.call([sys.executable, "-E", "-c", statement], cwd=os.path.join(HERE, "lab"), stderr=null) == 0


def has_networks():     # type: () -> bool
    return succeeds("from chatroom_lab import namespaces; namespaces.check_networks()")


def possible_faults(options):   # type: (Namespace) -> list[str]
    """Returns the kinds that a master can apply here. shared_machine.py decides that for each submission."""
    if options.submission or succeeds("from chatroom_lab import socket_table; socket_table.check_support()"):
        return list(FAULTS)
    print_text("grading.py: without the sock_diag of Linux no link can be cut or held, so the scripts are those of"
               " --faults %s" % ",".join(kind for kind in OTHER_FAULTS if kind in LAB_FAULTS[options.lab]), 2)
    return OTHER_FAULTS


def write_script(folder, seed, faults, options):    # type: (str, int, list[str], Namespace) -> str
    """Returns the name of the case."""
    name = "seed-%d" % seed
    vote = options.vote or os.environ.get("CHATROOM_VOTE")
    make_folder(folder)
    write_lines(os.path.join(folder, name + ".input"), generate(options.lab, seed, vote, faults))
    return name


def write_scripts(kept, options):   # type: (str, Namespace) -> list[str]
    """Makes a folder of the scripts the folder of the cases. Returns their names."""
    options.dir = os.path.join(kept, FOLDER, options.lab)
    faults = options.faults or possible_faults(options)
    names = [write_script(options.dir, seed, faults, options) for seed in options.seeds]
    for kind in options.faults or ():
        if kind not in LAB_FAULTS[options.lab]:
            print_text("grading.py: warning: the lab %s has no fault %s, so it is left out" % (options.lab, kind), 2)
        elif not any(has_fault(os.path.join(options.dir, name + ".input"), kind) for name in names):
            print_text("grading.py: warning: none of these scripts has the fault %s: run more seeds" % kind, 2)
    return names


def has_fault(path, kind):      # type: (str, str) -> bool
    with open(path) as script:
        return any(word.startswith(kind) for line in script for word in line.split()[:2])


def write_without_link_faults(name, options):   # type: (str, Namespace) -> str
    """Writes a case's script for servers whose links the master cannot reach. Returns its folder."""
    folder = os.path.join(options.dir, "fixed-ports")   # type: str
    write_script(folder, int(name.partition("-")[2]), OTHER_FAULTS, options)
    return folder


class Counterexamples(object):
    """Shrinks the first script in which a submission breaks each property. The others mostly show the same bug."""

    def __init__(self, pacer, addresses):   # type: (pacing.Pacer, Addresses) -> None
        self.pacer = pacer
        self.addresses = addresses
        self.first = {}     # type: dict[tuple[str, str], Case]

    def explain(self, case, stopping):      # type: (Case, threading.Event) -> None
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
        if case.options.no_shrink or case.failed_start:
            case.faults.append(replay)
            return
        first = self.first.setdefault((case.servers(), case.violation.name), case)
        if first is not case:
            case.faults.append("%s has a counterexample for this property" % first.label)
            case.stderr, case.timeline = [], []
            return
        print_text("grading.py: shrinking %s, which violates %s" % (argument(path), case.violation.name), 2)
        shrinker = Shrinker(case.options.lab, lines)
        search = Search(case, shrinker, self.pacer, self.addresses)
        best = search.run(stopping)
        trial = search.failed[best]
        smaller = [header(shrinker.lab)] + shrinker.lines(best)
        write_lines(path, smaller)
        if stopping.is_set():
            case.faults.append("shrinking was interrupted at %d lines:" % len(smaller))
        elif search.is_out_of_time:
            case.faults.append("shrinking stopped early, after %g s (--shrink-time); the shortest failing script so far"
                               " has %d lines:" % (case.options.shrink_time, len(smaller)))
        elif best == shrinker.whole:
            case.faults.append("no script of less than these %d lines has kept failing in the same way:" % len(smaller))
        else:
            case.faults.append("shrunk to %d lines:" % len(smaller))
        case.faults.extend("  " + shown(line.encode("ascii")) for line in smaller)
        if best != shrinker.whole and trial.violation:
            case.faults.append("after which " + trial.violation.detail)
        case.stderr, case.timeline = trial.stderr, trial.timeline
        if shrinker.failures[best] == 1 or any(best <= passed for passed in shrinker.passed):
            case.faults.append("it has failed in %d of %d runs, and may depend on a race"
                               % (shrinker.failures[best], shrinker.runs(best)))
            replay += " --repeat %d" % RACY_REPLAYS
        case.faults.append(replay)


class Search(object):
    """Runs a shrinker's candidates on the servers of a case. A new one begins whenever one ends."""

    def __init__(self, case, shrinker, pacer, addresses):
        # type: (Case, Shrinker, pacing.Pacer, Addresses) -> None
        self.case = case
        self.shrinker = shrinker
        self.pacer = pacer
        self.addresses = addresses
        self.began = now()
        self.is_out_of_time = False
        self.over = threading.Event()
        self.running = {}   # type: dict[threading.Thread, tuple[Candidate, Case]]
        self.failed = {shrinker.whole: case}

    def run(self, stopping):    # type: (threading.Event) -> Candidate
        """Returns the counterexample. `failed` has a run in which it has failed as the case did."""
        folder = tempfile.mkdtemp(prefix="shrinking-", dir=self.case.kept)
        try:
            self.start_trials(folder)
            while self.running and not self.is_good_enough() and not stopping.wait(pacing.TICK):
                ended = [thread for thread in self.running if not thread.is_alive()]
                for thread in ended:
                    self.note(*self.running.pop(thread))
                if ended:
                    self.start_trials(folder)
                if self.running and now() - self.began > self.case.options.shrink_time:
                    self.is_out_of_time = True
                    return self.shrinker.trusted()[0]
        finally:
            self.over.set()
            for thread in self.running:
                thread.join()
            shutil.rmtree(folder)
        return self.shrinker.best()

    def is_good_enough(self):   # type: () -> bool
        best = self.shrinker.best()
        failures = self.shrinker.failures[best]
        is_steady = failures > REPEATS and best != self.shrinker.whole
        return len(best) <= SHORT and failures > 1 and now() - self.began > (FOR_SHORTER if is_steady else FOR_STEADIER)

    def start_trials(self, folder):     # type: (str) -> None
        explore = len(self.shrinker.trusted()[0]) > SHORT or now() - self.began < FOR_SHORTER
        while len(self.running) < min(WIDTH, self.pacer.admission.most):
            candidate = self.shrinker.propose(explore)
            if not candidate:
                return
            trial = self.case.trial(self.case.name, tempfile.mkdtemp(dir=folder))
            write_lines(os.path.join(trial.folder, trial.name + ".input"),
                        [header(self.shrinker.lab)] + self.shrinker.lines(candidate))
            thread = threading.Thread(target=self.attempt, args=(trial,))
            thread.start()
            self.running[thread] = candidate, trial

    def attempt(self, trial):   # type: (Case) -> None
        for _ in range(ATTEMPTS):
            meter = self.pacer.attempt(trial, pacing.Turn(), self.addresses, self.over)
            if not (trial.may_be_late() and meter.is_starved(trial.late_since)):
                return
        trial.reset()   # its failure proves nothing

    def note(self, candidate, trial):   # type: (Candidate, Case) -> None
        shutil.rmtree(trial.folder)
        found = None if trial.failed_start else trial.violation
        if found and self.case.violation and found.name == self.case.violation.name:
            steps = found.line - 1 if found.line else len(candidate)
            self.failed[candidate] = self.failed[self.shrinker.note(candidate, steps)] = trial
        else:
            self.shrinker.note(candidate, 0)
