"""The server processes that the master has started. Python 2.7 and 3."""
import errno
import functools
import os
import re
import signal
import socket
import subprocess

from chatroom_lab import process_tree, texts
from chatroom_lab.master_connection import Connection, Replies, kind_of
from chatroom_lab.master_constants import DETACH_LIMIT, END_LIMIT, LINGER_LIMIT
from chatroom_lab.master_errors import Disconnected, TimedOut
from chatroom_lab.master_waits import now, poll, retry_on_eintr


class SharedNetwork(object):
    """The network of a server that has no separate one. relays.py has the other kind."""

    def __enter__(self):
        pass

    def __exit__(self, *_):
        pass


class Process(subprocess.Popen):
    """A process that is polled while signals wait.

    An exception from a signal handler can make `Popen.poll` keep its lock. The process would then never
    be seen to end, and `wait` would block for ever.
    """

    def __init__(self, signals, *arguments, **options):
        self.signals = signals
        subprocess.Popen.__init__(self, *arguments, **options)

    def poll(self):
        with self.signals:
            return subprocess.Popen.poll(self)


class Server(object):
    """A server process and the master's two connections to it.

    `command` carries the user's commands, and `probe` the master's own questions, whose replies are
    not printed.
    """

    def __init__(self, command, host, process, network):
        self.pid = command.pid
        self.n = command.n
        self.address = (host, command.port)
        self.process = process
        self.network = network
        self.paused = False
        self.command = None
        self.probe = None
        self.replies = Replies()    # those of the latest `command`, even after it was dropped
        self.armed = False      # a command told it to end at a later moment
        self.doomed = False     # `kill after` may end it at any moment
        self.file_tripwire = None   # set by `kill writing`
        self.on_send = self.on_line = lambda data: None     # they see the traffic of `command`
        self.observer = lambda kind, mark, data: None       # records the traffic of both connections

    def connection(self, kind, until):
        """Returns the open connection of that kind, or a new one if there is none."""
        held = getattr(self, kind)
        if held is None or held.ended:
            with self.network:
                held = Connection(self.address[0], self.address[1], until)
            setattr(self, kind, held)
            held.observer = functools.partial(self.observer, kind)
            if kind == "command":
                self.replies = held.lines
                held.on_send, held.on_line = self.on_send, self.on_line
        return held

    def drop(self, kind):
        held = getattr(self, kind)
        if held is not None:
            held.close()
            setattr(self, kind, None)

    def send_probe(self, until):
        self.connection("probe", until).send(b"alive\n", until)

    def read_probe(self, until):
        """Returns the answer to `send_probe`, which is empty if that failed."""
        return self.probe.line(until) if self.probe else b""

    def kill(self):
        self.signal(signal.SIGKILL)
        retry_on_eintr(self.process.wait)

    def signal(self, which):
        try:
            os.killpg(self.process.pid, which)
        except OSError as error:
            if error.errno not in (errno.ESRCH, errno.EPERM):
                raise

    def ended(self):
        """Whether the process has ended. Also kills what it left behind in its process group."""
        if self.process.returncode is None and self.process.poll() is not None:
            self.signal(signal.SIGKILL)
        return self.process.returncode is not None

    def group_exists(self):
        """Whether the process or another one of its group still exists."""
        if self.process.poll() is None:
            return True
        try:
            os.killpg(self.process.pid, 0)
            return True
        except OSError:
            return False

    def exit_status(self):
        status = self.process.poll()
        return "signal %d" % -status if status < 0 else "status %d" % status


class ForeignServer(Server):
    """A server that others wrote, of which only as much is expected as under the courses' masters.

    It gets one connection, and it may outlive its ./process.
    """

    def __init__(self, command, host, process, network, mark):
        Server.__init__(self, command, host, process, network)
        self.tree = process_tree.ProcessTree(process.pid, mark)
        self.starting = True    # it has been neither connected to nor signalled
        self.gone = False       # no process is left
        self.closed_at = None   # when the server was seen to have closed its connection

    def send_probe(self, until):
        held = self.connection("command", until)
        if not held.probed:
            held.probed = True
            held.send(b"alive\n", until)

    def read_probe(self, until):
        held, others = self.command, []
        if held is None:
            return b""
        try:
            while True:
                line = held.line(until)
                if kind_of(line) == b"alive" or len(others) >= len(held.broadcasts):
                    held.probed = False
                    return line
                others.append(line)     # it refuses a broadcast, which the next request reports
        finally:
            held.lines.complete.extendleft(reversed(others))

    def drop(self, kind):
        self.check_connection()
        Server.drop(self, kind)

    def check_connection(self):
        if self.command is not None:
            self.starting = False
            self.closed_at = (self.closed_at or now()) if self.command.is_closed() else None

    def kill(self):
        def killed():
            self.signal(signal.SIGKILL)     # again each time, for processes that were forked meanwhile
            return not self.group_exists()
        poll(killed, now() + END_LIMIT)
        retry_on_eintr(self.process.wait)

    def signal(self, which):
        self.starting = False
        if not self.gone:
            self.tree.signal(which)

    def ended(self):
        """Whether all its processes have ended. Also kills the threads and helpers that a crash left."""
        self.check_connection()
        may_have_crashed = self.armed or self.process.poll() is not None
        if may_have_crashed and self.closed_at and now() >= self.closed_at + LINGER_LIMIT:
            self.kill()
        return not self.group_exists()

    def group_exists(self):
        if not self.gone and self.process.poll() is not None:
            detaching = self.starting and self.process.returncode == 0
            self.gone = not poll(self.tree.is_alive, now() + (DETACH_LIMIT if detaching else 0))
        return not self.gone


def views(servers, until, listed):
    """Returns what each server believes alive: {id: set of ids}, with None for no answer. `listed` returns
    the ids in an answer."""
    answers = {}
    try:
        for server in servers:
            try:
                server.send_probe(until)
            except (Disconnected, TimedOut, socket.error):
                server.drop("probe")
        for server in servers:
            answers[server.pid] = None
            try:
                answers[server.pid] = listed(server.read_probe(until))
            except (Disconnected, TimedOut):
                # A late answer must not be taken for the answer to the next question.
                server.drop("probe")
    except KeyboardInterrupt:
        for server in servers:
            server.drop("probe")
        raise
    return answers


# How compiled programs begin. A universal Mach-O file differs from a Java class only in its small count.
EXECUTABLES = ((br"[\xce\xcf]\xfa\xed\xfe|\xca\xfe\xba\xbe\0\0\0[\x01-\x09]", "macOS"), (b"MZ", "Windows"),
               (b"\x7fELF", "another processor or C library"))


def why_not_run(program, error):
    """Returns why a program could not be started. The system's reason misleads if that is its first
    line."""
    try:
        with open(program, "rb") as source:
            first = source.readline(256)
    except (IOError, OSError):
        if os.path.islink(program):
            return "it is a symbolic link to %s: %s" % (texts.label(os.readlink(program)), error.strerror)
        return error.strerror
    if first.startswith(b"#!") and first.endswith(b"\r\n"):
        return "its lines end as on Windows (CR LF): save it with the line ends of Linux"
    for magic, system in EXECUTABLES:
        if error.errno in (errno.ENOEXEC, errno.ENOENT) and re.match(magic, first):
            return "it was compiled for another system (%s): compile it on this one" % system
    if error.errno == errno.ENOENT:
        return "the interpreter in its first line is missing: " + texts.label(first.strip())
    if error.errno == errno.ENOEXEC:
        return "it is no program: a script begins with a line such as #!/bin/sh"
    return error.strerror
