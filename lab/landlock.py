"""Limits which files a process may read and change, on a machine that allows no namespaces. Python 2.7 and 3."""
import ctypes
import os
import struct

from chatroom_lab.namespaces import LIBC, system

# From the system headers linux/landlock.h, sys/prctl.h, sys/syscall.h and fcntl.h.
CREATE_RULESET, ADD_RULE, RESTRICT_SELF = 444, 445, 446
ASK_VERSION, PATH_BENEATH = 1, 1
WRITE_FILE, READ_FILE, MOVE, TRUNCATE = 1 << 1, 1 << 2, 1 << 13, 1 << 14
REMOVE_AND_CREATE = sum(1 << bit for bit in range(4, 13))   # one right for each kind of file
NO_NEW_PRIVILEGES = 38
O_PATH = 0o10000000


def version():      # type: () -> int
    return int(LIBC.syscall(CREATE_RULESET, None, ctypes.c_size_t(0), ASK_VERSION))


def is_available():     # type: () -> bool
    """The first version, before Linux 5.19, forbids moving files between folders, which builds do."""
    return version() >= 2


def without(path, holes):   # type: (str, set[str]) -> list[str]
    """Returns the paths that together cover `path` except for the holes, since a rule cannot have exceptions."""
    inside = {hole for hole in holes if hole.startswith(os.path.join(path, ""))}
    if not inside:
        return [path]
    entries = [os.path.join(path, name) for name in os.listdir(path)] if os.access(path, os.R_OK) else []
    return [part for entry in entries if entry not in inside for part in without(entry, inside)]


def limit_to(paths):      # type: (list[str]) -> None
    """Keeps this process and its descendants from reading, writing, creating or removing any file that is not in one
    of these real paths. Landlock does not cover permissions and times, nor truncation before Linux 6.2."""
    of_file = READ_FILE | WRITE_FILE | (TRUNCATE if version() >= 3 else 0)
    of_folder = of_file | REMOVE_AND_CREATE | MOVE
    rules = LIBC.syscall(CREATE_RULESET, struct.pack("=Q", of_folder), ctypes.c_size_t(8), 0)
    # Scripts open their own output again, as /dev/stderr.
    outputs = [path for path in ("/proc/self/fd/1", "/proc/self/fd/2") if os.path.isfile(path)]
    for path in outputs + [path for path in paths if os.path.exists(path) and not os.path.islink(path)]:
        descriptor = os.open(path, O_PATH)
        access = of_folder if os.path.isdir(path) else of_file
        system("syscall", ADD_RULE, rules, PATH_BENEATH, struct.pack("=Qi", access, descriptor), 0)
        os.close(descriptor)
    system("prctl", NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    system("syscall", RESTRICT_SELF, rules, 0)
    os.close(rules)
