# -*- coding: utf-8 -*-
"""Marks servers that others wrote, for `grading.py --submission`.

A submission is copied, built, and run in a sandbox (sandbox.py). So it cannot read the expected
output, other submissions or the teacher's files, and leaves nothing behind. Python 2.7 and 3.
"""
from __future__ import print_function

import contextlib
import fnmatch
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading

from chatroom_lab import (capacity, generated, guarantees, handed_in, homes, labs, landlock, replay_command, runner,
                          sandbox, saved_runs, scratch_folders, shared_machine, visibility, weights)
from chatroom_lab.address_book import PROBE
from chatroom_lab.expected_logs import ExpectedLogs
from chatroom_lab.grader_addresses import SPAWNING
from chatroom_lab.grader_case import Case
from chatroom_lab.grader_jobs import run_all
from chatroom_lab.grader_output import REPLAYS, make_folder, print_text, run_folder, say_where, show_faults
from chatroom_lab.grader_selection import all_cases
from chatroom_lab.handed_in import lines_of, names
from chatroom_lab.installed import reworded
from chatroom_lab.mark_sheet import MarkSheet
from chatroom_lab.master_constants import BINARY, CHAT_ONLY, HERE, SERVER_ONLY, STOPALL_LIMIT
from chatroom_lab.master_waits import now
from chatroom_lab.texts import command_line, file_name, label, raw, shown

BUILD_SECONDS = 600
BUILD_MEMORY = 4096     # MiB
BUILD_PROCESSES = 1024
BUILD_LINES = 20        # how many of the last lines of a failed build are shown
SHOWN_FILES = 5         # how many files of a submission without ./process are named
BUILDS = 4              # how many run at once without --jobs, at most
REFERENCE = "reference"
# The options on which a verdict depends.
DECISIVE = ("lab", "vote", "runtime", "strict", "timeout", "connect_after", "memory", "processes")


class NotRun(Exception):
    """The grader could not run a submission. That is never its fault, so it gets no mark."""


def why(error):
    return error.args[0] if isinstance(error, NotRun) else label(str(error))


def last_line(output):
    return shown(output.strip().rpartition(b"\n")[2])


def own_program():    # type: () -> str | None
    """Returns the real path of the program that the lab's own ./process runs, or None if it is not built."""
    named = os.environ.get("LAB_BINARY")
    paths = [named] if named else [BINARY, SERVER_ONLY, CHAT_ONLY]
    return next((os.path.realpath(path) for path in paths if os.path.isfile(path)), None)


