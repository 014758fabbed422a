"""Calls to the line-based services: chats and agents."""

from __future__ import annotations

import re
from time import monotonic
from typing import NamedTuple

from ._connection import Connection
from ._errors import Error, InvalidError, unexpected
from ._link import Core, Link, Repeat
from ._pipeline import Caller
from ._request import Kind
from ._steps import Steps
from ._stream import StreamCore
from ._words import Words

_EVENT = re.compile(r"(delivered|up|down|gap) ([0-9]+)(?: (.*))?", re.DOTALL)


class Event(NamedTuple):
    """An event in a chat. `kind` is one of the following:

    - `delivered`: `text`, which `server` broadcast, was added to the watched server's message log.
    - `up`, `down`: `server` came up or went down.
    - `gap`: the watched server has missed `missed` messages from `server`.
    - `reconnected`: the events continue on a new connection. Messages have no sequence numbers to resume from, so some
      may be lost or duplicated at this point.
    """

    kind: str
    server: int | None = None
    text: str = ""
    missed: int = 0


def _event(line: bytes) -> Event | None:
    """Returns None for other lines, such as the reply to `alive`."""
    parts = _EVENT.fullmatch(line.decode(errors="replace"))
    if parts is None:
        return None
    if parts[1] == "gap":
        return Event("gap", int(parts[2]), missed=Words(line.rpartition(b" ")[2]).number())
    return Event(parts[1], int(parts[2]), parts[3] or "")


def _one_line(text: str) -> str:
    """Refuses a text whose second line would be another command."""
    first, newline, _ = text.partition("\n")
    if newline:
        raise InvalidError(f"a newline after {first[:40]!r}: expected one line")
    return text


def agent_name(name: str) -> str:
    """Refuses what can't be the name of an agent."""
    if name.split() != [name]:
        raise InvalidError(f"agent {name!r}: expected a name of one word")
    return name


class AgentCaller(Caller):
    """The messages to an agent."""

    def ask(self, message: str) -> Steps[str]:
        """Sends a one-line message, without leading or trailing whitespace, and returns the answer.

        The message is retried within a session, so it takes effect only once. If the server opens no session for
        this client, the message is not retried. Raises `UncertainError` if no answer arrives. An answer that begins
        with `error` raises `RejectedError`, unless it carries an error code.
        """
        line = _one_line(message).encode().strip()
        if line.startswith(b"agent ") or line in {b"codes", b"status"}:
            raise InvalidError(f"{message!r} is a command of the server: expected a message")
        kind = Kind.UNREPEATABLE if line.startswith(b"@grid") else Kind.WRITE
        return (yield from self._ask(kind, line)).decode(errors="replace")


class ChatCore(Core):
    """The commands of a chat."""

    def say(self, text: str) -> Steps[None]:
        """Broadcasts a line, without trailing whitespace.

        Returns once the line is in the server's log. In a totally ordered chat, it can then never be lost. Chats have
        no client sessions to detect duplicates, so the line is not retried, and `UncertainError` is raised if no
        confirmation arrives.
        """
        # A broadcast has no reply, but the next command waits for it.
        yield from self._ask(f"broadcast {_one_line(text)}\nalive\n", Repeat.NEVER, b"alive ")

    def log(self) -> Steps[str]:
        """Returns all messages in the server's log, joined by commas."""
        return (yield from self._ask("get\n", Repeat.FREELY, b"messages ")).decode(errors="replace")

    def alive(self) -> Steps[list[int]]:
        """Returns the ids of the servers that are up."""
        ids = yield from self._ask("alive\n", Repeat.FREELY, b"alive ")
        return [Words(word).number() for word in ids.split(b",")]

    def _ask(self, lines: str, repeat: Repeat, head: bytes) -> Steps[bytes]:
        reply = yield from self.link.ask(lines.encode(), repeat)
        if not reply.startswith(head):
            raise unexpected(reply)
        return reply[len(head) :]


class EventsCore(StreamCore[Event]):
    """The events of a chat."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._subscribed: Connection | None = None
        # When a silent server is probed, and then when it is given up. These outlast a cancelled
        # call, or a caller that always cancels early would stay with a dead server.
        self._probe_at: float | None = None
        self._give_up_at: float | None = None

    def cancel(self) -> None:
        """Keeps a connection that waits for events. Otherwise `reconnected` reports the loss."""
        connection = self._watching()
        if connection is None or not connection.channel.awaits_input:
            super().cancel()

    def subscribe(self, past: int) -> Steps[None]:
        """Begins to watch, and waits until the server has confirmed that."""

        def attempt(connection: Connection) -> Steps[list[Event]]:
            request = b"watch %d\nalive\n" % past if past else b"watch\nalive\n"
            deadline = self.link.call.attempt()
            events: list[Event] = [] if self._subscribed is None else [Event("reconnected")]
            while True:
                line = connection.accept((yield from connection.receive(request, deadline)))
                if line.startswith(b"alive "):
                    return events
                events.extend(filter(None, [_event(line)]))
                request = b""

        self._received.extend((yield from self.link.retry(Repeat.FREELY, attempt)))
        self._probe_at = None
        self._subscribed = self.link.connection

    def _watching(self) -> Connection | None:
        return self._subscribed if self.link.connection is self._subscribed else None

    def _fill(self, *, may_wait_longer: bool) -> Steps[None]:
        if self._received:
            return
        if (connection := self._watching()) is None:
            yield from self.subscribe(0)
            return
        try:
            if event := _event(connection.accept((yield from self._listen(connection)))):
                self._received.append(event)
        except Error:
            self.link.leave()
        self._probe_at = None

    def _listen(self, connection: Connection) -> Steps[bytes]:
        """Returns the next line, which is the reply to `alive` if nothing else comes."""
        if self._probe_at is None or not connection.channel.is_quiet():
            self._give_up_at, self._probe_at = None, monotonic() + self.held
        if self._give_up_at is not None:
            return (yield from connection.receive(b"", self._give_up_at))
        try:
            return (yield from connection.receive(b"", self._probe_at))
        except Error:
            if monotonic() < self._probe_at:
                raise
        self._give_up_at = monotonic() + self.link.call.timeout / 2
        return (yield from connection.receive(b"alive\n", self._give_up_at))
