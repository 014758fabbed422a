#!/usr/bin/env python3
# -*- coding: utf-8 -*-
"""The lab's master: starts servers, sends commands to them, and prints their replies.

Runs under Python 2.7 and under Python 3 from 3.8, with the standard library only. One thread runs
the script, and every wait is a poll with a deadline, so the time limit of a run holds whatever a server
or a reader does. Text stays bytes throughout: nothing here decodes what a user or a server wrote.
terminal.py has what only a person at a terminal needs.
"""
from __future__ import print_function

import argparse
import binascii
import collections
import errno
import fcntl
import itertools
import os
import re
import select
import signal
import socket
import stat
import struct
import subprocess
import sys
import time

PY2 = sys.version_info[0] == 2
HERE = os.path.dirname(os.path.realpath(__file__))     # resolves symbolic links
sys.path.insert(1, os.path.join(HERE, "lab"))

import installed    # noqa: E402
import journal  # noqa: E402
import process_tree     # noqa: E402
import stalls   # noqa: E402
import texts    # noqa: E402

BINARY = os.path.join(HERE, "target", "release", "chatroom")
SERVER_ONLY = os.path.join(HERE, "target", "lab", "chatroom")    # only a server, of ./build --lab

BLANKS = b" \t\r\n\x0b\x0c"
RECV_BYTES = 1 << 18
FIRST_PAUSE = 0.001     # the first pause of a wait without a result, in seconds;
LAST_PAUSE = 0.016      # each further pause is twice as long, up to this,
IDLE_PAUSE = 0.064      # or up to this
LONG_WAIT = 0.25        # after so many seconds, since a grader runs dozens of masters
REPLY_LIMIT = 10.0      # the time limit for a reply with --fail-fast
CRASH_LIMIT = 1.0       # how long `crash` waits for the others to notice
DELIVERY_LIMIT = 1.0    # how long the handout gives a broadcast to arrive
CONNECT_AFTER = 3.0     # how long the courses' masters wait between ./process and their connection
DETACH_LIMIT = 1.0      # how long the master looks for a server that ./process has put in the background
LINGER_LIMIT = 0.5      # how long the processes of a crashed server may outlive its connection
END_LIMIT = 2.0         # how long servers have to end before they are killed
STDERR_LIMIT = 2.0      # how long a write to standard error may take
STOPALL_LIMIT = 10.0    # how long ./stopall may take before it is killed
DISOBEYED = 3           # the exit status after a server did not end when a command told it to
RAISE_AGAIN = 1.0       # signals this soon after the last one count as the same one
WRITE_BYTES = 4096      # a writable pipe takes this many without blocking
MARK = "LAB_MASTER"     # names, in the environment of a server, the master that started it
OPTIONAL = "optional"   # as the option `cuts`: the script uses relays, but can do without

ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)

now = getattr(time, "monotonic", time.time)

# Every lab has these; faults.py implements them.
FAULTS = (b"pause", b"resume", b"cut", b"heal", b"stranger", b"flood", b"kill", b"hold", b"release")
REQUESTS = ("start", "add_replica", "broadcast", "msg", "change", "update")     # they set servers to work
FAULT_COMMANDS = """\
  ID pause            stop server ID (SIGSTOP): its connections stay open, but it sends nothing
  ID resume           resume it (SIGCONT)
  ID cut ID           block all traffic between two servers; `ID cut ID one-way` blocks only that
                      from the first to the second
  ID heal ID          undo a cut, with `one-way` only in that direction
  ID kill             kill server ID without warning (SIGKILL); `ID kill after N` does so as it sends
                      its Nth message from the next request on, or else at a later `ID kill`
  ID hold ID          keep back what the first server sends to the second; `ID hold ID after N` lets
                      N messages pass first, from the next request on
  ID release ID       end a hold, and deliver what was kept back
  ID stranger TEXT    connect to server ID's link ports, send the line TEXT, and disconnect
  ID flood            open 200 connections to server ID's link ports, which stay open and send
                      nothing
"""

COMMANDS = """\
  ID start N PORT     start server ID of a grid of N with master port PORT (10000-65535)
  ID get              print every message that server ID has received
  ID alive            print the ids of the servers that server ID considers alive
  ID broadcast TEXT   send TEXT from server ID to every live server
  ID crash            kill server ID (SIGKILL)
""" + FAULT_COMMANDS + """\
  sleep MS            wait MS milliseconds
  exit                stop every server and exit
"""

HELP = """\
Commands, one per line on standard input; the end of the input means `exit`, and
a line that begins with # is a comment:
%s
The labs `chain`, `commit`, `ovid` and `paxos` have other commands: `--lab commit --help` lists them.
A script whose first line is `# check: LAB` ends as soon as a reply breaks a
property of that lab. `python3 grading.py --seeds` writes such scripts.

Only replies go to standard output. Errors go to standard error. The exit status
is 0 only if there was no error.

On a terminal `help` lists the commands, `ID watch` shows the events of a server as
they happen, and Tab completes commands and ids. Ctrl-C clears a partly typed line
or interrupts a command; twice on an empty line, it ends the grid.

Environment, passed on to the servers:
  CHATROOM_HOST       address of every server (default 127.0.0.1)
  CHATROOM_BASE_PORT  link port of server 0 (default 3000)
  CHATROOM_RUNTIME    std or smol
  CHATROOM_TIMEOUT    the default of --timeout

Example:
  printf '0 start 1 10000\\n0 broadcast hello\\n0 get\\n' | python3 master.py
"""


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
    """A wait reached its deadline."""


class Disconnected(Exception):
    """A connection ended; `partial_line` is what it sent after the last newline."""

    def __init__(self, why, partial_line=b""):
        Exception.__init__(self, why)
        self.partial_line = partial_line


class Signalled(BaseException):
    """A signal asked the master to end."""

    def __init__(self, number):
        BaseException.__init__(self, number)
        self.number = number


