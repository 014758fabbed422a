"""The master of a checked script in the commit lab."""
import re

from chatroom_lab.checks.commit import TERMINATION, CommitChecker
from chatroom_lab.checks.masters.base import Checked, decoded
from chatroom_lab.checks.model import CONFORMANCE, Step, Violation, quoted
from chatroom_lab.labs import SETTLE, Commit
from chatroom_lab.master_commands import Command
from chatroom_lab.master_servers import Server
from chatroom_lab.master_signals import Signals
from chatroom_lab.master_waits import now

MYPY = False
if MYPY:
    from argparse import Namespace

REPLY = re.compile(r"(ack (commit|abort)|coordinator [0-9]{1,9}|resp \S+)\Z")
PATIENCE = 8.0  # seconds beyond the pause for a transaction or an election, for which the courses' masters wait too
SPREAD = 0.5    # how long a decision that was reported late has to reach the participants


class CheckedCommit(Checked, Commit):
    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        self.commit = CommitChecker()
        Checked.__init__(self, options, signals, self.commit)
        self.lists_peers = False
        self.vote = "command"   # the script says if it is not

    def settle(self, seconds):      # type: (float) -> None
        if not self.step.is_read:   # it is outside the protocol
            self.settled_at = now() + seconds

    def handle_line(self, server, line):    # type: (Server, bytes) -> None
        words = decoded(line).split()
        if not words:
            return
        if not REPLY.match(" ".join(words)):
            raise Violation(CONFORMANCE, "server %d says %s: expected `ack commit`, `ack abort`, `coordinator ID` or"
                            " `resp URL`" % (server.pid, quoted(decoded(line))), is_safety=True)
        if words[0] == "ack":
            self.commit.acknowledge(server.pid, words[1])
        elif words[0] == "coordinator":
            self.commit.announce(server.pid, int(words[1]))
            self.coordinator = self.commit.announced    # `-1 kill` needs it before its turn
        else:
            Commit.handle_line(self, server, line)

    def await_turn(self, step):     # type: (Step) -> None
        self.await_rest()
        self.coordinator = self.commit.announced

    def await_rest(self):   # type: () -> None
        """Makes the course's pause, and waits for the end of any transaction or election."""
        self.idle(self.settled_at - now())
        if not self.commit.missing_reply():
            return
        self.idle(PATIENCE, unless=lambda: not self.commit.missing_reply())
        self.check_running()
        missing = self.commit.missing_reply()
        if missing:
            raise Violation(TERMINATION, "%s within %g s" % (missing, SETTLE + PATIENCE))
        self.idle(SPREAD)

    def change(self, command):      # type: (Command) -> None
        self.send(self.servers[self.coordinator], command.text)
        self.settle(SETTLE)
        if self.commit.victims:
            self.end_victims()
        self.await_rest()

    def end_victims(self):      # type: () -> None
        """Kills the victims that outlive their transaction. The others get their time from the last death on."""
        for pid, point in sorted(self.commit.reached.items()):
            if not self.wait_until(self.servers[pid].ended, self.limit(SETTLE + PATIENCE)):
                self.check_running()
                raise Violation(CONFORMANCE, "server %d still runs after its `%s`" % (pid, point.verb))
        victims = [self.servers[pid] for pid in sorted(self.commit.victims)]
        self.idle(SETTLE, unless=lambda: all(server.ended() for server in victims))
        for server in victims:
            if not server.ended():
                server.kill()
        self.receive(now())
        for server in victims:
            self.forget(server)
            self.lost.add(server.pid)   # so a `kill` of it is no error
        self.settle(SETTLE)
