"""Sits between the application and each mock: counts its calls, injects failures, and lets both versions share it.

The application must receive the mock instance itself, so the methods of the mock's class are wrapped in place.
"""

from __future__ import annotations

import contextlib
import contextvars
import copy
import enum
import functools
import inspect
import json
import random
from collections.abc import AsyncIterator, Awaitable, Iterator
from typing import Any

from .._entities import no_io
from .._entities.definition import is_entity
from ._converter import Converter
from ._deadline import DEADLINE, IS_REMOTE
from ._explain import place_of
from ._modules import is_library
from ._suite import Function, make_failure
from ._versions import Version

# Each seed takes one of these as the share of the handlers' runs in which requests may fail. The other runs meet no
# failure, so that a handler gets through however many requests it makes.
_UNLUCKY_SHARES = (0.2, 0.4, 0.7)
_FAILURE_PROBABILITY = 0.5

# Whether a mock is running. What it calls is no request of the application.
IS_IN_MOCK = contextvars.ContextVar("chatroom.mock", default=False)
_WRAPPERS: set[Function] = set()


class Activity(enum.Enum):
    """What the worker runs."""

    TESTS = enum.auto()
    HANDLER = enum.auto()
    # The `upgrade` or the defaults of a state that is only inspected.
    READING = enum.auto()


class Attempt:
    """The part that mocks have had in one run of a handler or task, by which the simulator judges a task's failure."""

    def __init__(self, *, may_use_mocks: bool = False) -> None:
        self.has_used_mocks = may_use_mocks
        self.has_mock_failed = False
        self.injected: list[BaseException] = []
        # The global variable, if any, through which it has used an `sqlite3` connection of the application's import.
        self.imported_connection = ""
        self._place = ""

    def end_with(self, error: BaseException) -> bool:
        """Notes the exception that ends it, and returns whether that is an injected one, or was raised from one."""
        self._place = place_of(error)
        return any(each is error or each is error.__cause__ for each in self.injected)

    def report(self, accepted: list[str]) -> str:
        """Returns the answer to a `check` of no type."""
        mocks = "failed" if self.has_mock_failed else "ok"
        return "holds\t" + json.dumps({"mocks": mocks, "place": self._place, "accepted": accepted})


class Traffic:
    """What the mocks' calls in a run have in common."""

    def __init__(self) -> None:
        self.activity = Activity.TESTS
        self.has_two_versions = False
        # How often a mock was called while a test read or wrote stored data.
        self.calls_by_readers = 0
        # The mocks that the tests have used since this was cleared.
        self.inspected: set[Service] = set()
        # Each watched object by its id, with its service, and whether its methods are requests.
        self.objects: dict[int, tuple[object, Service, bool]] = {}
        # Whether there is a mock whose calls can't be seen.
        self.has_unwatched = False
        self.attempt = Attempt()
        self._share = 0.0
        self._rng: random.Random | None = None

    def reset(self, seed: str) -> None:
        self.objects.clear()
        self._share = random.Random(f"failures {seed}").choice(_UNLUCKY_SHARES)

    @contextlib.contextmanager
    def handling(self, rng: random.Random) -> Iterator[None]:
        """A handler runs within this block."""
        self._rng = rng if rng.random() < self._share else None
        self.attempt = Attempt(may_use_mocks=self.has_unwatched)
        self.activity = Activity.HANDLER
        try:
            yield
        finally:
            self.activity = Activity.TESTS

    def draw_failure(self, fails: tuple[Any, ...]) -> tuple[Any, bool] | None:
        """Returns what a request raises, if anything, and whether it has its effect first."""
        if not fails or self._rng is None or self._rng.random() >= _FAILURE_PROBABILITY:
            return None
        return self._rng.choice(fails), self._rng.random() < 0.5


TRAFFIC = Traffic()


