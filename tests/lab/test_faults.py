"""Faults reach a server whatever its ports, addresses and transport."""
import errno
import functools
import os
import select
import socket
import subprocess
import sys
import traceback
import unittest
import warnings

from bench import Bench, ROOT, possible

from chatroom_lab import journal, master_waits, namespaces, relays, sandbox
from chatroom_lab.socket_table import TCP, UDP

HOST = "127.0.0.1"
LIMIT = 30      # seconds, reached only if a test fails
BOTH_WAYS = [(0, 1), (1, 0)]
SANDBOX = [sys.executable, "-S", os.path.join(ROOT, "lab", "sandbox.py")]

needs_namespaces = unittest.skipUnless(possible("-Urnmpf", "--mount-proc"), "this machine allows no namespaces")
needs_ipv6 = unittest.skipUnless(os.path.exists("/proc/net/if_inet6"), "this machine has no IPv6")


def in_child(test):
    """Runs a test in a process of its own, which may leave the machine's namespaces."""
    @functools.wraps(test)
    def run(self):
        child = os.fork()
        if child == 0:
            warnings.simplefilter("ignore")     # of sockets that are left open
            try:
                test(self)
                os._exit(0)
            finally:
                traceback.print_exc()
                os._exit(1)
        self.assertEqual(os.waitpid(child, 0)[1], 0, "the traceback is on standard error")
    return needs_namespaces(run)


class Grid(relays.Relays):
    """Three networks whose servers the test plays. Unless `scans`, only traffic makes ports known."""

    def __init__(self, scans=False):
        self.scans = scans
        self.held = []
        socket.setdefaulttimeout(LIMIT)
        relays.Relays.__init__(self, HOST)
        for pid in range(3):
            self.network(pid)

    def scan_silent(self):
        if not self.scans:
            self.scanned.update(self.nodes.values())
        relays.Relays.scan_silent(self)

    def bind(self, pid, kind, host=HOST, port=0, options=()):
        with self.nodes[pid]:
            made = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind)
        self.held.append(made)
        for option in options:
            made.setsockopt(socket.SOL_SOCKET, option, 1)
        made.bind((host, port))
        return made

    def listen(self, pid, port, host=HOST, backlog=8):
        listener = self.bind(pid, TCP, host, port, [socket.SO_REUSEADDR])
        listener.listen(backlog)
        return listener

    def dial(self, pid, port, host=HOST, source=None):
        with self.nodes[pid]:
            return socket.create_connection((host, port), LIMIT, source)

    def link(self):
        """Returns the listener of server 0 on port 20000, and the ends at 0 and 1 of a connection to it."""
        listener = self.listen(0, 20000)
        self.refresh()
        one = self.dial(1, 20000)
        return listener, listener.accept()[0], one


def eventually(condition):
    return master_waits.poll(condition, master_waits.now() + LIMIT)


def error_of(call, *arguments):
    try:
        call(*arguments)
    except socket.error as error:
        return error.errno
    return None


