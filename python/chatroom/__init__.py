"""Clients for a grid's key-value store, chat, agents and entities. A *grid* is a cluster of Chatroom servers.

    with chatroom.Store("10000,10001,10002") as store:
        store.put("greeting", "hello")

`chatroom.aio` has the same classes for asyncio. A client connects on its first call, prefers the leader, and fails over
when its server fails. Every call finishes within its timeout and takes effect at most once. A call that raises an
`Error` had no effect, unless the error is an `UncertainError`.

The `entity` decorator defines an entity type. Entities are durable objects that `chatroom run` serves. The glossary in
docs/start/concepts.md defines the other terms used here.
"""

from . import _startup  # noqa: F401 (it must precede the imports that it protects)
from ._blocking import Agent, Chat, Entities, Events, Store, Subscription, Watch
from ._chat import Event
from ._entities.background_tasks import Task, task
from ._entities.context import LATER, Context
from ._entities.definition import entity, internal, query
from ._entities.events import EntityEvent
from ._entities.finding import Found, Page
from ._entities.harness import Attempt, DeadLetter, Harness, Sent
from ._entities.hook import Request, authorize
from ._entities.maps import Map
from ._entities.proxy import Ref, Started
from ._entities.results import FailedError, NotFoundError, Refused, Result, Retry
from ._errors import (
    Error,
    ExpiredError,
    ForbiddenError,
    FullError,
    InvalidError,
    RejectedError,
    TooLongError,
    UnavailableError,
    UncertainError,
)
from ._store import Lock, Stat, Txn
from ._tls import Tls
from ._watch import Change

# Type checkers take this name to be true, as they do that in `typing`.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from . import aio as aio
    from . import testing as testing
else:

    def __getattr__(name: str) -> object:
        """Imports a submodule on first use, since asyncio would slow the start of every program and worker."""
        if name not in ("aio", "testing"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        import importlib

        return importlib.import_module(f"{__name__}.{name}")


del TYPE_CHECKING

__all__ = [
    "LATER",
    "Agent",
    "Attempt",
    "Change",
    "Chat",
    "Context",
    "DeadLetter",
    "Entities",
    "EntityEvent",
    "Error",
    "Event",
    "Events",
    "ExpiredError",
    "FailedError",
    "ForbiddenError",
    "Found",
    "FullError",
    "Harness",
    "InvalidError",
    "Lock",
    "Map",
    "NotFoundError",
    "Page",
    "Ref",
    "Refused",
    "RejectedError",
    "Request",
    "Result",
    "Retry",
    "Sent",
    "Started",
    "Stat",
    "Store",
    "Subscription",
    "Task",
    "Tls",
    "TooLongError",
    "Txn",
    "UnavailableError",
    "UncertainError",
    "Watch",
    "authorize",
    "entity",
    "internal",
    "query",
    "task",
]
