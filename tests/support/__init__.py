"""What the Python tests share. It needs only the standard library.

This module finds the built programs, and re-exports the parts of tests/support/kit that tests use. `clients`, `entities` and
`releases` have the fixtures for their subjects.
"""

import functools
import os
import unittest
from pathlib import Path

import kit
from kit import (
    ENVIRONMENT,
    HOSTS,
    MASTERS,
    ROOT,
    SLOW_SUSPICION,
    STRICT,
    TIMEOUT,
    Master,
    connect,
    repeat_if_stalled,
    until,
    within,
)

__all__ = [
    "ENVIRONMENT", "HOSTS", "MASTERS", "ROOT", "SLOW_SUSPICION", "STRICT", "TIMEOUT", "Master", "Servers", "connect",
    "program", "repeat_if_stalled", "rust_example", "until", "within",
]


@functools.cache
def program():
    """Returns $CHATROOM_TEST_BINARY, or else the newest build of `chatroom`. Skips the test if there is none."""
    if os.environ.get("CHATROOM_TEST_BINARY"):
        return kit.PROGRAM
    builds = list(filter(Path.is_file, (ROOT / "target" / profile / "chatroom" for profile in ("debug", "release"))))
    if not builds:
        raise unittest.SkipTest("the program is not built: run ./build")
    return max(builds, key=lambda path: path.stat().st_mtime).resolve()


def rust_example(name):
    """Returns the debug build of one of the workspace's examples. Skips the test if it is missing."""
    path = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/examples" / name
    if not path.is_file():
        raise unittest.SkipTest("the Rust examples are not built: run `cargo test --no-run`")
    return path


class Servers(kit.Servers):
    """A grid that runs `program()`, unless it is given another binary."""

    def __init__(self, count, binary=None):
        super().__init__(count, binary or program())
