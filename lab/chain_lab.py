# -*- coding: utf-8 -*-
"""What master.py does for the lab "Chain replication" (`--lab chain`).

A script names no servers: the master knows the chain, and sends each command to its head, its tail, or the
replica at a position. Our servers say when their chain is repaired; those of others get the course's pause.

The lab requires only that crashes are tolerated. In cases with other faults, a replica that was paused must rejoin as
the head, and during a partition, commands go to the side that has the running, unpaused replica with the highest id.
"""
from __future__ import print_function

import re

from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import FAULTS, FAULT_COMMANDS, Command, number
from chatroom_lab.master_constants import BLANKS, DISOBEYED, REPLY_LIMIT
from chatroom_lab.master_errors import LabError, TimedOut, names
from chatroom_lab.master_waits import now, poll

PAUSE = 2.0         # how long servers that others wrote have after each command, as in the course
DIE_LIMIT = 2.0     # how long a replica may take to crash
REPAIR_LIMIT = 10.0     # how long our servers may take to form a chain
REPLICAS = 64       # how many ids ./process has

COMMANDS = """\
  addReplica PORT     start a replica with the next id, from 0, and master port PORT; it becomes the head
  add SONG URL        an update, sent to the head
  delete SONG         the same
  get SONG            print the URL of SONG at the tail, or NONE
  snapshot            print the speculative and the stable history of each replica, from head to tail
  crash K             the replica at position K crashes at once; the head has position 0
  crashAfterReceiving K, crashAfterSending K
                      it crashes when it has received the next update, or has passed it on
""" + FAULT_COMMANDS + """\
  sleep MS            wait MS milliseconds
  exit                stop every server and exit
"""

RECEIVING, SENDING = b"crashAfterReceiving", b"crashAfterSending"
# Each verb with its method and the number of its arguments.
VERBS = {b"addReplica": ("add_replica", 1), b"add": ("update", 2), b"delete": ("update", 1), b"get": ("get", 1),
         b"snapshot": ("snapshot", 0), b"crash": ("crash", 1), RECEIVING: ("arm", 1), SENDING: ("arm", 1)}


