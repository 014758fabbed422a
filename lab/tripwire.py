"""Kills a server inside the system call that sends its next message. Linux only. Python 2.7 and 3.

When a relay reads a message, its sender has run on, and has stored what it should have stored first. But Linux
signals the owner of a packet socket while the packet is being sent, and both the owner and the signal can be chosen:
here they are the server and SIGKILL. The packet still arrives, so the run is that of a plain crash.
"""
import fcntl
import os
import signal
import socket

import namespaces
import packet_filter
import process_tree
import strikes

MAX_IGNORED = 64    # so many sizes and ports fit into a filter; any further ones trip the wire


class Tripwire(strikes.Countdown):
    """Watches the network in which it is created."""

    def __init__(self, left, master_port, own_ports, groups):   # type: (int, int, list[int], set[int]) -> None
        strikes.Countdown.__init__(self, left)
        self.master_port = master_port
        self.own_ports = own_ports
        self.groups = groups    # the server's process groups
        self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
        namespaces.close_on_exec(self.socket.fileno())

    def changed(self):      # type: () -> None
        if self.left == 1:
            self.arm()
        elif not self.left:     # the message may have left before the wire was armed
            for group in self.groups:
                process_tree.send(-group, signal.SIGKILL)

    def arm(self):      # type: () -> None
        if len(self.groups) != 1:
            return      # a socket has one owner, and half a server must not live on
        try:
            fcntl.fcntl(self.socket, fcntl.F_SETOWN, -min(self.groups))
        except EnvironmentError:
            return      # it has died already
        fcntl.fcntl(self.socket, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(self.socket, fcntl.F_SETFL, os.O_ASYNC)
        packet_filter.attach(self.socket, packet_filter.messages(
            self.master_port, self.own_ports[:MAX_IGNORED], sorted(self.ignored or ())[:MAX_IGNORED]))
        self.socket.bind((namespaces.LOOPBACK_NAME, packet_filter.ALL_PROTOCOLS))

    def close(self):    # type: () -> None
        self.socket.close()
