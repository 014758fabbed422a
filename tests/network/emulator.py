"""Hosts with separate addresses, and a network between them that delays, drops, throttles and cuts.

Every host is a network namespace with a tun device. The thread of `Network` reads each packet from
one device and writes it to another, later or not at all. This is what netem does, which not every
kernel has. Needs Linux, and root or user namespaces with access to /dev/net/tun; otherwise creating
a host fails."""

import ctypes
import fcntl
import heapq
import os
import random
import select
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/support/kit"))

from kit import MASTERS, Master, Servers, connect

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454ca, 1, 0x1000
LIBC = ctypes.CDLL(None, use_errno=True)
# The most packets that wait at a throttled link, as in netem; further ones are lost.
QUEUE = 1000
INSIDE = 'CHATROOM_TEST_INSIDE'


def become_root():
    """Restarts this program as the root of a user namespace, unless it is root already."""
    if os.geteuid() != 0 and not os.environ.get(INSIDE):
        os.environ[INSIDE] = '1'
        os.execvp('unshare', ['unshare', '-r', sys.executable] + sys.argv)


def _call(name, *arguments):
    if getattr(LIBC, name)(*arguments) != 0:
        error = ctypes.get_errno()
        raise OSError(error, '%s: %s' % (name, os.strerror(error)))


def _namespace():
    return os.open('/proc/thread-self/ns/net', os.O_RDONLY)


class Host(object):
    """Inside `with host:`, everything that the thread opens or starts is on that host."""

    def __init__(self, number):
        self.address = '10.83.0.%d' % (number + 1)
        self.home = _namespace()
        _call('unshare', CLONE_NEWNET)
        try:
            self.namespace = _namespace()
            self.device = os.open('/dev/net/tun', os.O_RDWR)
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack('16sH22x', b'net', IFF_TUN | IFF_NO_PI))
            for command in ('link set lo up', 'link set net up mtu 1500',
                            'addr add %s/24 dev net' % self.address):
                subprocess.check_call(['ip'] + command.split())
        finally:
            _call('setns', self.home, CLONE_NEWNET)

    def __enter__(self):
        _call('setns', self.namespace, CLONE_NEWNET)
        return self

    def __exit__(self, *_):
        _call('setns', self.home, CLONE_NEWNET)

    def master(self, timeout=5):
        """Connects to the host's server, from the host itself."""
        with self:
            return Master(connect('127.0.0.1', MASTERS, 5), timeout)


class Hosts(Servers):
    """A server on each host of a network."""

    def __init__(self, network, program):
        super().__init__(len(network.hosts), program)
        self.network = network

    def start(self, number, *options, **popen):
        with self.network.hosts[number]:
            super().start(number, *options, **popen)


class Direction(object):
    """The conditions for packets from one host to another. Times are in seconds."""

    def __init__(self):
        self.delay = self.jitter = self.loss = 0.0
        # Bits per second; 0 means unlimited.
        self.rate = 0
        self.cut = False
        self.free_at = self.last = 0.0
        self.waiting = 0


class Network(threading.Thread):
    def __init__(self, count, seed=0):
        threading.Thread.__init__(self)
        self.daemon = True
        self.hosts = [Host(number) for number in range(count)]
        self.directions = dict(((a, b), Direction()) for a in range(count) for b in range(count))
        self.random = random.Random(seed)
        self.start()

    def set(self, pairs=None, **conditions):
        """Sets conditions between all hosts, or for `pairs`, which are tuples of sender and
        receiver."""
        for pair in self.directions if pairs is None else pairs:
            for name, value in conditions.items():
                setattr(self.directions[pair], name, value)

    def run(self):
        numbers = dict((host.device, number) for number, host in enumerate(self.hosts))
        in_flight = []
        count = 0
        while True:
            wait = max(0, in_flight[0][0] - time.time()) if in_flight else None
            for device in select.select(list(numbers), [], [], wait)[0]:
                packet = os.read(device, 65536)
                # Only IPv4 packets to one of the hosts are delivered.
                to = bytearray(packet[19:20])[0] - 1 if packet[:1] == b'\x45' else len(numbers)
                if to < len(numbers):
                    at = self.arrival((numbers[device], to), len(packet))
                    if at is not None:
                        count += 1
                        heapq.heappush(in_flight, (at, count, (numbers[device], to), packet))
            while in_flight and in_flight[0][0] <= time.time():
                _, _, pair, packet = heapq.heappop(in_flight)
                self.directions[pair].waiting -= 1
                os.write(self.hosts[pair[1]].device, packet)

    def arrival(self, pair, length):
        """Returns when a packet arrives, after all earlier ones, or None if it is lost."""
        direction, now = self.directions[pair], time.time()
        if direction.cut or direction.waiting >= QUEUE or self.random.random() < direction.loss:
            return None
        direction.free_at = max(direction.free_at, now)
        if direction.rate:
            direction.free_at += length * 8.0 / direction.rate
        delay = direction.delay + direction.jitter * self.random.uniform(-1, 1)
        direction.last = max(direction.last, direction.free_at + delay)
        direction.waiting += 1
        return direction.last
