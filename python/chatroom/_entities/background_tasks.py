"""Background tasks: external work that runs concurrently with the entity that started it."""

from __future__ import annotations

import contextlib
import inspect
import os
import re
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from datetime import timedelta
from functools import cached_property
from typing import Any, Literal, NamedTuple, overload

from . import protocol, run, wire
from .codec import INFERRED, clear_fields
from .definition import F, hints_of
from .host import Host
from .signature import Signature
from .tracing import Span
from .wire import Mismatch

_MAX_NAME = protocol.MAX_TYPE_NAME - len(protocol.BACKGROUND_TASK_TYPE_PREFIX)
# The attribute that the decorator sets on a function.
_TASK = "__chatroom_task__"
# These fail a test even where no other version shows that the task can succeed, as in a `Harness`.
_MISTAKES = (AssertionError, AttributeError, ImportError, NameError, TypeError, Mismatch)

_DEFINED: list[TaskFunction] = []


@overload
def task(function: F, /) -> F: ...
@overload
def task(
    *,
    attempts: int = 5,
    timeout: float | timedelta = 600,
    backoff: float | timedelta = 1,
    concurrency: int = 100,
    validate: Literal["input"] = "input",
    in_clear: Sequence[str] = (),
) -> Callable[[F], F]: ...
def task(
    function: F | None = None,
    /,
    *,
    attempts: int = 5,
    timeout: float | timedelta = 600,
    backoff: float | timedelta = 1,
    concurrency: int = 100,
    validate: Literal["input"] = "input",
    in_clear: Sequence[str] = (),
) -> Any:
    """Declares a background task, which handlers start with `Context.start`. Its first parameter is a `Task`.

    An attempt fails if it raises an exception or runs for `timeout` seconds. The retry delay starts at `backoff` and
    doubles each time. Raising `Refused` ends the task immediately, while raising `Retry` does not use up an attempt. At
    most `concurrency` attempts of this function run concurrently across all servers.

    Tasks beyond the `concurrency` limit wait in a queue. A task that is waiting to retry does not count towards that
    limit, and rejoins the queue at the back. Arguments and results support the same types as in a handler. A result
    that is too large or of the wrong type ends the task with `failed`. `validate` and `in_clear` work as for `entity`,
    and apply to the arguments and the result.

    Define the function in a module that the application imports at startup. Workers serve only tasks defined by then,
    so a `Harness` rejects a task that was defined or first imported while a handler was running.

    **Deploys.** Tasks are identified by function name. Like a send, a task waits if the deployed code lacks the
    function or can't decode the arguments, so keep the function and its parameters until no task is pending.

    Newly deployed options also apply to pending tasks, and to failed tasks that you redrive (run again). However, a
    running attempt keeps its `timeout`, and continues even if `concurrency` is lowered. A retry delay that has already
    started keeps its length. A task that has already used up the new `attempts` gets one final attempt. While hosts run
    different versions of the code, either version's options may apply.
    """

    def define(function: F) -> F:
        if not inspect.isfunction(function):
            raise TypeError(f"@chatroom.task on {function!r}: expected a function")
        place = f"the task {function.__name__}"
        policy = Policy(
            wire.count(attempts, f"{place}: attempts", 1),
            wire.milliseconds(timeout, f"{place}: timeout", 0.001),
            wire.milliseconds(backoff, f"{place}: backoff"),
            wire.count(concurrency, f"{place}: concurrency", 1, protocol.MAX_WINDOW),
        )
        definition = TaskFunction(function, policy, clear_fields(place, validate, in_clear))
        # An annotation may name a class further down in its file. Then the first use checks it.
        with contextlib.suppress(NameError):
            definition.check()
        setattr(function, _TASK, definition)
        _DEFINED.append(definition)
        return function

    return define if function is None else define(function)


def is_task(value: object) -> bool:
    """Returns whether a value is a function that has the decorator `task`."""
    return inspect.isfunction(value) and hasattr(value, _TASK)


