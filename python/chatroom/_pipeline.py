"""Pipelines the requests of several calls on one connection.

There is no background thread or task. One call at a time has the turn: it does the I/O for all calls until its own
reply arrives. If that call is interrupted, the next call resends the outstanding requests on a new connection.
"""

from __future__ import annotations

from time import monotonic

from ._connection import Connection
from ._errors import (
    TRANSIENT,
    Error,
    ExpiredError,
    ForbiddenError,
    InvalidError,
    TooLongError,
    UnavailableError,
    is_low_disk,
    is_session_lost,
)
from ._link import Call, Core, Link, Repeat
from ._request import Kind, Request, Session
from ._steps import Driver, Steps
from ._turns import Turns
from ._words import Words

# The most requests in flight. Further ones wait.
_MAX_IN_FLIGHT = 128
# The maximum size of the requests behind the oldest one, in bytes.
_MAX_BYTES = 1 << 20
# The same behind a request whose reply may be long. They must fit into the sockets' buffers, because
# a server stops reading from a client that does not read its replies.
_MAX_BYTES_BEHIND_READ = 64 << 10
# How long a new request stays unsent while no reply arrives, in seconds. This grows to an eighth of
# the silence, so that a long wait is cheap.
_LINGER = 0.002


class Pipeline(Core):
    """The connection to a store or an agent, and a session for each write in flight."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._sessions: list[Session] = []

    def __getstate__(self) -> dict[str, object]:
        # A copy would reuse the numbers of the original's commands, and get their replies.
        return {**self.__dict__, "_sessions": []}

    def forget(self) -> None:
        """Gives up the sessions too."""
        super().forget()
        self._sessions = []

    def serve(self, own: Request) -> Steps[None]:
        """Tries one server after the other, until the oldest request has its outcome."""
        if own.kind is Kind.CONNECT:
            own.finish((yield from self.link.server()).encode())
        if own.outcome is not None:
            return
        link, current = self.link, self.link.connection
        # A request that is not repeated must not be lost on a connection that has already ended.
        if current and _is_unrepeatable(own, current) and not current.is_quiet():
            link.close()
        must_drain = bool(current and current.expected) and link.is_check_due()

        def attempt(connection: Connection) -> Steps[None]:
            try:
                yield from self._exchange(connection, own, must_drain=must_drain)
            except Error as error:
                if own.can_retry():
                    raise UnavailableError(str(error)) from error
                if own.outcome is None:
                    own.finish(own.failure(UnavailableError(f"{link.address()}: {error}")))
                link.leave()

        yield from link.retry(Repeat.FREELY, attempt)

    def _exchange(self, connection: Connection, own: Request, *, must_drain: bool) -> Steps[None]:
        """Makes one attempt. With `must_drain`, it sends nothing while replies are outstanding."""
        began, deadline = monotonic(), self.link.call.attempt()
        while True:
            while connection.expected and (reply := connection.take_reply()) is not None:
                request, opens_session = connection.expected.popleft()
                request.awaited = None
                handle = self._handle_session if opens_session else self._handle_reply
                handle(connection, request, reply)
                if request.outcome is not None and request is not own:
                    request.driver.wake()
            if own.outcome is not None:
                return
            requests = b"" if must_drain and connection.expected else self._encode(connection, own)
            if not own.can_retry():
                deadline = self.link.call.deadline
            yield from connection.channel.send(requests, deadline)
            now = monotonic()
            until = now + max(_LINGER, (now - began) / 8) if self.is_shared else deadline
            has_input = yield from connection.read_more(min(until, deadline))
            if (now if has_input else monotonic()) >= deadline:
                if self.link.service.is_store or not self.link.call.left():
                    raise UnavailableError("timed out")
                # An agent may answer late, and through another agent that knows only this
                # attempt's address. So stay for as long as the server greets a new connection.
                yield from self.link.probe()
                deadline = self.link.call.attempt()

    def _encode(self, connection: Connection, own: Request) -> bytes:
        """Returns the bytes to send now, and records in the connection which replies they get."""
        if _is_unrepeatable(own, connection):
            return b"" if connection.expected else _encode_alone(connection, own)
        is_store = self.link.service.is_store
        idle = filter(Session.is_idle, self._sessions)
        parts, room, awaits_session = [], _MAX_BYTES + len(own.command), False
        for driver in self.callers[:_MAX_IN_FLIGHT]:
            request = driver.request
            if request is None or request.kind is Kind.CONNECT or not request.is_pending():
                continue
            room -= len(request.command)
            is_full = room < 0 or len(connection.expected) >= _MAX_IN_FLIGHT
            if is_full or request.kind is Kind.UNREPEATABLE:
                break
            if request.kind is Kind.READ or not is_store:
                room = min(room, _MAX_BYTES_BEHIND_READ)
            is_unsent = request.awaited is not connection
            if request.kind is Kind.WRITE and request.session is None:
                if is_unsent and (session := next(idle, None)):
                    session.assign(request)
                else:
                    # No request overtakes one that waits for its session.
                    awaits_session = True
                    if is_unsent:
                        parts.append(connection.encode(b"session" if is_store else b"@grid session"))
                        connection.expect(request, opens_session=True)
            if is_unsent and not awaits_session:
                parts.append(_encode_attempt(connection, request))
        return b"".join(parts)

    def _handle_session(self, connection: Connection, request: Request, reply: bytes) -> None:
        try:
            self._sessions.append(Session(Words(connection.accept(reply)).named(b"session")))
        except TRANSIENT:
            raise
        except Error as error:
            if self.link.service.is_store:
                request.finish(error)
            else:
                connection.has_sessions = False

    def _handle_reply(self, connection: Connection, request: Request, reply: bytes) -> None:
        """Raises an error if another server should be tried."""
        session = request.session
        try:
            request.finish(connection.accept(reply))
        except TRANSIENT as error:
            # An agent may itself reply `unavailable`, so only a session makes a retry safe.
            if session and isinstance(error, UnavailableError):
                request.doubts -= 1
            raise
        except (InvalidError, TooLongError, ForbiddenError) as error:
            # One server decides these alone, so another one may have accepted the request.
            request.doubts -= 1
            request.finish(request.failure(error))
        except ExpiredError as error:
            if session is None or not is_session_lost(error):
                request.finish(error)
                return
            # The idle ones were used even less recently.
            self._sessions = [other for other in self._sessions if other is not session and not other.is_idle()]
            request.doubts -= 1
            if request.doubts:
                request.finish(request.failure(error))
            request.session = None
        except Error as error:
            if is_low_disk(error):
                request.doubts -= 1
                request.finish(request.failure(error))
            else:
                request.finish(error)


def _is_unrepeatable(request: Request, connection: Connection) -> bool:
    return request.kind is Kind.UNREPEATABLE or not connection.has_sessions


def _encode_alone(connection: Connection, request: Request) -> bytes:
    if request.doubts:
        raise UnavailableError("the server opens no session, in which a retry would be safe")
    request.session = None
    return _encode_attempt(connection, request)


def _encode_attempt(connection: Connection, request: Request) -> bytes:
    # A caller that gives up does these two steps in the opposite order. So either it sees the
    # doubt, or the request is not sent.
    request.doubts += 1
    if request.is_withdrawn:
        return b""
    connection.expect(request, opens_session=False)
    if (session := request.session) is None:
        return connection.encode(request.command)
    once = b"@" if connection.service.is_store else b"@grid once "
    return connection.encode(b"%b%d %d %b" % (once, session.id, session.number, request.command))


class Caller:
    """One call on a pipeline. Its requests share a time limit."""

    def __init__(self, turns: Turns[Pipeline], driver: Driver, timeout: float) -> None:
        self._turns, self._driver, self._call = turns, driver, Call(timeout)

    def server(self) -> Steps[str]:
        """Connects if necessary, and returns the address of the server in use."""
        return (yield from self._ask(Kind.CONNECT, b"")).decode()

    def _ask(self, kind: Kind, command: bytes) -> Steps[bytes]:
        self._driver.request = request = Request(kind, command, self._driver)
        steps = self._turns.join(self._driver, self._call, lambda core: core.serve(request))
        try:
            for wait in steps:
                if request.outcome is not None:
                    break
                yield wait
        except Error as error:
            request.is_withdrawn = True
            if request.outcome is None:
                raise request.failure(error) from None
        finally:
            self._driver.request = None
            steps.close()
        if isinstance(request.outcome, Error):
            raise request.outcome
        assert request.outcome is not None
        return request.outcome
