"""Generates the scripts of the chat lab."""
from checks.chat import ChatChecker
from checks.generators.base import Script

MYPY = False
if MYPY:
    from typing import Callable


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
