"""Runs one handler: from a `task` message of the worker protocol to its `done` or `again`."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import weakref
from collections.abc import Callable, Coroutine, Generator, Iterator, Mapping
from types import CoroutineType, coroutine
from typing import Any

from . import protocol, shared, wire
from .codec import Unknown
from .context import LATER, Context
from .definition import EntityType, Handler
from .protocol import Effect, Task
from .results import Refused, Result, Retry
from .wire import Mismatch

# For how many turns of the event loop a test lets a handler's tasks outlive it.
_LINGERING_TURNS = 100

Types = Mapping[str, EntityType]
# Is told of each exception that points to a bug in the application, unlike `Refused` and `Retry`.
# That may happen after the task's answer, on any thread, and during a garbage collection.
Report = Callable[[Task, BaseException], None]


def start(types: Types, task: Task, report: Report, *, is_test: bool = False) -> str | Coroutine[Any, Any, str]:
    """Runs a task, and returns the answer or, for an `async def`, a coroutine that returns the answer.

    `is_test` says that the caller cancels the asyncio tasks that a handler leaves behind.
    """
    # No context variable, such as that of `decimal`, passes from one call to another.
    variables = contextvars.Context()
    try:
        answer = variables.run(_start, types, task, report, is_test)
    except BaseException as error:  # noqa: BLE001 (every task must be answered)
        return _abort(task, error, report)
    return answer if isinstance(answer, str) else _finish(variables, answer, task, report)


async def _finish(variables: contextvars.Context, answer: Coroutine[Any, Any, str], task: Task, report: Report) -> str:
    try:
        return await _drive(variables, answer)
    except BaseException as error:  # noqa: BLE001 (every task must be answered)
        return _abort(task, error, report)


def _abort(task: Task, error: BaseException, report: Report) -> str:
    """Fails a call for an exception before or after its handler, which may have come from `report` itself."""
    with contextlib.suppress(BaseException):
        report(task, error)
    return _error(task, protocol.FAILED, wire.describe(error))


@coroutine
def _drive(variables: contextvars.Context, answer: Coroutine[Any, Any, str]) -> Generator[Any, Any, str]:
    """Awaits a coroutine within a context. An asyncio task takes a context only from Python 3.11 on."""
    resume: Callable[[Any], Any] = answer.send
    received = None
    while True:
        try:
            awaited = variables.run(resume, received)
        except StopIteration as stop:
            return str(stop.value)
        try:
            received = yield awaited
            resume = answer.send
        except BaseException as error:  # noqa: BLE001 (it is passed on, as `await` would)
            received = error
            resume = answer.throw


def _start(types: Types, task: Task, report: Report, is_test: bool) -> str | Coroutine[Any, Any, str]:
    kind = types.get(task.type)
    if kind is None:
        # The servers have this type, so the task was meant for the code before or after a deploy.
        return _again(task, wire.expected(" or ".join(types), task.type, "type"))
    handler = kind.handlers.get(task.handler)
    if handler is None or not _is_reachable(handler, task.origin):
        known = [name for name, other in kind.handlers.items() if _is_reachable(other, task.origin)]
        problem = f"{kind.name} has no handler {task.handler!r}: expected {' or '.join(known) or 'no call'}"
        return _reject(task, protocol.NOT_FOUND, Mismatch(problem), report)
    try:
        arguments = handler.parameters.decode(wire.loads(task.arguments or "{}", ""), None)
        results = _results(handler, task)
    except Mismatch as error:
        return _reject(task, protocol.INVALID, error if error.path else error.within("arguments"), report)
    try:
        attempt = _Attempt(types, kind, handler, task, report)
    except BaseException as error:  # noqa: BLE001 (the application's `upgrade` may raise anything)
        report(task, error)
        return _again(task, f"the state is unreadable: {wire.describe(error)}")
    return attempt.start(results, arguments, is_test)


def _is_reachable(handler: Handler, origin: str) -> bool:
    if origin == protocol.CLIENT:
        return not handler.is_internal
    return (origin == protocol.CALLBACK) == (handler.result is not None)


def _results(handler: Handler, task: Task) -> tuple[Result[Any], ...]:
    if handler.result is None:
        return ()
    if task.code != protocol.OK:
        return (Result(None, code=task.code, error=task.result),)
    try:
        return (Result(handler.result.decode(wire.loads(task.result, ""), {})),)
    except Mismatch as error:
        raise error.within("result") from None


def _reject(task: Task, code: str, error: Mismatch, report: Report) -> str:
    if task.origin == protocol.CLIENT:
        return _error(task, code, error)
    # Newer code may have sent this call, and nobody could repeat it.
    report(task, error)
    return _again(task, error)


def _error(task: Task, code: str, cause: object) -> str:
    return protocol.done(task, protocol.encode_effects([protocol.Return(code, wire.reason(cause) or code)]))


def _again(task: Task, cause: object) -> str:
    return protocol.again(task, wire.reason(cause) or "the handler asked for a retry")


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yields the exceptions in a group, such as a `TaskGroup` raises, or else the exception itself."""
    # Before Python 3.11, the class comes from the package `exceptiongroup`.
    if any(base.__name__ == "BaseExceptionGroup" for base in type(error).__mro__):
        for member in getattr(error, "exceptions", ()):
            yield from _causes(member)
    else:
        yield error