class Submission(object):
    """A folder or an archive that was handed in."""

    def __init__(self, name, path, kept, options):    # type: (str, str, str, object) -> None
        self.name, self.path, self.options = label(name), path, options
        self.kept = kept
        self.work = path        # where it is built and run
        self.scratch = ""       # a hidden folder that is removed after marking
        self.home = None
        self.stopping = threading.Event()
        self.view = None        # type: visibility.View | None
        self.program = own_program() if path == HERE else None      # it may be in a hidden folder, such as /tmp
        self.readable = [self.program] if self.program else []
        self.broken = None      # why it cannot be run
        self.unmarked = None    # why we could not run it
        self.failed = False     # a case was wrong
        self.is_reference = False
        self.failed_starts = {}     # what a server that did not start has printed: the case that has shown it
        written = [os.path.dirname(kept), options.marks, options.weights] + options.report     # may be in its folder
        self.fingerprint = saved_runs.fingerprint(self.program or path,
                                                  [os.path.realpath(each) for each in written if each])
        make_folder(self.kept)

    def prepare(self, scratch, stopping=None):    # type: (str, threading.Event | None) -> None
        """Copies and builds the submission. Setting `stopping` kills the build."""
        self.scratch = scratch
        self.stopping = stopping or self.stopping
        try:
            self.home = homes.create(scratch, self.view, self.options.namespaces)
            if self.path == HERE:
                return      # grading.py has already built it
            self.copy()
            if not self.broken and self.has("build"):
                self.build()
            self.broken = self.broken or self.dangling_link("process")
            if not self.broken and not self.has("process"):
                inside = [label(name) for name in sorted(os.listdir(self.work))[:SHOWN_FILES]]
                self.broken = self.dangling_link("build") + [
                    "./process is missing", u"there is: " + u", ".join(inside or ["nothing"])]
            if not self.broken and self.has("stopall"):
                self.execute("stopall", STOPALL_LIMIT)      # state that was handed in would be in every case
        except shutil.Error as error:
            self.unmarked = u"it cannot be copied: %s" % label(str(error.args[0][0][2]))
        except Exception as error:
            self.unmarked = why(error)

    def has(self, program):     # type: (str) -> bool
        return os.path.isfile(os.path.join(self.work, program))

    def dangling_link(self, program):
        """Returns the lines of an error if a program is a symbolic link to nothing in the sandbox, or no lines."""
        path = os.path.join(self.work, program)
        if not os.path.islink(path) or self.probe("test", "-e", path)[0] == 0:
            return []
        self.check_sandbox()
        state = "the sandbox hides" if os.path.exists(path) else "is not in the submission"
        return [u"./%s is a symbolic link to %s, which %s: hand in the file itself"
                % (program, label(os.readlink(path)), state)]

    def copy(self):
        try:
            self.work = handed_in.copy(self.path, os.path.join(self.scratch, os.path.basename(self.kept)))
        except ValueError as error:
            self.broken = [u"it cannot be unpacked: %s" % why(error)]

    def build(self):
        status, said = self.execute("build", BUILD_SECONDS, "--network")
        if status == 0:
            handed_in.restore_programs(self.work)   # it may have made them
            return
        self.check_sandbox()
        verdict = "did not end within %d s" % BUILD_SECONDS if status is None else "failed with status %d" % status
        last_lines = [shown(line) for line in said.split(b"\n") if line][-BUILD_LINES:]
        self.broken = self.dangling_link("build") or ["./build " + verdict] + last_lines
        if self.view.withheld:      # it may have needed a mirror
            self.broken.append(u"it ran without %s, which may hold credentials: see --share"
                               % u", ".join(map(label, self.view.withheld)))

    def execute(self, program, seconds, *more):     # type: (str, float, *str) -> tuple[int | None, bytes]
        """Runs a program that may change the copy and the home directory. Returns its status, or None after so
        many seconds, and its output."""
        with self.home.changing() as keeping:
            return self.run_program(program, seconds, keeping + list(more))

    def run_program(self, program, seconds, more):
        interpreter = command_line(os.path.join(self.work, program))[:-1]
        command = self.sandboxed(interpreter + ["./" + program], "--write", self.work, *more,
                                 memory=BUILD_MEMORY, processes=BUILD_PROCESSES)
        until = now() + seconds
        with open(os.path.join(self.kept, program + ".txt"), "w+b") as out, open(os.devnull) as null:
            with SPAWNING:
                running = subprocess.Popen(command, cwd=self.work, stdin=null, stdout=out, stderr=out, close_fds=True,
                                           env=self.view.without_secrets(dict(os.environ, **self.home.variables())))
            while running.poll() is None:
                if self.stopping.wait(0.02) or now() >= until:
                    running.send_signal(signal.SIGALRM)
                    running.wait()
            status = running.returncode
            if status < 0 and now() < until:
                raise NotRun(u"the sandbox of ./%s was killed by signal %d" % (program, -status))
            out.seek(0)
            return None if status and now() >= until else status, out.read()

    def check_sandbox(self):
        """Raises NotRun if the sandbox fails: a build may have ended with the same status."""
        status, said = self.probe("true")
        if status:
            raise NotRun(last_line(said) or u"the sandbox ended with status %d" % status)

    def probe(self, *words):
        """Runs a quick command of ours in the sandbox. Returns its status and its output."""
        command = self.sandboxed(list(words), "--write", self.work, memory=BUILD_MEMORY, processes=BUILD_PROCESSES)
        probe = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        said = probe.communicate()[0]
        return probe.returncode, said

    def sandboxed(self, command, *more, **limits):
        """Returns a command line that runs `command` in a sandbox."""
        quick = ["-S"] if sys.version_info[0] > 2 else []       # `site` would be half of its start
        line = [sys.executable] + quick + [os.path.join(HERE, "lab", "sandbox.py")] + list(more)
        for name in ("memory", "processes"):
            line.extend(["--" + name, str(limits[name])])
        if not self.options.namespaces:
            line.append("--no-namespaces")
        for path in self.readable:
            line.extend(["--read", path])
        return line + self.view.sandbox_options() + self.home.sandbox_options() + ["--"] + command


