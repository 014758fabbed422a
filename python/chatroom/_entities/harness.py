"""Runs entities in memory, for unit tests."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, overload

from .._errors import ForbiddenError, UncertainError
from . import protocol, wire
from .background_tasks import function_of
from .codec import INFERRED, infer, marks
from .definition import E, EntityType, type_of
from .finding import Found
from .hook import Hook
from .host import Code
from .memory.agenda import Agenda
from .memory.entity import Address, Listener
from .memory.queues import AGAIN, BackgroundTask, Queue
from .proxy import Invocation, Ref, type_name
from .requests import Options, call_message
from .results import Refused, Retry

if TYPE_CHECKING:
    from concurrent.futures import Future

    from typing_extensions import Self

    from .. import aio
    from .._blocking import Entities, Subscription

# The default of an argument for which None has a meaning.
_ABSENT: Any = object()


@dataclass
class Sent:
    """A message to an agent, or to an entity type that the `Harness` does not run. The test may answer it once.

    `Context.send` fills in `key`, `handler` and `arguments`, and `Context.ask` fills in `text`.
    """

    route: str
    key: str = ""
    handler: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    text: str = ""
    _caller: Listener | None = field(default=None, init=False, repr=False, compare=False)

    def reply(self, value: object = None) -> None:
        """Runs the sender's callback, if it has one, with a value."""
        self._answer(protocol.OK, marks.dumps(INFERRED.encode(value, None), "reply"))

    def refuse(self, reason: str) -> None:
        """Runs the sender's callback, if it has one, with the error `refused`."""
        self._answer(protocol.REFUSED, wire.reason(reason))

    def _answer(self, code: str, result: str) -> None:
        caller, self._caller = self._caller, None
        if caller is None:
            raise ValueError(f"{self} has its answer: expected only one")
        caller(code, result)


@dataclass(frozen=True)
class DeadLetter:
    """A send, timer, callback or task in a `Harness` that ended in an error which nobody received."""

    type: str
    key: str
    handler: str
    arguments: dict[str, Any]
    origin: str
    """`entity` for a send, `timer`, `callback` or `task`."""
    code: str
    """`refused`, `failed` or `timeout`."""
    error: str


class Attempt:
    """A task attempt paused by `Harness.hold`. The test may end it once, unless it is cancelled or times out."""

    def __init__(self, agenda: Agenda, queue: Queue, job: BackgroundTask, arguments: dict[str, Any]) -> None:
        self.id = job.id
        self.attempt = job.attempt
        self.key = job.request.cause.key
        self.arguments = arguments
        """Every argument by name, as the function would get it."""
        self._agenda, self._queue, self._started, self._token = agenda, queue, job, queue.running[job]

    def __repr__(self) -> str:
        return f"<attempt {self.attempt} of {self._started.start.function}({self.arguments}) for {self.key!r}>"

    def reply(self, value: object = None) -> None:
        """Ends the task with a value."""
        self._end(protocol.OK, marks.dumps(INFERRED.encode(value, None), "reply"))

    def refuse(self, reason: str) -> None:
        """Ends the task with the error `refused`."""
        self._end(protocol.REFUSED, wire.reason(reason))

    def fail(self, reason: str) -> None:
        """Ends this attempt as an exception would."""
        self._end(protocol.FAILED, wire.reason(reason))

    def _end(self, code: str, text: str) -> None:
        with self._agenda.turn():
            if self._queue.running.get(self._started) is not self._token:
                raise ValueError(f"{self} has ended: expected an attempt that Harness.held still returns")
            self._queue.end(self._started, code, text)
            self._agenda.settle()


