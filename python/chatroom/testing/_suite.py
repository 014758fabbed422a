"""The decorators that declare invariants, workloads and mocks, `accept`, and the registry that they fill."""

from __future__ import annotations

import inspect
import os
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, TypeVar, Union

from .._entities.definition import is_entity, type_of
from .._entities.hints import signature_of

Function = Callable[..., Any]
F = TypeVar("F", bound=Function)
Failure = Union[type[Exception], Exception]


class Declaration(NamedTuple):
    """Where a decorator was applied."""

    # The file whose import repeats the declaration.
    file: str
    # The declared function's name and file.
    place: str


@dataclass
class Suite:
    """Declarations, in the order of their definition."""

    # Each with the name of its entity type, and its number of parameters.
    invariants: list[tuple[str, Function, int]] = field(default_factory=list)
    at_rest: list[Function] = field(default_factory=list)
    workloads: list[Function] = field(default_factory=list)
    # By the dotted name of what they replace.
    mocks: dict[str, Function] = field(default_factory=dict)
    # What a mock raises now and then, if its declaration says so. Empty if it never fails.
    failures: dict[Function, tuple[Failure, ...]] = field(default_factory=dict)
    # The warnings that don't count.
    accepted: list[str] = field(default_factory=list)
    declarations: list[Declaration] = field(default_factory=list)


SUITE = Suite()


def invariant(entity: type[Any]) -> Callable[[F], F]:
    """Declares a condition that must hold for every committed state of an entity type.

    The function takes an entity and, optionally, its key. It fails by raising or by returning False.

    The function also fails if it returns something unevaluated, such as a generator without `all(...)` around it. An
    `assert` without a message is reported with the values of the local variables that it mentions. The function can
    read all items of the entity's maps.
    """
    if not is_entity(entity):
        raise TypeError(f"@invariant of {_name(entity)}: expected an entity class, as in @invariant(Account)")

    def declare(function: F) -> F:
        count = _count_parameters(function, "(entity)", "(entity, key)")
        SUITE.invariants.append((type_of(entity).name, function, count))
        _record(function)
        return function

    return declare


def at_rest(function: F) -> F:
    """Declares a condition that must hold across all entities at the end of a run, when no call is pending.

    The function takes a `World`. It fails by raising or by returning False.

    Endless chains of timers, delayed sends and delayed tasks are eventually dropped, so that the run can finish. If an
    invariant then fails, those chains and all schedules get extra rounds (one step of a chain, or one firing of a
    schedule) to satisfy it: 2,000 rounds within 100 years, or 10,000 within two years, or 1,200 for chains of sends or
    tasks. The summary says if timers were dropped. A passing run gets extra rounds only for every 25th seed, and never
    if it starts from a backup. Its limit is then 500 rounds for chains of timers, or 150 for chains of sends or tasks.
    To test a long chain fully, therefore, write an `at_rest` invariant that checks that the chain has ended, for
    example that every loan is repaid.
    """
    _count_parameters(function, "(world)")
    SUITE.at_rest.append(function)
    _record(function)
    return function


def workload(function: F) -> F:
    """Declares the calls that simulated clients make, replacing those generated from the handlers' annotations.

    The function takes a `Client`, and makes one call or a few, chosen with the module `random`. It is repeated until
    the run has about 8 to 30 calls, depending on the seed. If there are several workloads, each repetition picks one
    at random.

    An `async def` workload takes a `Session`, with which it awaits the results of its calls, and sleeps. An uncaught
    error from a call ends the session. Any other exception, such as a failed `assert`, is a violation.
    """
    _count_parameters(function, "(client)", may_await=True)
    SUITE.workloads.append(function)
    _record(function)
    return function


