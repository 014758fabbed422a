"""The contract between the core, which decides, and the drivers, which wait.

A call of the core is a generator of steps. A driver performs each one, and sends back its result or
throws the `OSError` into the generator. Deadlines are times of `time.monotonic`.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, NamedTuple, Protocol, TypeVar, Union

from ._tls import Tls


class Channel(Protocol):
    """A driver's connection. Its methods do not wait."""

    def is_quiet(self) -> bool:
        """Returns whether it is open and nothing has arrived."""

    def certificate(self) -> dict[str, Any] | None:
        """Returns the server's certificate."""

    def close(self) -> None:
        """Ends it."""


class Dial(NamedTuple):
    """Connects. The result is a `Channel`."""

    host: str
    port: int
    tls: Tls | None
    deadline: float


class Exchange(NamedTuple):
    """Sends bytes, if any. The result is the next bytes that arrive, or none at the end."""

    channel: Any
    request: bytes
    deadline: float


class Pause(NamedTuple):
    """Waits."""

    seconds: float


T = TypeVar("T")
Steps = Generator[Union[Dial, Exchange, Pause], Any, T]
