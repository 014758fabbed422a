"""Generates the scripts of the commit lab, by a random walk that coverage guides.

A crash and its recovery take 9 s, so ten scripts have room for about as many as the assignment has cases, and
blind walks would miss many. A seed therefore has a share of the cover points. For each, it tries walks on the
checker alone, and keeps the first that gets there, without its detours. Kills during file writes, and then a
blind walk, fill the time that is left.
"""
import copy

from chatroom_lab.checks.commit import CHANGES, COORDINATOR_POINTS, NONE, PARTICIPANT_POINTS, SHORT_URL, CommitChecker
from chatroom_lab.checks.generators.base import WORDS, Script
from chatroom_lab.checks.generators.commit_coverage import SHARES, Coverage
from chatroom_lab.checks.model import Step

MYPY = False
if MYPY:
    from typing import Callable, TypeVar
    T = TypeVar("T")

SECONDS = 66        # how long a script may take
RECOVERY = 9        # and a crash with its recovery
SEARCHES = 4        # attempts to fit a share into that time
TRIES = 400         # walks for one cover point,
STRIDE = 15         # each of so many seconds
LONG_URL = 600      # two of these exceed the usual buffer for one read


class CommitScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.commit = CommitChecker()
        Script.__init__(self, seed, self.commit)
        word = self.pick(WORDS)
        self.songs = [word, word + "2", word.capitalize()]      # a careless search of a log confuses these
        self.size = self.pick([3, 4, 4, 5])

    def duration(self, step):   # type: (Step) -> float
        if step.is_read or step.after:
            return 0.0
        if step.verb in CHANGES:
            has_late_victim = self.commit.doomed or len(self.commit.armed) > 1
            return 4.0 if has_late_victim else 2.0
        return 5.1 if step.verb == "start" else 2.0

    def write(self):    # type: () -> list[str]
        """Reads take no time, so every server is asked for every song wherever the checker allows it."""
        for line in self.search().lines[len(self.lines):]:
            step = Step(line)
            if self.seconds + self.duration(step) > SECONDS and not self.commit.is_prepared():
                break
            if step.verb == "start":
                self.start(step.server)     # pruning has left ports that repeat
            else:
                self.do(line)
            for song in self.songs if self.commit.history else []:
                self.each(self.servers(), "get", song)
        return self.lines

    def search(self):   # type: () -> Walk
        founders, share = self.in_turn(SHARES)
        points = [point for point in share if self.is_possible(point)]
        if "late start" in share and "late start" not in points:
            founders += 1
        for _ in range(SEARCHES):
            walk = Walk(self, self.lines)
            walk.start(*self.shuffled(range(self.size))[:founders])
            walk.add(0)
            for point in self.shuffled(points[:2]) + points[2:]:
                walk = self.extended(walk, point)
            if walk.coverage.points.issuperset(points) and walk.seconds <= SECONDS:
                break
        if walk.seconds <= SECONDS - RECOVERY:
            walk.kill_writers()
        walk.walk(self.swarm(walk.faulty_moves()) + walk.plain_moves(), SECONDS - RECOVERY)
        return walk

    def is_possible(self, point):   # type: (str) -> bool
        """Spares the search for a point that the faults or the rule for voting exclude."""
        missing = [kind for kind in ("crash", "kill") if kind not in self.faults]
        if len(missing) == 2 or any(kind in point for kind in missing) or point in self.beyond_handout():
            return False
        return point != ("delete is vetoed" if self.commit.votes_by_length else "longest URL")

    def beyond_handout(self):   # type: () -> list[str]
        """Returns what a script with crashes alone omits. `crashBeforeVote` came with the vote by length."""
        if "kill" in self.faults:
            return []
        omitted = ["unknown song is deleted", "long URL", "late start"]
        return omitted + ([] if self.commit.votes_by_length else ["crashBeforeVote"])

    def extended(self, prefix, point):      # type: (Walk, str) -> Walk
        """Returns a walk that goes on from the prefix until it covers the point, or the prefix if none is found."""
        if point in prefix.coverage.points or prefix.seconds > SECONDS - 2:
            return prefix
        for _ in range(TRIES):
            walk = prefix.fork()
            moves = walk.faulty_moves() + walk.plain_moves()
            while walk.seconds < prefix.seconds + STRIDE:
                self.weighted(moves)()
                if point in walk.coverage.points:
                    return self.pruned(walk, len(prefix.lines), point)
        return prefix

    def pruned(self, walk, at, point):      # type: (Walk, int, str) -> Walk
        """Removes the lines from that index on which the point does not need."""
        while at < len(walk.lines):
            shorter = Walk(self, walk.lines[:at] + walk.lines[at + 1:])
            if point in shorter.coverage.points and not shorter.commit.is_prepared():
                walk = shorter
            else:
                at += 1
        return walk


