"""Runs entities in memory, for unit tests. It interprets a worker's answers as a server does."""

from __future__ import annotations

import functools
import itertools
import json
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from .._errors import UncertainError
from . import wire
from .codec import INFERRED
from .definition import E, EntityType, type_of
from .proxy import Invocation, Ref
from .results import error_for
from .task import Task, start

if TYPE_CHECKING:
    from concurrent.futures import Future

# After this many calls at one instant, the entities are taken to call each other forever.
_MAX_CALLS = 100_000
# The first and the longest pause after `Retry`, in milliseconds.
_FIRST_PAUSE, _MAX_PAUSE = 100, 10_000
_FIELD_COUNTS = {
    "return": 2,
    "defer": 0,
    "reply": 3,
    "state": 1,
    "delete": 0,
    "send": 6,
    "ask": 4,
    "timer": 4,
    "cancel": 1,
    "event": 1,
}

# An entity's type and key.
_Address = tuple[str, str]
# Takes the code of a result, and its value or reason.
_Caller = Callable[[str, str], None]


@dataclass
class Sent:
    """A message to an agent or to a type outside a `Harness`. The test may answer it once.

    `Context.send` fills in `key`, `handler` and `arguments`, and `Context.ask` fills in `text`.
    """

    route: str
    key: str = ""
    handler: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    text: str = ""
    _caller: _Caller | None = field(default=None, init=False, repr=False, compare=False)

    def reply(self, value: object = None) -> None:
        """Runs the sender's callback, if it has one, with a value."""
        self._answer("ok", wire.dumps(INFERRED.encode(value, None), "reply"))

    def refuse(self, reason: str) -> None:
        """Runs the sender's callback, if it has one, with the error `refused`."""
        self._answer("refused", wire.reason(reason))

    def _answer(self, code: str, result: str) -> None:
        caller, self._caller = self._caller, None
        if caller is None:
            raise ValueError(f"{self} has its answer: expected only one")
        caller(code, result)


@dataclass(frozen=True)
class DeadLetter:
    """A send, timer or callback in a `Harness` that ended in an error which nobody received."""

    type: str
    key: str
    handler: str
    arguments: dict[str, Any]
    origin: str
    """`entity` for a send, `timer` or `callback`."""
    code: str
    """`refused` or `failed`."""
    error: str


class _Call(NamedTuple):
    task: Task
    caller: _Caller
    timer: str = ""
    pause: int = _FIRST_PAUSE


class _Timer(NamedTuple):
    due: int
    fire: Callable[[], None]


@dataclass
class _Entity:
    state: str = ""
    mailbox: deque[_Call] = field(default_factory=deque)
    deferred: dict[str, _Caller] = field(default_factory=dict)
    events: list[str] = field(default_factory=list)