class Service:
    """A declared mock. `real` is what it replaces under the dotted `name`."""

    def __init__(self, version: Version, name: str, real: object) -> None:
        self.version = version
        self.name = name
        self.mock: Any = version.suite.mocks[name]
        # None if its declaration does not say.
        self.fails = version.suite.failures.get(self.mock)
        self.calls = 0
        self.failures = 0
        # What the application gets in this run.
        self.stand_in: Any = self.mock
        self._replaces_class = isinstance(real, type)
        self.is_watched = True
        if inspect.isfunction(self.mock):
            self.stand_in = self._wrap(self.mock)
        elif isinstance(self.mock, type):
            self.is_watched = _watch_methods(self.mock)
        elif callable(self.mock) and inspect.isroutine(real) and (self.fails or TRAFFIC.has_two_versions):
            # Unlike a function, it must not become a method.
            self.stand_in = functools.partial(self._wrap(self.mock))
        else:
            self.is_watched = False
        self._is_callable = self.is_watched

    def reset(self) -> None:
        """Begins a run."""
        self.calls = 0
        self.failures = 0
        self.is_watched = self._is_callable
        if isinstance(self.mock, type):
            self.stand_in = self.mock()
            TRAFFIC.objects[id(self.mock)] = self.mock, self, True
            self.watch(self.stand_in, has_requests=True)
        TRAFFIC.has_unwatched |= not self.is_watched
        if self.fails and not self.is_watched:
            raise TypeError(f"@mock({self.name!r}) has `fails`: expected a function, or a class with methods")

    def may_have_served(self) -> bool:
        """Whether a handler may have used it in this run."""
        return self.calls > 0 or (isinstance(self.mock, type) and not self.is_watched)

    def converter(self) -> Converter:
        """Returns what carries its values to the other version, which must be active."""
        return Converter(self.version, functools.partial(self.watch, has_requests=False))

    def _wrap(self, function: Function) -> Function:
        return _like(function, lambda *args, **kwargs: self.call(function, args, kwargs, is_request=True))

    def watch(self, value: object, *, has_requests: bool) -> None:
        """Watches an object of the tests and those that it holds, as `client.charges` in `client.charges.create()`."""
        kind: Any = type(value)
        is_fake = kind is self.mock or kind.__module__ in self.version.test_modules
        if not is_fake or id(value) in TRAFFIC.objects or isinstance(value, (enum.Enum, BaseException)):
            return
        if not is_entity(kind):
            TRAFFIC.objects[id(value)] = value, self, has_requests
            self.is_watched |= _watch_methods(kind) and has_requests
            if TRAFFIC.has_two_versions:
                _watch_attributes(kind)
            for attribute in (*vars(kind).values(), *getattr(value, "__dict__", {}).values()):
                self.watch(attribute, has_requests=has_requests)

    def call(
        self, function: Function, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_request: bool, owner: Any = None
    ) -> Any:
        """Calls the mock, or a method of `owner`, for the active version."""
        activity = TRAFFIC.activity
        if activity is Activity.TESTS:
            TRAFFIC.inspected.add(self)
        if activity is Activity.TESTS or IS_IN_MOCK.get():
            if activity is Activity.HANDLER and is_request:
                # Only another mock may ever call this one.
                self.calls = self.calls or 1
            return function(*args, **kwargs) if owner is None else function(owner, *args, **kwargs)
        if activity is Activity.READING:
            TRAFFIC.calls_by_readers += 1
            with contextlib.suppress(Exception):
                owner = copy.deepcopy(owner)
        elif is_request:
            no_io.note(f"calls the mock of {self.name}")
            # A worker that was killed runs no `finally`.
            DEADLINE.check()
        is_constructor = self._replaces_class and (owner is None or function.__name__ == "__call__")
        request = _Request(self, is_counted=is_request and activity is Activity.HANDLER, is_constructor=is_constructor)
        return request.make(function if owner is None else functools.partial(function, owner), args, kwargs)


