"""Shrinks a failing script by probabilistic delta debugging.

The simulator's shrinker tries thousands of plans, one after the other. Here a run takes half a minute, but
mostly waits, so there is time for a hundred runs, many at once. A *candidate* is a set of the script's line
numbers. Each step has a probability of being needed, which rises when a candidate passes without it, and the
next candidate is the one with the highest expected gain. Those that still run count as passed, so that
concurrent candidates differ.

Real processes race. So a pass proves nothing, and a candidate that fails is run again before it is trusted.
"""
import collections
import itertools
import math

from chatroom_lab.checks.chain import ChainChecker
from chatroom_lab.checks.chat import ChatChecker
from chatroom_lab.checks.commit import CommitChecker
from chatroom_lab.checks.model import Step
from chatroom_lab.checks.paxos import PaxosChecker

MYPY = False
if MYPY:
    from typing import Iterable, Iterator
    Candidate = frozenset[int]

CHECKERS = {"chain": ChainChecker, "chat": ChatChecker, "commit": CommitChecker, "paxos": PaxosChecker}
SHORT = 14          # steps, which a person can follow
MOST_TRIED = 120    # candidates
REPEATS = 2         # further runs of a candidate that has failed
RECURS = 0.9        # the assumed probability that a candidate with all needed steps fails
UNLIKELY = 0.12     # a step that is needed with less probability is left out of every candidate
BOLDNESS = 0.5      # below 1, since one success among the concurrent candidates is enough
FINALISTS = 3
PARTS = 8           # into how many blocks a script is cut
# Later steps depend on these, so blocks keep them. Most of them go with the fault or request that they end.
ENDINGS = ("start", "addReplica", "heal", "resume", "release", "waitForAck")


