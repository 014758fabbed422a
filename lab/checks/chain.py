"""The checker of chain replication, under crashes that leave a replica with the whole history."""
from checks.model import Checker, Step, Violation, quoted

PROPAGATION = "update-propagation"
LINEARIZABLE = "linearizable"
PROGRESS = "progress"

GRACE = 2.0     # seconds beyond the course's pause, for a busy machine

RECEIVING = "crashAfterReceiving"
SENDING = "crashAfterSending"


class ChainChecker(Checker):
    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.history = []       # type: list[str]
        self.playlist = {}      # type: dict[str, str]

    def chain(self):    # type: () -> list[int]
        """Returns the ids from head to tail."""
        return sorted(self.up, reverse=True)

    def allows(self, step):     # type: (Step) -> bool
        if step.verb in ("add", "delete"):
            return bool(self.up) and (step.verb == "add" or step.words[0] in self.playlist)
        if step.verb in (RECEIVING, SENDING):
            return self.allows_arming(step.verb, int(step.words[0]))
        if self.armed:
            return False    # positions must not shift before the update
        if step.verb == "crash":
            return len(self.up) > max(1, int(step.words[0]))
        return bool(self.history) if step.is_read else step.verb in ("addReplica", "sleep")

    def allows_arming(self, point, position):   # type: (str, int) -> bool
        chain = self.chain()
        last = len(chain) - (2 if point == SENDING else 1)      # the tail sends no update on
        if position > last or chain[position] in self.armed or len(chain) - len(self.armed) < 2:
            return False
        # Two may crash in one update only if the head stays to send it again.
        return not self.armed or position > 0 and chain[0] not in self.armed

    def apply(self, step):      # type: (Step) -> None
        self.previous = step
        if step.verb == "addReplica":
            self.starts.append(len(self.starts))
            self.up.add(self.starts[-1])
        elif step.verb == "crash":
            self.remove(self.chain()[int(step.words[0])])
        elif step.verb in (RECEIVING, SENDING):
            self.armed[self.chain()[int(step.words[0])]] = step
        elif step.verb in ("add", "delete"):
            self.update(step)

    def update(self, step):     # type: (Step) -> None
        at_head = self.armed.get(self.chain()[0])
        for server in list(self.armed):
            self.remove(server)
        if at_head and at_head.verb == RECEIVING:
            return      # the update dies with the head
        self.history.append("<%s>" % ":".join([step.verb] + step.words))
        if step.verb == "add":
            self.playlist[step.words[0]] = step.words[1]
        else:
            del self.playlist[step.words[0]]

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        if step.verb == "get":
            url = self.playlist.get(step.words[0], "NONE")
            if replies[0] != url:
                raise Violation(LINEARIZABLE, "the tail, replica %d, has %s for %s, not %s"
                                % (min(self.up), quoted(replies[0]), step.words[0], quoted(url)), GRACE)
            return
        history = "<%s>" % "".join(self.history)
        shown = list(zip(self.chain(), replies))
        for server, reply in shown:
            if not reply.startswith(history):
                raise Violation(PROPAGATION, "the speculative history of replica %d is not %s" % (server, history),
                                GRACE)
        for server, reply in shown:
            if reply != 2 * history:
                raise Violation(PROGRESS, "the stable history of replica %d is not %s" % (server, history), GRACE)
