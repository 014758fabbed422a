#!/usr/bin/env python3
# -*- coding: utf-8 -*-
"""The lab's grader: runs scripts through master.py and compares what it prints.

Runs under Python 2.7 and under Python 3 from 3.8, with the standard library only. Each case has a
private loopback address, so that several cases, and several graders on one machine, do not
interfere.
"""
from __future__ import print_function

import argparse
import difflib
import errno
import fcntl
import itertools
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

HERE = os.path.dirname(os.path.realpath(__file__))     # resolves symbolic links
sys.path.insert(1, os.path.join(HERE, "lab"))

import checks                               # noqa: E402
import handout                              # noqa: E402
import installed                            # noqa: E402
import journal                              # noqa: E402
import texts                                # noqa: E402
from expected_logs import ExpectedLogs      # noqa: E402
from master import as_init, seconds         # noqa: E402
from texts import shown, shown_pair         # noqa: E402

KEPT = os.path.join(HERE, "test_output")
REPLAYS = "replay"      # the folder in it for a single script, which must not replace the verdicts of a marking

# How master.py begins a line that reports an error. The next line has a hint.
ERROR_PREFIXES = (b"Invalid command: ", b"Invalid pid: ", b"Invalid port: ", b"Invalid count: ", b"Invalid Response: ",
                  b"Master or testcase error!", b"Timeout!")
GRACE = 30          # seconds beyond master.py's own limit before it is killed
SHOWN_LINES = 40    # how many lines of a difference are shown
KEPT_BYTES = 16 << 20   # how much of the beginning of standard error is kept, and at most of its end
MOST_SEEDS = 100000
DISOBEYED = 3       # master.py ends with this status after a server did not crash when it was told to

HELP = """\
A case is NAME.input, commands for master.py, and NAME.output, what it must
print; white space at the ends of the text and of its lines is ignored. A case
that provokes errors also has NAME.errors: how the error messages of master.py must begin, one per
line and in this order. master.py must then exit with a status other than 0.
In the lab ovid, kvs.json is the configuration of all cases whose names begin
with kvs.

The output is kept in test_output/, as NAME.output and NAME.stderr (in run-K/
there for the K-th run of --repeat). The exit status is 0 only if every case is
correct.

Line endings and byte order marks make no difference. A case that passes only
some runs of --repeat is flaky, and gets no points. In --points, the first
pattern that matches a case counts; a case without one is worth 1 point, and a
pattern without a case is an error. DIR/beyond-handout lists, in lines
`PATTERN REASON`, the cases that ask more than the lab does. Submissions skip
them, or get no points for them if --case names them.

A submission's case ends early if the master has tried for 3 s to connect to a
server or, in the labs chat, chain and ovid, has waited 10 s for a reply. A script
or an expected output has at most 256 MiB, and an archive at most 2 GiB and
200,000 files. A larger or damaged archive gets 0 points, as does a ./build that
fails.

--seeds runs generated scripts instead, which are judged by the lab's properties.
A failing one is shrunk, and kept as seed-K.input. Such a script begins with
`# check: LAB`, and is a case that needs no NAME.output.

--submission grades other servers, in any language. Each case then runs in
separate Linux namespaces, as docs/labs/marking.md in Chatroom's source describes.

Examples:
  python3 grading.py                         every case of the chat lab
  python3 grading.py --jobs 4 --runtime smol
  python3 grading.py --case message --master-debug
  python3 grading.py tests/failures --submission handed-in.txt --marks marks.csv
  python3 grading.py --lab paxos --seeds 10 --submission alice/
"""

now = getattr(time, "monotonic", time.time)

# Held while a process or a socket is created: under Python 2, a process that starts in between
# inherits the socket and keeps its port taken.
SPAWNING = threading.Lock()


