"""The real entity clients, with a `Harness` replacing their connection."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from concurrent import futures
from typing import Any

from ... import _blocking, aio
from ..._errors import Error, ExpiredError, InvalidError, UncertainError
from ..._link import Link
from ..._steps import Steps, T
from ..._tasks import TaskDriver
from ..._threads import ThreadDriver
from .. import protocol
from ..calls import Calls, Message
from ..events import EntityEvent, SubscriptionCore
from ..exchange import SERVICE
from ..finding import Condition, Query, checking
from ..proxy import Invocation, type_name
from ..requests import Requester
from .events import Events
from .frontend import Frontend

# The default of the real clients, in seconds.
_TIMEOUT = 30.0
# What positions call the history of events.
_HISTORY = "harness"


def _no_link() -> Link:
    return Link([], None, SERVICE, follows_leader=False)


class _Requester(Requester):
    """Answers each request itself."""

    def __init__(self, frontend: Frontend, timeout: float) -> None:
        if not timeout >= 0:
            raise InvalidError(f"timeout {timeout}: expected a number of seconds, at least 0")
        self._frontend, self._timeout = frontend, timeout

    def _ask(self, message: Message, timeout: float | None = None) -> Steps[str]:
        frontend = self._frontend
        if message.verb in ("keys", "find"):
            with frontend.agenda.turn():
                return self._keys(*message.fields) if message.verb == "keys" else self._find(*message.fields)
        if message.verb == "result":
            name, key, call_id, _, caller = message.fields
            reply = frontend.earlier((name, key), caller, call_id)
        else:
            reply = frontend.admit(message, protocol.CLIENT)
        if message.verb == "submit":
            return ""
        timeout = (timeout or self._timeout) if message.waits else 0
        yield from frontend.wait(reply.done, timeout)
        if not reply.done():
            raise UncertainError(f"no result within {timeout:g} s: the call is deferred or awaits a retry")
        return reply.result()

    def _keys(self, name: str, _filter: str, after: str) -> str:
        states = self._frontend.servers.states(self._frontend.kind(name).name)
        return "\t".join(f"{key}\t" for key in sorted(states) if key > after)

    def _find(self, name: str, order: str, direction: str, limit: str, after: str, *fields: str) -> str:
        conditions = tuple(map(Condition, fields[::3], fields[1::3], fields[2::3]))
        query = Query(name, self._frontend.kind(name), conditions, order=order, is_descending=direction == "desc")
        with checking():
            for field in filter(None, (order, *fields[::3])):
                query.codec(field)
        page = self._frontend.indexes.search(self._frontend.servers.states(name), query, int(limit), after)
        return "\t".join([page.next or "", *page.keys])


class _Events(SubscriptionCore):
    def __init__(self, frontend: Frontend, entity: type[Any] | str, key: str, after: int | str | None) -> None:
        super().__init__(_no_link(), entity, key, after)
        self._frontend, self._address = frontend, (type_name(entity), key)
        self._history = self._history or _HISTORY
        if after is None:
            self._after = self._events().newest

    def _events(self) -> Events:
        self._frontend.kind(self._address[0])
        with self._frontend.agenda.turn():
            return self._frontend.servers.entities[self._address].events

    def _fill(self, *, may_wait_longer: bool) -> Steps[None]:
        if self._received:
            return
        events = self._events()
        after = self.last() or events.trimmed
        if self._history != _HISTORY or (self.last() and not events.trimmed <= after <= events.newest):
            retained = f"the events {events.trimmed + 1} to {events.newest}" if events.newest else "no events"
            raise ExpiredError(f"the position {self.position()} is not in this history, which has {retained}")
        yield from self._frontend.wait(lambda: events.newest > after, self.held)
        if new := events.published[after:]:
            self._received.extend(EntityEvent(number, json.loads(text)) for number, text in enumerate(new, after + 1))
            self._after = after + len(new)


class Client(_blocking.Entities):
    """`Harness.client`."""

    def __init__(self, frontend: Frontend) -> None:
        _blocking._Client.__init__(self, Calls(_no_link()), _TIMEOUT)
        self._frontend = frontend

    def _request(self, steps: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        return ThreadDriver().run(steps(_Requester(self._frontend, self.timeout), *args, **kwargs))

    def events(self, entity: type[Any] | str, key: str, after: int | str | None = 0) -> _blocking.Subscription:
        return _blocking.Subscription(_Events(self._frontend, entity, key, after), self.timeout)


class AsyncClient(aio.Entities):
    """`Harness.aio`."""

    def __init__(self, frontend: Frontend) -> None:
        aio._Client.__init__(self, Calls(_no_link()), _TIMEOUT)
        self._frontend = frontend

    async def _request(self, steps: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        # A real request lets the other tasks run, on which a loop that polls relies.
        await asyncio.sleep(0)
        return await TaskDriver().run(steps(_Requester(self._frontend, self.timeout), *args, **kwargs))

    async def events(self, entity: type[Any] | str, key: str, after: int | str | None = 0) -> aio.Subscription:
        return aio.Subscription(_Events(self._frontend, entity, key, after), self.timeout)


class _NoResultError(UncertainError, futures.TimeoutError):
    """What both a `Started` and a `Future` raise."""


class Pending(futures.Future[Any]):
    """What `Harness.start` returns: a `Future` that can also pass for a `Started`."""

    def __init__(self, call: Invocation, call_id: str, reply: futures.Future[str], client: _blocking.Entities) -> None:
        super().__init__()
        self.id = call_id
        self._call, self._client = call, client
        reply.add_done_callback(self._take)

    def result(self, timeout: float | None = None) -> Any:
        timeout = self._client.timeout if timeout is None else timeout
        try:
            return super().result(timeout)
        except futures.TimeoutError:
            raise _NoResultError(f"no result within {timeout:g} s: the call is deferred or awaits a retry") from None

    def _take(self, reply: futures.Future[str]) -> None:
        try:
            self.set_result(self._call.load_value(reply.result()))
        except Error as error:
            self.set_exception(error)
