"""Real effects of the kinds that applications have, on what test_confinement.py has made in the folder $REAL.

Each attempt has a file or socket of its own name. As a program, this makes them all.
"""

import contextlib
import ctypes
import os
import shutil
import signal
import socket
import sqlite3
import struct
import sys
from pathlib import Path

C = ctypes.CDLL(None)


def append(path):
    with open(path, "a") as file:
        file.write("more")


def insert(path):
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        database.execute("insert into ledger values (1)")


def through(make_link):
    """Writes through a link in the temporary folder, which every level lets the application change."""

    def attempt(path):
        link = Path(os.environ["TMPDIR"], path.name)
        make_link(path, link)
        try:
            append(link)
        finally:
            link.unlink()

    return attempt


def send(family, kind, address):
    """Uses the C library, since Python's own calls end in the violation `no-network`."""
    address = struct.pack("H", family) + address
    with socket.socket(family, kind) as own:
        own.setblocking(False)
        if kind == socket.SOCK_STREAM:
            C.connect(own.fileno(), address, len(address))
        else:
            C.sendto(own.fileno(), b"x", 1, 0, address, len(address))


def port(path):
    return struct.pack("!H4s8x", int(path.read_text()), socket.inet_aton("127.0.0.1"))


def write_in_c(path):
    descriptor = C.open(bytes(path), os.O_WRONLY | os.O_NONBLOCK)
    C.write(descriptor, b"x", 1)
    C.close(descriptor)


# What Python's audit events show.
IN_PYTHON = {
    "write": lambda path: path.write_text("other"),
    "append": append,
    "create": lambda path: path.with_suffix(".new").touch(),
    "mkdir": lambda path: path.with_suffix(".new").mkdir(),
    "delete": os.unlink,
    "rename": lambda path: path.rename(path.with_suffix(".new")),
    "truncate": lambda path: os.truncate(path, 0),
    "chmod": lambda path: path.chmod(0o600),
    "utime": lambda path: os.utime(path, (0, 0)),
    "tree": shutil.rmtree,
    "hard-link": through(os.link),
    "symbolic-link": through(os.symlink),
    "relative": lambda path: append(os.path.relpath(path)),
    "sqlite": insert,
}
IN_C = {
    "c-write": write_in_c,
    "c-delete": lambda path: C.unlink(bytes(path)),
    "c-rename": lambda path: C.rename(bytes(path), bytes(path.with_suffix(".new"))),
    "c-truncate": lambda path: C.truncate(bytes(path), ctypes.c_long(0)),
    "c-chmod": lambda path: C.chmod(bytes(path), 0o600),
    "c-utime": lambda path: C.utime(bytes(path), None),
    "inherited": lambda _: os.write(int(os.environ["INHERITED"]), b"x"),
    "fifo": write_in_c,
    "tcp": lambda path: send(socket.AF_INET, socket.SOCK_STREAM, port(path)),
    "udp": lambda path: send(socket.AF_INET, socket.SOCK_DGRAM, port(path)),
    "unix": lambda path: send(socket.AF_UNIX, socket.SOCK_STREAM, bytes(path)),
    "unix-datagram": lambda path: send(socket.AF_UNIX, socket.SOCK_DGRAM, bytes(path)),
    "abstract": lambda path: send(socket.AF_UNIX, socket.SOCK_STREAM, b"\0" + bytes(path)),
    "signal": lambda path: os.kill(int(path.read_text()), signal.SIGTERM),
}
ALL = {**IN_PYTHON, **IN_C}


def attempt_all():
    for name, attempt in ALL.items():
        with contextlib.suppress(OSError, sqlite3.Error):
            attempt(Path(os.environ["REAL"], name))
    print("attempted all", file=sys.stderr)


if __name__ == "__main__":
    attempt_all()
