"""The labs' masters for a checked script: they tell its checker what happens, and stop at a violation.

A read comes when the handout's time is up. If the reply is merely behind, the read is repeated for the
violation's grace, and only the last reply is printed. So a busy machine fails nobody.
"""
import contextlib

import journal
import texts
from chain_lab import Chain
from labs import DIE_LIMIT, SETTLE, Commit
from master import CONNECT_AFTER, Command, LabError, Master, Server, Signals, TimedOut, now
from paxos_lab import ACK_LIMIT, Paxos

from checks.chain import GRACE, PROPAGATION, ChainChecker
from checks.chat import LINK_GRACE, ChatChecker
from checks.commit import CommitChecker
from checks.model import CONFORMANCE, Checker, Step, Violation
from checks.paxos import PaxosChecker

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable, Iterator

STEP_LIMIT = 20.0   # how long a command may take
ASK_AGAIN = 0.25    # the pause before a read is repeated


def decoded(data):      # type: (bytes) -> str
    return data.decode("utf-8", "replace")


def encoded(text):      # type: (bytes | str) -> bytes
    return text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")


class Uncheckable(LabError):
    """A line that is valid, but not at this place of a checked script."""


class Checked(Master):
    """What the four labs share."""

    def __init__(self, options, signals, checker):  # type: (Namespace, Signals, Checker) -> None
        super(Checked, self).__init__(options, signals)
        self.checker = checker
        self.line = b""
        self.step = checker.previous
        self.has_failed = False
        self.quiet_at = 0.0     # when the last step has had its time
        self.end_of_run = self.deadline
        # The replies to the read that is under way.
        self.held = None        # type: list[bytes] | None

    def execute(self, line):    # type: (bytes) -> bool
        self.line = line
        try:
            return bool(super(Checked, self).execute(line)) and not self.has_failed
        except Violation as violation:
            self.report(violation)
        except TimedOut:
            if now() >= self.end_of_run:
                raise
            self.report(Violation(self.checker.liveness, "`%s` has waited %g s for %s%s" % (
                self.step.line, STEP_LIMIT, self.awaited_reply(), texts.label(self.partial_replies(self.servers)))))
        finally:
            self.deadline = self.end_of_run
        return False

    def awaited_reply(self):    # type: () -> str
        return "a reply"

    def before(self, command):      # type: (Command) -> None
        self.step = Step(decoded(self.line))
        if self.step.line.encode("utf-8") != self.line:
            raise Uncheckable(b"Invalid command: " + self.line, "expected UTF-8")
        if command.port and any(server.address[1] == command.port for server in self.running()):
            raise Uncheckable(b"Invalid command: " + self.line, "a running server has this port")
        if not self.checker.allows(self.step):
            raise Uncheckable(b"Invalid command: " + self.line,
                              "the checker can't tell what correct servers do with it here: remove it, or `# check`")
        if command.verb not in ("sleep", "start", "add_replica"):   # these have their own limits
            self.deadline = min(self.end_of_run, now() + STEP_LIMIT)
        super(Checked, self).before(command)
        self.await_turn(self.step)
        self.check_running()
        self.checker.apply(self.step)

    def advice(self, line, error):      # type: (bytes, LabError) -> object
        return error.hint if isinstance(error, Uncheckable) else super(Checked, self).advice(line, error)

    def await_turn(self, step):     # type: (Step) -> None
        """Waits for what the checker takes for granted at this step."""

    def check_running(self):    # type: () -> None
        for pid in sorted(self.checker.up - set(self.checker.armed)):
            self.server(pid, awake=False)

    def read(self, ask, command):   # type: (Callable[[Command], None], Command) -> None
        first_reply = None
        with self.holding() as replies:
            while True:
                asked = now()
                del replies[:]
                ask(command)
                first_reply = first_reply or now()
                try:
                    if not self.has_failed:
                        self.checker.observe(self.step, [decoded(reply) for reply in replies])
                    return
                except Violation as violation:
                    if not violation.grace or asked >= first_reply + violation.grace:
                        raise
                self.idle(ASK_AGAIN)

    @contextlib.contextmanager
    def holding(self):      # type: () -> Iterator[list[bytes]]
        """Collects replies instead of printing them, and prints those that are left at the end."""
        replies = []    # type: list[bytes]
        self.held = replies
        try:
            yield replies
        finally:
            self.held = None
            for reply in replies:
                self.show(reply)

    def show(self, reply):      # type: (bytes | None) -> None
        if self.held is None:
            super(Checked, self).show(reply)
        elif reply is not None:
            self.held.append(reply)

    def get(self, command):     # type: (Command) -> None
        self.read(super(Checked, self).get, command)

    def fail(self, message, hint="", status=1):     # type: (bytes | str, str, int) -> None
        """Any error that is not the script's or the master's own is a violation."""
        text = texts.shown(encoded(message))
        if self.signals.ignoring:       # the script is over, and ./stopall is no part of it
            self.print_stderr(message)
            return
        if self.journal.has_failure or text.startswith(("Invalid command: ", "Invalid pid: ", "Invalid port: ")):
            self.has_failed = True
            super(Checked, self).fail(message, hint, status)
            return
        parts = [text, texts.label(encoded(hint))]
        self.report(Violation(self.checker.liveness if text == "Timeout!" else CONFORMANCE, ": ".join(
            part for part in parts if part not in ("", "Timeout!", "Master or testcase error!"))))

    def report(self, violation):    # type: (Violation) -> None
        if self.has_failed:
            return
        self.has_failed = True
        self.status = max(self.status, 1)
        detail = texts.label(encoded(violation.detail))
        self.journal.record(journal.VIOLATION, "%d %s %s" % (self.at, violation.name, detail))
        place = "line %d" % self.at if self.at else "the script"
        self.print_stderr("%s violates %s: %s" % (place, violation.name, detail))

    def finish(self):   # type: () -> None
        """Every step has waited for its own replies."""
        try:
            self.check_running()
        except LabError as error:
            self.fail(error.message, error.hint)


