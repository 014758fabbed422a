"""Server selection and retries."""

from __future__ import annotations

import contextlib
import enum
import re
from collections.abc import Callable, Iterable
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple, Union

from ._connection import Connection, Service
from ._dialer import Dialer
from ._errors import TRANSIENT, Error, InvalidError, UnavailableError, UncertainError
from ._steps import Driver, Steps, T, sleep
from ._tls import Tls

if TYPE_CHECKING:
    from typing_extensions import Self

# All times are in seconds.
# How long the first attempt of a call waits, or a quarter of the time limit if that is less. By
# then the servers suspect a silent one too. It doubles whenever it has run out.
_ATTEMPT_TIMEOUT = 1.0
# The pause after all servers have failed, which doubles up to the second one.
_PAUSES = (0.01, 0.16)
# After this time a call first asks whether its server still leads.
_RECHECK = 5.0
# In the search for the leader, a server may take four times as long to greet as the current one,
# and this much more.
_SEARCH = 0.05
# A call gives up this much before its limit, or a twentieth of it if that is less: waking takes
# time.
_MARGIN = 0.1
# The longest time limit, which every system can wait for at once.
_MAX_TIMEOUT = 14 * 24 * 3600.0

_ADDRESS = re.compile(
    r"(?:\[([^\]]+)\]:|((?:[\w-]{1,63}\.)*[\w-]{1,63}\.?):)?([0-9]{1,5})", re.ASCII
)
_PORTS = range(1, 1 << 16)

# `HOST:PORT`, or `PORT` on this machine: in a list, or in one text with commas.
Servers = Union[str, Iterable[Union[str, int]]]


