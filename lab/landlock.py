"""Limits which files a process may read, on a machine that allows no namespaces. Python 2.7 and 3."""
import ctypes
import os
import struct

from chatroom_lab.namespaces import LIBC, system

# From the system headers linux/landlock.h, sys/prctl.h, sys/syscall.h and fcntl.h.
CREATE_RULESET, ADD_RULE, RESTRICT_SELF = 444, 445, 446
ASK_VERSION, PATH_BENEATH = 1, 1
READ_FILE, MOVE = 1 << 2, 1 << 13
NO_NEW_PRIVILEGES = 38
O_PATH = 0o10000000


def is_available():     # type: () -> bool
    """The first version, before Linux 5.19, forbids moving files between folders, which builds do."""
    return bool(LIBC.syscall(CREATE_RULESET, None, ctypes.c_size_t(0), ASK_VERSION) >= 2)


def without(path, holes):   # type: (str, set[str]) -> list[str]
    """Returns the paths that together cover `path` except for the holes, since a rule cannot have exceptions."""
    inside = {hole for hole in holes if hole.startswith(os.path.join(path, ""))}
    if not inside:
        return [path]
    entries = [os.path.join(path, name) for name in os.listdir(path)] if os.access(path, os.R_OK) else []
    return [part for entry in entries if entry not in inside for part in without(entry, inside)]


def limit_reading(paths):      # type: (list[str]) -> None
    """Keeps this process and its descendants from reading any file that is not in one of these real paths."""
    rules = LIBC.syscall(CREATE_RULESET, struct.pack("=Q", READ_FILE | MOVE), ctypes.c_size_t(8), 0)
    # The kernel refuses a move that would make a file readable.
    for path, access in [("/", MOVE)] + [(path, READ_FILE) for path in paths]:
        if os.path.exists(path) and not os.path.islink(path):
            descriptor = os.open(path, O_PATH)
            system("syscall", ADD_RULE, rules, PATH_BENEATH, struct.pack("=Qi", access, descriptor), 0)
            os.close(descriptor)
    system("prctl", NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    system("syscall", RESTRICT_SELF, rules, 0)
    os.close(rules)
