"""How the calls of several threads or tasks share a connection, and take effect once despite retries.

There is no background thread. The oldest call has the turn, and sends and receives for all of them.
"""

from __future__ import annotations

import math
import os
from time import monotonic
from typing import Any

from .._connection import Connection
from .._errors import Error, InvalidError, RejectedError, UnavailableError, UncertainError
from .._link import Call, Core, Link, Repeat
from .._request import Kind, Request
from .._steps import Driver, Steps
from .._turns import Turns
from . import protocol, wire
from .exchange import Exchange, Reply
from .proxy import Invocation

# The most calls in flight, which is what one mailbox holds. Further ones wait.
_MAX_IN_FLIGHT = protocol.MAX_MAILBOX
# Servers keep an identity's results from its oldest open call onwards. So that one slow call pins at most
# this many, a client has several identities, called lanes, and a call takes the first lane with room.
_WINDOW = 1024
# A write ends with the request that takes it beyond this many bytes.
_MAX_WRITE = 256 << 10
_CALL = protocol.CALL.encode()
# These codes describe the call. Others describe one attempt, so an earlier attempt may have taken effect.
_FINAL = (protocol.REFUSED, protocol.FAILED, protocol.INVALID, protocol.NOT_FOUND, RejectedError.code)


class _CallRequest(Request):
    def __init__(self, invocation: Invocation, idempotency_key: str | None, driver: Driver) -> None:
        fields = invocation.type, invocation.key, invocation.handler, invocation.arguments
        super().__init__(Kind.WRITE, "\t".join(fields).encode(), driver)
        self.idempotency_key = idempotency_key
        # It is assigned at the first attempt, and is the tag too.
        self.number = 0
        self.lane = 0
        # Why the last attempt brought no result, if a server said so.
        self.hindrance = ""


