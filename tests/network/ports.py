#!/usr/bin/env python3
"""Starts grids one after another, in a private network namespace, with master ports (and link ports,
if asked for) in the range from which the system picks source ports. Counts the servers that could
not start and the grids whose servers did not all connect.

    python3 tests/network/ports.py --grids 800
    python3 tests/network/ports.py --grids 20 --size 50 --base-port 40000 --range "40000 40999"

Needs `./build` and Linux with `unshare`. Exits with status 0 only if nothing failed."""
import argparse
import collections
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / 'tests/support/kit'))

from kit import PROGRAM, Master, Servers, until

# Dials come from this address, so only here can their ports collide with those of servers.
HOST = '127.0.0.1'
INSIDE = 'CHATROOM_TEST_INSIDE'
# The time limit in seconds for a server to answer, and for all servers to connect.
TIMEOUT = 3.0
# In milliseconds. Larger grids get a longer one, so that they send at most MAX_PINGS a second: 199 servers would
# send 88,000, which takes two processors and leaves none for connecting.
DEFAULT_HEARTBEAT = 450
MAX_PINGS = 5000
# The ports at which a connection of ours was connected to itself.
SELF_CONNECTIONS = []


def connect(port):
    """Connects to a server's master port. Returns None if nobody listens yet."""
    sock = socket.socket()
    # Without it, a later server could not listen on the connection's source port.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.settimeout(TIMEOUT)
    try:
        sock.connect((HOST, port))
    except (OSError, socket.error):
        sock.close()
        return None
    if sock.getsockname() == sock.getpeername():
        # Nobody listens yet, and the system picked this very port as the source.
        SELF_CONNECTIONS.append(port)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b'\1\0\0\0\0\0\0\0')
        sock.close()
        return None
    return sock


class Grid(Servers):
    """Running servers, and what went wrong with them."""

    def __init__(self, options):
        super().__init__(options.size, options.binary)
        self.options, self.masters, self.faults = options, [], []

    def command(self, number):
        options = self.options
        heartbeat = max(DEFAULT_HEARTBEAT, 1000 * self.count * (self.count - 1) // MAX_PINGS)
        times = ['--heartbeat', str(heartbeat), '--suspicion', str(2 * heartbeat)]
        return [self.program, 'serve', str(number), str(self.count), str(options.master_ports + number),
                '--base-port', str(options.base_port), '--runtime', options.runtime, *times]

    def has_answered_or_ended(self, number):
        server = self.processes[number]
        if server.poll() is not None:
            self.faults.append('ended: ' + server.stderr.readline().decode('utf-8', 'replace').strip())
            return True
        sock = connect(self.options.master_ports + number)
        if sock is None:
            return False
        master = Master(sock, TIMEOUT)
        try:
            master.alive()
        except OSError:
            master.close()
            return False
        self.masters.append(master)
        return True

    def have_all_listed_all(self):
        """Asks each server until it has listed all others once. On a busy machine, that may not last."""
        while self.masters and self.masters[0].alive() == list(range(self.count)):
            self.masters.pop(0).close()
        return not self.masters

    def wait(self, holds, what):
        try:
            until(holds, what, TIMEOUT)
        except (AssertionError, OSError) as fault:
            self.faults.append(str(fault))

    def check(self):
        numbers = range(self.count)
        for group in [numbers] if self.options.at_once else [[number] for number in numbers]:
            for number in group:
                self.start(number, stderr=subprocess.PIPE)
            for number in group:
                self.wait(lambda: self.has_answered_or_ended(number), 'a server answers')
        if not self.faults:
            self.wait(self.have_all_listed_all, 'all are connected')
        for master in self.masters:
            master.close()
        servers = self.processes.values()
        for server in servers:
            server.terminate()
        self.wait(lambda: all(server.poll() is not None for server in servers), 'all servers end')


def run(options):
    with open('/proc/sys/net/ipv4/ip_local_port_range', 'w') as ports:
        ports.write(options.range)
    faults = collections.Counter()
    failed = 0
    begin = time.time()
    for _ in range(options.grids):
        with Grid(options) as grid:
            grid.check()
        failed += bool(grid.faults)
        faults.update(grid.faults)
    print('%d connections to ports without a listener reached themselves' % len(SELF_CONNECTIONS))
    for fault, count in faults.most_common(10):
        print('%5d  %s' % (count, fault))
    print('%s: %d of %d grids of %d failed, %d faults, in %.0f s' % (
        options.runtime, failed, options.grids, options.size, sum(faults.values()),
        time.time() - begin))
    return 1 if failed else 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.split('\n\n')[0])
    parser.add_argument('--grids', type=int, default=100)
    parser.add_argument('--size', type=int, default=16)
    parser.add_argument('--runtime', default='std', choices=['std', 'smol'])
    parser.add_argument('--range', default='32768 60999', help='source ports')
    parser.add_argument('--base-port', type=int, default=3000)
    parser.add_argument('--master-ports', type=int, default=40000)
    parser.add_argument('--at-once', action='store_true',
                        help='start all servers before the first is waited for')
    parser.add_argument('--binary', default=PROGRAM)
    options = parser.parse_args()
    if os.environ.get(INSIDE):
        subprocess.check_call(['ip', 'link', 'set', 'lo', 'up'])
        return run(options)
    os.environ[INSIDE] = '1'
    user = [] if os.geteuid() == 0 else ['-r']
    os.execvp('unshare', ['unshare', '-n'] + user + [sys.executable] + sys.argv)


if __name__ == '__main__':
    sys.exit(main())
