"""Counts the messages between servers, for `kill after` and `hold`. Python 2.7 and 3.

Messages are opaque: one is a datagram, or what a relay reads from a connection at once. A count begins at the
master's next request and leaves out heartbeats, which are known by their size. A wrong count only moves a fault to
another moment, so no verdict may depend on it.
"""
import collections

from stalls import now

BUSY = 0.5      # for so many seconds after a request, messages are taken for its work
MEMORY = 6.0    # a size that a link has carried twice within this time, outside such work, is a heartbeat's
SAMPLES = 16    # how many of those messages are kept for each link; older ones are forgotten


class Countdown(object):
    def __init__(self, left):   # type: (int) -> None
        self.left = left
        self.ignored = None     # type: set[int] | None  # the sizes of heartbeats, once the count has begun

    def begin(self, ignored):   # type: (set[int]) -> None
        if self.ignored is None:
            self.ignored = ignored
            self.changed()

    def count(self, size):      # type: (int) -> None
        if self.left and self.ignored is not None and size not in self.ignored:
            self.left -= 1
            self.changed()

    def changed(self):      # type: () -> None
        """Called when the count begins, and after each message that counts."""

    def close(self):    # type: () -> None
        """Called when the fault is over."""


class Strikes(object):
    def __init__(self):     # type: () -> None
        self.kills = {}     # type: dict[int, Countdown]
        self.holds = {}     # type: dict[tuple[int, int], Countdown]  # by (from, to)
        self.idle_at = 0.0
        self.samples = {}   # type: dict[tuple[int, int], collections.deque[tuple[float, int]]]  # time and size

    def note_request(self):     # type: () -> None
        self.idle_at = now() + BUSY
        for (sender, _), countdown in self.holds.items():
            countdown.begin(self.heartbeats(sender))
        for sender, countdown in self.kills.items():
            countdown.begin(self.heartbeats(sender))

    def heartbeats(self, sender):   # type: (int) -> set[int]
        since = now() - MEMORY
        seen = collections.Counter((pair, size) for pair, samples in self.samples.items() if pair[0] == sender
                                   for at, size in samples if at >= since)
        return {size for (_, size), times in seen.items() if times > 1}

    def is_held(self, pair):    # type: (tuple[int, int]) -> bool
        return pair in self.holds and not self.holds[pair].left

    def note_message(self, pair, size):     # type: (tuple[int, int], int) -> None
        sender = pair[0]
        if sender in self.kills:
            self.kills[sender].count(size)
        if pair in self.holds:
            self.holds[pair].count(size)
        at = now()
        if at >= self.idle_at:
            self.samples.setdefault(pair, collections.deque(maxlen=SAMPLES)).append((at, size))