class Signals(object):
    """Decides what signals do, and when they may interrupt the master.

    A signal that ends the run is raised as Signalled, and later ones are ignored, so that nothing
    interrupts the shutdown. If the shutdown has not begun after RAISE_AGAIN seconds, the next
    signal is raised again, since an exception can get lost (readline drops those of its completer).
    Within `with signals:` a signal waits for the end of the block.

    For a user at a terminal, SIGINT raises KeyboardInterrupt if the run has set `interruptible`,
    which one interrupt resets. Otherwise it has no effect.
    """

    def __init__(self):
        self.deferred = 0           # the number of open `with` blocks
        self.ignoring = False       # the run is ending: signals have no effect
        self.ending = None          # the number of the signal that ends the run
        self.raised = None          # when Signalled was last raised
        self.user = False           # SIGINT comes from a user
        self.interruptible = False
        self.interrupted = False    # a SIGINT is pending
        self.half_typed = None      # returns the line being typed, where that is possible
        self.typed = None           # what it returned at the last interrupt

    def catch(self):
        for which in ENDING:
            # Signals that were ignored when we were started, as in a background job, stay ignored,
            # except SIGTERM.
            if which == signal.SIGTERM or signal.getsignal(which) != signal.SIG_IGN:
                signal.signal(which, self.handle)

    def catch_user(self):
        """Handles Ctrl-C on our terminal, even if it was ignored when we were started."""
        self.user = True
        signal.signal(signal.SIGINT, self.handle)

    def ignore(self):
        """Ignores signals from now on, also in processes that are started from now on."""
        self.ignoring = True
        for which in ENDING:
            signal.signal(which, signal.SIG_IGN)

    def handle(self, which, _frame):
        # A further signal may arrive between any two lines here. Its own call of this method then
        # raises, which ends this call too.
        if self.ignoring or self.raised is not None and now() < self.raised + RAISE_AGAIN:
            return
        if which == signal.SIGINT and self.user:
            if self.interruptible:
                self.interrupted = self.deferred > 0
                if not self.deferred:
                    self.interrupt()
            return
        self.ending = which
        if not self.deferred:
            self.end()

    def end(self):
        self.raised = now()
        raise Signalled(self.ending)

    def interrupt(self):
        self.interruptible = self.interrupted = False
        self.typed = self.half_typed() if self.half_typed else None
        raise KeyboardInterrupt()

    def __enter__(self):
        self.deferred += 1

    def __exit__(self, *_):
        self.deferred -= 1
        if self.deferred or self.ignoring:
            return
        if self.ending is not None:
            self.end()
        if self.interrupted:
            self.interrupt()


Command = collections.namedtuple("Command", "verb pid text n port ms after")
Command.__new__.__defaults__ = (None,) * 6


def number(field, low, high):
    """Returns the number that `field` writes in plain digits, or None if it is not in low..high."""
    if not re.match(br"[0-9]{1,9}\Z", field):
        return None
    value = int(field)
    return value if low <= value <= high else None


def parse(line, least_port=10000):
    """Parses one non-blank line. Raises LabError if it is not a valid command."""
    line = line.strip(BLANKS)
    if line == b"exit":
        return Command("exit")
    wrong = LabError(b"Invalid command: " + line, "`python3 master.py --help` lists the commands")
    match = re.match(br"(\S+)\s+(.+)\Z", line, re.S)
    if match is None:
        raise wrong
    head, rest = match.groups()
    if head == b"sleep":
        if not re.match(br"[0-9]{1,9}(\.[0-9]{1,9})?\Z", rest):
            raise wrong
        return Command("sleep", ms=float(rest))
    pid = number(head, 0, 10 ** 9)
    if pid is None:
        raise LabError(b"Invalid pid: " + head, "an id is a number from 0")
    # One blank ends the verb; any further ones belong to the text.
    verb, text = re.match(br"(\S+)(?:\s(.*))?\Z", rest, re.S).groups()
    if verb in (b"get", b"alive", b"crash", b"pause", b"resume", b"flood") and text is None:
        return Command(verb.decode("ascii"), pid)
    if verb in (b"broadcast", b"stranger") and text:
        return Command(verb.decode("ascii"), pid, text=text)
    if verb in (b"kill", b"hold", b"release"):
        return parse_strike(pid, verb.decode("ascii"), (text or b"").split(), wrong)
    fields = re.split(br"\s+", text.strip(BLANKS)) if text and verb in (b"start", b"cut", b"heal") else []
    if verb in (b"cut", b"heal") and fields[1:] in ([], [b"one-way"]):
        other = number(fields[0], 0, 10 ** 9) if fields else None
        if other is None:
            raise wrong
        return Command(verb.decode("ascii"), pid, text=b"".join(fields[1:]), n=other)
    if verb != b"start" or len(fields) != 2:
        raise wrong
    n = number(fields[0], 1, 10 ** 9)
    if n is None:
        raise LabError(wrong.message, "a grid has at least 1 server: `ID start N PORT`")
    if pid >= n:
        raise LabError(b"Invalid pid: " + head, "the ids of a grid of %d are 0 to %d" % (n, n - 1))
    port = number(fields[1], least_port, 65535)
    if port is None:
        raise LabError(b"Invalid port: " + fields[1], "a master port is a number from %d to 65535" % least_port)
    return Command("start", pid, n=n, port=port)


def parse_strike(pid, verb, fields, wrong):
    after = 0
    if verb != "release" and fields[-2:-1] == [b"after"]:
        after = number(fields[-1], 1, 10 ** 9)
        if after is None:
            raise LabError(b"Invalid count: " + fields[-1], "`after` takes a number of messages from 1")
        fields = fields[:-2]
    others = [number(field, 0, 10 ** 9) for field in fields]
    if None in others or len(others) != (0 if verb == "kill" else 1):
        raise wrong
    return Command(verb, pid, n=others[0] if others else None, after=after)


def retry_on_eintr(call, *arguments):
    """Returns `call(*arguments)`, repeated while signals interrupt it (Python 2 only)."""
    while True:
        try:
            return call(*arguments)
        except (OSError, IOError, select.error) as error:
            if error.args[0] != errno.EINTR:
                raise


def exit_on_io_error(doing, error):
    """Ends the run after standard input or output failed; silently if the reader has left."""
    sys.exit(1 if error.errno == errno.EPIPE else
             "master.py: cannot %s: %s" % (doing, os.strerror(error.errno)))


def ready(source, until, mask=select.POLLIN):
    """Waits until a descriptor or socket is ready, and returns which events of `mask` hold. Raises
    TimedOut after `until`. If the source has ended or failed, all of `mask` holds."""
    waiting = select.poll()     # select fails for descriptors from 1024 on
    waiting.register(source, mask)
    while True:
        left = until - now()
        for _, events in retry_on_eintr(waiting.poll, int(max(0, left) * 1000) + (left > 0)):
            return events & mask or mask
        if left <= 0:
            raise TimedOut()


