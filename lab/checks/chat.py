"""The chat's checker: FIFO broadcast and failure detection, under crashes, pauses and cut links.

A *life* is one run of a server, numbered by its place among all starts. The master gives each step its
second before the next, except that broadcasts follow each other, and a crash follows them, at once.
"""
from checks.model import Checker, Step, Violation, entries, quoted

NO_CREATION = "1-no-creation"
NO_DUPLICATION = "2-no-duplication"
FIFO = "3-fifo"
INCARNATION_ORDER = "4-incarnation-order"
OWN_MESSAGES = "5-own-messages"
VALIDITY = "6-validity"
PREFIX = "7-prefix"
EMPTY_START = "8-empty-start"
REPLIES = "9-replies"
COMPLETENESS = "10-completeness"
ACCURACY = "11-accuracy"

GRACE = 1.0         # seconds beyond the handout's, for a busy machine
LINK_GRACE = 3.0    # a link that comes up may also have to wait for the next dial


class Broadcast(object):
    def __init__(self, step, life, sessions, audience):     # type: (Step, int, dict[int, int], set[int]) -> None
        self.text = step.text
        self.sender = step.server
        self.life = life
        self.sessions = sessions    # for each life that it was sent to, the number of their session
        self.audience = audience    # the lives that may get it
        self.must_arrive = True

    def name(self):     # type: () -> str
        return "%s from server %d" % (quoted(self.text), self.sender)


class ChatChecker(Checker):
    liveness = REPLIES

    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.lives = {}         # type: dict[int, int]
        # Each working link with its session, which is numbered by the step that began it.
        self.sessions = {}      # type: dict[tuple[int, int], int]
        self.steps = 0
        self.broadcasts = []    # type: list[Broadcast]
        self.under_way = []     # type: list[Broadcast]
        self.logs = {}          # type: dict[int, list[str]]
        # The working links that `alive` has shown, and how often one of those then went missing.
        self.confirmed = set()  # type: set[tuple[int, int]]
        self.flaps = 0

    def allows(self, step):     # type: (Step) -> bool
        if step.verb == "start" and (self.paused or self.cuts):
            return False    # messages of two lives could wait side by side, in no order
        if step.verb == "broadcast":
            # A log must show which broadcast each entry is.
            is_new = all(each.text != step.text for each in self.broadcasts)
            is_traceable = "," not in step.text and (is_new or step.line == self.previous.line)
            return is_traceable and step.server in self.awake()
        return step.server in self.awake() if step.is_read else Checker.allows(self, step)

    def apply(self, step):      # type: (Step) -> None
        Checker.apply(self, step)
        self.steps += 1
        if step.verb == "broadcast":
            sessions = {self.lives[to]: self.sessions[step.server, to] for to in self.neighbours(step.server)}
            sent = Broadcast(step, self.lives[step.server], sessions, {self.lives[each] for each in self.up})
            self.broadcasts.append(sent)
            self.under_way.append(sent)
            return
        if step.verb == "start":
            self.lives[step.server] = len(self.starts)
        for sent in self.under_way:
            sent.must_arrive = sent.sender in self.up
        self.under_way = []
        links = [(one, other) for one in self.up for other in self.neighbours(one)]
        self.sessions = {link: self.sessions.get(link, self.steps) for link in links}
        self.confirmed.intersection_update(links)

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        if step.verb == "alive":
            self.check_view(step.server, entries(replies[0]))
        else:
            self.check_log(step.server, entries(replies[0]))

    def check_view(self, server, listed):   # type: (int, list[str]) -> None
        view = [each for each in range(self.size) if str(each) in listed]
        if listed != [str(each) for each in view]:
            raise Violation(REPLIES, "server %d lists %s: expected ids of the grid, ascending and each once"
                            % (server, quoted(",".join(listed))))
        for other in sorted(set(view) - self.reachable({server})):
            state = "down" if other not in self.up else "paused" if other in self.paused else "cut off"
            raise Violation(COMPLETENESS, "server %d still lists server %d, which is %s" % (server, other, state),
                            GRACE)
        for other in sorted(self.neighbours(server) - set(view)):
            if (server, other) in self.confirmed:
                self.flaps += 1     # the first may be the machine's fault
                self.confirmed.clear()
            raise Violation(ACCURACY, "server %d does not list server %d, which is up and reachable"
                            % (server, other), LINK_GRACE if self.flaps < 2 else 0)
        self.confirmed.update((server, other) for other in self.neighbours(server))

    def check_log(self, server, texts):     # type: (int, list[str]) -> None
        life = self.lives[server]
        log = self.identify(server, texts)
        for place, later in enumerate(log):
            for earlier in self.broadcasts[:self.broadcasts.index(later)]:
                if earlier.sender == later.sender and earlier not in log[:place]:
                    self.check_overtaking(server, earlier, later, earlier in log)
        for place, text in enumerate(self.logs.get(life, [])):
            if texts[place:place + 1] != [text]:
                raise Violation(REPLIES, "entry %d in the log of server %d was %s, and no longer is"
                                % (place + 1, server, quoted(text)))
        self.logs[life] = texts
        for sent in self.broadcasts:
            if sent.must_arrive and life in sent.sessions and sent not in log:
                raise Violation(OWN_MESSAGES if sent.life == life else VALIDITY,
                                "server %d lacks %s" % (server, sent.name()), GRACE)

    def identify(self, server, texts):      # type: (int, list[str]) -> list[Broadcast]
        """Returns the broadcast behind each entry of a log."""
        log = []    # type: list[Broadcast]
        for text in texts:
            same = [sent for sent in self.broadcasts if sent.text == text]
            if not same:
                raise Violation(NO_CREATION, "server %d has %s, which nobody broadcast" % (server, quoted(text)))
            if self.lives[server] not in same[0].audience:
                raise Violation(EMPTY_START, "server %d has %s, which is older than its start"
                                % (server, same[0].name()))
            if texts.count(text) > len(same):
                raise Violation(NO_DUPLICATION, "server %d has %s %d times: expected %d"
                                % (server, same[0].name(), texts.count(text), len(same)))
            log.append(next(sent for sent in same if sent not in log))
        return log

    def check_overtaking(self, server, earlier, later, has_earlier):
        # type: (int, Broadcast, Broadcast, bool) -> None
        """A sender's broadcast may only pass an earlier one that was lost with a session."""
        life = self.lives[server]
        pair = (server, later.name(), quoted(earlier.text))
        if has_earlier:
            raise Violation(FIFO if earlier.life == later.life else INCARNATION_ORDER,
                            "server %d has %s before the earlier %s" % pair)
        if life in later.sessions and earlier.sessions.get(life) == later.sessions[life]:
            raise Violation(FIFO if earlier.must_arrive else PREFIX, "server %d has %s, but not the earlier %s" % pair)
