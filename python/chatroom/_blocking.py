"""The blocking clients."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from ._chat import AgentCaller, ChatCore, Event, EventsCore, agent_name
from ._connection import Service
from ._entities.calls import Calls
from ._entities.events import EntityEvent, SubscriptionCore
from ._entities.exchange import SERVICE
from ._entities.finding import Found, parse_query
from ._entities.proxy import Invocation, Ref, Started, Starter
from ._entities.requests import Options, Requester, earlier_call
from ._entities.waker import WakeableDriver, Waker
from ._link import Link, Servers, addresses
from ._pipeline import Caller, Pipeline
from ._steps import Steps, T
from ._store import StoreCaller
from ._stream import StreamCore
from ._threads import ThreadDriver
from ._tls import Tls
from ._turns import C, Turns
from ._watch import Change, WatchCore
from ._words import Data

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    P = ParamSpec("P")

K = TypeVar("K", bound=Caller)
S = TypeVar("S", bound=StreamCore[Any])


def _blocking(steps: Callable[Concatenate[Any, P], Steps[T]]) -> Callable[Concatenate[Any, P], T]:
    """Turns a call of the core into a method."""

    @functools.wraps(steps)
    def method(client: _Client[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return client._call(lambda core: steps(core, *args, **kwargs))

    return method


class _Client(Generic[C]):
    """Threads may share a client."""

    def __init__(self, core: C, timeout: float) -> None:
        self.timeout = timeout
        """The time limit of each call with all its attempts, in seconds."""
        self._core = core
        self._turns = Turns(core)

    def close(self) -> None:
        """Closes the connection once the call in progress has finished. A later call reconnects."""
        self._turns.close(self.timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _call(self, steps: Callable[[Any], Steps[T]]) -> T:
        driver = ThreadDriver()
        return driver.run(self._turns.call(driver, self.timeout, steps))


class _Pipelined(_Client[Pipeline], Generic[K]):
    """A client whose calls have their requests in flight together."""

    def __init__(self, caller: type[K], link: Link, timeout: float) -> None:
        super().__init__(Pipeline(link), timeout)
        self._caller = caller

    def _call(self, steps: Callable[[K], Steps[T]]) -> T:
        driver = ThreadDriver()
        return driver.run(steps(self._caller(self._turns, driver, self.timeout)))


class _Stream(_Client[S], Generic[S, T]):
    """An iterator that waits for its next item, and ends once it is closed."""

    def close(self) -> None:
        """Closes the connection and ends the iteration, even if it is waiting for an item."""
        self._core.closings += 1
        self._turns.wake_all()
        self._turns.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        # Up to Python 3.10 a signal handler can run as a helper returns. So each public method
        # itself puts back what it has taken.
        items: list[T] = []
        try:
            while not self._core.closings:
                self._take(items, limit=1, closings=0)
                if items:
                    return items[0]
        except BaseException:
            self._core.put_back(items)
            raise
        # The last call may have connected again.
        self.close()
        raise StopIteration

    def _take(self, into: list[T], limit: int | None, closings: int) -> None:
        driver = ThreadDriver()
        steps = self._turns.call(driver, self.timeout, lambda core: core.take(into, limit))
        driver.run(self._core.until_closed(steps, closings))


class Watch(_Stream[WatchCore, Change]):
    """The changes to the keys with a given prefix, delivered in order, without duplicates or gaps.

    Iterating blocks until the next change, and can continue after an `UnavailableError`. `ExpiredError` means that the
    store has discarded the next change, so scan again and start a new watch.
    """

    def poll(self) -> list[Change]:
        """Returns the next changes, up to the end of a revision, or no changes after waiting about a second.

        The timeout excludes that wait.
        """
        changes: list[Change] = []
        try:
            self._take(changes, limit=None, closings=self._core.closings)
            return changes
        except BaseException:
            self._core.put_back(changes)
            raise

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been returned. A new watch can resume after it."""
        return self._core.revision()


