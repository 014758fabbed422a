"""The clients for asyncio. They have the same methods as the blocking clients, but as coroutines.

    async with chatroom.aio.Store("10000,10001,10002") as store:
        await store.put("greeting", "hello")

A call that is cancelled may still take effect, but at most once.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from ._chat import AgentCaller, ChatCore, Event, EventsCore, agent_name
from ._connection import Service
from ._entities.calls import Calls
from ._entities.events import EntityEvent, SubscriptionCore
from ._entities.exchange import SERVICE
from ._entities.finding import AsyncFound, parse_query
from ._entities.proxy import AsyncRef, AsyncStarted, AsyncStarter, Invocation
from ._entities.requests import Options, Requester, earlier_call
from ._link import Link, Servers, addresses
from ._pipeline import Caller, Pipeline
from ._steps import Steps, T
from ._store import StoreCaller
from ._stream import StreamCore
from ._tasks import TaskDriver
from ._tls import Tls
from ._turns import C, Turns
from ._watch import Change, WatchCore
from ._words import Data

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    P = ParamSpec("P")

__all__ = [
    "Agent", "AsyncFound", "AsyncRef", "AsyncStarted", "Chat", "Entities", "Events", "Store", "Subscription", "Watch",
]

K = TypeVar("K", bound=Caller)
S = TypeVar("S", bound=StreamCore[Any])


def _awaitable(
    steps: Callable[Concatenate[Any, P], Steps[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Turns a call of the core into a method."""

    @functools.wraps(steps)
    async def method(client: _Client[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await client._call(lambda core: steps(core, *args, **kwargs))

    return method


class _Client(Generic[C]):
    """Tasks may share a client, also those of several event loops."""

    def __init__(self, core: C, timeout: float) -> None:
        self.timeout = timeout
        """The time limit of each call with all its attempts, in seconds."""
        self._core = core
        self._turns = Turns(core)

    def close(self) -> None:
        """Closes the connection once the call in progress has finished. A later call reconnects."""
        self._turns.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _call(self, steps: Callable[[Any], Steps[T]]) -> T:
        driver = TaskDriver()
        return await driver.run(self._turns.call(driver, self.timeout, steps))


class _Pipelined(_Client[Pipeline], Generic[K]):
    """A client whose calls have their requests in flight together."""

    def __init__(self, caller: type[K], link: Link, timeout: float) -> None:
        super().__init__(Pipeline(link), timeout)
        self._caller = caller

    async def _call(self, steps: Callable[[K], Steps[T]]) -> T:
        driver = TaskDriver()
        return await driver.run(steps(self._caller(self._turns, driver, self.timeout)))


class _Stream(_Client[S], Generic[S, T]):
    """An iterator that waits for its next item, and ends once it is closed."""

    def close(self) -> None:
        """Closes the connection and ends the iteration, even if it is waiting for an item."""
        self._core.closings += 1
        self._turns.wake_all()
        self._turns.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._core.closings:
            if items := await self._take(limit=1, closings=0):
                return items[0]
        # The last call may have connected again.
        self.close()
        raise StopAsyncIteration

    async def _take(self, limit: int | None, closings: int) -> list[T]:
        items: list[T] = []
        driver = TaskDriver()
        steps = self._turns.call(driver, self.timeout, lambda core: core.take(items, limit))
        try:
            await driver.run(self._core.until_closed(steps, closings))
            return items
        except BaseException:
            self._core.put_back(items)
            raise


class Watch(_Stream[WatchCore, Change]):
    """The asyncio version of `chatroom.Watch`."""

    async def poll(self) -> list[Change]:
        """Returns the next changes, up to the end of a revision, or no changes after waiting about a second.

        The timeout excludes that wait.
        """
        return await self._take(limit=None, closings=self._core.closings)

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been returned. A new watch can resume after it."""
        return self._core.revision()


class Store(_Pipelined[StoreCaller]):
    """The asyncio version of `chatroom.Store`."""

    def __init__(
        self,
        servers: Servers,
        *,
        timeout: float = 10.0,
        tls: Tls | None = None,
        follow_leader: bool = True,
        agent: str | None = None,
    ) -> None:
        service = Service(is_store=True, agent=None if agent is None else agent_name(agent))
        link = Link(addresses(servers), tls, service, follows_leader=follow_leader)
        super().__init__(StoreCaller, link, timeout)

    server = _awaitable(StoreCaller.server)
    get = _awaitable(StoreCaller.get)
    put = _awaitable(StoreCaller.put)
    cas = _awaitable(StoreCaller.cas)
    create = _awaitable(StoreCaller.create)
    delete = _awaitable(StoreCaller.delete)
    delete_if = _awaitable(StoreCaller.delete_if)
    txn = _awaitable(StoreCaller.txn)
    stat = _awaitable(StoreCaller.stat)
    commit = _awaitable(StoreCaller.commit)
    put_with_ttl = _awaitable(StoreCaller.put_with_ttl)
    try_lock = _awaitable(StoreCaller.try_lock)
    renew_lock = _awaitable(StoreCaller.renew_lock)
    unlock = _awaitable(StoreCaller.unlock)
    lease = _awaitable(StoreCaller.lease)
    hold = _awaitable(StoreCaller.hold)
    renew = _awaitable(StoreCaller.renew)
    revoke = _awaitable(StoreCaller.revoke)
    revision = _awaitable(StoreCaller.revision)
    command = _awaitable(StoreCaller.command)
    _page = _awaitable(StoreCaller.page)

    async def scan(self, prefix: Data = b"") -> AsyncIterator[tuple[bytes, bytes]]:
        """Yields the pairs whose keys begin with `prefix`, as `chatroom.Store.scan` does."""
        pairs, has_more = await self._page(prefix)
        for pair in pairs:
            yield pair
        while has_more:
            pairs, has_more = await self._page(prefix, pairs[-1][0])
            for pair in pairs:
                yield pair

    async def watch(self, prefix: Data = b"", after: int | None = None) -> Watch:
        """Watches the changes after a revision, or from now on, using a dedicated connection."""
        after = await self.revision() if after is None else after
        core = WatchCore(self._core.link.for_watcher(), prefix, after)
        return Watch(core, self.timeout)


class Events(_Stream[EventsCore, Event]):
    """The asyncio version of `chatroom.Events`."""

    async def poll(self) -> Event | None:
        """Returns the next event, or None if there was none for about a second.

        The timeout excludes that wait.
        """
        events = await self._take(limit=1, closings=self._core.closings)
        return events[0] if events else None

    _subscribe = _awaitable(EventsCore.subscribe)


class Chat(_Client[ChatCore]):
    """The asyncio version of `chatroom.Chat`."""

    def __init__(
        self,
        servers: Servers,
        *,
        timeout: float = 10.0,
        tls: Tls | None = None,
        follow_leader: bool = True,
    ) -> None:
        link = Link(addresses(servers), tls, Service(), follows_leader=follow_leader)
        super().__init__(ChatCore(link), timeout)

    server = _awaitable(ChatCore.server)
    say = _awaitable(ChatCore.say)
    log = _awaitable(ChatCore.log)
    alive = _awaitable(ChatCore.alive)

    async def watch(self, past: int = 0) -> Events:
        """Returns the last `past` events followed by all future events, using a dedicated connection."""
        events = Events(EventsCore(self._core.link.for_watcher()), self.timeout)
        await events._subscribe(past)
        return events


class Agent(_Pipelined[AgentCaller]):
    """The asyncio version of `chatroom.Agent`."""

    def __init__(
        self,
        servers: Servers,
        name: str,
        *,
        timeout: float = 10.0,
        tls: Tls | None = None,
        follow_leader: bool = True,
    ) -> None:
        link = Link(addresses(servers), tls, Service(agent=agent_name(name)), follows_leader=follow_leader)
        super().__init__(AgentCaller, link, timeout)

    server = _awaitable(AgentCaller.server)
    ask = _awaitable(AgentCaller.ask)


class Subscription(_Stream[SubscriptionCore, EntityEvent]):
    """The asyncio version of `chatroom.Subscription`."""

    async def poll(self) -> list[EntityEvent]:
        """Returns the next events, or no events after waiting about a second. The timeout excludes that wait."""
        return await self._take(limit=None, closings=self._core.closings)

    @property
    def last(self) -> int:
        """The event number up to which all events have been returned. A new subscription can resume after it."""
        return self._core.last()

    @property
    def position(self) -> str:
        """`last`, combined with an identifier of the stream's history.

        Pass it as `after` to resume. See `chatroom.Subscription.position`.
        """
        return self._core.position()


class Entities(_Client[Calls]):
    """The asyncio version of `chatroom.Entities`."""

    def __init__(self, servers: Servers, *, timeout: float = 30.0, tls: Tls | None = None) -> None:
        super().__init__(Calls(Link(addresses(servers), tls, SERVICE, follows_leader=False)), timeout)

    @overload
    def get(
        self,
        entity: type[T],
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> AsyncRef[T]: ...
    @overload
    def get(
        self,
        entity: str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> AsyncRef[Any]: ...
    def get(
        self,
        entity: type[T] | str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> AsyncRef[T]:
        """Returns a proxy whose methods call an entity's handlers: `await client.get(Account, "ann").deposit(5)`."""
        options = Options(idempotency_key, caller, traceparent)
        return AsyncRef(entity, key, functools.partial(self._request, Requester.call, options=options))

    @overload
    def start(
        self,
        entity: type[T],
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> AsyncStarter[T]: ...
    @overload
    def start(
        self,
        entity: str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> AsyncStarter[Any]: ...
    def start(
        self,
        entity: type[T] | str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> AsyncStarter[T]:
        """Like `get`, but each method returns an `AsyncStarted` as soon as its call is durable."""

        async def submit(invocation: Invocation) -> AsyncStarted[Any]:
            options = Options(idempotency_key, caller, traceparent).with_key()
            await self._request(Requester.submit, invocation, options)
            fetch = functools.partial(self._request, Requester.result, invocation, options)
            return AsyncStarted(str(options.idempotency_key), fetch)

        return AsyncStarter(entity, key, submit)

    async def result(
        self,
        entity: type[Any] | str,
        key: str,
        id: str,
        *,
        handler: str | None = None,
        caller: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Returns the result of a call that any process has started, as `chatroom.Entities.result` does."""
        call = earlier_call(entity, key, handler)
        return await self._request(Requester.result, call, Options(id, caller, None), timeout)

    def find(self, entity: type[Any] | str, /, **conditions: object) -> AsyncFound:
        """Returns the keys whose indexed fields meet all conditions, as `chatroom.Entities.find` does."""
        return AsyncFound(parse_query(entity, conditions), functools.partial(self._request, Requester.find))

    async def keys(self, entity: type[Any] | str) -> AsyncIterator[str]:
        """Yields the keys that have a state, as `chatroom.Entities.keys` does."""
        after = ""
        while keys := await self._request(Requester.keys, entity, after):
            for key in keys:
                yield key
            after = keys[-1]

    async def _request(self, steps: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        driver = TaskDriver()
        return await driver.run(steps(Requester(self._turns, driver, self.timeout), *args, **kwargs))

    async def events(self, entity: type[Any] | str, key: str, after: int | str | None = 0) -> Subscription:
        """Returns an entity's events after a number or position, as `chatroom.Entities.events` does."""
        events = Subscription(SubscriptionCore(self._core.link.spare(), entity, key, after), self.timeout)
        try:
            await events._call(SubscriptionCore.begin)
        except BaseException:
            events.close()
            raise
        return events