def write(number, data, until):
    """Writes all of `data` to a descriptor. Raises TimedOut if that takes longer than `until`.
    Nothing is buffered, so nothing can fail at exit."""
    data = memoryview(data)
    while len(data):
        ready(number, until, select.POLLOUT)
        try:
            data = data[retry_on_eintr(os.write, number, data[:WRITE_BYTES]):]
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK):
                raise


def standard_error():
    """Returns a descriptor for standard error that never blocks, where that is possible.

    Servers may share the pipe and fill it after we have seen that it is writable. If it is opened
    again, it is nonblocking for us only.
    """
    try:
        if stat.S_ISFIFO(os.fstat(2).st_mode):
            own = os.open("/proc/self/fd/2", os.O_WRONLY | os.O_NONBLOCK)
            fcntl.fcntl(own, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
            return own
    except OSError:
        pass
    return 2


def pause(length):
    """Sleeps for `length` seconds, or less if a signal arrives (Python 2 only)."""
    try:
        time.sleep(max(0, length))
    except IOError as error:
        if error.errno != errno.EINTR:
            raise


class Lines(object):
    """Splits a byte stream into lines of any length, looking at each byte once."""

    def __init__(self):
        self.complete = collections.deque()
        self.pieces = []

    def feed(self, data):
        first, newline, rest = data.partition(b"\n")
        self.pieces.append(first)
        if newline:
            self.complete.append(b"".join(self.pieces))
            more = rest.split(b"\n")
            self.pieces = [more.pop()]
            self.complete.extend(more)

    def take_partial(self):
        """Removes and returns what follows the last newline."""
        rest, self.pieces = b"".join(self.pieces), []
        return rest


class Replies(Lines):
    """Splits what a server sends: into lines, or into payloads that follow their length, as some
    years' courses had them (`10-ack commit`). No line of a lab begins with a digit. White space between
    replies is skipped, and so is a newline at the end of a payload."""

    HEAD = re.compile(br"\s*(?:([0-9]{1,9})(-|\Z))?")

    def __init__(self):
        Lines.__init__(self)
        self.frame = b""        # an incomplete payload with its length

    def feed(self, data):
        data, self.frame = self.frame + data, b""
        at = 0
        while at < len(data):
            if not any(self.pieces):
                head = self.HEAD.match(data, at)
                at = head.end()
                if head.group(1):
                    at += int(head.group(1))
                    if len(data) < at or not head.group(2):
                        self.frame = data[head.start(1):]
                        return
                    payload = data[head.end():at].rstrip(b"\r\n")
                    if payload:
                        self.complete.append(payload)
                    continue
            end = data.find(b"\n", at) + 1 or len(data)
            if at < end:
                Lines.feed(self, data[at:end])
            at = end

    def take_partial(self):
        rest, self.frame = self.frame, b""
        return Lines.take_partial(self) + rest

    def partial_hint(self, sender):
        """Returns the end of a hint that shows an incomplete reply, or "" if there is none."""
        partial = self.frame or b"".join(self.pieces)
        if not partial:
            return ""
        what = "an incomplete frame" if self.frame else "no newline after"
        hint = u"; %s sent %s `%s`" % (sender, what, texts.cut(texts.label(partial), 0))
        return hint.encode("utf-8") if PY2 else hint


def kind_of(reply):
    """Returns the first word of a reply."""
    return re.match(br"\s*(\S*)", reply).group(1)


def dial(host, port, until):
    """Returns a socket that is connected to a listener. Raises socket.error if there is none."""
    failure = socket.error(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    for family, kind, protocol, _, address in socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM):
        made = socket.socket(family, kind, protocol)
        try:
            fcntl.fcntl(made, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
            # The system may pick as our source port the one on which a later server is to listen.
            # Linux lets a listener with SO_REUSEADDR bind there if all other sockets on the port
            # have the option too and none of them listens. This is safe, since two listeners still
            # exclude each other.
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            made.settimeout(max(0.001, until - now()))
            made.connect(address)
            if made.getsockname() == made.getpeername():
                # Nobody listens, and the source port is the dialled port, so TCP has connected the
                # socket to itself (simultaneous open). A reset closes it without leaving the port
                # occupied.
                made.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                raise socket.error(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
            return made
        except socket.error as error:
            made.close()
            failure = error
        except BaseException:
            made.close()
            raise
    raise failure


class Connection(object):
    """A connection to a server's master port."""

    def __init__(self, host, port, until):
        self.lines = Replies()
        self.ended = None
        self.broadcasts = []    # the script's lines of those sent since the last reply: each may still be refused
        self.probed = False     # the next `alive` answers the master's own question, not the script's
        self.on_send = self.on_line = lambda data: None
        self.socket = dial(host, port, until)
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self):
        self.ended = self.ended or Disconnected("the connection was closed")
        self.socket.close()

    def fill(self):
        """Reads what has arrived, without waiting."""
        try:
            data = retry_on_eintr(self.socket.recv, RECV_BYTES)
        except socket.error as error:
            if error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK):
                self.ended = Disconnected(os.strerror(error.errno), self.lines.take_partial())
            return
        if data:
            known = len(self.lines.complete)
            self.lines.feed(data)
            for line in itertools.islice(self.lines.complete, known, None):
                self.on_line(line)
        else:
            self.ended = Disconnected("it closed the connection", self.lines.take_partial())

    def send(self, data, until):
        """Sends all of `data`. Reads meanwhile, so that no server waits for us."""
        self.on_send(data)
        data = memoryview(data)
        while len(data):
            if self.ended:
                raise self.ended
            if ready(self.socket, until, select.POLLIN | select.POLLOUT) & select.POLLIN:
                self.fill()
            else:
                try:
                    data = data[retry_on_eintr(self.socket.send, data):]
                except socket.error as error:
                    if error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK):
                        self.ended = Disconnected(os.strerror(error.errno))

    def line(self, until):
        """Returns the next line, without its newline."""
        while not self.lines.complete:
            if self.ended:
                raise self.ended
            ready(self.socket, until)
            self.fill()
        return self.lines.complete.popleft()

    def is_closed(self):
        """Whether the connection has ended. Reads nothing."""
        try:
            return bool(self.ended) or not retry_on_eintr(self.socket.recv, 1, socket.MSG_PEEK)
        except socket.error as error:
            return error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK)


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
        self.on_send = self.on_line = lambda data: None     # they see the traffic of `command`

    def connection(self, kind, until):
        """Returns the open connection of that kind, or a new one if there is none."""
        held = getattr(self, kind)
        if held is None or held.ended:
            with self.network:
                held = Connection(self.address[0], self.address[1], until)
            setattr(self, kind, held)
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