class SubmissionCase(Case):
    """One run of one script with a submission's servers."""

    is_sandboxed = True

    def __init__(self, name, submission, kept):    # type: (str, Submission, str) -> None
        Case.__init__(self, name, submission.options.dir, kept, submission.options)
        self.submission = submission
        self.is_alone = True    # without namespaces: no other run of the submission overlaps this one
        self.work = self.home = None    # without namespaces: its own copies, while it runs
        self.ports = ""         # without namespaces: the master's option of that name
        self.untested = []      # the faults of its script that cannot reach these servers here
        self.doubt = None       # why they might reach them after all: the probe was starved
        self.original_key = None    # if another script runs in place of its own
        self.guarantees = []    # of a checked script: each name with its verdict
        self.skipped = False
        self.seconds = 0.0
        self.copied = None      # the copy of its configuration
        self.is_trial = False   # it runs for shrinking
        self.is_final = False
        self.saved = os.path.join(kept, name + ".result")

    def trial(self, name, folder):  # type: (str, str) -> SubmissionCase
        trial = SubmissionCase(name, self.submission, folder)
        trial.folder, trial.is_trial = folder, True
        trial.ports, trial.is_alone = self.ports, self.is_alone
        return trial

    def substitute(self, folder):   # type: (str) -> None
        """Runs the script of the same name in another folder. --resume still knows the case by its own."""
        self.original_key = self.key()
        self.folder = folder

    def excuse(self, error):    # type: (Exception) -> None
        self.submission.unmarked = why(error)

    def title(self):    # type: () -> str
        return u"%s's %s" % (self.submission.name, "probe" if self.ports == PROBE else self.label)

    def servers(self):
        return self.submission.path

    def starts_servers(self):   # type: () -> bool
        return not (self.submission.broken or self.submission.unmarked)

    def key(self, no_shrink=None):
        settings = [getattr(self.options, name) for name in DECISIVE]
        settings.append(self.options.no_shrink if no_shrink is None else no_shrink)
        settings += self.options.share + self.options.share_env
        settings += sorted(item for item in os.environ.items() if item[0].startswith("CHATROOM_"))
        configuration = Case.configuration(self)
        settings += [self.submission.fingerprint, configuration and saved_runs.fingerprint(configuration, [])]
        files = [self.read(ending) or b"" for ending in (".input", ".output", ".errors")]
        return saved_runs.digest(files + [raw(repr(settings))])

    def conclude(self):
        if self.doubt and self.untested and not (self.faults or self.skipped):
            self.unmarked, self.is_starved = self.doubt, True
        self.guarantees = guarantees.of_run(self)
        self.is_final = True
        self.submission.failed |= bool(self.faults)
        if self.starts_servers() and not (self.skipped or self.unmarked):
            saved_runs.save(self.saved, self.original_key or self.key(), self)
            saved_runs.save_origin(self.submission.kept, self.submission.path)

    def restore(self):
        # Shrinking changes no verdict, so one counts whether it was saved with --no-shrink or without.
        shrunk, unshrunk = [os.path.exists(self.saved) and saved_runs.restore(self.saved, self.key(no_shrink), self)
                            for no_shrink in (False, True)]
        self.restored = shrunk or unshrunk
        may_shrink = self.faults and self.options.seeds and not self.options.no_shrink
        is_to_be_shrunk = may_shrink and (unshrunk or self.options.case)
        # Older versions did not save how far a failed run got.
        cannot_be_weighted = self.faults and self.options.weights and not self.guarantees
        if is_to_be_shrunk or cannot_be_weighted or self.untested and self.options.namespaces:
            self.restored = False
            self.untested = []
            self.reset()
        if self.restored:
            self.guarantees = self.guarantees or guarantees.of_run(self)
        self.is_final = self.restored
        self.submission.failed |= bool(self.faults)

    def limits(self):
        """Returns the limits of the sandbox, which grow with the grid unless an option sets them."""
        script = self.read(".input") or b""
        servers = len(set(re.findall(br"(?m)^[ \t]*(\S+)[ \t]+start\b", script)))
        servers += len(re.findall(br"(?m)^[ \t]*addReplica\b", script))
        return {"memory": self.options.memory or max(1024, 256 * servers),
                "processes": self.options.processes or max(512, servers * (64 + 4 * (servers - 1)))}

    def command(self):    # type: () -> list[str]
        work = self.work or self.submission.work
        command = Case.command(self) + ["--servers", work, "--fail-fast", "--server-output"]
        command.insert(1, "-s")     # what the build has installed with `pip --user` is not for the master
        if not self.options.strict:     # only then does it count what probes find
            command.append("--no-probes")
        if self.options.connect_after:
            command.extend(["--connect-after", str(self.options.connect_after)])
        if self.ports:
            command.extend(["--ports", self.ports] + (["--cuts"] if self.ports == PROBE else []))
        if not self.is_alone and work != HERE:      # it may kill the servers of other runs by name
            command.append("--without-stopall")
        more = ["--copy", os.path.dirname(self.copied)] if self.configuration() else []
        if work == HERE and not self.options.namespaces:
            more += ["--write", HERE]   # Landlock can't let a folder gain files while it hides a part of it
        return self.submission.sandboxed(command, "--copy", work, *more, **self.limits())

    def configuration(self):
        """Returns a copy of the configuration in a folder of its own, since the cases are hidden."""
        original = Case.configuration(self)
        if original and not self.copied:
            self.copied = os.path.join(tempfile.mkdtemp(dir=self.submission.scratch), os.path.basename(original))
            shutil.copyfile(original, self.copied)
        return self.copied

    def environment(self, host):    # type: (str) -> dict[str, str]
        environment = Case.environment(self, host)
        if self.is_alone or not self.submission.program:    # our own servers keep their state by host
            del environment["CHATROOM_HOST"]
        environment.update((self.home or self.submission.home).variables())
        if self.submission.program:
            environment["LAB_BINARY"] = self.submission.program     # a link on the way to it may be hidden
            keeps_files = labs.choose(self.options, self.read(".input")).name in ("commit", "paxos")
            if keeps_files:     # so may the folder that target/state links to
                private = "/tmp" if self.options.namespaces else self.submission.scratch
                environment["CHATROOM_STATE"] = os.path.join(private, ".chatroom-state")
        return self.submission.view.without_secrets(environment)

    def attempt(self, addresses, stopping):
        try:
            self.run(addresses, stopping)
        except Exception as error:
            self.unmarked = why(error)

    def run(self, addresses, stopping):
        if self.submission.unmarked:
            raise NotRun(self.submission.unmarked)
        elif self.submission.broken:
            self.faults.extend(self.submission.broken[:1])
        elif self.submission.failed and self.options.fail_fast and not self.is_trial:
            self.skipped = True
        else:
            began = now()
            with self.private_files():
                Case.run(self, addresses, stopping)
            self.seconds = now() - began

    @contextlib.contextmanager
    def private_files(self):
        """Copies the submission's folder and home directory for one run, unless the sandbox does."""
        submission = self.submission
        if self.options.namespaces or submission.path == HERE:
            yield
            return
        with scratch_folders.temporary(submission.scratch) as folder, \
                scratch_folders.copy_of(submission.work, submission.scratch, self.is_alone) as self.work:
            self.home = submission.home.copy(os.path.join(folder, "home"))
            yield

    def judge(self, status, out, err, told):
        failure = self.fault_of_case() or fault_of_master(status, err, told)
        if failure:
            raise NotRun(failure)
        if self.ports == PROBE:
            reason = b"a server did not start" if told.failed_start else told.bypass or b"its probe did not end"
            self.faults = [] if told.bypass == b"" else [shown(reason)]
            self.is_conclusive = told.is_unsafe
            return
        if status == sandbox.EXCEEDED:
            self.is_conclusive = True
            said = re.findall(raw(re.escape(sandbox.NAME)) + b": killed: .*", err)
            self.faults.append(shown(said[-1]) if said else u"the case used too much memory or too many processes")
        elif status > 128 and told.status is not None:
            status = told.status    # ./stopall has killed the master, whose work was done
        Case.judge(self, status, out, err, told)
        invalid = [line for line in told.errors if line.startswith(b"Invalid command: ")]
        if invalid and self.faults and self.read(".errors") is None:
            raise NotRun(u"%s.input: %s" % (self.label, self.cause if self.is_checked() else shown(invalid[0])))

    def fault_of_case(self):
        """Returns why no server can pass this case, or None."""
        expected = self.read(".output")
        if self.is_checked():
            return None
        if expected is None:
            return u"%s.output is missing beside %s.input" % (self.label, self.label)
        return ExpectedLogs(expected).invalid() if ExpectedLogs.matches(expected) else None


