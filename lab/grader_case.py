"""Runs one script through master.py, and judges the result. Python 2.7 and 3."""
import difflib
import fcntl
import itertools
import os
import re
import signal
import subprocess
import tempfile
import time

from chatroom_lab import checks, installed, journal, labs, texts, timeline, timeline_excerpt
from chatroom_lab.expected_logs import ExpectedLogs
from chatroom_lab.grader_addresses import SPAWNING
from chatroom_lab.master_constants import DISOBEYED, HERE, PY2
from chatroom_lab.master_waits import now
from chatroom_lab.texts import shown, shown_pair
from chatroom_lab.wrong_replies import violates_safety

# How master.py begins a line that reports an error. The next line has a hint.
ERROR_PREFIXES = (b"Invalid command: ", b"Invalid pid: ", b"Invalid port: ", b"Invalid count: ", b"Invalid Response: ",
                  b"Master or testcase error!", b"Timeout!")
GRACE = 30          # seconds beyond master.py's own limit before it is killed
SHOWN_LINES = 40    # how many lines of a difference are shown
KEPT_BYTES = 16 << 20   # how much of the beginning of standard error is kept, and at most of its end


class Case(object):
    """One run of one script."""

    is_sandboxed = False

    def __init__(self, name, folder, kept, options):
        self.name, self.folder, self.kept, self.options = name, folder, kept, options
        self.label = texts.label(name)
        self.restored = False   # its verdict is that of an earlier run of the grader
        self.meter = None       # measures the run that is under way
        self.linger = 0         # seconds for which the master lets the servers run after the script
        self.reset()

    def reset(self):
        self.faults = []
        self.violation = None   # of a checked script
        self.failed_start = False
        self.is_conclusive = False      # no delay can explain its faults
        self.late_since = 0.0   # no delay before this time can explain them
        self.unmarked = None    # why it has no verdict
        self.is_starved = False     # the reason is a lack of CPU time
        self.note = None
        self.stderr = []        # standard error, if something was wrong
        self.timeline = []      # an excerpt of the timeline, if something was wrong
        self.cause = None       # the first error of master.py, if something was wrong

    def trial(self, name, folder):
        """Returns a case for another script and the same servers."""
        return Case(name, folder, folder, self.options)

    def title(self):    # type: () -> str
        """Names the run in a message that may appear among the results of other submissions."""
        return self.label

    def servers(self):
        return HERE

    def starts_servers(self):
        return True

    def conclude(self):
        """Notes that the verdict is final, for --fail-fast and --resume, which only submissions have."""

    def may_be_late(self):      # type: () -> bool
        """Whether the run has failed in a way that a lack of CPU time could explain."""
        return bool(self.faults or self.unmarked) and not self.is_conclusive

    def withhold_verdict(self, reason):     # type: (str) -> None
        if not self.unmarked:
            self.reset()
            self.is_starved = True
            self.unmarked = "not judged: " + reason

    def is_checked(self):
        return checks.named_lab(self.read(".input") or b"") in checks.LABS

    def read(self, ending):
        """Returns the text of a file of this case, or None if there is no such file."""
        try:
            return texts.read(os.path.join(self.folder, self.name + ending), self.label + ending)
        except IOError:
            return None

    def master(self):
        return [os.path.join(HERE, "master.py")]

    def command(self):
        command = [self.options.python] + self.master()
        if self.options.master_debug:
            command.append("debug")
        for option in ("lab", "vote"):
            if getattr(self.options, option):
                command.extend(["--" + option, getattr(self.options, option)])
        configuration = self.configuration()
        return command + (["--config", configuration] if configuration else [])

    def configuration(self):
        """Returns the configuration of a case of the lab ovid, or None: the file NAME.json with the longest
        name with which that of the case begins."""
        found = [name for name in os.listdir(self.folder)
                 if name.endswith(".json") and self.name.startswith(name[:-len(".json")])]
        return os.path.join(self.folder, max(found, key=len)) if found else None

    def environment(self, host):
        environment = dict(os.environ, CHATROOM_HOST=host, CHATROOM_TIMEOUT="%g" % self.options.timeout)
        if self.linger:
            environment[journal.LINGER] = str(self.linger)
        if self.options.runtime:
            environment["CHATROOM_RUNTIME"] = self.options.runtime
        return environment

    def attempt(self, addresses, stopping):
        """Runs the case. A case that cannot be run is wrong."""
        try:
            self.run(addresses, stopping)
        except Exception as error:
            self.faults.append("the case could not be run: %s" % error)

    def run(self, addresses, stopping):
        """Runs master.py on the script and judges the result."""
        host, holder = addresses.take()
        paths = [os.path.join(self.kept, self.name + ending) for ending in (".output", ".stderr")]
        until = now() + self.options.timeout + GRACE
        try:
            with open(os.path.join(self.folder, self.name + ".input"), "rb") as source, \
                    open(paths[0], "w+b") as out, open(paths[1], "a+b") as err, \
                    tempfile.TemporaryFile(dir=self.kept) as records:
                err.truncate(0)
                master = self.spawn(host, records, stdin=source, stdout=out, stderr=err)
                pause = 0.002
                while master.poll() is None:
                    if self.meter and not self.meter.has_begun:
                        self.meter.root = master.pid
                        self.meter.is_sandboxed = self.is_sandboxed
                        self.meter.has_begun = os.fstat(records.fileno()).st_size > 0
                    if stopping.is_set() or now() > until:
                        self.end(master)
                        self.faults.append(installed.reworded("master.py did not finish and was terminated"))
                    trim(err.fileno())
                    time.sleep(pause)
                    pause = min(1.2 * pause, 0.1)
                for stream in (out, err, records):
                    stream.seek(0)
                self.judge(master.returncode, out.read(), err.read(), journal.Journal(records.read()))
        finally:
            holder.close()

    def timeline_path(self):
        return os.path.join(self.kept, self.name + ".timeline")

    def spawn(self, host, records, **streams):
        """Starts master.py, which writes its journal to the file `records`."""
        command, environment = self.command(), self.environment(host)
        with SPAWNING, open(self.timeline_path(), "wb") as events:
            inherited = []
            try:
                for variable, stream in ((journal.VARIABLE, records), (timeline.VARIABLE, events)):
                    inherited.append(fcntl.fcntl(stream, fcntl.F_DUPFD, 3))     # unlike the original, it survives exec
                    environment[variable] = str(inherited[-1])
                before_exec = (lambda: inherit_only(inherited)) if PY2 else None
                return subprocess.Popen(command, env=environment, close_fds=False, preexec_fn=before_exec, **streams)
            finally:
                for descriptor in inherited:
                    os.close(descriptor)

    @staticmethod
    def end(master):    # type: (subprocess.Popen[bytes]) -> None
        """Makes master.py end its servers, and kills it if it does not."""
        master.send_signal(signal.SIGTERM)
        until = now() + 10
        while master.poll() is None and now() < until:
            time.sleep(0.02)
        if master.poll() is None:
            master.kill()
            master.wait()

    def judge(self, status, out, err, told):
        expected = self.read(".output")
        self.violation = told.violation
        self.failed_start = told.failed_start
        self.is_conclusive |= told.is_unsafe
        if told.unanswered_since:
            self.late_since = now() - (time.time() - told.unanswered_since)
        if told.violation:
            self.faults.append(u"violates %s: %s" % (told.violation.name, told.violation.detail))
            err = re.sub(b"(?m)^(line [0-9]+|the script) violates .*", b"", err)
        elif self.is_checked():
            if status != 0:
                self.faults.append("the script did not run to its end")
        elif expected is None:
            self.faults.append("%s.output is missing beside %s.input" % (self.label, self.label))
        elif ExpectedLogs.matches(expected):
            self.faults.extend(ExpectedLogs(expected).faults(out))
        else:
            self.faults.extend(difference(texts.lines(expected), texts.lines(out), "expected", "printed"))
            if self.options.strict and not self.faults and out.strip().splitlines() != expected.strip().splitlines():
                self.faults.append("the blanks at the ends of lines differ")
        if self.faults and not self.is_checked():
            script = self.read(".input")
            lab = "ovid" if self.configuration() else self.options.lab or (labs.lab_of(script) or labs.Master).name
            self.is_conclusive |= expected is None or violates_safety(lab, script, expected, out)
        errors = self.read(".errors")
        if errors is not None:
            reported = [line.rstrip() for line in told.errors if line.startswith(ERROR_PREFIXES)]
            wanted = texts.lines(errors)
            if len(wanted) != len(reported) or not all(map(bytes.startswith, reported, wanted)):
                self.faults.extend(difference(wanted, reported, "errors expected", "errors reported"))
            if status == 0:
                self.faults.append(installed.reworded("master.py reported errors but ended with status 0"))
        elif status == DISOBEYED:
            self.faults.append("a server did not crash when it was told to")
        elif status != 0:
            self.note = installed.reworded("master.py ended with status %d" % status)
            if self.options.strict:
                self.faults.append(self.note)
        if self.faults or self.note:
            # The master's errors have their own share of the lines, so that no server crowds them out.
            own = set(told.errors)
            others = [line for line in err.split(b"\n") if line and line not in own]
            self.stderr = excerpt(others) + excerpt(told.errors)
            # If the master itself failed, only standard error says why. It also has the warnings before the run.
            if told.started and not told.failures and os.path.exists(self.timeline_path()):
                warnings = itertools.takewhile(lambda line: line.startswith("warning: "), self.stderr)
                self.timeline = list(warnings) + timeline_excerpt.read(self.timeline_path())
            if errors is None:
                hint = [line.strip() for line in told.errors[1:2] if line.startswith(b" ")]
                self.cause = u" ".join(shown(line) for line in told.errors[:1] + hint)


