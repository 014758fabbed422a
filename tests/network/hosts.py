#!/usr/bin/env python3
"""Runs a grid of three servers, each on a separate host, over a bad network. All of them broadcast
all the time. In the end every log must have every message of every server once and in order,
however often links broke.

    python3 tests/network/hosts.py lossy            200 ms each way, one packet in 20 lost
    python3 tests/network/hosts.py narrow           1 Mbit/s, and 1 MB for each host to receive
    python3 tests/network/hosts.py one-way          one direction between two hosts is cut
    python3 tests/network/hosts.py flapping         the network between two hosts comes and goes
    python3 tests/network/hosts.py calm --minutes 10
                                                    200 ms and 50 ms of jitter, 2 % lost: no suspicions
    python3 tests/network/hosts.py store --clients COMMAND
                                                    a replicated key-value store instead, while its
                                                    servers are killed and stopped and packets lost

Needs `./build`. Exits with status 0 on success, and 77 if the machine allows no such network."""
import argparse
import collections
import contextlib
import os
import shlex
import signal
import subprocess
import sys
import threading
import time

import emulator
from kit import PROGRAM, TIMEOUT, until, wait_connected

SKIPPED = 77
COUNT = 3
ALL = list(range(COUNT))
# Both directions between hosts 1 and 2.
PAIR = [(1, 2), (2, 1)]


def check(condition, *words):
    if not condition:
        raise AssertionError(' '.join(str(word) for word in words))


class Server(object):
    """A server, a master that talks to it, and one that watches it."""

    def __init__(self, number, host):
        self.number, self.master, self.sent = number, host.master(), 0
        # What the watcher reported, each with the time.
        self.events = []
        watcher = host.master(timeout=None)
        watcher.socket.sendall(b'watch\n')
        threading.Thread(target=self.watch, args=(watcher.replies,), daemon=True).start()

    def watch(self, lines):
        for line in lines:
            if not line.startswith(b'delivered'):
                self.events.append((time.time(), line.strip().decode()))

    def broadcast(self, count=1, size=0):
        lines = []
        for _ in range(count):
            self.sent += 1
            text = '%d-%d-' % (self.number, self.sent)
            lines.append('broadcast %s\n' % text.ljust(size, 'x'))
        self.master.socket.sendall(''.join(lines).encode())

    def log(self):
        """Returns the numbers of each sender's messages, in the order of the log."""
        texts = self.master.ask('get')[len('messages '):]
        numbers = dict((number, []) for number in ALL)
        for text in texts.split(',') if texts else []:
            sender, number = text.split('-')[:2]
            numbers[int(sender)].append(int(number))
        return numbers

    def downs(self, since=0):
        return [(at, line) for at, line in list(self.events) if line.startswith('down') and at >= since]


class Hosts(emulator.Hosts):
    """Three hosts and the file of their grid."""

    def __init__(self, options, head):
        super().__init__(emulator.Network(COUNT, options.seed), options.binary)
        with self.file.open('w') as file:
            file.write('name = "hosts"\nexpose = true\ninsecure = true\nruntime = "%s"\n%s\n' % (options.runtime, head))
            for number, host in enumerate(self.network.hosts):
                file.write('[[server]]\nid = %d\nlisten = "%s:3000"\n' % (number, host.address))


class Chat(Hosts):
    def __init__(self, options, times):
        super().__init__(options, 'times = "%s"\nmasters = "127.0.0.1:10000"' % times)
        self.servers = []
        try:
            for number, host in enumerate(self.network.hosts):
                self.start(number)
                self.servers.append(Server(number, host))
            self.wait_connected(TIMEOUT)
        except BaseException:
            self.close()
            raise

    def wait_connected(self, patience):
        return wait_connected([server.master for server in self.servers], patience)

    def broadcast_for(self, seconds, each=0.05):
        end = time.time() + seconds
        while time.time() < end:
            for server in self.servers:
                server.broadcast()
            time.sleep(each)

    def check_logs(self, patience):
        """Waits until every log has every message, and checks that each is there once and in
        order."""
        expected = dict((server.number, list(range(1, server.sent + 1))) for server in self.servers)

        def arrived():
            logs = [server.log() for server in self.servers]
            for log in logs:
                for sender, numbers in log.items():
                    check(numbers == expected[sender][:len(numbers)], 'of server', sender, 'came',
                          [a for a, b in zip(numbers, expected[sender]) if a != b][:5], 'out of order')
            return all(log == expected for log in logs)
        took = until(arrived, 'the last message', patience)
        count = sum(len(numbers) for numbers in expected.values())
        return '%d messages, the last reached every log within %.2f s' % (count, took)


def check_no_suspicion(grid):
    for server in grid.servers:
        check(not server.downs(), 'server', server.number, 'reports', server.downs())


def lossy(options):
    with Chat(options, 'wan') as grid:
        grid.network.set(delay=0.2, loss=0.05)
        grid.broadcast_for(15)
        results = grid.check_logs(15)
        check_no_suspicion(grid)
        # One host is cut off: the others suspect it after 8 s, the suspicion timeout of `wan`.
        directions = [(a, b) for a, b in grid.network.directions if (a == 2) != (b == 2)]
        grid.network.set(directions, cut=True)
        cut = time.time()
        until(lambda: all(grid.servers[i].downs(cut) for i in (0, 1)), 'suspicion', 8 + options.second)
        noticed = [grid.servers[i].downs(cut)[0][0] - cut for i in (0, 1)]
        # The last heartbeat came up to 1 s before the cut, or 2 s if one was lost, or is under way.
        for took in noticed:
            check(5.9 < took < 7.3 + options.second, 'suspected after', took)
        # Up to 1 s until the next dial, then four one-way trips: a handshake, and a line each way.
        grid.network.set(cut=False, loss=0)
        healed = grid.wait_connected(options.second + 4 * 0.2)
        return '%s; suspected after %.2f and %.2f s, reconnected %.2f s after the cut ended' % (
            (results,) + tuple(noticed) + (healed,))


