"""The entity client's requests, written as generators that both the blocking and the asyncio client can run."""

from __future__ import annotations

import os
import re
import sys
from typing import Any, NamedTuple

from .._errors import UnavailableError, UncertainError
from .._request import Kind
from .._steps import Driver, Steps
from .._turns import Turns
from . import protocol, wire
from .calls import Calls, Message, request_steps
from .definition import type_of
from .finding import Page, Query, checking
from .proxy import Invocation, type_name

_TRACEPARENT = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


class Options(NamedTuple):
    """What `get` and `start` take besides the entity."""

    idempotency_key: str | None
    caller: str | None
    traceparent: str | None

    def with_key(self) -> Options:
        """Returns the options with an idempotency key, under which a result can be fetched."""
        return self._replace(idempotency_key=os.urandom(16).hex()) if self.idempotency_key is None else self


class Requester:
    """Makes the requests of one thread or task."""

    def __init__(self, turns: Turns[Calls], driver: Driver, timeout: float) -> None:
        self._turns, self._driver, self._timeout = turns, driver, timeout

    def call(self, invocation: Invocation, options: Options) -> Steps[Any]:
        """Calls a handler, and returns its result."""
        reply = yield from self._ask(call_message(protocol.CALL, invocation, options))
        return invocation.load_value(reply)

    def submit(self, invocation: Invocation, options: Options) -> Steps[None]:
        """Returns once a call is in its mailbox."""
        yield from self._ask(call_message("submit", invocation, options))

    def result(self, invocation: Invocation, options: Options, timeout: float | None) -> Steps[Any]:
        """Returns the result of the call with an idempotency key."""
        with checking():
            if timeout is not None and not (isinstance(timeout, (int, float)) and timeout >= 0):
                raise wire.expected("a number of seconds, at least 0, or None", timeout, "timeout")
            key = wire.name(options.idempotency_key, "id")
            fields = [invocation.type, invocation.key, key, "0" if timeout == 0 else "1", _caller(options)]
        message = Message("result", fields, Kind.READ, waits=timeout != 0)
        try:
            reply = yield from self._ask(message, timeout)
        except UnavailableError as error:
            # That would promise that the call had no effect.
            raise UncertainError(str(error)) from None
        return invocation.load_value(reply)

    def find(self, query: Query, limit: int, after: str) -> Steps[Page]:
        """Returns a page, which may be short or empty though it is not the last."""
        reply = yield from self._ask(Message("find", query.request(limit, after), Kind.READ))
        cursor, *keys = reply.split("\t")
        return Page([key for key in keys if key], cursor or None)

    def keys(self, entity: type[Any] | str, after: str) -> Steps[list[str]]:
        """Returns the next keys that have a state, or none at the end."""
        with checking():
            message = Message("keys", [type_name(entity), "all", after], Kind.READ)
        reply = yield from self._ask(message)
        return reply.split("\t")[::2] if reply else []

    def _ask(self, message: Message, timeout: float | None = None) -> Steps[str]:
        return request_steps(self._turns, self._driver, timeout or self._timeout, message)


def earlier_call(entity: type[Any] | str, key: str, handler: str | None) -> Invocation:
    """Describes a call that another process may have started, well enough to fetch and parse its result."""
    signature = None if handler is None or isinstance(entity, str) else type_of(entity).callable_handler(handler)
    with checking():
        return Invocation(type_name(entity), wire.name(key, "key"), handler or "", "", signature)


def call_message(verb: str, invocation: Invocation, options: Options) -> Message:
    """Returns a `call` or `submit`, or raises `InvalidError`."""
    key = options.idempotency_key
    with checking():
        return Message(
            verb,
            [invocation.type, invocation.key, invocation.handler, invocation.from_client().arguments],
            Kind.WRITE,
            idempotency_key=None if key is None else wire.name(key, "idempotency_key"),
            lineage=(_caller(options), _trace(options.traceparent)),
        )


def _caller(options: Options) -> str:
    return "" if options.caller in (None, "") else wire.name(options.caller, "caller")


def _trace(given: str | None) -> str:
    if given is not None:
        # It comes from a header, and the standard says to ignore one that is invalid.
        return given if isinstance(given, str) and _TRACEPARENT.fullmatch(given) else ""
    tracing = sys.modules.get("opentelemetry.trace")
    if tracing is None or not (span := tracing.get_current_span().get_span_context()).is_valid:
        return ""
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
