"""How the calls of several threads or tasks share a connection, and take effect once despite retries.

There is no background thread. The oldest call does the I/O for all calls, which is called having the turn.

The client switches away from a server that can't serve a request, and switches back to its first server once that
server is healthy. Switching never interrupts a request: the old connection drains, and closes after its last reply.
"""

from __future__ import annotations

import math
import os
from time import monotonic
from typing import Any, NamedTuple

from .._connection import Connection
from .._errors import Cause, Error, RejectedError, UnavailableError, UncertainError, sentence_with
from .._link import Call, Core, Link, Repeat
from .._request import Kind, Request
from .._steps import Driver, Steps
from .._turns import Turns
from . import protocol
from .exchange import Exchange, Reply

# The most calls in flight, which is what one mailbox holds. Further ones wait.
_MAX_IN_FLIGHT = protocol.MAX_MAILBOX
# Servers keep an identity's results from its oldest open call onwards. So that one slow call pins at most
# this many, a client has several identities, called lanes, and a call takes the first lane with room.
_WINDOW = 1024
# A write ends with the request that takes it beyond this many bytes.
_MAX_WRITE = 256 << 10
# In seconds: how often draining connections are read, and how long a shared client stays with a server at least.
_DRAIN_INTERVAL = 0.005
_MIN_STAY = 0.25
# How long before its deadline the retries of a call stop at most, in seconds.
_NOTICE = 0.25
# These codes describe the call. Others describe one attempt, so an earlier attempt may have taken effect.
_FINAL = (protocol.REFUSED, protocol.FAILED, protocol.INVALID, protocol.NOT_FOUND, RejectedError.code)


class Message(NamedTuple):
    """A request without its tag. One that writes is a call, whose fields are followed by its identity."""

    verb: str
    fields: list[str]
    kind: Kind
    # Whether it is repeated after `pending`.
    waits: bool = True
    idempotency_key: str | None = None
    # A call's caller and trace.
    lineage: tuple[str, ...] = ()


