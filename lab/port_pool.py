"""Hands out ports that no other run on this machine uses. Linux only. Python 2.7 and 3.

A server binds its ports itself, and again after a restart, so no socket of ours can keep them. Instead, a run
reserves a block of ports by binding the first. Blocks lie outside the range from which the kernel picks source ports.
"""
import errno
import random
import socket

from chatroom_lab import namespaces
from chatroom_lab.socket_table import TCP, UDP

BLOCK = 32
# Scripts have their master ports below these, and the assignments leave the gap to servers with fixed ports.
RANGES = ((12000, 20000), (30000, 65536))


def ephemeral_range():  # type: () -> tuple[int, int]
    """Returns the first and the last port that the kernel gives to sockets that ask for none."""
    with open("/proc/sys/net/ipv4/ip_local_port_range") as source:
        first, last = map(int, source.read().split())
    return first, last


def bound(kind, port):  # type: (int, int) -> socket.socket | None
    """Returns a socket on a port of all addresses, or None if the port is in use."""
    made = socket.socket(socket.AF_INET, kind)
    namespaces.close_on_exec(made.fileno())
    try:
        made.bind(("", port))
    except EnvironmentError as error:
        made.close()
        if error.errno != errno.EADDRINUSE:
            raise
        return None
    return made


def is_free(kind, port):    # type: (int, int) -> bool
    made = bound(kind, port)
    if made:
        made.close()
    return bool(made)


class PortPool(object):
    """The ports of one run, each for both TCP and UDP. They stay reserved until the process ends."""

    def __init__(self):     # type: () -> None
        first, last = ephemeral_range()
        self.blocks = [start for low, high in RANGES for start in range(low, high - BLOCK + 1, BLOCK)]
        random.SystemRandom().shuffle(self.blocks)
        # Ephemeral ports are the last resort, for a machine that has made nearly all ports ephemeral.
        self.blocks.sort(key=lambda start: not first - BLOCK < start <= last)
        self.holders = []   # type: list[socket.socket]
        self.spare = []     # type: list[int]

    def take(self):     # type: () -> int
        while self.spare or self.reserve_block():
            port = self.spare.pop()
            if is_free(TCP, port) and is_free(UDP, port):
                return port
        raise OSError(errno.EADDRNOTAVAIL, "no free port is left for the servers: run fewer cases concurrently")

    def reserve_block(self):    # type: () -> bool
        while self.blocks:
            start = self.blocks.pop()
            holder = bound(TCP, start)
            if holder:
                self.holders.append(holder)
                self.spare = list(range(start + 1, start + BLOCK))
                return True
        return False
