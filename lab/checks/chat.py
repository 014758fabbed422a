"""The chat's checker: FIFO broadcast and failure detection, under crashes, pauses, and cut or held links.

A *life* is one run of a server, numbered by its place among all starts. Unless a step `comes_at_once`, the
master waits for the effects of those before it. Each effect has a deadline, by which every reply is judged.
"""
from chatroom_lab.checks.deadlines import Deadline, Deadlines
from chatroom_lab.checks.garbling import garbling_hint
from chatroom_lab.checks.model import Checker, Step, Violation, entries, quoted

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
SLOW_REPLY = 1.5    # seconds

MOST_TEXTS = 50     # that come at once
MOST_BYTES = 60000  # of a text
HANDOUT_BYTES = 200
BYTES_PER_SECOND = 3e6      # that even a busy machine carries to every peer
HEAVY = 0.5     # the slack from which on heartbeats may be stuck behind other work

SENDS = ("broadcast", "burst")
SERIES = ("start", "broadcast", "cut", "heal", "hold", "release")


def texts_of(step):     # type: (Step) -> list[str]
    """Returns what a step broadcasts. `burst COUNT BYTES WORD` numbers its word, and pads it to that size."""
    if step.verb == "broadcast":
        return [step.text]
    size = int(step.words[1])
    # Long texts have characters of several bytes, so that a server's reads end within some.
    pattern = b"x" if size <= HANDOUT_BYTES else b"x" * 34 + u"\u20ac".encode("utf-8")
    room = max(0, size - len(step.words[2] + ".01"))
    padding = (pattern * (room // len(pattern) + 1))[:room].decode("utf-8", "ignore")
    return ["%s.%02d%s" % (step.words[2], number + 1, padding) for number in range(int(step.words[0]))]


def key_of(text):   # type: (str) -> str
    """Returns the part by which a text is found in a reply, where commas also separate the entries."""
    return text.partition(",")[0]


class Broadcast(object):
    def __init__(self, text, sender, grid):     # type: (str, int, ChatChecker) -> None
        self.text = text
        self.sender = sender
        self.number = len(grid.broadcasts)
        self.life = grid.lives[sender]
        # For each life that it was sent to, the number of their session.
        self.sessions = {grid.lives[to]: grid.sessions[sender, to] for to in grid.neighbours(sender)}
        self.audience = {grid.lives[each] for each in grid.up}      # the lives that may get it
        self.deadline = grid.deadlines.add(GRACE)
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
        self.by_key = {}        # type: dict[str, list[Broadcast]]
        self.under_way = []     # type: list[Broadcast]
        self.logs = {}          # type: dict[int, list[Broadcast]]  # the latest of each life
        self.deadlines = Deadlines()
        # For a server, a peer and the peer's `state`: from when on `alive` must agree with that.
        self.views = {}         # type: dict[tuple[int, int, str], Deadline]

    def allows(self, step):     # type: (Step) -> bool
        if self.doomed and not (step.server in self.doomed and self.comes_at_once(step)):
            return False    # nobody knows who is alive
        if step.verb == "start" and any(to == step.server for _, to in self.holds):
            return False    # the hold, and not the sender, would carry old texts to the new life
        if step.verb == "hold" and step.after:
            return False    # nobody knows when the silence begins
        if step.verb in SENDS:
            # A log must show which broadcast each entry is.
            is_repeated = step.verb == "broadcast" and step.line == self.previous.line
            return step.server in self.awake() and (
                is_repeated or not any(key_of(text) in self.by_key for text in texts_of(step)))
        if step.is_read or step.verb in ("stranger", "flood"):
            return step.server in self.awake()
        return Checker.allows(self, step)

    def comes_at_once(self, step):      # type: (Step) -> bool
        """Whether the master takes this step while the last one is still taking effect."""
        last = self.previous.verb
        if step.verb == "burst":
            has_room = len(self.under_way) + int(step.words[0]) <= MOST_TEXTS
            return has_room and last in SENDS + ("kill", "pause", "cut", "hold")
        if step.verb in ("crash", "kill"):
            return not step.after and (last in SENDS or bool(self.doomed))
        if last == "kill":
            return step.verb == "broadcast" or step.verb == "start" and not self.under_way
        return step.verb == last and last in SERIES

    def apply(self, step):      # type: (Step) -> None
        if not self.comes_at_once(step):
            self.under_way = []
        Checker.apply(self, step)
        self.steps += 1
        if step.verb in SENDS:
            for text in texts_of(step):
                self.send(Broadcast(text, step.server, self))
        elif step.verb == "start":
            self.lives[step.server] = len(self.starts)
        elif step.verb == "flood":
            self.deadlines.slack += 1.0     # a peer that finds the backlog full dials again after a second
        if step.fault or step.verb == "start":
            self.follow_grid()

    def follow_grid(self):      # type: () -> None
        """Updates what is expected after a server or a link has changed."""
        for sent in self.under_way:
            sent.must_arrive = sent.sender in self.up
        links = [(one, other) for one in self.up for other in self.neighbours(one)]
        self.sessions = {link: self.sessions.get(link, self.steps) for link in links}
        views = [(one, other, self.state(one, other)) for one in self.awake() for other in range(self.size)]
        self.views = {view: self.views.get(view) or self.deadlines.add(LINK_GRACE if view[:2] in links else GRACE)
                      for view in views if view[2] != "deaf"}

    def send(self, sent):   # type: (Broadcast) -> None
        self.broadcasts.append(sent)
        self.by_key.setdefault(key_of(sent.text), []).append(sent)
        self.under_way.append(sent)
        self.deadlines.slack += len(sent.text) / BYTES_PER_SECOND

    def state(self, server, peer):      # type: (int, int) -> str
        """Describes a peer. The link counts first, since its repair may deliver the heartbeats of a dead one."""
        if frozenset((server, peer)) in self.cuts:
            return "cut off"
        if (peer, server) in self.holds:
            return "held back"
        if peer not in self.awake():
            return "paused" if peer in self.up else "down"
        # One that can't hear the server may or may not go on talking to it.
        return "deaf" if (server, peer) in self.holds else "up and reachable"

    def owed(self, server):     # type: (int) -> list[Broadcast]
        """Returns what a server must get, and has not shown yet."""
        life = self.lives[server]
        shown = set(self.logs.get(life, []))
        return [sent for sent in self.broadcasts if sent.must_arrive and life in sent.sessions and sent not in shown]

    def owes_view(self, server):    # type: (int) -> bool
        return any(view[0] == server and not deadline.is_met for view, deadline in self.views.items())

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        if step.verb == "alive":
            self.check_view(step.server, entries(replies[0]))
        else:
            self.check_log(step.server, self.identify(step.server, entries(replies[0])))

    def check_delay(self, server, verb, seconds):   # type: (int, str, float) -> None
        if seconds > SLOW_REPLY + self.deadlines.slack:
            slow = Violation(REPLIES, "server %d took %.1f s for `%s`: expected a reply at once"
                             % (server, seconds, verb))
            self.deadlines.lapse(slow, self.now, seconds + GRACE)

    def check_view(self, server, listed):   # type: (int, list[str]) -> None
        if listed != [str(each) for each in range(self.size) if str(each) in listed]:
            raise Violation(REPLIES, "server %d lists %s: expected ids of the grid, ascending, each once, and with"
                            " only a comma between" % (server, quoted(",".join(listed))), is_safety=True)
        late = []
        for peer in range(self.size):
            deadline = self.views.get((server, peer, self.state(server, peer)))
            if deadline and (str(peer) in listed) == ((server, peer) in self.sessions):
                deadline.is_met = self.now >= deadline.due
            elif deadline:
                late.append(self.miss_view(server, peer, deadline))
        if late:
            raise late[0]

    def miss_view(self, server, peer, deadline):    # type: (int, int, Deadline) -> Violation
        is_linked = (server, peer) in self.sessions
        if is_linked:
            verb = "no longer lists" if deadline.is_met else "does not list"
        else:
            verb = "again lists" if deadline.is_met else "still lists"
        violation = Violation(ACCURACY if is_linked else COMPLETENESS,
                              "server %d %s server %d, which is %s" % (server, verb, peer, self.state(server, peer)))
        if deadline.is_met and self.deadlines.slack < HEAVY:
            self.deadlines.lapse(violation, self.now, deadline.grace)
        if deadline.is_met and is_linked:
            deadline.due = self.now     # a busy machine can delay a heartbeat at any time, but can't invent one
        deadline.is_met = False
        return self.deadlines.miss(deadline, violation, self.now)

    def truncation_hint(self, text):    # type: (str) -> str
        intact = text.rstrip(u"\ufffd")     # the cut may have split a character
        for sent in self.broadcasts:
            if 0 < len(intact) < len(sent.text) and sent.text.startswith(intact):
                return ": it is the beginning of a broadcast of %d bytes" % len(sent.text.encode("utf-8"))
        return ""

    def identify(self, server, parts):      # type: (int, list[str]) -> list[Broadcast]
        """Returns the broadcasts in a log that was split at its commas."""
        log = []    # type: list[Broadcast]
        at = 0
        while at < len(parts):
            same = self.by_key.get(parts[at], [])
            end = at + 1 + (same[0].text.count(",") if same else 0)
            text = ",".join(parts[at:end])
            if not same or text != same[0].text:
                hint = self.truncation_hint(text) or garbling_hint(text, [sent.text for sent in self.broadcasts])
                raise Violation(NO_CREATION, "server %d has %s, a text of %d characters, which nobody broadcast%s"
                                % (server, quoted(text), len(text), hint), is_safety=True)
            if self.lives[server] not in same[0].audience:
                raise Violation(EMPTY_START, "server %d has %s, which is older than its start"
                                % (server, same[0].name()), is_safety=same[0].sender == server)
            unseen = [sent for sent in same if sent not in log]
            if not unseen:
                raise Violation(NO_DUPLICATION, "server %d has %s %d times: expected %d"
                                % (server, same[0].name(), parts.count(parts[at]), len(same)), is_safety=True)
            log.append(unseen[0])
            at = end
        return log

    def check_log(self, server, log):   # type: (int, list[Broadcast]) -> None
        life = self.lives[server]
        self.check_order(server, log)
        self.check_gaps(server, set(log))
        for place, sent in enumerate(self.logs.get(life, [])):
            if log[place:place + 1] != [sent]:
                raise Violation(REPLIES, "entry %d in the log of server %d was %s, and no longer is"
                                % (place + 1, server, quoted(sent.text)), is_safety=True)
        self.logs[life] = log
        for sent in self.owed(server):
            lack = Violation(OWN_MESSAGES if sent.life == life else VALIDITY,
                             "server %d lacks %s" % (server, sent.name()))
            raise self.deadlines.miss(sent.deadline, lack, self.now)

    def check_order(self, server, log):     # type: (int, list[Broadcast]) -> None
        latest = {}     # type: dict[int, Broadcast]  # by sender
        for sent in log:
            before = latest.get(sent.sender, sent)
            if before.number > sent.number:
                raise Violation(FIFO if before.life == sent.life else INCARNATION_ORDER,
                                "server %d has %s before the earlier %s" % (server, before.name(), quoted(sent.text)),
                                is_safety=True)
            latest[sent.sender] = sent

    def check_gaps(self, server, log):      # type: (int, set[Broadcast]) -> None
        """A log may lack only the last broadcasts of a session."""
        life = self.lives[server]
        lacking = {}    # type: dict[tuple[int, int], Broadcast]
        for sent in self.broadcasts:
            if life not in sent.sessions:
                continue
            session = (sent.sender, sent.sessions[life])
            if sent not in log:
                lacking.setdefault(session, sent)
            elif session in lacking:
                earlier = lacking[session]
                raise Violation(FIFO if earlier.must_arrive else PREFIX, "server %d has %s, but not the earlier %s"
                                % (server, sent.name(), quoted(earlier.text)), is_safety=sent.life == life)
