"""What the four servers share: an event loop, the master's connection, TCP links, and a file of state.

A command VERB of the master calls the server's `do_VERB(rest of the line)`. A message between servers is a JSON
list [KIND, FIELD, ...], and calls `on_KIND(sender, FIELD, ...)`.
"""
import json
import os
import selectors
import socket
import time

HOST = os.environ.get("CHATROOM_HOST", "127.0.0.1")
MAX_BUFFER = 16 << 20   # a connection with more bytes than this in a buffer is closed
TICK = 0.25

# Peers are read first, so that a server that was kept waiting answers the master from all that has arrived.
PEER, MASTER = 0, 1

selector = selectors.DefaultSelector()


def address(pid):
    """Returns where this server listens, or where it reaches a peer."""
    host, _, port = os.environ["LAB_ADDRESSES"].split(",")[pid].rpartition(":")
    return host, int(port)


def crash():
    os._exit(0)


def save(pid, state):
    """Only processes crash in the labs, never the machine, so there is no fsync."""
    with open(f"state-{pid}.new", "w") as file:
        file.write(json.dumps(state))
    os.replace(f"state-{pid}.new", f"state-{pid}")


def load(pid, default):
    try:
        with open(f"state-{pid}") as file:
            return json.load(file)
    except FileNotFoundError:
        return default


def watch(sock, rank, on_ready):
    sock.setblocking(False)
    selector.register(sock, selectors.EVENT_READ, (rank, on_ready))


def listen(where, rank, on_accept):
    listener = socket.create_server(where, backlog=512)
    watch(listener, rank, lambda: on_accept(listener.accept()[0]))


class Connection:
    """Lines over TCP. It never blocks."""

    def __init__(self, sock, rank, on_line, on_close):
        self.sock = sock
        self.rank = rank
        self.on_line = on_line
        self.on_close = on_close
        self.unread = b""
        self.unsent = b""
        self.closed = False
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        watch(sock, rank, self.ready)

    def send(self, line):
        self.unsent += line.encode() + b"\n"
        if len(self.unsent) > MAX_BUFFER:
            self.sock.shutdown(socket.SHUT_RDWR)
        self.flush()

    def flush(self):
        try:
            self.unsent = self.unsent[self.sock.send(self.unsent):]
        except BlockingIOError:
            pass
        except OSError:
            self.unsent = b""   # `ready` closes it, after reading the other side's last lines
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if self.unsent else 0)
        selector.modify(self.sock, events, (self.rank, self.ready))

    def ready(self):
        if self.unsent and not self.closed:
            self.flush()
        while not self.closed:
            try:
                data = self.sock.recv(65536)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            *lines, self.unread = (self.unread + data).split(b"\n")
            for line in lines:
                if not self.closed:
                    self.on_line(self, line.decode(errors="replace"))
            if not data or len(self.unread) > MAX_BUFFER:
                self.close()

    def close(self):
        if not self.closed:
            self.closed = True
            selector.unregister(self.sock)
            self.sock.close()
            self.on_close(self)


class Server:
    """Serves one master at a time."""

    def __init__(self, pid):
        self.pid = pid
        self.master = None
        self.held = []      # the last 1,000 replies that found no master

    def serve_master(self, port):
        listen((HOST, port), MASTER, self.master_came)

    def master_came(self, sock):
        self.master = Connection(sock, MASTER, self.command, lambda _: None)
        while self.held:
            self.master.send(self.held.pop(0))

    def reply(self, line):
        if self.master and not self.master.closed:
            self.master.send(line)
        else:
            self.held = [*self.held[-999:], line]

    def command(self, connection, line):
        self.master = connection
        verb, _, rest = line.strip(" \t\r").partition(" ")
        if verb == "crash":
            crash()
        elif verb.startswith("crash") and hasattr(self, "arm"):
            self.arm(verb, [int(pid) for pid in rest.split()])
        elif hasattr(self, "do_" + verb):
            getattr(self, "do_" + verb)(rest)
        else:
            self.reply("error unknown command " + verb)

    def deliver(self, sender, kind, *fields):
        getattr(self, "on_" + kind)(sender, *fields)

    def poll(self, timeout=None):
        """Waits for input, and handles it."""
        ready = [key.data for key, _ in selector.select(timeout)]
        for _, on_ready in sorted(ready, key=lambda entry: entry[0]):
            on_ready()

    def wait_until(self, condition):
        while not condition():
            self.poll()

    def run_every_tick(self, action):
        while True:
            action()
            until = time.monotonic() + TICK
            while time.monotonic() < until:
                self.poll(until - time.monotonic())


class MeshServer(Server):
    """Has a TCP link to each peer. Both ends begin with `hello ID START_TIME`, and the link is up once that came."""

    def __init__(self, pid):
        super().__init__(pid)
        self.links = {}         # peer: connection
        self.peers = {}         # connection: peer
        self.dialling = {}      # connection: the peer that has neither answered nor refused yet
        self.started = {pid: time.monotonic_ns()}
        listen(address(pid), PEER, self.greet)

    def link_up(self, peer):
        """Called when a peer has been linked."""

    def link_down(self, peer):
        """Called when a link has closed, after its last message."""

    def send(self, peers, *message):
        line = json.dumps(message)
        for peer in peers:
            if peer in self.links:
                self.links[peer].send(line)

    def dial(self, peers):
        for peer in set(peers) - {self.pid, *self.links, *self.dialling.values()}:
            sock = socket.socket()
            sock.setblocking(False)
            sock.connect_ex(address(peer))
            self.dialling[self.greet(sock)] = peer

    def greet(self, sock):
        connection = Connection(sock, PEER, self.line_came, self.connection_closed)
        connection.send(f"hello {self.pid} {self.started[self.pid]}")
        return connection

    def line_came(self, connection, line):
        if connection in self.peers:
            self.deliver(self.peers[connection], *json.loads(line))
            return
        words = line.split()
        if len(words) == 3 and words[0] == "hello" and words[1].isdecimal() and words[2].isdecimal():
            self.identify(connection, int(words[1]), int(words[2]))
        else:
            connection.close()

    def identify(self, connection, peer, started):
        if started < self.started.get(peer, 0):
            connection.close()      # from an earlier life, and held up by a cut
            return
        if peer in self.links:
            self.links[peer].close()
        self.dialling.pop(connection, None)
        self.started[peer] = started
        self.links[peer] = connection
        self.peers[connection] = peer
        self.link_up(peer)

    def connection_closed(self, connection):
        self.dialling.pop(connection, None)
        if connection in self.peers:
            peer = self.peers.pop(connection)
            del self.links[peer]
            self.link_down(peer)
