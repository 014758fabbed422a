"""Carries UDP between the networks of servers. Python 2.7 and 3.

Whole IP packets are copied. So a datagram keeps its source, even if that socket is closed by now, and its
destination, even if that is a broadcast address or a multicast group.
"""
import errno
import socket
import struct

from chatroom_lab import mirrors, namespaces, packet_filter

QUEUE_BYTES = 4 << 20   # at most this much waits in a tap, or net.core.rmem_max; further datagrams are lost
BATCH = 256     # datagrams that are read from one tap before others have their turn


class Datagram(object):
    """A captured packet and its destination. Loopback leaves the checksum unfinished, so it is replaced."""

    def __init__(self, packet):     # type: (bytes) -> None
        version, words = divmod(ord(packet[:1]), 16)
        self.family = socket.AF_INET if version == 4 else socket.AF_INET6
        self.address = socket.inet_ntop(self.family, packet[16:20] if version == 4 else packet[24:40])
        udp_at = 4 * words if version == 4 else 40
        self.port, length = struct.unpack_from("!2xHH", packet, udp_at)
        headers, payload = packet[:udp_at + 6], packet[udp_at + 8:]
        self.payload = payload
        # IPv4 takes 0 for no checksum. That of IPv6 covers all from the addresses on, and two more fields.
        total = 0 if version == 4 else checksum(struct.pack("!HH", length, socket.IPPROTO_UDP) + headers[8:] + payload)
        self.packet = headers + struct.pack("!H", total) + payload


def checksum(data):     # type: (bytes) -> int
    """Returns the Internet checksum, in the form that is never 0."""
    words = struct.unpack_from("!%dH" % ((len(data) + 1) // 2), data + b"\0")   # type: tuple[int, ...]
    return 0xffff - sum(words) % 0xffff


class Tap(object):
    """Captures the datagrams that are sent in a network, and delivers those of other networks there."""

    def __init__(self, network):    # type: (mirrors.Node) -> None
        self.network = network
        self.senders = {}   # type: dict[int, socket.socket]
        self.socket = network.open(socket.AF_PACKET, socket.SOCK_DGRAM)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, QUEUE_BYTES)
        packet_filter.attach(self.socket, packet_filter.sent_with(socket.IPPROTO_UDP))
        self.socket.bind((namespaces.LOOPBACK_NAME, packet_filter.ALL_PROTOCOLS))

    def fileno(self):   # type: () -> int
        return self.socket.fileno()

    def read(self):     # type: () -> list[Datagram]
        captured = []   # type: list[Datagram]
        try:
            while len(captured) < BATCH:
                captured.append(Datagram(self.socket.recv(packet_filter.PACKET_BYTES)))
        except EnvironmentError as error:
            if error.errno != errno.EAGAIN:
                raise
        return captured

    def deliver(self, datagram):    # type: (Datagram) -> None
        if datagram.family not in self.senders:
            sender = self.network.open(datagram.family, socket.SOCK_RAW, socket.IPPROTO_RAW)
            packet_filter.mark_as_relay(sender)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            self.senders[datagram.family] = sender
        self.senders[datagram.family].sendto(datagram.packet, (datagram.address, 0))
