"""What a handler knows about its call, and the effects that it can ask for."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from . import protocol, wire
from .codec import INFERRED, STRING
from .definition import E, EntityType, type_of
from .proxy import Invocation, Sender

# The longest delay of a timer, in seconds.
_MAX_DELAY = protocol.MAX_DELAY // 1000

if TYPE_CHECKING:
    # Type checkers accept an instance of a subclass of Any for every return type.
    class _Later(Any): ...  # type: ignore[misc]
else:

    class _Later:
        def __repr__(self):
            return "chatroom.LATER"


LATER = _Later()
"""What a handler returns after `Context.defer`, whatever the annotated type of its reply."""


class Context:
    """A handler's call. The effects of its methods commit with the new state, or not at all if the handler raises.

    Once the handler has ended, they raise `RuntimeError`.
    """

    __slots__ = (
        "_effects",
        "_final_state",
        "_has_ended",
        "_instance",
        "_is_deferred",
        "_kind",
        "_lock",
        "_report_late",
        "_types",
        "id",
        "key",
        "now",
    )

    def __init__(
        self, types: Mapping[str, EntityType], kind: EntityType, instance: object, key: str, call_id: str, now: float
    ) -> None:
        self.key = key
        """The key of this entity."""
        self.id = call_id
        """Identifies the call, and is the same if the handler runs again: an idempotency key for outside services."""
        self.now = now
        """The log time in seconds at which the call arrived. It stands still in an outage, so it is no date."""
        self._types, self._kind, self._instance = types, kind, instance
        self._effects: list[protocol.Effect] = []
        self._is_deferred = False
        # The state at the call of `delete`, if there was one.
        self._final_state: dict[str, Any] | None = None
        # With the lock, an effect from another thread either precedes the end or raises. It also names timers.
        self._lock = threading.RLock()
        self._has_ended = False
        self._report_late: Callable[[BaseException], None] | None = None

    def send(
        self,
        entity: type[E] | str,
        key: str,
        *,
        then: Callable[..., object] | None = None,
        context: Mapping[str, object] | None = None,
    ) -> Sender[E]:
        """Calls an entity exactly once, after this handler: `ctx.send(Account, "ann").deposit(5)`.

        `then` is a callback of this entity. It gets the `Result`, and `context` as further arguments.
        """
        callback = self._callback(then, context)
        if not isinstance(entity, str):
            # A message names its receiver only by the name of the class.
            meant = type_of(entity)
            self._types.get(meant.name, meant).check_stands_for(meant)

        def send(call: Invocation) -> None:
            if call.signature is None and call.type in self._types:
                # A call that the receiver does not understand would block its mailbox.
                self._types[call.type].callable_handler(call.handler).check_arguments(call.arguments)
            self._add(protocol.Send(call.type, call.key, call.handler, call.arguments, *callback))

        return Sender(entity, key, send)

    def ask(
        self,
        route: str,
        text: str,
        *,
        then: Callable[..., object] | None = None,
        context: Mapping[str, object] | None = None,
    ) -> None:
        """Sends a message to the agent at a route, exactly once. The callback `then` gets a `Result[str]`."""
        STRING.encode(text, None)
        if "\t" in text or "\n" in text or "\r" in text:
            raise wire.expected("a message without tabs and line breaks", text, "ctx.ask")
        message = wire.bounded(text, protocol.MAX_PAYLOAD, "ctx.ask")
        self._add(protocol.Ask(wire.name(route, "route"), message, *self._callback(then, context)))

    def after(self, seconds: float, name: str | None = None) -> Sender[Any]:
        """Sets a durable timer that calls a handler of this entity: `ctx.after(60).expire()`.

        A timer with a `name` replaces an earlier one of that name, and can be cancelled. Timers that a
        call sets with the same delay fire in the order in which it set them.
        """
        if not isinstance(seconds, (int, float)) or not 0 <= seconds <= _MAX_DELAY:
            raise wire.expected(f"0 to {_MAX_DELAY} seconds", seconds, "ctx.after")
        # Rounding first keeps the error of a float from adding a millisecond.
        milliseconds = math.ceil(round(seconds * 1000, 3))

        def set_timer(call: Invocation) -> None:
            if self._final_state is not None:
                raise wire.Mismatch("expected no timer after ctx.delete(), which would discard it", "ctx.after")
            with self._lock:
                timer = f"{self.id}#{len(self._effects)}" if name is None else wire.name(name, "timer")
                self._add(protocol.Timer(timer, str(milliseconds), call.handler, call.arguments))

        return Sender(self._kind.cls, self.key, set_timer)

    def cancel(self, name: str) -> None:
        """Cancels a timer, even one that is already due. Does nothing if there is none of that name."""
        self._add(protocol.Cancel(wire.name(name, "timer")))

    def publish(self, event: object) -> None:
        """Appends an event, such as a dict or a dataclass, to this entity's stream."""
        self._add(protocol.Event(wire.dumps(INFERRED.encode(event, None), "event")))

    def delete(self) -> None:
        """Removes the state and the timers when the handler ends, and fails the calls that still await a reply.

        Changing the state or setting a timer afterwards fails the call.
        """
        with self._lock:
            self._check_running(protocol.Delete)
            self._final_state = self._kind.fields.encode(self._instance, None)

    def defer(self) -> str:
        """Leaves the caller waiting, and returns a token for `reply` or `refuse` in a later call of this entity."""
        with self._lock:
            self._check_running(protocol.Defer)
            self._is_deferred = True
        return self.id

    def reply(self, token: str, value: object = None) -> None:
        """Replies to a deferred call. Does nothing if that call has its reply."""
        token = wire.name(token, "token")
        self._add(protocol.Reply(token, protocol.OK, wire.dumps(INFERRED.encode(value, None), "reply")))

    def refuse(self, token: str, reason: str) -> None:
        """Answers a deferred call with `Refused`. The effects of the handler that deferred it remain."""
        self._add(protocol.Reply(wire.name(token, "token"), protocol.REFUSED, wire.reason(reason)))

    def _add(self, effect: protocol.Effect) -> None:
        with self._lock:
            self._check_running(type(effect))
            self._effects.append(effect)

    def _end(self, report_late: Callable[[BaseException], None] | None) -> None:
        with self._lock:
            self._has_ended = True
            self._report_late = report_late

    def _check_running(self, effect: type[protocol.Effect]) -> None:
        if not self._has_ended:
            return
        verb = protocol.VERBS[effect]
        error = RuntimeError(
            f"{self._kind.name}({self.key!r}): the effect `{verb}` came after its handler had ended, and is lost: "
            "expected the handler to wait for the task or thread that uses its `ctx`"
        )
        # Nobody may ever look at the exception of a task in the background.
        if self._report_late is not None:
            self._report_late(error)
        raise error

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
