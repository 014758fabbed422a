# -*- coding: utf-8 -*-
"""The fault commands of master.py: what a network and its strangers do to servers.

Each takes the master and a command, and returns once every server that can notice the fault has
noticed it. Python 2.7 and 3, as master.py.
"""
from __future__ import print_function

import errno
import fcntl
import signal
import socket

from master import LabError, TimedOut, dial, names, now, poll, ready

SILENCE_LIMIT = 2.0     # one second to notice silence, and one for a busy machine
ANSWER_LIMIT = 0.5      # every question has at least this long for its answer
STRANGER_LIMIT = 1.0    # how long a stranger waits for its connection to be closed
FLOOD = 200             # connections of a flood


def await_views(master, seconds, after):
    """Waits until each server lists exactly the servers that it is connected with."""
    wrong = {}

    def settled():
        views = master.views(master.awake(), max(until, now() + ANSWER_LIMIT))
        wrong.clear()
        wrong.update((pid, view) for pid, view in views.items() if view != master.connected(pid))
        return not wrong

    until = master.limit(seconds)
    if master.lists_peers and not poll(settled, until):
        if now() >= master.deadline:
            raise TimedOut()
        for pid, view in sorted(wrong.items()):
            lists = "does not answer" if view is None else "lists %s" % names(view)
            master.fail("server %d %s %g s after `%s`: expected %s%s"
                        % (pid, lists, seconds, after, names(master.connected(pid)), master.partial_replies([pid])))


def pause(master, command):
    server = master.server(command.pid)
    server.signal(signal.SIGSTOP)
    server.paused = True
    await_views(master, SILENCE_LIMIT, "%d pause" % command.pid)


def resume(master, command):
    server = master.servers.get(command.pid)
    if server is None or not server.paused:
        raise LabError(b"Master or testcase error!", "server %d is not paused" % command.pid)
    server.signal(signal.SIGCONT)
    server.paused = False
    await_views(master, master.options.start_limit, "%d resume" % command.pid)


def directions(master, command):
    """Returns the directions that a `cut` or `heal` names."""
    if master.relays is None:
        raise LabError(b"Master or testcase error!", "links can only be cut if each server has a separate network:"
                       " start `python3 master.py --cuts`")
    if command.pid == command.n:
        raise LabError(("Invalid pid: %d" % command.n).encode("ascii"), "a server has no link to itself")
    for pid in (command.pid, command.n):
        if master.n and pid >= master.n:
            raise LabError(("Invalid pid: %d" % pid).encode("ascii"),
                           "the ids of a grid of %d are 0 to %d" % (master.n, master.n - 1))
    there = (command.pid, command.n)
    return [there] if command.text else [there, there[::-1]]


def cut(master, command):
    links = directions(master, command)     # first, since it checks that there are relays
    master.relays.cut(links)
    await_views(master, SILENCE_LIMIT, "%d cut %d" % (command.pid, command.n))


def heal(master, command):
    links = directions(master, command)
    master.relays.heal(links)
    await_views(master, master.options.start_limit, "%d heal %d" % (command.pid, command.n))


def link_address(master, server):
    return master.host, master.base_port() + server.pid


def stranger(master, command):
    """Connects to the link port, sends one line, and waits until the server closes the
    connection."""
    server = master.server(command.pid)
    address = link_address(master, server)
    until = master.limit(STRANGER_LIMIT)
    try:
        with server.network:
            connection = dial(address[0], address[1], until)
    except socket.error as error:
        raise LabError(b"Master or testcase error!",
                       "server %d does not accept connections on its link port %d: %s"
                       % (server.pid, address[1], error))
    try:
        connection.sendall(command.text + b"\n")
        connection.shutdown(socket.SHUT_WR)
        while True:
            ready(connection, until)
            if not connection.recv(4096):
                break
    except (TimedOut, socket.error):
        pass    # the server may also leave it open, or reset it
    finally:
        connection.close()


def flood(master, command):
    """Opens connections to the link port, which send nothing and stay open until the run ends."""
    server = master.server(command.pid)
    with server.network:
        for _ in range(FLOOD):
            connection = socket.socket()
            # Otherwise no server could listen on its source port later.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            fcntl.fcntl(connection, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
            connection.setblocking(False)
            failure = connection.connect_ex(link_address(master, server))
            if failure not in (0, errno.EINPROGRESS):
                raise LabError(b"Master or testcase error!",
                               "server %d does not accept connections on its link port" % server.pid)
            master.strangers.append(connection)
