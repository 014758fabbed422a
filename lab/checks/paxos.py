"""The checker of the Paxos lab, under crashes, crash points, pauses and partitions.

It assumes no leader, and lets a server show its log with holes. A server that missed decisions in a
fault may wait for the next decision before it catches up.
"""
from checks.model import Checker, Step, Violation, entries, link_of, quoted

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
        self.after = after  # the words whose slots were final before it was sent
        # The servers that can have heard of it.
        self.witnesses = set()      # type: set[int]
        self.is_acknowledged = False
        self.is_safe = False    # no fault was near, so it must be decided without being sent again


class PaxosChecker(Checker):
    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.messages = {}      # type: dict[str, Message]
        self.era = 0
        self.caught_up = False  # the majority must know every decision
        # The last log of each life of a server, and the last one that had all messages.
        self.logs = {}          # type: dict[tuple[int, int], list[str]]
        self.complete = []      # type: list[str]

    def majority(self):     # type: () -> set[int]
        """Returns the servers that must make progress: a majority with all its links, and no others."""
        for server in self.awake():
            side = self.reachable({server})
            staying = side - set(self.armed)
            if 2 * len(staying) > self.size and all(self.neighbours(each) == side for each in side):
                return staying
        return set()

    def allows(self, step):     # type: (Step) -> bool
        # An armed server may die at any time, or never if it does not get to lead. `crash` settles that.
        if step.verb == "crash":
            return step.server in self.awake()
        if step.verb == "msg":
            known = self.messages.get(step.words[0])
            is_traceable = "," not in step.text and (known is None or known.word == step.words[1])
            return is_traceable and step.server in self.awake()
        if step.verb == "waitForAck":
            awaited = self.messages.get(step.words[0])
            if awaited and step.server < 0:
                return awaited.is_safe and awaited.era == self.era
            return bool(awaited) and step.server in self.majority()
        if step.verb in ("get", "pause") + ACCEPTOR_POINTS + LEADER_POINTS:
            return step.server in self.awake() and step.server not in self.armed
        return Checker.allows(self, step)

    def apply(self, step):      # type: (Step) -> None
        was_quiet = self.previous.is_read
        Checker.apply(self, step)
        if step.verb in ACCEPTOR_POINTS + LEADER_POINTS:
            self.armed[step.server] = step
        if step.verb == "msg" and step.words[0] not in self.messages:
            self.messages[step.words[0]] = Message(step.words[1], self.era, self.complete)
            is_calm = self.caught_up or self.era == len(self.starts)
            self.messages[step.words[0]].is_safe = is_calm
        if step.verb == "msg":
            self.messages[step.words[0]].is_safe &= step.server in self.majority()
        if step.verb in ("msg", "waitForAck"):
            message = self.messages[step.words[0]]
            message.witnesses |= {step.server} & self.up
            if step.verb == "waitForAck" and message.era == self.era and not self.armed:
                self.caught_up = True
        elif step.verb not in ("get", "sleep"):
            self.era += 1
            is_harmless = step.verb == "start" or step.verb == "crash" and was_quiet
            self.caught_up = self.caught_up and is_harmless and self.majority() == self.up and bool(self.up)
        # A repaired link may still deliver what was sent by a server that has failed since.
        repaired = set(link_of(step)) if step.verb == "heal" else {step.server} if step.verb == "resume" else set()
        for message in self.messages.values():
            message.witnesses = self.reachable(message.witnesses | repaired)

    def acknowledge(self, server, number):      # type: (int, str) -> None
        message = self.messages.get(number)
        if message is None:
            raise Violation(VALIDITY, "server %d acknowledges message %s, which nobody sent" % (server, number))
        self.check_quorum(message, ACKNOWLEDGED, "server %d acknowledges message %s" % (server, number))
        message.is_acknowledged = True

    def check_quorum(self, message, name, claim):   # type: (Message, str, str) -> None
        if 2 * len(message.witnesses) <= self.size:
            raise Violation(name, "%s, which has reached at most %d of %d servers: a decision needs a majority"
                            % (claim, len(message.witnesses), self.size))

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        server = step.server
        log = entries(replies[0])
        for word in log:
            self.check_entry(server, log, word)
        life = (server, self.starts.count(server))
        for word in lacking(log, self.logs.get(life, [])):
            raise Violation(AGREEMENT, "server %d had %s in its log, and no longer has" % (server, quoted(word)))
        for (other, _), theirs in sorted(self.logs.items()):
            for here, there in zip(shared(log, theirs), shared(theirs, log)):
                if here != there:
                    raise Violation(AGREEMENT, "server %d has %s before %s, but server %d had the opposite order"
                                    % (server, quoted(here), quoted(there), other))
        self.logs[life] = log
        if len(log) == len(self.messages):
            self.complete = log
        if self.caught_up and server in self.majority():
            self.check_caught_up(server, log)

    def check_entry(self, server, log, word):   # type: (int, list[str], str) -> None
        claim = "server %d has %s" % (server, quoted(word))
        sent = [message for message in self.messages.values() if message.word == word]
        if not sent:
            raise Violation(VALIDITY, claim + ", which nobody sent")
        if log.count(word) > len(sent):
            raise Violation(ORDER, "%s %d times: expected once for each id, so %d"
                            % (claim, log.count(word), len(sent)))
        if len(sent) == 1:
            self.check_quorum(sent[0], AGREEMENT, claim)
            for older in lacking(log[:log.index(word)], shared(sent[0].after, log)):
                raise Violation(ORDER, "%s before %s, which was in a log before that was sent" % (claim, quoted(older)))

    def check_caught_up(self, server, log):     # type: (int, list[str]) -> None
        acknowledged = sorted(message.word for message in self.messages.values() if message.is_acknowledged)
        for word in lacking(log, acknowledged):
            raise Violation(DURABILITY, "server %d lacks the acknowledged message %s" % (server, quoted(word)), GRACE)
        for (other, _), theirs in sorted(self.logs.items()):
            for word in lacking(log, theirs):
                raise Violation(ALIKE, "server %d lacks %s, which server %d has shown"
                                % (server, quoted(word), other), GRACE)


def lacking(log, wanted):   # type: (list[str], list[str]) -> list[str]
    return [word for word in wanted if log.count(word) < wanted.count(word)]


def shared(log, other):     # type: (list[str], list[str]) -> list[str]
    """Returns the entries of a log that are surely in the other one too."""
    return [word for word in log if log.count(word) == other.count(word)]
