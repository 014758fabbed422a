"""Creates and lists Linux mounts. Python 2.7 and 3."""
import ctypes
import os
import re

from chatroom_lab.namespaces import close_on_exec, system
from chatroom_lab.texts import file_name, raw

# From the system header sys/mount.h.
READ_ONLY, REMOUNT, BIND, RECURSIVE, PRIVATE = 1, 32, 4096, 16384, 1 << 18
DETACH = 2


def mount(source, target, kind=None, flags=0, data=None):   # type: (str, str, str | None, int, str | None) -> None
    try:
        system("mount", raw(source), raw(target), kind and raw(kind), ctypes.c_ulong(flags), data and raw(data))
    except OSError as error:
        raise OSError(error.errno, "%s on %s: %s" % (kind or "mount", target, os.strerror(error.errno or 0)))


def make_mount_point(path, is_file):    # type: (str, bool) -> None
    folder = os.path.dirname(path) if is_file else path
    if not os.path.isdir(folder):
        os.makedirs(folder)
    if is_file:
        open(path, "w").close()


def mount_table():      # type: () -> list[tuple[str, list[bytes]]]
    """Returns the path and the options of each mount."""
    with open("/proc/self/mountinfo", "rb") as source:
        rows = [line.split(b" ") for line in source]
    return [(unescaped(row[4]), row[5].split(b",")) for row in rows]


def unescaped(path):    # type: (bytes) -> str
    return file_name(re.sub(br"\\([0-7]{3})", lambda found: bytes(bytearray([int(found.group(1), 8)])), path))


def pin(folder):    # type: (str) -> str
    """Returns a path by which this process reaches a folder even after a mount has covered it."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    close_on_exec(descriptor)
    return "/proc/self/fd/%d" % descriptor


def unpin(pinned):      # type: (str) -> None
    os.close(int(os.path.basename(pinned)))


def pin_writable(folder):   # type: (str) -> str
    """Pins a folder through a detached mount, which stays writable when all other mounts become read-only."""
    mount(folder, folder, flags=BIND)
    pinned = pin(folder)
    system("umount2", raw(folder), DETACH)
    return pinned