class Addresses(object):
    """Hands out loopback addresses that nobody else uses.

    An address is reserved by listening on it, at the port below the grid's base port. Other
    graders, of any checkout, then skip it.
    """

    def __init__(self, base_port):
        self.base_port = base_port
        self.next = os.getpid() * 256

    def take(self):
        """Returns a free address, and the socket that reserves it."""
        with SPAWNING:
            for _ in range(4096):
                place, self.next = self.next, self.next + 1
                # 127.0.x.y stays free for people, and no part is 0 or 255.
                host = "127.%d.%d.%d" % (1 + (place >> 16) % 254, 1 + (place >> 8) % 254, 1 + place % 254)
                holder = self.listen(host, self.base_port - 1)
                if holder is None:
                    continue
                free = self.listen(host, self.base_port)
                if free is not None:
                    free.close()
                    return host, holder
                holder.close()
        raise RuntimeError("no free loopback address found")

    @staticmethod
    def listen(host, port):
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        fcntl.fcntl(listener, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
        try:
            listener.bind((host, port))
            listener.listen(1)
            return listener
        except socket.error as error:
            listener.close()
            if error.errno == errno.EADDRINUSE:
                return None
            raise


class Case(object):
    """One run of one script."""

    def __init__(self, name, folder, kept, options):
        self.name, self.folder, self.kept, self.options = name, folder, kept, options
        self.label = texts.label(name)
        self.restored = False   # its verdict is that of an earlier run of the grader
        self.reset()

    def reset(self):
        self.faults = []
        self.violation = None   # of a checked script
        self.failed_start = False
        self.stalled = False    # the machine stood still during the run
        self.note = None
        self.stderr = []        # standard error, if something was wrong
        self.cause = None       # the first error of master.py, if something was wrong

    def trial(self, name, folder):
        """Returns a case for another script and the same servers."""
        return Case(name, folder, folder, self.options)

    def servers(self):
        return HERE

    def starts_servers(self):
        return True

    def conclude(self):
        """Notes that the verdict is final, for --fail-fast and --resume, which only submissions have."""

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

    def spawn(self, host, records, **streams):
        """Starts master.py, which writes its journal to the file `records`."""
        command, environment = self.command(), self.environment(host)
        with SPAWNING:
            inherited = fcntl.fcntl(records, fcntl.F_DUPFD, 3)      # unlike the original, it survives exec
            try:
                environment[journal.VARIABLE] = str(inherited)
                return subprocess.Popen(command, env=environment, close_fds=False, **streams)
            finally:
                os.close(inherited)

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
        self.stalled = told.stalled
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
            if errors is None:
                hint = [line.strip() for line in told.errors[1:2] if line.startswith(b" ")]
                self.cause = u" ".join(shown(line) for line in told.errors[:1] + hint)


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


def print_text(text, number=1):
    """Prints text in UTF-8, whatever encoding the stream has.

    Ends the run if that fails, silently if the reader has left.
    """
    text = installed.reworded(text) if number == 2 else text
    data = text.encode("utf-8", "backslashreplace") + b"\n"
    try:
        while data:
            data = data[os.write(number, data):]
    except OSError as error:
        sys.exit(1 if error.errno == errno.EPIPE else
                 "grading.py: cannot print: %s" % os.strerror(error.errno))


def run_all(items, jobs, run, done=lambda item: None):
    """Calls `run(item, stopping)` for all items, `jobs` at a time, and `done(item)` in their order.

    `stopping` is set when the run ends early.
    """
    stopping, lock = threading.Event(), threading.Lock()
    ended = [threading.Event() for _ in items]
    failures = []
    pending = iter(list(zip(items, ended)))

    def work():
        while not stopping.is_set():
            with lock:
                item, event = next(pending, (None, None))
            if event is None:
                return
            try:
                run(item, stopping)
            except (Exception, SystemExit) as error:
                failures.append(error)
            finally:
                event.set()

    threads = [threading.Thread(target=work) for _ in range(min(jobs, len(items)))]
    try:
        for thread in threads:
            thread.daemon = True
            thread.start()
        for item, event in zip(items, ended):
            while not event.wait(0.5):
                pass    # a wait without a timeout would block Ctrl-C under Python 2
            if failures:
                raise failures[0]
            done(item)
    except BaseException:
        # Each thread now ends its master, which ends its servers.
        stopping.set()
        for which in ENDING:
            signal.signal(which, signal.SIG_IGN)
        raise
    finally:
        for thread in threads:
            if thread.is_alive():
                thread.join(15)


def say_where(kept):
    print_text(u"grading.py: what was printed is in %s/" % texts.label(kept), 2)


def show_faults(faults, stderr):
    """Prints what is wrong with a case, below its verdict."""
    for line in faults:
        print_text(u"    " + line)
    if faults and stderr:
        print_text(u"    standard error:")
        for line in stderr:
            print_text(u"      " + line)


def grade(names, kept, options):
    """Grades the servers of this checkout. Returns the exit status."""
    cases = []
    for run in range(1, options.repeat + 1):
        folder = run_folder(kept, run, options)
        cases.extend(Case(name, options.dir, folder, options) for name in names)

    def done(case):
        print_text(u"%s %s" % (case.label, "wrong" if case.faults else "correct"))
        show_faults(case.faults, case.stderr)
        if case.note and not case.faults:
            print_text(u"%s: %s" % (case.label, case.note), 2)

    import runner
    runner.run_cases(cases, options, done)
    wrong = [case.name for case in cases if case.faults]
    for name in names:
        if 0 < wrong.count(name) < options.repeat:
            print_text(u"%s is flaky: wrong in %d of %d runs" % (texts.label(name), wrong.count(name),
                                                                 options.repeat))
    if wrong:
        say_where(kept)
    print_text(u"%d passed, %d failed" % (len(cases) - len(wrong), len(wrong)))
    return 1 if wrong else 0


def at_least_one(text):
    if not re.match("0*[1-9][0-9]{0,5}$", text):
        raise argparse.ArgumentTypeError("%r: expected a number from 1" % text)
    return int(text)


def seeds(text):
    found = re.match(r"(?:([0-9]{1,9})\.\.)?([0-9]{1,9})$", text)
    first, end = (int(found.group(1) or 0), int(found.group(2))) if found else (0, 0)
    if not 0 < end - first <= MOST_SEEDS:
        raise argparse.ArgumentTypeError("%r: expected a count such as 10, or a range such as 50..60, of 1 to %d seeds"
                                         % (text, MOST_SEEDS))
    return range(first, end)


def fault_kinds(text):
    kinds = [kind.strip() for kind in text.split(",")]
    for kind in kinds:
        if kind not in checks.FAULTS:
            raise argparse.ArgumentTypeError("%r: expected some of %s" % (kind, ",".join(checks.FAULTS)))
    return kinds


def arguments(argv):
    parser = installed.Parser(
        prog=installed.reworded("grading.py"), description="Runs every script of a folder through master.py.",
        epilog=HELP, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dir", nargs="?", metavar="DIR|FILE",
                        help="the folder of the cases, here or else among the lab's own, such as tests/commit, or"
                             " one script NAME.input (default: those of the chat lab)")
    parser.add_argument("--output", default=KEPT, metavar="DIR", type=os.path.abspath,
                        help="where the output is kept (default: test_output/ in the lab's folder, or here for"
                             " `chatroom grade`)")
    parser.add_argument("--runtime", choices=["std", "smol"], help="the servers' runtime")
    parser.add_argument("--lab", choices=["chain", "chat", "commit", "ovid", "paxos"],
                        help="the lab (default: the one that a script's commands belong to)")
    parser.add_argument("--vote", choices=["command", "length"],
                        help="how servers of the lab commit vote")
    parser.add_argument("--jobs", type=at_least_one, metavar="N",
                        help="how many cases run at once (default 1; with --submission or --seeds, and without"
                             " --fail-fast, as many as the machine's load allows)")
    parser.add_argument("--seeds", type=seeds, metavar="N|A..B",
                        help="run scripts that are generated from the seeds 0 to N-1, or A to B-1, instead of the"
                             " written cases; needs --lab")
    parser.add_argument("--faults", type=fault_kinds, metavar="LIST",
                        help="the faults in generated scripts, some of %s (default: all that the lab's assignment"
                             " allows; the courses' handouts have only crash)" % ",".join(checks.FAULTS))
    parser.add_argument("--no-shrink", action="store_true", help="do not shrink generated scripts that fail")
    parser.add_argument("--case", action="append", metavar="NAME",
                        help="only this case; may be given several times")
    parser.add_argument("--repeat", type=at_least_one, default=1, metavar="N",
                        help="run every case N times (default 1)")
    parser.add_argument("--python", default=sys.executable, metavar="PATH",
                        help="the interpreter for master.py (default: this one)")
    parser.add_argument("--master-debug", action="store_true",
                        help="run `master.py debug` and keep its log")
    parser.add_argument("--strict", action="store_true",
                        help="a case without NAME.errors is also wrong if master.py exits with a"
                             " status other than 0, and blanks at the ends of lines count")
    parser.add_argument("--time", type=float, metavar="SECONDS",
                        help="how long a case may take (default: CHATROOM_TIMEOUT, or 120, or 300 with --seeds"
                             " or FILE)")
    parser.add_argument("--no-build", action="store_true", help="do not build the lab's own servers first")
    marking = parser.add_argument_group("marking servers that others wrote")
    marking.add_argument("--submission", action="append", metavar="DIR|ARCHIVE|LIST",
                         help="a folder with ./build, ./process and ./stopall, a ZIP or tar file of one, or a text"
                              " file that lists them, one a line; may be given several times")
    marking.add_argument("--reference", action="store_true",
                         help="also mark the lab's own servers; the exit status is 1 if they fail a case")
    marking.add_argument("--resume", action="store_true",
                         help="keep the verdicts in the folder of --output whose submission, case and options are"
                              " unchanged, and run only the rest")
    marking.add_argument("--all-cases", action="store_true",
                         help="also run the cases that DIR/beyond-handout lists")
    marking.add_argument("--fail-fast", action="store_true",
                         help="skip the other cases of a submission after its first wrong one")
    marking.add_argument("--connect-after", type=seconds, metavar="SECONDS",
                         help="the pause between ./process and the connection to it (default: 3 as in the courses,"
                              " and 2 in the lab chain)")
    marking.add_argument("--points", metavar="FILE",
                         help="lines `CASE POINTS`; CASE may be a pattern (default: DIR/points, or 1 for each case)")
    marking.add_argument("--marks", metavar="FILE", help="also write the points to a CSV file, one row a submission")
    marking.add_argument("--report", action="append", default=[], metavar="FILE",
                         help="also write the verdict on each case to FILE.xml (JUnit), FILE.json or FILE.csv; may be"
                              " given several times")
    marking.add_argument("--memory", type=at_least_one, metavar="MIB",
                         help="memory that a case may use (default: 256 for each server, and at least 1024)")
    marking.add_argument("--processes", type=at_least_one, metavar="N",
                         help="processes and threads that a case may have (default: 64 for each server and 4 for"
                              " each of its links, and at least 512)")
    marking.add_argument("--hide", action="append", default=[], metavar="DIR|LIST",
                         help="a further folder that submissions must not see, or a text file that lists paths; may be"
                              " given several times")
    marking.add_argument("--browser", action="store_true",
                         help="show one submission's run of FILE on the page of `chatroom up`, instead of marking it")
    # Released abbreviations, which --faults and --hide would make ambiguous.
    parser.add_argument("--f", "--fa", dest="fail_fast", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--h", action="help", help=argparse.SUPPRESS)
    options = parser.parse_args(argv)
    options.namespaces = True
    if options.seeds and options.lab not in checks.LABS:
        parser.error("--seeds needs --lab with one of %s" % ", ".join(checks.LABS))
    if options.seeds and options.dir:
        parser.error("%s: --seeds runs generated scripts, so it takes no folder of cases" % options.dir)
    if options.faults and not options.seeds:
        parser.error("--faults needs --seeds")
    if options.resume and not options.submission:
        parser.error("--resume needs --submission")
    if options.fail_fast or not (options.submission or options.seeds):
        options.jobs = options.jobs or 1
    options.dir = options.dir or os.path.join(HERE, "tests")
    if not os.path.exists(options.dir) and os.path.exists(os.path.join(HERE, options.dir)):
        options.dir = os.path.join(HERE, options.dir)
    options.script = os.path.abspath(options.dir) if os.path.isfile(options.dir) else None
    if options.script:
        if options.case or not options.script.endswith(".input"):
            parser.error("%s: expected a folder of cases, or a file NAME.input without --case" % options.dir)
        options.dir = os.path.dirname(options.script)
        options.case = [os.path.basename(options.script)]
    if options.browser and not (options.script and len(options.submission or []) == 1):
        parser.error("--browser needs a file NAME.input and one --submission")
    if options.hide and not options.submission:
        parser.error("--hide needs --submission")
    for path in options.report:
        if not path.endswith((".xml", ".json", ".csv")):
            parser.error("--report %s: expected a name that ends with .xml, .json or .csv" % path)
    if not options.submission and (options.reference or options.fail_fast or options.points or options.report
                                   or options.marks):
        parser.error("--reference, --fail-fast, --points, --report and --marks need --submission")
    if options.connect_after and not options.submission:
        parser.error("--connect-after needs --submission")
    try:
        default = 300 if options.seeds or options.script else 120
        options.timeout = options.time or float(os.environ.get("CHATROOM_TIMEOUT") or default)
    except ValueError:
        parser.error("CHATROOM_TIMEOUT must be a number of seconds")
    try:
        options.base_port = int(os.environ.get("CHATROOM_BASE_PORT") or 3000)
    except ValueError:
        parser.error("CHATROOM_BASE_PORT must be a number")
    return options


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


def kept_folder(wanted):
    """Returns the folder for the output: the wanted one, or another one if a grader uses that."""
    for number in range(1, 1000):
        path = wanted if number == 1 else "%s-%d" % (wanted, number)
        make_folder(path)
        held = os.open(path, os.O_RDONLY)   # stays open until this process ends
        try:
            fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (OSError, IOError) as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES):
                return path     # a file system without locks
            os.close(held)
            continue
        fcntl.fcntl(held, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
        if number > 1:
            print_text(u"grading.py: another grader uses %s/, so the output is kept in %s/"
                       % (texts.label(os.path.basename(wanted)), texts.label(os.path.basename(path))), 2)
        return path
    sys.exit("grading.py: %s and 998 more are in use by other graders" % wanted)


def run_folder(kept, number, options):
    """Returns the folder for the output of the cases in run `number`."""
    path = os.path.join(kept, "run-%d" % number) if options.repeat > 1 else kept
    make_folder(path)
    return path


def make_folder(path):
    try:
        os.makedirs(path)
    except OSError as error:
        if error.errno != errno.EEXIST or not os.path.isdir(path):
            sys.exit("grading.py: cannot create the folder %s for the output: %s"
                     % (path, os.strerror(error.errno if error.errno != errno.EEXIST else errno.ENOTDIR)))
    if not os.access(path, os.W_OK | os.X_OK):
        sys.exit("grading.py: cannot keep the output in %s: expected a folder that you may write to" % path)


ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
RECEIVED = []   # the signal that ends the run


def handle_signal(which, _frame):
    """Ends the run at the first signal. Later ones must not interrupt the shutdown."""
    if not RECEIVED:
        RECEIVED.append(which)
        sys.exit(128 + which)


def catch_signals():
    for which in ENDING:
        # Signals that were ignored when we were started, as in a background job, stay ignored,
        # except SIGTERM.
        if which == signal.SIGTERM or signal.getsignal(which) != signal.SIG_IGN:
            signal.signal(which, handle_signal)


def main(argv):
    options = arguments(argv)
    for number, name in enumerate(("input", "output", "error")):
        try:
            os.fstat(number)
        except OSError:     # the next file that is opened would take its place
            sys.exit("grading.py: standard %s is closed: give it a file, such as /dev/null" % name)

    catch_signals()
    build = os.path.join(HERE, "build")
    if not options.no_build and os.path.exists(build) and (options.reference or not options.submission):
        if subprocess.call([build], stdout=sys.stderr) != 0:
            sys.exit("grading.py: ./build failed: see its output above")
    # Modules of lab/ import this file as `grading`, even if it runs as a script.
    sys.modules.setdefault("grading", sys.modules[__name__])
    if options.browser:
        import replay_sandbox
        replay_sandbox.open_page(options, argv)
    if options.seeds:
        import generated
        kept = kept_folder(options.output)
        names = collect(options, generated.write_scripts(kept, options))
    else:
        names = collect(options, all_cases(options.dir))
        kept = kept_folder(os.path.join(options.output, REPLAYS) if options.script else options.output)
    options.kept = kept
    if not options.submission:
        return grade(names, kept, options)
    names, options.without_points = (names, []) if options.all_cases else within_handout(options, names)
    import submissions
    return submissions.mark(names, kept, options)


if __name__ == "__main__":
    as_init()
    with installed.RewordedExit():
        try:
            sys.exit(main(sys.argv[1:]))
        except EnvironmentError as failure:
            sys.exit("grading.py: %s" % failure)
