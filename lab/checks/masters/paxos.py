"""The master of a checked script in the Paxos lab."""
from chatroom_lab import journal
from chatroom_lab.checks.masters.base import Checked, decoded
from chatroom_lab.checks.model import Step
from chatroom_lab.checks.paxos import PaxosChecker
from chatroom_lab.master_commands import Command
from chatroom_lab.master_errors import LabError
from chatroom_lab.master_servers import Server
from chatroom_lab.master_signals import Signals
from chatroom_lab.master_waits import now
from chatroom_lab.paxos_lab import ACK_LIMIT, LEAVE_LIMIT, Paxos

MYPY = False
if MYPY:
    from argparse import Namespace


class CheckedPaxos(Checked, Paxos):
    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        self.paxos = PaxosChecker()
        Checked.__init__(self, options, signals, self.paxos)
        options.bare_log = False

    def handle_line(self, server, line):    # type: (Server, bytes) -> None
        fields = decoded(line).split(None, 1)
        if len(fields) == 2 and fields[0] == "ack":
            self.paxos.acknowledge(server.pid, fields[1])
        super(CheckedPaxos, self).handle_line(server, line)

    def killed(self, server):   # type: (Server) -> None
        super(CheckedPaxos, self).killed(server)
        self.started.discard(server.pid)    # it restarts without the course's pause, before its peers suspect it

    def start_failed(self, pid):    # type: (int) -> None
        """Paxos tolerates any delay, so an overloaded machine does not excuse a server that exits as it restarts."""
        super(CheckedPaxos, self).start_failed(pid)
        if pid not in self.servers and self.checker.starts.count(pid) > 1:
            self.journal.record(journal.UNSAFE)

    def await_turn(self, step):     # type: (Step) -> None
        # The course's faults come after the course's pause. The others may strike while a decision spreads.
        if step.fault == "crash":
            self.idle(self.quiet_at - now())
        self.receive()      # an acknowledgement is judged by the links that it was made with

    def awaited_reply(self):    # type: () -> str
        return "an `ack`, although a majority is connected" if self.step.verb == "waitForAck" else "a reply"

    def sleep(self, command):   # type: (Command) -> None
        self.idle(command.ms / 1000.0)

    def wait_for_ack(self, command):    # type: (Command) -> None
        self.quiet_at = now() + ACK_LIMIT
        Paxos.wait_for_ack(self, command)
        self.await_acks()

    def chat_log(self, command):    # type: (Command) -> None
        self.read(super(CheckedPaxos, self).chat_log, command)

    def msg(self, command):     # type: (Command) -> None
        number = command.text.split()[1]
        self.sent[number] = command.text + b"\n"
        self.acknowledged.discard(number)   # a repeat must be acknowledged again
        try:
            Paxos.msg(self, command)
        except LabError:
            if command.pid not in self.checker.armed:
                raise

    def crash(self, command):   # type: (Command) -> None
        server = self.servers.get(command.pid)
        if server and server.armed:     # it may be dead, or dying
            try:
                self.send(command.pid, b"crash")
            except LabError:
                pass
            self.wait(server.ended, self.limit(LEAVE_LIMIT))
            server.kill()
            self.receive()
            self.forget(server)
        elif server:
            Paxos.crash(self, command)
