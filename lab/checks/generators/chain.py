"""Generates the scripts of the chain lab: replicas join and die, at rest or in an update, and reads follow each."""
from chatroom_lab.checks.chain import RECEIVING, SENDING, UPDATES, ChainChecker, urls
from chatroom_lab.checks.generators.base import WORDS, Script
from chatroom_lab.checks.model import Step

SECONDS = 56    # when the last move begins
MOST_REPLICAS = 6
LONGEST_URL = 200
DEATHS = ((RECEIVING, "middle"), (SENDING, "head"), ("kill", "middle"), (RECEIVING, "tail"), (SENDING, "middle"),
          ("kill", "head"), (RECEIVING, "head"), ("kill", "tail"))


class ChainScript(Script):
    def __init__(self, seed):   # type: (int) -> None
        self.chain = ChainChecker()
        Script.__init__(self, seed, self.chain)
        # A careless replica confuses these with each other, with a number, or with a command.
        song = self.pick(WORDS)
        self.songs = [song] + self.shuffled([song.capitalize(), song + "2", "007", "undeleted", "address"])[:2]
        self.url_length = 0
        self.turn = seed

    def duration(self, step):   # type: (Step) -> float
        if step.verb in UPDATES:
            return 2.0 if self.chain.armed or self.chain.doomed else 0.3
        if step.verb == "release":
            return 2.0 if self.chain.previous.verb == "kill" else 0.0
        if step.is_read or step.after or self.chain.armed or step.verb == "hold" or self.chain.holds:
            return 0.0
        return 4.0 if step.verb == "addReplica" else 2.0

    def write(self):    # type: () -> list[str]
        if not self.is_handout():
            self.url_length = self.in_turn([0, 0, LONGEST_URL])
        self.join()
        if self.seed % 10 == 9:
            # Ids of two digits take nearly all of a script's time, so no even walk gets to them.
            while len(self.chain.starts) <= 10 and (self.join() or self.crash_at_rest()):
                self.update()
        self.size = self.in_turn([4, 3, 4, 5, 4])
        faults = [(5, self.crash_in_update), (1, self.crash_at_rest), (1.5, self.kill_in_delay), (0.5, self.dwindle)]
        self.walk([(1, self.update), (1, self.updates), (0.5, self.join), (1, self.read_in_delay),
                   (6, self.crash_in_update)] + self.swarm(faults), until=SECONDS)
        self.update()
        self.dwindle()
        return self.lines

    # Requests

    def request(self):      # type: () -> None
        """Writes an update. Some repeat an earlier one, since a resent update must be told from an equal one."""
        history = self.chain.history
        if history and self.chance(0.3):
            step = self.pick([history[-1], self.pick(history)])
        elif self.chance(0.25):
            step = Step("delete " + self.pick(self.songs))
        else:
            step = self.addition()
        # The handout leaves open whether the delete of an unknown song enters the history.
        if self.is_handout() and step.verb == "delete" and urls(history, step.words[0])[-1] == "NONE":
            step = self.addition()
        self.do(step.line)

    def addition(self):     # type: () -> Step
        url = self.word()
        return Step("add %s %s" % (self.pick(self.songs), self.pick([url, url.upper()]).ljust(self.url_length, "x")))

    def read(self):     # type: () -> None
        if self.is_handout() and (self.chain.armed or not self.chain.history):
            return      # only our assignment says that no read sets off a crash point, and how an empty history looks
        for line in self.shuffled(["snapshot"] + ["get " + song for song in self.songs]):
            self.do(line)

    def update(self):   # type: () -> None
        self.request()
        self.read()

    def updates(self):      # type: () -> None
        for _ in range(self.pick([2, 4, 16])):
            self.request()
        self.read()

    def join(self):     # type: () -> bool
        joined = len(self.chain.up) < MOST_REPLICAS and self.do("addReplica", self.port())
        if joined:
            self.recover()
        return joined

    def grow(self):     # type: () -> bool
        """Returns whether the chain is long enough for a fault, which mostly needs a middle. Otherwise one joins."""
        least = self.size if len(self.chain.up) == len(self.chain.starts) else self.pick([2, 3, 3, 3, 3, 4, 4, 4])
        return len(self.chain.up) >= least or not self.join()

    # Faults

    def crash(self, position):      # type: (int) -> bool
        ways = ["crash %d" % position, "%d kill" % self.chain.chain()[position]]
        crashed = any(self.do(line) for line in self.shuffled(ways))
        if crashed:
            self.read()
        return crashed

    def crash_at_rest(self):    # type: () -> bool
        return self.crash(self.pick(range(len(self.chain.up))))

    def dwindle(self):      # type: () -> None
        """Leaves the newest replicas to answer, which know of most updates only from a copy."""
        while self.seconds < SECONDS + 6 and self.crash(len(self.chain.up) - 1):
            if self.chance(0.5):
                self.update()

    def crash_in_update(self):      # type: () -> None
        if not self.grow():
            return
        chain = self.chain.chain()
        several = len(chain) > 2 and self.chance(0.7 if len(chain) > 3 else 0.15)
        deaths = self.several_deaths(len(chain)) if several else [self.one_death(len(chain))]
        for verb, position in deaths:
            if verb != "kill":
                self.do(verb, position)
        if self.chain.armed and self.chance(0.3):
            self.read()     # only an update may set off a crash point
        for verb, position in deaths:
            if verb == "kill":
                self.do(chain[position], "kill after", self.pick([1, 1, 2]))
        self.request()
        self.each(sorted(self.chain.doomed), "kill")
        self.recover()

    def one_death(self, length):    # type: (int) -> tuple[str, int]
        """Returns a way to die and a position. The kinds take turns: ten scripts are too few to meet all by chance."""
        verb, role = DEATHS[self.turn % len(DEATHS)]
        self.turn += self.pick([1, 3, 7])
        return verb, {"head": 0, "middle": self.pick(range(1, max(2, length - 1))), "tail": length - 1}[role]

    def several_deaths(self, length):   # type: (int) -> list[tuple[str, int]]
        """Mostly returns neighbours, so that the repair of one death meets the next."""
        count = min(self.pick([2, 2, 2, 3]), length - 1)
        if self.chance(0.25):
            positions = sorted(self.shuffled(range(length))[:count])
        else:
            first = self.pick([1, self.pick(range(1, length - count + 1))])
            positions = list(range(first, first + count))
        # The head must pass the update on to the others, and the tail can't.
        ways = {0: [SENDING], length - 1: [RECEIVING, RECEIVING, "kill"]}
        return [(self.pick(ways.get(at, 3 * [RECEIVING] + 2 * [SENDING] + ["kill"])), at) for at in positions]

    def read_in_delay(self):    # type: () -> None
        if self.chain.links():
            sender, receiver = self.pick(self.chain.links())
            self.delay(sender, receiver, "snapshot")

    def kill_in_delay(self):    # type: () -> None
        if self.grow():
            sender, receiver = self.shuffled(self.pick(self.chain.links()))
            self.delay(sender, receiver, "%d kill" % self.pick([sender, receiver, self.pick(self.chain.chain())]))
            self.update()

    def delay(self, sender, receiver, meanwhile):   # type: (int, int, str) -> None
        """Takes a step while an update or its acknowledgement is on a link."""
        if self.do(sender, "hold", receiver):
            self.request()
            self.do(meanwhile)
            self.do(sender, "release", receiver)
            self.read()

    def recover(self):      # type: () -> None
        """Reads before a further update can hide a poor copy or repair. Others show only in that update."""
        self.read()
        self.weighted([(3, self.update), (1, self.read_in_delay), (2, lambda: None)])()
