"""Generates the scripts of the Paxos lab."""
from checks.generators.base import Script
from checks.model import Step
from checks.paxos import ACCEPTOR_POINTS, PaxosChecker

MYPY = False
if MYPY:
    from typing import Callable


class PaxosScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        Script.__init__(self, seed, PaxosChecker())
        self.numbers = self.shuffled(range(100))
        self.leader = 0     # a guess: many solutions let the lowest id lead, and some the highest

    def scenarios(self):    # type: () -> list[Callable[[], None]]
        return [self.isolated_proposer, self.even_split, self.decision_that_one_hears, self.decision_that_nobody_hears,
                self.crash_in_a_phase, self.paused_proposer, self.two_accepted_values, self.too_few_survivors,
                self.acceptor_with_a_secret, self.changing_majorities]

    def sequels(self, others):      # type: (list[Callable[[], None]]) -> list[Callable[[], None]]
        """Ten scenarios are too few for Paxos, so ten seeds also have all of these, for the other guess."""
        self.leader = self.size - 1
        sequels = [self.decision_that_one_hears, self.restart_of_all, self.rivals_and_repeats, self.isolated_proposer,
                   self.acceptor_with_a_secret]
        return [sequels[(self.seed + self.seed // 10) % len(sequels)]]

    def begin(self):    # type: () -> None
        sizes = {self.even_split: 4, self.too_few_survivors: 4, self.two_accepted_values: 3}
        self.size = sizes.get(self.first_scenario()) or self.pick([3, 3, 3, 3, 5])
        self.start(*range(self.size))

    def propose(self, server, word=None):   # type: (int, str | None) -> int
        number = self.numbers.pop()
        self.do(server, "msg", number, word or self.word())
        return number

    def decide(self, *servers):     # type: (*int) -> None
        for server, number in [(server, self.propose(server)) for server in servers]:
            # Sending it again would hide a proposer that gives up.
            needs_no_help = self.checker.allows(Step("-1 waitForAck %d" % number))
            self.do(-1 if needs_no_help else server, "waitForAck", number)

    def compare(self, proposer):    # type: (int) -> None
        self.decide(proposer)
        self.everyone("get chatLog")

    def sides(self):    # type: () -> tuple[list[int], list[int]]
        """Returns a minority that begins with the likely leader, and a bare majority."""
        servers = [self.leader] + [server for server in self.servers() if server != self.leader]
        return servers[:(self.size - 1) // 2], servers[(self.size - 1) // 2:]

    def stall(self, *servers):      # type: (*int) -> None
        """Proposes without a majority, and gives failure detectors the time to be misled."""
        for server in servers:
            self.propose(server)
        self.do("sleep", 3000)
        self.each(servers, "get chatLog")

    def isolated_proposer(self):    # type: () -> None
        few, many = self.sides()
        self.compare(few[0])
        self.isolate(few)
        stuck = self.propose(few[0])
        self.compare(many[0])
        self.heal()
        self.do(few[0], "waitForAck", stuck)
        self.compare(few[0])

    def even_split(self):   # type: () -> None
        servers = self.servers()
        self.isolate(servers[:self.size // 2])
        self.stall(servers[0], servers[-1])
        self.heal()
        self.compare(servers[0])

    def rivals_and_repeats(self):   # type: () -> None
        one, other = self.servers()[:2]
        word = self.word()
        number = self.propose(one, word)
        self.do(other, "msg", number, word)
        self.do(one, "waitForAck", number)
        self.each([one, other], "msg", number, word)
        self.do(other, "waitForAck", number)
        self.do(other, "waitForAck", self.propose(other, word))
        self.everyone("get chatLog")
        for _ in range(2):
            self.decide(*self.servers() + self.servers())
            self.everyone("get chatLog")

    def crash_while_proposing(self, server, *point):    # type: (int, *object) -> int
        self.do(server, *point)
        number = self.propose(server)
        self.do("sleep", 1000)
        self.do(server, "crash")
        return number

    def decision_that_nobody_hears(self):   # type: () -> None
        few, many = self.sides()
        self.crash_while_proposing(few[0], "crashDecision")
        self.compare(many[0])
        self.start(few[0])
        self.compare(many[-1])

    def decision_that_one_hears(self):      # type: () -> None
        """The next majority meets the last one only in a leader that has not told itself."""
        few, many = self.sides()
        absent = many[:len(few)]
        listener = many[-1]
        self.each(absent, "crash")
        self.crash_while_proposing(self.leader, "crashDecision", listener)
        self.do(listener, "get chatLog")
        others = sorted(self.checker.up - {listener})
        self.everyone("crash")
        self.start(*absent + others + [self.leader])
        self.compare(absent[0])
        self.start(listener)
        self.do(listener, "get chatLog")

    def two_accepted_values(self):      # type: () -> None
        """A leader finds two values for one slot, of which the later one was decided."""
        (first,), (second, third) = self.sides()
        self.do(second, "crashAfterP2b")
        self.crash_while_proposing(first, "crashP2a", second)
        self.do(second, "crash")
        self.start(first)
        self.do(first, "crashAfterP2b")
        self.propose(third)
        self.do("sleep", 1000)
        self.do(first, "crash")
        self.do(third, "get chatLog")
        self.do(third, "crash")
        self.start(first, second)
        self.compare(second)
        self.start(third)

    def crash_in_a_phase(self):     # type: () -> None
        few, many = self.sides()
        point = self.pick(["crashP1a", "crashP2a", "crashDecision"])
        number = self.crash_while_proposing(few[0], point, *sorted(many[self.pick([0, 1]):]))
        self.do(many[0], "waitForAck", number)
        self.compare(many[0])
        self.start(few[0])
        self.do(few[0], "get chatLog")
        self.do(many[0], self.pick(ACCEPTOR_POINTS))
        self.decide(few[0], many[1])
        self.do(many[0], "crash")
        self.start(many[0])
        self.compare(many[0])

    def restart_of_all(self):   # type: () -> None
        servers = self.servers()
        self.compare(servers[0])
        self.each(servers, "crash")
        self.start(*self.shuffled(servers))
        self.compare(servers[-1])

    def paused_proposer(self):      # type: () -> None
        few, many = self.sides()
        self.compare(few[0])
        self.propose(few[0])
        self.each(few, "pause")
        self.compare(many[0])
        self.each(few, "resume")
        self.decide(few[0], many[0])
        self.everyone("get chatLog")

    def too_few_survivors(self):    # type: () -> None
        servers = self.servers()
        victims = servers[self.size // 2:]
        self.compare(servers[0])
        self.each(victims, "crash")
        self.stall(servers[0])
        self.start(victims[0])
        self.compare(servers[0])
        self.start(*victims[1:])
        self.everyone("get chatLog")

    def acceptor_with_a_secret(self):   # type: () -> None
        """Only the disks of the acceptors tell the next majority what was decided."""
        few, many = self.sides()
        proposer, absent = few[0], many[:len(few)]
        acceptors = few[1:] + many[len(few):]
        self.each(absent, "crash")
        self.crash_while_proposing(proposer, "crashDecision")
        self.each(acceptors, "crash")
        self.start(*absent + acceptors)
        self.compare(absent[0])
        self.start(proposer)
        self.compare(proposer)

    def changing_majorities(self):      # type: () -> None
        """A server that knows nothing of a decision proposes, while the one that made it is away."""
        few, many = self.sides()
        self.decide(few[0])
        self.isolate(few)
        self.propose(few[0])
        self.compare(many[0])
        self.do(many[0], "pause")
        self.heal()
        self.compare(few[0])
        self.do(many[0], "resume")
        self.compare(many[0])
