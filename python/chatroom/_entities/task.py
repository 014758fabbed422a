"""Runs one `task` message of the worker protocol, up to its `done` or `again`. Most are calls of a handler."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import sys
import weakref
from collections.abc import Callable, Coroutine, Generator
from types import CoroutineType, coroutine
from typing import Any

from . import background_tasks, hook, maps, protocol, shared, wire
from .codec import Codec, Unknown, Whole, marks, unchecked
from .context import LATER, Context
from .definition import EntityType, Handler
from .host import Host
from .protocol import Effect, Task
from .results import Result, Retry
from .run import Answer, Run, again, failure
from .scope import Scope
from .tracing import TRACER, Span
from .warning import NamedWarning
from .wire import Mismatch

# For how many turns of the event loop a test lets a handler's tasks outlive it.
_LINGERING_TURNS = 100
# Outside tests, class attributes are inspected in a handler's first call, and then in one of this many.
_INSPECTION_INTERVAL = 101


def start(host: Host, task: Task, cancellation: background_tasks.Cancellation | None = None) -> Answer:
    """Runs a task of any origin. Only the attempt of a background task heeds a `cancellation`."""
    # No context variable, such as that of `decimal`, passes from one call to another.
    variables = contextvars.Context()
    try:
        if task.origin == protocol.BACKGROUND_TASK:
            answer = variables.run(background_tasks.start, host, task, cancellation or background_tasks.Cancellation())
        else:
            answer = variables.run(hook.start if task.origin == protocol.AUTHORIZE else _start, host, task)
    except BaseException as error:  # noqa: BLE001 (every task must be answered)
        return _abort(host, task, error)
    return answer if isinstance(answer, str) else _finish(variables, answer, host, task)


async def _finish(variables: contextvars.Context, answer: Coroutine[Any, Any, str], host: Host, task: Task) -> str:
    try:
        return await _drive(variables, answer)
    except BaseException as error:  # noqa: BLE001 (every task must be answered)
        return _abort(host, task, error)


def _abort(host: Host, task: Task, error: BaseException) -> str:
    """Fails a call for an exception before or after its handler, which may have come from `report` itself."""
    with contextlib.suppress(BaseException):
        host.report(task, error)
    return failure(task, protocol.FAILED, wire.describe(error))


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


def _start(host: Host, task: Task) -> Answer:
    kind = host.code.types.get(task.type)
    if kind is None:
        # The servers have this type, so the task was meant for the code before or after a deploy.
        return again(task, wire.expected(" or ".join(host.code.types), task.type, "type"))
    handler = kind.handlers.get(task.handler)
    origin = task.origin
    if origin == protocol.QUERY and (handler is None or handler.is_internal or not handler.is_query):
        return again(task, f"{kind.name}.{task.handler} is no query in this code")
    arguments: dict[str, Any] = {}
    results: tuple[Result[Any], ...] = ()
    if task.handler != protocol.UPGRADE:
        if handler is None or not _is_reachable(handler, origin):
            known = [name for name, other in kind.handlers.items() if _is_reachable(other, origin)]
            problem = f"{kind.name} has no handler {task.handler!r}: expected {' or '.join(known) or 'no call'}"
            return _reject(host, task, protocol.NOT_FOUND, Mismatch(problem))
        try:
            arguments = handler.receive(task.arguments, origin)
            if handler.result is not None:
                results = (_result(host, handler.result, task),)
        except Mismatch as error:
            return _reject(host, task, protocol.INVALID, error if error.path else error.within("arguments"))
    try:
        if handler is None:
            return _upgrade(kind, task)
        call = _Call(host, task, kind, handler, results, arguments)
    except BaseException as error:  # noqa: BLE001 (the application's `upgrade` may raise anything)
        host.report(task, error)
        return again(task, f"the state is unreadable: {wire.describe(error)}")
    return call.start()


def _upgrade(kind: EntityType, task: Task) -> str:
    effects: list[Effect] = []
    if task.state:
        unknown: Unknown = {}
        instance = kind.load(task.state, unknown)
        effects += kind.map_changes(instance)
        if (state := kind.dump(instance, unknown, task.state)) != task.state:
            effects.append(protocol.State(state))
    return _done(task, "null", effects, None)


def _is_reachable(handler: Handler, origin: str) -> bool:
    if origin == protocol.CLIENT:
        return not handler.is_internal
    return (origin == protocol.CALLBACK) == (handler.result is not None)


def _result(host: Host, codec: Codec, task: Task) -> Result[Any]:
    if task.code != protocol.OK:
        return Result(None, code=task.code, error=task.result)
    unknown: Unknown = {}
    loads = codec.loads if isinstance(codec, Whole) else marks.loads
    try:
        value = codec.decode(loads(task.result, ""), unknown)
    except Mismatch as error:
        raise error.within("result") from None
    for _, extra in unknown.values() if unknown and host.is_test else ():
        if extra.missing and (dropped := [name for name, data in extra.items() if data]):
            text = (
                f"the result for {task.type}.{task.handler} has data in {dropped[0]}, which the code does not know, "
                f"and lacks {' and '.join(extra.missing)}: if the field was renamed, keep both names for one deploy"
            )
            subject = f"{task.type}.{task.handler}.{dropped[0]}"
            host.warn(task, NamedWarning("renamed-field", subject, text), fails_test=False)
    return Result(value)


def _reject(host: Host, task: Task, code: str, error: Mismatch) -> str:
    if task.origin in (protocol.CLIENT, protocol.QUERY):
        return failure(task, code, error)
    # Newer code may have sent this call, and nobody could repeat it.
    host.report(task, error)
    return again(task, error)


def _done(task: Task, result: str | None, effects: list[Effect], state: str | None) -> str:
    text = protocol.encode_success(result, effects, state)
    return protocol.done(task, wire.bounded(text, protocol.MAX_REPORT, "the effects of the call"))


def _outcome(kind: EntityType, instance: object) -> tuple[str, list[Effect]]:
    """Returns the known fields of a state and the changes of its maps, for comparison."""
    return unchecked(kind.dump, instance), unchecked(kind.map_changes, instance)


def _check_unchanged(
    kind: EntityType, fields: dict[str, Any], outcome: object, report: Callable[[BaseException], None]
) -> None:
    """Reports a change in the fields of an instance that has outlived its call."""
    instance = object.__new__(kind.cls)
    instance.__dict__ = fields
    with contextlib.suppress(Mismatch):
        if _outcome(kind, instance) == outcome:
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


class _Call(Run):
    """One run of a handler, on an instance of its own."""

    def __init__(
        self,
        host: Host,
        task: Task,
        kind: EntityType,
        handler: Handler,
        results: tuple[Result[Any], ...],
        arguments: dict[str, Any],
    ) -> None:
        Run.__init__(self, host, task)
        self._kind = kind
        self._handler = handler
        self._results = results
        self._arguments = arguments
        self._unknown: Unknown = {}
        self._instance = instance = kind.load(task.state, self._unknown)
        for name in kind.maps:
            maps.share_unknown(vars(instance)[name], self._unknown)
        self._before = task.state or ("" if kind.has_generated_default or handler.is_query else kind.dump(instance))
        self._scope = scope = Scope(host, task, handler.is_query)
        self._span = span = Span(host, task) if TRACER in sys.modules else None
        self._context = Context(scope, kind, instance, task.trace if span is None else span.traceparent)
        self._initial = self._context._fields() if handler.is_query else None
        is_inspected = host.is_test or next(handler.calls) % _INSPECTION_INTERVAL == 0
        self._shared = shared.Snapshot(kind.shared) if is_inspected else None
        self._released: weakref.ref[Any] | None = None

    def _call(self) -> object:
        value = getattr(self._instance, self._task.handler)(self._context, *self._results, **self._arguments)
        if not self._kind.io and isinstance(value, CoroutineType):
            # A decorator has hidden this from the check of the class.
            value.close()
            raise self._kind.awaiting(self._task.handler)
        return value

    async def _await(self, function: Coroutine[Any, Any, object]) -> str:
        answer = await super()._await(function)
        if self._host.is_test and self._released is not None:
            await _linger(self._released)
        return answer

    def _done(self, value: object) -> str:
        self._scope.end(has_succeeded=True)
        if self._scope.obstacle is not None:
            raise Retry(self._scope.obstacle)
        self._inspect_classes()
        self._context._check_started()
        result = self._result(value)
        effects = self._context._effects
        span = self._span
        if span is not None and self._task.trace not in ("", span.traceparent) and not self._handler.is_query:
            effects = [protocol.Trace(span.traceparent), *effects]
        changes, state = self._changes()
        answer = _done(self._task, result, effects + changes, state)
        if span is not None:
            span.end()
        self._release()
        return answer

    def _inspect_classes(self) -> None:
        if self._shared is not None:
            for warning, fails_test in self._shared.warnings(self._arguments.values()):
                self._host.warn(self._task, warning, fails_test=fails_test)

    def _changes(self) -> tuple[list[Effect], str | None]:
        """Returns the effects on the maps or a deletion, and the state if it must be stored."""
        for name, items in self._context._maps.items():
            if vars(self._instance).get(name) is not items:
                place = f"{self._kind.name}.{name}"
                raise Mismatch("expected no assignment to a Map: use its methods, such as clear and update", place)
        if self._initial is not None:
            self._check_fields(self._initial, "expected no change in a query")
            self._kind.check_attributes(self._instance)
            return [], None
        if (final := self._context._final_state) is not None:
            self._check_fields(final, "expected no change after ctx.delete(), which would discard it")
            return [protocol.Delete()], None
        changes = self._kind.map_changes(self._instance) if self._context._maps else []
        state = self._kind.dump(self._instance, self._unknown, self._task.state)
        # Only a key with a state is listed.
        if state != self._before or (changes and not self._task.state):
            return changes, state
        return changes, None

    def _check_fields(self, earlier: dict[str, Any], problem: str) -> None:
        for name, data in self._context._fields().items():
            if data != earlier[name]:
                raise Mismatch(problem, f"{self._kind.name}.{name}")

    def _result(self, value: object) -> str | None:
        """Returns the JSON of the reply, unless that is deferred."""
        try:
            if self._context._is_deferred:
                if value is not None and value is not LATER:
                    raise wire.expected("chatroom.LATER or None after ctx.defer()", value)
                return None
            if value is LATER:
                raise Mismatch("expected a call of ctx.defer() before chatroom.LATER is returned")
            return self._handler.dump_result(value, self._task)
        except Mismatch as error:
            raise error.within(f"the result of {self._handler.place}()") from None

    def _release(self) -> None:
        """Lets go of the instance. If the application still holds it, it is checked when that lets go too."""
        self._released = weakref.ref(self._instance)
        is_deleted = self._context._final_state is not None
        # The table of unknown fields may hold the instance, whose maps hold the table.
        if self._unknown:
            self._unknown.pop(id(self._instance), None)
        del self._instance, self._context, self._unknown
        if (instance := self._released()) is not None and not is_deleted:
            report = functools.partial(self._host.report, self._task)
            outcome = _outcome(self._kind, instance)
            # The collector may call this while a context variable is being set. Python before 3.12 crashes
            # if a codec then sets another in the same context.
            run: Callable[..., None] = contextvars.copy_context().run
            weakref.finalize(instance, run, _check_unchanged, self._kind, vars(instance), outcome, report)

    def _failed(self, error: BaseException) -> str:
        self._scope.end(has_succeeded=False)
        if self._scope.obstacle is not None:
            error = Retry(self._scope.obstacle)
        if self._span is not None:
            self._span.end(error)
        self._inspect_classes()
        return super()._failed(error)