class Harness:
    """Runs these entity types without a server, on a clock that only `advance` moves.

    A call returns once everything that it has set off has run. Values pass through JSON as in
    production, internal handlers can be called, and a handler's exception reaches the test.
    """

    def __init__(self, *entities: type[Any]) -> None:
        self.sent: list[Sent] = []
        """The messages to agents and to other types, in order."""
        self.dead_letters: list[DeadLetter] = []
        """What servers would keep for an operator, in order. Each is also logged as a warning."""
        self._types: dict[str, EntityType] = {}
        for kind in map(type_of, entities):
            kind.check()
            kind.check_stands_for(self._types.get(kind.name, kind))
            self._types[kind.name] = kind
        # The exceptions that the test has yet to see. A thread that outlives its handler adds one at any time.
        self._errors: list[BaseException] = []
        self._entities: defaultdict[_Address, _Entity] = defaultdict(_Entity)
        # The entities whose oldest call can run, each once.
        self._ready: deque[_Address] = deque()
        # By entity and name. The pause before a retry has the empty name, which no handler can use.
        self._timers: dict[tuple[_Address, str], _Timer] = {}
        self._milliseconds = 0
        self._ids = itertools.count(1)

    def get(self, entity: type[E], key: str) -> Ref[E]:
        """Returns an entity to call, as `Entities.get` does. A call that gets no reply raises `UncertainError`."""

        def call(invocation: Invocation) -> Any:
            reply = self._start(invocation)
            if not reply.done():
                raise UncertainError(
                    f"{invocation.type}.{invocation.handler} is deferred or awaits a retry: "
                    "expected a reply, or a call through Harness.start"
                )
            return reply.result()

        self._address(entity, key)
        return Ref(entity, key, call)

    def start(self, entity: type[Any], key: str) -> Ref[Any]:
        """Returns an entity whose methods return a `concurrent.futures.Future`, for replies that come later."""
        self._address(entity, key)
        return Ref(entity, key, self._start)

    def state(self, entity: type[E], key: str) -> E | None:
        """Returns a copy of an entity's state, or None if nothing is stored."""
        state = self._entities[self._address(entity, key)].state
        return type_of(entity).load(state) if state else None

    def set_state(self, entity: type[Any], key: str, state: dict[str, Any], *, version: int | None = None) -> None:
        """Stores the fields of a state unchecked, as code of the current or another `version` might have."""
        data = {**INFERRED.encode(state, None), "$version": version or type_of(entity).version}
        self._entities[self._address(entity, key)].state = wire.dumps(data, "state")

    def events(self, entity: type[Any], key: str) -> list[Any]:
        """Returns all that an entity has published, as parsed JSON."""
        return [json.loads(event) for event in self._entities[self._address(entity, key)].events]

    def advance(self, seconds: float) -> None:
        """Moves the clock forward, and runs the timers and retries that become due, in order."""
        if not seconds >= 0:
            raise ValueError(f"advance({seconds}): expected a number of seconds, at least 0")
        end, calls = self._milliseconds + round(seconds * 1000), self._settle()
        while self._timers:
            due = min(timer.due for timer in self._timers.values())
            if due > end:
                break
            if due > self._milliseconds:
                self._milliseconds, calls = due, 0
            # As on a server, all join their mailboxes before any runs, in the order in which they were set.
            for name in [name for name, timer in self._timers.items() if timer.due == due]:
                self._timers.pop(name).fire()
            calls = self._settle(calls)
        self._milliseconds = end

    def _address(self, entity: type[Any], key: str) -> _Address:
        kind = type_of(entity)
        if self._types.get(kind.name) is not kind:
            raise TypeError(f"{kind.name}: expected one of the classes that this Harness was created with")
        return kind.name, key

    def _start(self, call: Invocation) -> Future[Any]:
        # Workers import this module too, and should start quickly.
        from concurrent.futures import Future

        self._raise_error()
        reply: Future[Any] = Future()

        def finish(code: str, result: str) -> None:
            if code == "ok":
                reply.set_result(call.load_value(result))
            else:
                reply.set_exception(error_for(code, result))

        self._enqueue(_Call(self._task((call.type, call.key), "entity", call.handler, call.arguments), finish))
        self._settle()
        return reply

    def _task(self, address: _Address, origin: str, handler: str, arguments: str) -> Task:
        number = str(next(self._ids))
        return Task(number, *address, f"call-{number}", "", "0", origin, handler, arguments)

    def _enqueue(self, call: _Call) -> None:
        address = call.task.type, call.task.key
        mailbox = self._entities[address].mailbox
        mailbox.append(call._replace(task=call.task._replace(time=str(self._milliseconds))))
        if len(mailbox) == 1:
            self._ready.append(address)

    def _settle(self, calls: int = 0) -> int:
        """Runs calls until none is ready, and adds their number to `calls`."""
        self._raise_error()
        while self._ready:
            calls += 1
            if calls > _MAX_CALLS:
                raise RuntimeError(f"{_MAX_CALLS} calls at one instant, next at {self._ready[0]}: expected an end")
            self._run_oldest(self._ready.popleft())
            self._raise_error()
        return calls

    def _raise_error(self) -> None:
        if self._errors:
            error = self._errors[0]
            self._errors.clear()
            raise error

    def _run_oldest(self, address: _Address) -> None:
        entity = self._entities[address]
        call = entity.mailbox[0]
        task = call.task._replace(state=entity.state)
        answer = start(self._types, task, lambda _, error: self._errors.append(error), is_test=True)
        verb, _, *effects = (answer if isinstance(answer, str) else _await(answer)).split("\t")
        if verb == "again":
            entity.mailbox[0] = call._replace(pause=min(2 * call.pause, _MAX_PAUSE))
            self._timers[address, ""] = _Timer(self._milliseconds + call.pause, lambda: self._ready.append(address))
        else:
            self._commit(address, call, effects)
            entity.mailbox.popleft()
            if entity.mailbox:
                self._ready.append(address)

    def _commit(self, address: _Address, call: _Call, effects: list[str]) -> None:
        entity, remaining, is_deleted = self._entities[address], iter(effects), False
        for effect in remaining:
            fields = list(itertools.islice(remaining, _FIELD_COUNTS[effect]))
            if effect == "return":
                call.caller(*fields)
            elif effect == "defer":
                entity.deferred[call.task.id] = call.caller
            elif effect == "reply" and fields[0] in entity.deferred:
                entity.deferred.pop(fields[0])(*fields[1:])
            elif effect == "state":
                entity.state = fields[0]
            elif effect == "event":
                entity.events.append(fields[0])
            elif effect == "send":
                self._send(self._callback(address, *fields[4:]), *fields[:4])
            elif effect == "ask":
                self._record(Sent(fields[0], text=fields[1]), self._callback(address, *fields[2:]))
            elif effect == "timer":
                self._set_timer(address, *fields)
            elif effect == "cancel":
                self._cancel(address, fields[0])
            elif effect == "delete":
                is_deleted = True
        if is_deleted:
            self._delete(address)

    def _unheard(self, task: Task) -> _Caller:
        """Returns the caller of a call whose result nobody awaits."""

        def keep_error(code: str, error: str) -> None:
            if code == "ok":
                return
            import logging

            letter = DeadLetter(task.type, task.key, task.handler, json.loads(task.arguments), task.origin, code, error)
            self.dead_letters.append(letter)
            logging.getLogger("chatroom").warning("nobody received the error of a call: %s", letter)

        return keep_error

    def _callback(self, address: _Address, handler: str, context: str) -> _Caller | None:
        def call_back(code: str, result: str) -> None:
            task = self._task(address, "callback", handler, context)._replace(code=code, result=result)
            self._enqueue(_Call(task, self._unheard(task)))

        return call_back if handler else None

    def _send(self, caller: _Caller | None, route: str, key: str, handler: str, arguments: str) -> None:
        if route in self._types:
            task = self._task((route, key), "entity", handler, arguments)
            self._enqueue(_Call(task, caller or self._unheard(task)))
        else:
            self._record(Sent(route, key, handler, json.loads(arguments)), caller)

    def _record(self, sent: Sent, caller: _Caller | None) -> None:
        def answer(code: str, result: str) -> None:
            if caller is not None:
                caller(code, result)
            self._settle()

        sent._caller = answer
        self.sent.append(sent)

    def _set_timer(self, address: _Address, name: str, delay: str, handler: str, arguments: str) -> None:
        self._cancel(address, name)
        task = self._task(address, "timer", handler, arguments)
        call = _Call(task, self._unheard(task), timer=name)
        self._timers[address, name] = _Timer(self._milliseconds + int(delay), functools.partial(self._enqueue, call))

    def _cancel(self, address: _Address, name: str) -> None:
        self._timers.pop((address, name), None)
        entity = self._entities[address]
        running, *waiting = entity.mailbox
        entity.mailbox = deque([running, *(call for call in waiting if call.timer != name)])

    def _delete(self, address: _Address) -> None:
        entity = self._entities[address]
        entity.state = ""
        due = [call.timer for call in entity.mailbox if call.timer]
        for name in due + [name for owner, name in self._timers if owner == address]:
            self._cancel(address, name)
        for caller in entity.deferred.values():
            caller("failed", "the entity was deleted")
        entity.deferred.clear()


def _await(answer: Coroutine[Any, Any, str]) -> str:
    """Runs a coroutine in another thread, since the test's thread may be running an event loop."""
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(1) as executor:
        return executor.submit(lambda: asyncio.run(answer)).result()