class Walk(CommitScript):
    """A candidate for a script, without its reads."""

    def __init__(self, script, prefix):     # type: (CommitScript, list[str]) -> None
        CommitScript.__init__(self, script.seed)
        self.random = script.random
        self.faults = script.faults
        self.coverage = Coverage(self.commit)
        for line in prefix:
            self.do(line)

    def fork(self):     # type: () -> Walk
        """Returns an independent copy, several times faster than `deepcopy` or a replay of the lines."""
        fork = copied(self)
        fork.coverage = copied(self.coverage)
        fork.checker = fork.commit = fork.coverage.checker = copied(self.commit)
        return fork

    def plain_moves(self):      # type: () -> list[tuple[float, Callable[[], None]]]
        return [(4, self.transact), (7, self.join)]

    def faulty_moves(self):     # type: () -> list[tuple[float, Callable[[], None]]]
        return [(4, self.veto), (7, self.fail_coordinator), (2, self.fail_participant), (4, self.fail_several),
                (4, self.kill_in_transaction), (3, self.fail_one), (3, self.fail_all)]

    def do(self, *words):   # type: (*object) -> bool
        step = Step(" ".join(map(str, words)))
        if step.fault and step.fault not in self.faults or not self.commit.allows(step):
            return False
        if self.kind_of(step) in self.beyond_handout():
            return False
        self.coverage.note(step)
        self.seconds += self.duration(step)
        self.commit.apply(step)
        self.lines.append(step.line)
        return True

    def kind_of(self, step):    # type: (Step) -> str
        if step.verb == "delete" and NONE in self.commit.expected(step.text).values:
            return "unknown song is deleted"
        if step.verb == "start" and self.commit.history and step.server not in self.commit.starts:
            return "late start"
        return step.verb

    def participants(self):     # type: () -> list[int]
        return [server for server in self.servers() if server != self.commit.coordinator]

    def some(self, servers):    # type: (list[int]) -> list[int]
        return servers[:self.pick([1, 1, 2, len(servers)])]

    def join(self):     # type: () -> None
        down = set(range(self.size)) - self.commit.up
        self.start(*self.shuffled(sorted(down.intersection(self.commit.starts) or down))[:1])

    def add(self, length):      # type: (int) -> None
        self.do(-1, "add", self.pick(self.songs), ("U%d" % (self.random.random() * 1000)).ljust(length, "x"))

    def transact(self):     # type: () -> None
        song = self.pick(self.songs)
        is_known = NONE not in self.commit.expected(song).values
        if not self.commit.up or self.chance(0.5 if is_known else 0.1) and self.do(-1, "delete", song):
            return
        longest = min(self.commit.up) + SHORT_URL
        if not self.commit.votes_by_length and "long URL" not in self.beyond_handout():
            longest = self.in_turn([12, LONG_URL, 12, 12, 12])
        self.add(self.pick([0, longest]))

    def veto(self):     # type: () -> None
        objectors = self.some(self.servers())
        self.each(objectors, "vote NO")
        if self.chance(0.3):
            self.each(objectors[:1], "crashAfterVote")
        if self.commit.votes_by_length and objectors:
            self.add(min(objectors) + SHORT_URL + 1)
        else:
            self.transact()
        self.follow_up()

    def arm_coordinator(self, point, recipients):   # type: (str, list[int]) -> None
        down = sorted(set(range(self.size)) - self.commit.up) if self.chance(0.4) else []
        if self.commit.coordinator is not None:
            spelling = point.replace("Partial", self.pick(["Partial", "Partial", "Pretial"]))
            self.do(self.commit.coordinator, spelling, *sorted(recipients + down))

    def strike(self):   # type: () -> None
        """Runs the transaction for which faults wait, if the checker has allowed any."""
        if self.commit.is_prepared():
            self.transact()
            self.follow_up()

    def follow_up(self):    # type: () -> None
        """Mostly brings the victims back at once, before a later transaction can mend what they have wrong."""
        if not self.commit.victims:
            self.transact()
        for server in self.shuffled(sorted(self.commit.victims)):
            if self.chance(0.8):
                self.start(server)

    def fail_coordinator(self):     # type: () -> None
        self.arm_coordinator(self.pick(COORDINATOR_POINTS), self.participants()[:self.pick([0, 1, 1, 1, 2])])
        if self.chance(0.3):    # these are among the first messages of the termination protocol
            self.each(self.participants()[:1], "kill after", self.pick([2, 2, 3, 4]))
        self.strike()

    def fail_participant(self):     # type: () -> None
        self.each(self.participants()[:1], self.pick(PARTICIPANT_POINTS))
        self.strike()

    def fail_several(self):     # type: () -> None
        """Those who know the most die with the coordinator, mostly in the phase that decides."""
        victims = self.some(self.participants())[:2]
        for server in victims:
            self.do(server, "crashAfterAck" if self.chance(0.6) else self.pick(PARTICIPANT_POINTS))
        self.arm_coordinator("crashPartialPreCommit" if self.chance(0.5) else self.pick(COORDINATOR_POINTS), victims)
        self.strike()

    def kill_in_transaction(self):      # type: () -> None
        """A coordinator sends three messages to each participant, which sends two."""
        peers = len(self.commit.up) - 1
        for server in self.some(self.servers()) if peers else []:
            self.do(server, "kill after", 1 + self.pick(range(3 * peers if server == self.commit.coordinator else 2)))
        self.strike()

    def kill_writers(self):     # type: () -> None
        """Kills all servers in their writes, so that no peer can replace a lost file. If the coordinator's write comes
        first, the others die while they store its death."""
        if "kill" not in self.faults:
            return
        victims = [server for server in self.servers() if self.kill_writing(server)]
        if victims:
            self.add(0)
            self.start(*victims)

    def fail(self, server):     # type: (int) -> None
        """Mostly kills, which also shows what a server stores only when it is told to crash."""
        for verb in ("kill", "crash") if self.chance(0.8) else ("crash", "kill"):
            if server in self.commit.up:
                self.do(server, verb)

    def fail_one(self):     # type: () -> None
        if self.commit.up:
            self.fail(self.servers()[0])

    def fail_all(self):     # type: () -> None
        for server in self.servers():
            self.fail(server)
            if self.chance(0.3):
                self.transact()
        self.join()
        if self.chance(0.5):
            self.transact()


def copied(original):   # type: (T) -> T
    """Copies an object and its collections. Their items are shared, so a walk never changes one in place."""
    twin = copy.copy(original)
    for name, value in vars(original).items():
        if isinstance(value, (set, list, dict)):
            setattr(twin, name, type(value)(value))
    return twin