class Tcp(unittest.TestCase):
    def check_addresses(self, *cases):
        grid = Grid()
        for port, (bound, dialled, source) in enumerate(cases, 20000):
            listener = grid.listen(0, port, bound)
            grid.refresh()
            grid.dial(1, port, dialled, (source, port + 100)).sendall(b"x")
            accepted, peer = listener.accept()
            self.assertEqual((accepted.recv(1), peer[0].replace("::ffff:", ""), peer[1]), (b"x", source, port + 100))

    @in_child
    def test_a_connection_keeps_its_addresses(self):
        self.check_addresses(("0.0.0.0", "127.0.0.5", "127.0.0.6"), ("127.0.0.7", "127.0.0.7", HOST))

    @needs_ipv6
    @in_child
    def test_ipv6_and_dual_stack(self):
        self.check_addresses(("::1", "::1", "::1"), ("::", "::1", "::1"), ("::", HOST, HOST),
                             ("::ffff:" + HOST, HOST, HOST))

    @in_child
    def test_a_port_is_open_for_whoever_hears_of_it(self):
        grid = Grid()
        listener, zero, one = grid.link()
        for _ in range(20):
            listener.close()
            listener = grid.listen(0, 0)
            zero.sendall(b"%d" % listener.getsockname()[1])
            grid.dial(1, int(one.recv(5))).sendall(b"x")
            self.assertEqual(listener.accept()[0].recv(1), b"x")

    @in_child
    def test_a_caller_can_be_dialled_back_at_once(self):
        grid = Grid()
        listener = grid.link()[0]
        grid.listen(2, 20002)
        grid.dial(2, 20000)
        listener.accept()
        self.assertIsNone(error_of(grid.dial, 0, 20002))

    @in_child
    def test_the_port_of_a_silent_server_is_found(self):
        grid = Grid(scans=True)
        grid.listen(0, 20000)
        self.assertTrue(eventually(lambda: not error_of(grid.dial, 1, 20000)))

    @in_child
    def test_the_port_of_a_dead_server_refuses_and_can_move(self):
        grid = Grid()
        listener, zero, one = grid.link()
        listener.close()
        zero.close()
        self.assertEqual(one.recv(1), b"")
        self.assertEqual(error_of(grid.dial, 1, 20000), errno.ECONNREFUSED)
        successor = grid.listen(1, 20000)
        grid.refresh()
        grid.dial(0, 20000).sendall(b"x")
        self.assertEqual(successor.accept()[0].recv(1), b"x")

    @in_child
    def test_one_write_to_a_dead_server_breaks_the_connection(self):
        _, zero, one = Grid().link()
        zero.close()
        self.assertEqual(one.recv(1), b"")
        one.sendall(b"x")
        self.assertTrue(eventually(lambda: error_of(one.send, b"")))

    @in_child
    def test_a_port_stays_taken_behind_a_cut(self):
        grid = Grid()
        grid.held.extend(grid.link())
        for pid in (1, 2):
            self.assertEqual(error_of(grid.listen, pid, 20000), errno.EADDRINUSE)
            grid.cut([(0, pid)])
            self.assertEqual(error_of(grid.listen, pid, 20000), errno.EADDRINUSE)
            grid.heal([(0, pid)])
            self.assertIsNone(error_of(grid.dial, pid, 20000))

    @in_child
    def test_a_cut_holds_one_direction_back_and_loses_nothing(self):
        grid = Grid()
        _, zero, one = grid.link()
        grid.cut([(0, 1)])
        data = os.urandom(8 << 20)
        sent = zero.send(data)
        zero.shutdown(socket.SHUT_WR)
        one.sendall(b"x")
        self.assertEqual(zero.recv(1), b"x")
        self.assertEqual(select.select([one], [], [], 0)[0], [])
        grid.heal([(0, 1)])
        self.assertTrue(one.makefile("rb").read() == data[:sent])

    @in_child
    def test_connections_stay_in_order_at_a_short_backlog(self):
        grid = Grid()
        listener = grid.listen(0, 20000, backlog=1)
        grid.refresh()
        messages = [b"%d" % number for number in range(30)]
        for message in messages:
            grid.dial(1, 20000).sendall(message)
        self.assertEqual([listener.accept()[0].makefile("rb").read() for _ in messages], messages)

    @in_child
    def test_two_winners_of_one_port_are_a_failure(self):
        relays.CLASH_LIMIT = 0
        grid = Grid(scans=True)
        with grid.lock:
            grid.listen(0, 20000)
            grid.listen(1, 20000)
        self.assertTrue(eventually(lambda: grid.failure))
        self.assertIn("both got TCP port 20000", grid.failure)


