"""Finds the processes that one ./process has started, even after it has returned. Python 2.7 and 3."""
import errno
import os

MARK = "LAB_SERVER"     # in the environment of ./process, and so of its descendants


class ProcessTree(object):
    """The session of a ./process, and the daemons that have left it but still have its mark."""

    def __init__(self, leader, mark, name=MARK):    # type: (int, str, str) -> None
        self.leader = leader
        self.variable = ("%s=%s" % (name, mark)).encode("ascii")
        self.members = []   # type: list[int]

    def is_alive(self):     # type: () -> bool
        """A scan is not atomic, so this may miss a daemon that is just forking or loading its program."""
        if not has_proc():
            return send(-self.leader, 0)
        return any(self.has(pid) for pid in self.members) or bool(self.scan())

    def signal(self, which):    # type: (int) -> None
        for pid in self.scan() if has_proc() else [-self.leader]:
            send(pid, which)

    def is_stopped(self):   # type: () -> bool
        """Whether no thread can run. One that waits uninterruptibly stops before it leaves the kernel."""
        states = [read(pid, "task/%s/stat" % thread).rpartition(b") ")[2][:1]
                  for pid in self.scan() for thread in entries(pid, "task")]
        return b"R" not in states and b"S" not in states

    def groups(self):   # type: () -> set[int]
        """Returns the process groups."""
        if not has_proc():
            return {self.leader}
        return {int(group) for pid in self.scan() for group in read(pid, "stat").rpartition(b")")[2].split()[2:3]}

    def sockets(self):  # type: () -> set[int]
        """Returns the inodes of the sockets that the processes hold."""
        inodes = set()
        for pid in self.scan():
            for descriptor in entries(pid, "fd"):
                try:
                    kind, _, inode = os.readlink("/proc/%d/fd/%s" % (pid, descriptor)).partition(":")
                except OSError:
                    continue    # it has just been closed
                if kind == "socket":
                    inodes.add(int(inode.strip("[]")))
        return inodes

    def scan(self):     # type: () -> list[int]
        self.members = [int(name) for name in os.listdir("/proc") if name.isdigit() and self.has(int(name))]
        return self.members

    def has(self, pid):     # type: (int) -> bool
        """Whether a process belongs to the tree and may still hold sockets."""
        fields = read(pid, "stat").rpartition(b")")[2].split()
        if not fields:
            return False
        state, session, threads = fields[0], int(fields[3]), int(fields[17])
        if state in (b"Z", b"X") and threads <= 1:
            return False
        if session == self.leader:
            return True
        # A process that exits loses its environment before its sockets.
        environment = read(pid, "environ")
        return self.variable in environment.split(b"\0") if environment else pid in self.members


def has_proc():     # type: () -> bool
    """Whether /proc exists and belongs to our PID namespace. Otherwise only the process group is known."""
    return os.path.realpath("/proc/self") == "/proc/%d" % os.getpid()


def read(pid, name):    # type: (int, str) -> bytes
    try:
        with open("/proc/%d/%s" % (pid, name), "rb") as source:
            return source.read()
    except EnvironmentError:
        return b""      # it has exited, or belongs to another user


def entries(pid, folder):   # type: (int, str) -> list[str]
    try:
        return os.listdir("/proc/%d/%s" % (pid, folder))
    except OSError:
        return []       # it has exited, or belongs to another user


def send(pid, which):   # type: (int, int) -> bool
    """Sends a signal, and returns whether there was a process to receive it."""
    try:
        os.kill(pid, which)
    except OSError as error:
        if error.errno not in (errno.ESRCH, errno.EPERM):
            raise
        return False
    return True
