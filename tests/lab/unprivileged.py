#!/usr/bin/env python3
"""Runs a command as in a plain container: without capabilities, and unable to create namespaces.

The command runs as an ordinary user in a user namespace that allows no further one. That limit belongs to the new
namespace, so nothing changes for other processes.
"""
import os
import sys

import bench

from chatroom_lab import namespaces

COMMAND = [sys.executable, os.path.join(bench.LAB, "unprivileged.py")]


def deny_namespaces():
    """Applies to the programs that this process starts from now on. It must have only one thread."""
    try:
        namespaces.check_networks()
    except OSError:
        pass    # this machine is such a container
    else:
        namespaces.unshare(namespaces.NEW_USER)
        with open("/proc/sys/user/max_user_namespaces", "w") as limit:
            limit.write("0")


if __name__ == "__main__":
    deny_namespaces()
    os.execvp(sys.argv[1], sys.argv[1:])
