"""Generates the scripts of the chain lab."""
from checks.chain import RECEIVING, SENDING, ChainChecker
from checks.generators.base import WORDS, Script

MYPY = False
if MYPY:
    from typing import Callable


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
