# -*- coding: utf-8 -*-
"""The labs after the chat room: how master.py differs for them.

Each lab is a class with an entry in LABS. Python 2.7 and 3, as master.py.
"""
from __future__ import print_function

import os
import re
import select
import socket
import stat
import sys

from chatroom_lab import checks
from chatroom_lab.chain_lab import Chain
from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import FAULT_COMMANDS, FAULTS, Command, number
from chatroom_lab.master_constants import BLANKS, DISOBEYED, IDLE_PAUSE, OPTIONAL, RECV_BYTES
from chatroom_lab.master_errors import Disconnected, LabError, TimedOut, names, still_runs
from chatroom_lab.master_waits import now, poll, ready, retry_on_eintr
from chatroom_lab.ovid_lab import Ovid, is_address
from chatroom_lab.paxos_lab import Paxos

DIE_LIMIT = 2.0     # how long a server may take to end after a command told it to
SETTLE = 2.0        # how long servers that others wrote have after a command, as in the courses,
START_SETTLE = 2.1  # and after the master has connected
AHEAD = 1.0             # for how long a script is read from a pipe in advance,
AHEAD_PIECES = 1000     # in at most so many pieces (of 64 KiB on Linux),
PEEK = 0.1              # and how long the pipe may be quiet once a command has shown the lab

COMMIT_COMMANDS = """\
  ID start N PORT             start server ID of a grid of N with master port PORT (1024-65535)
  ID add SONG URL             one transaction; the next command waits for its acknowledgement
  ID delete SONG              the same
  ID get SONG                 print the URL of SONG on server ID, or NONE
  ID vote NO                  server ID votes NO on the next add or delete
  ID crash                    server ID crashes at once
  ID crashBeforeVote, crashAfterVote, crashAfterAck
                              server ID crashes as a participant of the next transaction
  ID crashVoteREQ IDS, crashPartialPreCommit IDS, crashPartialCommit IDS
                              as its coordinator, after sending that message to these ids only
  vote length                 on the first line: a server votes NO on a URL longer than its id + 5
""" + FAULT_COMMANDS + """\
  sleep MS                    wait MS milliseconds
  exit                        stop every server and exit

ID -1 is the coordinator.
"""


