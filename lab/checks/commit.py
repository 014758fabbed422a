"""The checker of three-phase commit, under crashes, crash points, kills and total failures.

Where the assignment leaves a choice, so does this: a song may have several possible URLs until a reply
shows one, and a script names no role while solutions may differ on who has it.

A server with a crash point or a `kill after` is a *victim* of the next transaction. It is down afterwards,
since the master kills it if it still runs. So who is up never depends on a solution's messages.

The protocol assumes timely failure detection, so a delay can explain most violations, even of agreement.
"""
from chatroom_lab.checks import model
from chatroom_lab.checks.garbling import garbling_hint
from chatroom_lab.checks.model import Checker, Step, Violation, quoted

AGREEMENT = "ac1-agreement"
VALIDITY = "ac3-validity"
NON_TRIVIALITY = "ac4-non-triviality"
TERMINATION = "ac5-termination"
DURABILITY = "durability"
LAST_TO_FAIL = "last-to-fail"
ACKNOWLEDGED = "acknowledged"

GRACE = 2.0     # seconds beyond the course's pause, for a busy machine
NONE = "NONE"
SHORT_URL = 5   # with `vote length`, a server accepts so many characters plus its id

CHANGES = ("add", "delete")
PARTICIPANT_POINTS = ("crashBeforeVote", "crashAfterVote", "crashAfterAck")
COORDINATOR_POINTS = ("crashVoteREQ", "crashPartialPreCommit", "crashPartialCommit")


class Expected(object):
    """The possible values of something, the property that any other breaks, and why."""

    def __init__(self, values, name, reason):   # type: (set[str], str, str) -> None
        self.values = values
        self.name = name
        self.reason = reason


UNKNOWN_SONG = Expected({NONE}, VALIDITY, "nobody has added it")
ANY_OUTCOME = Expected({"abort", "commit"}, AGREEMENT, "it is atomic")


class Transaction(object):
    def __init__(self, step, old_urls, outcomes):   # type: (Step, set[str], Expected) -> None
        self.song = step.words[0]
        self.command = "`%s %s`" % (step.verb, quoted(step.text).strip('"'))
        self.urls = {"abort": old_urls, "commit": {step.words[1] if step.verb == "add" else NONE}}
        self.was_held = False   # it came after a total failure, before the last server to fail was back
        self.objectors = set()  # type: set[int]  # the servers that vote NO
        self.expect(outcomes)

    def expect(self, outcomes):     # type: (Expected) -> None
        self.outcomes = outcomes
        self.result = Expected({url for outcome in outcomes.values for url in self.urls[outcome]}, outcomes.name,
                               "%s must %s, since %s" % (self.command, either(outcomes.values), outcomes.reason))


