"""Makes the ports of each server appear in the networks of the others. Python 2.7 and 3.

A *mirror* is a socket of ours, bound to the same address and port as a socket of another server. So the port is
taken, as it would be on one machine. A TCP mirror also listens, but ignores callers while the link is cut.
"""
import errno
import os
import socket

from chatroom_lab import namespaces, packet_filter, socket_table
from chatroom_lab.socket_table import TCP, UDP

BACKLOG = 1024      # connections that wait at a mirror; the kernel makes further ones try again
IP_MINTTL, IPV6_MINHOPCOUNT = 21, 73    # from the system headers in.h and in6.h


def ignore_packets(receiver, is_on):    # type: (socket.socket, bool) -> None
    """Demands a higher TTL than packets start with. Unlike a filter on a TCP socket, that needs no privilege."""
    least = 255 if is_on else 0
    receiver.setsockopt(socket.IPPROTO_IP, IP_MINTTL, least)
    if receiver.family == socket.AF_INET6:
        receiver.setsockopt(socket.IPPROTO_IPV6, IPV6_MINHOPCOUNT, least)


def begin_connection(far, destination, source=None):
    # type: (socket.socket, tuple[object, ...], tuple[object, ...] | None) -> bool
    """Closes the socket and returns False if it gets no source port. A refusal shows at the first read."""
    far.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        if source:
            far.bind(source)
        far.connect(destination)
    except EnvironmentError as error:
        if error.errno not in (errno.EINPROGRESS, errno.ECONNREFUSED):
            far.close()
            return False
    return True


class Node(object):
    """One server's own ports, and the mirrors through which it reaches all others. Inside `with`, this thread is in
    the server's network."""

    def __init__(self, pid, table):     # type: (int, socket_table.SocketTable) -> None
        self.pid = pid
        self.table = table
        self.sockets = {TCP: {}, UDP: {}}   # type: dict[int, dict[int, socket_table.Port]]
        self.ports = {TCP: set(), UDP: set()}   # type: dict[int, set[socket_table.Port]]
        self.mirrors = {}   # type: dict[socket_table.Port, Mirror]

    def __enter__(self):    # type: () -> None
        pass

    def __exit__(self, *_):     # type: (object) -> None
        pass

    def shown_to(self, node):   # type: (Node) -> set[socket_table.Port]
        """Returns the ports at which another server finds this one."""
        raise NotImplementedError

    def dial(self, near, source):   # type: (socket.socket, tuple[str, int]) -> socket.socket
        """Begins to connect to this server, for a connection that one of its mirrors has accepted from `source`."""
        raise NotImplementedError

    def mark_as_relay(self, sender):    # type: (socket.socket) -> None
        """Keeps what a socket of ours sends from counting as the server's."""

    def out_of_ports(self):     # type: () -> OSError
        return OSError(errno.EADDRNOTAVAIL, "no port is left for a connection to server %d" % self.pid)

    def open(self, family, kind, protocol=0):   # type: (int, int, int) -> socket.socket
        """Returns a nonblocking socket in the server's network."""
        with self:
            made = socket.socket(family, kind, protocol)
        namespaces.close_on_exec(made.fileno())
        made.setblocking(False)
        return made

    def scan(self, kind):   # type: (int) -> bool
        """Finds the server's own ports of one kind, and returns whether they have changed."""
        sockets = self.table.ports(kind)
        if sockets == self.sockets[kind]:
            return False
        self.sockets[kind] = sockets
        mirrors = {mirror.inode for mirror in self.mirrors.values()}
        before = self.ports[kind]
        self.ports[kind] = {port for inode, port in sockets.items() if inode not in mirrors}
        return self.ports[kind] != before


class PrivateNode(namespaces.Network, Node):
    """A server in a network namespace of its own."""

    def __init__(self, pid, home, host):    # type: (int, int, str) -> None
        namespaces.Network.__init__(self, home, host)
        with self:
            Node.__init__(self, pid, socket_table.SocketTable())

    def shown_to(self, node):   # type: (Node) -> set[socket_table.Port]
        return self.ports[TCP] | (self.ports[UDP] - node.ports[UDP])

    def dial(self, near, source):   # type: (socket.socket, tuple[str, int]) -> socket.socket
        """Dials from the caller's address, and from its port if that is free: a server may know its peers by them."""
        for port in (source[1], 0):
            far = self.open(near.family, TCP)
            if begin_connection(far, near.getsockname(), (source[0], port) + source[2:]):
                return far
        raise self.out_of_ports()

    def mark_as_relay(self, sender):    # type: (socket.socket) -> None
        packet_filter.mark_as_relay(sender)


class Mirror(object):
    """Stands for a port of `owner` in the network `node`. Raises EADDRINUSE if the port is taken there."""

    def __init__(self, port, node, owner, is_cut):  # type: (socket_table.Port, Node, Node, bool) -> None
        self.port = port
        self.node = node
        self.owner = owner
        self.is_silent = False
        self.listens = port.kind == TCP
        self.socket = node.open(port.family, port.kind)
        self.inode = os.fstat(self.socket.fileno()).st_ino
        try:
            if port.family == socket.AF_INET6:
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, port.ipv6_only)
            if port.kind == TCP:
                if is_cut:
                    self.fall_silent()
                self.bind_tcp()
            else:
                self.bind_udp()
        except EnvironmentError:
            self.socket.close()
            raise

    def is_served(self):    # type: () -> bool
        """Whether the owner still has the port."""
        return self.port in self.owner.shown_to(self.node)

    def fall_silent(self):      # type: () -> None
        ignore_packets(self.socket, True)
        self.is_silent = True

    def answer_again(self):     # type: () -> list[tuple[socket.socket, tuple[str, int]]]
        """Ends the silence. Returns a connection to each caller that still waits, as `accept` would.

        A caller's kernel retries at doubling intervals, which would add up to a minute to a cut. So we dial the
        caller from the mirror's port, and TCP joins the two attempts (simultaneous open).
        """
        ignore_packets(self.socket, False)
        self.is_silent = False
        self.set(socket.SO_REUSEPORT, True)
        answered = []
        for caller, dialled in self.node.table.callers(self.port):
            source = (caller.address, caller.number)
            near = self.node.open(caller.family, TCP)
            near.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            has_begun = begin_connection(near, source, (dialled, self.port.number))
            if has_begun and not near.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                answered.append((near, source))
            else:
                near.close()    # the caller has just retried, or given up
        self.set(socket.SO_REUSEPORT, False)
        return answered

    def bind_tcp(self):     # type: () -> None
        self.set(socket.SO_REUSEADDR, True)     # the connections of an earlier mirror may still be there
        self.bind()
        self.socket.listen(BACKLOG)

    def bind_udp(self):     # type: () -> None
        # Servers that broadcast or multicast share a port, by either option.
        self.set(socket.SO_REUSEADDR, True)
        self.set(socket.SO_REUSEPORT, True)
        self.set(socket.SO_RCVBUF, 0)   # it is never read: datagrams.py gets copies
        self.bind()

    def bind(self):     # type: () -> None
        scope = (0, namespaces.LOOPBACK_INDEX) if self.port.family == socket.AF_INET6 else ()
        self.socket.bind((self.port.address, self.port.number) + scope)

    def set(self, option, value):   # type: (int, int) -> None
        self.socket.setsockopt(socket.SOL_SOCKET, option, value)

    def close(self):    # type: () -> None
        if self.listens:
            self.socket.shutdown(socket.SHUT_RD)    # a child that has yet to exec would keep it listening
        self.socket.close()
