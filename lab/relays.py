# -*- coding: utf-8 -*-
"""The links of a grid in which each server has a separate network namespace.

Every server finds the link ports of the others as usual, at the grid's address: a relay listens
there as long as the server behind it does. So links can be cut for any server that uses the lab's
ports. Linux only. Python 2.7 and 3, as master.py.
"""
from __future__ import print_function

import errno
import fcntl
import os
import select
import socket
import struct
import threading
import time

import sandbox
from master import END_LIMIT, now, retry_on_eintr

CHECK_INTERVAL = 0.01   # seconds between two checks of which servers listen
BUFFER_BYTES = 1 << 16  # how many bytes a relay buffers in each direction

# From the system headers netlink.h, sock_diag.h, inet_diag.h and tcp_states.h. Reading
# /proc/net/tcp takes a tenth of a second on a machine with much memory.
SOCK_DIAG, BY_FAMILY, REQUEST, ANY_STATE, LISTENS = 4, 20, 1, 0xfff, 10


class Network(object):
    """The network namespace of one server. Inside `with`, this thread creates sockets and processes
    there."""

    def __init__(self, home):
        sandbox.system("unshare", sandbox.NEW_NETWORK)
        try:
            sandbox.raise_loopback()
            self.namespace = current()
            self.netlink = close_on_exec(socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, SOCK_DIAG))
        finally:
            enter(home)
        self.home = home

    def __enter__(self):
        enter(self.namespace)

    def __exit__(self, *_):
        enter(self.home)


    def listens(self, host, port):
        """Whether a socket in this namespace listens on a port."""
        endpoints = struct.pack("!HH4s12x16x", port, 0, socket.inet_aton(host)) + struct.pack("=I", 0) + b"\xff" * 8
        body = struct.pack("=BBBxI", socket.AF_INET, socket.IPPROTO_TCP, 0, ANY_STATE) + endpoints
        self.netlink.send(struct.pack("=IHHII", 16 + len(body), BY_FAMILY, REQUEST, 0, 0) + body)
        answer = self.netlink.recv(4096)
        kind, = struct.unpack("=4xH", answer[:6])
        return kind == BY_FAMILY and ord(answer[17:18]) == LISTENS


