"""The function with which an application authenticates and authorizes the requests to its HTTP gateway."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from .._errors import FullError, UnavailableError, UncertainError
from . import protocol, run, wire
from .background_tasks import is_same
from .definition import F
from .hints import signature_of
from .host import Host

Hook = Callable[["Request"], object]

_DEFINED: list[Hook] = []


def authorize(function: F) -> F:
    """Registers the hook that authorizes each request to the HTTP gateway. An application has at most one.

    The hook takes a `Request`, and returns the name that handlers get as `ctx.caller`. It may be an `async def`, and
    may call entities with a client.

    If the hook can't decide right now, it raises `Retry`, and the request gets status 503. The request also gets 503 if
    a client in the hook raises `UnavailableError`, `UncertainError` or `FullError`. Any other exception or result
    rejects the request with 403. The HTTP client is told the reason only if the exception is `Refused`.

    **Webhooks.** A payment provider has no login, but signs what it sends. Check the signature against `request.body`,
    which must be a JSON object. The signature does not cover the path, so also check the request's type, key and
    handler. Give the handler a `**rest` parameter, so that it accepts fields that the provider adds later, and expect
    a message to be delivered twice.
    """
    try:
        signature_of(function).bind(None)
    except TypeError:
        name = getattr(function, "__name__", repr(function))
        raise TypeError(f"@chatroom.authorize on {name}: expected a function of (request: chatroom.Request)") from None
    _DEFINED.append(function)
    return function


def defined() -> Hook | None:
    """Returns the hook. To overlook one would admit everybody, so it may be in any module that has been imported."""
    for other in _DEFINED[1:]:
        if not is_same(_DEFINED[0], other):
            names = " and ".join(f"{each.__module__}.{each.__qualname__}" for each in (_DEFINED[0], other))
            raise TypeError(f"{names} both have @chatroom.authorize: expected one such function")
    return _DEFINED[0] if _DEFINED else None


class _Headers(Mapping[str, str]):
    def __init__(self, headers: Mapping[str, str]) -> None:
        self._headers = {name.lower(): value for name, value in headers.items()}

    def __getitem__(self, name: str) -> str:
        return self._headers[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._headers)

    def __len__(self) -> int:
        return len(self._headers)


@dataclass(frozen=True)
class Request:
    """A request to the HTTP gateway. Fields that do not apply to its `action` are empty."""

    action: Literal["call", "result", "events", "find"]
    type: str
    key: str = ""
    handler: str = ""
    arguments: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """A call's JSON arguments as the client sent them, not yet validated."""
    where: Mapping[str, Any] = field(default_factory=dict)
    """For a `find`, the fields that must equal one specific value, each with that value."""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The HTTP headers, with case-insensitive names. Unlike arguments, headers are not stored."""
    body: bytes = field(default=b"", repr=False, compare=False)
    """A call's body byte for byte, which is what a webhook's signature covers."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "headers", _Headers(self.headers))

    @property
    def cookies(self) -> Mapping[str, str]:
        """The cookies by name. If a name occurs twice, the first cookie wins, since its path is the most specific."""
        # `http.cookies` would drop all of them if another program on this host has set one that it dislikes.
        pairs = (cookie.partition("=") for cookie in reversed(self.headers.get("cookie", "").split(";")))
        return {name.strip(): value.strip().strip('"') for name, is_pair, value in pairs if is_pair}


def start(host: Host, task: protocol.Task) -> run.Answer:
    """Asks the hook."""
    if host.code.hook is None:
        return run.again(task, "this code has no function with @chatroom.authorize")
    return _Decision(host, task).start()


class _Decision(run.Run):
    def _call(self) -> object:
        given = json.loads(self._task.arguments)
        known = {name: given[name] for name in Request.__dataclass_fields__ if given.get(name) is not None}
        known["body"] = known.get("body", "").encode()
        assert self._host.code.hook is not None
        return self._host.code.hook(Request(**known))

    def _done(self, value: object) -> str:
        caller = wire.name(value, "the caller that @chatroom.authorize returns")
        return run.result(self._task, protocol.OK, wire.dumps(caller, ""))

    def _failed(self, error: BaseException) -> str:
        if isinstance(cause := run.gravest(error), (FullError, UnavailableError, UncertainError)):
            # An outage of the entity that keeps a login must not log its user out.
            self._report(error)
            return run.again(self._task, cause)
        return super()._failed(error)
