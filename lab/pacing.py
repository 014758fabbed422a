"""Decides when another run may begin, from measurements of those under way. Python 2.7 and 3.

Cases mostly wait, so dozens fit on a core. But one server that spins takes a whole core, so the number of
runs follows their demand for CPUs.
"""
import math
import os
import threading

from chatroom_lab import capacity
from chatroom_lab.cpu_times import ProcessTable
from chatroom_lab.master_waits import now
from chatroom_lab.starvation import WINDOW, Meter

MYPY = False
if MYPY:
    from chatroom_lab.grader_addresses import Addresses
    from chatroom_lab.grader_case import Case

TICK = 0.1          # seconds between the beginnings of two runs, and between two looks at the clock
SAMPLE_EVERY = 0.2          # seconds between two snapshots, at least
PAUSE_PER_THREAD = 0.001    # seconds, which keeps snapshots of many threads to a few percent of a core
SMOOTHING = 0.6     # the time constant of the load, in seconds
# Beside busy programs, even light runs mostly wait. The grader then still claims this share of the CPUs,
# with at most so many runnable threads for each.
FAIR_SHARE = 0.3
MOST_RUNNABLE = 8


class Turn(object):
    """One run's share of the machine. Unless it is `paced`, it only waits for others to start."""

    def __init__(self, alone=False, paced=True):    # type: (bool, bool) -> None
        self.alone = alone
        self.paced = paced
        self.granted = threading.Event()
        self.meter = None   # type: Meter | None

    def is_starting(self):      # type: () -> bool
        return not (self.meter and self.meter.has_begun)


class Admission(object):
    """Grants turns in the order of asking. Each thread has at most one, which bounds the queue."""

    def __init__(self, most, limit, cpus):      # type: (int, int, float) -> None
        self.most = most        # of running turns, when a paced one begins
        self.limit = limit      # when any begins
        self.cpus = cpus
        self.waiting = []   # type: list[Turn]
        self.running = []   # type: list[Turn]
        self.used = 0.0         # how many of the runs' threads are on a CPU, on average
        self.runnable = 0.0     # and how many are on one or wait for one

    def note_load(self, ran, waited, seconds):      # type: (float, float, float) -> None
        if seconds > 0:
            weight = 1 - math.exp(-seconds / SMOOTHING)
            self.used += weight * (ran / seconds - self.used)
            self.runnable += weight * ((ran + waited) / seconds - self.runnable)

    def has_room(self):     # type: () -> bool
        is_light = min(self.runnable, len(self.running)) < self.cpus
        is_crowded_out = self.used < FAIR_SHARE * self.cpus and self.runnable < MOST_RUNNABLE * self.cpus
        return len(self.running) < self.most and (is_light or is_crowded_out)

    def can_start(self):    # type: () -> bool
        """Starting is the costly part of a run, so runs that all started together would starve each other."""
        return sum(turn.is_starting() for turn in self.running) < self.cpus

    def grant(self, is_tick):   # type: (bool) -> None
        """Grants the turns that are not paced, and on a tick one that is. Nothing overtakes a turn alone."""
        for turn in list(self.waiting):
            if self.running and (turn.alone or self.running[0].alone or len(self.running) >= self.limit):
                return
            if (is_tick and self.has_room()) if turn.paced else self.can_start():
                is_tick = is_tick and not turn.paced
                self.waiting.remove(turn)
                self.running.append(turn)
                turn.granted.set()
            elif turn.alone:
                return


class Clock(object):
    """Notices when the whole machine stands still, as when a container is paused. No thread then counts as waiting."""

    def __init__(self):     # type: () -> None
        self.last = self.off_cpu()
        self.longest = 0.0

    @staticmethod
    def off_cpu():      # type: () -> float
        """Leaves out the grader's own CPU time, during which its other threads hold the interpreter's lock."""
        return float(now() - sum(os.times()[:2]))

    def tick(self):     # type: () -> None
        previous, self.last = self.last, self.off_cpu()
        self.longest = max(self.longest, self.last - previous - TICK)

    def take_longest_gap(self):     # type: () -> float
        self.tick()
        longest, self.longest = self.longest, 0.0
        return longest


class Pacer(object):
    """Admits and measures runs, within `with`. One thread of the grader measures all, outside their sandboxes."""

    def __init__(self, most, jobs):     # type: (int, int) -> None
        self.admission = Admission(most, max(most, jobs), capacity.cpus())
        self.meters = []    # type: list[Meter]
        self.table = ProcessTable()
        self.clock = Clock()
        self.sampled_at = now()
        self.stolen = self.table.stolen()
        self.lock = threading.Lock()
        self.closed = threading.Event()
        self.thread = threading.Thread(target=self.watch)
        self.thread.daemon = True

    def __enter__(self):    # type: () -> Pacer
        self.thread.start()
        return self

    def __exit__(self, *_):     # type: (*object) -> None
        self.closed.set()
        self.thread.join()

    def watch(self):    # type: () -> None
        while not self.closed.wait(TICK):
            with self.lock:
                self.clock.tick()
                pause = PAUSE_PER_THREAD * sum(len(meter.threads) for meter in self.meters)
                if now() >= self.sampled_at + min(max(SAMPLE_EVERY, pause), WINDOW):
                    self.sample()
                self.admission.grant(is_tick=True)

    def sample(self):   # type: () -> None
        roots = {meter: meter.root for meter in self.meters}
        trees = self.table.trees(roots.values())
        time, stolen = now(), self.table.stolen()
        frozen = max(self.clock.take_longest_gap(), stolen - self.stolen)
        intervals = [meter.add(time, trees[root], frozen) for meter, root in roots.items()]
        cpu_time = sum(each.cpu_time for each in intervals)
        busy = {meter for meter in roots if meter.is_busy()}
        for meter, interval in zip(roots, intervals):
            meter.attribute((cpu_time - interval.cpu_time) / self.admission.cpus, bool(busy - {meter}))
        self.admission.note_load(cpu_time, sum(each.waited for each in intervals), time - self.sampled_at)
        self.sampled_at, self.stolen = time, stolen

    def attempt(self, case, turn, addresses, stopping):     # type: (Case, Turn, Addresses, threading.Event) -> Meter
        """Runs a case once when its turn comes, unless the grader is `stopping`. Returns the measurements."""
        case.reset()
        with self.lock:
            self.admission.waiting.append(turn)
            self.admission.grant(is_tick=False)
        while not turn.granted.wait(0.5) and not stopping.is_set():
            pass
        with self.lock:
            meter = case.meter = turn.meter = Meter(now())
            self.meters.append(meter)
        try:
            if not stopping.is_set():
                case.attempt(addresses, stopping)
        finally:
            case.meter = None
            with self.lock:
                if case.may_be_late():
                    self.sample()   # the machine may have stood still just before the end
                self.meters.remove(meter)
                (self.admission.running if turn.granted.is_set() else self.admission.waiting).remove(turn)
        return meter
