"""Proxies whose methods represent the handlers of an entity.

The mypy plugin `chatroom.mypy` knows the subclasses by name, and gives each method the
signature of its handler.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from .._errors import InvalidError, UncertainError
from . import wire
from .codec import INFERRED, marks
from .definition import E, Handler, type_of

R_co = TypeVar("R_co", covariant=True)


class Invocation(NamedTuple):
    """A call whose arguments are checked and encoded. It has no `signature` if its type was given by name."""

    type: str
    key: str
    handler: str
    arguments: str
    signature: Handler | None

    def from_client(self) -> Invocation:
        """Returns the call as a client sends it, or raises `InvalidError`."""
        try:
            return self if self.signature is None else self._replace(arguments=self.signature.as_typed(self.arguments))
        except wire.Mismatch as error:
            raise InvalidError(str(error)) from None

    def load_value(self, text: str) -> Any:
        """Parses the reply for a client."""
        try:
            return wire.loads(text, "result") if self.signature is None else self.signature.load_value(text)
        except wire.Mismatch as error:
            # Every other error promises that the call had no effect.
            raise UncertainError(f"{self.type}.{self.handler} took effect, but its result is wrong: {error}") from None


def type_name(target: type[Any] | str) -> str:
    """Returns the name of an entity type that is given as a class or by name."""
    return wire.name(target, "type") if isinstance(target, str) else type_of(target).name


class _Proxy(Generic[E]):
    def __init__(
        self, target: type[E] | str, key: str, deliver: Callable[[Invocation], Any], *, is_client: bool = True
    ) -> None:
        self._target, self._key, self._deliver, self._is_client = target, key, deliver, is_client
        self._kind = None if isinstance(target, str) else type_of(target)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("_"):
            raise AttributeError(f"{name}: expected a handler, whose name does not begin with _")
        signature = None if self._kind is None else self._kind.callable_handler(name)
        return lambda *args, **kwargs: self._deliver(self._invocation(name, signature, args, kwargs))

    def _invocation(
        self, name: str, signature: Handler | None, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Invocation:
        try:
            if signature is not None:
                arguments = signature.dump_arguments(args, kwargs, is_client=self._is_client)
            elif args:
                raise wire.expected("only keyword arguments for a type that is given by name", args, name)
            else:
                arguments = marks.dumps(INFERRED.encode(kwargs, None), wire.name(name, "handler"))
            kind = type_name(self._target) if self._kind is None else self._kind.name
            return Invocation(kind, wire.name(self._key, "key"), name, arguments, signature)
        except wire.Mismatch as error:
            raise InvalidError(str(error)) from None


class Ref(_Proxy[E]):
    """A proxy for one entity. Each method calls the handler of that name, without `ctx`, and returns its result."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Any]: ...


class AsyncRef(_Proxy[E]):
    """A proxy for one entity. Each method is a coroutine that calls the handler of that name, without `ctx`."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]: ...


class Started(Generic[R_co]):
    """A handle to a call that has reached its entity's mailbox, and may already have run."""

    def __init__(self, call_id: str, fetch: Callable[[float | None], R_co]) -> None:
        self.id = call_id
        """Its idempotency key, with which `Entities.result` fetches its result in any process."""
        self._fetch = fetch

    def result(self, timeout: float | None = None) -> R_co:
        """Returns the result, or raises `UncertainError` after `timeout`, which defaults to the client's timeout."""
        return self._fetch(timeout)


class AsyncStarted(Generic[R_co]):
    """The asyncio version of `chatroom.Started`."""

    def __init__(self, call_id: str, fetch: Callable[[float | None], Coroutine[Any, Any, R_co]]) -> None:
        self.id = call_id
        """Its idempotency key, with which `Entities.result` fetches its result in any process."""
        self._fetch = fetch

    async def result(self, timeout: float | None = None) -> R_co:
        """Returns the result, or raises `UncertainError` after `timeout`, which defaults to the client's timeout."""
        return await self._fetch(timeout)


class Starter(_Proxy[E]):
    """A proxy for one entity. Each method starts a call to that handler, and returns once the call is durable."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Started[Any]]: ...


class AsyncStarter(_Proxy[E]):
    """A proxy for one entity. Each method is a coroutine that starts a call to the handler of that name."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, AsyncStarted[Any]]]: ...


class Sender(_Proxy[E]):
    """A proxy for one entity. Each method schedules a call to the handler of that name, and returns nothing."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., None]: ...
