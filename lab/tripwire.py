"""Kills a server inside the system call that sends its next message. Linux only. Python 2.7 and 3.

When a relay reads a message, its sender has run on, and has stored what it should have stored first. But Linux
signals the owner of a socket while a packet for it is being sent, and both the owner and the signal can be chosen:
here they are the server and SIGKILL. The packet still arrives, so the run is that of a plain crash.
"""
import fcntl
import os
import signal
import socket

from chatroom_lab import namespaces, packet_filter, process_tree, strikes

MYPY = False
if MYPY:
    from threading import Lock
    from typing import Callable

MAX_IGNORED = 64    # so many sizes and ports fit into a filter; any further ones trip the wire


class Wire(strikes.Countdown):
    def __init__(self, left, groups):   # type: (int, set[int]) -> None
        strikes.Countdown.__init__(self, left)
        self.groups = groups    # the server's process groups

    def changed(self):      # type: () -> None
        if self.left == 1 and len(self.groups) == 1:    # a socket has one owner, and half a server must not live on
            self.arm()
        elif not self.left:     # the message may have left before the wire was armed
            for group in self.groups:
                process_tree.send(-group, signal.SIGKILL)

    def arm(self):      # type: () -> None
        raise NotImplementedError

    def kill_on_input(self, source):    # type: (socket.socket) -> None
        try:
            fcntl.fcntl(source, fcntl.F_SETOWN, -min(self.groups))
        except EnvironmentError:
            return      # it has died already
        fcntl.fcntl(source, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(source, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)


class Tripwire(Wire):
    """Watches the network in which it is created."""

    def __init__(self, left, master_port, own_ports, groups):   # type: (int, int, list[int], set[int]) -> None
        Wire.__init__(self, left, groups)
        self.master_port = master_port
        self.own_ports = own_ports
        self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
        namespaces.close_on_exec(self.socket.fileno())

    def arm(self):      # type: () -> None
        self.kill_on_input(self.socket)
        packet_filter.attach(self.socket, packet_filter.messages(
            self.master_port, self.own_ports[:MAX_IGNORED], sorted(self.ignored or ())[:MAX_IGNORED]))
        self.socket.bind((namespaces.LOOPBACK_NAME, packet_filter.ALL_PROTOCOLS))

    def close(self):    # type: () -> None
        self.socket.close()


class ProxyTripwire(Wire):
    """Watches the `inlets`, the proxies' sockets that a server sends to. They can have no filter, so a heartbeat
    trips this wire too."""

    def __init__(self, left, groups, inlets, lock):
        # type: (int, set[int], Callable[[], list[socket.socket]], Lock) -> None
        Wire.__init__(self, left, groups)
        self.inlets = inlets
        self.lock = lock    # that of the relays, which close inlets

    def arm(self):      # type: () -> None
        for inlet in self.inlets():
            self.kill_on_input(inlet)

    def close(self):    # type: () -> None
        with self.lock:
            for inlet in self.inlets():
                fcntl.fcntl(inlet, fcntl.F_SETFL, os.O_NONBLOCK)