class Address(NamedTuple):
    """The master port of a server."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def addresses(servers: Servers) -> list[Address]:
    """Parses addresses, without looking up names."""
    found = []
    for server in servers.split(",") if isinstance(servers, str) else servers:
        parts = _ADDRESS.fullmatch(str(server).strip())
        if parts is None or int(parts[3]) not in _PORTS:
            raise InvalidError(f"server {server!r}: expected HOST:PORT, or a port of this machine")
        found.append(Address(parts[1] or parts[2] or "127.0.0.1", int(parts[3])))
    if not found:
        raise InvalidError("no servers: expected at least one address")
    return found


class Repeat(enum.Enum):
    """What may be done with a request that got no answer."""

    FREELY = "it has no effect that matters"
    NEVER = "it could take effect twice"


class Call:
    """A call in progress, which may consist of several requests. A server may hold it back."""

    def __init__(self, timeout: float, held: float = 0.0) -> None:
        if not timeout >= 0:
            raise InvalidError(f"timeout {timeout}: expected a number of seconds, at least 0")
        self.timeout = timeout = min(timeout, _MAX_TIMEOUT)
        self.limit = timeout + held
        # How long an attempt may take, and when the current one ends.
        self.attempt_timeout = held + min(_ATTEMPT_TIMEOUT, timeout / 4)
        self.attempt_ends = monotonic()
        self.deadline = self.attempt_ends + self.limit - min(_MARGIN, timeout / 20)
        # Whether a request may have taken effect without an answer.
        self.is_in_doubt = False

    def attempt(self) -> float:
        """Begins a wait for one server, and returns its deadline."""
        self.attempt_ends = min(self.deadline, monotonic() + self.attempt_timeout)
        return self.attempt_ends

    def left(self) -> float:
        """Returns the time until the deadline."""
        return max(0.0, self.deadline - monotonic())

    def busy(self) -> Error:
        """Returns the error for a call whose turn did not come."""
        return UnavailableError(f"no answer within {self.limit:g} s, nor to an earlier call of this client")


class Link:
    """The servers of a client, and the connection to one of them. Makes one call at a time."""

    def __init__(
        self, servers: list[Address], tls: Tls | None, service: Service, *, follows_leader: bool
    ) -> None:
        self.connection: Connection | None = None
        # `Turns` sets this before each call.
        self.call = Call(0)
        self._servers = servers
        self._dialers = [Dialer(*server, tls, service) for server in servers]
        self._tls = tls
        self.service = service
        self._follows_leader = follows_leader
        # The index of the server that is in use, or is tried next.
        self._server = 0
        # When the leader, or the first server, was last looked for.
        self._checked = 0.0
        # When an attempt to connect to that server runs out, until it succeeds or fails.
        self._connect_by: float | None = None

    def spare(self) -> Link:
        """Returns another link, which begins at the same server."""
        link = Link(self._servers, self._tls, self.service, follows_leader=self._follows_leader)
        link._server = self._server
        return link

    def for_watcher(self) -> Link:
        """Returns a link for a watcher, which gains nothing from the leader."""
        return Link(self._servers, self._tls, self.service, follows_leader=False)

    def close(self) -> None:
        """Ends the connection. The next call opens another."""
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.channel.close()

    def address(self) -> str:
        """Returns the address of the current server."""
        return str(self._servers[self._server])

    def is_check_due(self) -> bool:
        """Returns whether the next call on an idle connection asks whether its server leads."""
        return monotonic() - self._checked >= _RECHECK

    def detach(self) -> Connection | None:
        """Gives up the connection without closing it."""
        connection, self.connection = self.connection, None
        if connection is not None:
            self._dialers[self._server].demote(connection.channel.endpoint)
        return connection

    def is_return_due(self) -> bool:
        """Returns whether it is time to look if the first server has recovered."""
        return self._server != 0 and self.is_check_due()

    def open_first(self, health_check: bytes, healthy: bytes) -> Steps[Connection | None]:
        """Returns a connection to the first server, if that soon gives a reply which begins with `healthy`."""
        if self.connection is None:
            return None
        self._checked = monotonic()
        deadline = self._checked + min(2 * (4 * self.connection.greeting + _SEARCH), self.call.left() / 2)
        with contextlib.suppress(Error), contextlib.ExitStack() as cleanup:
            first = yield from self._dialers[0].open(deadline)
            cleanup.callback(first.channel.close)
            if (yield from first.receive(first.encode(health_check), deadline)).startswith(healthy):
                cleanup.pop_all()
                return first
        return None

    def return_to_first(self, connection: Connection) -> None:
        """Uses the result of `open_first`."""
        self.close()
        self._server, self.connection = 0, connection

    def leave(self) -> None:
        """Gives up the current server."""
        if (connection := self.detach()) is not None:
            connection.channel.close()
        self._connect_by = None
        self._server = (self._server + 1) % len(self._servers)

    def probe(self) -> Steps[None]:
        """Raises an error unless the current server greets another connection within an attempt."""
        other = yield from self._dialers[self._server].open(self.call.attempt())
        other.channel.close()

    def server(self) -> Steps[str]:
        """Connects if necessary, and returns the server's address."""

        def address(_: Connection) -> Steps[str]:
            yield from ()
            return self.address()

        return self.retry(Repeat.FREELY, address)

    def ask(self, request: bytes, repeat: Repeat) -> Steps[bytes]:
        """Sends a request until it is answered, and returns the reply."""

        def attempt(connection: Connection) -> Steps[bytes]:
            deadline = self.call.deadline if repeat is Repeat.NEVER else self.call.attempt()
            try:
                reply = yield from connection.receive(request, deadline)
            except Error as error:
                raise UncertainError(str(error)) from error
            try:
                return connection.accept(reply)
            except UnavailableError as error:
                # After a broadcast, this may answer the query that was to confirm it.
                if repeat is Repeat.NEVER:
                    raise UncertainError(str(error)) from None
                raise

        return self.retry(repeat, attempt)

    def retry(self, repeat: Repeat, attempt: Callable[[Connection], Steps[T]]) -> Steps[T]:
        """Makes an attempt on one server after the other, until its outcome is final."""
        call, count = self.call, len(self._servers)
        failures: dict[int, Error] = {}
        failed, pause, attempts = None, _PAUSES[0], 0
        # A request that is not repeated must not be lost on a connection that has already ended.
        if repeat is Repeat.NEVER and self.connection and not self.connection.is_quiet():
            self.close()
        while call.left():
            connection = None
            try:
                connection = yield from self._connect(failed)
                return (yield from attempt(connection))
            except Error as error:
                if connection is not None and not isinstance(error, TRANSIENT):
                    # In a chat, the reply to what followed the refused line is still to come.
                    if self.service == Service():
                        self.close()
                    raise
                if connection is not None and repeat is not Repeat.FREELY:
                    call.is_in_doubt |= isinstance(error, UncertainError)
                failed, failures[self._server] = self._server, error
            self.leave()
            if repeat is Repeat.NEVER and call.is_in_doubt:
                break
            if sum(not isinstance(failure, TRANSIENT) for failure in failures.values()) == count:
                raise self._give_up(type(failures[0]), failures)
            if monotonic() >= call.attempt_ends:
                call.attempt_timeout = min(call.limit, 2 * call.attempt_timeout)
            attempts += 1
            if attempts % count == 0:
                yield from sleep(min(pause, call.left()))
                pause = min(_PAUSES[1], 2 * pause)
        raise self._give_up(UnavailableError, failures)

    def _give_up(self, kind: type[Error], failures: dict[int, Error]) -> Error:
        reasons = [] if self.call.left() else [f"no answer within {self.call.limit:g} s"]
        reasons += [f"{self._servers[at]}: {error}" for at, error in sorted(failures.items())]
        return (UncertainError if self.call.is_in_doubt else kind)("; ".join(reasons))

    def _open(self) -> Steps[Connection]:
        # Calls that are all cancelled before their attempt runs out must leave a silent server too.
        if self._connect_by is not None and monotonic() >= self._connect_by:
            self.leave()
        deadline = self.call.attempt()
        if self._connect_by is None:
            self._connect_by = deadline
        connection = yield from self._dialers[self._server].open(deadline)
        self._connect_by = None
        return connection

    def _connect(self, failed: int | None) -> Steps[Connection]:
        """Returns the connection to use: that to the leader, unless it has just `failed`."""
        if self.connection is None:
            self.connection = yield from self._open()
        elif self.connection.expected or not self.is_check_due():
            return self.connection
        else:
            yield from self.connection.check(self.call.attempt())
        connection = self.connection
        if self._follows_leader and not connection.leads:
            connection = yield from self._seek_leader(connection, failed)
        self.connection, self._checked = connection, monotonic()
        return connection

    def _seek_leader(self, current: Connection, failed: int | None) -> Steps[Connection]:
        count, dial_timeout = len(self._servers), 4 * current.greeting + _SEARCH
        ends = monotonic() + min(self.call.attempt_timeout, self.call.left() / 2)
        for step in range(1, count):
            server = (self._server + step) % count
            if server == failed:
                continue
            try:
                other = yield from self._dialers[server].open(min(ends, monotonic() + dial_timeout))
            except Error:
                continue
            if other.leads:
                current.channel.close()
                self._server = server
                return other
            other.channel.close()
        return current


class Core:
    """The calls of a service, as steps."""

    # How long a server may hold back a call, in seconds, which is added to its time limit.
    held = 0.0

    def __init__(self, link: Link) -> None:
        self.link = link
        # `Turns` sets these: the calls in progress, and whether one has ever had to wait.
        self.callers: list[Driver] = []
        self.is_shared = False

    def spare(self) -> Self:
        """Returns a core for the same service that shares no state with this one."""
        return type(self)(self.link.spare())

    def cancel(self) -> None:
        """Handles a call that was interrupted. The next one must not get its reply."""
        self.link.close()

    def close(self) -> None:
        """Ends the connection because the user has asked for it."""
        self.link.close()

    def forget(self) -> None:
        """Gives up what can't be shared with another process."""
        self.link.close()

    def server(self) -> Steps[str]:
        """Connects if necessary, and returns the address of the server in use."""
        return self.link.server()
