"""Where the grader's output goes: the terminal, and the folders that it keeps. Python 2.7 and 3."""
import errno
import fcntl
import os
import sys

from chatroom_lab import installed, texts
from chatroom_lab.master_constants import HERE

KEPT = os.path.join(HERE, "test_output")
REPLAYS = "replay"      # the folder in it for a single script, which must not replace the verdicts of a marking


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


def say_where(kept):
    print_text(u"grading.py: what was printed is in %s/" % texts.label(kept), 2)


def show_faults(faults, stderr, timeline=()):
    """Prints what is wrong with a case, below its verdict."""
    for line in faults:
        print_text(u"    " + line)
    if faults and (timeline or stderr):
        print_text(u"    timeline:" if timeline else u"    standard error:")
        for line in timeline or stderr:
            print_text(u"      " + line)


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
