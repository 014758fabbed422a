"""Kills a server inside the system call that sends its next message. Linux only. Python 2.7 and 3.

When a relay reads a message, its sender has run on, and has stored what it should have stored first. But Linux
signals the owner of a packet socket while the packet is being sent, and both the owner and the signal can be chosen:
here they are the server and SIGKILL. The packet still arrives, so the run is that of a plain crash.
"""
import fcntl
import os
import signal
import socket

import mirrors
import packet_filter
import process_tree

MAX_IGNORED = 64    # so many sizes and ports fit into a filter; any further ones trip the wire


class Tripwire(object):
    def __init__(self, node, master_port, groups):  # type: (mirrors.Node, int, set[int]) -> None
        self.node = node
        self.master_port = master_port
        self.groups = groups    # the server's process groups
        self.socket = node.open(socket.AF_PACKET, socket.SOCK_DGRAM)

    def arm(self, ignored_sizes):   # type: (set[int]) -> None
        if len(self.groups) != 1:
            return      # a socket has one owner, and half a server must not live on
        try:
            fcntl.fcntl(self.socket, fcntl.F_SETOWN, -min(self.groups))
        except EnvironmentError:
            return      # it has died already
        fcntl.fcntl(self.socket, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(self.socket, fcntl.F_SETFL, os.O_ASYNC)
        own_ports = [port.number for ports in self.node.ports.values() for port in ports]
        packet_filter.capture(self.socket, packet_filter.messages(
            self.master_port, own_ports[:MAX_IGNORED], sorted(ignored_sizes)[:MAX_IGNORED]))

    def kill(self):     # type: () -> None
        for group in self.groups:
            process_tree.send(-group, signal.SIGKILL)

    def close(self):    # type: () -> None
        self.socket.close()
