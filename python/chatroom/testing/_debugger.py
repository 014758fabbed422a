"""Lets `breakpoint()` and `pdb.set_trace()` work in a replay on a terminal, and explains them elsewhere.

The worker never gets the terminal, because a sandboxed worker could misuse it. The debugger prints the same way as the
application, and gets each command from the simulator, which therefore knows that the worker is not hung.
"""

from __future__ import annotations

import io
import os
import sys
import traceback
from collections.abc import Callable
from typing import Any

from .._entities.process import exit_now

# The values of the last field of `reset`.
_STOP, _SKIP = "stop", "skip"
_HOW = "`chatroom test APP --replay FILE` on a terminal"


class NoDebugger(BaseException):
    """The code has reached a breakpoint, and nobody could type a command. A handler must not catch this."""


class Debugger:
    def __init__(self) -> None:
        # What a breakpoint does in this run, or None before the first.
        self._mode: str | None = None
        self._ask: Callable[[str], str] = lambda _: ""

    def install(self) -> None:
        sys.stdin = _Input(open(0, "rb", closefd=False), encoding="utf-8")  # noqa: SIM115 (it stays open)
        sys.breakpointhook = self._pass_breakpoint

    def begin_run(self, ask: Callable[[str], str], mode: str = "") -> None:
        """`ask` sends a message to the simulator, and returns its answer."""
        self._ask = ask
        self._mode = mode
        if sys.breakpointhook in (self._pass_breakpoint, sys.__breakpointhook__):
            # Called from a function of ours, the debugger would stop in that function.
            sys.breakpointhook = sys.__breakpointhook__ if mode == _STOP else self._pass_breakpoint

    def read_command(self) -> str:
        if self._mode != _STOP:
            self._check_skipped()
            return "continue\n"
        # Its `BdbQuit` would count as the handler's exception.
        type.__setattr__(sys.modules["bdb"].Bdb, "set_quit", lambda _: self._quit())
        verb, _, command = self._ask("input").partition("\t")
        return f"{command}\n" if verb == "line" else ""

    def _quit(self) -> None:
        self._ask("quit")
        exit_now(0)

    def _pass_breakpoint(self, *_args: Any, **_kwargs: Any) -> None:
        if os.environ.get("PYTHONBREAKPOINT") != "0":
            self._check_skipped()

    def _check_skipped(self) -> None:
        if self._mode is None:
            raise NoDebugger(f"a breakpoint can't stop an import: move it into a handler or a test, and run {_HOW}")
        if self._mode != _SKIP:
            raise NoDebugger(f"a breakpoint opens the debugger only in a replay: run {_HOW}")


DEBUGGER = Debugger()


class _Input(io.TextIOWrapper):
    """The standard input, which is empty except for a debugger."""

    def readline(self, size: int = -1, /) -> str:  # type: ignore[override]
        modules = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(sys._getframe()))
        return DEBUGGER.read_command() if "pdb" in modules else super().readline(size)
