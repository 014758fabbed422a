"""Counts the syncs of running processes, with perf."""
from __future__ import annotations

import contextlib
import functools
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator

# These also see writes with O_DSYNC. A tracepoint of fsync itself would put every system call on the kernel's slow path.
# The keys are the names that stat(1) has for the file systems.
TRACEPOINTS = {"ext2/ext3": "ext4:ext4_sync_file_enter", "xfs": "xfs:xfs_file_fsync", "btrfs": "btrfs:btrfs_sync_file"}


@functools.cache
def perf_command() -> list[str] | None:
    """Returns the command that counts syncs in $TMPDIR's file system, or None if this user can't count them."""
    kind = subprocess.check_output(["stat", "--file-system", "--format=%T", tempfile.gettempdir()], text=True).strip()
    if kind not in TRACEPOINTS or not shutil.which("perf"):
        return None
    # Without `:k`, perf falls back to user space if it may not watch the kernel, and counts nothing.
    command = ["perf", "stat", "-x,", "-e", f"{TRACEPOINTS[kind]}:k"]
    trial = subprocess.run([*command, "true"], capture_output=True, check=False)
    return command if trial.returncode == 0 else None


@contextlib.contextmanager
def counting_syncs(pids: list[int]) -> Iterator[Callable[[], int | None]]:
    """Watches these processes and their new children. Yields a function that stops and returns the count, if any."""
    command = perf_command()
    if not command:
        yield lambda: None
        return
    # perf counts for as long as its child runs.
    watch = [*command, "-p", ",".join(map(str, pids)), "--", "sh", "-c", "echo; exec cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen(watch, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:

        def stop() -> int | None:
            _, report = perf.communicate()
            firsts = (line.partition(",")[0] for line in report.splitlines())
            return next((int(first) for first in firsts if first.isdigit()), None)

        assert perf.stdout
        perf.stdout.readline()
        yield stop