class Commit(Master):
    """Three-phase commit: a playlist that all servers change together.

    The last `coordinator ID` from any server names the coordinator; at first it is the server that
    was started first. Any `coordinator`, `resp` or `ack` ends the wait for an acknowledgement.
    """

    name = "commit"
    commands = COMMIT_COMMANDS
    # Verbs that identify a script of this lab.
    identifying_verbs = ("add", "delete", "vote", "crashBeforeVote", "crashAfterVote", "crashAfterAck",
                         "crashVoteREQ", "crashPartialPreCommit", "crashPretialPreCommit", "crashPartialCommit",
                         "crashPretialCommit")
    least_port = 1024
    # How many words may follow each verb. Verbs that are missing here take any number of ids.
    words = {"add": (2,), "delete": (1, 2), "get": (1,), "vote": (1,), "crash": (0,), "crashBeforeVote": (0,),
             "crashAfterVote": (0,), "crashAfterAck": (0,)}

    def __init__(self, options, signals):
        Master.__init__(self, options, signals)
        self.coordinator = None
        self.awaits_ack = False
        self.changed_at = 0     # the line of the last add or delete
        self.urls = 0           # number of `resp` lines received
        self.vote = options.vote
        self.lists_peers = not self.foreign     # `alive` is a command of ours
        self.settled_at = 0.0   # when the servers have had the time that the last command needs
        self.steps = {}         # server: the step of the next transaction at which it is to crash
        self.due = set()        # servers whose step has passed

    def parse(self, line):
        line = line.strip(BLANKS)
        match = re.match(br"vote\s+(length|command)\Z", line)
        if match:
            return Command("vote_by", text=match.group(1))
        fields = line.split()
        if fields[0] == b"-1" and len(fields) > 1 and fields[1] in FAULTS:
            line = str(self.target(-1).pid).encode("ascii") + line[len(b"-1"):]
        if len(fields) < 2 or fields[0] == b"sleep" or fields[1] == b"start" or fields[1] in FAULTS:
            return Master.parse(self, line)
        pid = -1 if fields[0] == b"-1" else number(fields[0], 0, 10 ** 9)
        if pid is None:
            raise LabError(b"Invalid pid: " + fields[0], "an id is a number from 0, or -1")
        verb = fields[1].decode("ascii", "replace")
        wanted = self.words.get(verb)
        ids = [number(field, 0, 10 ** 9) for field in fields[2:]]
        good = (len(fields) - 2 in wanted if verb in self.words
                else verb in self.identifying_verbs and None not in ids)
        if not good or verb == "vote" and fields[2] != b"NO":
            raise LabError(b"Invalid command: " + line,
                           "`python3 master.py --lab commit --help` lists the commands")
        kind = ("change" if verb in ("add", "delete") else
                "get" if verb == "get" else "crash" if verb == "crash" else "arm")
        return Command(kind, pid, text=b" ".join(fields[1:]))

    def environment(self):
        environment = Master.environment(self)
        if self.vote:
            environment["CHATROOM_VOTE"] = self.vote
        return environment

    def prepare(self):
        self.remove_state()

    # Messages from servers

    def handle_line(self, server, line):
        """Handles a line that does not answer a question of the master."""
        fields = line.split()
        if self.foreign:
            fields = fields[:2]     # the courses' masters read no further,
            if len(fields) < 2:     # and skip shorter lines
                return
        if len(fields) == 2 and fields[0] == b"coordinator" and number(fields[1], 0, 10 ** 9) is not None:
            self.coordinator = int(fields[1])
            self.steps.clear()
            self.debug(b"server %d: %s" % (server.pid, line))
        elif len(fields) == 2 and fields[0] == b"resp":
            self.urls += 1
            self.show(fields[1])
        elif line in (b"ack commit", b"ack abort") or self.foreign and fields[0] == b"ack":
            # A transaction that commits has all steps, those of participants and those of the
            # coordinator. One that aborts may have none.
            self.due.update(pid for pid, step in self.steps.items() if fields[1] == b"commit"
                            and (step in self.words) != (pid == self.coordinator))
            self.steps.clear()
            self.debug(b"server %d: %s" % (server.pid, line))
        else:
            self.fail(b"Invalid Response: " + line,
                      "expected `ack commit`, `ack abort`, `coordinator ID` or `resp URL` from server %d" % server.pid)
        self.awaits_ack = False

    def receive(self, until):
        """Handles what servers send, until something has arrived or until `until`. Returns False if
        nothing arrived."""
        connected = {}
        waiting = select.poll()
        for server in list(self.servers.values()):
            held = server.command
            if held is None or held.ended:
                continue
            connected[held.socket.fileno()] = server
            waiting.register(held.socket, select.POLLIN)
        # Lines that arrived together with an answer are already read, so poll does not report them.
        buffered = [server for server in connected.values() if server.command.lines.complete]
        left = 0 if buffered else max(0, until - now())
        arrived = retry_on_eintr(waiting.poll, int(left * 1000) + (left > 0))
        for descriptor, _ in arrived:
            connected[descriptor].command.fill()
        for server in connected.values():
            while server.command.lines.complete:
                self.handle_line(server, server.command.lines.complete.popleft())
        return bool(arrived or buffered)

    def wait_for(self, condition, awaited="", at=0):
        """Handles what servers send until `condition()` is true. Raises TimedOut at the end of the
        run."""
        if not self.wait_until(condition, self.deadline):
            raise TimedOut(awaited, at)

    def wait_until(self, condition, until):
        while not condition():
            if now() >= until:
                return False
            self.receive(min(now() + (IDLE_PAUSE if self.foreign else 0.02), until))
        return True

    def await_acks(self):
        """Handles what has arrived, and waits until no acknowledgement is outstanding."""
        self.wait_for(lambda: now() >= self.settled_at)
        while self.receive(now()):
            if now() >= self.deadline:      # a server may never stop sending
                raise TimedOut()
        self.wait_for(lambda: not self.awaits_ack, "`ack commit` or `ack abort`", self.changed_at)

    def settle(self, seconds):
        """Gives servers that others wrote time before the next command. Ours say when they are
        ready."""
        if self.foreign:
            self.settled_at = now() + seconds

    def views(self, servers, until):
        """Returns what each server believes alive. Asks on the command connection, so that
        everything the server sent before is handled first."""
        answers = {}
        for server in servers:
            answers[server.pid] = None
            try:
                held = server.connection("command", until)
                held.send(b"alive\n", until)
                while True:
                    line = held.line(until)
                    if line.startswith(b"alive"):
                        break
                    self.handle_line(server, line)
                answers[server.pid] = self.listed(line)
            except (Disconnected, TimedOut, socket.error):
                server.drop("command")
            except KeyboardInterrupt:
                server.drop("command")
                raise
        return answers

    # Commands

    def target(self, pid):
        """Returns the server that a command goes to. For -1, waits until the named coordinator runs."""
        if pid != -1:
            return self.server(pid)

        def running():
            server = self.servers.get(self.coordinator)
            return server is not None and not server.ended()
        if not self.servers and not running():
            raise LabError(b"Master or testcase error!", "no server is running, so there is no coordinator")
        self.wait_for(running, "`coordinator ID` to name a running server")
        return self.servers[self.coordinator]

    def start(self, command):
        self.wait_for(lambda: now() >= self.settled_at)
        old = self.servers.get(command.pid)
        if old is not None and old.armed:
            if not poll(old.ended, self.limit(DIE_LIMIT)):
                raise still_runs(old, DIE_LIMIT)
            self.forget(old)
        self.due.discard(command.pid)
        Master.start(self, command)
        self.settle(START_SETTLE)
        if self.coordinator is None:
            self.coordinator = command.pid

    def vote_by(self, command):
        if self.n:
            raise LabError(b"Invalid command: vote " + command.text, "it must come before the first start")
        self.vote = command.text.decode("ascii")

    def send(self, server, text):
        def exchange(connection):
            connection.send(text + b"\n", self.deadline)
        self.over_command(server, exchange)

    def change(self, command):
        self.await_acks()
        server = self.target(command.pid)
        self.note_request()     # again, since the waits above may have been long
        self.send(server, command.text)
        self.awaits_ack, self.changed_at = True, self.at
        self.settle(SETTLE)

    def get(self, command):
        self.await_acks()
        server = self.target(command.pid)
        before = self.urls

        def exchange(connection):
            connection.send(command.text + b"\n", self.deadline)
            # The courses' masters take the answer from any server.
            self.wait_for(lambda: self.urls != before or connection.ended, "`resp` from server %d" % server.pid)
            if self.urls == before:
                raise connection.ended
        self.over_command(server, exchange)
        self.settle(SETTLE)

    def arm(self, command):
        self.await_acks()
        server = self.target(command.pid)
        self.send(server, command.text)
        # It must know this before another server can begin a transaction.
        if self.lists_peers:
            self.views([server], self.deadline)
        self.settle(SETTLE)
        if command.text != b"vote NO":
            server.armed = True
            self.steps[server.pid] = command.text.split()[0].decode("ascii")

    def kill(self, server):
        """Tells the server to end by itself, and kills it if it does not."""
        self.send(server, b"crash")
        server.armed = True
        if not poll(server.ended, self.limit(DIE_LIMIT)):
            self.fail("server %d does not end within %g s after `crash`" % (server.pid, DIE_LIMIT), status=DISOBEYED)
            server.kill()

    def killed(self, server):
        self.receive(now())
        self.awaits_ack = self.awaits_ack and server.pid != self.coordinator
        self.settle(SETTLE)

    def crash(self, command):
        self.await_acks()
        server = self.target(command.pid)
        Master.crash(self, Command("crash", server.pid))
        self.settle(SETTLE)

    def finish(self):
        if self.running():
            self.await_acks()
        due = [server for server in self.awake() if server.pid in self.due and not self.relays]
        if not poll(lambda: all(server.ended() for server in due), self.limit(DIE_LIMIT)):
            self.fail("%s did not crash at the step that was named" % names(
                server.pid for server in due if not server.ended()), status=DISOBEYED)


