"""Runs one handler: from a `task` message of the worker protocol to its `done` or `again`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from types import CoroutineType
from typing import Any, NamedTuple

from . import wire
from .codec import Unknown
from .context import LATER, Context
from .definition import EntityType, Handler
from .results import Refused, Result, Retry
from .wire import Mismatch


class Task(NamedTuple):
    """The fields of a `task` message. Only a callback has a `code`, with a value or reason as its `result`."""

    number: str
    type: str
    key: str
    id: str
    time: str
    crashes: str
    origin: str
    handler: str
    arguments: str = ""
    state: str = ""
    code: str = ""
    result: str = ""


Types = Mapping[str, EntityType]
# Is told of each exception that points to a bug in the application, unlike `Refused` and `Retry`.
Report = Callable[[Task, BaseException], None]


def parse(line: str) -> Task:
    """Parses a `task` message without its line feed."""
    return Task(*line.split("\t")[1 : 1 + len(Task._fields)])


def start(types: Types, task: Task, report: Report) -> str | Coroutine[Any, Any, str]:
    """Runs a task, and returns the answer or, for an `async def`, a coroutine that returns the answer."""
    kind = types.get(task.type)
    if kind is None:
        # The servers have this type, so the task was meant for the code before or after a deploy.
        return _again(task, wire.expected(" or ".join(types), task.type, "type"))
    handler = kind.handlers.get(task.handler)
    if handler is None or not _is_reachable(handler, task.origin):
        known = [name for name, other in kind.handlers.items() if _is_reachable(other, task.origin)]
        problem = f"{kind.name} has no handler {task.handler!r}: expected {' or '.join(known) or 'no call'}"
        return _reject(task, "not-found", Mismatch(problem), report)
    try:
        arguments = handler.parameters.decode(wire.loads(task.arguments or "{}", ""), None)
        results = _results(handler, task)
    except Mismatch as error:
        return _reject(task, "invalid", error if error.path else error.within("arguments"), report)
    try:
        attempt = _Attempt(types, kind, handler, task, report)
    except Exception as error:  # noqa: BLE001 (the application's `upgrade` may raise anything)
        report(task, error)
        return _again(task, f"the state is unreadable: {_describe(error)}")
    return attempt.start(results, arguments)


def _is_reachable(handler: Handler, origin: str) -> bool:
    if origin == "client":
        return not handler.is_internal
    return (origin == "callback") == (handler.result is not None)


def _results(handler: Handler, task: Task) -> tuple[Result[Any], ...]:
    if handler.result is None:
        return ()
    if task.code != "ok":
        return (Result(None, code=task.code, error=task.result),)
    try:
        return (Result(handler.result.decode(wire.loads(task.result, ""), {})),)
    except Mismatch as error:
        raise error.within("result") from None


def _reject(task: Task, code: str, error: Mismatch, report: Report) -> str:
    if task.origin == "client":
        return _error(task, code, error)
    # Newer code may have sent this call, and nobody could repeat it.
    report(task, error)
    return _again(task, error)


def _error(task: Task, code: str, cause: object) -> str:
    return f"done\t{task.number}\treturn\t{code}\t{wire.reason(cause) or code}"


def _again(task: Task, cause: object) -> str:
    return f"again\t{task.number}\t{wire.reason(cause) or 'the handler asked for a retry'}"


def _describe(error: BaseException) -> str:
    return str(error) if isinstance(error, Mismatch) else f"{type(error).__name__}: {error}".removesuffix(": ")


class _Attempt:
    """One run of a handler, on an instance of its own."""

    def __init__(self, types: Types, kind: EntityType, handler: Handler, task: Task, report: Report) -> None:
        self._kind, self._handler, self._task, self._report = kind, handler, task, report
        self._unknown: Unknown = {}
        self._instance = kind.load(task.state, self._unknown)
        self._before = task.state or kind.dump(self._instance)
        self._context = Context(types, kind, self._instance, task.key, task.id, int(task.time) / 1000)

    def start(self, results: tuple[Result[Any], ...], arguments: dict[str, Any]) -> str | Coroutine[Any, Any, str]:
        try:
            value = getattr(self._instance, self._task.handler)(self._context, *results, **arguments)
            return self._await(value) if isinstance(value, CoroutineType) else self._done(value)
        except BaseException as error:  # noqa: BLE001 (even `sys.exit` must fail only this call)
            return self._failed(error)

    async def _await(self, handler: Coroutine[Any, Any, object]) -> str:
        try:
            return self._done(await handler)
        except BaseException as error:  # noqa: BLE001 (even a cancellation must be answered)
            return self._failed(error)

    def _done(self, value: object) -> str:
        fields = ["done", self._task.number, self._reply(value)]
        if (final := self._context._final_state) is not None:
            for name, data in self._kind.fields.encode(self._instance, None).items():
                if data != final[name]:
                    place = f"{self._kind.name}.{name}"
                    raise Mismatch("expected no change after ctx.delete(), which would discard it", place)
            fields.append("delete")
        elif (state := self._kind.dump(self._instance, self._unknown)) != self._before:
            fields += ("state", state)
        return wire.bounded("\t".join(fields + self._context._effects), wire.MAX_DONE, "the effects of the call")

    def _reply(self, value: object) -> str:
        try:
            if self._context._is_deferred:
                if value is not None and value is not LATER:
                    raise wire.expected("chatroom.LATER or None after ctx.defer()", value)
                return "defer"
            if value is LATER:
                raise Mismatch("expected a call of ctx.defer() before chatroom.LATER is returned")
            return "return\tok\t" + wire.dumps(self._handler.returns.encode(value, None), "")
        except Mismatch as error:
            raise error.within(f"the result of {self._handler.place}()") from None

    def _failed(self, error: BaseException) -> str:
        if isinstance(error, Refused):
            return _error(self._task, "refused", error)
        if isinstance(error, Retry):
            return _again(self._task, error)
        self._report(self._task, error)
        return _error(self._task, "failed", _describe(error))
