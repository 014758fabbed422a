"""Chooses which of a host name's addresses to connect to."""

from __future__ import annotations

from time import monotonic

from ._channel import Channel, Endpoint, resolve
from ._connection import Connection, Service
from ._errors import TRANSIENT, Error, UnavailableError
from ._steps import Steps
from ._tls import Tls

# An address that accepts the connection gets at least this part of the whole time to greet, so that
# slow servers are reached under a name with many addresses too.
_MIN_GREETING_SHARE = 0.25


class Dialer:
    """Opens connections to one host and port."""

    def __init__(self, host: str, port: int, tls: Tls | None, service: Service) -> None:
        self._host, self._port = host, port
        self._tls = tls
        self._service = service
        # When each address of the last lookup failed, or 0.
        self._failed_at: dict[Endpoint, float] = {}

    def demote(self, endpoint: Endpoint) -> None:
        """Makes an address the last one to be tried."""
        self._failed_at[endpoint] = monotonic()

    def open(self, deadline: float) -> Steps[Connection]:
        """Returns a connection to the first address that greets. The addresses share the time."""
        began = monotonic()
        found = yield from resolve(self._host, self._port, deadline)
        self._failed_at = {endpoint: self._failed_at.get(endpoint, 0.0) for endpoint in found}
        endpoints = sorted(self._failed_at, key=self._failed_at.__getitem__)
        errors: list[Error] = []
        for tried, endpoint in enumerate(endpoints):
            now = monotonic()
            if now >= deadline:
                break
            share = (deadline - now) / (len(endpoints) - tried)
            greet_by = min(deadline, now + max(share, _MIN_GREETING_SHARE * (deadline - began)))
            # In advance, because the call may be cancelled while this address is silent.
            self.demote(endpoint)
            try:
                connection = yield from self._open_at(endpoint, now + share, greet_by)
            except Error as error:
                errors.append(error)
                continue
            self._failed_at[endpoint] = 0.0
            connection.greeting = monotonic() - began
            return connection
        if refusals := [error for error in errors if not isinstance(error, TRANSIENT)]:
            raise refusals[0]
        raise UnavailableError(", ".join(dict.fromkeys(map(str, errors))) or "timed out")

    def _open_at(self, endpoint: Endpoint, connect_by: float, greet_by: float) -> Steps[Connection]:
        channel = Channel(endpoint)
        try:
            yield from channel.connect(connect_by)
            if self._tls is not None:
                yield from channel.start_tls(self._tls, greet_by)
            connection = Connection(channel, self._service)
            yield from connection.greet(greet_by)
        except BaseException:
            channel.close()
            raise
        return connection
