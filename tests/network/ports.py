#!/usr/bin/env python
"""Starts grids one after another, in a private network namespace, with master ports (and link ports,
if asked for) in the range from which the system picks source ports. Counts the servers that could
not start and the grids whose servers did not all connect.

    python3 tests/network/ports.py --grids 800
    python3 tests/network/ports.py --grids 20 --size 50 --base-port 40000 --range "40000 40999"

Needs `./build` and Linux with `unshare`. Exits with status 0 only if nothing failed."""
from __future__ import print_function

import argparse
import collections
import os
import signal
import socket
import subprocess
import sys
import time

HERE = os.path.dirname(os.path.abspath(__file__))
BINARY = os.path.join(HERE, '..', '..', 'target', 'release', 'chatroom')
HOST = '127.0.0.1'
INSIDE = 'CHATROOM_TEST_INSIDE'
# The time limit in seconds for a server to answer, and for all servers to connect.
TIMEOUT = 3.0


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


def ask(sock, line):
    """Returns a server's answer, or an empty one if the connection ended."""
    try:
        sock.sendall(line + b'\n')
        answer = b''
        while not answer.endswith(b'\n'):
            piece = sock.recv(65536)
            if not piece:
                return b''
            answer += piece
        return answer.strip()
    except (OSError, socket.error):
        return b''


class Grid(object):
    """Running servers, and what went wrong with them."""

    def __init__(self, options):
        self.options = options
        self.servers = []
        self.masters = []
        self.faults = []

    def start(self, number):
        options = self.options
        port = options.master_ports + number
        command = [options.binary, 'serve', str(number), str(options.size), str(port),
                   '--base-port', str(options.base_port), '--runtime', options.runtime]
        server = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        self.servers.append(server)
        if not options.at_once:
            self.wait_for_server(number)

    def wait_for_server(self, number):
        """Waits until a server answers."""
        end = time.time() + TIMEOUT
        while time.time() < end:
            if self.servers[number].poll() is not None:
                said = self.servers[number].stderr.read().decode('utf-8', 'replace')
                self.faults.append('ended: ' + said.split('\n')[0])
                return
            sock = connect(self.options.master_ports + number)
            if sock is not None:
                if ask(sock, b'alive'):
                    self.masters.append(sock)
                    return
                sock.close()
            time.sleep(0.001)
        self.faults.append('no answer within %g s' % TIMEOUT)

    def wait_connected(self):
        """Waits until every server lists every other one."""
        all_ids = b'alive ' + b','.join(str(i).encode() for i in range(self.options.size))
        end = time.time() + TIMEOUT
        for sock in self.masters:
            while ask(sock, b'alive') != all_ids:
                if time.time() > end:
                    self.faults.append('not connected within %g s' % TIMEOUT)
                    return
                time.sleep(0.005)

    def end(self):
        for sock in self.masters:
            sock.close()
        for server in self.servers:
            if server.poll() is None:
                server.send_signal(signal.SIGTERM)
        end = time.time() + TIMEOUT
        for server in self.servers:
            while server.poll() is None and time.time() < end:
                time.sleep(0.001)
            if server.poll() is None:
                server.kill()
                self.faults.append('did not end')
            server.wait()
            server.stdin.close()
            server.stderr.close()


def run(options):
    with open('/proc/sys/net/ipv4/ip_local_port_range', 'w') as ports:
        ports.write(options.range)
    faults = collections.Counter()
    failed = 0
    begin = time.time()
    for _ in range(options.grids):
        grid = Grid(options)
        try:
            for number in range(options.size):
                grid.start(number)
            if options.at_once:
                for number in range(options.size):
                    grid.wait_for_server(number)
            if not grid.faults:
                grid.wait_connected()
        finally:
            grid.end()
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
    parser.add_argument('--binary', default=BINARY)
    options = parser.parse_args()
    if os.environ.get(INSIDE):
        subprocess.check_call(['ip', 'link', 'set', 'lo', 'up'])
        return run(options)
    os.environ[INSIDE] = '1'
    user = [] if os.geteuid() == 0 else ['-r']
    os.execvp('unshare', ['unshare', '-n'] + user + [sys.executable] + sys.argv)


if __name__ == '__main__':
    sys.exit(main())
