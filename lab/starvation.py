"""Decides from snapshots of a run's processes whether the run was starved of CPU time. Python 2.7 and 3.

A run is the master, its relays and its servers. Its *delay* between two snapshots is the longest time that
one of its threads waited for a CPU, minus the CPU time of its other threads, which may have been the cause.
"""
import collections

from chatroom_lab.cpu_times import Thread, Tree

WINDOW = 1.0    # seconds
LIMIT = 0.4     # of delay in a window; failure detectors that keep the labs' one second have about so much to spare
HISTORY = 400   # intervals, which cover over a minute
# A server spins if it uses more CPU time than a start may take, plus this share of its lifetime.
# Load cannot make a server exceed that.
START_SECONDS = 3.0
SPINNING_SHARE = 0.1
BUSY_SECONDS = 0.25     # beyond that share, from which on a server is busy: it spins, or has a costly start

NEW_THREAD = Thread(session=0, ran=0.0, waited=0.0, is_runnable=False)

Interval = collections.namedtuple("Interval", "end cpu_time waited delay")


class Peak(object):
    """The largest sum of the amounts within one window."""

    def __init__(self):     # type: () -> None
        self.recent = []    # type: list[tuple[float, float]]
        self.value = 0.0
        self.exceeded_at = float("-inf")    # the end of the last window whose sum was above LIMIT

    def add(self, begin, end, amount):      # type: (float, float, float) -> None
        """Always keeps the previous amount, since one wait may straddle two intervals."""
        older = [each for each in self.recent[:-1] if each[0] >= end - WINDOW]
        self.recent = older + self.recent[-1:] + [(begin, max(0.0, amount))]
        total = sum(each for _, each in self.recent)
        self.value = max(self.value, total)
        if total > LIMIT:
            self.exceeded_at = end


class Meter(object):
    """The measurements of one run."""

    def __init__(self, time):   # type: (float) -> None
        self.root = 0           # the process from which all others descend, once it exists
        self.is_sandboxed = False   # the root is a sandbox, whose first child opens the master's session
        self.master_sessions = set()    # type: set[int]
        self.has_begun = False  # the master runs the script; until then, no deadline can be missed
        self.is_counting = False    # it had begun at the last snapshot
        self.threads = {}       # type: dict[int, Thread]
        self.history = collections.deque([Interval(time, 0.0, 0.0, 0.0)], HISTORY)
        self.ran = self.waited = 0.0    # totals of all threads, as far as snapshots have shown them
        self.unseen = 0.0       # CPU time that threads used after their last snapshot, or without being in any
        self.excess = {}        # type: dict[int, float]  # CPU time beyond SPINNING_SHARE; each server is a session
        self.delay = Peak()
        self.outside_delay = Peak()     # what is left without the share of the grader's other runs
        self.had_busy_neighbour = False

    def is_starved(self, since=0.0):    # type: (float) -> bool
        return self.delay.exceeded_at >= since

    def is_starved_from_outside(self):      # type: () -> bool
        return self.outside_delay.value > LIMIT and not self.had_busy_neighbour

    def spins(self):    # type: () -> bool
        """Leaves out the master, since relaying a connection costs it far more than it costs a server."""
        return any(self.excess[session] > START_SECONDS for session in set(self.excess) - self.master_sessions)

    def is_busy(self):      # type: () -> bool
        return any(excess > BUSY_SECONDS for excess in self.excess.values())

    def add(self, time, tree, frozen):      # type: (float, Tree, float) -> Interval
        """Takes a snapshot. Since the last one, the whole machine has stood still for `frozen` seconds."""
        length = time - self.history[-1].end
        changes = [change(self.threads.get(tid, NEW_THREAD), thread, length) for tid, thread in tree.threads.items()]
        self.threads = tree.threads
        if self.is_counting:
            self.master_sessions = self.master_sessions or tree.oldest_sessions(2 if self.is_sandboxed else 1)
            self.charge_sessions(changes, length)
        ran = sum(each.ran for each in changes)
        waited = sum(each.waited for each in changes)
        self.ran += ran
        self.waited += waited
        unseen = max(0.0, tree.cpu_time - self.ran - self.unseen)
        self.unseen += unseen

        waits = [each.waited + each.ran - self.earlier_cpu_time(each.waited, length) for each in changes]
        waits.append(length if tree.is_stopped and self.is_counting else 0.0)
        # The kernel keeps the CPU time of a thread that has ended, but not its waiting time. Assume that it
        # waited as long for each second of CPU time as the others.
        waits.append(min(length, unseen * (1 + self.waited / self.ran)) if self.ran else 0.0)
        longest = max(waits + [frozen]) if self.is_counting else min(length, frozen)
        self.history.append(Interval(time, ran + unseen, waited, longest - ran - unseen if self.has_begun else 0.0))
        self.is_counting = self.has_begun
        return self.history[-1]

    def charge_sessions(self, changes, length):     # type: (list[Thread], float) -> None
        for session in {each.session for each in changes}:
            self.excess[session] = self.excess.get(session, 0.0) - SPINNING_SHARE * length
        for each in changes:
            self.excess[each.session] += each.ran

    def earlier_cpu_time(self, waited, length):     # type: (float, float) -> float
        """The kernel reports a wait when it is over, so its cause may lie before this interval."""
        if waited <= length:
            return 0.0
        began = self.history[-1].end - waited
        return float(sum(each.cpu_time for each in self.history if each.end > began))

    def attribute(self, neighbours_time, has_busy_neighbour):   # type: (float, bool) -> None
        """Completes the last interval, given for how long the grader's other runs have had the average CPU."""
        self.had_busy_neighbour |= has_busy_neighbour
        begin, last = self.history[-2].end, self.history[-1]
        self.delay.add(begin, last.end, last.delay)
        self.outside_delay.add(begin, last.end, last.delay - neighbours_time)


def change(before, after, length):      # type: (Thread, Thread, float) -> Thread
    """Returns a thread's times between two snapshots that are `length` seconds apart."""
    ran = max(0.0, after.ran - before.ran)
    if before.is_runnable and after.is_runnable and (after.waited is None or not ran):
        waited = length - ran   # the kernel has not reported this wait, and the thread may be killed first
    else:
        waited = (after.waited or 0.0) - (before.waited or 0.0)
    return Thread(after.session, ran, max(0.0, waited), after.is_runnable)
