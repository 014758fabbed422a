"""The checker of chain replication.

Updates come one at a time, so the script alone says what the history is. Only an update whose head dies may be
*in doubt*: it counts if a reply shows it before the script goes on, and is lost otherwise.

Replicas may take silence for a crash. A link is therefore held only during one update and one further step.
For the same reason, a delay can split the chain, which explains lost updates and stale reads.
"""
import re

from chatroom_lab.checks import model
from chatroom_lab.checks.garbling import garbling_hint
from chatroom_lab.checks.model import Checker, Step, Violation, direction_of, quoted

PROPAGATION = "update-propagation"
LINEARIZABLE = "linearizable"
PROGRESS = "progress"

GRACE = 2.0     # seconds beyond the course's pause, for a busy machine
STABLE_GRACE = 4.0      # includes that pause, which an acknowledgement cuts short

RECEIVING = "crashAfterReceiving"
SENDING = "crashAfterSending"
UPDATES = ("add", "delete")


def formatted(history):     # type: (list[Step]) -> str
    return "<%s>" % "".join("<%s>" % ":".join([step.verb] + step.words) for step in history)


def garbled_update(text, right):    # type: (str, str) -> str
    """Compares the first updates of two histories, if quoting them hides the difference."""
    found, wanted = text.partition(">")[0], right.partition(">")[0]
    return garbling_hint(found, [wanted]) if found[:30] == wanted[:30] else ""


def urls(history, song):    # type: (list[Step], str) -> list[str]
    """Returns the reply to `get` after 0, 1, 2, ... updates."""
    found = ["NONE"]
    for step in history:
        url = step.words[1] if step.verb == "add" else "NONE"
        found.append(url if step.words[0] == song else found[-1])
    return found


class Update(object):
    """An update, and what is known of its way through the chain."""

    def __init__(self, step, chain):    # type: (Step, list[int]) -> None
        self.step = step
        self.chain = chain
        self.acknowledgers = set()      # type: set[int]
        self.is_under_fault = False     # a `release`, or the `kill` of a doomed replica, is still to come
        self.is_in_doubt = False
        self.is_lost = False


