"""The labs' masters for a checked script: they tell its checker what happens, and stop at a violation.

A read comes when the handout's time is up. If the reply is merely behind, the read is repeated for the
violation's grace, so a busy machine fails nobody. Every reply is judged, and the last one is printed.
"""
import contextlib
import functools

from chatroom_lab import journal, texts
from chatroom_lab.checks.answers import Answers
from chatroom_lab.checks.exercises import STARTS
from chatroom_lab.checks.model import CONFORMANCE, Checker, Step, Violation
from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import Command
from chatroom_lab.master_connection import Connection
from chatroom_lab.master_errors import AlreadyReported, Disconnected, LabError, TimedOut
from chatroom_lab.master_servers import Server
from chatroom_lab.master_signals import Signals
from chatroom_lab.master_waits import now

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable, Iterator

STEP_LIMIT = 20.0   # how long a command may take
ASK_AGAIN = 0.25    # the pause before a read is repeated
SCRIPT_ERRORS = ("Invalid command: ", "Invalid count: ", "Invalid pid: ", "Invalid port: ")


def decoded(data):      # type: (bytes) -> str
    return data.decode("utf-8", "replace")


def encoded(text):      # type: (bytes | str) -> bytes
    return text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")


class Uncheckable(LabError):
    """A line that is valid, but not at this place of a checked script."""


class Checked(Master):
    """What the four labs share."""

    paces_counts = False
    without_relays = "; the grader's `--faults crash` writes scripts that run here"

    def __init__(self, options, signals, checker):  # type: (Namespace, Signals, Checker) -> None
        super(Checked, self).__init__(options, signals)
        self.checker = checker
        self.answers = Answers()
        self.line = b""
        self.step = checker.previous
        self.has_failed = False
        self.has_had_fault = False
        self.is_waiting = False     # for the turn of the current line
        self.error_violates = CONFORMANCE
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
                              "the checker can't tell what correct servers do with it here: remove this line, or"
                              " the line `# check`")
        if command.verb not in ("sleep", "start", "add_replica"):   # these have their own limits
            self.deadline = min(self.end_of_run, now() + STEP_LIMIT)
        self.is_waiting = True
        super(Checked, self).before(command)
        self.await_turn(self.step)
        self.check_running()
        self.check_answers()
        if self.has_failed:
            raise AlreadyReported(b"Master or testcase error!")
        self.is_waiting = False
        self.has_had_fault |= bool(self.step.fault)
        self.checker.now = now()
        self.checker.attempt = 0
        self.checker.apply(self.step)

    def start_failed(self, pid):    # type: (int) -> None
        super(Checked, self).start_failed(pid)
        if not self.has_had_fault:
            self.error_violates = STARTS

    def spawn(self, command):   # type: (Command) -> Server
        server = super(Checked, self).spawn(command)    # type: Server
        server.on_send = self.answers.sent
        server.on_line = functools.partial(self.answers.received, server.pid)
        return server

    def server(self, pid, awake=True):      # type: (int, bool) -> Server
        """A doomed server takes requests even if it is dead. They are lost then."""
        is_doomed = pid in self.checker.doomed and pid in self.servers
        server = self.servers[pid] if is_doomed else super(Checked, self).server(pid, awake)    # type: Server
        return server

    def over_command(self, server, exchange):   # type: (Server, Callable[[Connection], object]) -> object
        if server.pid not in self.checker.doomed:
            return super(Checked, self).over_command(server, exchange)
        try:
            return server.command and exchange(server.command)
        except Disconnected:
            return None

    def advice(self, line, error):      # type: (bytes, LabError) -> object
        return error.hint if isinstance(error, Uncheckable) else super(Checked, self).advice(line, error)

    def await_turn(self, step):     # type: (Step) -> None
        """Waits for what the checker takes for granted at this step."""

    def check_running(self):    # type: () -> None
        for pid in sorted(self.checker.up - set(self.checker.armed) - self.checker.doomed):
            self.server(pid, awake=False)

    def check_answers(self):    # type: () -> None
        """Looks at what has arrived, since an answer that waits there would pass for that to the next question."""
        for server in self.servers.values():
            if server.command and not server.command.is_closed():
                server.command.fill()
        self.answers.check()

    def read(self, ask, command):   # type: (Callable[[Command], None], Command) -> None
        first_reply = None
        with self.holding() as replies:
            while True:
                asked = self.checker.now = now()
                del replies[:]
                ask(command)
                first_reply = first_reply or now()
                try:
                    if not self.has_failed:
                        self.answers.check()
                        self.checker.observe(self.step, [decoded(reply) for reply in replies])
                    return
                except Violation as violation:
                    if not violation.grace or asked >= first_reply + violation.grace:
                        raise
                self.checker.attempt += 1
                self.idle(ASK_AGAIN)
                self.check_answers()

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
        if self.journal.has_failure or text.startswith(SCRIPT_ERRORS):
            self.has_failed = True
            super(Checked, self).fail(message, hint, status)
            return
        parts = [text, texts.label(encoded(hint))]
        self.report(Violation(self.checker.liveness if text == "Timeout!" else self.error_violates, ": ".join(
            part for part in parts if part not in ("", "Timeout!", "Master or testcase error!"))))

    def report(self, violation):    # type: (Violation) -> None
        if self.has_failed:
            return
        self.has_failed = True
        self.status = max(self.status, 1)
        detail = texts.label(encoded(violation.detail))
        self.journal.record(journal.VIOLATION, "%d %s %s" % (self.at, violation.name, detail))
        if violation.is_safety:
            self.journal.record(journal.UNSAFE)
        if self.is_waiting:
            self.timeline.step(self.at, self.line + b" (not run: a check before it failed)")
        place = "line %d" % self.at if self.at else "the script"
        self.print_stderr("%s violates %s: %s" % (place, violation.name, detail))

    def finish(self):   # type: () -> None
        """Every step has waited for its own replies."""
        try:
            self.check_running()
            self.check_answers()
        except Violation as violation:
            self.report(violation)
        except LabError as error:
            self.fail(error.message, error.hint)