def _check_unchanged(
    kind: EntityType, fields: dict[str, Any], state: str, report: Callable[[BaseException], None]
) -> None:
    """Reports a change in the fields of an instance that has outlived its call."""
    instance = object.__new__(kind.cls)
    instance.__dict__ = fields
    with contextlib.suppress(Mismatch):
        if kind.dump(instance) == state:
            return
    report(
        RuntimeError(
            f"the state of {kind.name} changed after its handler had ended, and the change is lost: "
            "expected the handler to wait for the task or thread that uses its `self`"
        )
    )


async def _linger(instance: weakref.ref[Any]) -> None:
    """Runs the event loop without its pauses while something holds an instance, so that a test sees what it does."""
    import asyncio

    loop = asyncio.get_running_loop()
    now = loop.time()
    vars(loop)["time"] = lambda: now
    try:
        for turn in range(_LINGERING_TURNS):
            if instance() is None:
                return
            # The steps grow from a millisecond to days.
            now += 0.001 * 1.25**turn
            await asyncio.sleep(0)
    finally:
        del vars(loop)["time"]


class _Attempt:
    """One run of a handler, on an instance of its own."""

    def __init__(self, types: Types, kind: EntityType, handler: Handler, task: Task, report: Report) -> None:
        self._kind, self._handler, self._task, self._report = kind, handler, task, report
        self._unknown: Unknown = {}
        self._instance = kind.load(task.state, self._unknown)
        self._before = task.state or ("" if kind.has_generated_default else kind.dump(self._instance))
        # The known fields of the state that the handler left, unless it deleted the entity.
        self._after = ""
        self._context = Context(types, kind, self._instance, task.key, task.id, int(task.time) / 1000)
        self._reads = shared.Reads((*kind.cls.__mro__, *kind.records))

    def start(
        self, results: tuple[Result[Any], ...], arguments: dict[str, Any], is_test: bool
    ) -> str | Coroutine[Any, Any, str]:
        try:
            value = getattr(self._instance, self._task.handler)(self._context, *results, **arguments)
            if isinstance(value, CoroutineType):
                return self._await(value, is_test)
            answer = self._done(value)
        except BaseException as error:  # noqa: BLE001 (even `sys.exit` must fail only this call)
            return self._failed(error)
        self._release()
        return answer

    async def _await(self, handler: Coroutine[Any, Any, object], is_test: bool) -> str:
        try:
            answer = self._done(await handler)
        except BaseException as error:  # noqa: BLE001 (even a cancellation must be answered)
            return self._failed(error)
        instance = self._release()
        if is_test:
            await _linger(instance)
        return answer

    def _release(self) -> weakref.ref[Any]:
        """Lets go of the instance. If the application still holds it, it is checked when that lets go too."""
        reference = weakref.ref(self._instance)
        del self._instance, self._context
        if self._after and (instance := reference()) is not None:
            report = functools.partial(self._report, self._task)
            weakref.finalize(instance, _check_unchanged, self._kind, vars(instance), self._after, report)
        return reference

    def _done(self, value: object) -> str:
        self._context._end(functools.partial(self._report, self._task))
        if error := self._reads.end():
            raise error
        effects = [self._reply(value), *self._context._effects]
        if (final := self._context._final_state) is not None:
            for name, data in self._kind.fields.encode(self._instance, None).items():
                if data != final[name]:
                    place = f"{self._kind.name}.{name}"
                    raise Mismatch("expected no change after ctx.delete(), which would discard it", place)
            effects.append(protocol.Delete())
        else:
            state = self._kind.dump(self._instance, self._unknown)
            self._after = self._kind.dump(self._instance) if self._unknown else state
            if state != self._before:
                effects.append(protocol.State(state))
        text = wire.bounded(protocol.encode_effects(effects), protocol.MAX_REPORT, "the effects of the call")
        return protocol.done(self._task, text)

    def _reply(self, value: object) -> Effect:
        try:
            if self._context._is_deferred:
                if value is not None and value is not LATER:
                    raise wire.expected("chatroom.LATER or None after ctx.defer()", value)
                return protocol.Defer()
            if value is LATER:
                raise Mismatch("expected a call of ctx.defer() before chatroom.LATER is returned")
            return protocol.Return(protocol.OK, wire.dumps(self._handler.returns.encode(value, None), ""))
        except Mismatch as error:
            raise error.within(f"the result of {self._handler.place}()") from None

    def _failed(self, error: BaseException) -> str:
        # The effects of this run are discarded in any case, so nothing is lost with a late one.
        self._context._end(None)
        causes = list(_causes(error))
        bugs = [cause for cause in causes if not isinstance(cause, (Refused, Retry))]
        if bugs:
            self._report(self._task, error)
        if shared_change := self._reads.end():
            self._report(self._task, shared_change)
        if bugs:
            return _error(self._task, protocol.FAILED, wire.describe(bugs[0]))
        # A retry loses nothing: if the refusal stands, the next run repeats it.
        if retries := [cause for cause in causes if isinstance(cause, Retry)]:
            return _again(self._task, retries[0])
        return _error(self._task, protocol.REFUSED, causes[0])
