"""Carries UDP between servers that share the machine's network. Python 2.7 and 3.

A server sees each socket of a peer as a proxy of ours: it sends to that proxy, and the peer's datagrams come from it.
So a source address matches the address book, and a reply to a source finds its way back, as through a NAT.
"""
import collections
import errno
import select
import socket

from chatroom_lab import datagrams, namespaces
from chatroom_lab.packet_filter import PACKET_BYTES
from chatroom_lab.socket_table import UDP

MYPY = False
if MYPY:
    from chatroom_lab.proxies import SharedNode

# A socket of a server.
Endpoint = collections.namedtuple("Endpoint", "pid address")

TEMPORARY = 128     # a server's proxies for sockets outside the address book; the least recently used is closed


class ProxiedDatagram(datagrams.Datagram):
    def __init__(self, source, destination, payload):   # type: (Endpoint, Endpoint, bytes) -> None
        self.source = source
        self.destination = destination
        self.port = destination.address[1]
        self.payload = payload


class ProxyTap(object):
    """The proxies that one server talks to."""

    def __init__(self, node):   # type: (SharedNode) -> None
        self.node = node
        self.epoll = select.epoll()
        namespaces.close_on_exec(self.epoll.fileno())
        self.listed = {}    # type: dict[Endpoint, socket.socket]
        self.temporary = collections.OrderedDict()      # type: collections.OrderedDict[Endpoint, socket.socket]
        self.by_descriptor = {}     # type: dict[int, tuple[socket.socket, Endpoint]]

    def fileno(self):   # type: () -> int
        return self.epoll.fileno()

    def sockets(self):      # type: () -> list[socket.socket]
        return [proxy for proxy, _ in self.by_descriptor.values()]

    def add_peer(self, peer):   # type: (SharedNode) -> None
        endpoint = Endpoint(peer.pid, peer.address)
        self.listed[endpoint] = self.open(endpoint, self.node.book.peer_port(self.node.pid, peer.pid))

    def open(self, endpoint, port):     # type: (Endpoint, int) -> socket.socket
        proxy = self.node.open(self.node.family, UDP)
        proxy.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, datagrams.QUEUE_BYTES)
        proxy.bind((self.node.host, port))
        self.by_descriptor[proxy.fileno()] = proxy, endpoint
        self.epoll.register(proxy, select.EPOLLIN)
        return proxy

    def proxy_for(self, endpoint):      # type: (Endpoint) -> socket.socket
        if endpoint in self.listed:
            return self.listed[endpoint]
        is_known = endpoint in self.temporary
        self.temporary[endpoint] = self.temporary.pop(endpoint) if is_known else self.open(endpoint, 0)
        if len(self.temporary) > TEMPORARY:
            oldest = self.temporary.popitem(last=False)[1]
            del self.by_descriptor[oldest.fileno()]
            self.epoll.unregister(oldest)
            oldest.close()
        return self.temporary[endpoint]

    def read(self):     # type: () -> list[datagrams.Datagram]
        captured = []   # type: list[datagrams.Datagram]
        for descriptor, _ in self.epoll.poll(0):
            proxy, destination = self.by_descriptor[descriptor]
            try:
                for _ in range(datagrams.BATCH):
                    payload, source = proxy.recvfrom(PACKET_BYTES)
                    # A socket that is bound to all addresses may send from another than the listed one.
                    address = self.node.address if source[1] == self.node.address[1] else source
                    captured.append(ProxiedDatagram(Endpoint(self.node.pid, address), destination, payload))
            except EnvironmentError as error:
                if error.errno != errno.EAGAIN:
                    raise
        return captured

    def is_receiver(self, datagram):    # type: (datagrams.Datagram) -> bool
        return isinstance(datagram, ProxiedDatagram) and datagram.destination.pid == self.node.pid

    def deliver(self, datagram):    # type: (datagrams.Datagram) -> None
        assert isinstance(datagram, ProxiedDatagram)
        if self.is_receiver(datagram):
            self.proxy_for(datagram.source).sendto(datagram.payload, datagram.destination.address)
