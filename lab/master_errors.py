"""The errors that end a command of the master. Python 2.7 and 3."""
import errno
import os
import sys

from chatroom_lab.master_constants import DISOBEYED


class LabError(Exception):
    """A failure: the lab's error message (bytes), and our hint (text)."""

    def __init__(self, message, hint="", status=1):
        Exception.__init__(self, message)
        self.message = message
        self.hint = hint
        self.status = status    # the exit status of a run with this error


class AlreadyReported(LabError):
    """A command for a server whose end was reported before."""


def still_runs(server, seconds):
    """Returns the error for a start of a server that was told to crash at some step, and did not."""
    return LabError(b"Master or testcase error!",
                    "server %d was told to crash, but still runs after %g s" % (server.pid, seconds), DISOBEYED)


class TimedOut(Exception):
    """A wait reached its deadline. `at` is the line that asked for what was awaited, if not the current one."""

    def __init__(self, awaited="", at=0):   # type: (str, int) -> None
        Exception.__init__(self, awaited)
        self.awaited = awaited
        self.at = at


class Disconnected(Exception):
    """A connection ended; `partial_line` is what it sent after the last newline."""

    def __init__(self, why, partial_line=b""):
        Exception.__init__(self, why)
        self.partial_line = partial_line


def exit_on_io_error(doing, error):
    """Ends the run after standard input or output failed; silently if the reader has left."""
    sys.exit(1 if error.errno == errno.EPIPE else
             "master.py: cannot %s: %s" % (doing, os.strerror(error.errno)))


def names(pids):
    pids = sorted(pids)
    return "server%s %s" % ("s"[len(pids) == 1:], ", ".join(str(pid) for pid in pids))
