#!/usr/bin/env python3
"""Stops a server that has just accepted messages while its link is slow. The exit status must match
what arrived, and the server must end in time if CHATROOM_STRICT=1.

    python3 tests/network/shutdown.py --delay 100
    python3 tests/network/shutdown.py --rate 1000000 --texts 100

Each server is on a separate host (see emulator.py). Needs `./build`. Exits with status 0 on
success, and 77 if the machine allows no such network."""
import argparse
import signal
import subprocess
import sys
import time

import emulator
from kit import PROGRAM, wait_connected, within

SKIPPED = 77


class Routed(emulator.Hosts):
    """Servers without a grid's file."""

    def command(self, number, *options):
        addresses = [host.address + ':3000' for host in self.network.hosts]
        routes = ','.join('%d=%s' % route for route in enumerate(addresses))
        return [self.program, 'serve', str(number), '2', '10000', '--route', routes,
                '--listen', addresses[number], '--expose', '--insecure', *options]


def check(options):
    try:
        network = emulator.Network(2)
    except (OSError, IOError, subprocess.CalledProcessError) as error:
        print('SKIPPED: cannot create the network: %s' % error)
        return SKIPPED
    network.set(delay=options.delay / 1000.0, rate=options.rate)
    with Routed(network, options.binary) as servers:
        servers.start_all('--runtime', options.runtime, stderr=subprocess.PIPE)
        return stop_one(options, network.hosts, servers.processes)


def stop_one(options, hosts, servers):
    masters = [host.master() for host in hosts]
    wait_connected(masters)
    stops, other = options.stops, 1 - options.stops
    texts = [('%05d ' % i).encode().ljust(options.size, b'x') for i in range(options.texts)]
    masters[stops].socket.sendall(b''.join(b'broadcast ' + text + b'\n' for text in texts))
    # The reply shows that all of them were accepted. This master stays connected until the end.
    masters[stops].alive()
    begin = time.time()
    servers[stops].send_signal(signal.SIGTERM)
    servers[stops].wait()
    took, status = time.time() - begin, servers[stops].returncode
    stderr = servers[stops].stderr.read().decode('utf-8', 'replace').strip()
    # Time for everything that is still under way.
    time.sleep(options.delay / 1000.0 + 0.5)
    arrived = masters[other].ask('get').encode()[len(b'messages '):]
    arrived = arrived.split(b',') if arrived else []
    complete = arrived == texts
    print('%s: %d of %d texts of %d bytes arrived, status %d after %.2f s%s' % (
        options.runtime, len(arrived), len(texts), options.size, status, took,
        '; stderr: ' + stderr if stderr else ''))
    faults = []
    if arrived != texts[:len(arrived)]:
        faults.append('a text is missing in between')
    if status == 0 and not complete:
        faults.append('status 0 although texts are missing')
    if status not in (0, 4):
        faults.append('the status is neither 0 nor 4')
    if status == 4 and not stderr:
        faults.append('status 4 without an error message')
    if options.require_all and not (complete and status == 0):
        faults.append('not all texts arrived')
    for fault in faults:
        print('WRONG: ' + fault)
    within('the shutdown', took, 1.85 if options.require_all else 3)
    return 1 if faults else 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.split('\n\n')[0])
    parser.add_argument('--delay', type=float, default=0, help='milliseconds, each way')
    parser.add_argument('--rate', type=float, default=0, help='bits per second; 0: unlimited')
    parser.add_argument('--texts', type=int, default=400)
    parser.add_argument('--size', type=int, default=1000)
    parser.add_argument('--stops', type=int, default=1, choices=[0, 1], help='which server')
    parser.add_argument('--require-all', action='store_true', help='fail unless all texts arrive')
    parser.add_argument('--runtime', default='std', choices=['std', 'smol'])
    parser.add_argument('--binary', default=PROGRAM)
    options = parser.parse_args()
    emulator.become_root()
    return check(options)


if __name__ == '__main__':
    sys.exit(main())
