"""The command line of grading.py. Python 2.7 and 3."""
import argparse
import os
import re
import sys

from chatroom_lab import checks, installed
from chatroom_lab.grader_output import KEPT
from chatroom_lab.master_constants import HERE
from chatroom_lab.master_options import seconds

MOST_SEEDS = 100000

HELP = """\
A case is NAME.input, commands for master.py, and NAME.output, what it must
print; white space at the ends of the text and of its lines is ignored. A case
that provokes errors also has NAME.errors: how the error messages of master.py must begin, one per
line and in this order. master.py must then exit with a status other than 0.
In the lab ovid, kvs.json is the configuration of all cases whose names begin
with kvs.

The output is kept in test_output/, as NAME.output and NAME.stderr (in run-K/
there for the K-th run of --repeat). NAME.timeline has the script's lines, the
commands (<), the replies (>) and what servers printed (|), with times and server
ids. The exit status is 0 only if every case is correct.

A case that fails while its servers wait too long for a CPU runs again. If other
programs keep the machine that busy, the case is `not judged` and gets no mark.
A reply that no delay can explain is always wrong. Without --jobs, up to 24 cases
run on each core, if each has 384 MiB of free memory. Each case needs nine file
descriptors (ulimit -n), even with --jobs.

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
`# check: LAB`, and is a case that needs no NAME.output. For a submission, the
grader also reports each guarantee as held, violated or not judged. The generated
scripts are kept in test_output/generated/LAB/. With --weights, a guarantee that
the file omits is worth nothing, and a submission that passes every case gets all
points.

--submission grades other servers, in any language. Each case then runs in
separate Linux namespaces, as docs/labs/marking.md in Chatroom's source describes.

Examples:
  python3 grading.py                         every case of the chat lab
  python3 grading.py --jobs 4 --runtime smol
  python3 grading.py --case message --master-debug
  python3 grading.py tests/failures --submission handed-in.txt --marks marks.csv
  python3 grading.py --lab paxos --seeds 10 --submission alice/
"""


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


def shared_path(text):    # type: (str) -> str
    path = os.path.abspath(os.path.expanduser(text))
    if not text or not os.path.exists(path) or os.path.realpath(path) in ("/", "/tmp"):
        raise argparse.ArgumentTypeError("%r: expected an existing file or folder, other than / and /tmp" % text)
    return path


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
    parser.add_argument("--shrink-time", type=seconds, default=180, metavar="SECONDS",
                        help="how long the shrinking of one script may take, after which the shortest failing script"
                             " so far is reported (default 180)")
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
    parser.add_argument("--no-build", action="store_true", help="do not rebuild the lab's own servers first")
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
    marking.add_argument("--weights", metavar="FILE",
                         help="lines `GUARANTEE POINTS`: give points for each guarantee that held, instead of for each"
                              " case; needs --seeds or checked scripts")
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
    marking.add_argument("--share", action="append", default=[], metavar="PATH", type=shared_path,
                         help="a file or folder that submissions may read, besides the system, toolchains and package"
                              " caches, and without namespaces also change; may be given several times")
    marking.add_argument("--share-env", action="append", default=[], metavar="NAME",
                         help="a variable that submissions get although it looks like a credential; may be given"
                              " several times")
    marking.add_argument("--allow-unsandboxed", action="store_true",
                         help="mark submissions even if this machine allows no namespaces, so that they can change"
                              " your files; meant for a disposable container")
    marking.add_argument("--browser", action="store_true",
                         help="show one submission's run of FILE on the page of `chatroom up`, instead of marking it")
    options = parser.parse_args(argv)
    options.namespaces = True
    if options.seeds and options.lab not in checks.LABS:
        parser.error("--seeds needs --lab with one of %s" % ", ".join(checks.LABS))
    if options.seeds and options.dir:
        parser.error("%s: --seeds runs generated scripts, so it takes no folder of cases" % options.dir)
    if options.faults and not options.seeds:
        parser.error("--faults needs --seeds")
    if options.faults and not set(options.faults) & set(checks.LAB_FAULTS[options.lab]):
        parser.error("--faults %s: the lab %s has no such fault: expected some of %s"
                     % (",".join(options.faults), options.lab, ",".join(checks.LAB_FAULTS[options.lab])))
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
    if options.weights is not None and not (options.weights and options.submission):
        parser.error("--weights needs a file and --submission")
    if options.weights and (options.points or options.fail_fast):
        parser.error("--weights cannot be combined with --points or --fail-fast")
    if (options.hide or options.share or options.share_env) and not options.submission:
        parser.error("--hide, --share and --share-env need --submission")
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
