"""Tells the page of `chatroom up --script` what a master's servers do. Python 2.7 and 3.

Standard input is a socket to the page, which reads the records in cli/up/src/script/record.rs. Nothing is
queued: a writer waits while the socket is full.
"""
import copy
import os
import select
import signal
import threading

from chatroom_lab.master_base import Master
from chatroom_lab.master_constants import DETACH_LIMIT, END_LIMIT
from chatroom_lab.master_servers import ForeignServer, Server
from chatroom_lab.master_waits import now, pause, poll, retry_on_eintr
from chatroom_lab.server_output import LINE_BYTES, ServerOutput

MYPY = False
if MYPY:
    from typing import Callable

SAMPLE_INTERVAL = 0.02  # seconds between two looks at the servers and the cuts


class Page(object):
    """The connection to the page, and what the page shows. Any thread may use it."""

    def __init__(self, master):     # type: (Master) -> None
        self.master = master
        self.lock = threading.RLock()
        self.is_over = False
        self.servers = {}       # type: dict[int, Server]
        self.outputs = {}       # type: dict[int, ServerOutput]
        self.followers = {}     # type: dict[int, threading.Thread]
        self.statuses = {}      # type: dict[int, bytes]
        self.cuts = set()       # type: set[tuple[int, int]]

    def record(self, kind, ids=(), text=b""):   # type: (bytes, tuple[int, ...], bytes) -> None
        """Writes a record for each line of the text."""
        head = kind + b"".join(b" %d" % pid for pid in ids)
        data = b"".join(b"%s %s\n" % (head, line) for line in text.rstrip(b"\r\n").split(b"\n"))
        with self.lock:
            try:
                while data and not self.is_over:
                    data = data[retry_on_eintr(os.write, 0, data):]
            except OSError:
                pass    # the page is gone, which `sample` notices

    def end(self, text):    # type: (bytes) -> None
        """Writes the last record. The page keeps showing the grid as it is now."""
        for pid in set(self.followers) - set(self.servers):
            self.followers[pid].join(END_LIMIT)     # the last output of a dead server tells why it died
        with self.lock:
            self.update()
            self.record(b"step", (), text)
            self.is_over = True

    def begin(self):    # type: () -> None
        in_background(self.sample)

    def sample(self):   # type: () -> None
        """Follows the grid while the master waits, and ends the master when the page is gone."""
        while not retry_on_eintr(select.select, [0], [], [], SAMPLE_INTERVAL)[0]:
            self.update()
        os.kill(os.getpid(), signal.SIGTERM)

    def update(self):   # type: () -> None
        """Reports the statuses and the cuts that have changed."""
        with self.lock:
            for pid, server in self.servers.items():
                if server.paused or server.command:
                    self.set_status(pid, b"stopped" if server.paused else b"up")
            cuts = self.master.relays.blocked() if self.master.relays else set()
            for pair in cuts ^ self.cuts:
                self.record(b"cut" if pair in cuts else b"heal", pair)
            self.cuts = cuts

    def set_status(self, pid, status):      # type: (int, bytes) -> None
        if self.statuses.get(pid) != status:
            self.statuses[pid] = status
            self.record(status, (pid,))

    def capture(self, pid):     # type: (int) -> ServerOutput
        def show(lines):    # type: (list[bytes]) -> None
            for line in lines:
                for at in range(0, len(line) or 1, LINE_BYTES):
                    self.record(b"output", (pid,), line[at:at + LINE_BYTES])

        self.outputs[pid] = ServerOutput(show)
        return self.outputs[pid]

    def add(self, server):      # type: (Server) -> None
        """Shows a new server, whose output is being captured."""
        output = self.outputs.pop(server.pid)
        with self.lock:
            self.servers[server.pid] = server
            self.set_status(server.pid, b"starting")
        self.followers[server.pid] = in_background(lambda: self.follow(server, output))

    def remove(self, server):   # type: (Server) -> None
        with self.lock:
            if self.servers.get(server.pid) is server:
                del self.servers[server.pid]
                self.set_status(server.pid, b"down")

    def follow(self, server, output):   # type: (Server, ServerOutput) -> None
        """Reports the end of a server, which the master may notice much later."""
        output.thread.join()
        if isinstance(server, ForeignServer):
            # It may have redirected its output. One look can miss a daemon that is just starting.
            tree = copy.copy(server.tree)
            while poll(tree.is_alive, now() + (DETACH_LIMIT if server.starting else 0)):
                pause(SAMPLE_INTERVAL)
        self.remove(server)


def in_background(work):    # type: (Callable[[], None]) -> threading.Thread
    thread = threading.Thread(target=work)
    thread.daemon = True
    thread.start()
    return thread
