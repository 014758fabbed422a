"""What all checkers share: the steps of a script, the grid that they make, and violations."""
import re

from chatroom_lab.checks import FAULTS

# The handout's commands, replies and crash points. No simulated server can break these.
CONFORMANCE = "conformance"

REPAIRS = {"resume": "pause", "heal": "cut", "release": "hold"}


class Violation(Exception):
    """A broken property. With `grace`, a server is merely late so far, and has so many more seconds.

    `is_safety` says that no delay can explain it, not even one that makes servers suspect each other. It then
    counts on an overloaded machine too.
    """

    def __init__(self, name, detail, grace=0.0, is_safety=False):   # type: (str, str, float, bool) -> None
        Exception.__init__(self, name, detail)
        self.name = name
        self.detail = detail
        self.grace = grace
        self.is_safety = is_safety


class Step(object):
    """A valid line of a script. `server` is -1 if it names none, or the coordinator."""

    def __init__(self, line):   # type: (str) -> None
        parts = re.match(r"(?:(-?[0-9]+)\s+)?(\S+)\s?(.*)", line)
        assert parts, "a step is not blank"
        self.line = line
        self.server = int(parts.group(1) or -1)
        self.verb = parts.group(2)
        self.text = parts.group(3)
        self.words = self.text.split()
        self.is_read = self.verb in ("get", "alive", "snapshot")
        # The kind of fault that it makes or repairs, and after how many messages that strikes.
        self.fault = next((kind for kind in FAULTS if self.verb.startswith(kind)), REPAIRS.get(self.verb))
        self.after = int(self.words[-1]) if self.fault and "after" in self.words else 0
        if self.verb == "kill" and "writing" in self.words:
            self.after = 1      # a write, which dooms the server just as a message does


class Checker(object):
    """Follows the servers and links of a script. Each lab adds its own commands and properties."""

    liveness = "progress"   # the property that a command breaks if it never ends

    def __init__(self):     # type: () -> None
        self.size = 0
        self.up = set()         # type: set[int]
        self.paused = set()     # type: set[int]
        self.cuts = set()       # type: set[frozenset[int]]
        self.holds = set()      # type: set[tuple[int, int]]  # (from, to)
        # The servers under `kill after`. They count as up until a `kill`, but may die at any moment.
        self.doomed = set()     # type: set[int]
        # The servers that are to crash at a step of the protocol, each with that command.
        self.armed = {}         # type: dict[int, Step]
        self.starts = []        # type: list[int]
        self.previous = Step("begin")
        self.now = 0.0      # when the master took this step, or last repeated it
        self.attempt = 0    # how often it has repeated this read

    def allows(self, step):     # type: (Step) -> bool
        """Whether every correct server copes with this step now. That never depends on replies."""
        if step.verb == "start":
            return step.server not in self.up and self.size in (0, int(step.words[0]))
        if step.verb == "crash":
            return step.server in self.up - self.doomed
        if step.verb == "kill" and not step.after:
            return step.server in self.up
        if step.verb in ("pause", "kill"):
            return step.server in self.awake() - self.doomed
        if step.verb == "resume":
            return step.server in self.paused
        if step.verb == "cut":
            return len(step.words) == 1 and link_of(step) <= self.up and link_of(step) not in self.cuts
        if step.verb == "heal":
            return len(step.words) == 1 and link_of(step) in self.cuts
        if step.verb == "hold":
            return len(link_of(step) & self.up) == 2 and direction_of(step) not in self.holds
        if step.verb == "release":
            return direction_of(step) in self.holds
        return step.verb == "sleep"

    def apply(self, step):      # type: (Step) -> None
        """Notes a step that the master is about to take."""
        self.previous = step
        if step.verb == "start":
            self.size = int(step.words[0])
            self.up.add(step.server)
            self.starts.append(step.server)
        elif step.verb == "kill" and step.after:
            self.doomed.add(step.server)
        elif step.verb in ("crash", "kill"):
            self.remove(step.server)
        elif step.verb == "pause":
            self.paused.add(step.server)
        elif step.verb == "resume":
            self.paused.remove(step.server)
        elif step.verb == "cut":
            self.cuts.add(link_of(step))
        elif step.verb == "heal":
            self.cuts.remove(link_of(step))
        elif step.verb == "hold":
            self.holds.add(direction_of(step))
        elif step.verb == "release":
            self.holds.remove(direction_of(step))

    def take(self, step):       # type: (Step) -> bool
        """Applies a step if it is allowed, and returns whether it was."""
        allowed = self.allows(step)
        if allowed:
            self.apply(step)
        return allowed

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        """Judges the lines that the master prints for a read. Raises Violation."""
        raise NotImplementedError

    def remove(self, server):   # type: (int) -> None
        self.up.remove(server)
        self.paused.discard(server)
        self.doomed.discard(server)
        self.armed.pop(server, None)

    def has_no_peers(self):     # type: () -> bool
        """Whether only one server has ever run, so that none can have been suspected wrongly."""
        return len(set(self.starts)) == 1

    def awake(self):    # type: () -> set[int]
        return self.up - self.paused

    def neighbours(self, server):   # type: (int) -> set[int]
        """Returns a server, and those with which it has a working link."""
        return {other for other in self.linked(server) if self.holds.isdisjoint([(server, other), (other, server)])}

    def linked(self, server):   # type: (int) -> set[int]
        """Returns a server's neighbours, and those with which its link is held: that may still carry something."""
        if server not in self.awake():
            return {server}
        return {other for other in self.awake() if frozenset((server, other)) not in self.cuts}

    def reachable(self, servers):   # type: (set[int]) -> set[int]
        """Returns these servers, and all that can hear of them, even if only through others."""
        wider = servers.union(*map(self.linked, servers))
        return servers if wider == servers else self.reachable(wider)


def link_of(step):      # type: (Step) -> frozenset[int]
    return frozenset((step.server, int(step.words[0])))


def direction_of(step):     # type: (Step) -> tuple[int, int]
    return step.server, int(step.words[0])


def entries(reply):     # type: (str) -> list[str]
    """Returns the list in a reply such as `messages A,B`."""
    text = reply.strip().partition(" ")[2]
    return text.split(",") if text else []


def quoted(text):       # type: (str) -> str
    return '"%s"' % (text if len(text) <= 60 else "%s...%s" % (text[:30], text[-25:]))
