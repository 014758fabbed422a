"""Writes NAME.timeline: a run's script lines, commands, replies and server output, in order. Python 2.7 and 3.

Each entry is a line `SECONDS WHO MARK TEXT`. Entries are written immediately, since the master may be killed.
"""
import collections
import fcntl
import functools
import os
import re
import threading

from chatroom_lab import texts
from chatroom_lab.master_waits import now
from chatroom_lab.server_output import ServerOutput

VARIABLE = "LAB_TIMELINE"   # the number of the inherited descriptor

STEP = b":"         # a line of the script
SENT = b"<"
RECEIVED = b">"
PRINTED = b"|"
EVENT = b"*"
ERROR = b"!"

TEXT_BYTES = 1000       # longer texts lose their middle
PADDING = re.compile(b"(x{16})x{16}(?:x+|\xe2\x82\xac)*")     # of the texts of a `burst`
STREAM_BYTES = 1 << 20  # how much of a stream is written in full
TAIL_LINES = 20         # after that, how many of its lines are kept before each step or event


class Stream(object):
    """The commands, the replies or the output of one server. Each has its own limit, so a flood hides nothing else."""

    def __init__(self):     # type: () -> None
        self.written_bytes = 0
        self.unwritten_lines = 0
        self.tail = collections.deque(maxlen=TAIL_LINES)    # type: collections.deque[bytes]


class Timeline(object):
    """Does nothing without a grader. Any thread may add entries."""

    def __init__(self):     # type: () -> None
        self.descriptor = int(os.environ.pop(VARIABLE, "-1"))
        self.is_kept = self.descriptor >= 0
        if self.is_kept:
            fcntl.fcntl(self.descriptor, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
        self.began = now()
        self.is_over = False
        self.lock = threading.Lock()    # taken after an output's lock, never before
        self.outputs = []   # type: list[ServerOutput]
        self.streams = collections.defaultdict(Stream)      # type: dict[tuple[int, bytes], Stream]

    def capture(self, pid):     # type: (int) -> ServerOutput | None
        """Returns the output for a new server. Standard error gets an unchanged copy."""
        if not self.is_kept:
            return None
        output = ServerOutput(on_lines=functools.partial(self.add_lines, pid, PRINTED),
                              on_data=functools.partial(append, 2),
                              on_end=lambda: self.add_event(pid, EVENT, b"end of output"))
        self.outputs = [each for each in self.outputs if each.thread.is_alive()] + [output]
        return output

    def step(self, number, line):   # type: (int, bytes) -> None
        self.drain()
        self.add_event(number, STEP, line)

    def note(self, pid, text, mark=EVENT):      # type: (int | None, bytes, bytes) -> None
        """Records what has happened to a server, or to the master if `pid` is None."""
        self.drain()
        self.add_event(pid, mark, text)

    def traffic(self, pid, mark, data):     # type: (int, bytes, bytes) -> None
        if self.is_kept:
            self.drain()
            self.add_lines(pid, mark, data.rstrip(b"\n").split(b"\n"))

    def end_script(self):   # type: () -> None
        """From now on, servers are expected to end, so that is no event."""
        self.note(None, b"stopping all servers")
        self.is_over = True

    def close(self):    # type: () -> None
        for output in self.outputs:
            output.close()
        with self.lock:
            self.write_tails()

    def drain(self):    # type: () -> None
        """Puts what servers have printed so far before the next entry."""
        for output in self.outputs:
            output.drain()

    def add_event(self, number, mark, text):    # type: (int | None, bytes, bytes) -> None
        if self.is_kept and not (self.is_over and mark == EVENT):
            with self.lock:
                self.write_tails()
                append(self.descriptor, b"".join(self.entry(number, mark, line) for line in text.split(b"\n")))

    def add_lines(self, pid, mark, lines):      # type: (int, bytes, list[bytes]) -> None
        with self.lock:
            stream = self.streams[pid, mark]
            entries = []
            for line in lines:
                if stream.written_bytes >= STREAM_BYTES:
                    break
                entries.append(self.entry(pid, mark, line))
                stream.written_bytes += len(entries[-1])
            append(self.descriptor, b"".join(entries))
            stream.unwritten_lines += len(lines) - len(entries)
            stream.tail.extend(lines[max(len(entries), len(lines) - TAIL_LINES):])

    def write_tails(self):      # type: () -> None
        for (pid, mark), stream in sorted(self.streams.items()):
            lines = gap(stream.unwritten_lines - len(stream.tail)) + list(stream.tail)
            append(self.descriptor, b"".join(self.entry(pid, mark, line) for line in lines))
            stream.unwritten_lines = 0
            stream.tail.clear()

    def entry(self, number, mark, text):    # type: (int | None, bytes, bytes) -> bytes
        who = b"master" if number is None else b"%s %d" % (b"line" if mark == STEP else b"server", number)
        return b"%7.3f %-9s %s %s\n" % (now() - self.began, who, mark, texts.visible(shortened(text)))


def shortened(text):    # type: (bytes) -> bytes
    """Keeps the end of a long text, since that is where a log has its latest entries."""
    short = PADDING.sub(br"\1...", text)
    if len(short) > TEXT_BYTES:
        short = short[:TEXT_BYTES // 2] + b" ... " + short[-TEXT_BYTES // 2:]
    return text if short == text else short + b" (%d bytes)" % len(text)


def gap(count):     # type: (int) -> list[bytes]
    """Returns the line, if any, that stands for so many omitted lines."""
    return [b"... %d line%s left out ..." % (count, b"s" if count > 1 else b"")] if count else []


def append(descriptor, data):   # type: (int, bytes) -> None
    try:
        while data:
            data = data[os.write(descriptor, data):]
    except OSError:
        pass    # a log that cannot be written must not stop a server or change a verdict
