"""The contract between the core, which never blocks, and the drivers, which wait for it.

A call of the core is a generator that yields whenever it has to wait. A driver may resume it early, so the core
rechecks its condition. To cancel the call, the driver closes the generator. Deadlines are `time.monotonic` values.
"""

from __future__ import annotations

import select
from collections.abc import Generator, Sequence
from socket import socket as Socket
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeVar

if TYPE_CHECKING:
    from ._request import Request


class Wait(NamedTuple):
    """Waits until the deadline, or until the socket is ready for reading or writing."""

    deadline: float
    socket: Socket | None = None
    for_writing: bool = False


T = TypeVar("T")
Steps = Generator[Wait, None, T]


class Driver(Protocol):
    """Runs one call. Any thread and any signal handler may use these methods."""

    # What the call wants sent while it waits for its turn.
    request: Request | None

    def wake(self) -> None:
        """Resumes the call soon, if it waits."""

    def has_ended(self) -> bool:
        """Returns whether the call will never run again, even if it could not clean up."""

    def is_stuck_behind(self, queue: Sequence[Driver]) -> bool:
        """Returns whether one of these calls can't go on while this one waits for it."""


def is_ready(socket: Socket, *, for_writing: bool = False, timeout: float = 0.0) -> bool:
    """Returns whether the socket is ready or has failed, after at most `timeout` seconds."""
    # Only Windows lacks `poll`. Elsewhere, `select` refuses descriptors beyond 1023.
    if not hasattr(select, "poll"):
        readers, writers = ([], [socket]) if for_writing else ([socket], [])
        return any(select.select(readers, writers, writers, timeout))
    poll = select.poll()
    poll.register(socket, select.POLLOUT if for_writing else select.POLLIN)
    return bool(poll.poll(timeout * 1000))


def sleep(seconds: float) -> Steps[None]:
    """Waits for the whole time."""
    deadline = monotonic() + seconds
    while monotonic() < deadline:
        yield Wait(deadline)