class Chain(Master):
    """The replicas, the crashes that are armed, and the replies that were not printed yet."""

    name = "chain"
    commands = COMMANDS
    identifying_verbs = ("addReplica", "snapshot", "crashAfterReceiving", "crashAfterSending")
    lists_peers = False
    least_port = 1024
    connect_after = PAUSE

    def __init__(self, options, signals):
        Master.__init__(self, options, signals)
        self.next_id = 0
        self.chain = []         # ids, from head to tail
        self.joined = []        # ids of others' replicas that are awake, from the last to join to the first
        self.armed = {}         # id: the command
        self.replies = {}       # (id, first word): the rest of the last such line
        self.last_verb = None
        self.settled_at = 0     # when servers that others wrote have had their pause

    def arguments(self, command):
        return [str(command.pid), str(command.port)]

    def parse(self, line):
        fields = line.split()
        if fields[0] in (b"exit", b"sleep") or fields[0].isdigit() and fields[1:2] and fields[1] in FAULTS:
            return Master.parse(self, line)
        method, count = VERBS.get(fields[0], (None, None))
        if len(fields) - 1 != count:
            raise LabError(b"Invalid command: " + line.strip(BLANKS),
                           "`python3 master.py --lab chain --help` lists the commands")
        if method == "add_replica":
            least = self.least_port if self.foreign else Master.least_port
            port = number(fields[1], least, 65535)
            if port is None:
                raise LabError(b"Invalid port: " + fields[1], "a master port is a number from %d to 65535" % least)
            return Command(method, self.next_id, n=REPLICAS, port=port)
        if method in ("crash", "arm"):
            position = number(fields[1], 0, 10 ** 9)
            if position is None:
                raise LabError(b"Invalid pid: " + fields[1], "a position is a number from 0, which is the head")
            return Command(method, n=position, text=fields[0])
        return Command(method, text=b" ".join(fields))

    def advice(self, line, error):
        """The guesses of other labs begin with an id."""
        return error.hint

    # Messages from servers

    def receive(self):
        """Handles what has arrived from all servers, without waiting."""
        for server in list(self.servers.values()):
            held = server.command
            if held is not None and not held.ended:
                held.fill()
            while held is not None and held.lines.complete:
                line = held.lines.complete.popleft().strip(BLANKS)
                if self.foreign and not line.startswith(b"error"):
                    line = b" ".join(line.split()[:2])      # the course's master reads no further
                kind, _, rest = line.partition(b" ")
                if kind in (b"ack", b"resp", b"snapshot", b"status", b"error"):
                    self.handle_reply(server, kind, rest.strip(BLANKS))
                if line and kind not in (b"ack", b"resp", b"snapshot", b"status"):
                    self.fail(b"Invalid Response: " + line,
                              "expected `ack ...`, `resp ...` or `snapshot ...` from server %d" % server.pid)

    def handle_reply(self, server, kind, rest):
        self.replies[server.pid, kind] = rest

    def wait(self, condition, seconds):
        """Waits for `condition()` while handling what arrives. Returns False after so many seconds."""
        def check():
            self.receive()
            return condition()
        if poll(check, self.limit(seconds)):
            return True
        if now() >= self.deadline:
            raise TimedOut()
        return False

    def send(self, server, text):
        """Sends a line, to which earlier replies are no answer."""
        self.receive()
        self.replies.clear()
        self.over_command(server, lambda connection: connection.send(text + b"\n", self.deadline))

    def reply(self, server, kind):
        """Returns the rest of a server's reply, or None if it has sent an error instead."""
        def has_replied():
            return (server.pid, kind) in self.replies or (server.pid, b"error") in self.replies
        self.wait(lambda: has_replied() or server.ended(), REPLY_LIMIT)
        self.receive()
        if not has_replied():
            self.server(server.pid)     # raises an error if it has ended
            self.aborted = self.options.fail_fast
            raise LabError(b"Timeout!", "server %d has sent no `%s` within %g s%s"
                           % (server.pid, kind.decode("ascii"), REPLY_LIMIT, self.partial_replies([server.pid])))
        return self.replies.get((server.pid, kind))

    # The chain

    def repaired_chain(self, server):
        """Returns the chain of one of our servers, or None while that changes or updates are under way."""
        self.send(server, b"status")
        match = re.search(br" chain=\[([0-9,]+)\] stable=[0-9]+ sent=0\Z", self.reply(server, b"status") or b"")
        return match and [int(pid) for pid in match.group(1).split(b",")]

    def is_repaired(self):
        """Whether each of our servers has a chain of all that it can reach. That of the newest counts."""
        chains = dict((server.pid, self.repaired_chain(server)) for server in self.awake())
        self.chain = chains and chains[max(chains)] or []
        return all(chain and set(chain) == self.connected(pid) and all(chains[it] == chain for it in chain)
                   for pid, chain in chains.items())

    def expected_chain(self):
        """Returns the chain of servers that cannot be asked for it. A replica joins as the head, also after a
        pause. In a partition the side of the newest counts, as with ours."""
        awake = [server.pid for server in reversed(self.awake())]
        self.joined = [pid for pid in awake if pid not in self.joined] + [pid for pid in self.joined if pid in awake]
        reachable = self.connected(awake[0]) if awake else ()
        return [pid for pid in self.joined if pid in reachable]

    def before(self, command):
        """Waits until the last command has had its effect, and finds the chain. Only several cuts
        together make a partition, so nothing is expected between them."""
        if command.verb in ("cut", "heal") and self.last_verb == command.verb:
            return
        self.last_verb = command.verb
        if self.foreign:
            self.wait(lambda: now() >= self.settled_at, PAUSE + 1)
            self.chain = self.expected_chain()
        elif not self.wait(self.is_repaired, REPAIR_LIMIT):
            self.fail("%s have not formed a chain after %g s" % (names(s.pid for s in self.awake()), REPAIR_LIMIT))

    def execute(self, line):
        try:
            return Master.execute(self, line)
        finally:
            self.settled_at = now() + self.pause_after_command()

    def pause_after_command(self):
        return PAUSE

    def replica(self, position):
        """Returns the replica at a position from the head; -1 is the tail."""
        if not self.chain:
            raise LabError(b"Master or testcase error!", "no replica is running: `addReplica PORT` starts one")
        if position >= len(self.chain):
            raise LabError(("Invalid pid: %d" % position).encode("ascii"),
                           "the positions in this chain are 0 to %d" % (len(self.chain) - 1))
        return self.server(self.chain[position])

    def await_crash(self, server, command):
        """Waits until a replica has ended as it was told, and kills it if it does not."""
        server.armed = True
        if not self.wait(server.ended, DIE_LIMIT):
            self.fail("server %d still runs %g s after `%s` and is killed"
                      % (server.pid, DIE_LIMIT, command.decode("ascii")), status=DISOBEYED)
            server.kill()
        self.forget(server)
        self.armed.pop(server.pid, None)

    # Commands

    def add_replica(self, command):
        if command.pid >= REPLICAS and not self.foreign:
            raise LabError(("Invalid pid: %d" % command.pid).encode("ascii"),
                           "a script can add at most %d replicas" % REPLICAS)
        try:
            self.start(command)
        finally:
            self.next_id += command.pid in self.servers

    def update(self, command):
        head = self.replica(0)
        due = [pid for pid in self.chain if pid in self.armed]
        if self.armed.get(head.pid) == RECEIVING:
            due = [head.pid]    # the update reaches no other
        self.send(head, command.text)
        # The course's master needs no `ack`.
        if not self.foreign and head.pid not in due and self.reply(head, b"ack") is None:
            return
        for pid in due:
            self.await_crash(self.servers[pid], self.armed[pid])

    def get(self, command):
        tail = self.replica(-1)
        self.send(tail, command.text)
        self.show(self.reply(tail, b"resp"))

    def snapshot(self, command):
        self.send(self.replica(0), command.text)
        for server in [self.server(pid) for pid in self.chain]:
            histories = self.reply(server, b"snapshot")
            if histories is None:
                break
            self.show(histories)

    def killed(self, server):
        self.receive()
        self.armed.pop(server.pid, None)

    def crash(self, command):
        server = self.replica(command.n)
        self.send(server, command.text)
        self.await_crash(server, command.text)

    def arm(self, command):
        server = self.replica(command.n)
        self.send(server, command.text)
        self.armed[server.pid] = command.text
        server.armed = True
