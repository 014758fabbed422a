# -*- coding: utf-8 -*-
"""What master.py does for the lab "Paxos: a replicated chat room" (`--lab paxos`).

In this lab replies do not follow requests: any server may acknowledge any message at any time. So
every wait reads from all servers.
"""
from __future__ import print_function

import re
import socket

from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import FAULTS, FAULT_COMMANDS, Command, number
from chatroom_lab.master_constants import CRASH_LIMIT, DISOBEYED
from chatroom_lab.master_errors import Disconnected, LabError, TimedOut, still_runs
from chatroom_lab.master_waits import now, pause, poll

ACK_LIMIT = 2.0         # how long `waitForAck` waits before it sends the message again
AGREE_LIMIT = 1.0       # servers must agree this long after the last decision,
LEARN_LIMIT = 3.0       # and this long after one of them started
LEAVE_LIMIT = 3.0       # how long a server may take to crash at the step that it was told
RESTART_PAUSE = 2.0     # how long the course's master waits before it starts a server again
ARM_PAUSE = 0.1         # how long a server that others wrote has to read at which step it is to crash

COMMANDS = """\
  ID start N PORT     start server ID of a grid of N with master port PORT (1024-65535)
  ID msg K WORD       server ID proposes WORD as message K, a unique number
  -1 waitForAck K     the next command waits until any server acknowledges message K, except a
                      `start` or another waitForAck
  ID waitForAck K     the same, and send message K to server ID again every 2 s
  ID get chatLog      print the words that server ID knows to be decided
  ID crash            server ID crashes at once
  ID crashAfterP1b    server ID crashes after its next answer to a P1a; likewise crashAfterP2b
  ID crashP1a IDS     server ID crashes after sending its next P1a to IDS only; likewise crashP2a
                      and crashDecision
""" + FAULT_COMMANDS + """\
  sleep MS            wait MS milliseconds
  exit                stop every server and exit
"""

STEPS = (b"crashAfterP1b", b"crashAfterP2b", b"crashP1a", b"crashP2a", b"crashDecision")