def fault_of_master(status, err, told):
    """Returns why master.py did not give the servers their chance, or None. A mark needs its word that it did."""
    if not told.started:
        return last_line(err) or reworded(u"master.py did not start: status %d" % status)
    if status == sandbox.EXCEEDED:
        return None
    if told.failures:
        return shown(told.failures[0])
    return reworded(u"master.py was stopped during the script: status %d" % status) if told.status is None else None


class Result(object):
    """The result of one case over all its runs."""

    def __init__(self, runs, points):
        self.name, self.submission = runs[0].label, runs[0].submission
        taken = [run for run in runs if not run.skipped and not run.unmarked]
        self.runs, self.right = len(taken), sum(not run.faults for run in taken)
        # One wrong run costs the points, whatever a starved one would have shown.
        open_runs = [run for run in runs if run.unmarked and not (run.is_starved and self.right < self.runs)]
        self.unmarked = open_runs[0].unmarked if open_runs else None
        self.is_starved = bool(open_runs) and open_runs[0].is_starved
        self.untested = sorted(set(fault for run in runs for fault in run.untested))
        self.is_unearned = bool(self.untested and taken) and self.right == self.runs and not self.unmarked
        if self.is_unearned:
            self.unmarked = shared_machine.why_no_mark(self.untested, self.submission.options)
        self.is_not_judged = self.is_starved or self.is_unearned
        self.verdict = ("not run" if not taken or self.unmarked else "correct" if self.right == self.runs else
                        "flaky" if self.right else "wrong")
        self.guarantees = guarantees.of_runs(runs)
        self.of = points
        self.points = None if self.unmarked else points if self.verdict == "correct" else 0
        self.seconds = max(run.seconds for run in runs)
        wrong = [run for run in taken if run.faults]
        self.faults = wrong[0].faults if wrong else []
        self.stderr = wrong[0].stderr if wrong else []
        self.timeline = wrong[0].timeline if wrong else []
        self.cause = wrong[0].cause if wrong else None
        self.failed_start = bool(wrong) and wrong[0].failed_start

    def line(self):
        if self.is_starved:
            return "%s %s" % (self.name, self.unmarked)
        if self.is_unearned:
            return "%s not judged: %s" % (self.name, self.unmarked)
        more = ": " + self.unmarked if self.unmarked else ""
        if self.verdict == "flaky":
            more = ": correct in %d of %d runs" % (self.right, self.runs)
        return "%s %s%s" % (self.name, self.verdict, more)


