"""The checker of three-phase commit, under crashes, crash points and total failures.

Where the handout leaves a choice, so does this: a song may have several possible URLs until a reply
shows one, and a script names no role while solutions may differ on who has it.
"""
from checks.model import Checker, Step, Violation, quoted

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

PARTICIPANT_POINTS = ("crashBeforeVote", "crashAfterVote", "crashAfterAck")
COORDINATOR_POINTS = ("crashVoteREQ", "crashPartialPreCommit", "crashPartialCommit")


class Expected(object):
    """The possible values of something, the property that any other breaks, and why."""

    def __init__(self, values, name, reason):   # type: (set[str], str, str) -> None
        self.values = values
        self.name = name
        self.reason = reason


class Transaction(object):
    def __init__(self, step, old_urls, outcomes):   # type: (Step, set[str], Expected) -> None
        self.command = "`%s %s`" % (step.verb, step.text)
        self.song = step.words[0]
        self.urls = {"abort": old_urls, "commit": {step.words[1] if step.verb == "add" else NONE}}
        self.outcomes = outcomes
        self.is_held = False    # its `ack` waits for the last server to fail

    def expected_urls(self):    # type: () -> Expected
        outcomes = self.outcomes
        return Expected({url for outcome in outcomes.values for url in self.urls[outcome]}, outcomes.name,
                        "%s must %s, since %s" % (self.command, either(outcomes.values), outcomes.reason))


