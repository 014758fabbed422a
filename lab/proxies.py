"""Relays that need no privileges, for servers that take their addresses from the address book. Python 2.7 and 3.

All servers share the machine's network. Each has a port of its own for every peer, so the port on which traffic
arrives identifies its link. Cuts, holds and counts are those of relays.py. As there, a proxy listens only while its
server does, so a dead peer refuses connections.
"""
import socket

from chatroom_lab import mirrors, namespaces, relays, socket_table, tripwire
from chatroom_lab.datagram_proxies import ProxyTap
from chatroom_lab.socket_table import TCP, UDP

MYPY = False
if MYPY:
    from chatroom_lab.address_book import AddressBook
    from chatroom_lab.datagrams import Datagram


class SharedNode(mirrors.Node):
    """A server on the machine's network. Only its port in the address book is watched."""

    def __init__(self, pid, book):      # type: (int, AddressBook) -> None
        self.book = book
        self.family, self.host = min(namespaces.resolve(book.host))
        self.address = (self.host, book.own_port(pid))
        mirrors.Node.__init__(self, pid, socket_table.SocketTable(book.own_port(pid)))

    def shown_to(self, node):   # type: (mirrors.Node) -> set[socket_table.Port]
        if not self.ports[TCP]:
            return set()
        return {socket_table.Port(TCP, self.book.peer_port(node.pid, self.pid), self.family, self.host, False)}

    def dial(self, near, source):   # type: (socket.socket, tuple[str, int]) -> socket.socket
        far = self.open(self.family, TCP)
        if not mirrors.begin_connection(far, self.address):
            raise self.out_of_ports()
        return far


class Proxies(relays.BaseRelays):
    clash = "another program has taken the port of a proxy for server %d, TCP port %d"

    def __init__(self, book):   # type: (AddressBook) -> None
        if not namespaces.resolve(book.host):
            raise OSError("the host %s has no address" % book.host)
        socket_table.check_support()
        self.book = book
        self.proxy_taps = {}    # type: dict[int, ProxyTap]
        relays.BaseRelays.__init__(self)
        book.is_proxied = True

    def create_node(self, pid):     # type: (int) -> tuple[SharedNode, ProxyTap]
        with self.lock:
            node = SharedNode(pid, self.book)
            tap = ProxyTap(node)
            for other in self.proxy_taps.values():
                tap.add_peer(other.node)
                other.add_peer(node)
            self.proxy_taps[pid] = tap
        return node, tap

    def receivers(self, datagram):      # type: (Datagram) -> list[mirrors.Node]
        tap, = [tap for tap in self.proxy_taps.values() if tap.is_receiver(datagram)]
        return [tap.node] if tap.node.ports[UDP] or datagram.port != tap.node.address[1] else []

    def create_tripwire(self, node, after, master_port, groups):
        # type: (mirrors.Node, int, int, set[int]) -> tripwire.Wire
        def inlets():   # type: () -> list[socket.socket]
            connections = [each.source for each in self.streams.directions.values() if each.sender is node]
            return connections + self.proxy_taps[node.pid].sockets()
        return tripwire.ProxyTripwire(after, groups, inlets, self.lock)