def mock(target: str, *, fails: Failure | tuple[Failure, ...] | Literal[False] | None = None) -> Callable[[F], F]:
    """Replaces the function or object with a dotted name, such as `"bank.post"`, under `chatroom test`.

    A decorated function is the replacement itself. For a class, each run gets a new instance, created without
    arguments. Like an external service, the instance keeps its state when a handler's effects are discarded.

    `fails` is an exception, an exception class, or a tuple of those. The seed then makes some calls to the mock raise
    such an exception, before or after the mock has run. `fails=False` declares that the mock is not meant to fail.

    `fails` applies to the public methods of a mock object too, and to the methods of any test-defined objects that the
    mock holds, as in `client.charges.create()`. To replace an `async def`, write an `async def`. A mock's exceptions go
    to the handler, which may catch them, even an `AssertionError`. So have the mock record its requests, and check them
    in an `at_rest` invariant. The mock of a task's function takes the same `task` and arguments.

    **What is replaced** depends on the target, which must exist:

    - A function written in Python, even one wrapped in `lru_cache`, is replaced wherever it is referenced: under any
      alias, in a table or in a default argument. The mock can still call the original.
    - A class, an object or a built-in function is replaced under every global name in your modules, except in the
      tests that declare the mock.
    - A library's function under your module's name, such as `shop.sleep`, is replaced in that module only.
    - A constant, such as a number or a string, is replaced under that name only.

    Mocks take effect after the application has been imported. If the application creates an object during import, mock
    that object rather than its class. The test reports an error for such a global, and for any global that still refers
    to the real class or object, such as a subclass, a table or `charge = client.charge`.

    **With `--old`**, the versions share the new tests' mocks, as they would share external services. Exceptions, enums
    and records that pass through a mock are converted to the receiving version's classes. Old code uses a mock from its
    own tests only if the new tests have none for that function, or if the function's parameters or annotations have
    changed. If a parameter was only appended, and the new mock has a default for it, old code still uses the new mock.
    A mock that only one version uses misses some requests, so if an `at_rest` invariant reads that mock and fails, the
    invariant is set aside, which is an error that you can `accept`.
    """
    if not isinstance(target, str) or "." not in target:
        raise TypeError(f'@mock of {_name(target)}: expected a dotted name, as in @mock("bank.post")')
    failures = () if fails is None or fails is False else fails if isinstance(fails, tuple) else (fails,)
    for failure in failures:
        try:
            make_failure(failure, "")
        except TypeError:
            expected = "False, an exception, or a class of exceptions that takes a message"
            raise TypeError(f"@mock({target!r}, fails={_name(failure)}): expected {expected}") from None

    def declare(replacement: F) -> F:
        SUITE.mocks[target] = replacement
        if fails is not None:
            SUITE.failures[replacement] = failures
        _record(replacement)
        return replacement

    return declare


def accept(warning: str) -> None:
    """Accepts an error or a warning of `chatroom test`, so that it fails no test. Call it at the top level.

    The report prints what to pass, such as `"renamed-field:Order.total"`. Omit the field to cover all fields of the
    type, or pass only the name to cover every occurrence. An unknown name stops the test, and an acceptance that
    matches nothing gets a note. In a deploy, only the new version's tests can accept anything.
    """
    if not isinstance(warning, str):
        raise TypeError(f'accept of {_name(warning)}: expected a text, as in accept("renamed-field:Order.total")')
    SUITE.accepted.append(warning)
    _record(accept)


def make_failure(failure: Failure, message: str) -> Exception:
    """Returns the exception for an item of `fails`, or raises `TypeError`."""
    if isinstance(failure, Exception):
        return failure.with_traceback(None)
    if not issubclass(failure, Exception):
        raise TypeError(failure)
    try:
        return failure(message)
    except TypeError:
        return failure()


def _record(declared: Function) -> None:
    """Notes where the decorator that calls this function was applied."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe(2))]
    # A helper may declare for the file that calls it. `__main__` is usually the test runner.
    importing = [
        frame
        for frame in frames
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") != "__main__"
        if "__file__" in frame.f_globals
    ]
    origin, own = (os.path.realpath(frame.f_code.co_filename) for frame in ((importing or frames)[0], frames[0]))
    SUITE.declarations.append(Declaration(origin, f"{getattr(declared, '__name__', 'a mock')} in {own}"))


def _name(value: object) -> str:
    return getattr(value, "__name__", repr(value))


def _count_parameters(function: Function, *forms: str, may_await: bool = False) -> int:
    """Checks a declared function. `forms` shows its allowed signatures, from that with one parameter upwards."""
    # Calling one of these would not run its body, so it would always pass.
    lazy: list[Callable[[object], bool]] = [inspect.isgeneratorfunction, inspect.isasyncgenfunction]
    if not may_await:
        lazy.append(inspect.iscoroutinefunction)
    if not inspect.isfunction(function) or any(is_lazy(function) for is_lazy in lazy):
        raise TypeError(f"{_name(function)}: expected a function without {'' if may_await else '`async` or '}`yield`")
    count = len(signature_of(function).parameters)
    if not 1 <= count <= len(forms):
        raise TypeError(f"{_name(function)} has {count} parameters: expected {' or '.join(forms)}")
    return count
