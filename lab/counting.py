"""Paces a script so that `hold` and `after N` strike at the same message in every run. Python 2.7 and 3.

Checked scripts do without that: their verdicts depend on no count, and their holds must stay short.
"""
from chatroom_lab import strikes
from chatroom_lab.master_waits import now, pause, poll

MYPY = False
if MYPY:
    from chatroom_lab.relays import BaseRelays

BURST_WAIT = 0.003      # how long a request of a long burst waits at most for a message of the previous one


class Pacer(object):
    def __init__(self, relays):     # type: (BaseRelays) -> None
        self.relays = relays
        relays.strikes.is_learning = True

    def before_request(self, linked, deadline):     # type: (list[int], float) -> None
        """Keeps the messages of two requests apart, since a server may write them at once."""
        counter = self.relays.strikes
        counts = counter.counts()
        if any(count.requests < strikes.PACED for count in counts) or (counts and linked and counter.is_learning):
            self.settle(linked, deadline)
        elif counts and linked:
            poll(lambda: counter.has_sent, min(now() + BURST_WAIT, deadline))

    def settle(self, linked, deadline):     # type: (list[int], float) -> None
        """Lets the last request's messages pass. The first time that some servers are `linked` with a peer, also waits
        until their heartbeats are known."""
        counter = self.relays.strikes
        pause(min(counter.sent_at(), deadline) - now())
        if counter.is_learning and linked:
            poll(lambda: self.knows_heartbeats(linked), min(now() + strikes.LEARNING, deadline))
            with self.relays.lock:
                counter.end_learning()

    def knows_heartbeats(self, senders):    # type: (list[int]) -> bool
        with self.relays.lock:
            return all(self.relays.strikes.heartbeats(sender) for sender in senders)
