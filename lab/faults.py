# -*- coding: utf-8 -*-
"""The fault commands of master.py: what a network and its strangers do to servers.

Each takes the master and a command, and returns once every server that can notice the fault has
noticed it. Python 2.7 and 3, as master.py.

In the chat and GoOvid labs, the master polls `alive` to find that out. A server that misses the deadline fails a
written case only with the grader's `--strict`; otherwise only the replies that the script prints count.
"""
from __future__ import print_function

import contextlib
import errno
import fcntl
import itertools
import os
import signal
import socket
import time

from chatroom_lab import file_tripwire, journal, process_tree, socket_table
from chatroom_lab.links import obstacle
from chatroom_lab.master_connection import dial
from chatroom_lab.master_constants import HERE
from chatroom_lab.master_errors import LabError, TimedOut, names
from chatroom_lab.master_waits import now, poll, ready
from chatroom_lab.socket_table import TCP

SILENCE_LIMIT = 2.0     # one second to notice silence, and one for a busy machine
ANSWER_LIMIT = 0.5      # every question has at least this long for its answer
STRANGER_LIMIT = 1.0    # how long a stranger waits for its connection to be closed
STOP_LIMIT = 10.0       # how long the processes of a paused server may take to stop
FLOOD = 200             # connections of a flood


def not_applied(master, why):
    """Returns the error for a fault that could not be applied. It ends a script, which gets no mark."""
    master.journal.record(journal.FAILURE, why)
    master.aborted = not master.interactive
    return LabError(b"Master or testcase error!", why)


def check_links(master):
    """Brings the relays up to date. Raises LabError unless the links are as the script has made them."""
    relays = master.relays
    if relays.failure:
        raise not_applied(master, relays.failure)
    with master.signals:
        relays.refresh()
    why = relays.blocked() and obstacle(master)
    if why:
        raise not_applied(master, "links cannot be cut here without namespaces: " + why + master.without_relays)
    if relays.blocked() and not relays.used:
        for server in master.running():
            link_addresses(master, server)


def is_right(master, pid, view):
    """Whether a server lists those that it is connected with. Others' servers may also list one that they
    still hear over a link that is cut one way."""
    connected = master.connected(pid)
    if view is None or not (master.relays and (master.foreign or master.relays.strikes.holds)):
        return view == connected
    return connected <= view <= set(s.pid for s in master.awake() if (s.pid, pid) not in master.relays.cuts)


def await_views(master, seconds, after):
    """Waits until each server lists exactly the servers that it is connected with."""
    wrong = {}

    def settled():
        views = master.views(master.awake(), max(until, now() + ANSWER_LIMIT))
        wrong.clear()
        wrong.update((pid, view) for pid, view in views.items() if not is_right(master, pid, view))
        return not wrong

    until = master.limit(seconds)
    if master.lists_peers and not poll(settled, until):
        if now() >= master.deadline:
            raise TimedOut()
        for pid, view in sorted(wrong.items()):
            lists = "does not answer" if view is None else "lists %s" % names(view)
            master.fail("server %d %s %g s after `%s`: expected %s%s"
                        % (pid, lists, seconds, after, names(master.connected(pid)), master.partial_replies([pid])))


def processes(master, server):
    return server.tree if master.foreign else process_tree.ProcessTree(server.process.pid, master.mark)


def kill(master, command):
    """Drops nothing that the server has sent. It may have stored or acknowledged what followed a message, so a
    run without that message could be one that reliable links rule out."""
    server = master.servers.get(command.pid)
    if server is None and command.pid in master.lost:
        return
    if server is None or not server.armed:      # one that is armed may have died
        server = master.server(command.pid, awake=False)
    server.armed = server.doomed = True
    if not command.after:
        with master.signals:
            if not server.ended():
                server.kill()
        master.killed(server)
        master.forget(server)
        if master.probes:
            await_views(master, SILENCE_LIMIT, "%d kill" % command.pid)
    elif command.text == b"writing":
        kill_writing(master, server, command.n)
    elif master.relays and not obstacle(master):
        with master.signals:
            master.relays.doom(server.pid, command.after, server.address[1], processes(master, server).groups())
    else:
        master.print_stderr("warning: server %d runs until `%d kill`: counting its messages needs --cuts, Linux, and"
                            " namespaces or servers that use LAB_ADDRESSES" % (server.pid, server.pid))


def kill_writing(master, server, place):
    if not file_tripwire.IS_SUPPORTED:
        master.print_stderr("warning: server %d runs until `%d kill`: watching its files needs Linux and its /proc"
                            % (server.pid, server.pid))
        return
    if server.file_tripwire:
        server.file_tripwire.close()
    ours = os.path.join(os.environ.get("CHATROOM_STATE") or os.path.join(HERE, "target", "state"), master.host)
    server.file_tripwire = file_tripwire.FileTripwire(server.pid, processes(master, server), master.folder() or ours,
                                                      time.time() - (now() - master.began), place)


