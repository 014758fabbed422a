"""Runs the grader as its command line asks. Python 2.7 and 3."""
import os
import subprocess
import sys

from chatroom_lab import builds, capacity, texts
from chatroom_lab.grader_case import Case
from chatroom_lab.grader_jobs import catch_signals
from chatroom_lab.grader_options import arguments
from chatroom_lab.grader_output import REPLAYS, kept_folder, print_text, run_folder, say_where, show_faults
from chatroom_lab.grader_selection import all_cases, collect, within_handout
from chatroom_lab.master_constants import HERE


def grade(names, kept, options):
    """Grades the servers of this checkout. Returns the exit status."""
    cases = []
    for run in range(1, options.repeat + 1):
        folder = run_folder(kept, run, options)
        cases.extend(Case(name, options.dir, folder, options) for name in names)

    def done(case):
        print_text(u"%s %s" % (case.label, case.unmarked or ("wrong" if case.faults else "correct")))
        show_faults(case.faults, case.stderr, case.timeline)
        if case.note and not case.faults:
            print_text(u"%s: %s" % (case.label, case.note), 2)

    from chatroom_lab import runner
    runner.run_cases(cases, options, done)
    wrong = [case.name for case in cases if case.faults]
    for name in names:
        if 0 < wrong.count(name) < options.repeat:
            print_text(u"%s is flaky: wrong in %d of %d runs" % (texts.label(name), wrong.count(name),
                                                                 options.repeat))
    starved = sum(case.is_starved for case in cases)
    if wrong or starved:
        say_where(kept)
    print_text(u"%d passed, %d failed%s" % (len(cases) - len(wrong) - starved, len(wrong),
                                            ", %d not judged" % starved if starved else ""))
    return 1 if wrong or starved else 0


def limit_jobs(options):
    most = capacity.cases_within_file_limit()
    if (options.jobs or 0) > most:
        print_text(u"grading.py: --jobs %d: the limit on open files allows only %d; `ulimit -n` raises it"
                   % (options.jobs, most), 2)
        options.jobs = most


def main(argv):
    options = arguments(argv)
    for number, name in enumerate(("input", "output", "error")):
        try:
            os.fstat(number)
        except OSError:     # the next file that is opened would take its place
            sys.exit("grading.py: standard %s is closed: give it a file, such as /dev/null" % name)

    catch_signals()
    limit_jobs(options)
    build = os.path.join(HERE, "build")
    if builds.is_on_demand():
        if not builds.prepare_cases(options):
            return 1
    elif os.environ.get("LAB_BINARY"):
        pass    # ./process runs that program, and none that ./build makes
    elif not options.no_build and os.path.exists(build) and (options.reference or not options.submission):
        if subprocess.call([build], stdout=sys.stderr) != 0:
            sys.exit("grading.py: ./build failed: see its output above")
    if options.browser:
        from chatroom_lab import replay_sandbox
        replay_sandbox.open_page(options, argv)
    if options.seeds:
        from chatroom_lab import generated
        kept = kept_folder(options.output)
        names = collect(options, generated.write_scripts(kept, options))
    else:
        names = collect(options, all_cases(options.dir))
        kept = kept_folder(os.path.join(options.output, REPLAYS) if options.script else options.output)
    options.kept = kept
    if not options.submission:
        return grade(names, kept, options)
    names, options.without_points = (names, []) if options.all_cases else within_handout(options, names)
    from chatroom_lab import submissions
    return submissions.mark(names, kept, options)
