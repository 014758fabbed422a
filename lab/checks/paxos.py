"""The checker of the Paxos lab.

It assumes no leader. Slots may begin at any number, and have no message or a batch. A message that was
proposed twice may win two. A server that missed decisions in a fault may catch up with the next decision.
"""
import re

from chatroom_lab.checks import model
from chatroom_lab.checks.garbling import garbling_hint
from chatroom_lab.checks.model import Checker, Step, Violation, entries, link_of, quoted

AGREEMENT = "agreement"
VALIDITY = "validity"
ORDER = "order"
ACKNOWLEDGED = "acknowledged"
DURABILITY = "durability"
ALIKE = "alike"

GRACE = 5.0     # seconds beyond the handout's, in which links also come back

ACCEPTOR_POINTS = ("crashAfterP1b", "crashAfterP2b")
LEADER_POINTS = ("crashP1a", "crashP2a", "crashDecision")


class Message(object):
    def __init__(self, word, era, after):   # type: (str, int, list[str]) -> None
        self.word = word
        self.era = era      # how many starts, faults and repairs came before it
        self.after = after  # the longest log before it was sent
        # The servers that can have heard of it.
        self.witnesses = set()      # type: set[int]
        # The life of the server that got it last, and must keep trying.
        self.proposer = (-1, 0)
        self.slots = set()          # type: set[int]
        # Whether it was acknowledged before any fault, which could hide the first of two slots.
        self.is_undisturbed = False