def points_of(options, cases):
    """Returns the points of each case: from the first matching line `PATTERN POINTS`, or 1."""
    path = options.points or os.path.join(options.dir, "points")
    if not options.points and not os.path.exists(path):
        return dict.fromkeys(cases, 1)
    rules = []
    every = all_cases(options.dir)
    try:
        for number, line in enumerate(lines_of(path), 1):
            if not line or line.startswith("#"):
                continue
            where = "grading.py: %s, line %d: " % (label(path), number)
            found = re.match(r"(\S+)\s+([0-9]+(?:\.[0-9]+)?)$", line)
            if not found:
                sys.exit("%s%s: expected a case, or a pattern such as crash_*, and its points" % (where, label(line)))
            pattern = re.sub(r"\.input$", "", found.group(1))
            if not fnmatch.filter(every, pattern):
                sys.exit("%sno case in %s is called %s" % (where, label(options.dir), label(pattern)))
            points = float(found.group(2))
            rules.append((pattern, int(points) if points == int(points) else points))
        if not rules:
            sys.exit("grading.py: %s gives no points: expected lines `CASE POINTS`" % label(path))
    except (IOError, OSError) as error:
        sys.exit("grading.py: the points in %s cannot be read: %s" % (label(path), error.strerror))
    return dict((case, next((points for pattern, points in rules if fnmatch.fnmatchcase(case, pattern)), 1))
                for case in cases)


def kept_folders(kept, parts):
    """Returns a folder for the output of each submission."""
    found = []
    for part in parts:
        if part in ("", ".", ".."):     # as from `...zip`
            part = "_" + part
        # A file name has at most 255 bytes, and gets endings.
        path = whole = os.path.join(kept, file_name(raw(part.replace(os.sep, "_"))[:200]))
        number = 1
        while path in found:
            number += 1
            path = "%s-%d" % (whole, number)
        found.append(path)
    return found


