"""The master of a checked script in the chain lab."""
import re

from chatroom_lab import links
from chatroom_lab.chain_lab import PAUSE, Chain
from chatroom_lab.checks.chain import GRACE, PROGRESS, PROPAGATION, UPDATES, ChainChecker
from chatroom_lab.checks.masters.base import Checked, decoded
from chatroom_lab.checks.model import Step, Violation, quoted
from chatroom_lab.labs import DIE_LIMIT
from chatroom_lab.master_commands import Command
from chatroom_lab.master_constants import OPTIONAL
from chatroom_lab.master_servers import Server
from chatroom_lab.master_signals import Signals
from chatroom_lab.master_waits import now

MYPY = False
if MYPY:
    from argparse import Namespace

HELD_STEP = 0.05    # seconds for each of the two steps in a hold, which must stay far below any timeout
AFTER_ACK = 0.2     # seconds for replicas that acknowledge an update just before they record it


class CheckedChain(Checked, Chain):
    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        self.model = ChainChecker()
        Checked.__init__(self, options, signals, self.model)
        self.sampled = set()    # type: set[int]  # the replicas that have yet to answer `sample`

    # Holds

    def make_relays(self):      # type: () -> None
        self.options.cuts = OPTIONAL
        Checked.make_relays(self)

    def prepare(self):      # type: () -> None
        super(CheckedChain, self).prepare()
        if self.relays:
            # The checker relies on what a hold keeps back, and a receiver can wait for so short a time.
            self.relays.streams.first_message_grace = 0

    def execute(self, line):    # type: (bytes) -> bool
        """A script is valid without its holds too, so this lab can be marked on any machine."""
        is_hold = re.match(br"[0-9]+\s+(hold|release)\s+[0-9]+\Z", line)
        if not is_hold or self.relays and not links.obstacle(self):
            return Checked.execute(self, line)
        self.print_stderr("warning: `%s` is left out: it needs Linux, and namespaces or servers that use LAB_ADDRESSES"
                          % decoded(line))
        return True

    # Pauses

    def before(self, command):      # type: (Command) -> None
        if command.verb == self.last_verb == "arm":
            self.settled_at = 0     # one pause serves all crash points
        Checked.before(self, command)

    def pause_after_command(self):      # type: () -> float
        step = self.step
        if step.is_read or step.after or self.model.holds:
            return 0
        is_intact = self.model.chain() == self.model.update.chain and not self.model.doomed
        return 0 if is_intact and step.verb in UPDATES + ("release",) else float(PAUSE)

    def is_repaired(self):      # type: () -> bool
        return bool(self.model.holds or self.model.doomed or Chain.is_repaired(self))

    def expected_chain(self):   # type: () -> list[int]
        return self.model.chain()

    def await_turn(self, step):     # type: (Step) -> None
        if self.model.update.is_under_fault:
            self.wait(lambda: False, HELD_STEP)
            return
        self.await_ack()
        self.wait(lambda: False, self.quiet_at - now())
        if self.model.ends_doubt(step):
            self.sample()
        if not self.wait(lambda: not self.sampled, PAUSE + GRACE):
            self.check_running()
            raise Violation(PROGRESS, "replica %d has sent no `snapshot` within %g s"
                            % (max(self.sampled), PAUSE + GRACE))
        for pid in self.model.armed:
            self.server(pid)    # raises an error if it has not waited for the update

    def await_ack(self):    # type: () -> None
        update = self.model.update
        if update.is_under_fault or not self.model.awaits_ack():
            return
        if not self.wait(lambda: self.has_failed or not self.model.awaits_ack(), PAUSE + GRACE):
            self.check_running()
            raise Violation(PROGRESS, "the head, replica %d, has sent no `ack commit` for %s within %g s"
                            % (update.chain[0], quoted(update.step.line), PAUSE + GRACE))

    def await_crash(self, server, command):     # type: (Server, bytes) -> None
        if command != b"crash" and not self.wait(server.ended, DIE_LIMIT + GRACE):
            raise Violation(PROPAGATION, "%s has not reached replica %d, or that ignores its `%s`"
                            % (quoted(self.step.line), server.pid, decoded(command)))
        Chain.await_crash(self, server, command)

    # Requests and replies

    def update(self, command):      # type: (Command) -> None
        self.send(self.replica(0), command.text)
        for pid, point in sorted(self.armed.items(), reverse=True):
            self.await_crash(self.servers[pid], point)
        self.await_ack()

    def snapshot(self, command):    # type: (Command) -> None
        if self.model.holds:
            self.sample()
        else:
            self.read(super(CheckedChain, self).snapshot, command)

    def sample(self):   # type: () -> None
        """Asks for a snapshot whose replies are judged as they come, need not be up to date, and are not printed."""
        self.send(self.replica(0), b"snapshot")
        self.sampled = set(self.model.up)

    def handle_reply(self, server, kind, rest):   # type: (Server, bytes, bytes) -> None
        Chain.handle_reply(self, server, kind, rest)
        if kind == b"ack":
            self.model.acknowledge(server.pid, decoded(rest))
            self.quiet_at = now() + AFTER_ACK
        elif kind == b"snapshot" and server.pid in self.sampled:
            self.sampled.remove(server.pid)
            self.model.check_snapshot(server.pid, decoded(rest))
