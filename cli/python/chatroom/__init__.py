"""Clients of a grid: of its key-value store, its chat and its agents.

    with chatroom.Store("10000,10001,10002") as store:
        store.put("greeting", "hello")

`chatroom.aio` has the same classes for asyncio. A client connects at its first call, prefers the
server that leads, and moves on when its server fails. Every call ends within its time limit, and
none takes effect twice: after an `Error` it had no effect, unless that is an `UncertainError`.
"""

from ._blocking import Agent, Chat, Events, Store, Watch
from ._chat import Event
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

__all__ = [
    "Agent",
    "Change",
    "Chat",
    "Error",
    "Event",
    "Events",
    "ExpiredError",
    "ForbiddenError",
    "FullError",
    "InvalidError",
    "Lock",
    "RejectedError",
    "Stat",
    "Store",
    "Tls",
    "TooLongError",
    "Txn",
    "UnavailableError",
    "UncertainError",
    "Watch",
]