class Udp(unittest.TestCase):
    def check_reply(self, bound, host):
        grid = Grid()
        zero = grid.bind(0, UDP, bound, 20000)
        grid.refresh()
        one = grid.bind(1, UDP, host)
        one.connect((host, 20000))
        for message in (b"", b"odd", os.urandom(60000)):
            one.send(message)
            zero.sendto(*zero.recvfrom(1 << 16))
            self.assertEqual(one.recv(1 << 16), message)

    @in_child
    def test_a_reply_finds_the_source(self):
        self.check_reply("0.0.0.0", HOST)

    @needs_ipv6
    @in_child
    def test_ipv6(self):
        self.check_reply("::1", "::1")

    @needs_ipv6
    @in_child
    def test_dual_stack(self):
        self.check_reply("::", HOST)

    @in_child
    def test_a_closed_socket_reaches_a_port_that_is_not_known_yet(self):
        grid = Grid()
        with grid.lock:
            zero = grid.bind(0, UDP, HOST, 20000)
            one = grid.bind(1, UDP, "127.0.0.9", 20001)
            one.sendto(b"x", (HOST, 20000))
            one.close()
        self.assertEqual(zero.recvfrom(9), (b"x", ("127.0.0.9", 20001)))

    @in_child
    def test_broadcast_and_multicast_arrive_once_unless_cut(self):
        grid = Grid()
        members = []
        for pid in range(3):
            members.append(grid.bind(pid, UDP, "0.0.0.0", 20000, [socket.SO_REUSEADDR, socket.SO_BROADCAST]))
            members[pid].setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP,
                                    socket.inet_aton("239.1.1.1") + socket.inet_aton("0.0.0.0"))
            grid.refresh()
        for everyone in ("239.1.1.1", "255.255.255.255", "127.255.255.255"):
            grid.cut(BOTH_WAYS)
            members[0].sendto(b"cut", (everyone, 20000))
            self.assertEqual([members[pid].recv(9) for pid in (0, 2)], [b"cut"] * 2)
            grid.heal(BOTH_WAYS)
            members[0].sendto(b"healed", (everyone, 20000))
            self.assertEqual([member.recvfrom(9) for member in members], [(b"healed", (HOST, 20000))] * 3)


# Lists only itself. `get` returns what has arrived at the sockets in `links`, or `silent` for a silent connection.
SERVER = """
import os, select, sys
from socket import *
def bound(address, kind=SOCK_STREAM, family=AF_INET):
    made = socket(family, kind)
    made.bind(address)
    if kind == SOCK_STREAM:
        made.listen(256)
    return made
def ready(source):
    return select.select([source], [], [], 0)[0]
def arrivals():
    for link in links:
        while ready(link):
            source = link.accept()[0] if link.type == SOCK_STREAM else link
            yield source.recv(99).strip() if ready(source) else b"silent"
me, host = sys.argv[1], os.environ["CHATROOM_HOST"]
own = bound((host, int(sys.argv[3])))
master = own.accept()[0]
links = []
%s
for line in master.makefile("rb"):
    master.sendall((b"messages " + b",".join(arrivals()) if line == b"get\\n" else b"alive " + me.encode()) + b"\\n")
"""

# Runs the master after a statement that changes the lab.
CHANGED = """
import sys
import master
from chatroom_lab import faults, relays
faults.STRANGER_LIMIT = 0.2
%s
sys.exit(master.main(sys.argv[1:]))
"""