class _CallRequest(Request):
    def __init__(self, message: Message, driver: Driver, call: Call) -> None:
        super().__init__(message.kind, "\t".join(message.fields).encode(), driver)
        self.message = message
        # It is assigned at the first attempt, and is the tag too.
        self.number = 0
        self.lane = 0
        # Why the last attempt brought no result, if a server said so.
        self.hindrance = ""
        # When its retries stop, and whether they have.
        self.ends_at = call.deadline - min(_NOTICE, call.timeout / 10)
        self.is_ending = False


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
        # The same for each draining exchange. One is added in an attempt's time, and a server answers within a minute.
        self._draining: dict[Exchange, dict[str, _CallRequest]] = {}
        # The open calls whose attempts have had no effect, until their retries stop.
        self._retried: set[_CallRequest] = set()
        self._arrived_at = 0.0
        # When to leave a server that could not serve a call, and why. Other calls may finish until then.
        self._leave_at, self._complaint = math.inf, ""

    def __reduce__(self) -> tuple[Any, ...]:
        # A copy with the same identity would get the results of the original's calls.
        return Calls, (self.link.spare(),)

    def forget(self) -> None:
        """Gives up the identity too."""
        super().forget()
        self._close_draining()
        self._renew_identity()

    def close(self) -> None:
        """Says goodbye first, unless a call of this identity may still be repeated."""
        exchange = self._current()
        requests = (driver.request for driver in self.callers[:])
        is_idle = not any(isinstance(request, _CallRequest) and request.number for request in requests)
        if exchange is not None and is_idle:
            has_strays = self._connections > 1
            self._renew_identity()
            if not has_strays:
                exchange.say_goodbye()
        super().close()
        self._close_draining()

    def _close_draining(self) -> None:
        while self._draining:
            self._draining.popitem()[0].connection.channel.close()

    def _current(self) -> Exchange | None:
        exchange = self._exchange
        return exchange if exchange is not None and exchange.connection is self.link.connection else None

    def has_abandoned(self) -> bool:
        """Returns whether a server may have yet to learn that a caller has given up."""
        exchange = self._current()
        return bool(self._draining or (exchange and exchange.abandoned))

    def send_cancels(self) -> Steps[None]:
        """Tells the servers, when no call is left to do so."""
        self._poll_draining()
        if exchange := self._current():
            try:
                yield from exchange.send_cancels(self.link.call)
            except Error:
                self.link.close()

    def _renew_identity(self) -> None:
        self._client = os.urandom(16).hex().encode()
        self._connections = 0

    def cancel(self) -> None:
        """Keeps the connection for the other calls, if possible."""
        if self._exchange is None or not self._exchange.is_resumable():
            super().cancel()
            self._close_draining()

    def serve(self, own: _CallRequest) -> Steps[None]:
        """Tries one server after the other, until a request has its outcome or its time is up."""

        def attempt(connection: Connection) -> Steps[None]:
            if self._exchange is None or self._exchange.connection is not connection:
                self._sent, self._leave_at = {}, math.inf
                self._connections += 1
                self._arrived_at = monotonic()
                self._exchange = Exchange(connection)
            try:
                yield from self._pump(self._exchange, own)
            except Error as error:
                if own.outcome is None:
                    raise UnavailableError(str(error)) from error
                self.link.leave()

        if own.outcome is None and self.link.is_return_due():
            # This needs all shards of the type, whereas a server that is cut off still answers pings.
            check = f"keys\t0\t{own.message.fields[0]}\tstuck".encode()
            if first := (yield from self.link.open_first(check, b"0\tok")):
                self._begin_draining()
                self.link.return_to_first(first)
        if own.outcome is None:
            yield from self.link.retry(Repeat.FREELY, attempt)

    def _pump(self, exchange: Exchange, own: Request) -> Steps[None]:
        call = self.link.call
        while own.outcome is None and call.left():
            leave_at = self._leave_at
            if leave_at < math.inf and not self._sent:
                leave_at = min(leave_at, self._arrived_at + (_MIN_STAY if self.is_shared else 0))
            if monotonic() >= leave_at:
                self._begin_draining()
                raise UnavailableError(self._complaint)
            stop_at = self._stop_retries()
            yield from exchange.send_cancels(call)
            if requests := self._unsent(exchange):
                yield from exchange.send(requests, call)
            elif not exchange.replies:
                poll_at = monotonic() + _DRAIN_INTERVAL if self._draining else math.inf
                yield from exchange.receive(min(call.deadline, leave_at, poll_at, stop_at), call)
            self._handle_replies(exchange, self._sent, own)
            self._poll_draining()

    def _stop_retries(self) -> float:
        """Lets the retried calls whose time is nearly up end as unavailable. Returns when the next one is due.

        A server holds a query for its pause, and only the reply to that tells it from a call which may take effect.
        """
        due = math.inf
        for request in list(self._retried):
            if not request.is_pending():
                self._retried.remove(request)
            elif monotonic() < request.ends_at:
                due = min(due, request.ends_at)
            else:
                self._retried.remove(request)
                request.is_ending = True
                if isinstance(request.awaited, Exchange):
                    request.awaited.abandoned.append(request.number)
        return due

    def _handle_replies(self, exchange: Exchange, sent: dict[str, _CallRequest], own: Request | None) -> None:
        while exchange.replies:
            reply = exchange.replies.popleft()
            if (request := sent.pop(reply.tag, None)) is not None:
                self._handle(request, reply)
                if request.outcome is not None and request is not own:
                    request.driver.wake()

    def _begin_draining(self) -> None:
        if self._sent and (exchange := self._current()):
            self.link.detach()
            self._draining[exchange] = self._sent

    def _poll_draining(self) -> None:
        for exchange, sent in list(self._draining.items()):
            try:
                exchange.poll(self.link.call)
            except Error:
                sent.clear()
            self._handle_replies(exchange, sent, None)
            if not any(map(Request.is_pending, sent.values())):
                del self._draining[exchange]
                exchange.connection.channel.close()

    def _is_draining(self, request: _CallRequest) -> bool:
        exchange = request.awaited
        return isinstance(exchange, Exchange) and str(request.number) in self._draining.get(exchange, ())

    def _unsent(self, exchange: Exchange) -> list[bytes]:
        """Returns the next requests to send, and records that they are in flight."""
        messages: list[bytes] = []
        room = _MAX_WRITE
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
            if request.awaited is exchange or request.is_ending or self._is_draining(request):
                continue
            # A caller that gives up withdraws first. So either it sees the doubt, or nothing is sent.
            request.doubts += 1
            if not request.is_pending():
                continue
            request.awaited, self._sent[str(request.number)] = exchange, request
            messages.append(self._encode(request, oldest))
            room -= len(request.command)
            if room < 0:
                break
        return messages

    def _encode(self, request: _CallRequest, oldest: int) -> bytes:
        message = request.message
        text = b"%b\t%d\t%b" % (message.verb.encode(), request.number, request.command)
        if message.kind is Kind.WRITE:
            key, client = message.idempotency_key, b"%b%d" % (self._client, request.lane)
            identity = (client, request.number, oldest) if key is None else (key.encode(), 0, 0)
            text += b"\t%b\t%d\t%d\t%b" % (*identity, "\t".join(message.lineage).encode())
        return text.rstrip(b"\t")

    def _leave_soon(self, complaint: str) -> None:
        self._leave_at = min(self._leave_at, monotonic() + self.link.call.attempt_timeout)
        self._complaint = complaint

    def _handle(self, request: _CallRequest, reply: Reply) -> None:
        if reply.code == protocol.OK:
            request.finish(reply.body.encode())
        elif reply.code in _FINAL:
            request.finish(reply.error())
        elif reply.code == protocol.PENDING and not request.message.waits:
            request.finish(UncertainError(f"no result yet: {reply.body}".removesuffix(": ")))
        elif reply.code == protocol.PENDING:
            retried = sentence_with(Cause.QUERY_RETRIED, reply.body)
            if retried is not None:
                request.doubts -= 1
            request.awaited, request.hindrance = None, retried or reply.body
        elif reply.code == UnavailableError.code and request.is_ending:
            request.doubts -= 1
        elif reply.code in (UnavailableError.code, UncertainError.code):
            if reply.code == UnavailableError.code:
                request.doubts -= 1
            if request.awaited is self._exchange:
                self._leave_soon(reply.body)
            request.hindrance = reply.body
        else:
            request.doubts -= 1
            request.finish(request.failure(reply.error()))
        if request.outcome is None and request.kind is Kind.WRITE and not (request.doubts or request.is_ending):
            self._retried.add(request)


def _cancel_abandoned(turns: Turns[Calls], ended: _CallRequest) -> None:
    """Lets the call that has the turn send the cancels. It may be about to end, so the last call sends them itself."""
    if ended.outcome is None and ended.kind is Kind.WRITE and isinstance(ended.awaited, Exchange):
        ended.awaited.abandoned.append(ended.number)
    if not turns.core.has_abandoned():
        return
    if first := turns.core.callers[:1]:
        first[0].wake()
    else:
        turns.try_turn(0, Calls.send_cancels)


def request_steps(turns: Turns[Calls], driver: Driver, timeout: float, message: Message) -> Steps[str]:
    """Makes one request, and returns the fields of its reply after `ok`."""
    call = Call(timeout)
    driver.request = request = _CallRequest(message, driver, call)
    steps = turns.join(driver, call, lambda core: core.serve(request))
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
        _cancel_abandoned(turns, request)
    if isinstance(request.outcome, bytes):
        return request.outcome.decode()
    late = f"no result within {timeout:g} s: {request.hindrance}".removesuffix(": ")
    raise request.outcome or request.failure(failure or UnavailableError(late))
