"""What a handler knows about its call, and the effects that it can ask for."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from . import maps, protocol, schedule, wire
from .background_tasks import Task, function_of
from .codec import INFERRED, STRING, marks, unchecked
from .definition import E, EntityType, Handler, type_of
from .events import EntityEvent
from .proxy import Invocation, Sender
from .scope import Scope
from .warning import NamedWarning

if TYPE_CHECKING:
    # Type checkers have this module even if it is not installed.
    from typing_extensions import Concatenate, ParamSpec

    P = ParamSpec("P")

    # Type checkers accept an instance of a subclass of Any for every return type.
    class _Later(Any): ...  # type: ignore[misc]
else:

    class _Later:
        def __repr__(self):
            return "chatroom.LATER"


LATER = _Later()
# In a token, this separates the id of a call from its handler.
_WHOLE = " to "
"""What a handler returns after `Context.defer`, whatever the annotated type of its reply."""


class Context:
    """The context of a handler's call. Effects commit with the new state, or are discarded if the handler raises.

    After the handler has finished, the context's methods raise `RuntimeError`, which is logged. Any change to the state
    or to a map's value after that point is lost, and is logged once no thread or asyncio task holds the entity's
    `self`. Both mistakes fail a test.

    Each duration is a number of seconds or a `timedelta`, of at most 100 years.
    """

    __slots__ = (
        "_date",
        "_effects",
        "_final_state",
        "_instance",
        "_is_deferred",
        "_kind",
        "_maps",
        "_schedules",
        "_scope",
        "_starts",
        "_unstarted",
        "caller",
        "id",
        "key",
        "now",
        "traceparent",
    )

    def __init__(self, scope: Scope, kind: EntityType, instance: object, traceparent: str) -> None:
        task = scope.task
        self.key = task.key
        """The key of this entity."""
        self.id = task.id
        """Identifies the call. Unless `io=False`, it is the same in each run: an idempotency key for other services."""
        self.now = int(task.time) / 1000
        """The log time in seconds at which the call arrived. It stands still in an outage, so it is no date."""
        self.caller = task.caller
        """The user for whom the call is made, or empty. Its sends, timers, tasks and callbacks have the same."""
        self.traceparent = traceparent
        """The W3C `traceparent` of the chain of calls that the current call belongs to, or empty."""
        self._scope, self._kind, self._instance = scope, kind, instance
        self._maps: dict[str, maps.Map[Any]] = {}
        for name in kind.maps:
            items = self._maps[name] = instance.__dict__[name]
            maps.connect(items, scope)
        self._date = int(task.date) if task.date else time.time_ns() // 1_000_000
        self._effects: list[protocol.Effect] = []
        self._starts = 0
        # The name of the function for each result of `start` that should be called, and has not been.
        self._unstarted: dict[object, str] = {}
        # The schedules that have no `name`, by their handlers.
        self._schedules: dict[str, protocol.Every] = {}
        self._is_deferred = False
        # The fields at the call of `delete`, if there was one.
        self._final_state: dict[str, Any] | None = None

    @property
    def date(self) -> datetime:
        """The UTC date and time when this run of the handler began or, for `at` and `every`, when the timer was due."""
        return wire.load_date(self._date)

    def send(
        self,
        entity: type[E] | str,
        key: str,
        *,
        then: Callable[..., object] | None = None,
        context: Mapping[str, object] | None = None,
        name: str | None = None,
        delay: float | timedelta = 0,
        timeout: float | timedelta | None = None,
    ) -> Sender[E]:
        """Calls an entity exactly once, after this handler and `delay`: `ctx.send(Account, "ann").deposit(5)`.

        `then` is a callback on this entity. It receives one `Result`, plus `context` as additional arguments. The
        result's code is `timeout` if no result arrives within `timeout`, or `cancelled` if you pass the send's `name`
        to `cancel`.

        The timeout starts when the call is sent, and a late result is dropped. Neither a timeout nor `cancel` removes
        the call from the receiver's mailbox. Without a callback, an error becomes a dead letter, which is kept for an
        operator to inspect.

        If you pass the type's name instead of its class, use keyword arguments and plain JSON data. The arguments are
        checked if this worker serves the type. Types are identified by name, so if the worker serves a different class
        with the same name, that class gets the call, with a warning. `chatroom test` rejects such a send if both
        classes have fields but share none.
        """
        callback = self._callback(then, context)
        if timeout is not None and then is None:
            raise TypeError(f"ctx.send: timeout={timeout!r} without `then`: expected a callback that is told of it")
        options = (
            "" if name is None else wire.name(name, "ctx.send: name"),
            "0" if delay == 0 and type(delay) is int else str(wire.milliseconds(delay, "ctx.send: delay")),
            "" if timeout is None else str(wire.milliseconds(timeout, "ctx.send: timeout", 0.001)),
        )
        types = self._scope.host.code.types
        if not isinstance(entity, str):
            # A message names its receiver only by the name of the class.
            meant = type_of(entity)
            served = types.get(meant.name, meant)
            if served is not meant and not served.stands_for(meant):
                written, reached = (f"{kind.cls.__module__}.{kind.cls.__qualname__}" for kind in (meant, served))
                text = f"a send to {written} reaches {reached}: rename one, unless they are the same entity type"
                warning = NamedWarning("ambiguous-type", meant.name, text)
                self._scope.host.warn(self._scope.task, warning, fails_test=served.is_unrelated_to(meant))

        def send(call: Invocation) -> None:
            arguments = call.arguments
            if call.signature is None and call.type in types:
                # A call that the receiver does not understand would block its mailbox.
                arguments = types[call.type].callable_handler(call.handler).check_passed(arguments)
            if call.signature is not None and then is not None:
                arguments = call.signature.for_callback(arguments, self._kind.handlers[callback[0]].result_hint)
            plain = protocol.Send(call.type, call.key, call.handler, arguments, *callback)
            self._add(plain if options == ("", "0", "") else protocol.Post(*options, *plain))

        return Sender(entity, key, send, is_client=False)

    def start(
        self,
        task: Callable[Concatenate[Task, P], object],
        *,
        name: str | None = None,
        delay: float | timedelta = 0,
        then: Callable[..., object] | None = None,
        context: Mapping[str, object] | None = None,
    ) -> Callable[P, str]:
        """Starts a task after this handler and `delay`, and returns its id: `ctx.start(charge)(customer, 5)`.

        `name`, `then` and `context` work as for `send`. The callback runs only after all attempts have stopped.

        Without a callback, a task that ends in an error becomes a dead letter of this entity, unless it was
        cancelled.
        """
        function = function_of(task)
        self._scope.host.check_serves(function)
        callback = self._callback(then, context)
        holder = "" if name is None else wire.name(name, "ctx.start: name")
        numbers = [str(number) for number in (wire.milliseconds(delay, "ctx.start: delay"), *function.policy)]
        token, parameters = object(), function.signature.parameters
        if parameters.codecs.keys() <= parameters.defaults.keys():
            # Without arguments, the second pair of parentheses is easily forgotten.
            self._unstarted[token] = function.name

        def start(*args: P.args, **kwargs: P.kwargs) -> str:
            self._unstarted.pop(token, None)
            arguments = function.signature.dump_arguments(args, kwargs)
            if then is not None:
                arguments = function.signature.for_callback(arguments, self._kind.handlers[callback[0]].result_hint)
            with self._scope.lock:
                self._add(protocol.Start._make([holder, *numbers, function.name, arguments, *callback]))
                self._starts += 1
                return f"{self.id}.{self._starts}"

        return start

    def ask(
        self,
        route: str,
        text: str,
        *,
        then: Callable[..., object] | None = None,
        context: Mapping[str, object] | None = None,
    ) -> None:
        """Sends a message to the agent at a route, exactly once. The callback `then` gets a `Result[str]`.

        The grid file says where the route leads. Without a callback, the agent's error becomes a dead letter.
        """
        STRING.encode(text, None)
        if "\t" in text or "\n" in text or "\r" in text:
            raise wire.expected("a message without tabs and line breaks", text, "ctx.ask")
        message = wire.bounded(text, protocol.MAX_PAYLOAD, "ctx.ask")
        self._add(protocol.Ask(wire.name(route, "route"), message, *self._callback(then, context)))

    def after(self, seconds: float | timedelta, name: str | None = None) -> Sender[Any]:
        """Sets a durable timer that calls a handler of this entity: `ctx.after(60).expire()`.

        A timer with a `name` replaces an earlier one of that name, and can be cancelled. If one call sets several
        timers with the same delay, they fire in the order they were set.
        """
        delay = str(wire.milliseconds(seconds, "ctx.after"))
        return self._timer("ctx.after", lambda call: protocol.Timer(self._name(name), delay, *call))

    def at(self, date: datetime, name: str | None = None) -> Sender[Any]:
        """Sets a timer for a timezone-aware date: `ctx.at(deadline).expire()`. A past date fires immediately."""
        due = str(wire.dump_date(date, "ctx.at"))
        return self._timer("ctx.at", lambda call: protocol.At(self._name(name), due, *call))

    def every(self, rule: str | float | timedelta, zone: str = "UTC", name: str | None = None) -> Sender[Any]:
        """Calls a handler on a cron schedule or at a fixed interval: `ctx.every("0 9 * * *").report()`.

        Setting the same schedule again has no effect. A schedule without a `name` is named after its handler, so a
        different schedule for that handler replaces it. `cancel` and timers match this implicit name, but sends and
        tasks do not. To give a handler several schedules, name them; a call that sets two unnamed schedules for one
        handler fails.

        The next run is scheduled when the current one ends, even if it fails, so runs never pile up. Each run begins a
        new trace.

        An interval must be at least one second. A cron expression has the fields minute, hour, day of the month, month
        and day of the week, optionally preceded by a seconds field.

        | example | due |
        | --- | --- |
        | `30 9 * * MON-FRI` | at 09:30 on weekdays; Sunday is `SUN`, 0 or 7 |
        | `*/15 8-18/2 * JAN,JUL *` | each quarter of every second hour from 8 to 18, in two months |
        | `0 0 13 * FRI` | on each 13th and on each Friday: if neither day is `*`, either is enough |
        | `*/10 * * * * *` | every ten seconds |
        | `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly` | at the beginning of each, with weeks from Sunday |

        `zone` is an IANA time zone name. Daylight saving time is handled as follows. If the expression has no `*` and
        no step above 1 in its time of day, a repeated time fires once, and a skipped time fires right after the gap if
        that is on one of the expression's days. Any other expression fires whenever the clock shows a matching time. A
        day that does not exist in a month is skipped, so for the last day of each month, use `ctx.at` with a computed
        date. An invalid expression or zone fails the call that sets it.
        """
        wire.name(zone, "ctx.every: zone")
        try:
            if isinstance(rule, str):
                text = wire.name(rule, "")
                schedule.check(text, zone)
            elif (interval := wire.milliseconds(rule, "")) < schedule.SHORTEST_INTERVAL:
                raise wire.expected("an interval of at least 1 second", rule)
            else:
                schedule.check("@daily", zone)
                text = str(interval)
        except wire.Mismatch as error:
            raise error.within("ctx.every") from None

        def every(call: tuple[str, str]) -> protocol.Effect:
            effect = protocol.Every(call[0] if name is None else self._name(name), text, zone, str(self._date), *call)
            if name is None and self._schedules.setdefault(effect.handler, effect) != effect:
                problem = f"expected a `name` for a second schedule of {effect.handler}, which would replace the first"
                raise wire.Mismatch(problem, "ctx.every")
            if name is None:
                self._check_allowed(protocol.Every)
                self._add(protocol.Cancel(protocol.UNNAMED))
            return effect

        return self._timer("ctx.every", every)

    def cancel(self, name: str) -> None:
        """Cancels a timer, even one that is already due, or a send or task, whose callback then gets `cancelled`.

        Does nothing if the name is not in use. The callback gets `cancelled` even if the real result is already in the
        mailbox, and `result.error` says whether the work had started. A task's callback runs only after all attempts
        have stopped. A new send or task with the same name starts immediately, but its result is delivered after the
        cancelled work's callback.
        """
        self._add(protocol.Cancel(wire.name(name, "timer")))
        self._schedules.pop(name, None)

    def events(self, after: int = 0, limit: int | None = None, *, last: int | None = None) -> list[EntityEvent]:
        """Returns this entity's retained events above the number `after`: at most `limit`, or the `last` few.

        This excludes the current call's events, which have not committed yet, and any events from before a `delete`.
        """
        wire.count(after, "ctx.events: after", 0)
        if last is not None:
            if limit is not None:
                raise TypeError(f"ctx.events: limit={limit!r} and last={last!r}: expected only one of them")
            limit = wire.count(last, "ctx.events: last", 0)
            after = max(after, int(self._scope.read("events", "0", "0")[0]) - limit)
        elif limit is not None:
            wire.count(limit, "ctx.events: limit", 0)
        events: list[EntityEvent] = []
        while size := protocol.MAX_PAGE if limit is None else min(protocol.MAX_PAGE, limit - len(events)):
            newest, first, *page = self._scope.read("events", str(after), str(size))
            events += [EntityEvent(number, wire.loads(text, "event")) for number, text in enumerate(page, int(first))]
            if not page or (after := events[-1].number) >= int(newest):
                break
        return events

    def publish(self, event: object) -> None:
        """Appends an event, such as a dict or a dataclass, to this entity's stream."""
        self._add(protocol.Event(wire.dumps(INFERRED.encode(event, None), "event")))

    def delete(self) -> None:
        """Removes the state, maps and timers when the handler ends, and fails the calls that still await a reply.

        After `delete`, changing the state or a map, or setting a timer, fails the call. Sends and tasks continue, and
        their callbacks see the entity's default state. The entity's events stay readable for another hour, but only by
        subscribers.
        """
        with self._scope.lock:
            self._check_allowed(protocol.Delete)
            self._final_state = self._fields()
            self._scope.keeps_changes = False

    def defer(self) -> str:
        """Leaves the caller waiting, and returns a token for `reply` or `refuse` in a later call of this entity."""
        with self._scope.lock:
            self._check_allowed(protocol.Defer)
            self._is_deferred = True
        # Only the token can tell `reply` that a callback waits for what output would hide.
        task = self._scope.task
        return f"{self.id}{_WHOLE}{task.handler}" if self._kind.handlers[task.handler].would_hide(task) else self.id

    def reply(self, token: str, value: object = None) -> None:
        """Replies to a deferred call. Does nothing if that call has already been answered.

        `reply` need not check the value against the deferring handler's return annotation. The client or callback that
        receives the value checks its type.
        """
        token, handler = self._deferred(token)
        text = marks.dumps(INFERRED.encode(value, None), "reply") if handler is None else handler.dump_whole(value)
        self._add(protocol.Reply(token, protocol.OK, text))

    def _deferred(self, token: str) -> tuple[str, Handler | None]:
        """Returns the id of a deferred call, and its handler if the caller wants the whole result."""
        call, _, handler = wire.name(token, "token").partition(_WHOLE)
        return call, self._kind.handlers.get(handler)

    def refuse(self, token: str, reason: str) -> None:
        """Answers a deferred call with `Refused`. The effects of the handler that deferred it remain."""
        self._add(protocol.Reply(self._deferred(token)[0], protocol.REFUSED, wire.reason(reason)))

    def _add(self, effect: protocol.Effect) -> None:
        with self._scope.lock:
            self._check_allowed(type(effect))
            self._effects.append(effect)

    def _check_allowed(self, effect: type[protocol.Effect]) -> None:
        if not self._scope.may_change:
            self._scope.check_change(f"the effect `{protocol.VERBS[effect]}`")

    def _check_started(self) -> None:
        for name in self._unstarted.values():
            raise TypeError(f"ctx.start({name}) has started nothing: expected its arguments, as in ctx.start({name})()")

    def _fields(self) -> dict[str, Any]:
        """Returns the data of each field as it is now, and the changes of each map."""
        data = unchecked(self._kind.fields.encode, self._instance, None)
        for name, items in self._maps.items():
            data[name] = unchecked(maps.changes, items)
        return data

    def _name(self, name: str | None) -> str:
        return f"{self.id}#{len(self._effects)}" if name is None else wire.name(name, "timer")

    def _timer(self, place: str, effect: Callable[[tuple[str, str]], protocol.Effect]) -> Sender[Any]:
        """Returns this entity, whose methods add the `effect` for a handler and its arguments."""

        def set_timer(call: Invocation) -> None:
            if self._final_state is not None:
                raise wire.Mismatch("expected no timer after ctx.delete(), which would discard it", place)
            with self._scope.lock:
                self._add(effect((call.handler, call.arguments)))

        return Sender(self._kind.cls, self.key, set_timer, is_client=False)

    def _callback(self, then: Callable[..., object] | None, context: Mapping[str, object] | None) -> tuple[str, str]:
        if then is None:
            if context:
                raise TypeError("`context` without `then`: expected a callback that takes it")
            return "", ""
        function = getattr(then, "__func__", then)
        handler = self._kind.handlers.get(getattr(then, "__name__", ""))
        if handler is None or handler.result is None or getattr(self._kind.cls, handler.name) is not function:
            raise TypeError(
                f"then={getattr(then, '__qualname__', then)}: expected a handler of {self._kind.name} "
                "with the parameters (self, ctx, result: chatroom.Result, ...)"
            )
        return handler.name, handler.dump_arguments((), context or {}, protocol.MAX_CONTEXT)