def around(paths):
    """Returns what to hide so that no submission sees another one: the folder around all of them if
    nothing else is needed there, since every sandbox mounts each."""
    folder = os.path.dirname(os.path.commonprefix([path + os.sep for path in paths]))
    inside = [os.path.realpath(os.path.expanduser("~")), HERE]
    if folder.count(os.sep) < 2 or (inside[0] + os.sep).startswith(folder + os.sep) or folder == HERE:
        return [path for path in paths if path != HERE]
    return [folder]


def hidden_paths(paths, options):    # type: (list[str], object) -> list[str]
    """Returns what submissions must not see: the cases, the results, each other, and what --hide names."""
    found = [options.output] + around(paths)
    # A single script may lie anywhere, also in the home directory.
    found += around([options.script, options.script[:-len("input")] + "output"]) if options.script else [options.dir]
    for given in options.hide:
        try:
            found += [given] if os.path.isdir(given) else [
                os.path.join(os.path.dirname(given), os.path.expanduser(line)) for line in lines_of(given) if line]
        except EnvironmentError as error:
            sys.exit("grading.py: --hide %s: %s: expected a folder, or a text file that lists paths"
                     % (label(given), error.strerror))
    return [os.path.abspath(path) for path in found]    # ./build runs in another folder


def mark(cases, kept, options):
    """Marks every submission by every case. Returns the exit status."""
    paths = handed_in.find(options.submission)
    parts = names(paths)
    folders = kept_folders(kept, [REFERENCE, generated.FOLDER, REPLAYS] + parts)
    if options.resume:
        saved_runs.follow_renames(kept, paths, folders[3:])
    submissions = [Submission(*each + (options,)) for each in zip(parts, paths, folders[3:])]
    if options.reference:
        name = REFERENCE
        while name in parts:    # reports group their rows by name
            name = "our " + name
        submissions.insert(0, Submission(name, HERE, folders[0], options))
        submissions[0].is_reference = True
    check_namespaces(options, options.submission)
    points = points_of(options, cases)
    points.update(dict.fromkeys(options.without_points, 0))
    planned = plan(submissions, cases, options)
    unfinished = set(run.submission for runs in planned for run in runs if not run.restored)

    def final_results():
        return [Result(runs, points[runs[0].name]) for runs in planned if all(run.is_final for run in runs)]

    sheet = MarkSheet(submissions, points, options, final_results)
    if options.weights:
        sheet.weights = weights.read(options.weights, [runs[0] for runs in planned[:len(cases)]])
    hidden = hidden_paths(paths, options)
    if options.seeds and len(paths) > 1:    # a replay names one submission, and must hide the others too
        options.hide.append(replay_command.as_one(around(paths), os.path.join(options.dir, "submissions.txt")))
    scratch = os.path.realpath(tempfile.mkdtemp(prefix="grading-"))
    try:
        view = visibility.View(hidden + [kept, scratch], options)
        for submission in submissions:
            submission.view = view
        builds = options.jobs or min(BUILDS, capacity.cores())
        run_all([each for each in submissions if each in unfinished], builds if options.namespaces else 1,
                lambda submission, stopping: submission.prepare(scratch, stopping))
        run_cases(planned, points, options, sheet)
    except (SystemExit, EnvironmentError):
        sheet.save_so_far()
        print_text(u"grading.py: interrupted: add --resume to go on from the verdicts in %s/" % label(kept), 2)
        raise
    finally:
        scratch_folders.remove(scratch)
    results = final_results()
    summary(sheet.totals())
    sheet.save()
    own = [result for result in results if not result.submission.is_reference]
    right = sum(result.verdict == "correct" for result in own)
    unmarked = sum(result.points is None for result in own)
    unjudged = sum(result.is_not_judged for result in own)
    reference = [result for result in results if result.submission.is_reference]
    reference_unjudged = sum(result.is_not_judged for result in reference)
    reference_failed = sum(result.verdict != "correct" for result in reference) - reference_unjudged
    line = u"%d passed, %d failed" % (right, len(own) - right - unmarked)
    if unmarked > unjudged:
        line += u", %d could not be run" % (unmarked - unjudged)
    if unjudged:
        line += u", %d not judged" % unjudged
    if reference_unjudged:
        line += u"; the reference was not judged in %d of %d" % (reference_unjudged, len(cases))
    if reference_failed:
        line += u"; the reference failed %d of %d" % (reference_failed, len(cases))
    say_where(kept)
    print_text(line)
    return 0 if right == len(own) and not (reference_failed or reference_unjudged) else 1


