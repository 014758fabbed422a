"""Runs entities in memory, for unit tests. It interprets a worker's answers as a server does."""

from __future__ import annotations

import functools
import itertools
import json
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from .._errors import UncertainError
from . import protocol, wire
from .codec import INFERRED
from .definition import E, EntityType, type_of
from .protocol import Task
from .proxy import Invocation, Ref
from .results import error_for
from .task import start

if TYPE_CHECKING:
    from concurrent.futures import Future

# After this many calls at one instant, the entities are taken to call each other forever.
_MAX_CALLS = 100_000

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
        self._answer(protocol.OK, wire.dumps(INFERRED.encode(value, None), "reply"))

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
    pause: int = protocol.MIN_BACKOFF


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
            if code == protocol.OK:
                reply.set_result(call.load_value(result))
            else:
                reply.set_exception(error_for(code, result))

        task = self._task((call.type, call.key), protocol.ENTITY, call.handler, call.arguments)
        self._enqueue(_Call(task, finish))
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
        effects = protocol.effects_of(answer if isinstance(answer, str) else _await(answer))
        if effects is None:
            entity.mailbox[0] = call._replace(pause=min(2 * call.pause, protocol.MAX_BACKOFF))
            self._timers[address, ""] = _Timer(self._milliseconds + call.pause, lambda: self._ready.append(address))
        else:
            self._commit(address, call, effects)
            entity.mailbox.popleft()
            if entity.mailbox:
                self._ready.append(address)

    def _commit(self, address: _Address, call: _Call, effects: list[protocol.Effect]) -> None:
        entity = self._entities[address]
        for effect in effects:
            if isinstance(effect, protocol.Return):
                call.caller(effect.code, effect.result)
            elif isinstance(effect, protocol.Defer):
                entity.deferred[call.task.id] = call.caller
            elif isinstance(effect, protocol.Reply):
                if caller := entity.deferred.pop(effect.id, None):
                    caller(effect.code, effect.result)
            elif isinstance(effect, protocol.State):
                entity.state = effect.state
            elif isinstance(effect, protocol.Delete):
                # It takes effect after all others, and a worker writes it last.
                self._delete(address)
            elif isinstance(effect, protocol.Send):
                self._send(effect, self._callback(address, effect))
            elif isinstance(effect, protocol.Ask):
                self._record(Sent(effect.route, text=effect.message), self._callback(address, effect))
            elif isinstance(effect, protocol.Timer):
                self._set_timer(address, effect)
            elif isinstance(effect, protocol.Cancel):
                self._cancel(address, effect.name)
            elif isinstance(effect, protocol.Event):
                entity.events.append(effect.event)
            else:
                _unknown(effect)

    def _unheard(self, task: Task) -> _Caller:
        """Returns the caller of a call whose result nobody awaits."""

        def keep_error(code: str, error: str) -> None:
            if code == protocol.OK:
                return
            import logging

            letter = DeadLetter(task.type, task.key, task.handler, json.loads(task.arguments), task.origin, code, error)
            self.dead_letters.append(letter)
            logging.getLogger("chatroom").warning("nobody received the error of a call: %s", letter)

        return keep_error

    def _callback(self, address: _Address, message: protocol.Send | protocol.Ask) -> _Caller | None:
        def call_back(code: str, result: str) -> None:
            task = self._task(address, protocol.CALLBACK, message.callback, message.context)
            self._enqueue(_Call(task._replace(code=code, result=result), self._unheard(task)))

        return call_back if message.callback else None

    def _send(self, send: protocol.Send, caller: _Caller | None) -> None:
        if send.route in self._types:
            task = self._task((send.route, send.key), protocol.ENTITY, send.handler, send.arguments)
            self._enqueue(_Call(task, caller or self._unheard(task)))
        else:
            self._record(Sent(send.route, send.key, send.handler, json.loads(send.arguments)), caller)

    def _record(self, sent: Sent, caller: _Caller | None) -> None:
        def answer(code: str, result: str) -> None:
            if caller is not None:
                caller(code, result)
            self._settle()

        sent._caller = answer
        self.sent.append(sent)

    def _set_timer(self, address: _Address, timer: protocol.Timer) -> None:
        self._cancel(address, timer.name)
        task = self._task(address, protocol.TIMER, timer.handler, timer.arguments)
        fire = functools.partial(self._enqueue, _Call(task, self._unheard(task), timer=timer.name))
        self._timers[address, timer.name] = _Timer(self._milliseconds + int(timer.milliseconds), fire)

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
            caller(protocol.FAILED, "the entity was deleted")
        entity.deferred.clear()


def _unknown(effect: NoReturn) -> NoReturn:
    """Its parameter's type makes a type checker name each effect that can get here."""
    raise NotImplementedError(f"{effect!r}: expected an effect that Harness can apply")


def _await(answer: Coroutine[Any, Any, str]) -> str:
    """Runs a coroutine in another thread, since the test's thread may be running an event loop."""
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(1) as executor:
        return executor.submit(lambda: asyncio.run(answer)).result()
