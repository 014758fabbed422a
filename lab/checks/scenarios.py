"""Generates a script from a seed, as a few *scenarios*: a fault, work around it, its repair, and reads.

Real servers take seconds for a step, so a script cannot wait for luck as the simulator does. The seed's
remainder picks the first scenario, and any ten seeds in a row therefore have them all. The other
scenarios, the servers' roles and the texts are random. A step that the checker does not allow is left out.
"""
import random

from checks import header
from checks.chain import RECEIVING, SENDING, ChainChecker
from checks.chat import ChatChecker
from checks.commit import SHORT_URL, CommitChecker
from checks.model import Checker, Step
from checks.paxos import ACCEPTOR_POINTS, PaxosChecker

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


class ChatScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        Script.__init__(self, seed, ChatChecker())

    def scenarios(self):    # type: () -> list[Callable[[], None]]
        return [self.bursts, self.restart_of_the_lowest, self.silent_server, self.late_joiner, self.awkward_texts,
                self.crash_in_a_burst, self.partition, self.restart_of_the_highest, self.last_survivor,
                self.idle_grid]

    def begin(self):    # type: () -> None
        if self.seed % 5 == 3:      # ids that sort differently as texts
            self.size = 12
            self.start(*self.shuffled([self.pick([0, 1]), self.pick(range(2, 10)), self.pick([10, 11])]))
        else:
            self.size = self.pick([4, 5])
            self.start(*self.shuffled(range(self.size))[:3])
        self.everyone("alive")

    def talk(self):     # type: () -> None
        self.everyone("alive")
        for server in self.servers():
            self.do(server, "broadcast", self.word())
        self.everyone("get")

    def burst(self, server, padding):   # type: (int, int) -> None
        for _ in range(10):
            self.do(server, "broadcast", self.word() + "x" * padding)

    def bursts(self):   # type: () -> None
        for server, padding in zip(self.servers(), (0, 180)):
            self.burst(server, padding)
            self.everyone("get")

    def awkward_texts(self):    # type: () -> None
        sender = self.servers()[0]
        twice = self.word()
        for text in ("%s and  %s" % (self.word(), self.word()), twice, twice, "get alive broadcast " + self.word(),
                     "%s: is 1-0 ok?" % self.word()):
            self.do(sender, "broadcast", text)
        self.everyone("get")

    def restart(self, server):      # type: (int) -> None
        self.talk()
        self.do(server, "crash")
        self.talk()
        self.start(server)
        self.talk()

    def restart_of_the_lowest(self):    # type: () -> None
        self.restart(min(self.checker.up))

    def restart_of_the_highest(self):   # type: () -> None
        self.restart(max(self.checker.up))

    def late_joiner(self):      # type: () -> None
        self.talk()
        self.start(self.pick(sorted(set(range(self.size)) - self.checker.up)))
        self.talk()

    def crash_in_a_burst(self):     # type: () -> None
        sender, other = self.servers()[:2]
        self.burst(other, 0)
        self.burst(sender, 0)
        self.do(sender, "crash")
        self.start(sender)
        self.talk()

    def last_survivor(self):    # type: () -> None
        victims = self.servers()[1:]
        self.each(victims, "crash")
        self.talk()
        self.start(*victims)
        self.talk()

    def silent_server(self):    # type: () -> None
        server = self.servers()[0]
        self.do(server, "pause")
        self.talk()
        self.do(server, "resume")
        self.talk()

    def partition(self):    # type: () -> None
        self.isolate(self.servers()[:1])
        self.talk()
        self.heal()
        self.talk()

    def idle_grid(self):    # type: () -> None
        for _ in range(4):
            self.do("sleep", self.pick(range(700, 1500, 100)))
            self.everyone("alive")
        self.talk()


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


class CommitScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.commit = CommitChecker()
        Script.__init__(self, seed, self.commit)
        self.songs = self.shuffled(WORDS)[:2]

    def scenarios(self):    # type: () -> list[Callable[[], None]]
        return [self.vetoes, self.partial_precommit, self.participant_crashes, self.total_failure,
                self.partial_commit, self.all_uncertain, self.missed_transactions, self.partial_vote_request,
                self.last_to_fail_returns_first, self.two_crashes_in_a_transaction]

    def begin(self):    # type: () -> None
        self.size = self.pick([3, 3, 4])
        self.start(*range(self.pick([3, self.size])))
        self.add(0)

    def sequels(self, others):      # type: (list[Callable[[], None]]) -> list[Callable[[], None]]
        if self.commit.coordinator is None:     # crash points need roles
            return [self.missed_transactions]
        return [self.pick(others)]

    def roles(self):    # type: () -> tuple[int, list[int]]
        """Returns the coordinator and the participants. If it is a guess, the checker allows no crash point."""
        coordinator = self.commit.coordinator or min(self.checker.up)
        return coordinator, sorted(self.checker.up - {coordinator})

    def read(self):     # type: () -> None
        for song in sorted(self.commit.playlist):
            self.everyone("get", song)

    def add(self, song, length=0):      # type: (int, int) -> None
        self.count += 1
        self.do(-1, "add", self.songs[song], ("u%d" % self.count).ljust(length, "x"))
        self.read()

    def delete(self, song):     # type: (int) -> None
        self.do(-1, "delete", self.songs[song])
        self.read()

    def recover(self):      # type: () -> None
        for server in self.shuffled(sorted(set(self.checker.starts) - self.checker.up)):
            self.start(server)
            self.read()

    def transact_and_recover(self):     # type: () -> None
        song = self.pick([0, 1])
        self.add(song)
        if self.pick([False, True]):
            self.add(1 - song)
        self.recover()
        self.add(1 - song)

    def vetoes(self):   # type: () -> None
        coordinator, participants = self.roles()
        self.do(participants[-1], "vote NO")
        self.add(0, SHORT_URL + 1)
        self.add(1, SHORT_URL)
        self.do(coordinator, "vote NO")
        self.delete(1)
        if self.commit.votes_by_length:     # only a participant with a lower id is stricter than the coordinator
            self.do(coordinator, "crash")
            self.add(1, SHORT_URL + 1)
            self.recover()
        self.do(participants[0], "vote NO")
        self.do(participants[-1], "crashAfterVote")
        self.add(0, SHORT_URL + 1)
        self.recover()

    def participant_crashes(self):      # type: () -> None
        for point in self.shuffled(["crashBeforeVote", "crashAfterVote", "crashAfterAck"]):
            self.do(self.pick(self.roles()[1]), point)
            self.add(self.pick([0, 1]))
            self.recover()

    def partial_precommit(self):    # type: () -> None
        """First the successor lacks the pre-commit, and then it alone has it."""
        for place in (-1, 0):
            coordinator, participants = self.roles()
            self.do(coordinator, "crashPartialPreCommit", participants[place])
            self.add(place)
        self.recover()

    def partial_commit(self):   # type: () -> None
        for informed in (1, 0):
            coordinator, participants = self.roles()
            self.do(coordinator, "crashPartialCommit", *self.shuffled(participants)[:informed])
            self.add(informed)
        self.recover()

    def all_uncertain(self):    # type: () -> None
        self.do(self.roles()[0], "crashPartialPreCommit")
        self.transact_and_recover()

    def partial_vote_request(self):     # type: () -> None
        coordinator, participants = self.roles()
        self.do(coordinator, "crashVoteREQ", *sorted(self.shuffled(participants)[:self.pick([0, 1, 1, 3])]))
        self.transact_and_recover()

    def two_crashes_in_a_transaction(self):     # type: () -> None
        coordinator, participants = self.roles()
        self.do(participants[0], "crashAfterAck")
        self.do(coordinator, "crashPartialPreCommit", participants[0])
        self.transact_and_recover()

    def missed_transactions(self):      # type: () -> None
        coordinator, participants = self.roles()
        self.add(0)
        self.do(participants[0], "crash")
        self.delete(0)
        self.do(coordinator, "crash")   # the election has to skip its successor
        self.add(1)
        self.recover()
        self.add(0)

    def fail_in_turn(self):     # type: () -> list[int]
        servers = self.servers()
        self.each(servers[:-1], "crash")
        self.add(0)
        self.do(servers[-1], "crash")
        return servers

    def total_failure(self):    # type: () -> None
        servers = self.fail_in_turn()
        self.start(servers[0])
        self.add(1)
        self.start(servers[-1])
        self.add(1)
        self.recover()

    def last_to_fail_returns_first(self):   # type: () -> None
        self.start(self.fail_in_turn()[-1])
        self.add(1)
        self.recover()


class ChainScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.chain = ChainChecker()
        Script.__init__(self, seed, self.chain)
        self.songs = self.shuffled(WORDS)[:2]

    def scenarios(self):    # type: () -> list[Callable[[], None]]
        return [self.middle_loses_an_update, self.new_head_becomes_the_tail, self.tail_loses_an_update,
                self.head_passes_an_update_on, self.repeated_updates, self.middle_passes_an_update_on,
                self.head_loses_an_update, self.two_crashes_in_an_update, self.idle_crashes]

    def begin(self):    # type: () -> None
        self.grow(self.pick([1, 2, 3]))
        self.update()

    def grow(self, length):     # type: (int) -> None
        while len(self.checker.up) < length:
            self.do("addReplica", self.port())
            self.read()

    def read(self):     # type: () -> None
        for song in self.songs:
            self.do("get", song)
        self.do("snapshot")

    def update(self):   # type: () -> None
        song = self.pick(self.songs)
        if song in self.chain.playlist and self.pick([False, False, True]):
            self.do("delete", song)
        else:
            self.do("add", song, self.word())
        self.read()

    def crash_in_update(self, point, position):     # type: (str, int) -> None
        self.grow(3)
        self.do(point, position % len(self.checker.up))
        self.update()
        self.update()

    def head_loses_an_update(self):     # type: () -> None
        self.crash_in_update(RECEIVING, 0)

    def head_passes_an_update_on(self):     # type: () -> None
        self.crash_in_update(SENDING, 0)

    def middle_loses_an_update(self):   # type: () -> None
        self.crash_in_update(RECEIVING, self.pick([1, -2]))

    def middle_passes_an_update_on(self):   # type: () -> None
        self.crash_in_update(SENDING, self.pick([1, -2]))

    def tail_loses_an_update(self):     # type: () -> None
        self.crash_in_update(RECEIVING, -1)

    def two_crashes_in_an_update(self):     # type: () -> None
        self.grow(4)
        self.do(self.pick([RECEIVING, SENDING]), 1)
        self.crash_in_update(RECEIVING, self.pick([2, 2, 3]))

    def new_head_becomes_the_tail(self):    # type: () -> None
        self.do("add", self.songs[0], self.word())
        self.do("add", self.songs[1], self.word())
        self.do("delete", self.songs[0])
        self.grow(len(self.checker.up) + 1)
        while len(self.checker.up) > 1:
            self.do("crash", len(self.checker.up) - 1)
            self.read()
        self.update()

    def repeated_updates(self):     # type: () -> None
        self.grow(2)
        song = self.songs[0]
        url = self.word()
        for words in (("add", song, url), ("delete", song), ("add", song, url), ("add", song, self.word())):
            self.do(*words)
            self.read()

    def idle_crashes(self):     # type: () -> None
        self.grow(3)
        for position in (1, 0):
            self.do("crash", position)
            self.update()
        self.grow(2)


SCRIPTS = {"chain": ChainScript, "chat": ChatScript, "commit": CommitScript,
           "paxos": PaxosScript}    # type: dict[str, Callable[[int], Script]]


def generate(lab, seed, vote=None):     # type: (str, int, str | None) -> list[str]
    """Returns the lines of a script, which depend on nothing else."""
    script = SCRIPTS[lab](seed)
    if lab == "commit" and vote == "length":
        script.do("vote length")
    return [header(lab)] + script.write()
