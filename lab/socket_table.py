"""Asks Linux for the sockets of a network namespace. Python 2.7 and 3.

It uses sock_diag(7), since reading /proc/net/tcp takes a tenth of a second on a machine with much memory.
"""
import collections
import contextlib
import errno
import os
import socket
import struct

from chatroom_lab import namespaces

# From the system headers netlink.h, sock_diag.h, inet_diag.h and tcp_states.h.
SOCK_DIAG, DUMP, ERROR, DONE = 4, 0x301, 2, 3
TCP_OF_ALL_FAMILIES, BY_FAMILY = 18, 20
CONNECTING, LISTENING, ANY_STATE = 1 << 2, 1 << 10, 0xfff
IPV6_ONLY = struct.pack("=HHB", 5, 11, 1)   # the attribute INET_DIAG_SKV6ONLY, if it is set
HEADER_BYTES = 16
INODE_AT, ATTRIBUTES_AT = 68, 72    # in an inet_diag_msg

TCP, UDP = int(socket.SOCK_STREAM), int(socket.SOCK_DGRAM)
KINDS = {TCP, UDP}

Port = collections.namedtuple("Port", "kind number family address ipv6_only")


def request(kind, body):    # type: (int, bytes) -> bytes
    return struct.pack("=IHH8x", HEADER_BYTES + len(body), kind, DUMP) + body


ATTEMPTS = request(TCP_OF_ALL_FAMILIES, struct.pack("=52xI4x", CONNECTING))
CONNECTIONS = request(TCP_OF_ALL_FAMILIES, struct.pack("=52xI4x", ANY_STATE & ~LISTENING))


def port_requests(number):      # type: (int) -> dict[int, list[bytes]]
    only = struct.pack("!H", number)
    return {TCP: [request(TCP_OF_ALL_FAMILIES, struct.pack("=4x2s46xI4x", only, LISTENING))],
            UDP: [request(BY_FAMILY, struct.pack("=BB2xI2s46x", family, socket.IPPROTO_UDP, ANY_STATE, only))
                  for family in (socket.AF_INET, socket.AF_INET6)]}


class SocketTable(object):
    """The sockets of the network namespace in which this was created: all, or those on the port `number`."""

    def __init__(self, number=0):   # type: (int) -> None
        self.requests = port_requests(number)
        self.netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, SOCK_DIAG)
        namespaces.close_on_exec(self.netlink.fileno())
        # The last answer for each kind, and its meaning: it seldom changes, and parsing costs more than asking.
        self.answers = {TCP: b"", UDP: b""}
        self.parsed = {TCP: {}, UDP: {}}    # type: dict[int, dict[int, Port]]

    def close(self):    # type: () -> None
        self.netlink.close()

    def ports(self, kind):  # type: (int) -> dict[int, Port]
        """Returns the ports of the listening TCP sockets, or of the bound UDP sockets, by their inodes."""
        try:
            answer = b"".join(map(self.ask, self.requests[kind]))
        except OSError as error:
            if kind == UDP and error.errno == errno.ENOENT:
                return {}   # the kernel lacks the module udp_diag, which servers that use TCP do not need
            raise
        if answer != self.answers[kind]:
            self.answers[kind] = answer
            self.parsed[kind] = dict(parse(kind, record) for record in records(answer))
        return self.parsed[kind]

    def link_ports(self, inodes, master_port):  # type: (set[int], int) -> list[Port]
        """Returns the ports at which peers can reach a server that holds these sockets."""
        ports = sorted({port for kind in KINDS for inode, port in self.ports(kind).items() if inode in inodes})
        others = [port for port in ports if (port.kind, port.number) != (TCP, master_port)]
        # The master makes one connection, so further ones are of peers.
        return others if others or self.count_connections(master_port) <= 1 else ports

    def count_connections(self, number):    # type: (int) -> int
        """Returns how many TCP connections a port has, or had in the last minute."""
        ends = {frozenset(struct.unpack_from("!4xHH", record)) for record in records(self.ask(CONNECTIONS))}
        return sum(number in ports for ports in ends)

    def callers(self, port):    # type: (Port) -> list[tuple[Port, str]]
        """Returns the sockets that are trying to connect to a port, each with the address that it has dialled."""
        found = []
        for record in records(self.ask(ATTEMPTS)):
            caller = parse(TCP, record)[1]
            number, packed = struct.unpack_from("!6xH16x16s", record)
            dialled = socket.inet_ntop(caller.family, packed[:4] if caller.family == socket.AF_INET else packed)
            if number == port.number and unmapped(port.address) in ("0.0.0.0", "::", unmapped(dialled)):
                found.append((caller, dialled))
        return found

    def ask(self, question):    # type: (bytes) -> bytes
        self.netlink.send(question)
        answer = b""
        while True:
            part = self.netlink.recv(1 << 15)
            kind, status = struct.unpack_from("=4xH10xi", part)
            if kind in (ERROR, DONE) and status:
                raise OSError(-status, "sock_diag: " + os.strerror(-status))
            answer += part
            # The closing message has only a status, and may share a part with others.
            if struct.unpack("=IH14x", part[-HEADER_BYTES - 4:]) == (HEADER_BYTES + 4, DONE):
                return answer[:-HEADER_BYTES - 4]


def check_support():    # type: () -> None
    """Raises EnvironmentError on a system without sock_diag."""
    if not hasattr(socket, "AF_NETLINK"):
        raise OSError(errno.ENOSYS, "sock_diag: " + os.strerror(errno.ENOSYS))
    with contextlib.closing(SocketTable()) as table:
        table.ports(TCP)


def unmapped(address):  # type: (str) -> str
    return address.replace("::ffff:", "")


def records(answer):    # type: (bytes) -> list[bytes]
    found = []
    at = 0
    while at < len(answer):
        length, = struct.unpack_from("=I", answer, at)
        found.append(answer[at + HEADER_BYTES:at + length])
        at += length
    return found


def parse(kind, record):    # type: (int, bytes) -> tuple[int, Port]
    family, number, packed = struct.unpack_from("!B3xH2x16s", record)
    inode, = struct.unpack_from("=I", record, INODE_AT)
    address = socket.inet_ntop(family, packed[:4] if family == socket.AF_INET else packed)
    return inode, Port(kind, number, family, address, IPV6_ONLY in record[ATTRIBUTES_AT:])


def named_unix_sockets():   # type: () -> set[int]
    """Returns the inodes of the Unix sockets in this thread's network that other programs can address."""
    with open("/proc/thread-self/net/unix", "rb") as source:
        rows = [line.split() for line in source][1:]
    return {int(row[6]) for row in rows if len(row) > 7}