def inherit_only(wanted):   # type: (list[int]) -> None
    """Under Python 2, a master would inherit every file that another thread has open. If that is a program which
    is being copied for another run, Linux would refuse to execute the copy."""
    for descriptor in map(int, os.listdir("/dev/fd")) if os.path.isdir("/dev/fd") else range(os.sysconf("SC_OPEN_MAX")):
        if descriptor > 2 and descriptor not in wanted:
            try:
                fcntl.fcntl(descriptor, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
            except IOError:
                pass    # it is not open


def trim(descriptor):
    """Cuts the middle out of a growing log. The courses discard what servers print, so some print without
    end, and would otherwise die at the sandbox's limit on a file."""
    if os.fstat(descriptor).st_size > 2 * KEPT_BYTES:
        os.ftruncate(descriptor, KEPT_BYTES)
        os.write(descriptor, b"\n... output left out ...\n")


def excerpt(lines):
    """Returns the first and the last lines of a log, as text."""
    half = SHOWN_LINES // 2
    if len(lines) > SHOWN_LINES + 1:
        lines = lines[:half] + [b"... %d lines left out ..." % (len(lines) - SHOWN_LINES)] + lines[-half:]
    return [shown(line) for line in lines]


def difference(expected, printed, one, other):
    """Returns the first lines of a unified difference of two lists of lines, or an empty list."""
    if expected == printed:
        return []
    # Each byte becomes a character, since lines may contain any bytes.
    lines = list(itertools.islice(difflib.unified_diff(
        *[[line.decode("latin-1") for line in each] for each in (expected, printed)],
        fromfile=one, tofile=other, lineterm=""), SHOWN_LINES))
    found = [line[:1] + shown(line[1:].encode("latin-1")) for line in lines]
    # A group of removed lines is followed by those that replace them.
    groups = [(sign, [at for at, _ in group]) for sign, group in itertools.groupby(
        list(enumerate(lines))[2:], lambda each: each[1][:1])]
    for (sign, removed), (next_sign, added) in zip(groups, groups[1:]):
        if (sign, next_sign) == ("-", "+"):
            for here, there in zip(removed, added):
                pair = shown_pair(*[lines[at][1:].encode("latin-1") for at in (here, there)])
                found[here], found[there] = "-" + pair[0], "+" + pair[1]
    return found
