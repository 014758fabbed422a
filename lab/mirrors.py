"""Makes the ports of each server appear in the networks of the others. Python 2.7 and 3.

A *mirror* is a socket of ours, bound to the same address and port as a socket of another server. So the port is
taken, as it would be on one machine. A TCP mirror also listens, unless the link to its server is cut.
"""
import errno
import os
import socket

import namespaces
import socket_table
from socket_table import TCP, UDP

BACKLOG = 1024      # connections that wait at a mirror; the kernel makes further ones try again


class Node(namespaces.Network):
    """The network of one server, with the server's own ports and the mirrors of all others."""

    def __init__(self, pid, home, host):    # type: (int, int, str) -> None
        namespaces.Network.__init__(self, home, host)
        self.pid = pid
        with self:
            self.table = socket_table.SocketTable()
        self.sockets = {TCP: {}, UDP: {}}   # type: dict[int, dict[int, socket_table.Port]]
        self.ports = {TCP: set(), UDP: set()}   # type: dict[int, set[socket_table.Port]]
        self.mirrors = {}   # type: dict[socket_table.Port, Mirror]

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


class Mirror(object):
    """Stands for a port of `owner` in the network `node`. Raises EADDRINUSE if the port is taken there."""

    def __init__(self, port, node, owner, listens):     # type: (socket_table.Port, Node, Node, bool) -> None
        self.port = port
        self.node = node
        self.owner = owner
        self.listens = listens
        self.socket = node.open(port.family, port.kind)
        self.inode = os.fstat(self.socket.fileno()).st_ino
        try:
            if port.family == socket.AF_INET6:
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, port.ipv6_only)
            if port.kind == TCP:
                self.bind_tcp()
            else:
                self.bind_udp()
        except EnvironmentError:
            self.socket.close()
            raise

    def bind_tcp(self):     # type: () -> None
        # A socket that does not listen keeps others off its port only if it does without SO_REUSEADDR.
        try:
            self.bind()
        except EnvironmentError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            self.set(socket.SO_REUSEADDR, True)     # the connections of an earlier mirror are still there
            self.bind()
        self.set(socket.SO_REUSEADDR, self.listens)
        if self.listens:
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