LABS = {"chain": Chain, "chat": Master, "commit": Commit, "ovid": Ovid, "paxos": Paxos}


def verbs(script):
    """Returns the verbs of the commands in a script."""
    found = set()
    for line in script.split(b"\n"):
        words = [word.decode("ascii", "replace") for word in line.split()[:3]]
        if words and not words[0].startswith("#"):
            found.update(words[:2])
            found.add(" ".join(words[1:]))      # `get chatLog` is of another lab than `get`
    return found


def needs_relays(script):
    """Returns the option `cuts` for a script. A `kill after` may never strike, so it can do without."""
    found = verbs(script)
    return bool(found & {"cut", "hold"}) or "kill after" in found and OPTIONAL


def lab_of(script):
    """Returns the class of the lab that the commands of a script belong to, or None."""
    found = verbs(script)
    if any(map(is_address, found)):
        return Ovid
    return next((lab for _, lab in sorted(LABS.items()) if found.intersection(lab.identifying_verbs)), None)


def choose(options, script):
    """Returns the class of the lab, which follows from the options, the environment, or the
    commands of the script that were read in advance."""
    checked = checks.named_lab(script)
    if checked and checked not in checks.LABS:
        print("warning: `# check: %s` checks nothing: expected one of %s" % (checked, ", ".join(checks.LABS)),
              file=sys.stderr)
    elif checked:
        from chatroom_lab.checks.masters import MASTERS
        return MASTERS[checked]
    elif checks.has_header_like(script):
        print("warning: this script is not checked: expected exactly `# check: LAB` as its first line", file=sys.stderr)
    given = options.lab or os.environ.get("CHATROOM_PROTOCOL")
    if given:
        return Paxos if given == "paxos-lab" else LABS.get(given, Master)
    return lab_of(script) or Master


def read_ahead(script):
    """Returns what can be read of the script in advance, as bytes, and whether that is all of it: a
    whole file, what soon comes from a pipe, and nothing of what a person types."""
    kept, lab = [], None
    mode = os.fstat(0).st_mode
    piped = stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)
    if not piped and not stat.S_ISREG(mode):
        return b"", False
    until = now() + AHEAD
    while True:
        if piped:
            try:
                ready(0, min(now() + PEEK, until) if lab else until)
            except TimedOut:
                break
            if now() >= until or len(kept) == AHEAD_PIECES:
                break
        data = retry_on_eintr(os.read, 0, RECV_BYTES)
        if not data:
            return b"".join(kept), True
        kept.append(script.feed(data))
        lab = lab or lab_of(b"".join(kept[-2:]))    # a line may be in two pieces
    return b"".join(kept), False