class Shrinker(object):
    """Proposes candidates, and is told how they ran."""

    def __init__(self, lab, lines):     # type: (str, list[str]) -> None
        """`lines` end with the one that has failed."""
        self.lab = lab
        self.steps = [Step(line) for line in lines if not line.startswith("#")]
        self.whole = frozenset(range(len(self.steps)))
        self.failures = collections.Counter([self.whole])
        self.passed = []    # type: list[Candidate]
        self.running = []   # type: list[Candidate]
        self.tried = set()  # type: set[Candidate]
        self.repaired = {}  # type: dict[Candidate, Candidate]  # caches `allowed`

    def propose(self, explore=True):    # type: (bool) -> Candidate | None
        """Returns a candidate to run, or None if there is none before the next result."""
        base = self.trusted()[0]
        candidate = self.unconfirmed([base]) if base != self.whole or len(base) <= SHORT else None
        if not candidate and explore and len(self.tried) < MOST_TRIED:
            # With nothing new to try, a repeat in advance saves the wait for it.
            shorter = [each for each in self.running if each < base and each not in self.passed]
            candidate = self.most_promising(base) or self.unconfirmed(shorter)
        if candidate:
            self.tried.add(candidate)
            self.running.append(candidate)
        return candidate

    def unconfirmed(self, candidates):      # type: (list[Candidate]) -> Candidate | None
        return next((each for each in candidates if self.runs(each) + self.running.count(each) <= REPEATS), None)

    def note(self, candidate, steps):   # type: (Candidate, int) -> Candidate
        """Notes that a candidate has failed after so many steps, or passed if none. Returns those steps."""
        self.running.remove(candidate)
        taken = frozenset(sorted(candidate)[:steps])
        if taken:
            self.failures.update({taken, candidate})
        else:
            self.passed.append(candidate)
        return taken

    def runs(self, candidate):      # type: (Candidate) -> int
        return self.failures[candidate] + self.passed.count(candidate)

    def best(self):     # type: () -> Candidate
        """Returns the counterexample. Among short ones, failing every time matters more than length."""
        return min(self.failures, key=lambda each: (
            self.failures[each] == 1, max(len(each), SHORT), self.passed.count(each), len(each), sorted(each)))

    def trusted(self):      # type: () -> list[Candidate]
        """Returns the failed candidates, the shortest first, without those that seem to have been lucky."""
        found = [each for each in self.failures if self.passed.count(each) < (1 if len(each) <= SHORT else REPEATS)]
        return sorted(found or [self.whole], key=lambda each: (len(each), sorted(each)))

    def most_promising(self, base):     # type: (Candidate) -> Candidate | None
        needed = self.probabilities(base)
        places = sorted(base)[:-1]
        unlikely = frozenset(at for at in places if needed[at] < UNLIKELY and self.steps[at].verb not in ENDINGS)

        def promise(candidate):     # type: (Candidate) -> float
            removed = base - candidate
            return math.pow(none_needed(removed, needed), BOLDNESS) * len(removed) / (len(candidate) + 1)

        parts = self.parts([at for at in places if at not in unlikely], needed)
        guesses = [base - unlikely.union(part) for part in parts]
        ranked = sorted((self.repaired.get(guess, guess) for guess in guesses), key=promise, reverse=True)
        # Asking the checker is the costly part, so only the first few guesses are compared exactly.
        candidates = (self.allowed(guess) for guess in ranked + [base - {at} for at in places])
        fresh = (each for each in candidates if max(base) in each and each != base and each not in self.tried)
        finalists = list(itertools.islice(fresh, FINALISTS))
        return max(finalists, key=promise) if finalists else None

    def probabilities(self, base):      # type: (Candidate) -> dict[int, float]
        """Returns for each step how likely the failure needs it. A cause is mostly a recent fault or request."""
        spared = {at for other in self.trusted() if max(other) >= max(base) for at in base - other}
        needed = {}
        age = 0
        for at in sorted(base, reverse=True):
            is_cause = not self.steps[at].is_read and self.steps[at].verb not in ENDINGS
            needed[at] = (0.01 + 0.5 * 0.87 ** age) * (1 if is_cause else 0.1) * (0.03 if at in spared else 1)
            age += is_cause
        for removed in sorted((base - each for each in self.passed + self.running), key=len):
            passes = 1 - RECURS * none_needed(removed, needed)
            for at in removed:
                needed[at] /= passes
        return needed

    def parts(self, places, needed):    # type: (list[int], dict[int, float]) -> Iterator[list[int]]
        """Yields what might go: the least needed steps, a block, a kind of step, a server, or a single step."""
        optional = [at for at in places if self.steps[at].verb not in ENDINGS]
        ranked = sorted(optional, key=needed.__getitem__)
        for end in bounds(len(ranked)):
            yield ranked[:end]
        for begin, end in itertools.combinations(bounds(len(optional)), 2):
            yield optional[begin:end]
        for verb in sorted({self.steps[at].verb for at in places}):
            yield [at for at in places if self.steps[at].verb == verb]
        for server in sorted({self.steps[at].server for at in places}):
            yield [at for at in places if self.steps[at].server == server]
        for at in places[:2 * SHORT]:
            yield [at]

    def allowed(self, guess):   # type: (Candidate) -> Candidate
        """Also removes the steps that needed the removed ones, so that correct servers pass every candidate."""
        if guess not in self.repaired:
            checker = CHECKERS[self.lab]()
            kept = []   # type: list[int]
            for at, step in enumerate(self.steps):
                is_wanted = at in guess or step.line == "vote length"   # the servers keep to that rule
                renumbered = self.renumbered(step, kept) if is_wanted else None
                if renumbered and checker.take(renumbered):
                    kept.append(at)
            self.repaired[guess] = self.repaired[frozenset(kept)] = frozenset(kept)
        return self.repaired[guess]

    def lines(self, candidate):     # type: (Candidate) -> list[str]
        kept = sorted(candidate)
        return [step.line for step in [self.renumbered(self.steps[at], kept) for at in kept] if step]

    def renumbered(self, step, kept):   # type: (Step, list[int]) -> Step | None
        """A replica's id counts the `addReplica` before its own. Returns None if a step names one that is gone."""
        if self.lab != "chain" or step.server < 0:
            return step
        added = [at for at, each in enumerate(self.steps) if each.verb == "addReplica"]
        ids = [str(old) for old, at in enumerate(added) if at in kept]
        words = step.line.split()
        for place in (0, 2) if step.fault == "hold" else (0,):
            if words[place] not in ids:
                return None
            words[place] = str(ids.index(words[place]))
        return Step(" ".join(words))


def none_needed(places, needed):    # type: (Iterable[int], dict[int, float]) -> float
    probability = 1.0
    for at in places:
        probability *= 1 - needed[at]
    return probability


def bounds(length):     # type: (int) -> list[int]
    return sorted({length * part // PARTS for part in range(PARTS + 1)})