def close_on_exec(source):
    """Returns the socket or descriptor, set to close on exec: under Python 2, servers would inherit
    it."""
    fcntl.fcntl(source, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
    return source


def current():
    """Returns a descriptor for the network namespace of this process's first thread."""
    return close_on_exec(os.open("/proc/self/ns/net", os.O_RDONLY))


def enter(namespace):
    sandbox.system("setns", namespace, sandbox.NEW_NETWORK)


def reset(connection):
    """Closes a socket with a reset, so that the other side sees a broken connection."""
    try:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    except socket.error:
        pass
    connection.close()


class Direction(object):
    """One direction of a connection between two servers."""

    def __init__(self, source, sink, pair):
        self.source, self.sink, self.pair = source, sink, pair
        self.buffer = b""       # read but not yet passed on
        self.ended = False      # the source has ended, and the sink has been shut down


class Relays(object):
    """All relays of a grid, served by one thread.

    A direction that is cut is neither read nor written: its bytes wait in the sender's socket, as
    they do while a cable is unplugged. New connections need both directions.
    """

    def __init__(self, host, base):
        self.host, self.base = host, base
        # A private namespace to return to, since this process may be unable to return to the
        # machine's.
        sandbox.unshare(sandbox.NEW_NETWORK)
        sandbox.raise_loopback()
        self.home = current()
        self.networks = {}      # id: Network
        self.cuts = set()       # (from, to)
        self.listeners = {}     # (dialler, dialled server): listening socket
        self.links = []         # pairs of Direction
        self.lock = threading.Lock()    # also held while a process is created, which would inherit sockets
        self.closed = False
        self.thread = threading.Thread(target=self.serve)
        self.thread.daemon = True
        self.thread.start()

    def close(self):
        """Ends the thread, and waits for it."""
        self.closed = True
        self.thread.join(END_LIMIT)

    def network(self, pid):
        """Returns the network of a server, which is created at the first call."""
        if pid not in self.networks:
            made = Network(self.home)
            with self.lock:
                self.networks[pid] = made
        return self.networks[pid]

    def cut(self, pairs):
        with self.lock:
            self.cuts.update(pairs)
            for one, other in pairs:
                for pair in ((one, other), (other, one)):
                    if pair in self.listeners:
                        self.listeners.pop(pair).close()

    def heal(self, pairs):
        with self.lock:
            self.cuts.difference_update(pairs)

    # The thread

    def serve(self):
        checked = 0
        while not self.closed:
            with self.lock:
                if now() >= checked + CHECK_INTERVAL:
                    self.update_listeners()
                    checked = now()
                waiting = self.poll_set()
            events = retry_on_eintr(waiting.poll, int(CHECK_INTERVAL * 1000))
            if events:
                with self.lock:
                    self.handle(set(descriptor for descriptor, _ in events))

    def update_listeners(self):
        """Listens in place of every server that listens, and of no other."""
        for pid, network in self.networks.items():
            there = network.listens(self.host, self.base + pid)
            for other in self.networks:
                pair = (other, pid)
                usable = there and other != pid and not self.cuts.intersection([pair, pair[::-1]])
                if usable and pair not in self.listeners:
                    self.open(pair)
                elif not usable and pair in self.listeners:
                    self.listeners.pop(pair).close()

    def open(self, pair):
        enter(self.networks[pair[0]].namespace)
        listener = close_on_exec(socket.socket())
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((self.host, self.base + pair[1]))
            listener.listen(128)
            listener.setblocking(False)
            self.listeners[pair] = listener
        except socket.error:
            listener.close()    # the server itself has the port: the next check tries again

    def poll_set(self):
        """Returns a poll for the sockets that can make progress. Others would wake it in a busy
        loop."""
        masks = dict((listener.fileno(), select.POLLIN) for listener in self.listeners.values())
        for direction in self.directions():
            if direction.buffer:
                masks[direction.sink.fileno()] = masks.get(direction.sink.fileno(), 0) | select.POLLOUT
            else:
                masks[direction.source.fileno()] = masks.get(direction.source.fileno(), 0) | select.POLLIN
        waiting = select.poll()
        for descriptor, mask in masks.items():
            waiting.register(descriptor, mask)
        return waiting

    def directions(self):
        """Returns the directions that are neither ended nor cut."""
        return [direction for link in self.links for direction in link
                if not direction.ended and direction.pair not in self.cuts]

    def handle(self, descriptors):
        for pair, listener in list(self.listeners.items()):
            if listener.fileno() in descriptors:
                self.accept(pair, listener)
        for direction in self.directions():
            if direction.ended:
                continue    # the other direction has failed and ended both
            moving = direction.sink if direction.buffer else direction.source
            if moving.fileno() not in descriptors:
                continue
            try:
                self.move(direction)
            except socket.error as error:
                if error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK, errno.EINTR):
                    self.drop(direction)
        for link in [link for link in self.links if all(direction.ended for direction in link)]:
            self.links.remove(link)
            link[0].source.close()
            link[0].sink.close()

    def accept(self, pair, listener):
        try:
            near = close_on_exec(listener.accept()[0])
        except socket.error:
            return      # the dialler has already left
        enter(self.networks[pair[1]].namespace)
        far = close_on_exec(socket.socket())
        for each in (near, far):
            each.setblocking(False)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        far.connect_ex((self.host, self.base + pair[1]))    # a failure shows at the first use
        self.links.append((Direction(near, far, pair), Direction(far, near, pair[::-1])))

    def move(self, direction):
        """Reads a piece, or passes on what was read before."""
        if direction.buffer:
            direction.buffer = direction.buffer[direction.sink.send(direction.buffer):]
            return
        direction.buffer = direction.source.recv(BUFFER_BYTES)
        if not direction.buffer:
            self.await_listener_close()
            direction.ended = True
            direction.sink.shutdown(socket.SHUT_WR)

    def drop(self, direction):
        """Resets both sides of a broken connection."""
        self.await_listener_close()
        for link in self.links:
            if direction in link:
                link[0].ended = link[1].ended = True
        reset(direction.source)
        reset(direction.sink)

    def await_listener_close(self):
        """Lets a server that dies close its listener too, before its peers notice and dial
        again."""
        time.sleep(0.002)
        self.update_listeners()
