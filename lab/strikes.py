"""Counts the messages between servers, for `kill after` and `hold`. Python 2.7 and 3.

Messages are opaque: one is a datagram, or what a relay reads from a connection at once. A count begins at the
master's next request and leaves out the sizes of heartbeats. A heartbeat is a *kind* of message that the idle grid
sends about as steadily as any, whereas retries come and go. A wrong count only moves a fault to another moment, so
no verdict may depend on it.
"""
import collections
import re

from chatroom_lab.master_waits import now

BUSY = 0.5      # for so many seconds after a request, messages are taken for its work
MEMORY = 12     # how many seconds with other messages are kept
STEADY = 0.8    # the share of the steadiest kind's seconds in which a heartbeat occurs
LEARNING = 2.5  # how long the master waits at most for a new grid's heartbeats to show
SENDING = 0.05  # how long a server may take to send what a request causes
PACED = 20      # so many requests of a count get that time, which would make a long burst too slow
SAMPLES = 256   # how many kinds are kept for a second, and how many of its latest messages for a server


def kind_of(message):   # type: (bytes) -> bytes
    """Returns what stays the same while a message's counters grow: a text without them, or else its size."""
    begin = message[:256]
    if re.search(br"[^\s -~]", begin):
        return str(len(message)).encode("ascii")
    return re.sub(br"[-.0-9\s]", b"", begin)[:64]


def unit_of(message):   # type: (bytes) -> bytes
    """Returns the part that a message repeats. Heartbeats that had to wait are read together."""
    return message[:(message + message).find(message, 1)]


class Countdown(object):
    def __init__(self, left):   # type: (int) -> None
        self.left = left
        self.ignored = None     # type: set[int] | None  # the sizes of heartbeats, once the count has begun
        self.requests = 0       # how many the count has covered
        self.greeted_at = 0.0   # when its first message came, if the heartbeats were unknown then

    def begin(self, ignored):   # type: (set[int]) -> None
        self.requests += 1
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
        self.second = -1
        self.is_learning = False    # the heartbeats are unknown, so holds count only the greeting after a start
        self.has_sent = False       # a message has passed since the last request
        self.idle_kinds = collections.deque(maxlen=MEMORY)      # type: collections.deque[set[bytes]]  # by second
        self.latest = {}    # type: dict[int, collections.deque[tuple[bytes, int]]]  # kinds and sizes, by sender

    def note_request(self, adds_server=False):      # type: (bool) -> None
        self.idle_at = now() + BUSY
        self.has_sent = False
        for (sender, _), countdown in self.holds.items():
            if adds_server or not self.is_learning:
                countdown.begin(self.heartbeats(sender))
        for sender, countdown in self.kills.items():
            countdown.begin(self.heartbeats(sender))

    def heartbeats(self, sender):   # type: (int) -> set[int]
        seconds = collections.Counter(kind for kinds in self.idle_kinds for kind in kinds)
        least = max([2.0] + [STEADY * count for count in seconds.values()])
        # A server that is about to start will beat like the others.
        samples = [self.latest[sender]] if sender in self.latest else self.latest.values()
        return {size for latest in samples for kind, size in latest if seconds[kind] >= least}

    def end_learning(self):     # type: () -> None
        self.is_learning = False
        for (sender, _), countdown in self.holds.items():
            if countdown.ignored is not None:
                countdown.ignored = self.heartbeats(sender)

    def counts(self):   # type: () -> list[Countdown]
        return [each for each in list(self.holds.values()) + list(self.kills.values()) if each.left]

    def sent_at(self):      # type: () -> float
        """Returns when the servers have sent what the last request has caused."""
        return self.idle_at - BUSY + SENDING

    def is_held(self, pair):    # type: (tuple[int, int]) -> bool
        return pair in self.holds and not self.holds[pair].left

    def note_message(self, pair, message):      # type: (tuple[int, int], bytes) -> None
        size = len(message)
        sender = pair[0]
        self.has_sent = True
        if sender in self.kills:
            self.kills[sender].count(size)
        if pair in self.holds:
            self.count_for_hold(self.holds[pair], message)
        kind = kind_of(message)
        self.latest.setdefault(sender, collections.deque(maxlen=SAMPLES)).append((kind, size))
        if now() >= self.idle_at:
            self.note_idle(kind, int(now()))

    def count_for_hold(self, hold, message):    # type: (Countdown, bytes) -> None
        if not hold.left or hold.ignored is None:
            return
        if self.is_learning:
            hold.greeted_at = hold.greeted_at or now()
            if now() > hold.greeted_at + SENDING:
                return
        if len(unit_of(message)) not in hold.ignored:
            hold.count(len(message))

    def note_idle(self, kind, second):      # type: (bytes, int) -> None
        if second != self.second:
            self.second = second
            self.idle_kinds.append(set())
        if len(self.idle_kinds[-1]) < SAMPLES:
            self.idle_kinds[-1].add(kind)
