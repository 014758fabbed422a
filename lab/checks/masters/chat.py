"""The master of a checked script in the chat lab.

While it waits, it *probes*: it asks the servers `alive` or `get`, and has the replies judged, but not printed.
"""
import contextlib
import re
import time

from chatroom_lab import journal, texts
from chatroom_lab.checks.chat import MOST_BYTES, MOST_TEXTS, REPLIES, SENDS, ChatChecker, texts_of
from chatroom_lab.checks.masters.base import ASK_AGAIN, Checked, decoded, encoded
from chatroom_lab.checks.model import REPAIRS, Step, Violation
from chatroom_lab.master_commands import Command
from chatroom_lab.master_constants import CONNECT_AFTER
from chatroom_lab.master_errors import LabError, TimedOut
from chatroom_lab.master_signals import Signals
from chatroom_lab.master_waits import now

MYPY = False
if MYPY:
    from argparse import Namespace
    from typing import Callable, Iterator

REPAIR = 1.5        # the assignment's second, and time for what was stuck in the old links to drain
SILENCE = 2.0       # a fault lasts until all have noticed it, so that none does so after the repair
REPLY_LIMIT = 5.0


class CheckedChat(Checked):
    lists_peers = False     # it is the checker that judges `alive`

    def __init__(self, options, signals):   # type: (Namespace, Signals) -> None
        self.chat = ChatChecker()
        Checked.__init__(self, options, signals, self.chat)
        self.repair_at = 0.0

    def parse(self, line):      # type: (bytes) -> object
        if line.split()[1:2] != [b"burst"]:
            return super(CheckedChat, self).parse(line)
        found = re.match(br"\S+\s+burst\s+([0-9]{1,9})\s+([0-9]{1,9})\s+\w+\Z", line)
        if not found or not 1 <= int(found.group(1)) <= MOST_TEXTS or int(found.group(2)) > MOST_BYTES:
            raise LabError(b"Invalid command: " + line, "expected `ID burst COUNT BYTES WORD`, for 1 to %d texts of"
                           " at most %d bytes" % (MOST_TEXTS, MOST_BYTES))
        return super(CheckedChat, self).parse(line.replace(b"burst", b"broadcast", 1))

    def await_turn(self, step):     # type: (Step) -> None
        self.give_time(self.chat.previous)
        if self.chat.comes_at_once(step):
            return
        self.chat.deadlines.set_due(self.quiet_at)
        if step.verb == "burst" and self.chat.previous.verb in SENDS:
            self.probe_while(self.chat.owed, "get")
            return
        self.watch(max(self.quiet_at, self.repair_at) if step.verb in REPAIRS else self.quiet_at)
        # A read can be repeated. Any other step would take away the grace of what is still owed.
        if not step.is_read:
            self.settle()

    def give_time(self, step):      # type: (Step) -> None
        """Notes how long the servers have for the step that was just taken."""
        if step.verb == "start":
            self.quiet_at = max(now(), self.chat.now + CONNECT_AFTER)
        elif step.verb in REPAIRS:
            self.quiet_at = now() + REPAIR
        elif step.fault or step.verb in SENDS:
            self.quiet_at = now() + 1.0
        if step.verb in REPAIRS.values():
            self.repair_at = now() + SILENCE

    def watch(self, until):     # type: (float) -> None
        """Waits, and meanwhile probes the views."""
        while now() + ASK_AGAIN < until and not self.has_failed:
            self.idle(ASK_AGAIN)
            for pid in sorted(self.chat.awake()):
                if now() < until:
                    self.probe(pid, "alive")
        if not self.has_failed:
            self.idle(until - now())

    def settle(self):   # type: () -> None
        self.probe_while(self.chat.owes_view, "alive")
        self.probe_while(self.chat.owed, "get")

    def probe_while(self, owes, verb):      # type: (Callable[[int], object], str) -> None
        """Probes the servers until none owes anything. The checker's deadlines bound that."""
        while not self.has_failed:
            for pid in filter(owes, sorted(self.chat.awake())):
                self.probe(pid, verb)
            if not any(map(owes, self.chat.awake())):
                return
            self.idle(ASK_AGAIN)

    def probe(self, pid, verb):     # type: (int, str) -> None
        reply = self.ask(pid, encoded(verb), b"messages" if verb == "get" else b"alive")
        try:
            if reply is not None:
                self.chat.observe(Step("%d %s" % (pid, verb)), [decoded(reply)])
        except Violation as violation:
            if not violation.grace:
                raise

    def ask(self, pid, request, kind):      # type: (int, bytes, bytes) -> bytes | None
        self.chat.now = now()
        with self.promptly(pid, "answered `%s`" % decoded(request)):
            reply = super(CheckedChat, self).ask(pid, request, kind)    # type: bytes | None
        self.chat.check_delay(pid, decoded(request), now() - self.chat.now)
        return reply

    @contextlib.contextmanager
    def promptly(self, pid, action):    # type: (int, str) -> Iterator[None]
        seconds = REPLY_LIMIT + self.chat.deadlines.slack
        asked_at = time.time()      # the grader may run under Python 2, which has no monotonic clock
        end_of_step = self.deadline
        self.deadline = self.limit(seconds)
        try:
            yield
        except TimedOut:
            if now() >= end_of_step:
                raise
            if not self.has_failed:
                self.journal.record(journal.UNANSWERED, "%f" % asked_at)
            raise Violation(REPLIES, "server %d has not %s within %.0f s%s"
                            % (pid, action, seconds, texts.label(self.partial_replies([pid]))))
        finally:
            self.deadline = end_of_step

    def alive(self, command):   # type: (Command) -> None
        self.read(super(CheckedChat, self).alive, command)

    def broadcast(self, command):   # type: (Command) -> None
        for text in texts_of(self.step):
            with self.promptly(command.pid, "read a broadcast"):
                super(CheckedChat, self).broadcast(command._replace(text=encoded(text)))

    def sleep(self, command):   # type: (Command) -> None
        self.watch(now() + command.ms / 1000.0)
        self.settle()