class Paxos(Master):
    """The grid, the open messages, and the acknowledged ones."""

    name = "paxos"
    commands = COMMANDS
    # Verbs that identify a script of this lab.
    identifying_verbs = ("msg", "waitForAck", "get chatLog") + tuple(step.decode("ascii") for step in STEPS)
    lists_peers = False
    least_port = 1024

    def __init__(self, options, signals):
        Master.__init__(self, options, signals)
        self.sent = {}          # message: line
        self.open = set()       # messages that `get` gives some time to be decided
        self.awaited = {}       # message: the server that it is sent to again or -1, and the line that waits
        self.acknowledged = set()
        self.started = set()    # servers that have run
        self.last_verb = None
        self.logs = {}          # server: the last log that it reported
        self.agreed_at = 0      # when all servers must agree

    def prepare(self):
        self.remove_state()

    def parse(self, line):
        fields = line.split()
        verb = fields[1] if len(fields) > 1 else b""
        if fields[0] in (b"exit", b"sleep") or verb == b"start" or verb in FAULTS:
            return Master.parse(self, line)
        wrong = LabError(b"Invalid command: " + line,
                         "`python3 master.py --lab paxos --help` lists the commands")
        pid = -1 if fields[0] == b"-1" else number(fields[0], 0, 10 ** 9)
        if pid is None:
            raise LabError(b"Invalid pid: " + fields[0], "an id is a number from 0")
        is_number = re.compile(br"[0-9]{1,20}\Z").match
        if verb == b"waitForAck" and len(fields) == 3 and is_number(fields[2]):
            return Command("wait_for_ack", pid, text=fields[2])
        if pid < 0:
            raise wrong
        if verb == b"msg" and len(fields) == 4 and is_number(fields[2]):
            return Command("msg", pid, text=b" ".join(fields[1:]))
        if fields[1:] == [b"get", b"chatLog"]:
            return Command("chat_log", pid)
        if fields[1:] == [b"crash"]:
            return Command("crash", pid)
        takes_ids = verb.startswith((b"crashP", b"crashD"))
        if verb in STEPS and (takes_ids or len(fields) == 2) and all(map(is_number, fields[2:])):
            return Command("arm", pid, text=b" ".join(fields[1:]))
        raise wrong

    # Messages from servers

    def receive(self):
        """Handles what has arrived from all servers, without waiting."""
        for server in list(self.servers.values()):
            connection = server.command
            if connection is None:
                continue
            if not connection.ended:
                connection.fill()
            while connection.lines.complete:
                self.handle_line(server, connection.lines.complete.popleft())
            if connection.ended:
                server.drop("command")

    def handle_line(self, server, line):
        # The course's master does not read the slot.
        ack = re.match(br"ack\s+([0-9]+)(\s|\Z)" if self.foreign else br"ack ([0-9]+) [0-9]+\s*\Z", line)
        if ack:
            message = ack.group(1)
            if message not in self.acknowledged:
                self.agreed_at = max(self.agreed_at, now() + AGREE_LIMIT)
            self.acknowledged.add(message)
            self.open.discard(message)
            self.awaited.pop(message, None)
        elif re.match(br"chatLog(\s|\Z)", line):
            self.logs[server.pid] = line
        elif line.strip():
            self.fail(b"Invalid Response: " + line,
                      "expected `ack ID SLOT` or `chatLog ...` from server %d" % server.pid)

    def wait(self, condition, until):
        """Waits for `condition()` while handling what arrives. Returns False after `until`."""
        def check():
            self.receive()
            return condition()
        return poll(check, min(until, self.deadline))

    wait_until = wait

    def before(self, command):
        """Waits for what `waitForAck` has named. Others' servers also get the pauses that they have in the
        course."""
        if command.verb not in ("start", "wait_for_ack"):
            until = now() + ACK_LIMIT if self.foreign and self.awaited else 0
            self.await_acks()
            if until:
                self.idle(until - now())
        if self.foreign and command.verb == "start" and command.pid in self.started:
            self.idle(RESTART_PAUSE)
        if self.foreign and command.verb == "chat_log" and self.last_verb != "chat_log":
            self.idle(AGREE_LIMIT)
        self.last_verb = command.verb

    def await_acks(self):
        try:
            while not self.wait(lambda: not self.awaited, now() + ACK_LIMIT):
                if now() >= self.deadline:
                    at, first = min((at, message) for message, (_, at) in self.awaited.items())
                    raise TimedOut("`ack %s` from any server" % first.decode("ascii"), at)
                for message, (pid, _) in sorted(self.awaited.items()):
                    self.resend(pid, message)
        finally:
            self.awaited.clear()    # a person who interrupts this wants the next command to run

    def resend(self, pid, message):
        """Sends a message again, if the server runs."""
        server = self.servers.get(pid)
        if server is not None and not server.ended() and server.command is not None:
            try:
                server.command.send(self.sent[message], self.limit(1.0))
            except (Disconnected, TimedOut):
                pass

    def send(self, pid, line):
        """Sends a line to a running server."""
        def exchange(connection):
            connection.send(line + b"\n", self.deadline)
        self.receive()
        self.over_command(self.server(pid), exchange)

    # Commands

    def start(self, command):
        server = self.servers.get(command.pid)
        if server is not None and server.armed and not self.wait(server.ended, self.limit(LEAVE_LIMIT)):
            raise still_runs(server, LEAVE_LIMIT)
        if server is not None and not server.ended():
            raise LabError(("Invalid pid: %d" % command.pid).encode("ascii"),
                           "server %d is already running: crash it first" % command.pid)
        if server is not None:
            self.forget(server)
        self.start_server(command)
        if self.sent:       # otherwise there is nothing to learn
            self.agreed_at = max(self.agreed_at, now() + LEARN_LIMIT)
        self.started.add(command.pid)

    def start_server(self, command):
        """Starts a server and connects to it."""
        if self.taken(command.port):
            raise LabError(("Invalid port: %d" % command.port).encode("ascii"),
                           "something already listens on %s:%d" % (self.host, command.port))
        server = self.launch(command)
        until = self.limit(self.options.start_limit)

        def connected():
            if server.ended():
                self.forget(server)
                self.start_failed(command.pid)
                raise LabError(b"Master or testcase error!",
                               "server %d ended with %s during startup: see standard error for"
                               " the reason%s"
                               % (command.pid, server.exit_status(), self.link_port_hint(command.pid)))
            try:
                server.connection("command", until)
                return True
            except socket.error:
                return False

        if not self.wait(connected, until):
            self.start_failed(command.pid)
            self.aborted = self.options.fail_fast
            self.fail("server %d does not accept connections on port %d after %g s"
                      % (command.pid, command.port, self.connect_after + self.options.start_limit))

    def msg(self, command):
        self.send(command.pid, command.text)
        message = command.text.split()[1]
        self.sent[message] = command.text + b"\n"
        if message not in self.acknowledged:
            self.open.add(message)

    def wait_for_ack(self, command):
        if command.text not in self.sent:
            raise LabError(b"Master or testcase error!", "no `msg %s WORD` was sent, so nobody can acknowledge it"
                           % command.text.decode("ascii"))
        if command.text not in self.acknowledged:
            self.awaited[command.text] = command.pid, self.at

    def chat_log(self, command):
        # Some messages may never be decided, since their server crashed.
        self.wait(lambda: not self.open, now() + AGREE_LIMIT)
        self.open.clear()
        # Until then, the lab's rules allow servers to differ.
        pause(min(self.agreed_at, self.deadline) - now())
        log = self.ask_log(command.pid)
        self.show(log.partition(b" ")[2] if self.options.bare_log else log)

    def ask_log(self, pid):
        """Returns the log that a server reports."""
        self.receive()
        self.logs.pop(pid, None)
        self.send(pid, b"get chatLog")
        server = self.servers[pid]
        self.wait(lambda: pid in self.logs or server.ended(), self.deadline)
        if pid not in self.logs:
            self.server(pid)    # raises an error if it has ended
            raise TimedOut("`chatLog` from server %d" % pid)
        return self.logs[pid]

    def killed(self, server):
        self.receive()

    def crash(self, command):
        server = self.server(command.pid)
        self.send(command.pid, b"crash")
        server.armed = True
        seconds = LEAVE_LIMIT if self.foreign else CRASH_LIMIT
        if not self.wait(server.ended, self.limit(seconds)):
            self.fail("server %d still runs %g s after `crash` and is killed"
                      % (command.pid, seconds), status=DISOBEYED)
            server.kill()
        self.forget(server)

    def arm(self, command):
        # The step must belong to the next message, not to an earlier one that this server handles
        # late.
        if self.foreign:
            # It is not asked for its log: no script of the course asks for an empty one.
            self.idle(self.agreed_at - now())
            self.send(command.pid, command.text)
            self.servers[command.pid].armed = True
            self.idle(ARM_PAUSE)
            return
        while now() < min(self.agreed_at, self.deadline):
            words = self.ask_log(command.pid)[len(b"chatLog "):].split(b",")
            if len([word for word in words if word]) >= len(self.acknowledged):
                break
            pause(0.005)
        server = self.server(command.pid)
        self.send(command.pid, command.text)
        server.armed = True
        try:
            self.ask_log(command.pid)   # it must know this before anything happens elsewhere
        except LabError:
            # It may crash at once, on an earlier message whose record was stored late. Its sockets
            # close before its process ends.
            if not poll(server.ended, self.limit(LEAVE_LIMIT)):
                raise

    def finish(self):
        """Waits for the last messages, and finds servers that ended without having been told to."""
        self.await_acks()
        for pid in sorted(self.servers):
            if self.servers[pid].armed and self.servers[pid].ended():
                self.forget(self.servers[pid])
        Master.finish(self)
