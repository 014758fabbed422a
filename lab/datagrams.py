"""Carries UDP between the networks of servers. Python 2.7 and 3.

Whole IP packets are copied. So a datagram keeps its source, even if that socket is closed by now, and its
destination, even if that is a broadcast address or a multicast group.
"""
import ctypes
import errno
import socket
import struct

import namespaces

# From the system headers if_ether.h, if_packet.h, socket.h and filter.h.
ALL_PROTOCOLS, IPV4, OUTGOING = 3, 0x0800, 4
SO_ATTACH_FILTER, SO_MARK = 26, 36
LOAD, LOAD_BYTE, JUMP, JUMP_IF_EQUAL, RETURN = 0x20, 0x30, 0x05, 0x15, 0x06
PROTOCOL, DIRECTION, MARK = -0x1000, -0x1000 + 4, -0x1000 + 20

COPY = 1    # the mark of the packets that we send, which must not be copied again
PACKET_BYTES = 1 << 16
QUEUE_BYTES = 4 << 20   # at most this much waits in a tap, or net.core.rmem_max; further datagrams are lost
BATCH = 256     # datagrams that are read from one tap before others have their turn

# In classic BPF: the operation, how many to skip if true and if false, and the operand.
UDP_OF_SERVER = [
    (LOAD, 0, 0, DIRECTION),
    (JUMP_IF_EQUAL, 0, 9, OUTGOING),
    (LOAD, 0, 0, MARK),
    (JUMP_IF_EQUAL, 7, 0, COPY),
    (LOAD, 0, 0, PROTOCOL),
    (JUMP_IF_EQUAL, 0, 2, IPV4),
    (LOAD_BYTE, 0, 0, 9),   # the protocol in an IPv4 header
    (JUMP, 0, 0, 1),
    (LOAD_BYTE, 0, 0, 6),   # and in an IPv6 header
    (JUMP_IF_EQUAL, 0, 1, socket.IPPROTO_UDP),
    (RETURN, 0, 0, PACKET_BYTES),
    (RETURN, 0, 0, 0),
]


class Datagram(object):
    """A captured packet and its destination. Loopback leaves the checksum unfinished, so it is replaced."""

    def __init__(self, packet):     # type: (bytes) -> None
        version, words = divmod(ord(packet[:1]), 16)
        self.family = socket.AF_INET if version == 4 else socket.AF_INET6
        self.address = socket.inet_ntop(self.family, packet[16:20] if version == 4 else packet[24:40])
        udp_at = 4 * words if version == 4 else 40
        self.port, length = struct.unpack_from("!2xHH", packet, udp_at)
        headers, payload = packet[:udp_at + 6], packet[udp_at + 8:]
        # IPv4 takes 0 for no checksum. That of IPv6 covers all from the addresses on, and two more fields.
        total = 0 if version == 4 else checksum(struct.pack("!HH", length, socket.IPPROTO_UDP) + headers[8:] + payload)
        self.packet = headers + struct.pack("!H", total) + payload


def checksum(data):     # type: (bytes) -> int
    """Returns the Internet checksum, in the form that is never 0."""
    words = struct.unpack_from("!%dH" % ((len(data) + 1) // 2), data + b"\0")   # type: tuple[int, ...]
    return 0xffff - sum(words) % 0xffff


class Tap(object):
    """Captures the datagrams that are sent in a network, and delivers those of other networks there."""

    def __init__(self, network):    # type: (namespaces.Network) -> None
        self.network = network
        self.senders = {}   # type: dict[int, socket.socket]
        self.socket = network.open(socket.AF_PACKET, socket.SOCK_DGRAM)
        program = ctypes.create_string_buffer(b"".join(struct.pack("HBBi", *step) for step in UDP_OF_SERVER))
        self.socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER,
                               struct.pack("HP", len(UDP_OF_SERVER), ctypes.addressof(program)))
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, QUEUE_BYTES)
        self.socket.bind((namespaces.LOOPBACK_NAME, ALL_PROTOCOLS))

    def read(self):     # type: () -> list[Datagram]
        captured = []   # type: list[Datagram]
        try:
            while len(captured) < BATCH:
                captured.append(Datagram(self.socket.recv(PACKET_BYTES)))
        except EnvironmentError as error:
            if error.errno != errno.EAGAIN:
                raise
        return captured

    def deliver(self, datagram):    # type: (Datagram) -> None
        if datagram.family not in self.senders:
            sender = self.network.open(datagram.family, socket.SOCK_RAW, socket.IPPROTO_RAW)
            sender.setsockopt(socket.SOL_SOCKET, SO_MARK, COPY)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            self.senders[datagram.family] = sender
        self.senders[datagram.family].sendto(datagram.packet, (datagram.address, 0))