class CommitChecker(Checker):
    liveness = TERMINATION

    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.votes_by_length = False
        self.coordinator = None     # type: int | None
        self.told_no = set()        # type: set[int]
        self.history = []           # type: list[Transaction]
        # For each server, how many transactions it must have ended.
        self.ended = {}             # type: dict[int, int]
        # The servers that have started since the last transaction.
        self.newcomers = set()      # type: set[int]
        # The last transaction's victims, and the crash points that it is sure to reach.
        self.victims = set()        # type: set[int]
        self.reached = {}           # type: dict[int, Step]
        # From a total failure until all of them are back: the servers that may have failed last.
        self.last_to_fail = set()   # type: set[int]
        self.holds_add = False

        # What replies have shown, on which `allows` must not depend.
        self.announced = None       # type: int | None
        self.owes_ack = None        # type: int | None
        # For each server and song, after how many transactions its reply was last right.
        self.shown = {}             # type: dict[int, dict[str, int]]

    def addressed(self, step):      # type: (Step) -> Step
        """Returns a step with the id in place of -1, where that is known and matters."""
        if step.line.startswith("-1") and step.verb not in CHANGES and self.coordinator is not None:
            return Step("%d %s %s" % (self.coordinator, step.verb, step.text))
        return step

    # What a script may do

    def allows(self, step):     # type: (Step) -> bool
        step = self.addressed(step)
        if step.verb == "sleep" or self.is_redundant(step):
            return True
        if step.verb == "vote" and step.server < 0:
            return not self.starts
        if step.verb == "start":
            # A server without a log can't tell a total failure from the beginning.
            can_join = step.server in self.starts or not self.last_to_fail
            return Checker.allows(self, step) and can_join and not self.is_prepared()
        if self.last_to_fail and (len(self.up) > 1 or self.holds_add):
            return False    # the assignment gives duties only to the first that is back
        if step.verb in CHANGES:
            return step.server < 0 and bool(self.up) and (step.verb == "add" or not self.last_to_fail)
        if step.verb in ("get", "crash", "kill") and not step.after:
            return step.server in self.up and not self.is_prepared()
        return step.server in self.survivors() and not self.last_to_fail and self.allows_preparing(step)

    def is_redundant(self, step):   # type: (Step) -> bool
        """Whether a step kills a victim that is down, as scripts of the other labs do after a `kill after`."""
        return step.verb == "kill" and not step.after and step.server in self.victims - self.up

    def is_prepared(self):      # type: () -> bool
        """Whether a vote, a crash point or a kill waits for the next transaction."""
        return bool(self.armed or self.doomed or self.told_no)

    def survivors(self):    # type: () -> set[int]
        return self.up.difference(self.armed, self.doomed)

    def allows_preparing(self, step):   # type: (Step) -> bool
        """No fault may keep the vote request from a server with a `vote NO`, which might then keep that vote."""
        if step.verb == "kill":
            return not self.told_no
        if self.doomed:
            return False    # roles may change from now on
        if step.verb == "vote":
            return not self.votes_by_length and not self.armed and step.server not in self.told_no
        if step.server == self.coordinator:
            return (point_of(step) in COORDINATOR_POINTS and len(self.up) > 1 and not self.told_no
                    and recipients(step) <= set(range(self.size)) - {step.server})
        return step.verb in PARTICIPANT_POINTS and self.coordinator is not None

    # What follows from it

    def apply(self, step):      # type: (Step) -> None
        step = self.addressed(step)
        if step.is_read or self.is_redundant(step):
            return
        were_up = set(self.up)
        Checker.apply(self, step)
        if step.verb == "vote" and step.server < 0:
            self.votes_by_length = step.words == ["length"]
        elif step.verb == "vote":
            self.told_no.add(step.server)
        elif point_of(step) in PARTICIPANT_POINTS + COORDINATOR_POINTS:
            self.armed[step.server] = step
        elif step.verb in CHANGES:
            self.begin(step)
        elif step.verb == "start":
            self.join(step.server)
        self.elect()
        if not self.up:
            self.last_to_fail = self.last_to_fail or were_up
        elif self.last_to_fail <= self.up:
            self.last_to_fail = set()
            self.holds_add = False
            self.ended.update(dict.fromkeys(self.up, len(self.history)))

    def join(self, server):     # type: (int) -> None
        self.newcomers.add(server)
        self.shown[server] = {}
        if len(self.starts) == 1:   # the courses' masters take that for granted
            self.announced = server
        elif self.announced == server:
            self.announced = None
        if self.owes_ack == server:
            self.owes_ack = None

    def elect(self):    # type: () -> None
        if len(self.up) == 1:
            self.coordinator = min(self.up)
        elif self.last_to_fail or not self.up:
            self.coordinator = None     # the first that was back may keep the role, or hand it over
        elif self.coordinator is not None:
            self.coordinator = next_in_turn(self.up, self.coordinator)

    def begin(self, step):      # type: (Step) -> None
        transaction = Transaction(step, self.expected(step.words[0]).values, self.outcomes(step))
        transaction.was_held = self.holds_add = bool(self.last_to_fail)
        transaction.objectors = self.objectors(step)
        self.history.append(transaction)
        self.owes_ack = self.announced
        self.reached = {server: point for server, point in self.armed.items() if self.reaches(step, point)}
        self.victims = self.up - self.survivors()
        self.told_no = set()
        self.newcomers = set()
        for server in self.victims:
            self.remove(server)

    def objectors(self, step):  # type: (Step) -> set[int]
        if self.votes_by_length and step.verb == "add":
            return {server for server in self.up if len(step.words[1]) > server + SHORT_URL}
        return self.told_no

    def armed_with(self, point):    # type: (str) -> set[int]
        return {server for server, step in self.armed.items() if point_of(step) == point}

    def reaches(self, step, point):     # type: (Step, Step) -> bool
        """Whether the transaction of this step gets to a crash point, whatever the order of its messages."""
        obstacles = self.objectors(step) | self.armed_with("crashBeforeVote") | self.doomed
        if point.server != self.coordinator:
            obstacles |= self.armed_with("crashVoteREQ")
        if point.verb == "crashAfterAck":
            obstacles |= self.armed_with("crashPartialPreCommit")   # nobody may be left to take the acknowledgement
        elif point.verb in PARTICIPANT_POINTS:
            obstacles.discard(point.server)
        return not obstacles

    def outcomes(self, step):   # type: (Step) -> Expected
        """Returns how the transaction of this step may end."""
        for server in sorted(self.objectors(step) - self.doomed):   # those may die too soon to take part
            return Expected({"abort"}, VALIDITY, "server %d votes NO" % server)
        for server in sorted(self.armed_with("crashBeforeVote")):
            return Expected({"abort"}, VALIDITY, "server %d never votes" % server)
        if self.armed_with("crashVoteREQ"):
            return Expected({"abort"}, TERMINATION, "no survivor has a pre-commit")
        if self.doomed or self.last_to_fail and self.votes_by_length and len(step.words[1]) > SHORT_URL:
            return ANY_OUTCOME
        if self.coordinator in self.armed:
            return self.termination(self.armed[self.coordinator])
        return Expected({"commit"}, TERMINATION if self.armed else NON_TRIVIALITY, "all servers that are up vote YES")

    def termination(self, point):   # type: (Step) -> Expected
        """Returns how a transaction may end if all vote YES, and the coordinator then crashes at this point."""
        participants = self.up - {point.server}
        committable = participants - self.armed_with("crashAfterVote")
        if point_of(point) == "crashPartialPreCommit":
            committable &= recipients(point)
        if committable & self.survivors():
            return Expected({"commit"}, TERMINATION, "a survivor has a pre-commit")
        if committable == participants:
            return Expected({"commit"}, TERMINATION, "every server has logged a pre-commit")
        if self.survivors() and not committable:
            return Expected({"abort"}, TERMINATION, "no survivor has a pre-commit")
        return ANY_OUTCOME

    def expected(self, song, count=None):   # type: (str, int | None) -> Expected
        """Returns a song's URL after so many transactions, or after all."""
        return next((each.result for each in reversed(self.history[:count]) if each.song == song), UNKNOWN_SONG)

    def urls_since(self, song, count):      # type: (str, int) -> set[str]
        """Returns the URLs that a song may have after so many transactions or more."""
        later = [each.result.values for each in self.history[count:] if each.song == song]
        return self.expected(song, count).values.union(*later)

    # What servers say

    def missing_reply(self):    # type: () -> str | None
        """Describes what the servers have yet to tell the master, if anything."""
        if self.owes_ack in self.up and not self.last_to_fail:
            return "server %s has sent no `ack` for %s" % (self.owes_ack, self.history[-1].command)
        if self.up and self.announced not in self.up:
            return "no running server has announced itself as the coordinator"
        return None

    def announce(self, server, named):      # type: (int, int) -> None
        claim = "server %d says `coordinator %d`" % (server, named)
        if named != server:
            raise Violation(model.CONFORMANCE, claim + ", but a server announces only itself", is_safety=True)
        if server in self.up and self.coordinator not in (server, None):
            raise Violation(model.CONFORMANCE, "%s, but it is the turn of server %s" % (claim, self.coordinator))
        if server in self.up:   # a victim's last words may be read after those of its successor
            self.announced = server

    def acknowledge(self, server, outcome):     # type: (int, str) -> None
        claim = "server %d says `ack %s`" % (server, outcome)
        was_held = bool(self.history) and self.history[-1].was_held
        if self.owes_ack is None or server != self.owes_ack and not was_held:
            if server in self.newcomers or was_held:
                return      # a server that recovers can't know whether its last `ack` has left
            raise Violation(model.CONFORMANCE, claim + ", but it has no request of the master to answer")
        transaction = self.history[-1]
        if self.last_to_fail.isdisjoint(self.up) and self.holds_add and "commit" in transaction.outcomes.values:
            raise Violation(LAST_TO_FAIL, claim + " after a total failure, before the last server to fail is back")
        if outcome not in transaction.outcomes.values:
            raise Violation(transaction.outcomes.name, "%s, but %s" % (claim, transaction.result.reason),
                            is_safety=outcome == "commit" and server in transaction.objectors)
        transaction.expect(Expected({outcome}, ACKNOWLEDGED, claim))
        self.owes_ack = None

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        server = self.addressed(step).server
        song = step.words[0]
        url = replies[0]
        ended = self.ended[server]
        possible = self.urls_since(song, ended)
        if url not in possible:
            # Waiting can mend an old URL, unless this server has shown a newer one.
            is_behind = url in self.urls_since(song, self.shown[server].get(song, 0))
            expected = self.expected(song, ended if is_behind else None)
            is_new = server in self.newcomers
            added = [new for each in self.history if each.song == song for new in each.urls["commit"]]
            is_invented = url != NONE and url not in added
            hint = garbling_hint(url, added) if is_invented else ""
            raise Violation(DURABILITY if is_new and is_behind else expected.name,
                            "server %d has %s for %s%s, not %s: %s%s" % (
                                server, quoted(url), song, " after its start" if is_new else "",
                                either({quoted(each) for each in possible}), expected.reason, hint),
                            GRACE if is_behind else 0.0, is_safety=is_invented or self.has_no_peers() and not is_behind)
        self.shown[server][song] = ended
        if len(self.expected(song).values) > 1:
            latest = max(at for at, each in enumerate(self.history) if each.song == song)
            if not any(url in self.expected(song, count).values for count in range(ended, latest + 1)):
                self.history[latest].result = Expected({url}, AGREEMENT, "server %d has shown that" % server)


def point_of(step):     # type: (Step) -> str
    """Returns a step's verb, in the usual one of the handout's two spellings."""
    return step.verb.replace("Pretial", "Partial")


def recipients(point):      # type: (Step) -> set[int]
    return {int(word) for word in point.words if word.isdigit()}


def next_in_turn(servers, first):   # type: (set[int], int) -> int
    """Returns the first of these servers from that id on, where 0 follows the highest."""
    return min(servers, key=lambda server: (server < first, server))


def either(values):     # type: (set[str]) -> str
    return " or ".join(sorted(values))