class ChainChecker(Checker):
    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.history = []       # type: list[Step]
        self.requested = []     # type: list[Step]  # also the updates that were lost
        self.update = Update(self.previous, [])     # the last one
        self.visible = 0        # how many updates have taken effect, as `ack` and `get` have shown
        # The lengths of the speculative and the stable history in each replica's last snapshot.
        self.shown = {}         # type: dict[int, tuple[int, int]]

    def chain(self):    # type: () -> list[int]
        """Returns the ids from head to tail."""
        return sorted(self.up, reverse=True)

    def links(self):    # type: () -> list[tuple[int, int]]
        """Returns each replica with its successor."""
        return list(zip(self.chain(), self.chain()[1:]))

    # What a script may do

    def allows(self, step):     # type: (Step) -> bool
        if step.verb == "release":
            return Checker.allows(self, step)
        if self.update.is_under_fault:
            return self.allows_under_fault(step)
        if step.verb in UPDATES:
            return bool(self.up)
        if self.holds:
            return False
        if step.verb == "kill" and step.after:
            return Checker.allows(self, step) and self.allows_arming(step.server, step)
        if self.doomed:
            return False    # the chain may change at any moment
        if step.verb in (RECEIVING, SENDING):
            position = int(step.words[0])
            return position < len(self.up) and self.allows_arming(self.chain()[position], step)
        if step.is_read:
            return bool(self.up)
        return not self.armed and self.allows_at_rest(step)

    def allows_at_rest(self, step):     # type: (Step) -> bool
        if step.verb == "crash":
            return len(self.up) > max(1, int(step.words[0]))
        if step.verb == "kill":
            return len(self.up) > 1 and step.server in self.up
        if step.verb == "hold":
            return not step.after and (direction_of(step) in self.links() or direction_of(step)[::-1] in self.links())
        return step.verb in ("addReplica", "sleep")

    def allows_under_fault(self, step):     # type: (Step) -> bool
        kills = step.verb == "kill" and not step.after and step.server in self.up
        if self.doomed:
            return kills and step.server in self.doomed
        return self.previous.verb in UPDATES and (kills or step.verb == "snapshot")

    def allows_arming(self, server, step):      # type: (int, Step) -> bool
        """Whether a replica still survives the next update, and that is sure to reach every crash point."""
        deaths = self.deaths()
        position = self.chain().index(server)
        if deaths[position]:
            return False
        deaths[position] = step.verb
        # A replica sends nothing if it is the tail, which it may be once the doomed have died.
        if all(deaths) or [death for death in deaths if death != "kill"][-1] == SENDING:
            return False
        return not {RECEIVING, SENDING}.intersection(deaths[reach(deaths):])

    def deaths(self):   # type: () -> list[str | None]
        """Returns for each position the command by which it dies in the next update, if it does."""
        verbs = dict.fromkeys(self.doomed, "kill")
        verbs.update((server, step.verb) for server, step in self.armed.items())
        return [verbs.get(server) for server in self.chain()]

    # What a step does

    def apply(self, step):      # type: (Step) -> None
        if self.ends_doubt(step):
            self.lose_update()
        if step.verb == "addReplica":
            self.starts.append(len(self.starts))
            self.up.add(self.starts[-1])
        elif step.verb == "crash":
            self.remove(self.chain()[int(step.words[0])])
        elif step.verb in (RECEIVING, SENDING):
            self.armed[self.chain()[int(step.words[0])]] = step
        elif step.verb in UPDATES:
            self.begin_update(step)
        else:
            if self.holds and step.verb == "kill" and step.server == max(self.up):
                self.update.is_in_doubt = not self.update.acknowledgers
            Checker.apply(self, step)
        self.previous = step
        if not (self.doomed or self.holds):
            self.update.is_under_fault = False

    def begin_update(self, step):   # type: (Step) -> None
        deaths = self.deaths()
        self.history.append(step)
        self.requested.append(step)
        self.update = Update(step, self.chain())
        self.update.is_under_fault = bool(self.doomed or self.holds)
        self.update.is_in_doubt = reach(deaths) < len(deaths)
        if deaths[0] == RECEIVING:
            self.lose_update()
        for server in list(self.armed):
            self.remove(server)

    def ends_doubt(self, step):     # type: (Step) -> bool
        return self.update.is_in_doubt and not self.update.is_under_fault and not step.is_read

    def lose_update(self):      # type: () -> None
        self.history.pop()
        self.update.is_in_doubt = False
        self.update.is_lost = True

    def is_held_back(self):     # type: () -> bool
        """Whether the last update can't have reached the tail yet."""
        return self.update.is_under_fault and not self.holds.isdisjoint(self.links())

    def awaits_ack(self):   # type: () -> bool
        """Whether the head that got the last update is up, and has not acknowledged it."""
        return any(head in self.up - self.update.acknowledgers for head in self.update.chain[:1])

    # Replies

    def acknowledge(self, server, outcome):     # type: (int, str) -> None
        """Judges an `ack`. A replica that has inherited the update from a dead head may send one too."""
        update = self.update
        if outcome != "commit":
            raise Violation(model.CONFORMANCE, "replica %d has sent %s, not `ack commit`"
                            % (server, quoted("ack " + outcome)), is_safety=True)
        if server not in update.chain or server in update.acknowledgers:
            raise Violation(model.CONFORMANCE, "replica %d has sent `ack commit`, but no update awaits it" % server)
        claim = "replica %d has acknowledged %s" % (server, quoted(update.step.line))
        if any(other > server for other in self.up.intersection(update.chain) - self.doomed):
            raise Violation(model.CONFORMANCE, claim + ", but is not the head")
        if update.is_lost or self.is_held_back():
            raise Violation(LINEARIZABLE, claim + ", which has not reached the tail")
        update.acknowledgers.add(server)
        update.is_in_doubt = False
        if server == update.chain[0]:   # reads wait for this one, but may overlap that of an heir
            self.visible = len(self.history)

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        if step.verb == "get":
            self.check_url(step.words[0], replies[0])
            return
        for server, reply in zip(self.chain(), replies):
            self.check_snapshot(server, reply)
        due = self.history[:-1] if self.update.is_in_doubt else self.history
        for server in self.chain():
            speculative, _ = self.shown[server]
            if speculative < len(due):
                had_it = server in self.update.chain and speculative < self.visible
                raise Violation(PROPAGATION, "the speculative history of replica %d lacks %s"
                                % (server, self.entry(speculative)), 0 if had_it else GRACE)
        for server in self.chain():
            _, stable = self.shown[server]
            if stable < len(due):
                had_it = server in self.update.acknowledgers and stable < self.visible
                raise Violation(PROGRESS, "the stable history of replica %d lacks %s"
                                % (server, self.entry(stable)), 0 if had_it else STABLE_GRACE)

    def check_url(self, song, url):     # type: (str, str) -> None
        possible = urls(self.history, song)[self.visible:]
        right = possible[-2:] if self.update.is_in_doubt else possible[-1:]
        if url not in right:
            is_invented = url not in urls(self.requested, song)
            raise Violation(LINEARIZABLE, "the tail, replica %d, has %s for %s, not %s%s"
                            % (min(self.up), quoted(url), song, quoted(right[-1]),
                               garbling_hint(url, urls(self.requested, song))), GRACE if url in possible else 0,
                            is_safety=is_invented or self.has_no_peers() and url not in possible)
        self.visible += possible.index(url)
        if url != right[0]:
            self.update.is_in_doubt = False

    def check_snapshot(self, server, reply):    # type: (int, str) -> None
        """Judges what holds at any time: both histories are prefixes of the right one, and never shrink."""
        prefixes = [formatted(self.history[:length]) for length in range(len(self.history) + 1)]
        found = [prefix for prefix in prefixes if reply.startswith(prefix)]
        if not found:
            raise Violation(PROPAGATION, "the speculative history of replica %d %s" % (server, self.difference(reply)),
                            is_safety=self.is_corrupt(reply))
        rest = reply[len(found[-1]):]
        if rest not in prefixes:
            raise Violation(PROGRESS, "the stable history of replica %d %s" % (server, self.difference(rest)),
                            is_safety=self.is_corrupt(reply))
        lengths = (prefixes.index(found[-1]), prefixes.index(rest))
        for name, length, earlier in zip(("speculative", "stable"), lengths, self.shown.get(server, lengths)):
            if length < earlier:
                raise Violation(PROPAGATION, "the %s history of replica %d has lost %s"
                                % (name, server, self.entry(length)), is_safety=self.has_no_peers())
        if rest == prefixes[-1] and self.is_held_back():
            raise Violation(PROPAGATION, "the stable history of replica %d has %s, which has not reached the tail"
                            % (server, self.entry(len(self.history) - 1)))
        self.shown[server] = lengths
        if len(self.history) in lengths:
            self.update.is_in_doubt = False

    def is_corrupt(self, reply):    # type: (str) -> bool
        """Whether a snapshot is malformed, or a history has an update more often than it was requested."""
        histories = re.match(r"<((?:<[^<>]*>)*)><((?:<[^<>]*>)*)>\Z", reply)
        requested = formatted(self.requested)
        return not histories or any(history.count(entry) > requested.count(entry)
                                    for history in histories.groups() for entry in re.findall("<[^<>]*>", history))

    def entry(self, index):     # type: (int) -> str
        return "update %d, %s" % (index + 1, quoted(self.history[index].line))

    def difference(self, text):     # type: (str) -> str
        """Says where a history departs from the right one."""
        for length in range(len(self.history), 0, -1):
            common = formatted(self.history[:length])[:-1]
            if text.startswith(common):
                rest, right = text[len(common):], formatted(self.history[length:])[1:]
                return "goes on with %s after update %d, not with %s%s" % (
                    quoted(rest), length, quoted(right), garbled_update(rest, right))
        right = formatted(self.history)
        return "begins with %s, not with %s%s" % (quoted(text), quoted(right), garbled_update(text, right))


def reach(deaths):      # type: (list[str | None]) -> int
    """Returns how many positions an update is sure to reach. Once a survivor has it, it reaches all."""
    if not deaths[0]:
        return len(deaths)
    if deaths[0] != SENDING or "kill" in deaths:
        return 1
    return 2 if deaths[1] else len(deaths)