def arm_file_tripwire(master, server, is_alone):
    try:
        with master.signals:
            server.file_tripwire.arm(is_alone)
    except EnvironmentError as error:
        raise not_applied(master, "cannot watch the files of server %d: %s: raise the limits in /proc/sys/fs/inotify"
                          % (server.pid, error.strerror))


def pause(master, command):
    server = master.server(command.pid)
    tree = processes(master, server)

    def stopped():
        server.signal(signal.SIGSTOP)   # again each time, for processes that were forked meanwhile
        return not process_tree.has_proc() or tree.is_stopped()

    server.paused = True
    if not poll(stopped, master.limit(STOP_LIMIT)):
        if now() >= master.deadline:
            raise TimedOut()
        raise not_applied(master, "server %d still runs %g s after SIGSTOP" % (server.pid, STOP_LIMIT))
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
    with master.signals:
        master.relays.cut(links)
    check_links(master)
    await_views(master, SILENCE_LIMIT, "%d cut %d" % (command.pid, command.n))


def heal(master, command):
    links = directions(master, command)
    with master.signals:
        master.relays.heal(links)
    await_views(master, master.options.start_limit, "%d heal %d" % (command.pid, command.n))


def hold(master, command):
    pair = directions(master, command)[0]
    if pair in master.relays.strikes.holds:
        raise LabError(b"Master or testcase error!", "the link from %d to %d is held already" % pair)
    if master.pacer:
        master.pacer.settle(master.linked(), master.deadline)
    with master.signals:
        master.relays.hold(pair, command.after)
    check_links(master)


def release(master, command):
    pair = directions(master, command)[0]
    if pair not in master.relays.strikes.holds:
        raise LabError(b"Master or testcase error!", "the link from %d to %d is not held" % pair)
    with master.signals:
        master.relays.release(pair)
    await_views(master, master.options.start_limit, "%d release %d" % pair)


def link_addresses(master, server):
    """Returns the kind, family and address of each link port. A server that only dials has none. Raises
    LabError if no fault can reach its links."""
    if not (master.foreign and process_tree.has_proc()):
        return [(TCP, socket.AF_INET, (master.host, master.book.own_port(server.pid)))]
    inodes = server.tree.sockets()
    with server.network, contextlib.closing(socket_table.SocketTable()) as table:
        ports = table.link_ports(inodes, server.address[1])
        if not ports and inodes & socket_table.named_unix_sockets():
            raise not_applied(master, "server %d listens for its peers on a Unix socket: faults reach only TCP and"
                                      " UDP" % server.pid)
    return [(port.kind, port.family, (reachable_address(port), port.number)) for port in ports]


def reachable_address(port):
    if port.address == "::":
        return "::1" if port.ipv6_only else "::ffff:127.0.0.1"
    return "127.0.0.1" if port.address == "0.0.0.0" else port.address


def refused(master, server, address, error):
    """Returns the error for a link port that takes no connection."""
    why = "server %d does not accept connections on its link port %d: %s" % (server.pid, address[1], error)
    if master.foreign and not process_tree.has_proc():
        return not_applied(master, why + "; other ports can be found only with the /proc of Linux")
    return LabError(b"Master or testcase error!", why)


def stranger(master, command):
    """Sends one line to each link port."""
    server = master.server(command.pid)
    for kind, family, address in link_addresses(master, server):
        if kind == TCP:
            send_line(master, server, address, command.text)
            continue
        with server.network, contextlib.closing(socket.socket(family, kind)) as sender:
            # The server may be bound to a broadcast address, or to a group, for which nothing leaves the machine.
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 0)
            sender.sendto(command.text + b"\n", address)


def send_line(master, server, address, text):
    """Connects, sends one line, and waits until the server closes the connection."""
    until = master.limit(STRANGER_LIMIT)
    try:
        with server.network:
            connection = dial(address[0], address[1], until)
    except socket.error as error:
        raise refused(master, server, address, error)
    try:
        connection.sendall(text + b"\n")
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
    """Opens connections to the TCP link ports, which send nothing and stay open until the run ends."""
    server = master.server(command.pid)
    listeners = [(family, address) for kind, family, address in link_addresses(master, server) if kind == TCP]
    with server.network:
        for family, address in itertools.islice(itertools.cycle(listeners), FLOOD):
            connection = socket.socket(family)
            # Otherwise no server could listen on its source port later.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            fcntl.fcntl(connection, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
            connection.setblocking(False)
            failure = connection.connect_ex(address)
            if failure not in (0, errno.EINPROGRESS):
                raise refused(master, server, address, os.strerror(failure))
            master.strangers.append(connection)
