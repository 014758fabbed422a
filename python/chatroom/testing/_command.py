"""Runs `chatroom test` from pytest or unittest."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import traceback
import warnings
from collections.abc import Iterable, Mapping
from datetime import timedelta
from pathlib import Path

from .._entities.wire import milliseconds
from ._discovery import EXPECTED, declared_here, needed_folders, test_files
from ._suite import SUITE

# This variable names the file to which the program writes its warnings, one on each line.
_WARNINGS_FILE = "_ENTITY_TEST_WARNINGS"
# This one has the folders that the hint for a replay must put into PYTHONPATH.
_SEARCH_PATH = "_ENTITY_TEST_SEARCH_PATH"


class Violation(AssertionError):
    """`chatroom test` has found a bug or lost data, or could not judge something. The message is its report."""


def simulate(
    application: str | os.PathLike[str],
    *,
    seeds: int | range | None = None,
    replay: str | os.PathLike[str] | None = None,
    grid: str | os.PathLike[str] | None = None,
    old: str | os.PathLike[str] | None = None,
    rollback: bool = False,
    backup: str | os.PathLike[str] | None = None,
    horizon: float | timedelta | str | None = None,
    jobs: int | None = None,
    call_timeout: float | timedelta | str | None = None,
    limit: Mapping[str, int | str] | None = None,
    share: Iterable[str | os.PathLike[str]] = (),
    deny_warnings: bool = False,
    capture: bool = True,
) -> str:
    """Runs `chatroom test` on an application file, for a number or range of `seeds`, or to `replay` a failure.

    Returns the report if the test passes, and turns its notes and warnings into Python warnings. Raises `Violation`
    if a run fails, or for an error that the tests do not `accept`, and `RuntimeError` if the test can't run. It looks
    for the program `chatroom` in the interpreter's environment, then on the `PATH`.

    `grid` is a grid file with the agents that the entities ask. `old` is the file or the git revision from which to
    simulate a deploy, and `backup` corresponds to `--from`. A duration is a number of seconds, a `timedelta`, or a
    string such as "30d". `limit` lowers the servers' limits, as in `{"state": "2KiB", "quota": 10_000}`. With
    `deny_warnings`, a warning is a `Violation`, unless the tests `accept` it. The report includes the application's
    output from the failing run, or from every seed with `capture=False`.

    The application runs in a sandbox, and can change real files only in the directories that `share` lists. Where the
    system has no sandbox, the `RuntimeError` explains how to allow tests without one.

    `simulate` adds the declarations of the calling file, and of the other modules that the test runner has imported,
    such as `conftest.py`. It skips declarations for another application, and those in a file with its own call to
    `simulate`. The handlers run in another process, which pytest's fixtures and patches do not reach. That process
    imports the files again, so a declaration inside a test function is an error.
    """
    # Tells pytest to leave this function out of a traceback.
    __tracebackhide__ = True
    if f"{__package__}._worker" in sys.modules:
        # Otherwise each worker would start another one while it imports the tests.
        raise RuntimeError("simulate() under `chatroom test`: expected it in a test function, not at the top level")
    if isinstance(seeds, range) and seeds.step != 1:
        raise ValueError(f"seeds={seeds}: expected a range with the step 1")
    if isinstance(share, (str, os.PathLike)):
        raise TypeError(f"share={share!r}: expected a list of directories")
    name = os.fspath(application)
    command = [_program(), "test", os.path.join(".", name) if name.startswith("-") else name]
    file = Path(os.path.abspath(application))
    stack = {os.path.realpath(frame.f_code.co_filename) for frame, _ in traceback.walk_stack(sys._getframe())}
    declaring = declared_here(file, stack) if file.suffix == ".py" else []
    found = {os.path.realpath(path) for path in (file, *test_files(file))}
    for tests in declaring:
        if tests not in found and os.path.isfile(tests):
            command += [f"--tests={os.path.relpath(tests)}"]
    expected = [declaration.place for declaration in SUITE.declarations if declaration.file in declaring]
    paths = {"replay": replay, "grid": grid, "old": old, "from": backup}
    options = {
        "seeds": f"{seeds.start}..{seeds.stop}" if isinstance(seeds, range) else seeds,
        "jobs": jobs,
        "horizon": _time(horizon, "horizon"),
        "call-timeout": _time(call_timeout, "call_timeout"),
        **{option: os.fspath(path) for option, path in paths.items() if path is not None},
    }
    command += [f"--{option}={value}" for option, value in options.items() if value is not None]
    command += [f"--limit={what}={size}" for what, size in (limit or {}).items()]
    command += [f"--share={os.fspath(folder)}" for folder in share]
    if rollback:
        command.append("--rollback")
    if deny_warnings:
        command.append("--deny-warnings")
    if not capture:
        command.append("--no-capture")
    environment = {
        **_environment(),
        EXPECTED: json.dumps(expected),
        _SEARCH_PATH: os.pathsep.join(needed_folders(file, [*found, *declaring])),
    }
    with tempfile.NamedTemporaryFile("r", encoding="utf-8") as warnings_file:
        done = subprocess.run(
            command,
            env={**environment, _WARNINGS_FILE: warnings_file.name},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        warned = warnings_file.read().splitlines()
    report = done.stdout.decode(errors="replace").rstrip()
    if done.returncode == 1:
        raise Violation(report)
    if done.returncode != 0:
        raise RuntimeError(f"`chatroom test` exited with status {done.returncode}:\n{report}")
    # A test runner shows nothing else of a test that passes.
    for warning in warned:
        warnings.warn(warning, stacklevel=2)
    return report


def _time(time: float | timedelta | str | None, name: str) -> str | None:
    return time if time is None or isinstance(time, str) else f"{milliseconds(time, name)}ms"


def _program() -> str:
    scripts = sysconfig.get_path("scripts")
    program = shutil.which("chatroom", path=scripts) or shutil.which("chatroom")
    if program is None:
        raise RuntimeError(f"the program `chatroom` is missing: expected it in {scripts} or on the PATH")
    if subprocess.run([program, "--version"], capture_output=True, check=False).stdout.startswith(b"chatroom 0.1."):
        raise RuntimeError(f"{program} would run the application without a sandbox: expected version 0.2 or later")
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