class PaxosChecker(Checker):
    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.messages = {}      # type: dict[str, Message]
        # For each slot, the first message that was acknowledged in it, and all that had been sent by then.
        self.decisions = {}     # type: dict[int, tuple[str, set[str]]]
        self.era = 0
        self.caught_up = False  # the majority must know every decision
        # The last log of each life of a server. Each is a prefix of the longest.
        self.logs = {}          # type: dict[tuple[int, int], list[str]]
        self.longest = []       # type: list[str]
        self.shown_by = -1

    def life(self, server):     # type: (int) -> tuple[int, int]
        return server, self.starts.count(server)

    def dying(self):    # type: () -> set[int]
        """Returns the servers that may die at any time, or never. `crash` or `kill` settles that."""
        return self.doomed.union(self.armed)

    def majority(self):     # type: () -> set[int]
        """Returns the servers that must make progress: a majority with all its links, and no others."""
        for server in self.awake():
            side = self.reachable({server})
            staying = side - self.dying()
            if 2 * len(staying) > self.size and all(self.neighbours(each) == side for each in side):
                return staying
        return set()

    def allows(self, step):     # type: (Step) -> bool
        if step.verb == "crash":
            return step.server in self.awake() - self.doomed
        if step.verb == "msg":
            known = self.messages.get(step.words[0])
            is_traceable = "," not in step.text and (known is None or known.word == step.words[1])
            return is_traceable and step.server in self.awake()
        if step.verb == "waitForAck":
            awaited = self.messages.get(step.words[0])
            if awaited and step.server < 0:
                return awaited.proposer in map(self.life, self.majority())
            return bool(awaited) and step.server in self.majority()
        if step.verb in ("get", "pause") + ACCEPTOR_POINTS + LEADER_POINTS or step.verb == "kill" and step.after:
            return step.server in self.awake() - self.dying()
        return Checker.allows(self, step)

    def apply(self, step):      # type: (Step) -> None
        was_quiet = self.previous.is_read
        Checker.apply(self, step)
        if step.verb in ACCEPTOR_POINTS + LEADER_POINTS:
            self.armed[step.server] = step
        if step.verb == "msg":
            message = self.messages.setdefault(step.words[0], Message(step.words[1], self.era, self.longest))
            message.proposer = self.life(step.server)
        if step.verb in ("msg", "waitForAck"):
            message = self.messages[step.words[0]]
            message.witnesses |= {step.server} & self.up
            if step.verb == "waitForAck" and message.era == self.era and not self.dying():
                self.caught_up = True
        elif step.verb not in ("get", "sleep"):
            self.era += 1
            is_harmless = step.verb == "start" or step.verb == "crash" and was_quiet
            self.caught_up = self.caught_up and is_harmless and self.majority() == self.up and bool(self.up)
        # A repaired link may still deliver what was sent by a server that has failed since.
        repaired = {step.server} if step.verb == "resume" else set()
        if step.verb in ("heal", "release"):
            repaired = set(link_of(step))
        for message in self.messages.values():
            if 2 * len(message.witnesses) <= self.size:
                message.witnesses = self.reachable(message.witnesses | repaired)

    def acknowledge(self, server, text):    # type: (int, str) -> None
        """Judges what follows `ack` in a server's line."""
        if not re.match(r"[0-9]+\s+[0-9]{1,20}\s*\Z", text):
            raise Violation(model.CONFORMANCE, "server %d replies %s: expected `ack ID SLOT`, with two numbers"
                            % (server, quoted("ack " + text)), is_safety=True)
        number = text.split()[0]
        slot = int(text.split()[1])
        claim = "server %d acknowledges message %s" % (server, number)
        message = self.messages.get(number)
        if message is None:
            raise Violation(VALIDITY, claim + ", which nobody sent", is_safety=True)
        self.check_quorum(message, ACKNOWLEDGED, claim)
        first, candidates = self.decisions.setdefault(slot, (number, set(self.messages)))
        if number not in candidates:
            raise Violation(AGREEMENT, "%s in slot %d, in which message %s was acknowledged before that was sent:"
                            " a slot is decided once" % (claim, slot, first), is_safety=True)
        message.slots.add(slot)
        message.is_undisturbed |= message.era == self.era and not self.dying()

    def check_quorum(self, message, name, claim):   # type: (Message, str, str) -> None
        if 2 * len(message.witnesses) <= self.size:
            raise Violation(name, "%s, which has reached at most %d of %d servers: a decision needs a majority"
                            % (claim, len(message.witnesses), self.size), is_safety=True)

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        server = step.server
        if replies[0].rstrip("\r") == "chatLog":
            raise Violation(model.CONFORMANCE, "server %d replies `chatLog`: expected a blank after it" % server,
                            is_safety=True)
        log = entries(replies[0])
        for word in log:
            self.check_entry(server, log, word)
        for word in lacking(log, self.logs.get(self.life(server), [])):
            raise Violation(AGREEMENT, "server %d had %s in its log, and no longer has" % (server, quoted(word)),
                            is_safety=True)
        for place, (here, there) in enumerate(zip(log, self.longest), 1):
            if here != there:
                raise Violation(AGREEMENT, "server %d has %s as entry %d, where server %d has shown %s"
                                % (server, quoted(here), place, self.shown_by, quoted(there)), is_safety=True)
        self.logs[self.life(server)] = log
        if len(log) > len(self.longest):
            self.longest = log
            self.shown_by = server
        self.check_slots(server, log)
        if self.caught_up and server in self.majority():
            self.check_caught_up(server, log)

    def with_word(self, word):      # type: (str) -> list[Message]
        return [message for message in self.messages.values() if message.word == word]

    def check_entry(self, server, log, word):   # type: (int, list[str], str) -> None
        claim = "server %d has %s" % (server, quoted(word))
        sent = self.with_word(word)
        if not sent:
            hint = garbling_hint(word, sorted(message.word for message in self.messages.values()))
            raise Violation(VALIDITY, claim + ", which nobody sent" + hint, is_safety=True)
        if log.count(word) > len(sent):
            raise Violation(ORDER, "%s %d times: expected once for each id, so %d"
                            % (claim, log.count(word), len(sent)), is_safety=True)
        if len(sent) == 1:
            self.check_quorum(sent[0], AGREEMENT, claim)
            for older in lacking(log[:log.index(word)], shared(sent[0].after, log)):
                raise Violation(ORDER, "%s before %s, which was in a log before that was sent" % (claim, quoted(older)),
                                is_safety=True)

    def check_slots(self, server, log):     # type: (int, list[str]) -> None
        """The grace is for an acknowledgement of an earlier slot, which may be on its way."""
        known = [sent[0] for sent in map(self.with_word, log) if len(sent) == 1 and sent[0].is_undisturbed]
        for first, second in zip(known, known[1:]):
            if min(first.slots) > min(second.slots):
                raise Violation(ACKNOWLEDGED, "server %d has %s before %s, but their `ack` lines name slots %d and %d"
                                % (server, quoted(first.word), quoted(second.word), min(first.slots),
                                   min(second.slots)), GRACE)

    def check_caught_up(self, server, log):     # type: (int, list[str]) -> None
        acknowledged = sorted(message.word for message in self.messages.values() if message.slots)
        for word in lacking(log, acknowledged):
            raise Violation(DURABILITY, "server %d lacks the acknowledged message %s" % (server, quoted(word)), GRACE)
        for word in self.longest[len(log):]:
            raise Violation(ALIKE, "server %d lacks %s, which server %d has shown"
                            % (server, quoted(word), self.shown_by), GRACE)


def lacking(log, wanted):   # type: (list[str], list[str]) -> list[str]
    return [word for word in wanted if log.count(word) < wanted.count(word)]


def shared(log, other):     # type: (list[str], list[str]) -> list[str]
    """Returns the entries of a log that are surely in the other one too."""
    return [word for word in log if log.count(word) == other.count(word)]
