"""Kills a server inside the system call that next changes one of its files. Linux only. Python 2.7 and 3.

Linux signals the owner of an inotify descriptor before that call returns, and both the owner and the signal can be
chosen: here they are the server and SIGKILL. So a file stays truncated, or has only the first write of a record.
This needs no privileges, and unlike tracing, it does not disturb the server before it dies.

All servers share a folder, and inotify does not say who wrote. But the assignments require the server's id in the
names of its files, so only those are watched. A misleading name only moves the kill to another moment.
A file's creation is noticed only in a folder with that id, or while no other server runs. A single `write` is never
split, and writes through `mmap` are not noticed.
"""
import collections
import ctypes
import errno
import fcntl
import os
import re
import signal
import sys

from chatroom_lab import process_tree

IS_SUPPORTED = sys.platform.startswith("linux") and process_tree.has_proc()
MAX_ENTRIES = 20000     # files and folders that are searched, the shallowest first
MAX_WATCHES = 256       # further files do not trip the wire
PEER_PORTS = 20000      # the assignments suggest this plus the id, so it names a server too

# From the system header inotify.h. A file that is removed or replaced gets ATTRIB, for its number of links.
MODIFY, ATTRIB, MOVED_FROM, CREATE, DELETE, MOVE_SELF = 0x2, 0x4, 0x40, 0x100, 0x200, 0x800
CHANGES = MODIFY | ATTRIB | MOVED_FROM | CREATE | DELETE | MOVE_SELF
CLOSE_ON_EXEC = 0o2000000


def families(names):    # type: (list[bytes]) -> list[list[bytes]]
    """Groups the names that differ only in their numbers."""
    by_pattern = collections.defaultdict(list)
    for name in names:
        by_pattern[re.sub(b"[0-9]+", b"0", name)].append(name)
    return [family for _, family in sorted(by_pattern.items())]


def named_after(pid, family):   # type: (int, list[bytes]) -> list[bytes]
    """Returns the names with a server's id, which is the first number that differs, as in `3pc-0` and `3pc-1`.
    In a single name it may be any number."""
    columns = list(zip(*[map(int, re.findall(b"[0-9]+", name)) for name in family]))
    ids = [column for column in columns if len(set(column)) > 1][:1] or columns
    return [name for at, name in enumerate(family) if any(column[at] in (pid, PEER_PORTS + pid) for column in ids)]


def own_paths(root, pid, is_alone):     # type: (bytes, int, bool) -> list[bytes]
    """Returns a server's files and folders. If it runs alone, nobody else writes, so all count as its own."""
    folders = collections.deque([(root, is_alone)])
    paths = []
    left = MAX_ENTRIES
    while folders and left:
        folder, is_own = folders.popleft()
        try:
            names = sorted(os.listdir(folder))[:left]
        except OSError:
            continue    # it has just been removed, or is not readable
        left -= len(names)
        if is_own:
            paths.append(folder)
        for family in families(names):
            own = family if is_own else named_after(pid, family)
            for name in own or family:      # the rest of a family belongs to other servers
                path = os.path.join(folder, name)
                if os.path.isdir(path) and not os.path.islink(path):
                    folders.append((path, bool(own)))
                elif own:
                    paths.append(path)
    return paths


def has_changed(path, since):   # type: (bytes, float) -> bool
    try:
        return os.lstat(path).st_mtime >= since
    except OSError:
        return False    # it has just been removed


def checked(result):    # type: (int) -> int
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


class FileTripwire(object):
    def __init__(self, pid, tree, folder, since, place=None):
        # type: (int, process_tree.ProcessTree, bytes | str, float, int | None) -> None
        """Watches what has been written since that time of day, which leaves out the server's code. `place` selects
        one file, counting cyclically from 1, since otherwise the file that is written first would shield the rest."""
        self.pid = pid
        self.tree = tree
        self.folder = folder if isinstance(folder, bytes) else os.fsencode(folder)
        self.since = since
        self.place = place
        self.descriptors = []   # type: list[int]  # one for each process group, since a descriptor has one owner

    def targets(self, is_alone):    # type: (bool) -> list[bytes]
        outputs = {os.path.realpath(b"/proc/%d/fd/%d" % (process, descriptor))
                   for process in self.tree.members for descriptor in (1, 2)}
        paths = [path for path in own_paths(os.path.realpath(self.folder), self.pid, is_alone)
                 if has_changed(path, self.since) and path not in outputs]
        files = sorted(filter(os.path.isfile, paths))
        return [files[(self.place - 1) % len(files)]] if self.place and files else paths[:MAX_WATCHES]

    def arm(self, is_alone):    # type: (bool) -> None
        """Watches the files that exist now. Raises EnvironmentError at one of the limits of inotify."""
        outdated = self.descriptors[:]
        libc = ctypes.CDLL(None, use_errno=True)
        groups = self.tree.groups()
        paths = self.targets(is_alone and not self.place)
        for group in groups:
            descriptor = checked(libc.inotify_init1(CLOSE_ON_EXEC))
            self.descriptors.append(descriptor)
            try:
                fcntl.fcntl(descriptor, fcntl.F_SETOWN, -group)
            except EnvironmentError:
                continue    # it has died already
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC)
            for path in paths:
                try:
                    checked(libc.inotify_add_watch(descriptor, path, CHANGES))
                except OSError as error:
                    if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.EACCES):
                        raise
        for descriptor in outdated:     # only now, or a write could slip through
            self.descriptors.remove(descriptor)
            os.close(descriptor)

    def close(self):    # type: () -> None
        while self.descriptors:
            os.close(self.descriptors.pop())
