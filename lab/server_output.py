"""Captures what one server prints, for the timeline or the replay page. Python 2.7 and 3."""
import errno
import fcntl
import os
import select
import threading

from chatroom_lab.master_waits import retry_on_eintr

MYPY = False
if MYPY:
    from typing import Callable  # noqa: F401

LINE_BYTES = 4096       # an unfinished line is passed on when it reaches this size
READ_BYTES = 1 << 16    # the default capacity of a pipe
MAX_PIPE_BYTES = 1 << 20
CLOSE_CHECK_MS = 500


class ServerOutput(object):
    """A pipe, and a thread that empties it. The creator gives `inlet` to the server, and then closes it.

    `on_data` gets the bytes as they arrive, and `on_lines` gets them as lines. The calls never overlap.
    """

    def __init__(self, on_lines, on_data=lambda data: None, on_end=lambda: None):
        # type: (Callable[[list[bytes]], None], Callable[[bytes], None], Callable[[], None]) -> None
        self.on_lines = on_lines
        self.on_data = on_data
        self.on_end = on_end
        self.partial = b""
        self.is_open = True
        self.lock = threading.Lock()
        self.outlet, self.inlet = os.pipe()
        for end in (self.outlet, self.inlet):
            fcntl.fcntl(end, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
        fcntl.fcntl(self.outlet, fcntl.F_SETFL, os.O_NONBLOCK)
        self.thread = threading.Thread(target=self.follow)
        self.thread.daemon = True
        try:
            self.thread.start()
        except threading.ThreadError:   # the servers have used up the process limit
            os.close(self.outlet)
            os.close(self.inlet)
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    def follow(self):   # type: () -> None
        waiting = select.poll()
        waiting.register(self.outlet, select.POLLIN)
        while self.is_open:
            retry_on_eintr(waiting.poll, CLOSE_CHECK_MS)
            self.drain()
        os.close(self.outlet)

    def drain(self, capacity=READ_BYTES):   # type: (int) -> None
        """Passes on what the pipe holds now. Returns even if the server never stops printing."""
        with self.lock:
            self.read(capacity)
            self.read(READ_BYTES)   # finds the end of the output

    def read(self, size):   # type: (int) -> None
        if not self.is_open:
            return
        try:
            data = os.read(self.outlet, size)
        except OSError as error:
            if error.errno != errno.EAGAIN:
                raise
            return
        if not data:
            self.end()
            return
        self.on_data(data)
        lines = (self.partial + data).split(b"\n")
        self.partial = lines.pop() if len(lines[-1]) < LINE_BYTES else b""
        self.on_lines(lines)

    def end(self):      # type: () -> None
        self.is_open = False
        if self.partial:
            self.on_lines([self.partial])
        self.on_end()

    def close(self):    # type: () -> None
        """Passes on the rest, even if a stray process still has the pipe open."""
        self.drain(MAX_PIPE_BYTES)
        with self.lock:
            if self.is_open:
                self.end()
        self.thread.join()