class Harness:
    """Runs the given entity types and their tasks without a server, on a clock that only `advance` moves.

    A call returns once all the work that it triggered has run. Values pass through JSON as in production, internal
    handlers can be called, and a handler's exception propagates to the test. The clock starts at `date`, which defaults
    to now. Handlers and tasks also read that clock through `time` and `datetime`. `authorize` is the hook that the
    `authorize` method calls. `call_timeout` and `retention` correspond to the server options.

    Threads may share a harness. It accepts the same calls as `Entities`. Its `client` and `aio` attributes also respond
    exactly as servers do.

    The harness enforces the per-entity and per-call limits, but not a shard's storage quota. Handlers and subscribers
    get only the events that servers would retain by default.

    **Tasks** run as soon as possible, and `advance` moves past their retry delays. External services may fail, so a
    task's exception only ends its attempt. However, an error that indicates a bug propagates to the test: an
    `AssertionError`, `AttributeError`, `ImportError`, `NameError` or `TypeError`, or an invalid result or event.

    **Clients.** Pass `client` or `aio` to code that takes an `Entities`, as with FastAPI's
    `app.dependency_overrides[get_entities] = lambda: harness.aio`. These clients can't see internal handlers, and raise
    a `FailedError` with the handler's exception as its cause. An exception in a send or timer still propagates to the
    test. A call without a reply waits for up to the client's `timeout`, so that another thread or task can trigger the
    reply. While a client waits for a reply or an event, the harness's clock keeps pace with real time, and timers fire.

    **Threads.** A `def` handler or task runs on the test's own thread, so that it can use the test's fixtures. Code
    that works only on the importing thread, such as a global `sqlite3` connection, therefore passes here, but fails on
    servers and in `chatroom test`.

    **Clocks.** In handlers and tasks, the modules `time` and `datetime` show the harness's date, which moves with
    `advance`. If the harness was created without `date`, those modules also advance with real time. The test itself and
    other threads keep the real clock, except for threads used by `asyncio.to_thread`.

    The harness's clock patching covers `from time import time`, and a `default_factory` of an entity or a dataclass. It
    misses a clock function that was stored elsewhere, such as in a default argument or a pydantic field (write
    `default_factory=lambda: datetime.now()`). If you mock the clock yourself, your mock takes precedence.
    `time.monotonic` moves with sleeps, but not with `advance`, since global objects would carry its readings into the
    next test.

    **Sleeps.** `time.sleep` and `asyncio.sleep` never fire an entity's timers. In a handler, a sleep takes real time,
    since the handler may be waiting for something real. Only sleeps of 30 s or more are skipped. If another asyncio
    task is running, such a sleep first waits for 30 s of real time. In a background task, sleeps of a second or more
    are skipped. Shorter sleeps, and sleeps while the event loop has an open socket or a busy thread, are skipped only
    once the task has waited for 10 s.

    As on servers, a handler is abandoned if it sleeps or awaits until `call_timeout`, or if it is an `async def` that
    calls `time.sleep` for over 3 s. The test then gets a `TimeoutError`, and the call stays in the mailbox. A task's
    attempt is limited by the task's own `timeout`.
    """

    def __init__(
        self,
        *entities: type[Any],
        date: datetime | None = None,
        authorize: Hook | None = None,
        call_timeout: float | timedelta = protocol.CALL_TIMEOUT,
        retention: float | timedelta = timedelta(hours=24),
    ) -> None:
        # Workers import this module too, and should start quickly.
        from .memory.clients import AsyncClient, Client
        from .memory.frontend import Frontend
        from .memory.servers import Servers

        self.sent: list[Sent] = []
        """The messages to agents and to other types, in order."""
        self.dead_letters: list[DeadLetter] = []
        """What servers would keep for an operator, in order. Each is also logged as a warning."""
        self._types: dict[str, EntityType] = {}
        for kind in map(type_of, entities):
            kind.check()
            self._types[kind.name] = kind
        self._agenda = Agenda(None if date is None else wire.dump_date(date, "Harness: date"))
        limit = wire.milliseconds(call_timeout, "Harness: call_timeout", 0.001)
        code = Code(self._types, {}, authorize)
        self._servers = Servers(code, self._agenda, self._send_out, self._add_dead_letter, limit)
        self._frontend = Frontend(self._servers, self._agenda, wire.milliseconds(retention, "Harness: retention"))
        self.client: Entities = Client(self._frontend)
        """A `chatroom.Entities` whose servers are this harness. While it waits, the clock keeps pace with real time."""
        self.aio: aio.Entities = AsyncClient(self._frontend)
        """The same for asyncio, in any event loop."""

    def close(self) -> None:
        """Does nothing. Like a real client, the harness stays usable after `close`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def timeout(self) -> float:
        """The timeout of `client`, which is also how long the `result` of a started call waits."""
        return self.client.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self.client.timeout = seconds

    @property
    def date(self) -> datetime:
        """The current date and time on the harness's clock, in UTC."""
        return wire.load_date(self._agenda.date)

    @overload
    def get(
        self,
        entity: type[E],
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[E]: ...
    @overload
    def get(
        self,
        entity: str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[Any]: ...
    def get(
        self,
        entity: type[E] | str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[E]:
        """Returns a proxy for an entity, as `Entities.get` does. A call that gets no reply raises `UncertainError`."""

        def call(invocation: Invocation) -> Any:
            reply = self._admit(protocol.CALL, invocation, Options(idempotency_key, caller, traceparent))
            if not reply.done():
                raise UncertainError(
                    f"{invocation.type}.{invocation.handler} is deferred or awaits a retry: "
                    "expected a reply, or a call through Harness.start"
                )
            return invocation.load_value(reply.result())

        self._check_class(entity)
        return Ref(entity, key, call)

    def start(
        self,
        entity: type[Any] | str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[Any]:
        """Returns a proxy whose methods return a `concurrent.futures.Future`, which also has the call's `id`."""
        from .memory.clients import Pending

        def submit(invocation: Invocation) -> Future[Any]:
            options = Options(idempotency_key, caller, traceparent).with_key()
            reply = self._admit("submit", invocation, options)
            return Pending(invocation, str(options.idempotency_key), reply, self.client)

        self._check_class(entity)
        return Ref(entity, key, submit)

    def result(
        self,
        entity: type[Any] | str,
        key: str,
        id: str,
        *,
        handler: str | None = None,
        caller: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Returns the result of a started call, as `client.result` does."""
        return self.client.result(entity, key, id, handler=handler, caller=caller, timeout=timeout)

    def state(self, entity: type[E], key: str) -> E | None:
        """Returns a copy of an entity's state with its maps, or None if nothing is stored."""
        with self._agenda.turn():
            stored = self._servers.entities[self._address(entity, key)]
            if not stored.state:
                return None
            state = marks.loads(stored.state, "state")
            for name, items in stored.maps.items():
                values = {key: marks.loads(value, name) for key, value in items.values.items()}
                state[name] = {**values, **state.get(name, {})}
        instance: E = type_of(entity).load(marks.spell(state), has_items=True)
        return instance

    def set_state(self, entity: type[Any], key: str, state: dict[str, Any], *, version: int | None = None) -> None:
        """Stores a state's fields without checking them, as if the current code or another `version` had done so.

        Map items are stored at the map's current version, or at version 1 if `version` is given.
        """
        data = infer(state)
        data["$version"] = version or type_of(entity).version
        for name, codec in type_of(entity).maps.items():
            if version is None and isinstance(data.get(name), dict):
                data[name] = {item: codec.with_version(value) for item, value in data[name].items()}
        with self._agenda.turn():
            stored = self._servers.entities[self._address(entity, key)]
            stored.state = marks.dumps(data, "state")
            stored.maps.clear()

    @overload
    def events(self, entity: type[Any] | str, key: str) -> list[Any]: ...
    @overload
    def events(self, entity: type[Any] | str, key: str, after: int | str | None) -> Subscription: ...
    def events(self, entity: type[Any] | str, key: str, after: int | str | None = _ABSENT) -> list[Any] | Subscription:
        """Returns all events of an entity and its tasks as parsed JSON, or a subscription if `after` is given."""
        self._check_class(entity)
        if after is not _ABSENT:
            return self.client.events(entity, key, after)
        with self._agenda.turn():
            stored = self._servers.entities[self._frontend.kind(type_name(entity)).name, key]
            return [json.loads(event) for event in stored.events.published]

    def keys(self, entity: type[Any] | str) -> Iterator[str]:
        """Returns the keys that have a state, in order."""
        self._check_class(entity)
        return self.client.keys(entity)

    def find(self, entity: type[Any] | str, /, **conditions: object) -> Found:
        """Returns the keys whose indexed fields meet all conditions, as `Entities.find` does."""
        self._check_class(entity)
        return self.client.find(entity, **conditions)

    def advance(self, seconds: float | timedelta) -> None:
        """Moves the clock forward, and runs the timers, retries and timeouts that become due, in order."""
        if isinstance(seconds, timedelta):
            seconds = seconds.total_seconds()
        if not seconds >= 0:
            raise ValueError(f"advance({seconds}): expected a number of seconds, at least 0")
        with self._agenda.turn():
            self._agenda.advance(round(seconds * 1000))

    def hold(self, task: Callable[..., object]) -> None:
        """Keeps a task's function from running. Its attempts last until the test ends them, or they time out."""
        self._queue(task).is_held = True

    def held(self, task: Callable[..., object]) -> list[Attempt]:
        """Returns the attempts of a task that are being held, oldest first."""
        queue, signature = self._queue(task), function_of(task).signature
        with self._agenda.turn():
            return [
                Attempt(self._agenda, queue, started, signature.load_passed(started.start.arguments))
                for started in queue.running
            ]

    def release(self, task: Callable[..., object]) -> None:
        """Reverses `hold`, and runs the function for each attempt that was being held."""
        with self._agenda.turn():
            self._queue(task).release()
            self._agenda.settle()

    def authorize(
        self,
        action: str,
        entity: type[Any] | str,
        key: str = "",
        handler: str = "",
        *,
        arguments: Mapping[str, object] | None = None,
        where: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
    ) -> str:
        """Runs the authorization hook on a request, and returns the caller.

        Raises `Refused`, or the hook's own exception.

        If the request is a call, pass either `arguments` or the raw `body`, and the other is derived from it.
        """
        if self._servers.code.hook is None:
            raise TypeError("Harness.authorize without a hook: expected Harness(..., authorize=FUNCTION)")
        if action not in ("call", "result", "events", "find"):
            raise wire.expected("call, result, events or find", action, "Harness.authorize: action")
        if arguments is None and body and body.strip():
            arguments = json.loads(body)
        parts = {"arguments": arguments, "where": where, "headers": headers}
        request = {name: INFERRED.encode(dict(part or {}), None) for name, part in parts.items()}
        if body is not None:
            request["body"] = body.decode()
        elif arguments is not None:
            request["body"] = wire.dumps(request["arguments"], "arguments")
        request.update(action=action, type=type_name(entity), key=key, handler=handler)
        # It has the arguments twice, so it may exceed the limit of `wire.dumps`.
        question = json.dumps(request)
        task = self._servers.task(("", ""), protocol.AUTHORIZE, "", question, "", "")
        with self._agenda.turn():
            code, result = self._servers.query(task)
            self._agenda.raise_error()
        if code == AGAIN:
            raise Retry(result.rpartition("\t")[2])
        if code != protocol.OK:
            raise (Refused if code == protocol.REFUSED else ForbiddenError)(result)
        return str(json.loads(result))

    def _address(self, entity: type[Any], key: str) -> Address:
        kind = type_of(entity)
        if self._types.get(kind.name) is not kind:
            raise TypeError(f"{kind.name}: expected one of the classes that this Harness was created with")
        return kind.name, key

    def _check_class(self, entity: type[Any] | str) -> None:
        if not isinstance(entity, str):
            self._address(entity, "")

    def _queue(self, task: Callable[..., object]) -> Queue:
        function = function_of(task)
        self._servers.check_serves(function)
        return self._servers.queues[function.name]

    def _admit(self, verb: str, call: Invocation, options: Options) -> Future[str]:
        # Nothing has checked a call of a type that is given by name, and a worker does so only for clients.
        origin = protocol.CLIENT if call.signature is None else protocol.ENTITY
        return self._frontend.admit(call_message(verb, call, options), origin)

    def _send_out(self, message: protocol.Send | protocol.Ask, listener: Listener) -> None:
        def answer(code: str, result: str) -> None:
            with self._agenda.turn():
                listener(code, result)
                self._agenda.settle()

        if isinstance(message, protocol.Ask):
            sent = Sent(message.route, text=message.message)
        else:
            sent = Sent(message.route, message.key, message.handler, json.loads(message.arguments))
        sent._caller = answer
        self.sent.append(sent)

    def _add_dead_letter(self, task: protocol.Task, code: str, error: str) -> None:
        import logging

        letter = DeadLetter(task.type, task.key, task.handler, json.loads(task.arguments), task.origin, code, error)
        self.dead_letters.append(letter)
        logging.getLogger("chatroom").warning("nobody received the error of a call: %s", letter)
