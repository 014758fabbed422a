"""The master's connection to a server, and the framing of replies. Python 2.7 and 3."""
import collections
import errno
import fcntl
import itertools
import os
import re
import select
import socket
import struct

from chatroom_lab import texts, timeline
from chatroom_lab.master_constants import PY2, RECV_BYTES
from chatroom_lab.master_errors import Disconnected
from chatroom_lab.master_waits import now, ready, retry_on_eintr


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
        self.broadcasts = []    # the line number and verb of each command since the last reply: it may still be refused
        self.probed = False     # the next `alive` answers the master's own question, not the script's
        self.on_send = self.on_line = lambda data: None
        self.observer = lambda mark, data: None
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
                self.observer(timeline.RECEIVED, line)
                self.on_line(line)
        else:
            self.ended = Disconnected("it closed the connection", self.lines.take_partial())

    def send(self, data, until):
        """Sends all of `data`. Reads meanwhile, so that no server waits for us."""
        self.observer(timeline.SENT, data)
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