@needs_namespaces
class Commands(Bench):
    def play(self, setup, script, change=""):
        """Runs a script on server 0. Returns the output and the reasons for giving no mark."""
        os.mkdir(self.path("ann"))
        self.write("ann/server.py", SERVER % setup)
        self.write("ann/process", '#!/bin/sh\n"%s" server.py "$@" &\n' % sys.executable, 0o755)
        self.write("changed.py", CHANGED % change)
        command = SANDBOX + ["--write", self.folder, "--", "sh", "-c", '"$@" 3>journal', "sh", sys.executable,
                             "changed.py", "--servers", "ann", "--connect-after", "0.001"]
        run = subprocess.Popen(command, cwd=self.folder, env=self.environment(LAB_JOURNAL="3"),
                               stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        out = run.communicate(b"0 start 2 10000\n" + script)[0]
        with open(self.path("journal"), "rb") as source:
            return out, b"\n".join(journal.Journal(source.read()).failures)

    def test_a_stranger_visits_each_link_port_but_not_the_masters(self):
        setup = "links = [own, bound(('', 0)), bound(('127.0.0.9', 0)), bound(('', 0), SOCK_DGRAM)]"
        self.assertEqual(self.play(setup, b"0 stranger x\n0 get\n"), (b"messages x,x,x\n", b""))

    def test_a_stranger_visits_the_masters_port_if_peers_do(self):
        setup = "links = [own]; peer = create_connection(own.getsockname()), own.accept()"
        self.assertEqual(self.play(setup, b"0 stranger x\n0 get\n"), (b"messages x\n", b""))

    def test_a_flood_finds_the_link_ports_in_a_separate_network(self):
        out, failure = self.play("links = [bound(('', 0)), bound(('', 0))]", b"0 cut 1\n0 flood\n0 get\n")
        self.assertEqual((out.count(b"silent"), failure), (200, b""))

    def test_a_server_without_link_ports_is_marked(self):
        self.assertEqual(self.play("links = [own]", b"0 cut 1\n0 stranger x\n0 flood\n0 get\n"), (b"messages \n", b""))

    def test_a_cut_of_unix_sockets_gives_no_mark(self):
        out, failure = self.play("links = [bound('link', family=AF_UNIX)]", b"0 cut 1\n0 get\n")
        self.assertEqual(out, b"")
        self.assertIn(b"server 0 listens for its peers on a Unix socket", failure)

    def test_failed_relays_give_no_mark(self):
        change = "relays.Relays.wait = None; relays.Relays.refresh = lambda self: self.thread.join()"
        self.assertIn(b"the relays between the servers failed", self.play("", b"0 cut 1\n", change)[1])

    def test_pause_waits_until_the_server_has_stopped(self):
        change = "faults.STOP_LIMIT = 0.1; faults.signal.SIGSTOP = faults.signal.SIGCONT"
        self.assertEqual(self.play("", b"0 pause\n", change)[1], b"server 0 still runs 0.1 s after SIGSTOP")


class Limits(unittest.TestCase):
    def test_the_users_other_processes_do_not_count(self):
        show = "from resource import *; print(getrlimit(RLIMIT_NPROC)[0])"
        command = SANDBOX + ["--no-namespaces", "--processes", "9", "--", sys.executable, "-c", show]
        self.assertGreaterEqual(int(subprocess.check_output(command)), 9 + 2)   # this one and the sandbox

    @needs_namespaces
    def test_a_case_has_its_own_session_and_so_its_share_of_the_processors(self):
        command = SANDBOX + ["--", sys.executable, "-c", "import os; print(os.getsid(0))"]
        self.assertEqual(subprocess.check_output(command), b"1\n")


class HostName(Bench):
    def check_name(self, hosts):
        self.write("hosts", "127.0.0.1 localhost\n" + hosts)
        namespaces.unshare(namespaces.NEW_HOST_NAME | namespaces.NEW_NETWORK | sandbox.NEW_MOUNTS)
        sandbox.mount("none", "/", flags=sandbox.RECURSIVE | sandbox.PRIVATE)
        sandbox.mount(self.path("hosts"), "/etc/hosts", flags=sandbox.BIND)
        namespaces.system("sethostname", b"campus", len("campus"))
        dial = "from socket import *; s = socket(); s.listen(1); create_connection((gethostname(), s.getsockname()[1]))"
        self.assertEqual(subprocess.call(SANDBOX + ["--", sys.executable, "-c", dial]), 0)
        grid = Grid()
        listener = grid.listen(0, 20000, socket.gethostname())
        grid.refresh()
        grid.dial(1, 20000, socket.gethostname()).sendall(b"x")
        self.assertEqual(listener.accept()[0].recv(1), b"x")

    @in_child
    def test_a_name_whose_address_is_not_loopback(self):
        self.check_name("192.0.2.7 campus\n")

    @in_child
    def test_a_name_that_needs_a_name_server(self):
        self.check_name("")
