"""Counts the messages between servers, for `kill after` and `hold`. Python 2.7 and 3.

Messages are opaque: one is a datagram, or what a relay reads from a connection at once. A count begins at the
master's next request and leaves out heartbeats, which are known by their size. A wrong count only moves a fault to
another moment, so no verdict may depend on it.
"""
import collections

MYPY = False
if MYPY:
    from typing import Callable

    from tripwire import Tripwire

BUSY = 0.5      # for so many seconds after a request, messages are taken for its work
MEMORY = 6.0    # a size that a link has carried twice within this time, outside such work, is a heartbeat's
SAMPLES = 16    # how many of those messages are kept for each link; older ones are forgotten


class Countdown(object):
    def __init__(self, left):   # type: (int) -> None
        self.left = left
        self.ignored = None     # type: set[int] | None  # the sizes of heartbeats, once the count has begun

    def count(self, size):      # type: (int) -> bool
        """Returns whether a message counts."""
        if self.ignored is None or size in self.ignored or not self.left:
            return False
        self.left -= 1
        return True


class Strikes(object):
    def __init__(self, clock):  # type: (Callable[[], float]) -> None
        self.clock = clock
        self.kills = {}     # type: dict[int, tuple[Countdown, Tripwire]]
        self.holds = {}     # type: dict[tuple[int, int], Countdown]  # by (from, to)
        self.idle_at = 0.0
        self.samples = {}   # type: dict[tuple[int, int], collections.deque[tuple[float, int]]]  # time and size

    def note_request(self):     # type: () -> None
        self.idle_at = self.clock() + BUSY
        for (sender, _), countdown in self.holds.items():
            if countdown.ignored is None:
                countdown.ignored = self.heartbeats(sender)
        for sender, (countdown, _wire) in self.kills.items():
            if countdown.ignored is None:
                countdown.ignored = self.heartbeats(sender)
                self.aim(sender)

    def heartbeats(self, sender):   # type: (int) -> set[int]
        since = self.clock() - MEMORY
        seen = collections.Counter((pair, size) for pair, samples in self.samples.items() if pair[0] == sender
                                   for at, size in samples if at >= since)
        return {size for (_, size), times in seen.items() if times > 1}

    def aim(self, sender):      # type: (int) -> None
        countdown, wire = self.kills[sender]
        if countdown.left == 1:
            wire.arm(countdown.ignored or set())
        elif not countdown.left:
            wire.kill()     # the message may have left before the wire was armed

    def is_held(self, pair):    # type: (tuple[int, int]) -> bool
        return pair in self.holds and not self.holds[pair].left

    def note_message(self, pair, size):     # type: (tuple[int, int], int) -> None
        sender = pair[0]
        if sender in self.kills and self.kills[sender][0].count(size):
            self.aim(sender)
        if pair in self.holds:
            self.holds[pair].count(size)
        at = self.clock()
        if at >= self.idle_at:
            self.samples.setdefault(pair, collections.deque(maxlen=SAMPLES)).append((at, size))
