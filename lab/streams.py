"""Carries TCP between the networks of servers. Python 2.7 and 3.

For each connection that a mirror accepts, a second one is made to the server behind it, and bytes are copied
between the two. A direction that is cut is neither read nor written: its bytes wait in the sockets, as they do
while a cable is unplugged. One that is held keeps its first message in its buffer, and the rest waits likewise.
"""
import collections
import errno
import select
import socket
import struct

from chatroom_lab import mirrors, namespaces, strikes
from chatroom_lab.master_waits import now

BUFFER_BYTES = 1 << 16  # how many bytes a relay buffers in each direction
ESTABLISHING = 2    # TCP_SYN_SENT in the system header tcp_states.h


def reset(connection):  # type: (socket.socket) -> None
    """Closes a socket with a reset, so that the other side sees a broken connection."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


class Call(object):
    """A connection that a mirror has accepted, until the server behind the mirror has it too."""

    def __init__(self, mirror, near, source):   # type: (mirrors.Mirror, socket.socket, tuple[str, int]) -> None
        self.mirror = mirror
        self.near, self.source = near, source
        namespaces.close_on_exec(self.near.fileno())
        mirrors.ignore_packets(near, False)     # it inherits that if a cut began during its handshake
        self.near.setblocking(False)
        self.far = None     # type: socket.socket | None

    def connect(self):  # type: () -> socket.socket | None
        """Returns the connection to the server, or None while its backlog is full. A refusal shows at the first
        read."""
        if self.far is None:
            self.far = self.dial()
        elif is_establishing(self.far):
            self.far.close()    # the kernel would try again only after a second
            self.far = self.dial()
        return None if is_establishing(self.far) else self.far

    def dial(self):     # type: () -> socket.socket
        return self.mirror.owner.dial(self.near, self.source)


def is_establishing(connection):    # type: (socket.socket) -> bool
    return ord(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)) == ESTABLISHING


class Direction(object):
    """One direction of a connection between two servers."""

    def __init__(self, source, sender, receiver):   # type: (socket.socket, mirrors.Node, mirrors.Node) -> None
        source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sender.mark_as_relay(source)
        self.source = source
        self.sender = sender
        self.pair = (sender.pid, receiver.pid)
        self.reverse = self     # its source is the sink of this one
        self.events = 0         # what the source is polled for
        self.buffer = b""       # read but not yet passed on
        self.is_held = False    # the buffer waits for a release
        self.passes_until = 0.0     # till then no hold stops the first message of a sender that has dialled
        self.reading = True     # neither the source nor the sink has ended
        self.broken = False     # the source or the sink has ended with a reset
        self.ended = False      # nothing more is passed on, not even the end


class Streams(object):
    """All connections between servers. Reading and passing on are separate steps, since the sender's ports must be
    mirrored in between."""

    def __init__(self, epoll, cuts):    # type: (select.epoll, set[tuple[int, int]]) -> None
        self.epoll = epoll
        self.cuts = cuts
        self.strikes = strikes.Strikes()
        # A receiver that has just accepted a connection may serve no other until its message has come.
        self.first_message_grace = 0.5      # seconds
        self.directions = {}    # type: dict[int, Direction]  # by the descriptor of the source
        # Connected in order, or messages that each have a connection would overtake each other. A call that finds
        # mirrors.BACKLOG before it is reset.
        self.calls = {}     # type: dict[tuple[int, int, int], collections.deque[Call]]

    def add_call(self, call):   # type: (Call) -> None
        mirror = call.mirror
        queue = self.calls.setdefault((mirror.node.pid, mirror.owner.pid, mirror.port.number), collections.deque())
        if len(queue) < mirrors.BACKLOG:
            queue.append(call)
        else:
            reset(call.near)

    def apply_cuts(self, mirror):   # type: (mirrors.Mirror) -> None
        is_cut = self.is_cut((mirror.node.pid, mirror.owner.pid))
        if is_cut and mirror.listens:
            mirror.fall_silent()
        elif mirror.is_silent:
            for near, source in mirror.answer_again():
                self.add_call(Call(mirror, near, source))

    def accept(self, mirror):   # type: (mirrors.Mirror) -> None
        try:
            for _ in range(mirrors.BACKLOG):
                self.add_call(Call(mirror, *mirror.socket.accept()))
        except EnvironmentError as error:
            if error.errno not in (errno.EAGAIN, errno.ECONNABORTED):
                raise

    def connect(self):  # type: () -> bool
        """Passes calls on. Returns whether that has just filled a backlog, which may soon have room again."""
        filled = False
        for key, queue in list(self.calls.items()):
            while queue and not self.must_wait(queue[0].mirror):
                is_new = queue[0].far is None
                far = queue[0].connect()
                if far is None:
                    filled = filled or is_new
                    break
                self.join(queue.popleft(), far)
            if not queue:
                del self.calls[key]
        return filled

    def must_wait(self, mirror):    # type: (mirrors.Mirror) -> bool
        """A call to a server that has died does not wait, or it would reach the next life."""
        pair = (mirror.node.pid, mirror.owner.pid)
        return (self.strikes.is_held(pair) or self.is_cut(pair)) and mirror.is_served()

    def is_cut(self, pair):     # type: (tuple[int, int]) -> bool
        """New connections need both directions of a link."""
        return not self.cuts.isdisjoint([pair, pair[::-1]])

    def join(self, call, far):  # type: (Call, socket.socket) -> None
        there = Direction(call.near, call.mirror.node, call.mirror.owner)
        back = Direction(far, call.mirror.owner, call.mirror.node)
        there.reverse, back.reverse = back, there
        there.passes_until = now() + self.first_message_grace
        self.directions[call.near.fileno()] = there
        self.directions[far.fileno()] = back
        self.watch(there)

    def read(self, direction):  # type: (Direction) -> bool
        """Returns whether there is something new to pass on: bytes in the buffer, or else the end."""
        if not direction.events & select.EPOLLIN:
            return False
        try:
            direction.buffer = direction.source.recv(BUFFER_BYTES)
        except EnvironmentError as error:
            if error.errno == errno.EAGAIN:
                return False
            direction.broken = True
        if direction.buffer:
            direction.is_held = self.strikes.is_held(direction.pair) and now() >= direction.passes_until
            direction.passes_until = 0.0
            self.strikes.note_message(direction.pair, direction.buffer)
        else:
            direction.reading = False
        if direction.is_held or not direction.reading:
            self.watch(direction)
        return True

    def release(self, pair):    # type: (tuple[int, int]) -> None
        for direction in list(self.directions.values()):
            if direction.pair == pair and direction.is_held:
                direction.is_held = False
                if pair not in self.cuts:
                    self.write(direction)
        self.connect()

    def write(self, direction):     # type: (Direction) -> None
        if direction.ended or direction.is_held or not direction.buffer:
            return
        sink = direction.reverse.source
        try:
            direction.buffer = direction.buffer[sink.send(direction.buffer):]
            if direction.reverse.ended:
                sink.send(b"")  # fails if the receiver is dead, so that the sender's next write does, as without us
        except EnvironmentError as error:
            if error.errno != errno.EAGAIN:
                direction.broken = True
                self.finish(direction)  # the reverse still delivers what the receiver sent before it died
                return
        if direction.buffer or not direction.events & select.EPOLLIN:
            self.watch(direction)

    def pass_end(self, direction):  # type: (Direction) -> None
        if direction.ended:
            return
        if not direction.broken:
            try:
                direction.reverse.source.shutdown(socket.SHUT_WR)
            except EnvironmentError:
                pass    # the receiver has left too, as the reverse finds
        elif not direction.reverse.ended:
            self.finish(direction.reverse)
        self.finish(direction)

    def finish(self, direction):    # type: (Direction) -> None
        direction.ended = True
        direction.reading = False
        direction.buffer = b""
        self.watch(direction)
        if direction.reverse.ended:
            for each in (direction, direction.reverse):
                del self.directions[each.source.fileno()]
                if direction.broken:
                    reset(each.source)
                else:
                    each.source.close()

    def watch(self, direction):     # type: (Direction) -> None
        """Polls a connection's two sockets only for what can make progress, to avoid a busy loop."""
        for each in (direction, direction.reverse):
            events = 0
            if each.reading and not each.buffer and each.pair not in self.cuts:
                events |= select.EPOLLIN
            if each.reverse.buffer and not each.reverse.is_held and each.reverse.pair not in self.cuts:
                events |= select.EPOLLOUT
            if events != each.events:
                if each.events:
                    self.epoll.unregister(each.source)
                if events:
                    self.epoll.register(each.source, events)
                each.events = events
