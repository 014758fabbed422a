"""Reads from /proc how long threads have run, and how long they have waited for a CPU. Python 2.7 and 3."""
import collections
import os

MYPY = False
if MYPY:
    from typing import Iterable

CLOCK_TICK = 1.0 / os.sysconf("SC_CLK_TCK")
# Fields of /proc/PID/stat, counted from the one after the program's name.
STATE, PARENT, SESSION, THREADS, START_TIME = 0, 1, 3, 17, 19
OWN_TIMES, TIMES_WITH_CHILDREN = slice(11, 13), slice(11, 15)
STEAL = 8   # a field of /proc/stat

# Times are seconds since the thread began. `waited` is None if the kernel has no scheduler statistics.
Thread = collections.namedtuple("Thread", "session ran waited is_runnable")


class Tree(object):
    """A snapshot of a process and its descendants."""

    def __init__(self):     # type: () -> None
        self.threads = {}   # type: dict[int, Thread]
        self.cpu_time = 0.0     # includes threads and processes that have ended
        self.is_stopped = False     # the root is suspended by a signal
        self.births = []    # type: list[tuple[int, int, int]]  # start time, id and session of each process

    def oldest_sessions(self, count):   # type: (int) -> set[int]
        """Returns the sessions of so many of the oldest processes."""
        return {session for _, _, session in sorted(self.births)[:count]}


class ProcessTable(object):
    """Takes snapshots of process trees. An unrelated process is read only once."""

    def __init__(self, folder="/proc"):     # type: (str) -> None
        self.folder = folder
        self.parents = {}   # type: dict[int, int]  # of each process that exists
        # A /proc of another PID namespace has other numbers for our children.
        self.is_usable = self.read("self/stat").split()[:1] == [b"%d" % os.getpid()]
        self.has_schedstat = any(int(field) for field in self.read("self/schedstat").split())

    def trees(self, roots):     # type: (Iterable[int]) -> dict[int, Tree]
        children = self.children()
        trees = {}
        for root in roots:
            tree = trees[root] = Tree()
            pending = [root] if root in self.parents else []
            while pending:
                # Parents come first, or a child that is reaped meanwhile would count twice.
                pid = pending.pop()
                pending.extend(children.pop(pid, []))
                fields = self.stat(str(pid))
                if fields:
                    tree.is_stopped |= pid == root and fields[STATE] == b"T"
                    tree.cpu_time += seconds(fields[TIMES_WITH_CHILDREN])
                    tree.births.append((int(fields[START_TIME]), pid, int(fields[SESSION])))
                    tree.threads.update(self.threads(pid, fields))
        return trees

    def children(self):     # type: () -> dict[int, list[int]]
        pids = set(self.numbered("") if self.is_usable else [])
        # An orphan is read again, since it has a new parent.
        self.parents = {pid: parent for pid, parent in self.parents.items()
                        if pid in pids and (parent in pids or not parent)}
        for pid in pids.difference(self.parents):
            fields = self.stat(str(pid))
            self.parents[pid] = int(fields[PARENT]) if fields else 0
        children = {}   # type: dict[int, list[int]]
        for pid, parent in self.parents.items():
            children.setdefault(parent, []).append(pid)
        return children

    def threads(self, pid, process):    # type: (int, list[bytes]) -> Iterable[tuple[int, Thread]]
        """Reads one file for each thread, so with scheduler statistics only the main thread's state is known."""
        session = int(process[SESSION])
        for tid in [pid] if process[THREADS] == b"1" else self.numbered("%d/task" % pid):
            task = "%d/task/%d" % (pid, tid)
            fields = self.read(task + "/schedstat").split() if self.has_schedstat else self.stat(task)
            if fields and self.has_schedstat:
                is_runnable = tid == pid and process[STATE] == b"R"
                yield tid, Thread(session, int(fields[0]) / 1e9, int(fields[1]) / 1e9, is_runnable)
            elif fields:
                yield tid, Thread(session, seconds(fields[OWN_TIMES]), None, fields[STATE] == b"R")

    def stolen(self):   # type: () -> float
        """Returns the seconds for which a hypervisor has withheld the average CPU."""
        fields = self.read("stat").partition(b"\n")[0].split()
        return seconds(fields[STEAL:STEAL + 1]) / os.sysconf("SC_NPROCESSORS_ONLN")

    def stat(self, task):   # type: (str) -> list[bytes]
        return self.read(task + "/stat").rpartition(b")")[2].split(None, START_TIME + 1)

    def numbered(self, folder):     # type: (str) -> list[int]
        try:
            return [int(name) for name in os.listdir(self.folder + "/" + folder) if name.isdigit()]
        except OSError:
            return []   # the process has ended

    def read(self, name):   # type: (str) -> bytes
        """Returns the beginning of a file, at a fraction of the cost of a file object."""
        try:
            descriptor = os.open(self.folder + "/" + name, os.O_RDONLY)
            try:
                return os.read(descriptor, 1024)
            finally:
                os.close(descriptor)
        except OSError:
            return b""  # the process has ended, or this system has no such file


def seconds(ticks):     # type: (list[bytes]) -> float
    return sum(map(int, ticks)) * CLOCK_TICK