def function_of(value: object) -> TaskFunction:
    """Returns the definition of a task's function."""
    definition: TaskFunction | None = getattr(value, _TASK) if is_task(value) else None
    if definition is None or definition.function is not value:
        name = getattr(value, "__qualname__", repr(value))
        raise TypeError(f"{name}: expected a function whose first decorator is @chatroom.task")
    return definition


def defined() -> dict[str, TaskFunction]:
    """Checks the tasks of all modules that have been imported, and returns them by name."""
    tasks: dict[str, TaskFunction] = {}
    for function in _DEFINED:
        function.check()
        tasks.setdefault(function.name, function).check_stands_for(function)
    return tasks


def count_defined() -> int:
    """Returns how many tasks have been defined so far, which is the `number` of the next one."""
    return len(_DEFINED)


def is_same(first: Callable[..., object], second: Callable[..., object]) -> bool:
    """Returns whether two functions are one, perhaps from a file that was imported under two names."""
    first, second = inspect.unwrap(first), inspect.unwrap(second)
    if first is second:
        return True
    files = {os.path.realpath(function.__globals__.get("__file__", "")) for function in (first, second)}
    return len(files) == 1 and first.__qualname__ == second.__qualname__ and first.__globals__ is not second.__globals__


class Policy(NamedTuple):
    """How a background task is run. Times are in milliseconds."""

    attempts: int
    timeout: int
    backoff: int
    concurrency: int


class TaskFunction:
    """A function that has the decorator `task`."""

    def __init__(self, function: Callable[..., Any], policy: Policy, in_clear: Sequence[str]) -> None:
        self.function, self.name, self.policy, self._in_clear = function, function.__name__, policy, in_clear
        self.number = count_defined()
        if not re.fullmatch(f"[A-Za-z0-9_]{{1,{_MAX_NAME}}}", self.name):
            raise TypeError(f"the task {self.name}: expected a name of up to {_MAX_NAME} ASCII letters, digits or _")

    def check(self) -> None:
        """Raises `TypeError` for a mistake in the signature, or `NameError` for an undefined annotation."""
        self.signature.check_stored()

    def check_stands_for(self, other: TaskFunction) -> None:
        """Raises `TypeError` unless another function of this name is this one."""
        if not is_same(self.function, other.function):
            meant, served = (f"{each.function.__module__}.{each.function.__qualname__}" for each in (other, self))
            raise TypeError(f"{meant} and {served} are both the task {self.name}: expected different names")

    @cached_property
    def signature(self) -> Signature:
        """The parameters after the first, and the result."""
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"the task {self.name}: expected a function that returns, and calls task.emit, not `yield`")
        hints = hints_of(self.function, self.name)
        parameters = list(inspect.signature(self.function).parameters.values())
        for first in parameters[:1]:
            is_task = hints.get(first.name) is Task or first.name.lstrip("_") in ("task", "")
            if is_task and first.kind <= first.POSITIONAL_OR_KEYWORD:
                return Signature(self.name, parameters[1:], hints, parameters[:1], self._in_clear)
        raise TypeError(f"the task {self.name}: expected the parameters (task: chatroom.Task, ...)")


class Cancellation:
    """Stops an attempt. Any thread may set it."""

    # How the attempt then ends.
    code, reason = protocol.CANCELLED, "the attempt was stopped"

    def __init__(self) -> None:
        self._is_set = False
        self._interrupt: Callable[[], object] | None = None

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        was_set, self._is_set = self._is_set, True
        if not was_set and (interrupt := self._interrupt) is not None:
            interrupt()

    @contextlib.contextmanager
    def interrupting(self) -> Iterator[None]:
        """Within this block, it also cancels the current asyncio task."""
        import asyncio

        current = asyncio.current_task()
        assert current is not None
        self._interrupt = lambda: current.get_loop().call_soon_threadsafe(current.cancel)
        try:
            if self.is_set():
                raise asyncio.CancelledError
            yield
        finally:
            self._interrupt = None