def poll(condition, until):
    """Waits for `condition()`, in pauses that double. Returns False after `until`."""
    length = FIRST_PAUSE
    began = now()
    while not condition():
        left = until - now()
        if left <= 0:
            return False
        pause(min(length, left))
        length = min(2 * length, LAST_PAUSE if now() < began + LONG_WAIT else IDLE_PAUSE)
    return True


def names(pids):
    pids = sorted(pids)
    return "server%s %s" % ("s"[len(pids) == 1:], ", ".join(str(pid) for pid in pids))


class Master(object):
    """The state of a run, and the commands of the lab chat. lab/labs.py has the other labs."""

    name = "chat"
    commands = COMMANDS
    least_port = 10000
    identifying_verbs = ("alive", "broadcast")  # a script that uses one is of this lab
    lists_peers = True              # `alive` lists the servers that a server is linked with
    connect_after = CONNECT_AFTER
    without_relays = ""             # ends the error of a machine that allows none

    def __init__(self, options, signals):
        self.host = os.environ.get("CHATROOM_HOST") or "127.0.0.1"
        self.options = options
        self.foreign = options.servers != HERE      # others wrote the servers
        self.probes = not (self.foreign and options.no_probes)  # `start` and `crash` may ask `alive`
        if options.connect_after is not None or not self.foreign:
            self.connect_after = options.connect_after or 0
        self.journal = journal.Writer()
        self.spawned = 0        # how often ./process was run
        self.signals = signals
        self.interactive = os.isatty(0) and os.isatty(1)
        self.errors = standard_error()
        self.stderr_blocked = False     # the last write to standard error timed out
        self.aborted = False    # no command can succeed any more
        # Unique even if the process id is reused while servers of an earlier run still live.
        random = binascii.hexlify(os.urandom(8)).decode("ascii")
        self.mark = "%d-%s" % (os.getpid(), random)
        self.servers = {}
        self.lost = set()       # ids of servers that have ended by themselves, and were not started again
        self.delivered_at = 0   # when the last broadcast of others' servers must have arrived
        self.watchdog = None
        self.relays = None      # the separate networks of servers, if links can be cut
        self.strangers = []     # connections that stay open
        self.prompt = ""        # the prompt that is shown to a person
        self.watches = {}       # on a terminal: show what servers report to `watch`
        self.n = 0              # the N of the last start
        self.at = 0             # the number of the script's line that is executed, if there is one
        self.status = 0
        self.began = now()
        self.deadline = self.began + options.timeout

    # Output

    def print_stderr(self, *texts):
        lines = [line if isinstance(line, bytes) else line.encode("utf-8") for line in texts]
        data = visible(2, b"\n".join(lines))
        if self.interactive and os.isatty(2):
            import terminal
            data = terminal.coloured(terminal.RED, data)
        try:
            write(self.errors, data + b"\n",
                  now() if self.stderr_blocked else now() + STDERR_LIMIT)
            self.stderr_blocked = False
        except OSError:
            pass    # standard error is closed: only the exit status is left
        except TimedOut:
            self.stderr_blocked = True

    def fail(self, message, hint="", status=1):
        self.status = max(self.status, status)
        hint = ": ".join((["line %d" % self.at] if self.at else []) + ([hint] if hint else []))
        lines = [message] + (["  " + installed.reworded(hint)] if hint else [])
        for line in lines:
            self.journal.record(journal.ERROR, line)
        self.print_stderr(*lines)

    def partial_replies(self, pids):
        """Returns the end of a hint that shows the incomplete replies of these servers."""
        return "".join(server.replies.partial_hint(names([pid]))
                       for pid, server in sorted(self.servers.items()) if pid in pids)

    def debug(self, message):
        if self.options.debug:
            self.print_stderr(("[%9.3f] " % (now() - self.began)).encode("ascii") + message)

    # The run

    def run(self, lines):
        """Runs every command of `lines`, then ends the grid. Returns the exit status."""
        forced = True
        try:
            try:
                self.journal.record(journal.STARTED)
                self.execute_all(lines)
                forced = False
            except TimedOut:
                self.fail("Timeout!", "the run took more than %g s%s"
                          % (self.options.timeout, self.partial_replies(self.servers)))
            self.signals.ignore()
            if self.relays and self.relays.failure and not self.journal.has_failure:
                self.journal.record(journal.FAILURE, self.relays.failure)
                self.fail(self.relays.failure)
            self.journal.record(journal.STATUS, str(self.status))
        except Signalled as signalled:
            forced, self.status = True, 128 + signalled.number
        except (Exception, SystemExit) as error:
            self.journal.record(journal.FAILURE, installed.reworded("master.py failed: %r" % error))
            raise
        finally:
            try:
                self.signals.ignore()
            except Signalled as signalled:  # then it was not raised above
                forced, self.status = True, 128 + signalled.number
            if self.watchdog and self.watchdog.close():
                self.journal.record(journal.STALLED)
            self.stop(forced)
            self.end_threads()
        self.debug(b"Goodbye :)")
        return self.status

    def end_threads(self):
        """Python 2 empties all modules when it exits, and a thread that still runs then prints a
        traceback."""
        for watch in self.watches.values():
            watch.close()
        if self.relays:
            self.relays.close()

    def prepare(self):
        """Prepares the run before the first command."""

    def remove_state(self):
        """Removes the state of an earlier script that was killed. The ./stopall of others may kill every
        Python, this one too, so it only runs after the script, as in the courses."""
        if not self.foreign:
            self.stop_all()

    def parse(self, line):
        return parse(line, self.least_port)

    def make_relays(self):
        """Gives every server a separate network, in which its links can be cut."""
        try:
            import relays
            self.relays = relays.Relays(self.host)
        except (OSError, IOError) as error:
            if self.options.cuts is OPTIONAL:
                return
            why = "links cannot be cut here: %s" % error
            self.journal.record(journal.FAILURE, why + self.without_relays)
            self.fail(why, "this needs Linux, and root or unprivileged user namespaces" + self.without_relays)

    def note_request(self):
        if self.relays:
            with self.signals:
                self.relays.note_request()

    def base_port(self):
        """Returns the link port of server 0."""
        return number(os.environ.get("CHATROOM_BASE_PORT", "").encode("utf-8"), 1, 65535) or 3000

    def environment(self):
        environment = dict(os.environ, **{MARK: self.mark})
        if self.options.debug:
            environment.setdefault("CHATROOM_LOG", "info")
        if self.name != Master.name:
            environment.update(CHATROOM_PROTOCOL=self.name, CHATROOM_FRAMING="lines")
        return environment

    def views(self, servers, until):
        return views(servers, until, self.listed)

    def listed(self, line):
        """Returns the ids in an answer to `alive`, or None if it is none."""
        match = re.match(br"alive ([0-9,]+)\s*\Z", line)
        return set(int(i) for i in match.group(1).split(b",") if i) if match else None

    def arguments(self, command):
        """Returns the arguments of ./process."""
        return [str(command.pid), str(command.n), str(command.port)]

    def execute_all(self, lines):
        if self.options.cuts:
            self.make_relays()
        if self.journal.descriptor >= 0:
            self.watchdog = stalls.Watchdog()   # only now, since new namespaces need a single thread
        self.prepare()
        for at, line in enumerate(lines(self), 1):
            self.at = 0 if self.interactive else at
            line = line.strip(BLANKS)
            if not line or texts.is_comment(line):
                continue
            self.debug(line[:200])
            if self.interactive:
                self.deadline = now() + self.options.timeout
            if not self.execute(line) or self.aborted:
                break
        self.at = 0
        self.finish()

    def execute(self, line):
        """Runs one command. Returns False after an `exit`."""
        try:
            try:
                self.signals.interruptible = True
                if self.interactive:
                    import terminal
                    if terminal.execute(self, line):
                        return True
                command = self.parse(line)
                if command.verb == "exit":
                    return False
                self.before(command)
                if self.relays:
                    import faults
                    faults.check_links(self)
                if command.verb in REQUESTS:
                    self.note_request()
                if command.verb.encode("ascii") in FAULTS:
                    import faults
                    getattr(faults, command.verb)(self, command)
                else:
                    getattr(self, command.verb)(command)
            finally:
                self.signals.interruptible = False
        except AlreadyReported:
            pass
        except LabError as error:
            self.fail(error.message, self.advice(line, error), error.status)
        except KeyboardInterrupt:
            self.print_stderr("interrupted")
        except TimedOut:
            if not self.interactive:
                raise
            self.fail("Timeout!", "no answer within %g s%s" % (self.options.timeout, self.partial_replies(self.servers)))
        return True

    def advice(self, line, error):
        """Returns the hint for an error, or what may have been meant by an invalid command."""
        if not error.message.startswith((b"Invalid command: ", b"Invalid pid: ")):
            return error.hint
        if b"\r" in line:
            return "it has several lines that end with CR: save the script with the line ends of Linux"
        if line.startswith(b"#"):
            return "this comment may hide commands: save the script as UTF-8, with the line ends of Linux"
        other = labs_module().lab_of(line)
        if other not in (None, type(self)):
            return "it belongs to the lab %s: start `python3 master.py --lab %s`" % (other.name, other.name)
        odd, plain = texts.odd_character(line)
        if odd:
            try:
                self.parse(plain)
                return "the character %s does not belong in a command" % odd
            except LabError:
                pass
        import terminal
        meant = terminal.suggestion(line, self.commands)
        if meant and meant.split() != line.decode("utf-8", "replace").split():
            return "did you mean `%s`?" % meant
        return error.hint.replace("`python3 master.py --help`", "`help`") if self.interactive else error.hint

    def before(self, command):
        """Waits for what a command must not overtake."""

    def leave(self, number):
        """Ends the run as the signal `number` would."""
        raise Signalled(number)

    def sleep(self, command):
        end = max(now() + command.ms / 1000.0, self.delivered_at)
        pause(min(end, self.deadline) - now())
        if end > self.deadline:
            raise TimedOut()

    def wait_until(self, condition, until):
        """Waits for `condition()`, and returns False after `until`. A lab whose servers speak unasked
        handles that meanwhile."""
        return poll(condition, until)

    def idle(self, seconds, unless=lambda: False):
        """Makes one of the pauses of the courses' masters."""
        if not self.wait_until(unless, self.limit(seconds)) and now() >= self.deadline:
            raise TimedOut()

    def limit(self, seconds):
        return min(now() + seconds, self.deadline)

    def running(self):
        return [s for _, s in sorted(self.servers.items()) if not s.ended()]

    def awake(self):
        """Returns the running servers that are not paused."""
        return [s for s in self.running() if not s.paused]

    def connected(self, pid):
        """Returns the ids of server `pid` and of those that it can exchange messages with."""
        cuts = self.relays.blocked() if self.relays else ()
        return set(s.pid for s in self.awake()
                   if s.pid == pid or not ((pid, s.pid) in cuts or (s.pid, pid) in cuts))

    def server(self, pid, awake=True):
        """Returns the running server with that id. Raises LabError if there is none, or if it must
        be `awake` but is paused."""
        server = self.servers.get(pid)
        if server is None and pid in self.lost and self.options.fail_fast:
            raise AlreadyReported(b"Master or testcase error!")
        if server is None:
            raise LabError(b"Master or testcase error!",
                           "server %d is not running: `%d start N PORT` starts it" % (pid, pid))
        if server.ended():
            self.forget(server)
            self.lost.add(pid)
            raise LabError(b"Master or testcase error!",
                           "server %d ended unexpectedly with %s" % (pid, server.exit_status()))
        if awake and server.paused:
            raise LabError(b"Master or testcase error!",
                           "server %d is paused: `%d resume` resumes it" % (pid, pid))
        return server

    def forget(self, server):
        server.drop("command")
        server.drop("probe")
        self.servers.pop(server.pid, None)

    # Commands

    def start(self, command):
        pid, port = command.pid, command.port
        if pid in self.servers:
            try:
                self.server(pid, awake=False)
            except LabError as error:
                self.fail(error.message, error.hint)
            else:
                raise LabError(("Invalid pid: %d" % pid).encode("ascii"),
                               "server %d is already running: crash it first" % pid)
        if self.taken(port):
            raise LabError(("Invalid port: %d" % port).encode("ascii"),
                           "something already listens on %s:%d: stop it or use another"
                           " port%s" % (self.host, port, self.another_host()))
        began = now()
        server = self.launch(command)
        unconfirmed = set()
        until = self.limit(self.options.start_limit)

        def operational():
            if server.ended():
                self.forget(server)
                self.start_failed(pid)
                raise LabError(b"Master or testcase error!",
                               "server %d ended with %s during startup: see standard error for"
                               " the reason%s"
                               % (pid, server.exit_status(), self.link_port_hint(pid)))
            try:
                server.connection("command", until)
            except socket.error:
                return False
            if not (self.lists_peers and self.probes):
                return True
            running = [s for s in self.awake() if s.pid in self.connected(pid)]
            if not unconfirmed:
                unconfirmed.update(s.pid for s in running)
            unconfirmed.intersection_update(s.pid for s in running)
            asked = [s for s in running if s.pid in unconfirmed]
            wanted = set(s.pid for s in running)
            for other, view in self.views(asked, until).items():
                if view and (wanted <= view if other == pid else pid in view):
                    unconfirmed.discard(other)
            return not unconfirmed

        if poll(operational, until):
            self.debug(("server %d operational after %.1f ms" % (pid, (now() - began) * 1000)).encode())
            return
        if now() >= self.deadline:
            raise TimedOut()
        if server.command is None:
            why = "it does not accept connections on port %d" % port
            self.start_failed(pid)
            self.aborted = self.options.fail_fast
        elif unconfirmed == set([pid]):
            why = "it does not list every running server"
        else:
            why = "not listed by %s" % names(unconfirmed - set([pid]))
        self.fail("server %d is not operational after %g s: %s"
                  % (pid, self.connect_after + self.options.start_limit, why + self.partial_replies(unconfirmed)))

    def start_failed(self, pid):
        """Notes a server that did not start. If it was the first, the others would only fail alike."""
        self.journal.record(journal.NO_START)
        self.lost.add(pid)
        self.aborted = self.options.fail_fast and self.spawned == 1

    def launch(self, command):
        """Runs ./process, and returns its server when it is time to connect. Servers that others wrote
        may choose their role by what they have heard from their peers until then."""
        self.compare_sizes(command)
        with self.signals:      # a server that is started must also be recorded
            server = self.servers[command.pid] = self.spawn(command)
        self.n = command.n
        self.lost.discard(command.pid)
        if self.connect_after:
            self.idle(self.connect_after, unless=server.ended)
        return server

    def taken(self, port):
        """Whether something listens on a port, which would be mistaken for the new server."""
        if any(s.address[1] == port for s in self.running()):
            return True     # also if each server has a separate network
        try:
            Connection(self.host, port, self.limit(1.0)).close()
            return True
        except socket.error:
            return False

    def another_host(self):
        """Returns advice for a port that is taken, on loopback."""
        if not self.host.startswith("127.") and self.host != "localhost":
            return ""
        other = "127.0.0.3" if self.host == "127.0.0.2" else "127.0.0.2"
        return "; CHATROOM_HOST=%s gives the grid a separate address" % other

    def link_port_hint(self, pid):
        """Returns advice for a server that did not start because its link port is taken."""
        port = self.base_port() + pid
        if not 0 < port < 65536 or self.relays or not self.taken(port):
            return ""
        return "; something listens on its link port, %s:%d%s" % (self.host, port, self.another_host())

    def compare_sizes(self, command):
        """Warns if N differs from that of the running grid."""
        others = [s for s in self.running() if s.n != command.n]
        if others:
            self.print_stderr("warning: server %d is started for a grid of %d, but %s for one of %d:"
                              " all servers of a grid need the same N"
                              % (command.pid, command.n, names(s.pid for s in others), others[0].n))

    def spawn(self, command):
        network = self.relays.network(command.pid) if self.relays else SharedNetwork()
        alone = self.relays.lock if self.relays else SharedNetwork()
        own_session = {"preexec_fn": os.setsid} if PY2 else {"start_new_session": True}
        program = os.path.join(self.options.servers, "process")
        self.spawned += 1
        mark = "%s-%d" % (self.mark, self.spawned)
        environment = dict(self.environment(), **{process_tree.MARK: mark})
        try:
            with open(os.devnull, "r+b") as null, alone, network:
                # Our sockets close on exec, so the child need not look for descriptors to close.
                process = Process(
                    self.signals,
                    self.command_line(program) + self.arguments(command),
                    stdin=null, stdout=2 if self.options.debug or self.options.server_output else null,
                    cwd=self.folder(), env=environment, close_fds=False, **own_session)
            if self.foreign:
                return ForeignServer(command, self.host, process, network, mark)
            return Server(command, self.host, process, network)
        except OSError as error:
            raise LabError(b"Master or testcase error!", "%s: %s" % (program, why_not_run(program, error)))

    def command_line(self, program):
        return texts.command_line(program) if self.foreign else [program]

    def folder(self):
        """Returns the folder in which others' programs expect to run. Ours run anywhere, and the
        environment may name files from here."""
        return self.options.servers if self.foreign else None

    def get(self, command):
        self.idle(self.delivered_at - now())
        self.show(self.ask(command.pid, b"get", b"messages"))

    def alive(self, command):
        self.show(self.ask(command.pid, b"alive", b"alive"))

    def show(self, reply):
        """Prints a reply unchanged, or on a terminal with its control characters escaped."""
        try:
            write(1, b"" if reply is None else visible(1, reply) + b"\n", self.deadline)
        except OSError as error:
            exit_on_io_error("print", error)

    def ask(self, pid, request, kind):
        """Returns the reply to a request. A reply of an unknown kind is reported, and None
        returned."""
        server = self.server(pid)

        until = self.limit(REPLY_LIMIT) if self.options.fail_fast else self.deadline

        def exchange(connection):
            connection.send(request + b"\n", until)
            while True:
                try:
                    line = connection.line(until)
                except TimedOut:
                    if now() >= self.deadline:
                        raise
                    self.aborted = True
                    raise LabError(b"Timeout!", "server %d has not answered `%s` within %g s%s"
                                   % (pid, request.decode("ascii"), REPLY_LIMIT, self.partial_replies([pid])))
                if connection.probed and kind_of(line) == b"alive":
                    connection.probed = False
                    continue
                if kind_of(line) == kind:
                    connection.broadcasts = []
                    return line
                # A line of another kind may refuse an earlier broadcast. If there was none, it is
                # the answer to this request.
                refused = connection.broadcasts
                self.fail(b"Invalid Response: " + line, "" if not refused or not refused[0] else
                          "it refuses %s line %d" % ("a broadcast since" if refused[1:] else "the broadcast in",
                                                     refused[0]))
                if not refused:
                    return None
                connection.broadcasts = refused[1:]

        return self.over_command(server, exchange)

    def broadcast(self, command):
        def exchange(connection):
            connection.send(b"broadcast " + command.text + b"\n", self.deadline)
            connection.broadcasts.append(self.at)

        self.over_command(self.server(command.pid), exchange)
        if self.foreign:
            self.delivered_at = now() + DELIVERY_LIMIT

    def over_command(self, server, exchange):
        """Returns the result of `exchange` on the command connection. Reports its failure as
        LabError."""
        pid = server.pid
        try:
            return exchange(server.connection("command", self.limit(1.0)))
        except (TimedOut, KeyboardInterrupt):
            server.drop("command")      # a late reply would be taken for the next one
            raise
        except Disconnected as error:
            server.drop("command")
            poll(server.ended, self.limit(0.1))
            why = "the connection to server %d ended: %s" % (pid, error)
            if server.ended():
                self.forget(server)
                self.lost.add(pid)
                why = "server %d ended unexpectedly with %s" % (pid, server.exit_status())
            if error.partial_line:
                raise LabError(b"Invalid Response: " + error.partial_line, "the reply is incomplete: " + why)
            raise LabError(b"Master or testcase error!", why)
        except socket.error as error:
            raise LabError(b"Master or testcase error!",
                           "cannot connect to server %d on port %d: %s" % (pid, server.address[1], error))

    def kill(self, server):
        server.kill()

    def killed(self, server):
        """Handles the last lines of a server that the command `kill` has ended."""

    def crash(self, command):
        server = self.server(command.pid, awake=False)
        began = now()
        with self.signals:
            self.kill(server)
            self.forget(server)
        unaware = set(s.pid for s in self.awake() if self.lists_peers and self.probes)
        until = self.limit(CRASH_LIMIT)

        def noticed():
            asked = [s for s in self.running() if s.pid in unaware]
            unaware.intersection_update(s.pid for s in asked)
            for other, view in self.views(asked, until).items():
                if view and command.pid not in view:
                    unaware.discard(other)
            return not unaware

        if poll(noticed, until):
            self.debug(("crash of server %d noticed after %.1f ms"
                        % (command.pid, (now() - began) * 1000)).encode())
        elif now() >= self.deadline:
            raise TimedOut()
        else:
            self.fail("server %d is still listed after %g s by %s"
                      % (command.pid, CRASH_LIMIT, names(unaware)))
        if self.foreign and self.lists_peers:
            self.idle(until - now())

    # Shutdown

    def finish(self):
        """Finds servers that ended by themselves, and broadcasts that were refused since the last
        reply."""
        for pid in sorted(pid for pid in self.servers if not self.servers[pid].doomed):
            try:
                server = self.server(pid, awake=False)
                if server.command is not None and server.command.broadcasts and not server.paused:
                    self.ask(pid, b"alive", b"alive")
            except LabError as error:
                self.fail(error.message, error.hint)

    def stop(self, forced):
        """Ends every server, first by SIGTERM unless `forced`, and runs ./stopall. No signal
        interrupts this."""
        servers = self.running()
        for server in servers:
            if not forced:
                server.signal(signal.SIGTERM)
                server.signal(signal.SIGCONT)
            # A server that shuts down waits a while for its masters to leave.
            server.drop("command")
            server.drop("probe")
        if not forced:
            poll(lambda: not any(s.group_exists() for s in servers), now() + END_LIMIT)
        for server in servers:
            left = server.process.poll() is None
            if server.group_exists():
                server.kill()
            # One that was told to crash may have closed its links, but not ended yet. The courses ask
            # for no orderly shutdown: Java, for one, exits with 143.
            excused = forced or left or server.armed or self.foreign
            if not excused and server.process.poll() not in (0, -signal.SIGTERM):
                self.fail("Master or testcase error!",
                          "server %d ended with %s after SIGTERM" % (server.pid, server.exit_status()))
            self.forget(server)
        self.stop_all()

    def stop_all(self):
        """Runs ./stopall, to end what our servers left outside their process groups.

        The one of this checkout ends only servers with our mark, since others may run its servers
        too.
        """
        program = os.path.join(self.options.servers, "stopall")
        if not os.access(program, os.X_OK):
            return
        try:
            with open(os.devnull, "r+b") as null:
                stopall = subprocess.Popen(self.command_line(program), stdin=null, stdout=2, close_fds=False,
                                           cwd=self.folder(), env=dict(os.environ, **{MARK: self.mark}))
        except OSError as error:
            self.fail("%s: %s" % (program, why_not_run(program, error)))
            return
        if not poll(lambda: stopall.poll() is not None, now() + STOPALL_LIMIT):
            stopall.kill()
            retry_on_eintr(stopall.wait)
            self.fail("./stopall did not end within %g s and was killed" % STOPALL_LIMIT)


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
    if error.errno == errno.ENOENT:
        return "the interpreter in its first line is missing: " + texts.label(first.strip())
    if error.errno == errno.ENOEXEC:
        return "it is no program: a script begins with a line such as #!/bin/sh"
    return error.strerror


