"""Generates a script from a seed, as a few *scenarios*: a fault, work around it, its repair, and reads.

Real servers take seconds for a step, so a script cannot wait for luck as the simulator does. The seed's
remainder picks the first scenario, and any ten seeds in a row therefore have them all. The other
scenarios, the servers' roles and the texts are random. A step that the checker does not allow is left out.
"""
import random

from checks.model import Checker, Step

MYPY = False
if MYPY:
    from typing import Callable, Iterable, Sequence, TypeVar
    T = TypeVar("T")

FIRST_PORT = 10000
WORDS = ("amber", "birch", "cedar", "dune", "ember", "fjord", "grove", "heath", "iris", "jade", "kelp", "lark")


class Script(object):
    """A script that is being written."""

    def __init__(self, seed, checker):      # type: (int, Checker) -> None
        self.seed = seed
        self.random = random.Random(seed)
        self.checker = checker
        self.lines = []     # type: list[str]
        self.size = 3
        self.count = 0      # makes texts unique

    def scenarios(self):    # type: () -> list[Callable[[], None]]
        raise NotImplementedError

    def begin(self):    # type: () -> None
        raise NotImplementedError

    def first_scenario(self):   # type: () -> Callable[[], None]
        return self.scenarios()[self.seed % len(self.scenarios())]

    def write(self):    # type: () -> list[str]
        first = self.first_scenario()
        others = [scenario for scenario in self.scenarios() if scenario != first]
        self.begin()
        self.play(first)
        for scenario in self.sequels(others):
            self.play(scenario)
        return self.lines

    def sequels(self, others):      # type: (list[Callable[[], None]]) -> list[Callable[[], None]]
        return self.shuffled(others)[:2]

    def play(self, scenario):   # type: (Callable[[], None]) -> None
        self.lines.append("# " + scenario.__name__.replace("_", " "))
        scenario()

    # Only `random()` gives the same numbers in every version of Python.

    def pick(self, items):      # type: (Sequence[T]) -> T
        return items[int(self.random.random() * len(items))]

    def shuffled(self, items):  # type: (Iterable[T]) -> list[T]
        return sorted(items, key=lambda _: self.random.random())

    def servers(self):      # type: () -> list[int]
        """Returns the servers that are awake, in a random order."""
        return self.shuffled(sorted(self.checker.awake()))

    def word(self):     # type: () -> str
        self.count += 1
        return "%s%d" % (self.pick(WORDS), self.count)

    def do(self, *words):   # type: (*object) -> None
        line = " ".join(map(str, words))
        if self.checker.take(Step(line)):
            self.lines.append(line)

    def each(self, servers, *words):    # type: (Iterable[int], *object) -> None
        for server in servers:
            self.do(server, *words)

    def everyone(self, *words):     # type: (*object) -> None
        self.each(sorted(self.checker.up), *words)

    def port(self):     # type: () -> int
        """Each start has a new master port, as in the courses."""
        return FIRST_PORT + len(self.checker.starts)

    def start(self, *servers):      # type: (*int) -> None
        for server in servers:
            self.do(server, "start", self.size, self.port())

    def isolate(self, side):    # type: (list[int]) -> None
        for other in sorted(self.checker.up - set(side)):
            self.each(side, "cut", other)

    def heal(self):     # type: () -> None
        for one, other in sorted(sorted(link) for link in self.checker.cuts):
            self.do(one, "heal", other)