class Task:
    """The current attempt of a task, which is passed to the task's function."""

    __slots__ = ("_cancellation", "_has_ended", "_host", "_lock", "_task", "attempt", "caller", "id", "key")

    def __init__(self, host: Host, task: protocol.Task, cancellation: Cancellation) -> None:
        self.id = task.id
        """Identifies the task, and is the same in all attempts: an idempotency key for outside services."""
        self.attempt = int(task.attempt)
        """The number of this attempt, from 1."""
        self.key = task.owner
        """The key of the entity that has started the task."""
        self.caller = task.caller
        """The `Context.caller` of the call that has started it."""
        self._host, self._task, self._cancellation = host, task, cancellation
        # With the lock, an event from another thread either precedes the answer or raises.
        self._lock = threading.Lock()
        self._has_ended = False

    @property
    def cancelled(self) -> bool:
        """Whether this attempt must stop. A `def` task should poll this; an `async def` also gets `CancelledError`.

        An attempt must stop once it is cancelled or has timed out. If an `async def` starts a thread, for example with
        `asyncio.to_thread`, the thread keeps running unless it checks `task.cancelled` too. A subprocess also keeps
        running, even during the next attempt, unless a `finally` block kills it.
        """
        return self._cancellation.is_set()

    def emit(self, event: object) -> None:
        """Immediately appends an event to the stream of the entity that started the task. Thread-safe.

        The event stays however the attempt ends. Raises `asyncio.CancelledError` once the attempt is cancelled.
        """
        text = wire.dumps(INFERRED.encode(event, None), "event")
        with self._lock:
            if self.cancelled:
                import asyncio

                raise asyncio.CancelledError
            if self._has_ended:
                raise RuntimeError(
                    f"the task {self._task.handler} emitted an event after its end: "
                    "expected it to wait for the thread or asyncio task that uses its `task`"
                )
            self._host.emit(self._task, text)

    def _end(self) -> None:
        with self._lock:
            self._has_ended = True


def start(host: Host, task: protocol.Task, cancellation: Cancellation) -> run.Answer:
    """Runs an attempt."""
    try:
        function = host.code.tasks.get(task.handler)
        if function is None:
            raise Mismatch(f"the code has no task {task.handler!r}: expected {' or '.join(host.code.tasks) or 'none'}")
        arguments = function.signature.load_passed(task.arguments)
    except Mismatch as error:
        # Newer code may have started it.
        host.report(task, error)
        return run.again(task, error)
    return _Attempt(host, task, function, arguments, cancellation).start()


class _Attempt(run.Run):
    def __init__(
        self,
        host: Host,
        task: protocol.Task,
        function: TaskFunction,
        arguments: dict[str, Any],
        cancellation: Cancellation,
    ) -> None:
        super().__init__(host, task)
        self._function, self._arguments, self._cancellation = function, arguments, cancellation
        self._handle = Task(host, task, cancellation)
        self._span = Span(host, task)

    def _call(self) -> object:
        return None if self._cancellation.is_set() else self._function.function(self._handle, **self._arguments)

    async def _await(self, function: Coroutine[Any, Any, object]) -> str:
        async def until_cancelled() -> object:
            with contextlib.closing(function), self._cancellation.interrupting():
                return await function

        return await super()._await(until_cancelled())

    def _done(self, value: object) -> str:
        # The work is done, and a further attempt would repeat it for the same wrong result.
        self._failure_code = protocol.INVALID
        self._handle._end()
        if self._cancellation.is_set():
            return self._stopped()
        try:
            text = self._function.signature.dump_result(value, self._task)
        except Mismatch as error:
            raise error.within(f"the result of {self._function.name}()") from None
        self._span.end()
        return run.result(self._task, protocol.OK, text)

    def _failed(self, error: BaseException) -> str:
        self._handle._end()
        if self._cancellation.is_set():
            return self._stopped()
        self._span.end(error)
        return super()._failed(error)

    def _stopped(self) -> str:
        self._span.end()
        return run.failure(self._task, self._cancellation.code, self._cancellation.reason)

    def _report(self, error: BaseException) -> None:
        cause = run.gravest(error)
        is_mistake = isinstance(cause, _MISTAKES) or not isinstance(cause, Exception)
        self._host.report_attempt(self._task, error, is_mistake=is_mistake)
