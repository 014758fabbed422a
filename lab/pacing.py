"""Decides when another case may begin. Python 2.7 and 3.

Cases mostly wait, so dozens fit on a core. But one server that spins takes a whole core, and timeouts
then fail its neighbours. So the number of cases follows the length of the machine's run queue.
"""
import contextlib
import os
import re
import threading

MYPY = False
if MYPY:
    from typing import Iterator

TICK = 0.1          # seconds between two samples of the load, and between the beginnings of two cases
SMOOTHING = 0.15    # the weight of the latest sample
PER_CORE = 24
MOST = 128          # each case holds a few of the grader's 1,024 descriptors
CASE_MIB = 384      # a few Java servers
OVERLOAD = 6        # waiting threads for each core, from which on servers may miss their times


def numbers_in(path, pattern):      # type: (str, str) -> list[int]
    """Returns the numbers that a pattern finds in a file of the kernel, or none."""
    try:
        with open(path) as source:
            found = re.search(pattern, source.read())
    except EnvironmentError:
        return []
    return [int(group) for group in found.groups()] if found else []


def cores():    # type: () -> int
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.sysconf("SC_NPROCESSORS_ONLN")
    quota = numbers_in("/sys/fs/cgroup/cpu.max", r"(\d+) (\d+)")
    return max(1, min(count, quota[0] // quota[1])) if quota else count


def capacity():     # type: () -> int
    """Returns how many cases run at once if all of them are idle."""
    memory = [kib >> 10 for kib in numbers_in("/proc/meminfo", r"MemAvailable: *(\d+)")]
    memory += [limit >> 20 for limit in numbers_in("/sys/fs/cgroup/memory.max", r"(\d+)")]
    return max(1, min([PER_CORE * cores(), MOST] + [mib // CASE_MIB for mib in memory]))


def run_queue():    # type: () -> int
    """Returns how many other threads run, or wait for a core."""
    return max(0, sum(numbers_in("/proc/loadavg", r"(\d+)/")) - 1)


class Turn(object):
    """One run's share of the machine."""

    def __init__(self, alone):      # type: (bool) -> None
        self.alone = alone
        self.granted = threading.Event()
        self.was_crowded = False      # a failure may be the fault of others


class Admission(object):
    """Grants turns in the order of asking. Each thread has at most one, which bounds the queue."""

    def __init__(self, most, core_count):   # type: (int, int) -> None
        self.most = most
        self.cores = core_count
        self.waiting = []   # type: list[Turn]
        self.running = []   # type: list[Turn]
        self.load = 0.0
        self.background = 0.0   # the load without any case

    def tick(self, queue):      # type: (int) -> None
        """Takes a sample of the run queue, and grants at most one turn."""
        self.load += SMOOTHING * (queue - self.load)
        if not self.running:
            self.load = self.background = queue
        own = self.load - self.background
        if own > OVERLOAD * self.cores and len(self.running) > 1:
            for turn in self.running:
                turn.was_crowded = True
        has_room = len(self.running) < self.most and (own < self.cores or len(self.running) < self.cores)
        can_share = has_room and not any(turn.alone for turn in self.running + self.waiting[:1])
        if self.waiting and (can_share or not self.running):
            self.running.append(self.waiting.pop(0))
            self.running[-1].granted.set()


class Pacer(object):
    """Runs an Admission on a thread, within `with`."""

    def __init__(self, most):   # type: (int) -> None
        self.admission = Admission(most, cores())
        self.lock = threading.Lock()
        self.closed = threading.Event()
        self.thread = threading.Thread(target=self.sample)
        self.thread.daemon = True

    def __enter__(self):    # type: () -> Pacer
        self.thread.start()
        return self

    def __exit__(self, *_):     # type: (*object) -> None
        self.closed.set()
        self.thread.join()

    def sample(self):   # type: () -> None
        while not self.closed.wait(TICK):
            with self.lock:
                self.admission.tick(run_queue())

    @contextlib.contextmanager
    def turn(self, stopping, alone=False):      # type: (threading.Event, bool) -> Iterator[Turn]
        """Waits for a turn, or until the grader is `stopping`."""
        turn = Turn(alone)
        with self.lock:
            self.admission.waiting.append(turn)
        try:
            while not turn.granted.wait(0.5) and not stopping.is_set():
                pass
            yield turn
        finally:
            with self.lock:
                (self.admission.running if turn.granted.is_set() else self.admission.waiting).remove(turn)