class CommitChecker(Checker):
    liveness = TERMINATION

    def __init__(self):     # type: () -> None
        Checker.__init__(self)
        self.votes_by_length = False
        self.coordinator = None     # type: int | None
        self.objector = None        # type: int | None
        self.playlist = {}          # type: dict[str, Expected]
        self.transaction = None     # type: Transaction | None
        # The servers that crash in that transaction, and whether it is sure to reach their crash points.
        self.victims = {}           # type: dict[int, Step]
        self.reaches_points = False
        # For each song, the servers that have been up since its last transaction.
        self.witnesses = {}         # type: dict[str, set[int]]
        # The servers that were up during or after the last transaction. Any may pass for the last to fail.
        self.recent = set()         # type: set[int]
        self.is_blocked = False     # all servers have failed, and some of those are not back

    def addressed(self, step):      # type: (Step) -> Step
        """Returns a step with the id in place of -1, where that is known and matters."""
        if step.line.startswith("-1") and step.verb not in ("add", "delete") and self.coordinator is not None:
            return Step("%d %s %s" % (self.coordinator, step.verb, step.text))
        return step

    def allows(self, step):     # type: (Step) -> bool
        step = self.addressed(step)
        if step.verb == "sleep":
            return True
        if step.verb == "vote" and step.server < 0:
            return not self.starts
        if step.verb == "start":
            # New servers join in the order of their ids, before anything else happens.
            is_next = self.transaction is None and self.starts == sorted(self.up) == list(range(step.server))
            return Checker.allows(self, step) and not self.is_prepared() and (is_next or step.server in self.starts)
        if self.is_blocked:
            is_alone = self.previous.verb == "start" and len(self.up) == 1
            return step.verb == "add" and step.server < 0 and is_alone and not self.up & self.recent
        if step.verb in ("add", "delete"):
            return step.server < 0 and bool(self.up) and (step.verb == "add" or step.words[0] in self.playlist)
        if step.verb in ("get", "crash"):
            return step.server in self.up and not self.is_prepared()
        return self.allows_preparing(step)

    def is_prepared(self):      # type: () -> bool
        """Whether a vote or a crash point waits for the next transaction."""
        return bool(self.armed) or self.objector is not None

    def allows_preparing(self, step):   # type: (Step) -> bool
        staying = self.up - set(self.armed)
        if self.coordinator is None or step.server not in staying:
            return False
        if step.verb == "vote":
            return not self.votes_by_length and not self.is_prepared()
        if step.server == self.coordinator:
            named = {int(word) for word in step.words if word.isdigit()}
            return (step.verb in COORDINATOR_POINTS and len(staying) > 1 and self.objector is None
                    and named <= self.up - {step.server})
        # `crashBeforeVote` came in the same year as the vote by length.
        is_known = self.votes_by_length or step.verb != "crashBeforeVote"
        return step.verb in PARTICIPANT_POINTS and is_known and len(staying) > 1

    def apply(self, step):      # type: (Step) -> None
        step = self.addressed(step)
        Checker.apply(self, step)
        if step.verb == "vote" and step.server < 0:
            self.votes_by_length = step.words == ["length"]
        elif step.verb == "vote":
            self.objector = step.server
        elif step.verb in PARTICIPANT_POINTS + COORDINATOR_POINTS:
            self.armed[step.server] = step
        elif step.verb in ("add", "delete"):
            self.begin(step)
        if self.starts:
            self.is_blocked = not self.up or self.is_blocked and not self.recent <= self.up
        if not self.is_blocked:
            self.recent |= self.up
        for servers in self.witnesses.values():
            servers &= self.up
        self.elect()

    def elect(self):    # type: () -> None
        if self.is_blocked or not self.up:
            self.coordinator = None
        elif len(self.up) == 1:
            self.coordinator = min(self.up)
        elif self.coordinator is not None and self.coordinator not in self.up:
            # Solutions differ on whether a server that has recovered gets its turn at once.
            self.coordinator = min(self.up) if min(self.up) > self.coordinator else None

    def begin(self, step):      # type: (Step) -> None
        song = step.words[0]
        self.reaches_points = len(self.armed) == 1 and not self.objectors(step) and not self.is_void(step)
        self.transaction = Transaction(step, self.expected(song).values, self.outcomes(step))
        self.transaction.is_held = self.is_blocked
        self.playlist[song] = self.transaction.expected_urls()
        self.witnesses[song] = set(self.up)
        if not self.is_blocked:
            self.recent = set(self.up)
        self.victims = dict(self.armed)
        self.objector = None
        for server in self.victims:
            self.remove(server)

    def expected(self, song):   # type: (str) -> Expected
        return self.playlist.get(song) or Expected({NONE}, VALIDITY, "nobody has added it")

    def is_void(self, step):    # type: (Step) -> bool
        """Whether a step may delete a song that is not there, which a coordinator is free to refuse."""
        return step.verb == "delete" and NONE in self.expected(step.words[0]).values

    def objectors(self, step):  # type: (Step) -> list[int]
        if self.votes_by_length and step.verb == "add":
            return [server for server in sorted(self.up) if len(step.words[1]) > server + SHORT_URL]
        return [] if self.objector is None else [self.objector]

    def outcomes(self, step):   # type: (Step) -> Expected
        """Returns how the transaction of this step may end."""
        points = {armed.verb: armed for armed in self.armed.values()}
        for server in self.objectors(step):
            return Expected({"abort"}, VALIDITY, "server %d votes NO" % server)
        if "crashBeforeVote" in points:
            return Expected({"abort"}, VALIDITY, "server %d never votes" % points["crashBeforeVote"].server)
        if "crashVoteREQ" in points:
            return Expected({"abort"}, TERMINATION, "no survivor has a pre-commit")
        if self.is_blocked or len(self.armed) > 1 or "crashAfterVote" in points or self.is_void(step):
            return Expected({"abort", "commit"}, AGREEMENT, "it is atomic")
        if "crashPartialPreCommit" in points and not points["crashPartialPreCommit"].words:
            return Expected({"abort"}, TERMINATION, "no survivor has a pre-commit")
        if points:
            return Expected({"commit"}, TERMINATION, "a survivor has a pre-commit")
        return Expected({"commit"}, NON_TRIVIALITY, "all servers that are up vote YES")

    def acknowledge(self, server, outcome):     # type: (int, str) -> None
        transaction = self.transaction
        if transaction is None or outcome not in transaction.urls:
            return      # the courses' masters do not read the outcome
        if self.previous.verb not in ("add", "delete") and not transaction.is_held:
            return      # a server that recovers may repeat an older one
        transaction.is_held = False
        claim = "server %d says `ack %s`" % (server, outcome)
        if outcome == "commit" and self.is_blocked and self.previous.verb == "add":
            raise Violation(LAST_TO_FAIL, claim + " after a total failure, before the last server to fail is back")
        if outcome not in transaction.outcomes.values:
            raise Violation(transaction.outcomes.name, "%s, but %s" % (claim, transaction.expected_urls().reason))
        transaction.outcomes = Expected({outcome}, ACKNOWLEDGED, claim)
        self.playlist[transaction.song] = transaction.expected_urls()

    def observe(self, step, replies):   # type: (Step, list[str]) -> None
        step = self.addressed(step)
        song = step.words[0]
        url = replies[0]
        expected = self.expected(song)
        if url not in expected.values:
            has_recovered = step.server not in self.witnesses.get(song, self.up)
            raise Violation(DURABILITY if has_recovered else expected.name, "server %d has %s for %s%s, not %s: %s" % (
                step.server, quoted(url), song, " after its restart" if has_recovered else "",
                either({quoted(each) for each in expected.values}), expected.reason), GRACE)
        if len(expected.values) > 1:
            self.playlist[song] = Expected({url}, AGREEMENT, "server %d has shown that" % step.server)


def either(values):     # type: (set[str]) -> str
    return " or ".join(sorted(values))
