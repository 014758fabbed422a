"""Replacements for `time` and `datetime` that read and sleep on a simulated clock.

`chatroom test` and `Harness` each supply their own clock, and decide how long the replacements stay installed.
"""

from __future__ import annotations

import ctypes
import datetime
import functools
import gc
import operator
import sys
import time
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

# A global variable for each of these would be replaced like any other.
REAL: dict[str, Any] = dict(vars(time))
# For the number of each clock that is simulated, whether it tells the date.
_TELLS_DATE = {
    number: "REALTIME" in name or "TAI" in name
    for name, number in REAL.items()
    if name.startswith("CLOCK_") and "CPUTIME" not in name
}


class SimulatedClock(Protocol):
    def time(self) -> float: ...

    def time_ns(self) -> int: ...

    def steady(self, real: float) -> float:
        """Returns the seconds on a monotonic clock that really shows `real`."""

    def sleep(self, seconds: float, /) -> None: ...


class Place(NamedTuple):
    """A variable that has held a real function. What a mock or a library has put there instead is left alone."""

    get: Callable[[], object]
    set: Callable[[object], object]
    real: object
    stand_in: object

    def patch(self) -> None:
        if self.get() is self.real:
            self.set(self.stand_in)

    def restore(self) -> None:
        if self.get() is self.stand_in:
            self.set(self.real)


class StandIns:
    """They use the clock that `current` returns, and act as the real functions if it returns none."""

    def __init__(self, current: Callable[[], SimulatedClock | None]) -> None:
        self._current = current
        simulated = {REAL[name]: function for name, function in _FUNCTIONS.items() if name in REAL}
        # Code may hold these methods as it holds a function.
        for name in ("now", "utcnow"):
            simulated[getattr(datetime.datetime, name)] = functools.partial(_METHODS[name], datetime.datetime)
        # What takes the place of each real function.
        self.functions = {real: _StandIn(real, function, current) for real, function in simulated.items()}

    def places(self) -> list[Place]:
        """Returns the places in the modules `time` and `datetime` themselves."""
        places = [self.variable(vars(time), name, REAL[name]) for name in _FUNCTIONS if name in REAL]
        if sys.implementation.name == "cpython":
            places += [self._method(datetime.date if name == "today" else datetime.datetime, name) for name in _METHODS]
        return places

    def variable(self, namespace: dict[str, Any], name: str, real: object) -> Place:
        get = functools.partial(namespace.get, name)
        return Place(get, functools.partial(operator.setitem, namespace, name), real, self.functions[real])

    def _method(self, owner: type, name: str) -> Place:
        # The class reads the clock in C, and rejects assignments. A subclass in its place would break type checks
        # and extension modules, so this writes to the dictionary behind the class's read-only view.
        (members,) = gc.get_referents(vars(owner))
        real = members[name]

        def method(cls: type, /, *args: Any, **kwargs: Any) -> object:
            if (clock := self._current()) is None:
                return real.__get__(None, cls)(*args, **kwargs)
            return _METHODS[name](cls, clock, *args, **kwargs)

        def put(value: object) -> None:
            members[name] = value
            ctypes.pythonapi.PyType_Modified(ctypes.py_object(owner))

        # A bound method is pickled by its name.
        method.__name__ = name
        return Place(lambda: members[name], put, real, classmethod(method))


class _StandIn:
    """Like a built-in function, it is pickled by its name, and does not become a method where a class stores it."""

    def __init__(
        self, real: Callable[..., object], simulated: Callable[..., object], current: Callable[[], object]
    ) -> None:
        self._real = real
        self._simulated = simulated
        self._current = current
        functools.update_wrapper(self, real, updated=())

    def __call__(self, *args: Any, **kwargs: Any) -> object:
        clock = self._current()
        return self._real(*args, **kwargs) if clock is None else self._simulated(clock, *args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> _StandIn:
        return self

    def __reduce__(self) -> str:
        return self._real.__qualname__


def is_sleep(callback: object) -> bool:
    """Whether the callback of an event loop's timer ends an `asyncio.sleep`. Nothing else tells that from a timeout."""
    return callback is vars(sys.modules["asyncio"].futures).get("_set_result_unless_cancelled")


def _now(cls: Any, clock: SimulatedClock, tz: datetime.tzinfo | None = None) -> Any:
    return cls.fromtimestamp(clock.time(), tz)


def _from_now(name: str) -> Callable[..., object]:
    return lambda clock, seconds=None: REAL[name](clock.time() if seconds is None else seconds)


def _by_number(clock: SimulatedClock, number: int) -> float:
    real: float = REAL["clock_gettime"](number)
    if number not in _TELLS_DATE:
        return real
    return clock.time() if _TELLS_DATE[number] else clock.steady(real)


def _by_number_ns(clock: SimulatedClock, number: int) -> int:
    return clock.time_ns() if _TELLS_DATE.get(number) else int(_by_number(clock, number) * 1e9)


# The functions of `time`. Each takes the clock first.
_FUNCTIONS: dict[str, Callable[..., object]] = {
    "time": lambda clock: clock.time(),
    "time_ns": lambda clock: clock.time_ns(),
    "sleep": lambda clock, seconds: clock.sleep(seconds),
    "monotonic": lambda clock: clock.steady(REAL["monotonic"]()),
    "monotonic_ns": lambda clock: int(clock.steady(REAL["monotonic"]()) * 1e9),
    "perf_counter": lambda clock: clock.steady(REAL["perf_counter"]()),
    "perf_counter_ns": lambda clock: int(clock.steady(REAL["perf_counter"]()) * 1e9),
    "clock_gettime": _by_number,
    "clock_gettime_ns": _by_number_ns,
    "gmtime": _from_now("gmtime"),
    "localtime": _from_now("localtime"),
    "ctime": _from_now("ctime"),
    "asctime": lambda clock, moment=None: REAL["asctime"](moment or REAL["localtime"](clock.time())),
    "strftime": lambda clock, layout, moment=None: REAL["strftime"](layout, moment or REAL["localtime"](clock.time())),
}
# The class methods of `datetime` and `date`. Each takes the class and the clock first.
_METHODS: dict[str, Callable[..., object]] = {
    "now": _now,
    "utcnow": lambda cls, clock: _now(cls, clock, datetime.timezone.utc).replace(tzinfo=None),
    "today": lambda cls, clock: cls.fromtimestamp(clock.time()),
}
