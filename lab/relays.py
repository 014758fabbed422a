"""The links of a grid, carried by the master so that it can cut and hold them. Linux only. Python 2.7 and 3.

mirrors.py shows each server's ports to the others, and streams.py and datagrams.py carry the traffic, unless the
link is cut, or held by strikes.py. proxies.py has the variant that needs no namespaces.

Linux does not announce that a port was opened or closed. So a server's ports are scanned after something was read
from it and before that is passed on: who hears of a port can dial it, and who hears of a death is refused. The
ports of a silent server are scanned at intervals.
"""
import collections
import errno
import resource
import select
import threading

from chatroom_lab import datagrams, mirrors, namespaces, socket_table, streams, strikes, tripwire
from chatroom_lab.master_waits import now
from chatroom_lab.socket_table import TCP, UDP

MYPY = False
if MYPY:
    from typing import Callable, Union

    from chatroom_lab.datagram_proxies import ProxyTap
    Tap = Union[datagrams.Tap, ProxyTap]

FIRST_INTERVAL = 0.005  # seconds between two scans after a change, which others tend to follow;
LAST_INTERVAL = 0.1     # each further interval is half as long again, up to this
END_DELAY = 0.002       # lets a server that dies close its listeners too, before its peers notice and dial again
CLASH_LIMIT = 1.0       # how long the port for a mirror may be taken, in seconds
HELD_DATAGRAMS = 1024   # so many wait on a held link; further ones are lost
DESCRIPTORS = 1 << 14   # each connection between servers takes two; the relays fail if none is left


class Batch(object):
    """What was read after one poll, and is yet to be passed on."""

    def __init__(self):     # type: () -> None
        self.senders = set()    # type: set[mirrors.Node]
        self.writable = []      # type: list[streams.Direction]
        self.captured = []      # type: list[tuple[mirrors.Node, datagrams.Datagram]]
        self.ended = []         # type: list[streams.Direction]


