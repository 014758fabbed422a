"""Makes this process deterministic: a simulated clock, seeded randomness, and no network."""

from __future__ import annotations

import contextlib
import functools
import importlib
import os
import random
import selectors
import subprocess
import sys
import threading
import time
import traceback
from types import SimpleNamespace
from typing import Any

from .._entities import no_io
from .._entities.clocks import StandIns, is_sleep
from ._deadline import DEADLINE
from ._threads import takes_turns

# The date at which a run begins, 2030-01-01, in seconds since 1970.
_EPOCH = 1_893_456_000
# Each reading advances the clock by this many seconds, so that a loop that waits for it ends.
_TICK = 1e-5
# For how many real seconds a sleep waits at most for a program that the handler has started, or for a thread.
_PROGRAM_WAIT = 2
_THREAD_WAIT = 0.01
# The audit events of reaching another program, each with the position of the address among its arguments.
_NETWORK_EVENTS = {
    "socket.connect": 1,
    "socket.sendto": 1,
    "socket.sendmsg": 1,
    "socket.getaddrinfo": 0,
    "socket.gethostbyname": 0,
    "socket.gethostbyaddr": 0,
    "socket.getnameinfo": 0,
}
# Audit events that start a program, each with the position of its name or command. A fork keeps these rules.
_PROGRAM_EVENTS = {"subprocess.Popen": 0, "os.system": 0, "os.exec": 0, "os.posix_spawn": 0, "os.spawn": 1}


class NetworkUse(BaseException):
    """Code under test tried to use the network. It is no `Exception`, which a handler might catch and retry."""


class Clock:
    """Simulated time, in which sleeping costs no real time."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.elapsed = 0.0
        # The date at which `elapsed` is 0.
        self.epoch: float = _EPOCH
        # The programs that the present handler has started. They need real time.
        self.programs: list[subprocess.Popen[Any]] = []

    def monotonic(self) -> float:
        self.elapsed += _TICK
        return self.elapsed

    def time(self) -> float:
        return self.epoch + self.monotonic()

    def time_ns(self) -> int:
        return int(self.time() * 1e9)

    def steady(self, real: float) -> float:
        return self.monotonic()

    def sleep(self, seconds: float) -> None:
        if seconds < 0:
            raise ValueError(f"sleep({seconds}): expected at least 0 seconds")
        if seconds > 0:
            no_io.note("sleeps")
        if running := [program for program in self.programs if program.returncode is None]:
            with contextlib.suppress(subprocess.TimeoutExpired):
                running[-1].wait(self.real_wait(seconds))
        self.skip(seconds)

    def skip(self, seconds: float) -> None:
        self.elapsed += seconds
        DEADLINE.spend(seconds)

    def real_wait(self, seconds: float) -> float:
        """Returns how much of a wait must be real."""
        is_running = any(program.returncode is None for program in self.programs)
        return min(seconds, _PROGRAM_WAIT) if is_running else 0


CLOCK = Clock()
# Apart from the module `random`, so that an application's `random.seed` does not repeat its UUIDs.
_ENTROPY = random.Random()


class _Selector(selectors.DefaultSelector):
    """Lets time pass for an event loop of the application's own, as in `asyncio.run`."""

    # The seconds that have passed for this loop alone.
    _waited = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        loop = sys.modules["asyncio"]._get_running_loop() if "asyncio" in sys.modules else None
        if not timeout or getattr(loop, "_selector", None) is not self:
            return super().select(timeout)
        if not takes_turns(threading.current_thread()):
            # It may run in the background, where it must not move the handlers' clock.
            if not (ready := super().select(timeout)):
                self._waited += timeout
                vars(loop)["time"] = lambda: CLOCK.elapsed + self._waited
            return ready
        # Any timer but that of a sleep may be the timeout of a thread's work.
        sleeps = any(is_sleep(timer._callback) for timer in vars(loop).get("_scheduled", ())[:1])
        thread_wait = 0 if is_alone(self) else min(timeout, _THREAD_WAIT) if sleeps else timeout
        if not (ready := super().select(max(thread_wait, CLOCK.real_wait(timeout)))):
            CLOCK.skip(timeout)
        return ready


def is_alone(selector: selectors.BaseSelector) -> bool:
    """Whether nothing but a timer can wake the event loop that has this selector."""
    # A loop always watches a socket of its own.
    return len(selector.get_map()) == 1 and all(map(takes_turns, threading.enumerate()))


def seed(text: str) -> None:
    """Determines all randomness until the next call."""
    random.seed(text)
    _ENTROPY.seed(random.getrandbits(64))


def fingerprint() -> object:
    """Returns a value that changes whenever code reads a clock or draws a random number."""
    return CLOCK.elapsed, random.getstate(), _ENTROPY.getstate()


def isolate() -> None:
    """Replaces the clocks and the entropy, and blocks the network, for the rest of the process's life."""
    seed("import")
    # `uuid.uuid4` reads the first, `secrets` and `random.SystemRandom` the second.
    vars(os)["urandom"] = vars(random)["_urandom"] = _ENTROPY.randbytes
    _seed_new_generators()
    _watch_programs()
    for place in StandIns(lambda: CLOCK).places():
        place.patch()
    vars(selectors)["DefaultSelector"] = _Selector
    sys.addaudithook(_block_network)


@functools.cache
def block_programs() -> None:
    """From now on, starting another program counts as a use of the network, which that program could reach."""
    sys.addaudithook(_block_program)
    # With this, and without an audit event, `multiprocessing` starts a new interpreter, which has no mocks.
    vars(importlib.import_module("_posixsubprocess"))["fork_exec"] = lambda words, *_: _block_program("os.exec", words)


def _seed_new_generators() -> None:
    construct = random.Random.__init__

    def construct_seeded(self: random.Random, x: Any = None) -> None:
        construct(self, _ENTROPY.getrandbits(64) if x is None else x)

    random.Random.__init__ = construct_seeded  # type: ignore[method-assign]


def _watch_programs() -> None:
    # `Popen.wait` keeps the real clock.
    vars(subprocess).update(time=SimpleNamespace(**vars(time)), _time=time.monotonic)
    start = subprocess.Popen.__init__

    @functools.wraps(start)
    def start_watched(self: Any, /, *args: Any, **kwargs: Any) -> None:
        start(self, *args, **kwargs)
        CLOCK.programs.append(self)

    type.__setattr__(subprocess.Popen, "__init__", start_watched)


def _block_network(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _NETWORK_EVENTS and (address := arguments[_NETWORK_EVENTS[event]]) is not None:
        # The exception keeps the event from later hooks.
        no_io.note(f"uses the network for {address!r}")
        raise NetworkUse(
            f"a real network call to {address!r} under `chatroom test`: "
            'replace the function that makes it, with @chatroom.testing.mock("MODULE.FUNCTION")'
        )


def _block_program(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _PROGRAM_EVENTS:
        # The clients of many services describe the system. Python then tries `uname` or `file`, but can do without.
        if any(frame.f_globals.get("__name__") == "platform" for frame, _ in traceback.walk_stack(sys._getframe())):
            raise FileNotFoundError("a test on real data starts no programs")
        raise NetworkUse(
            f"a start of the program {os.fsdecode(arguments[_PROGRAM_EVENTS[event]])!r} in a test on real data: "
            'replace the function that starts it, with @chatroom.testing.mock("MODULE.FUNCTION")'
        )
