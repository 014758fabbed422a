"""The clients for asyncio. They have the methods of the blocking ones, as coroutines.

    async with chatroom.aio.Store("10000,10001,10002") as store:
        await store.put("greeting", "hello")

A call that is cancelled may still take effect, once.
"""

from __future__ import annotations

import asyncio
import functools
import os
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ._chat import AgentCore, ChatCore, Event, EventsCore, agent
from ._connection import Service
from ._errors import Error
from ._link import Call, Core, Link, Servers, addresses
from ._steps import Steps, T
from ._store import Change, StoreCore, WatchCore
from ._tls import Tls
from ._transports import run
from ._words import Data

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    P = ParamSpec("P")

__all__ = ["Agent", "Chat", "Events", "Store", "Watch"]

C = TypeVar("C", bound=Core)


def _awaitable(
    steps: Callable[Concatenate[C, P], Steps[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Turns a call of the core into a method."""

    @functools.wraps(steps)
    async def method(client: _Client[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await client._call(lambda core: steps(core, *args, **kwargs))

    return method


class _Client(Generic[C]):
    """The tasks of one event loop may share a client, and then take turns."""

    def __init__(self, core: C, timeout: float) -> None:
        self.timeout = timeout
        """The time limit of each call with all its attempts, in seconds."""
        self._core = core
        # The calls that wait for their turn, in order, and first the one that has it.
        self._turns: deque[asyncio.Future[None]] = deque()
        self._process = os.getpid()

    def close(self) -> None:
        """Ends the connection. A call in progress, or a further one, opens another."""
        self._core.link.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _own_turns(self) -> deque[asyncio.Future[None]]:
        # After a fork, two processes in one session would get each other's replies, and the child
        # would wait for calls that only the parent finishes.
        if self._process != os.getpid():
            self._core.forget()
            self._process, self._turns = os.getpid(), deque()
        return self._turns

    async def _call(self, steps: Callable[[C], Steps[T]]) -> T:
        call, turns = Call(self.timeout, self._core.held), self._own_turns()
        # Before Python 3.12, a timeout or a cancellation can get lost in a wait for a `Lock`.
        turn = asyncio.get_running_loop().create_future()
        turns.append(turn)
        try:
            if turns[0] is not turn:
                await asyncio.wait([turn], timeout=call.left())
            if turns[0] is not turn:
                raise call.busy()
            return await self._run(call, steps)
        finally:
            turns.remove(turn)
            if turns and not turns[0].done():
                turns[0].set_result(None)

    async def _run(self, call: Call, steps: Callable[[C], Steps[T]]) -> T:
        try:
            self._core.link.call = call
            return await run(steps(self._core))
        except BaseException as error:
            if not isinstance(error, Error):
                self._core.cancel()
            raise


class _Stream(_Client[C], Generic[C, T]):
    """An iterator that waits for its next item, and ends once it is closed."""

    def __init__(self, core: C, timeout: float, take: Callable[[C], Steps[T | None]]) -> None:
        super().__init__(core, timeout)
        self._take = take
        self._is_closed = False

    def close(self) -> None:
        """Ends the connection and the iteration, also one that waits."""
        self._is_closed = True
        super().close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._is_closed:
            if (item := await self._call(self._take)) is not None:
                return item
        # The last call may have connected again.
        self.close()
        raise StopAsyncIteration


class Watch(_Stream[WatchCore, Change]):
    """As `chatroom.Watch`."""

    poll = _awaitable(WatchCore.poll)

    @property
    def revision(self) -> int:
        """The revision up to which all changes were returned. A watch can continue after it."""
        return self._core.revision()


class Store(_Client[StoreCore]):
    """As `chatroom.Store`."""

    def __init__(
        self,
        servers: Servers,
        *,
        timeout: float = 10.0,
        tls: Tls | None = None,
        follow_leader: bool = True,
    ) -> None:
        link = Link(addresses(servers), tls, Service(is_store=True), follows_leader=follow_leader)
        super().__init__(StoreCore(link), timeout)

    server = _awaitable(StoreCore.server)
    get = _awaitable(StoreCore.get)
    put = _awaitable(StoreCore.put)
    cas = _awaitable(StoreCore.cas)
    create = _awaitable(StoreCore.create)
    delete = _awaitable(StoreCore.delete)
    delete_if = _awaitable(StoreCore.delete_if)
    txn = _awaitable(StoreCore.txn)
    lease = _awaitable(StoreCore.lease)
    hold = _awaitable(StoreCore.hold)
    renew = _awaitable(StoreCore.renew)
    revoke = _awaitable(StoreCore.revoke)
    revision = _awaitable(StoreCore.revision)
    command = _awaitable(StoreCore.command)
    _page = _awaitable(StoreCore.page)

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
        """Returns the changes after a revision, or from now on, on a connection of their own."""
        after = await self.revision() if after is None else after
        core = WatchCore(self._core.link.for_watcher(), prefix, after)
        return Watch(core, self.timeout, WatchCore.take)


class Events(_Stream[EventsCore, Event]):
    """As `chatroom.Events`."""

    poll = _awaitable(EventsCore.poll)
    _subscribe = _awaitable(EventsCore.subscribe)


class Chat(_Client[ChatCore]):
    """As `chatroom.Chat`."""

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
        """Returns the last `past` events and all further ones, on a connection of their own."""
        events = Events(EventsCore(self._core.link.for_watcher()), self.timeout, EventsCore.poll)
        await events._subscribe(past)
        return events


class Agent(_Client[AgentCore]):
    """As `chatroom.Agent`."""

    def __init__(
        self,
        servers: Servers,
        name: str,
        *,
        timeout: float = 10.0,
        tls: Tls | None = None,
        follow_leader: bool = True,
    ) -> None:
        link = Link(addresses(servers), tls, agent(name), follows_leader=follow_leader)
        super().__init__(AgentCore(link), timeout)

    server = _awaitable(AgentCore.server)
    ask = _awaitable(AgentCore.ask)