class Store(_Pipelined[StoreCaller]):
    """A client for the replicated key-value store: servers that run `--protocol kv`, or the `kv` agent named `agent`.

    `servers` lists the servers' client ports (also called master ports), as in `"10000,10001"` or
    `["alpha:10000", "beta:10000"]`. Keys and values are bytes, or text that is sent as UTF-8. All calls are
    linearizable. A write is retried until it is answered, and takes effect only once: a session deduplicates retries.

    The following also holds for `Chat`, `Agent` and the clients in `chatroom.aio`:

    - Threads, tasks and event loops may share a client. Requests are sent in arrival order, and time spent queuing
      counts towards the timeout. After a fork, the child opens its own connection and session.
    - A call that is cancelled, or interrupted by an exception such as `KeyboardInterrupt`, may
      still take effect once, and the client stays usable. An interrupted store watch continues with the
      first change that it has not returned. An interrupted chat watch loses nothing if it was waiting for an event, and
      otherwise reports `reconnected`.
    - `close` ends a watch's iteration within about 0.1 s, even when called from a signal handler. Other clients finish
      the call in progress first. With asyncio, you await every method but `close`.
    - If a signal handler makes a call while another call is in progress, the client uses a second connection and
      session, so the handler can, for example, revoke a lease. A watch raises `UnavailableError` instead. Both rules
      also apply to a call from one event loop while another loop is stopped in the middle of a call.
    - If a host name resolves to several addresses, the time for each connection attempt is divided among them.
      Addresses that have failed before are tried last.
    """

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

    server = _blocking(StoreCaller.server)
    get = _blocking(StoreCaller.get)
    put = _blocking(StoreCaller.put)
    cas = _blocking(StoreCaller.cas)
    create = _blocking(StoreCaller.create)
    delete = _blocking(StoreCaller.delete)
    delete_if = _blocking(StoreCaller.delete_if)
    txn = _blocking(StoreCaller.txn)
    stat = _blocking(StoreCaller.stat)
    commit = _blocking(StoreCaller.commit)
    put_with_ttl = _blocking(StoreCaller.put_with_ttl)
    try_lock = _blocking(StoreCaller.try_lock)
    renew_lock = _blocking(StoreCaller.renew_lock)
    unlock = _blocking(StoreCaller.unlock)
    lease = _blocking(StoreCaller.lease)
    hold = _blocking(StoreCaller.hold)
    renew = _blocking(StoreCaller.renew)
    revoke = _blocking(StoreCaller.revoke)
    revision = _blocking(StoreCaller.revision)
    command = _blocking(StoreCaller.command)
    _page = _blocking(StoreCaller.page)

    def scan(self, prefix: Data = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the key-value pairs whose keys begin with `prefix`, in key order.

        Pairs are fetched in pages of about 64 KiB. Each page is a separate call, so other clients may write between
        pages. To see all of those writes, get the revision before the scan and watch from that revision.
        """
        pairs, has_more = self._page(prefix)
        yield from pairs
        while has_more:
            pairs, has_more = self._page(prefix, pairs[-1][0])
            yield from pairs

    def watch(self, prefix: Data = b"", after: int | None = None) -> Watch:
        """Watches the changes after a revision, or from now on, using a dedicated connection."""
        after = self.revision() if after is None else after
        core = WatchCore(self._core.link.for_watcher(), prefix, after)
        return Watch(core, self.timeout)


class Events(_Stream[EventsCore, Event]):
    """The events of a chat. Iterating blocks until the next event, and can continue after an error."""

    def poll(self) -> Event | None:
        """Returns the next event, or None if there was none for about a second.

        The timeout excludes that wait.
        """
        events: list[Event] = []
        try:
            self._take(events, limit=1, closings=self._core.closings)
            return events[0] if events else None
        except BaseException:
            self._core.put_back(events)
            raise

    _subscribe = _blocking(EventsCore.subscribe)


class Chat(_Client[ChatCore]):
    """A client for a chat (`--protocol chat`). Takes the same arguments as `Store`."""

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

    server = _blocking(ChatCore.server)
    say = _blocking(ChatCore.say)
    log = _blocking(ChatCore.log)
    alive = _blocking(ChatCore.alive)

    def watch(self, past: int = 0) -> Events:
        """Returns the last `past` events followed by all future events, using a dedicated connection."""
        events = Events(EventsCore(self._core.link.for_watcher()), self.timeout)
        events._subscribe(past)
        return events


class Agent(_Pipelined[AgentCaller]):
    """A client for the named agent. The other arguments are the same as for `Store`."""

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

    server = _blocking(AgentCaller.server)
    ask = _blocking(AgentCaller.ask)


class Subscription(_Stream[SubscriptionCore, EntityEvent]):
    """The events of one entity, delivered in order, without duplicates or gaps, even if servers fail.

    Iterating blocks until the next event, and can continue after an `UnavailableError`. `ExpiredError` means that the
    next event is no longer retained, or that the entity type was restored from a backup or has lost its state.
    """

    def poll(self) -> list[EntityEvent]:
        """Returns the next events, or no events after waiting about a second. The timeout excludes that wait."""
        events: list[EntityEvent] = []
        try:
            self._take(events, limit=None, closings=self._core.closings)
            return events
        except BaseException:
            self._core.put_back(events)
            raise

    @property
    def last(self) -> int:
        """The event number up to which all events have been returned. A new subscription can resume after it."""
        return self._core.last()

    @property
    def position(self) -> str:
        """`last`, combined with an identifier of the stream's history.

        Pass it as `after` to resume. Unlike a bare number, a position causes `ExpiredError` if the grid has been
        recreated, or if `last` is 0 and the entity's first event is no longer retained.
        """
        return self._core.position()


class Entities(_Client[Calls]):
    """A client for entities. Threads may share it, and a slow call does not delay other calls.

    A call is retried on other servers until `timeout` seconds have passed, and takes effect only once.

    The client waits for a server that is still starting, and allows up to 1,024 calls in flight. Its methods may raise:

    - `Refused` or `FailedError`: the handler refused the call, or failed.
    - `InvalidError`: the key or an argument is wrong. The message says which.
    - `NotFoundError`: there is no such type, or no such handler for clients.
    - `RejectedError`: the idempotency key was used for a different call of this entity.
    - `FullError`: the mailbox is full, or the call would grow a shard that is full. The handler may have run, but
      its effects are discarded.
    - `ForbiddenError`: the certificate is not accepted, or its role is too low.
    - `ExpiredError`: the event or the result is no longer retained.
    - `UnavailableError`: no server accepted the call in time, so it had no effect.
    - `UncertainError`: either the call has no result yet, and may have taken effect or may still do so; or it took
      effect, but the result has the wrong type. Retrying is safe only if the call had an idempotency key.

    With the following in `pyproject.toml`, mypy checks the handler names, arguments and results of calls, sends and
    timers, and the fields and values in `find`. Other type checkers accept any call.

    ```toml
    [tool.mypy]
    plugins = ["chatroom.mypy"]
    ```
    """

    def __init__(self, servers: Servers, *, timeout: float = 30.0, tls: Tls | None = None) -> None:
        super().__init__(Calls(Link(addresses(servers), tls, SERVICE, follows_leader=False)), timeout)
        self._waker = Waker()

    @overload
    def get(
        self,
        entity: type[T],
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[T]: ...
    @overload
    def get(
        self,
        entity: str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[Any]: ...
    def get(
        self,
        entity: type[T] | str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Ref[T]:
        """Returns a proxy whose methods call an entity's handlers: `client.get(Account, "ann").deposit(5)`.

        If you pass the type's name instead of its class, the methods take only keyword arguments. Calls to one entity
        with the same `idempotency_key` take effect once and get the same result, even from different processes.
        `caller` becomes `ctx.caller`. `traceparent` defaults to the current OpenTelemetry span.

        An idempotency key is remembered for the type's retention period, and counts towards the shard's quota for that
        long. Servers trust the `caller` that the client gives, and scope idempotency keys to each caller.
        """
        options = Options(idempotency_key, caller, traceparent)
        return Ref(entity, key, functools.partial(self._request, Requester.call, options=options))

    @overload
    def start(
        self,
        entity: type[T],
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Starter[T]: ...
    @overload
    def start(
        self,
        entity: str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Starter[Any]: ...
    def start(
        self,
        entity: type[T] | str,
        key: str,
        *,
        idempotency_key: str | None = None,
        caller: str | None = None,
        traceparent: str | None = None,
    ) -> Starter[T]:
        """Like `get`, but each method returns a `Started`, a handle to the result, as soon as the call is durable."""

        def submit(invocation: Invocation) -> Started[Any]:
            options = Options(idempotency_key, caller, traceparent).with_key()
            self._request(Requester.submit, invocation, options)
            fetch = functools.partial(self._request, Requester.result, invocation, options)
            return Started(str(options.idempotency_key), fetch)

        return Starter(entity, key, submit)

    def result(
        self,
        entity: type[Any] | str,
        key: str,
        id: str,
        *,
        handler: str | None = None,
        caller: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Like `Started.result`, for the call with this `id` and `caller`. Raises `ExpiredError` if there is none.

        The value is plain JSON data. Pass `handler` to decode it according to that handler's return annotation.
        """
        return self._request(Requester.result, earlier_call(entity, key, handler), Options(id, caller, None), timeout)

    def find(self, entity: type[Any] | str, /, **conditions: object) -> Found:
        """Returns the keys whose indexed fields meet all conditions: `find(Order, owner="ann", total__gte=5)`.

        A field's name may be followed by `__in`, `__lt`, `__lte`, `__gt` or `__gte`. `None` never matches a range. A
        field without an index raises `InvalidError`.
        """
        return Found(parse_query(entity, conditions), functools.partial(self._request, Requester.find))

    def keys(self, entity: type[Any] | str) -> Iterator[str]:
        """Yields the keys that have a state, in order. Keys are fetched in pages, and writes may happen in between."""
        after = ""
        while keys := self._request(Requester.keys, entity, after):
            yield from keys
            after = keys[-1]

    def _request(self, steps: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        driver = WakeableDriver(self._waker)
        return driver.run(steps(Requester(self._turns, driver, self.timeout), *args, **kwargs))

    def events(self, entity: type[Any] | str, key: str, after: int | str | None = 0) -> Subscription:
        """Subscribes to an entity's events after an event number or a `position`, using a dedicated connection.

        Pass 0 to start at the oldest retained event, or None to start at the next event to be published.
        """
        events = Subscription(SubscriptionCore(self._core.link.spare(), entity, key, after), self.timeout)
        try:
            events._call(SubscriptionCore.begin)
        except BaseException:
            events.close()
            raise
        return events