def narrow(options):
    with Chat(options, 'lan') as grid:
        grid.network.set(delay=0.005, rate=1000000)
        # Takes 8 s for each of the others.
        grid.servers[0].broadcast(500, 2000)
        grid.broadcast_for(3)
        results = grid.check_logs(60)
        check_no_suspicion(grid)
        return results


def one_way(options):
    with Chat(options, 'lan') as grid:
        grid.network.set(delay=0.005)
        results = []
        for receiver, sender in ((1, 2), (2, 1)):
            grid.broadcast_for(1)
            grid.network.set([(sender, receiver)], cut=True)
            cut = time.time()
            server = grid.servers[receiver]
            took = until(lambda: server.downs(cut), 'suspicion', options.second)
            grid.broadcast_for(1)
            for number in (1, 2):
                check(0 in grid.servers[number].master.alive(), 'server 0 is not up for', number)
            grid.network.set([(sender, receiver)], cut=False)
            healed = grid.wait_connected(options.second)
            results.append('suspected after %.2f s, reconnected after %.2f s' % (took, healed))
        check(not grid.servers[0].downs(), 'server 0 reports', grid.servers[0].downs())
        return '; '.join(results + [grid.check_logs(10)])


def flapping(options):
    with Chat(options, 'lan') as grid:
        grid.network.set(delay=0.005)
        for _ in range(12):
            for cut in (False, True):
                grid.network.set(PAIR, cut=cut)
                grid.broadcast_for(grid.network.random.uniform(0.05, 1.6))
        grid.network.set(PAIR, cut=False)
        healed = grid.wait_connected(options.second)
        results = grid.check_logs(10)
        check(not grid.servers[0].downs(), 'server 0 reports', grid.servers[0].downs())
        downs = len(grid.servers[1].downs())
        check(downs > 0, 'no cut was long enough to be detected')
        return '%d cuts detected, reconnected %.2f s after the last; %s' % (downs, healed, results)


def calm(options):
    with Chat(options, 'wan') as grid:
        grid.network.set(delay=0.2, jitter=0.05, loss=0.02)
        grid.broadcast_for(options.minutes * 60, 0.5)
        check_no_suspicion(grid)
        return '%g minutes, no live server was suspected; %s' % (options.minutes, grid.check_logs(15))


def store(options):
    """Runs a command on host 0, for which the store is at 10.83.0.1 to 10.83.0.3, port 10000. It
    must end successfully. There are faults in its first 17 s."""
    with Hosts(options, 'protocol = "kv"\nlog = "off"') as grid, contextlib.ExitStack() as stack:
        network, choose, processes = grid.network, grid.network.random, grid.processes

        def start(number):
            grid.start(number, '--clients', network.hosts[number].address + ':10000', '--state', grid.folder)

        network.set(delay=0.003, jitter=0.002, loss=0.01)
        for number in ALL:
            start(number)
        with network.hosts[0]:
            clients = subprocess.Popen(shlex.split(options.clients), env=dict(os.environ, CHATROOM_TEST_INSIDE='clients'))
        stack.callback(clients.kill)
        counts = collections.Counter()
        end = time.time() + 15
        while time.time() < end and clients.poll() is None:
            number, other = choose.sample(ALL, 2)
            fault = choose.choice(['kill', 'stop', 'one-way cut', 'cut', 'loss'])
            counts[fault] += 1
            directions = [(number, other), (other, number)][:1 if fault == 'one-way cut' else 2]
            if fault == 'kill':
                grid.kill(number)
            elif fault == 'stop':
                processes[number].send_signal(signal.SIGSTOP)
            elif fault == 'loss':
                network.set(directions, loss=0.3)
            else:
                network.set(directions, cut=True)
            time.sleep(choose.uniform(0.05, 1.5))
            if fault == 'kill':
                start(number)
            processes[number].send_signal(signal.SIGCONT)
            network.set(cut=False, loss=0.01)
            time.sleep(choose.uniform(0, 0.5))
        check(clients.wait() == 0, 'the clients ended with', clients.returncode)
        return ', '.join('%s: %d' % fault for fault in sorted(counts.items()))


SCENARIOS = {'lossy': lossy, 'narrow': narrow, 'one-way': one_way, 'flapping': flapping, 'calm': calm,
             'store': store}


def main():
    parser = argparse.ArgumentParser(description=__doc__.split('\n\n')[0])
    parser.add_argument('scenario', choices=sorted(SCENARIOS))
    parser.add_argument('--minutes', type=float, default=1)
    parser.add_argument('--seed', type=int, default=1)
    parser.add_argument('--runtime', default='std', choices=['std', 'smol'])
    parser.add_argument('--binary', default=PROGRAM)
    parser.add_argument('--clients', metavar='COMMAND', help='the command that uses the store')
    parser.add_argument('--second', type=float, default=1.05, metavar='S',
                        help='time allowed for what should take a second: more on a busy machine')
    options = parser.parse_args()
    if options.scenario == 'store' and not options.clients:
        parser.error('store needs --clients')
    emulator.become_root()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        emulator.Host(0)
    except (OSError, IOError, subprocess.CalledProcessError) as error:
        print('SKIPPED: cannot create the network: %s' % error)
        return SKIPPED
    try:
        print('%s, %s: %s' % (options.scenario, options.runtime, SCENARIOS[options.scenario](options)))
    except AssertionError as failure:
        print('FAILED: %s, %s: %s' % (options.scenario, options.runtime, failure))
        return 1
    return 0


if __name__ == '__main__':
    sys.exit(main())
