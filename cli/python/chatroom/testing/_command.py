"""Runs `chatroom test` from a test of pytest or unittest."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig


class Violation(AssertionError):
    """`chatroom test` has found a bug. The message is its report."""


def simulate(
    application: str | os.PathLike[str],
    *,
    seeds: int | None = None,
    replay: str | os.PathLike[str] | None = None,
    grid: str | os.PathLike[str] | None = None,
) -> str:
    """Runs `chatroom test` on an application's file, with so many `seeds` or on the saved failure `replay`.

    `grid` is a grid file with the agents that the entities ask.
    Returns the report if all runs pass. Raises `Violation` if one fails, and `RuntimeError` if the test can't run.
    """
    # Tells pytest to leave this function out of a traceback.
    __tracebackhide__ = True
    if f"{__package__}._worker" in sys.modules:
        # Otherwise each worker would start another one while it imports the tests.
        raise RuntimeError("simulate() under `chatroom test`: expected it in a test function, not at the top level")
    command = [_program(), "test", os.fspath(application)]
    if seeds is not None:
        command += ["--seeds", str(seeds)]
    for option, path in (("--replay", replay), ("--grid", grid)):
        if path is not None:
            command += [option, os.fspath(path)]
    done = subprocess.run(
        command,
        env=_environment(),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    report = done.stdout.decode(errors="replace").rstrip()
    if done.returncode == 1:
        raise Violation(report)
    if done.returncode != 0:
        raise RuntimeError(f"`chatroom test` exited with status {done.returncode}:\n{report}")
    return report


def _program() -> str:
    scripts = sysconfig.get_path("scripts")
    program = shutil.which("chatroom", path=scripts) or shutil.which("chatroom")
    if program is None:
        raise RuntimeError(f"the program `chatroom` is missing: expected it in {scripts} or on the PATH")
    return program


def _environment() -> dict[str, str]:
    """Gives the worker this interpreter, and the folders that the test runner has added to the module path."""
    installed = (sys.prefix + os.sep + "lib", sys.base_prefix + os.sep + "lib")
    return {
        **os.environ,
        "VIRTUAL_ENV": sys.prefix,
        "PATH": os.pathsep.join([os.path.dirname(sys.executable), *os.get_exec_path()]),
        "PYTHONPATH": os.pathsep.join(os.path.abspath(path) for path in sys.path if not path.startswith(installed)),
    }
