"""What master.py tells grading.py about a run. Python 2.7 and 3.

Standard error cannot serve for this, since servers write anything to it. Neither can the exit status,
since a ./stopall such as `pkill -9 python` also kills the master. Each record is a line `KIND TEXT`.
"""
import fcntl
import os

VARIABLE = "LAB_JOURNAL"    # the number of the inherited descriptor
LINGER = "LAB_LINGER"       # seconds for which the grader wants to observe the servers after the script

STARTED = b"started"    # the master is about to run the script
ERROR = b"error"        # one line of an error message
FAILURE = b"failure"    # why the master itself could not do its work
STATUS = b"status"      # the script is over, with this exit status
NO_START = b"no-start"      # a server has ended, or taken no connection, when it was started
UNSAFE = b"unsafe"          # no delay can explain the violation, or the bypass
UNANSWERED = b"unanswered"  # the Unix time of a request that timed out, although it depends on no other server
BYPASS = b"bypass"          # of a probe: why proxies cannot serve the servers, or nothing if they can
VIOLATION = b"violation"    # `LINE PROPERTY DETAIL` of a checked script; line 0 is its end


class Writer(object):
    """The master's end, which does nothing without a grader. Servers do not inherit it."""

    def __init__(self):     # type: () -> None
        self.descriptor = int(os.environ.pop(VARIABLE, "-1"))
        self.linger = float(os.environ.pop(LINGER, "0"))
        self.has_failure = False
        if self.descriptor >= 0:
            fcntl.fcntl(self.descriptor, fcntl.F_SETFD, fcntl.FD_CLOEXEC)

    def record(self, kind, text=b""):   # type: (bytes, bytes | str) -> None
        self.has_failure |= kind == FAILURE
        if self.descriptor >= 0:
            data = text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")
            os.write(self.descriptor, b"".join(kind + b" " + line + b"\n" for line in data.split(b"\n")))


class Violated(object):
    """A record of the kind VIOLATION."""

    def __init__(self, text):   # type: (bytes) -> None
        line, self.name, self.detail = text.decode("utf-8", "replace").split(" ", 2)
        self.line = int(line)


class Journal(object):
    """The records of a run that is over. `status` is None if the script was cut short."""

    def __init__(self, data):   # type: (bytes) -> None
        records = [line.partition(b" ")[::2] for line in data.split(b"\n")]
        self.started = any(kind == STARTED for kind, _ in records)
        self.errors = [text for kind, text in records if kind == ERROR]
        self.failures = [text for kind, text in records if kind == FAILURE]
        self.is_unsafe = any(kind == UNSAFE for kind, _ in records)
        self.unanswered_since = next((float(text) for kind, text in records if kind == UNANSWERED), 0.0)
        self.failed_start = any(kind == NO_START for kind, _ in records)
        self.violation = next((Violated(text) for kind, text in records if kind == VIOLATION), None)
        self.bypass = next((text for kind, text in records if kind == BYPASS), None)
        self.status = next((int(text) for kind, text in reversed(records) if kind == STATUS), None)