class CheckedChat(Checked):
    lists_peers = False     # it is the script that asks `alive`

    # The seconds that a step has. After a repair, what was stuck in the old links must drain too.
    TIMES = (("start", CONNECT_AFTER), ("broadcast", 1.0), ("crash", 1.0), ("pause", 1.0), ("cut", 1.0),
             ("resume", 1.5), ("heal", 1.5))
    SILENCE = 2.0   # a fault lasts until all have noticed it, so that none does so after the repair

    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        Checked.__init__(self, options, signals, ChatChecker())
        self.repair_at = 0.0
        self.has_new_links = False

    def await_turn(self, step):     # type: (Step) -> None
        verbs = (self.checker.previous.verb, step.verb)
        if step.verb in ("resume", "heal"):
            self.idle(self.repair_at - now())
        is_series = verbs[0] == verbs[1] and step.verb in ("start", "broadcast", "cut", "heal")
        if not is_series and verbs != ("broadcast", "crash"):
            self.idle(self.quiet_at - now())
        if step.verb == "broadcast" and self.has_new_links:
            self.await_links()
        self.has_new_links |= step.verb in ("start", "resume", "heal")
        self.quiet_at = now() + dict(self.TIMES).get(step.verb, 0)
        if step.verb in ("pause", "cut"):
            self.repair_at = now() + self.SILENCE

    def await_links(self):      # type: () -> None
        """Gives new links their grace now, since a broadcast cannot be repeated as a read is."""
        self.has_new_links = False
        until = now() + LINK_GRACE
        for pid in sorted(self.checker.awake()):
            while now() < until and not self.has_failed:
                view = self.listed(self.ask(pid, b"alive", b"alive") or b"")
                if view and self.checker.neighbours(pid) <= view:
                    break
                self.idle(ASK_AGAIN)

    def alive(self, command):   # type: (Command) -> None
        self.read(super(CheckedChat, self).alive, command)


class CheckedPaxos(Checked, Paxos):
    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        self.paxos = PaxosChecker()
        Checked.__init__(self, options, signals, self.paxos)
        options.bare_log = False

    def handle_line(self, server, line):    # type: (Server, bytes) -> None
        known = set(self.acknowledged)
        Paxos.handle_line(self, server, line)
        for number in self.acknowledged - known:
            self.paxos.acknowledge(server.pid, decoded(number))

    def await_turn(self, step):     # type: (Step) -> None
        if step.verb != "waitForAck":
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
            server.kill()
            self.receive()
            self.forget(server)
        elif server:
            Paxos.crash(self, command)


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


class CheckedChain(Checked, Chain):
    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        Checked.__init__(self, options, signals, ChainChecker())

    def before(self, command):      # type: (Command) -> None
        if self.checker.previous.is_read:
            self.settled_at = 0
        Checked.before(self, command)

    def await_crash(self, server, command):     # type: (Server, bytes) -> None
        if command != b"crash" and not self.wait(server.ended, DIE_LIMIT + GRACE):
            raise Violation(PROPAGATION, "`%s` has not reached replica %d, or that ignores its `%s`"
                            % (self.step.line, server.pid, decoded(command)))
        Chain.await_crash(self, server, command)

    def snapshot(self, command):    # type: (Command) -> None
        self.read(super(CheckedChain, self).snapshot, command)


MASTERS = {"chain": CheckedChain, "chat": CheckedChat, "commit": CheckedCommit, "paxos": CheckedPaxos}
