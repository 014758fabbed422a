"""Tagged requests on one connection, with pings that distinguish a slow call from a hung server."""

from __future__ import annotations

import contextlib
from collections import deque
from time import monotonic
from typing import NamedTuple

from .._connection import Connection, Service
from .._errors import Error, UnavailableError, unexpected
from .._link import Call
from .._steps import Steps
from .._words import counted
from .protocol import BYE, PING
from .results import error_for

SERVICE = Service(is_store=True, is_entities=True)
_PING_TAG = "ping"
# How long a sender with a full socket waits for replies before it tries again, in seconds.
_SEND_INTERVAL = 0.001


class Reply(NamedTuple):
    """A server's reply. The `body` has the fields after `ok`, or an error's reason."""

    tag: str
    code: str
    body: str = ""

    def error(self) -> Error:
        return error_for(self.code, self.body)


class Exchange:
    """The requests of one connection. It outlives calls, so that many short calls notice a hung server too."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        # There is at most one for each request that was sent.
        self.replies: deque[Reply] = deque()
        self.unanswered = 0
        # The tags of sent calls whose callers have given up. Any thread may append one.
        self.abandoned: deque[int] = deque()
        self._is_sending = False
        self._silent_since = monotonic()
        self._pong_due: float | None = None

    def is_resumable(self) -> bool:
        """Returns whether an interrupted call has left no message half sent or half read."""
        return self.connection.channel.awaits_input and not self._is_sending

    def send(self, requests: list[bytes], call: Call) -> Steps[None]:
        """Sends requests, each of which gets one reply."""
        if not self.unanswered:
            self._silent_since = monotonic()
        self.unanswered += len(requests)
        yield from self._write(b"".join(map(counted, requests)), call)

    def send_cancels(self, call: Call) -> Steps[None]:
        """Lets the server drop the abandoned calls that are queries. Its replies are ignored, like those to pings."""
        if self.abandoned:
            tags = [self.abandoned.popleft() for _ in range(len(self.abandoned))]
            yield from self._write(b"".join([counted(f"cancel\t{_PING_TAG}\t{tag}") for tag in tags]), call)

    def poll(self, call: Call) -> None:
        """Sends cancels and receives, without waiting."""
        for steps in self.send_cancels(call), self.receive(monotonic(), call):
            for _ in steps:
                pass

    def say_goodbye(self) -> None:
        """Lets the server drop the results of this connection's calls. Never waits: they also expire."""
        if not self._is_sending:
            self._is_sending = True
            with contextlib.suppress(Error):
                next(self.connection.channel.send(counted(f"{BYE}\t0"), monotonic()), None)

    def receive(self, until: float, call: Call) -> Steps[None]:
        """Waits once for replies, and raises `UnavailableError` if the server hangs."""
        due = self._pong_due or self._silent_since + call.attempt_timeout / 2
        if (yield from self._read(min(until, due))) or monotonic() < due:
            return
        if self._pong_due is not None:
            raise UnavailableError("timed out")
        yield from self._write(counted(f"{PING}\t{_PING_TAG}"), call)
        self._pong_due = monotonic() + call.attempt_timeout

    def _write(self, frames: bytes, call: Call) -> Steps[None]:
        self._is_sending = True
        for _ in self.connection.channel.send(frames, call.attempt()):
            # A server stops reading from a client that does not read its replies.
            yield from self._read(monotonic() + _SEND_INTERVAL)
        self._is_sending = False

    def _read(self, until: float) -> Steps[bool]:
        if not (yield from self.connection.read_more(until)):
            return False
        self._silent_since, self._pong_due = monotonic(), None
        while (frame := self.connection.take_reply()) is not None:
            if b"\t" not in self.connection.accept(frame):
                raise unexpected(frame)
            reply = Reply(*frame.decode(errors="replace").split("\t", 2))
            if reply.tag != _PING_TAG:
                self.unanswered -= 1
                self.replies.append(reply)
        return True
