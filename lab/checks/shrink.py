"""Shrinks a failing script by delta debugging.

The simulator's shrinker tries thousands of plans, one after the other. Here a run takes half a minute,
but mostly waits. So each *round* runs many candidates at once, and the next one begins with the removals
that have worked, taken together. A candidate is a set of the script's line numbers.
"""
from checks.chain import ChainChecker
from checks.chat import ChatChecker
from checks.commit import CommitChecker
from checks.model import Step
from checks.paxos import PaxosChecker

MYPY = False
if MYPY:
    from typing import Iterable, Iterator

CHECKERS = {"chain": ChainChecker, "chat": ChatChecker, "commit": CommitChecker, "paxos": PaxosChecker}
BLOCKS = 8      # into how many parts a script is cut, before single lines are tried


class Shrinker(object):
    """Proposes candidates, and is told how they ran."""

    def __init__(self, lab, lines):     # type: (str, list[str]) -> None
        """`lines` end with the one that has failed."""
        self.lab = lab
        self.steps = {at: Step(line) for at, line in enumerate(lines) if not line.startswith("#")}
        self.scenarios = [at for at, line in enumerate(lines) if at and line.startswith("#")]
        self.failing = [frozenset(self.steps)]      # the shortest first
        self.passing = []   # type: list[frozenset[int]]

    def best(self):     # type: () -> frozenset[int]
        return self.failing[0]

    def lines(self, candidate):     # type: (frozenset[int]) -> list[str]
        return [self.steps[at].line for at in sorted(candidate)]

    def failed(self, candidate, steps):     # type: (frozenset[int], int) -> frozenset[int]
        """Notes that a candidate has failed after so many steps, and returns those."""
        needed = frozenset(sorted(candidate)[:steps])
        self.failing.append(needed)
        self.failing.sort(key=len)
        return needed

    def passed(self, candidate):    # type: (frozenset[int]) -> None
        self.passing.append(candidate)

    def candidates(self, count):    # type: (int) -> list[frozenset[int]]
        """Returns at most so many for the next round, and none if nothing is left to try."""
        found = []      # type: list[frozenset[int]]
        for guess in self.guesses():
            candidate = self.allowed(guess)
            if max(self.best()) not in candidate or len(candidate) >= len(self.best()):
                continue
            if candidate not in found and not any(candidate <= passing for passing in self.passing):
                found.append(candidate)
        return found[:count]

    def allowed(self, guess):   # type: (Iterable[int]) -> frozenset[int]
        """Also removes the steps that needed the removed ones, so that correct servers pass every candidate."""
        checker = CHECKERS[self.lab]()
        rule = {at for at, step in self.steps.items() if step.line == "vote length"}    # the servers keep to it
        return frozenset(at for at in sorted(rule.union(guess)) if checker.take(self.steps[at]))

    def guesses(self):      # type: () -> Iterator[frozenset[int]]
        best = self.best()
        last = max(best)
        combined = best
        for other in self.failing[1:]:
            if last in self.allowed(combined & other):
                combined &= other
                yield combined
        # Most violations need only their own read. Others need one to compare it with.
        reads = [at for at in sorted(best) if self.steps[at].is_read and at != last]
        bases = [best.difference(reads), best.difference(reads[:-2]), best]
        for base in bases:
            yield base
            for begin in self.scenarios[:0:-1]:
                yield base.difference(at for at in range(self.scenarios[0], begin)
                                      if at in base and self.steps[at].verb != "addReplica")
        for base in bases:
            for part in self.parts(sorted(base)[:-1]):
                yield base.difference(part)

    def parts(self, places):    # type: (list[int]) -> Iterator[list[int]]
        """Yields what might go: a server, blocks of the steps after the first starts, and single steps."""
        for server in sorted({self.steps[at].server for at in places} - {-1}):
            yield [at for at in places if self.steps[at].server == server]
        rest = [at for at in places if not self.scenarios or at > self.scenarios[0]]
        for size in (len(rest) // 2, -(-len(rest) // BLOCKS)):
            for begin in range(0, len(rest), max(size, 1)):
                yield rest[begin:begin + size]
        for at in places:
            yield [at]
