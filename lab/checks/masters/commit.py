"""The master of a checked script in the commit lab."""
from labs import DIE_LIMIT, SETTLE, Commit
from master import Command, Server, Signals, now

from checks.commit import CommitChecker
from checks.masters.base import Checked, decoded
from checks.model import CONFORMANCE, Step, Violation

MYPY = False
if MYPY:
    from argparse import Namespace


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
        Commit.handle_line(self, server, line)
        words = decoded(line).split()
        if words[1:] and words[0] == "ack":
            self.commit.acknowledge(server.pid, words[1])

    def await_turn(self, step):     # type: (Step) -> None
        self.idle(self.settled_at - now())
        expected = self.commit.coordinator
        if expected is None or step.verb == "sleep" or step.server >= 0 and step.verb in ("start", "crash", "get"):
            return
        self.target(-1)
        if not self.wait_until(lambda: self.coordinator == expected, self.limit(SETTLE)):
            raise Violation(CONFORMANCE, "server %s was announced as the coordinator, but it is the turn of server %d"
                            % (self.coordinator, expected))

    def awaited_reply(self):    # type: () -> str
        if self.awaits_ack:
            return "an `ack` or a new coordinator"
        return "a reply" if self.step.is_read else "a running server to be announced as the coordinator"

    def change(self, command):      # type: (Command) -> None
        Commit.change(self, command)
        self.idle(self.settled_at - now())
        if self.commit.is_blocked:
            return
        self.check_running()
        self.await_acks()
        for pid, point in sorted(self.commit.victims.items()):
            server = self.servers[pid]
            if not self.wait_until(server.ended, self.limit(DIE_LIMIT)):
                if self.commit.reaches_points:
                    raise Violation(CONFORMANCE, "server %d still runs after its `%s`" % (pid, point.verb))
                server.kill()
                self.settle(SETTLE)
            self.forget(server)
