"""Links behave alike behind proxies and in namespaces, for servers that follow the address book."""
import errno
import os
import random
import select
import signal
import socket
import unittest

from test_faults import BOTH_WAYS, HOST, LIMIT, error_of, eventually, in_child

from chatroom_lab import address_book, datagram_proxies, namespaces, port_pool, proxies, relays
from chatroom_lab.socket_table import TCP, UDP

IDS = range(3)


class Grid(object):
    """Three servers that the test plays."""

    def __init__(self, make):
        socket.setdefaulttimeout(LIMIT)
        self.book = address_book.AddressBook(HOST, 3000)
        self.relays = make(self.book)
        self.nodes = [self.relays.network(pid) for pid in IDS]

    def address(self, pid, peer):
        host, port = self.book.variable(pid, len(IDS))["LAB_ADDRESSES"].split(",")[peer].split(":")
        return host, int(port)

    def open(self, pid, kind):
        with self.nodes[pid]:
            return socket.socket(type=kind)

    def listen(self, pid, kind):
        made = self.open(pid, kind)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(self.address(pid, pid))
        if kind == TCP:
            made.listen(64)
        self.relays.refresh()
        return made

    def dial(self, pid, peer, kind=TCP):
        made = self.open(pid, kind)
        made.connect(self.address(pid, peer))
        return made

    def begin_call(self, pid, peer):
        made = self.open(pid, TCP)
        made.setblocking(False)
        made.connect_ex(self.address(pid, peer))
        made.settimeout(LIMIT)
        return made

    def answered(self, calls):
        self.settle()
        return select.select([], calls, [], 0)[1]

    def settle(self):
        for _ in ("accept", "read"):
            with self.relays.lock:
                self.relays.relay(self.relays.epoll.poll(0))

    def is_silent(self, inbox):
        self.settle()
        return not select.select([inbox], [], [], 0)[0]


class Links(object):
    @in_child
    def test_only_a_running_peer_accepts_connections(self):
        grid = self.grid()
        for _ in ("first life", "second life"):
            self.assertEqual(error_of(grid.dial, 1, 0), errno.ECONNREFUSED)
            listener = grid.listen(0, TCP)
            one = grid.dial(1, 0)
            zero = listener.accept()[0]
            listener.close()
            zero.close()
            self.assertEqual(one.recv(1), b"")

    @in_child
    def test_calls_get_no_answer_during_a_cut_and_complete_when_it_heals(self):
        grid = self.grid()
        listener = grid.listen(0, TCP)
        for pairs in (BOTH_WAYS, [(0, 1)], [(1, 0)]):
            grid.relays.cut(pairs)
            calls = [grid.begin_call(1, 0) for _ in range(3)]
            self.assertEqual(grid.answered(calls), [])
            calls.pop().close()
            grid.dial(2, 0).sendall(b"2")
            self.assertEqual(listener.accept()[0].recv(1), b"2")
            grid.relays.heal(pairs)
            self.assertEqual(grid.answered(calls), calls)
            for call in calls:
                call.sendall(b"1")
            self.assertEqual([listener.accept()[0].recv(1) for _ in calls], [b"1"] * 2)
            self.assertTrue(grid.is_silent(listener))

    @in_child
    def test_a_death_behind_a_cut_shows_only_when_it_heals(self):
        grid = self.grid()
        listener = grid.listen(0, TCP)
        grid.relays.cut(BOTH_WAYS)
        listener.close()
        grid.relays.refresh()
        call = grid.begin_call(1, 0)
        self.assertEqual(grid.answered([call]), [])
        grid.relays.heal(BOTH_WAYS)
        self.assertEqual(error_of(call.recv, 1), errno.ECONNRESET)
        self.assertEqual(error_of(grid.dial, 1, 0), errno.ECONNREFUSED)

    @in_child
    def test_datagrams_follow_a_model_under_random_faults_and_restarts(self):
        grid, draw = self.grid(), random.Random(1)
        own = [grid.listen(pid, UDP) for pid in IDS]
        cuts, held = set(), {}
        for step in range(600):
            pair = sender, receiver = tuple(draw.sample(IDS, 2))
            action, due = draw.choice(["send", "send", "send", "cut", "hold", "restart"]), []
            if action == "send":
                own[sender].sendto(b"%d" % step, grid.address(*pair))
                if pair not in cuts:
                    held.get(pair, due).append(b"%d" % step)
            elif action == "cut":
                (grid.relays.heal if pair in cuts else grid.relays.cut)([pair])
                cuts ^= {pair}
            elif action == "restart":
                own[sender].close()
                grid.relays.network(sender)
                own[sender] = grid.listen(sender, UDP)
            elif pair in held:
                grid.relays.release(pair)
                due = [message for message in held.pop(pair) if pair not in cuts]
            else:
                grid.relays.hold(pair, 0)
                held[pair] = []
            for message in due:
                self.assertEqual(own[receiver].recvfrom(9), (message, grid.address(receiver, sender)))
            self.assertTrue(all(map(grid.is_silent, own)), step)

    @in_child
    def test_a_reply_finds_a_socket_that_is_not_listed(self):
        datagram_proxies.TEMPORARY = 2
        grid = self.grid()
        zero = grid.listen(0, UDP)
        for size in (0, 1, 2, 60000):
            one, message = grid.dial(1, 0, UDP), os.urandom(size)
            one.send(message)
            zero.sendto(*zero.recvfrom(1 << 16))
            self.assertEqual(one.recv(1 << 16), message)

    @in_child
    def test_a_counted_kill_strikes_inside_the_write(self):
        grid = self.grid()
        for kind in (TCP, UDP):
            inbox = grid.listen(0, kind)
            outbox = grid.dial(1, 0, kind)
            inbox = inbox.accept()[0] if kind == TCP else inbox
            told, tell = os.pipe()
            server = os.fork()
            if server == 0:
                outbox.send(os.read(told, 1))
                os._exit(0)
            os.setpgid(server, server)
            grid.relays.doom(1, 1, 10001, {server})
            grid.relays.note_request()
            with grid.relays.lock:      # so that only the kernel can kill it
                os.write(tell, b"x")
                self.assertEqual(os.waitpid(server, 0)[1], signal.SIGKILL)
            self.assertEqual(inbox.recv(1), b"x")


class InNamespaces(Links, unittest.TestCase):
    def grid(self):
        return Grid(lambda book: relays.Relays(book.host))


class BehindProxies(Links, unittest.TestCase):
    def grid(self):
        namespaces.unshare(namespaces.NEW_USER)     # which has no privileges in this network
        return Grid(proxies.Proxies)

    @in_child
    def test_a_stolen_port_is_a_failure_of_the_master(self):
        relays.CLASH_LIMIT = 0
        grid = self.grid()
        held = [port_pool.bound(TCP, grid.address(1, 0)[1]), grid.listen(0, TCP), grid.listen(1, TCP)]
        self.assertTrue(all(held) and eventually(lambda: grid.relays.failure))
        self.assertIn("another program has taken", grid.relays.failure)


class Ports(unittest.TestCase):
    @in_child
    def test_runs_share_no_port_and_skip_those_in_use(self):
        pools = [port_pool.PortPool() for _ in range(3)]
        for pool in pools:
            pool.blocks = list(pools[0].blocks)
        pools[0].reserve_block()
        busy = {port: port_pool.bound(kind, port) for kind, port in zip((TCP, UDP), pools[0].spare)}
        ports = [pool.take() for _ in range(70) for pool in pools]
        self.assertEqual(len(set(ports) - set(busy)), len(ports))