class _Request:
    """One call of a mock by the application."""

    def __init__(self, service: Service, *, is_counted: bool, is_constructor: bool) -> None:
        self._service = service
        self._is_counted = is_counted
        self._is_constructor = is_constructor
        self._outbound = None if Version.active is service.version else Converter(Version.active)
        self._failure = None
        if is_counted:
            service.calls += 1
            self._failure = None if is_constructor else TRAFFIC.draw_failure(service.fails or ())

    def make(self, function: Function, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        with self._inside():
            self._fail(has_had_effect=False)
            if self._outbound:
                with self._service.version.visit():
                    args, kwargs = self._outbound.convert((args, kwargs))
                    value = function(*args, **kwargs)
            else:
                value = function(*args, **kwargs)
            if inspect.iscoroutine(value):
                return self._await(value)
            if (self._failure or self._outbound) and inspect.isgenerator(value):
                return self._stream(value)
            if (self._failure or self._outbound) and inspect.isasyncgen(value):
                return self._stream_async(value)
            self._fail(has_had_effect=True)
        return self._result(value)

    async def _await(self, pending: Awaitable[Any]) -> Any:
        with self._inside(is_remote=True):
            value = await pending
            self._fail(has_had_effect=True)
        return self._result(value)

    def _stream(self, items: Iterator[Any]) -> Iterator[Any]:
        while True:
            with self._inside():
                if (item := next(items, self)) is self:
                    self._fail(has_had_effect=True)
                    return
            yield self._result(item)

    async def _stream_async(self, items: AsyncIterator[Any]) -> AsyncIterator[Any]:
        while True:
            with self._inside(is_remote=True):
                try:
                    item = await items.__anext__()
                except StopAsyncIteration:
                    self._fail(has_had_effect=True)
                    return
            yield self._result(item)

    @contextlib.contextmanager
    def _inside(self, *, is_remote: bool = False) -> Iterator[None]:
        TRAFFIC.attempt.has_used_mocks = True
        IS_IN_MOCK.set(True)
        IS_REMOTE.set(is_remote)
        try:
            yield
        except Exception as error:
            self._service.failures += self._is_counted
            TRAFFIC.attempt.has_mock_failed = True
            if (converted := self._convert(error)) is error:
                raise
            raise converted from None
        finally:
            IS_IN_MOCK.set(False)
            IS_REMOTE.set(False)

    def _fail(self, *, has_had_effect: bool) -> None:
        if self._failure is not None and self._failure[1] == has_had_effect:
            moment = "after" if has_had_effect else "before"
            failure = make_failure(self._failure[0], f"the mock of {self._service.name} failed {moment} its effect")
            TRAFFIC.attempt.injected.append(failure)
            raise failure

    def _result(self, value: object) -> Any:
        if self._is_constructor:
            self._service.watch(value, has_requests=True)
        return self._convert(value)

    def _convert(self, value: object) -> Any:
        if self._outbound is None:
            return value
        inbound = self._service.converter()
        inbound.write_back(self._outbound)
        return inbound.convert(value)


def _like(function: Function, call: Function) -> Function:
    """Returns `call` with the name and the kind of a function."""

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    wrapper = functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
    _WRAPPERS.add(wrapper)
    return wrapper


@functools.cache
def _watch_methods(cls: type) -> bool:
    """Wraps the public methods that the user has written for a class, and returns whether it has any."""
    has_any = False
    for name, member in {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}.items():
        function = member.__func__ if isinstance(member, (staticmethod, classmethod)) else member
        if (name.startswith("_") and name != "__call__") or not inspect.isfunction(function):
            continue
        if function in _WRAPPERS:
            has_any = True
        elif not is_library(getattr(inspect.unwrap(function), "__code__", function.__code__).co_filename):
            has_any = True
            method = _method(function, takes_owner=not isinstance(member, staticmethod))
            setattr(cls, name, method if function is member else classmethod(method))
    return has_any


@functools.cache
def _watch_attributes(cls: Any) -> None:
    """Makes the other version read the attributes of a class's instances with its own classes."""
    read = cls.__getattribute__

    def read_converted(owner: object, name: str) -> Any:
        value = read(owner, name)
        if name.startswith("_") or id(owner) not in TRAFFIC.objects or IS_IN_MOCK.get():
            return value
        service = TRAFFIC.objects[id(owner)][1]
        return value if service.version is Version.active else service.converter().convert(value)

    # A mock may be a built-in class.
    with contextlib.suppress(TypeError):
        cls.__getattribute__ = read_converted


def _method(function: Function, *, takes_owner: bool) -> Function:
    def call(owner: object, /, *args: Any, **kwargs: Any) -> Any:
        if id(owner) not in TRAFFIC.objects:
            return function(owner, *args, **kwargs) if takes_owner else function(*args, **kwargs)
        _, service, is_request = TRAFFIC.objects[id(owner)]
        return service.call(function, args, kwargs, is_request=is_request, owner=owner if takes_owner else None)

    return _like(function, call)
