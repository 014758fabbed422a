"""The master of a checked script in the chat lab."""
from master import CONNECT_AFTER, Command, Signals, now

from checks.chat import LINK_GRACE, ChatChecker
from checks.masters.base import ASK_AGAIN, Checked
from checks.model import Step

MYPY = False
if MYPY:
    from argparse import Namespace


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