def visible(number, data):
    """Returns what to write to a descriptor for `data`: on a terminal, control characters are
    escaped."""
    return texts.visible(data) if os.isatty(number) else data


def script_lines(master, script, ahead=(b"", False)):
    """Yields the lines of standard input, of any length, until the deadline. `script` decodes them,
    and `ahead` is what was read before, and whether that was all."""
    lines = Lines()
    lines.feed(ahead[0])
    while True:
        while lines.complete:
            yield lines.complete.popleft()
        if ahead[1]:
            yield lines.take_partial()
            return
        ready(0, master.deadline)
        try:
            data = retry_on_eintr(os.read, 0, RECV_BYTES)
        except OSError as error:
            exit_on_io_error("read commands", error)
        if not data:
            yield lines.take_partial()
            return
        lines.feed(script.feed(data))


def typed_lines(master):
    """Returns the lines of a user at a terminal."""
    import terminal
    return terminal.typed_lines(master)


def seconds(text):
    try:
        value = float(text)
    except ValueError:
        value = 0
    if not 0 < value <= 10 ** 6:
        raise argparse.ArgumentTypeError("%r: expected a number of seconds above 0" % text)
    return value


def arguments(argv):
    parser = installed.Parser(
        prog=installed.reworded("master.py"), description="Runs a grid of chat servers by commands from standard input.",
        formatter_class=argparse.RawDescriptionHelpFormatter, add_help=False)
    parser.add_argument("-h", "--help", action="store_true", help="show this help message and exit")
    parser.add_argument("debug", nargs="?", choices=["debug"],
                        help="log events with their times on standard error, including the servers' logs")
    parser.add_argument("--lab", choices=["chain", "chat", "commit", "ovid", "paxos"],
                        help="the lab whose commands are used (default: CHATROOM_PROTOCOL, or the lab"
                             " that the script's commands belong to)")
    parser.add_argument("--vote", choices=["command", "length"],
                        help="how servers of the lab commit vote (default: a first line `vote"
                             " length`, or CHATROOM_VOTE, or command)")
    parser.add_argument("--config", metavar="FILE",
                        help="the configuration of the lab ovid (default: the boxes 127.0.0.1:5000 to 5015, which"
                             " only chat)")
    parser.add_argument("--timeout", type=seconds, metavar="SECONDS",
                        default=os.environ.get("CHATROOM_TIMEOUT") or "120",
                        help="the time limit for the whole run or, at a terminal, for each"
                             " command (default 120)")
    parser.add_argument("--servers", metavar="DIR", default=HERE, type=os.path.realpath,
                        help="the folder with the servers' ./process and ./stopall, which run in it (default: the"
                             " lab's own servers)")
    parser.add_argument("--bare-log", action="store_true",
                        help="print `get chatLog` of the lab paxos as the course's master does: only the words")
    parser.add_argument("--server-output", action="store_true",
                        help="copy the servers' standard output to standard error")
    parser.add_argument("--cuts", action="store_true",
                        help="give each server a separate network, which `cut`, `hold` and `kill after` need; other"
                             " programs cannot connect to the servers then (default: if the script has one)")
    parser.add_argument("--fail-fast", action="store_true",
                        help="end the run if a server does not accept connections or takes more"
                             " than %g s to reply" % REPLY_LIMIT)
    parser.add_argument("--start-limit", type=seconds, metavar="SECONDS", default="3",
                        help="how long a server may take to become operational (default 3)")
    parser.add_argument("--connect-after", type=seconds, metavar="SECONDS",
                        help="the pause between ./process and the connection to it, after which --start-limit"
                             " begins (default: none, or with --servers 3 as in the courses, and 2 in the lab chain)")
    parser.add_argument("--no-probes", action="store_true",
                        help="with --servers: do not ask `alive` to check the grid after `start` and `crash`")
    options = parser.parse_args(argv)
    if options.help:
        parser.epilog = HELP % labs_module().choose(options, b"").commands
        parser.print_help()
        sys.exit(0)
    return options