class BaseRelays(object):
    """All relays of a grid, served by one thread. Subclasses decide how the traffic gets to them."""

    clash = ""      # the failure if the port for a mirror is taken, with a server's id and the port

    def __init__(self):     # type: () -> None
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, DESCRIPTORS)), hard))
        self.epoll = select.epoll()
        namespaces.close_on_exec(self.epoll.fileno())
        self.cuts = set()   # type: set[tuple[int, int]]  # (from, to)
        self.streams = streams.Streams(self.epoll, self.cuts)
        self.strikes = self.streams.strikes
        self.late = {}      # type: dict[tuple[int, int], list[datagrams.Datagram]]  # for each link with a hold
        self.nodes = {}     # type: dict[int, mirrors.Node]
        self.taps = {}      # type: dict[mirrors.Node, Tap]
        self.sources = {}   # type: dict[int, mirrors.Node | mirrors.Mirror]  # by the descriptor of tap or listener
        self.ending = collections.deque()   # type: collections.deque[tuple[float, streams.Direction]]  # each once
        self.clashes = {}   # type: dict[tuple[int, socket_table.Port], float]  # missing mirrors, and since when
        self.kinds = {TCP}      # UDP triples the cost of a scan, so it is added once a server uses it
        self.scanned = set()    # type: set[mirrors.Node]  # in this interval
        self.interval = LAST_INTERVAL
        self.next_scan = now()
        self.used = False       # a server has contacted another
        self.failure = None     # type: str | None  # why the servers may have seen a network that no script asked for
        self.lock = threading.Lock()    # also held while a process is created, which would inherit sockets
        self.on_traffic = lambda pair, data: None   # type: Callable[[tuple[int, int], bytes], None]
        self.closed = False
        self.thread = threading.Thread(target=self.serve)
        self.thread.daemon = True
        self.thread.start()

    def create_node(self, pid):     # type: (int) -> tuple[mirrors.Node, Tap]
        raise NotImplementedError

    def create_tripwire(self, node, after, master_port, groups):
        # type: (mirrors.Node, int, int, set[int]) -> tripwire.Wire
        raise NotImplementedError

    def receivers(self, datagram):      # type: (datagrams.Datagram) -> list[mirrors.Node]
        """Returns the servers that are known to have a datagram's port."""
        raise NotImplementedError

    def close(self):    # type: () -> None
        """Ends the thread, and waits for it."""
        self.closed = True
        self.thread.join()

    def network(self, pid):     # type: (int) -> mirrors.Node
        """Returns the network for a server that is about to start. It is created at the first call."""
        self.spare(pid)
        if pid not in self.nodes:
            # Without the lock: this waits for all who create or remove a network on the machine.
            node, tap = self.create_node(pid)
            with self.lock:
                self.nodes[pid] = node
                self.taps[node] = tap
                self.sources[tap.fileno()] = node
                self.epoll.register(tap.fileno(), select.EPOLLIN)
                self.update_mirrors()
        self.refresh()
        return self.nodes[pid]

    def refresh(self):  # type: () -> None
        """Mirrors every port that is open now, and no other."""
        with self.lock:
            self.scan(set(self.nodes.values()), socket_table.KINDS)
            self.streams.connect()

    def cut(self, pairs):   # type: (list[tuple[int, int]]) -> None
        with self.lock:
            self.relay(self.epoll.poll(0))  # what was sent before the cut
            self.cuts.update(pairs)
            self.apply_cuts()

    def heal(self, pairs):  # type: (list[tuple[int, int]]) -> None
        with self.lock:
            self.relay(self.epoll.poll(0))  # datagrams that were sent during the cut are lost
            self.cuts.difference_update(pairs)
            self.apply_cuts()

    def apply_cuts(self):   # type: () -> None
        for node in self.nodes.values():
            for mirror in node.mirrors.values():
                self.streams.apply_cuts(mirror)
        self.update_mirrors()
        for direction in self.streams.directions.values():
            self.streams.watch(direction)
        if self.streams.connect():
            self.hurry()

    def hold(self, pair, after):    # type: (tuple[int, int], int) -> None
        with self.lock:
            self.relay(self.epoll.poll(0))  # what was sent before the hold
            self.strikes.holds[pair] = strikes.Countdown(after)
            self.late[pair] = []

    def release(self, pair):    # type: (tuple[int, int]) -> None
        with self.lock:
            del self.strikes.holds[pair]
            self.streams.release(pair)
            self.hurry()    # the calls that have waited may fill a backlog
            for datagram in self.late.pop(pair):
                if pair not in self.cuts:
                    self.taps[self.nodes[pair[1]]].deliver(datagram)

    def blocked(self):  # type: () -> set[tuple[int, int]]
        """Returns the directions that carry nothing now. Any thread may ask, without the lock."""
        return self.cuts | {pair for pair, countdown in self.strikes.holds.copy().items() if not countdown.left}

    def doom(self, pid, after, master_port, groups):    # type: (int, int, int, set[int]) -> None
        """Has a server's process groups killed when it has sent so many messages."""
        self.spare(pid)
        node = self.nodes[pid]
        with self.lock, node:
            self.strikes.kills[pid] = self.create_tripwire(node, after, master_port, groups)

    def spare(self, pid):   # type: (int) -> None
        with self.lock:
            kill = self.strikes.kills.pop(pid, None)
        if kill:
            kill.close()     # without the lock, since it takes milliseconds

    def note_request(self, adds_server=False):      # type: (bool) -> None
        with self.lock:
            self.strikes.note_request(adds_server)

    # Traffic

    def serve(self):    # type: () -> None
        due = now()
        try:
            while not self.closed:
                events = self.wait(due)
                with self.lock:
                    self.relay(events)
                    due = min(self.next_scan, self.ending[0][0]) if self.ending else self.next_scan
        except Exception as error:
            self.failure = "the relays between the servers failed: %r" % error
            raise

    def wait(self, until):  # type: (float) -> list[tuple[int, int]]
        try:
            return self.epoll.poll(max(0.001, until - now()))   # Python 2 rounds less down to 0
        except EnvironmentError as error:
            if error.errno != errno.EINTR:
                raise
            return []

    def relay(self, events):    # type: (list[tuple[int, int]]) -> None
        """Reads what is ready, scans the ports of its senders, and passes it on."""
        batch = self.read(events)
        self.scan(batch.senders, self.kinds)
        if now() >= self.next_scan:
            self.scan_silent()
        if self.streams.calls and self.streams.connect():
            self.hurry()
        for direction in batch.writable:
            self.streams.write(direction)
        for sender, datagram in batch.captured:
            self.deliver(sender, datagram)
        for direction in batch.ended:
            self.streams.pass_end(direction)

    def read(self, events):     # type: (list[tuple[int, int]]) -> Batch
        batch = Batch()
        for descriptor, _ in events:
            # There is none if the master's thread has closed it since the poll.
            source = self.streams.directions.get(descriptor) or self.sources.get(descriptor)
            if isinstance(source, streams.Direction):
                if source.events & select.EPOLLOUT:
                    batch.writable.append(source.reverse)
                if not self.streams.read(source):
                    continue
                if source.buffer:
                    self.on_traffic(source.pair, source.buffer)
                    batch.writable.append(source)
                    batch.senders.add(source.sender)
                else:
                    self.ending.append((now() + END_DELAY, source))
            elif isinstance(source, mirrors.Mirror):
                self.used = True
                self.streams.accept(source)
                batch.senders.add(source.node)
            elif source:
                self.kinds.add(UDP)
                batch.captured.extend((source, datagram) for datagram in self.taps[source].read())
                batch.senders.add(source)
        while self.ending and self.ending[0][0] <= now():
            direction = self.ending.popleft()[1]
            batch.ended.append(direction)
            batch.senders.add(direction.sender)
        return batch

    def deliver(self, sender, datagram):    # type: (mirrors.Node, datagrams.Datagram) -> None
        owners = self.receivers(datagram)
        # Any server may have opened an unknown port since its last scan.
        for node in owners or self.taps:
            pair = (sender.pid, node.pid)
            if owners and node is not sender:
                self.on_traffic(pair, datagram.payload)
            if node is sender or pair in self.cuts:
                continue
            is_held = self.strikes.is_held(pair)
            if owners:
                self.used = True
                self.strikes.note_message(pair, datagram.payload)
            if not is_held:
                self.taps[node].deliver(datagram)
            elif len(self.late[pair]) < HELD_DATAGRAMS:     # a receiver that is down may be back by the release
                self.late[pair].append(datagram)

    # Ports

    def scan(self, nodes, kinds):   # type: (set[mirrors.Node], set[int]) -> None
        self.scanned |= nodes
        changed = {kind for node in nodes for kind in kinds if node.scan(kind)}
        if changed:
            self.kinds |= changed
            self.update_mirrors()
        if TCP in changed:
            self.hurry()

    def scan_silent(self):  # type: () -> None
        self.interval = min(1.5 * self.interval, LAST_INTERVAL)
        self.next_scan = now() + self.interval
        if self.clashes:
            self.scanned.clear()    # only a fresh scan can prove a clash
        self.scan(set(self.nodes.values()) - self.scanned, self.kinds)
        self.scanned.clear()
        if self.clashes:
            self.update_mirrors()
        for (pid, port), since in self.clashes.items():
            if now() > since + CLASH_LIMIT:
                self.failure = self.clash % (pid, port.number)

    def hurry(self):    # type: () -> None
        self.interval = FIRST_INTERVAL
        self.next_scan = min(self.next_scan, now() + FIRST_INTERVAL)

    def update_mirrors(self):   # type: () -> None
        clashes = {}
        for node in self.nodes.values():
            wanted = self.wanted_mirrors(node)
            for port, mirror in list(node.mirrors.items()):
                if wanted.get(port) is not mirror.owner:
                    self.remove(mirror)
            for port in set(wanted).difference(node.mirrors):
                try:
                    self.add(mirrors.Mirror(port, node, wanted[port], self.streams.is_cut((node.pid, wanted[port].pid))))
                except EnvironmentError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
                    # Datagrams arrive without a mirror, and a dead server needs none.
                    if port.kind == TCP and node.ports[TCP]:
                        clashes[node.pid, port] = self.clashes.get((node.pid, port), now())
        self.clashes = clashes

    def wanted_mirrors(self, node):     # type: (mirrors.Node) -> dict[socket_table.Port, mirrors.Node]
        """Returns the ports of the other servers, each with its owner. A death behind a cut goes unnoticed."""
        wanted = {port: mirror.owner for port, mirror in node.mirrors.items() if mirror.is_silent}
        for owner in self.nodes.values():
            if owner is not node:
                wanted.update(dict.fromkeys(owner.shown_to(node), owner))
        return wanted

    def add(self, mirror):  # type: (mirrors.Mirror) -> None
        mirror.node.mirrors[mirror.port] = mirror
        if mirror.listens:
            self.sources[mirror.socket.fileno()] = mirror
            self.epoll.register(mirror.socket, select.EPOLLIN)

    def remove(self, mirror):   # type: (mirrors.Mirror) -> None
        del mirror.node.mirrors[mirror.port]
        if mirror.listens:
            del self.sources[mirror.socket.fileno()]
            self.epoll.unregister(mirror.socket)
            self.streams.accept(mirror)     # their callers already take these connections for made
        mirror.close()


class Relays(BaseRelays):
    """Gives each server a network namespace, in which it finds the others as on one machine, whatever their ports."""

    clash = "server %d and another both got TCP port %d, since faults give them separate networks"

    def __init__(self, host):   # type: (str) -> None
        self.host = host
        namespaces.check_networks()
        # A private namespace to return to, since this process may be unable to return to the machine's.
        namespaces.unshare(namespaces.NEW_NETWORK)
        namespaces.set_up_network(host)
        self.home = namespaces.current_network()
        BaseRelays.__init__(self)

    def create_node(self, pid):     # type: (int) -> tuple[mirrors.Node, Tap]
        node = mirrors.PrivateNode(pid, self.home, self.host)
        return node, datagrams.Tap(node)

    def create_tripwire(self, node, after, master_port, groups):
        # type: (mirrors.Node, int, int, set[int]) -> tripwire.Wire
        own_ports = [port.number for ports in node.ports.values() for port in ports]
        return tripwire.Tripwire(after, master_port, own_ports, groups)

    def receivers(self, datagram):      # type: (datagrams.Datagram) -> list[mirrors.Node]
        return [node for node in self.taps if any(port.number == datagram.port for port in node.ports[UDP])]