def is_self_check(options, given):      # type: (object, list[str]) -> bool
    """Whether the command has the form that the assignments give to students: one folder, nothing to hide from it,
    and no file of marks."""
    return len(given) == 1 and os.path.isdir(given[0]) and not (options.marks or options.report or options.hide)


def check_namespaces(options, given):    # type: (object, list[str]) -> None
    """Checks whether this machine supports the sandbox. Without one, marking needs consent even with Landlock,
    which limits only the access to files."""
    probe = subprocess.Popen([sys.executable, os.path.join(HERE, "lab", "sandbox.py"), "--", "true"],
                             stderr=subprocess.PIPE)
    error = probe.communicate()[1].decode("utf-8", "replace").strip()
    options.namespaces = probe.returncode == 0
    if options.namespaces:
        return
    files = u"your toolchains, shared files and /tmp" if landlock.is_available() else u"all your files"
    exposed = u"grading.py: %s\n  Submissions can therefore reach your programs, and change %s" % (error, files)
    is_own_checkout = all(os.path.realpath(path) == HERE for path in given)
    if not (options.allow_unsandboxed or is_own_checkout or is_self_check(options, given)):
        print_text(exposed + u", so none was run.\n  Allow namespaces, as docs/labs/machines.md in Chatroom's source"
                   u" describes. In a disposable container, or if you trust the code, give the grader"
                   u" --allow-unsandboxed.", 2)
        sys.exit(1)
    print_text(exposed + u", and their cases run one at a time unless they use LAB_ADDRESSES.", 2)


def plan(submissions, cases, options):
    """Returns the runs of each case of each submission."""
    planned = []
    for submission in submissions:
        for name in cases:
            runs = []
            for number in range(1, options.repeat + 1):
                runs.append(SubmissionCase(name, submission, run_folder(submission.kept, number, options)))
                if options.resume:
                    runs[-1].restore()
            planned.append(runs)
    if options.resume:
        restored = [run.restored for runs in planned for run in runs]
        print_text(u"grading.py: %d of %d runs are done already" % (sum(restored), len(restored)), 2)
    return planned


def show_failed_start(result):
    """Prints why a server did not start, unless an earlier case has. The output that is then missing says nothing."""
    words = frozenset(re.sub("[0-9]+", "", line) for line in result.stderr)
    first = result.submission.failed_starts.setdefault(words, result.name)
    replay = [line for line in result.faults if line.startswith("replay: ")]
    if first == result.name:
        show_faults([result.cause or result.faults[0]] + replay, result.stderr, result.timeline)
    else:
        show_faults([u"a server did not start, as in %s" % first] + replay, [])


def run_cases(planned, points, options, sheet):
    """Runs all cases, and reports each one when all its runs are done."""
    results, reference = [], {}

    def done(case):
        runs = planned[len(results)]
        if case is not runs[-1]:
            return
        result = Result(runs, points[case.name])
        first = not results or results[-1].submission is not result.submission
        results.append(result)
        if len(results) % len(points) == 0:
            sheet.update()
        if result.submission.is_reference:
            reference[case.name] = result.verdict
        if first:
            print_text(u"\n== %s" % result.submission.name)
            for line in result.submission.broken or [result.submission.unmarked]:
                if line:
                    print_text(u"    " + line)
        if not (result.submission.broken or result.submission.unmarked):
            show(case, result)
        if len(results) % len(points) == 0 and (sheet.weights or not options.script):
            own = results[-len(points):]
            for line in guarantees.table(own, weights.shares(sheet.weights, own)):
                print_text(line)

    def show(case, result):
        print_text(result.line())
        if result.failed_start:
            show_failed_start(result)
        else:
            show_faults(result.faults, result.stderr, result.timeline)
        if not result.submission.is_reference and result.faults and reference.get(case.name, "correct") != "correct":
            print_text(u"    the reference is %s here too" % reference[case.name])

    (runner if options.namespaces else shared_machine).run_cases([run for runs in planned for run in runs], options, done)


def summary(totals):
    """Prints a table with a line for each submission."""
    width = max(len(name) for name in ["submission"] + [total.submission.name for total in totals])
    print_text(u"\n%-*s  correct  points" % (width, "submission"))
    for total in totals:
        print_text(u"%-*s  %7s  %s of %g%s" % (
            width, total.submission.name, "%d/%d" % (total.right, total.cases),
            "-" if total.points is None else "%g" % total.points, total.of, "  " + total.note if total.note else ""))