def labs_module():
    """Returns lab/labs.py, which imports this file as `master`, even if it runs as a script."""
    sys.modules.setdefault("master", sys.modules[__name__])
    import labs
    return labs


def ensure_built(lab):
    """Builds what a lab needs if it is missing. Returns False if that failed."""
    build = os.path.join(HERE, "build")
    if os.path.exists(BINARY) or os.environ.get("LAB_BINARY") or not os.path.exists(build):
        return True
    only_server = lab.name != "ovid"
    if only_server and os.path.exists(SERVER_ONLY):
        return True
    print("master.py: target/release/chatroom is missing, so ./build runs first (once)", file=sys.stderr)
    if only_server:
        print("master.py: --lab builds only a server; plain ./build makes the whole, optimised program",
              file=sys.stderr)
    command = [build, "--lab"] if only_server else [build]
    if subprocess.call(command, stdin=open(os.devnull), stdout=sys.stderr) == 0:
        return True
    print("master.py: ./build failed: see its output above", file=sys.stderr)
    return False


def main(argv):
    options = arguments(argv)
    for number, name in enumerate(("input", "output", "error")):
        try:
            os.fstat(number)
        except OSError:     # the next file that is opened would take its place
            sys.exit("master.py: standard %s is closed: give it a file, such as /dev/null" % name)

    too_large = texts.too_large(0, "standard input")
    if too_large:
        sys.exit("master.py: " + too_large)

    signals = Signals()
    try:
        signals.catch()
        labs = labs_module()
        script = texts.Utf8()
        ahead = (b"", False) if os.isatty(0) else labs.read_ahead(script)
        options.cuts = options.cuts or labs.needs_relays(ahead[0])
        lab = labs.choose(options, ahead[0])
        if options.servers == HERE and not ensure_built(lab):
            return 1
        master = lab(options, signals)
        if master.interactive:
            signals.catch_user()
            return master.run(typed_lines)
        return master.run(lambda master: script_lines(master, script, ahead))
    except Signalled as signalled:
        return 128 + signalled.number


def as_init():
    """Does what PID 1 of a namespace must do, if this is one, and then returns only in a child.

    PID 1 must wait for orphaned processes, of which the master knows nothing. So the parent only
    waits, passes signals on to the child, and exits with the child's status.
    """
    if os.getpid() != 1:
        return
    child = os.fork()
    if child == 0:
        return
    for which in ENDING:
        # Signals of the keyboard reach the child directly.
        keys = which in (signal.SIGINT, signal.SIGQUIT) and os.isatty(0)
        signal.signal(which, signal.SIG_IGN if keys else lambda number, _: os.kill(child, number))
    while True:
        ended, status = retry_on_eintr(os.wait)
        if ended == child:
            os._exit(os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status))


if __name__ == "__main__":
    as_init()
    with installed.RewordedExit():
        sys.exit(main(sys.argv[1:]))
