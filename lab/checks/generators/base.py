"""Generates a script from a seed, as a weighted random walk over a lab's *moves*: faults, requests and reads.

A move writes a few steps. Those that the checker does not allow now, and faults that were not chosen, are left
out, so moves compose in any order. Real servers take seconds for a step, and a script has room for few moves.
Each seed therefore has its own weights, as in swarm testing: it omits some moves, and makes others often.
"""
import bisect
import random

from chatroom_lab.checks import FAULTS
from chatroom_lab.checks.model import Checker, Step

MYPY = False
if MYPY:
    from typing import Callable, Iterable, Sequence, TypeVar
    T = TypeVar("T")

FIRST_PORT = 10000
WORDS = ("amber", "birch", "cedar", "dune", "ember", "fjord", "grove", "heath", "iris", "jade", "kelp", "lark")
SWARM = (0, 1, 1, 3)    # a seed multiplies the weight of each move by one of these
MOST_MOVES = 1000       # ends a walk whose moves write nothing


class Script(object):
    """A script that is being written."""

    def __init__(self, seed, checker):      # type: (int, Checker) -> None
        self.seed = seed
        self.random = random.Random(seed)
        self.checker = checker
        self.lines = []     # type: list[str]
        self.size = 3
        self.count = 0      # makes texts unique
        self.faults = frozenset(FAULTS)
        self.seconds = 0.0      # how long the lines take to run, by `duration`

    def write(self):    # type: () -> list[str]
        raise NotImplementedError

    def duration(self, step):   # type: (Step) -> float
        """Estimates the seconds that a step takes on correct servers, before the checker has applied it."""
        if step.verb == "sleep":
            return int(step.text) / 1000.0
        return 3.0 if step.verb == "start" else 0.0

    def is_handout(self):   # type: () -> bool
        """Whether the script must keep to what the course's own handout says."""
        return self.faults.isdisjoint(["kill", "pause", "cut", "hold"])

    def swarm(self, moves):     # type: (Sequence[tuple[float, T]]) -> list[tuple[float, T]]
        """Returns this seed's weights. The moves take turns at the highest factor, so none is neglected for long."""
        favourite = self.in_turn([at for at, (weight, _) in enumerate(moves) if weight] or [0])
        return [(weight * (max(SWARM) if at == favourite else self.pick(SWARM)), move)
                for at, (weight, move) in enumerate(moves)]

    def walk(self, moves, until):   # type: (Sequence[tuple[float, Callable[[], object]]], float) -> None
        """Makes moves, drawn by their weights, until the script takes so many seconds."""
        for _ in range(MOST_MOVES):
            if self.seconds >= until:
                return
            self.weighted(moves)()

    def in_turn(self, items):   # type: (Sequence[T]) -> T
        """Picks by the seed's remainder, so that seeds in a row have all the items."""
        return items[self.seed % len(items)]

    # Only `random()` gives the same numbers in every version of Python.

    def pick(self, items):      # type: (Sequence[T]) -> T
        return items[int(self.random.random() * len(items))]

    def chance(self, probability):      # type: (float) -> bool
        return self.random.random() < probability

    def weighted(self, choices):    # type: (Sequence[tuple[float, T]]) -> T
        bounds = [0.0]
        for weight, _ in choices:   # `sum` rounds differently from Python 3.12 on
            bounds.append(bounds[-1] + weight)
        return choices[bisect.bisect(bounds, self.random.random() * bounds[-1]) - 1][1]

    def shuffled(self, items):  # type: (Iterable[T]) -> list[T]
        return sorted(items, key=lambda _: self.random.random())

    def servers(self):      # type: () -> list[int]
        """Returns the servers that are awake, in a random order."""
        return self.shuffled(sorted(self.checker.awake()))

    def word(self):     # type: () -> str
        self.count += 1
        return "%s%d" % (self.pick(WORDS), self.count)

    def do(self, *words):   # type: (*object) -> bool
        """Writes a step if it is allowed, and returns whether it was."""
        step = Step(" ".join(map(str, words)))
        if step.verb.startswith(tuple(set(FAULTS) - self.faults)) or not self.checker.allows(step):
            return False
        self.seconds += self.duration(step)
        self.checker.apply(step)
        self.lines.append(step.line)
        return True

    def each(self, servers, *words):    # type: (Iterable[int], *object) -> None
        for server in servers:
            self.do(server, *words)

    def kill_writing(self, server):     # type: (int) -> bool
        """Aims at any of a server's files, or at one that it may write only after another."""
        return self.do(server, "kill", self.pick(["writing", "writing", "writing 1", "writing 2", "writing 3"]))

    def everyone(self, *words):     # type: (*object) -> None
        self.each(sorted(self.checker.up), *words)

    def port(self):     # type: () -> int
        """Each start has a new master port, as in the courses."""
        return FIRST_PORT + len(self.checker.starts)

    def start(self, *servers):      # type: (*int) -> None
        for server in servers:
            self.do(server, "start", self.size, self.port())