class Calls(Core):
    """The identity under which servers deduplicate a client's calls, and the calls in flight."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._client = os.urandom(16).hex().encode()
        self._last_number = 0
        self._exchange: Exchange | None = None
        # How many connections the identity has used. A copy of a call may still be on its way from an earlier one.
        self._connections = 0
        # The unanswered requests of that exchange by tag. A server answers each within seconds.
        self._sent: dict[str, _CallRequest] = {}
        # When to leave a server that could not serve a call, and why. Other calls may finish until then.
        self._leave_at, self._complaint = math.inf, ""

    def __reduce__(self) -> tuple[Any, ...]:
        # A copy with the same identity would get the results of the original's calls.
        return Calls, (self.link.spare(),)

    def forget(self) -> None:
        """Gives up the identity too."""
        super().forget()
        self._renew_identity()

    def close(self) -> None:
        """Says goodbye first, unless a call of this identity may still be repeated."""
        exchange = self._exchange
        requests = (driver.request for driver in self.callers[:])
        is_idle = not any(isinstance(request, _CallRequest) and request.number for request in requests)
        if exchange is not None and exchange.connection is self.link.connection and is_idle:
            has_strays = self._connections > 1
            self._renew_identity()
            if not has_strays:
                exchange.say_goodbye()
        super().close()

    def _renew_identity(self) -> None:
        self._client = os.urandom(16).hex().encode()
        self._connections = 0

    def cancel(self) -> None:
        """Keeps the connection for the other calls, if possible."""
        if self._exchange is None or not self._exchange.is_resumable():
            super().cancel()

    def serve(self, own: Request) -> Steps[None]:
        """Tries one server after the other, until a request has its outcome or its time is up."""

        def attempt(connection: Connection) -> Steps[None]:
            if self._exchange is None or self._exchange.connection is not connection:
                self._sent, self._leave_at = {}, math.inf
                self._connections += 1
                self._exchange = Exchange(connection)
            try:
                yield from self._pump(self._exchange, own)
            except Error as error:
                if own.outcome is None:
                    raise UnavailableError(str(error)) from error
                self.link.leave()

        if own.outcome is None:
            yield from self.link.retry(Repeat.FREELY, attempt)

    def _pump(self, exchange: Exchange, own: Request) -> Steps[None]:
        call = self.link.call
        while own.outcome is None and call.left():
            if monotonic() >= self._leave_at or (self._leave_at < math.inf and not self._sent):
                raise UnavailableError(self._complaint)
            if requests := self._unsent(exchange):
                yield from exchange.send(requests, call)
            else:
                yield from exchange.receive(min(call.deadline, self._leave_at), call)
            while exchange.replies:
                reply = exchange.replies.popleft()
                if (request := self._sent.pop(reply.tag, None)) is not None:
                    self._handle(request, reply)
                    if request.outcome is not None and request is not own:
                        request.driver.wake()

    def _unsent(self, exchange: Exchange) -> list[bytes]:
        """Returns the next requests to send, and records that they are in flight."""
        messages, room = [], _MAX_WRITE
        oldest_by_lane: dict[int, int] = {}
        for driver in self.callers[:_MAX_IN_FLIGHT]:
            request = driver.request
            if not isinstance(request, _CallRequest) or request.outcome is not None:
                continue
            # Numbers rise along the queue, so a lane's first is the lowest whose result is still needed.
            if not request.number:
                self._last_number += 1
                request.number = self._last_number
                while request.number - oldest_by_lane.get(request.lane, request.number) >= _WINDOW:
                    request.lane += 1
            oldest = oldest_by_lane.setdefault(request.lane, request.number)
            if request.awaited is exchange:
                continue
            # A caller that gives up withdraws first. So either it sees the doubt, or nothing is sent.
            request.doubts += 1
            if not request.is_pending():
                continue
            request.awaited, self._sent[str(request.number)] = exchange, request
            key, client = request.idempotency_key, b"%b%d" % (self._client, request.lane)
            identity = (client, request.number, oldest) if key is None else (key.encode(), 0, 0)
            messages.append(b"%b\t%d\t%b\t%b\t%d\t%d" % (_CALL, request.number, request.command, *identity))
            room -= len(request.command)
            if room < 0:
                break
        return messages

    def _handle(self, request: _CallRequest, reply: Reply) -> None:
        if reply.code == protocol.OK:
            request.finish(reply.body.encode())
        elif reply.code in _FINAL:
            request.finish(reply.error())
        elif reply.code == protocol.PENDING:
            request.awaited, request.hindrance = None, reply.body
        elif reply.code in (UnavailableError.code, UncertainError.code):
            if reply.code == UnavailableError.code:
                request.doubts -= 1
            self._leave_at = min(self._leave_at, monotonic() + self.link.call.patience)
            self._complaint = request.hindrance = reply.body
        else:
            request.doubts -= 1
            request.finish(request.failure(reply.error()))


def call_steps(
    turns: Turns[Calls], driver: Driver, timeout: float, invocation: Invocation, idempotency_key: str | None
) -> Steps[Any]:
    """Makes one call, and returns the handler's result."""
    try:
        key = None if idempotency_key is None else wire.name(idempotency_key, "idempotency_key")
    except wire.Mismatch as error:
        raise InvalidError(str(error)) from None
    driver.request = request = _CallRequest(invocation, key, driver)
    steps = turns.join(driver, Call(timeout), lambda core: core.serve(request))
    failure: Error | None = None
    try:
        for wait in steps:
            if request.outcome is not None:
                break
            for first in turns.core.callers[:1]:
                if first is not driver and request.awaited is None:
                    first.wake()
            yield wait
    except Error as error:
        failure = error
    finally:
        request.is_withdrawn, driver.request = True, None
        steps.close()
    if isinstance(request.outcome, bytes):
        return invocation.load_value(request.outcome.decode())
    late = f"no result within {timeout:g} s: {request.hindrance}".removesuffix(": ")
    raise request.outcome or request.failure(failure or UnavailableError(late))
