"""The calls of the services that speak lines and have no sessions: chats and agents."""

from __future__ import annotations

import re
from collections import deque
from time import monotonic
from typing import NamedTuple

from ._connection import Connection, Service
from ._errors import Error, InvalidError, unexpected
from ._link import Core, Link, Repeat
from ._steps import Steps
from ._words import Words

_EVENT = re.compile(r"(delivered|up|down|gap) ([0-9]+)(?: (.*))?", re.DOTALL)


class Event(NamedTuple):
    """What happens in a chat. `kind` is one of these:

    - `delivered`: `text`, which `server` broadcast, was added to the log.
    - `up`, `down`: `server` came up or went down.
    - `gap`: the watched server has missed `missed` texts of `server`.
    - `reconnected`: the events continue on a new connection. Texts have no numbers from which to
      resume, so some may be missing or come again here.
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


def agent(name: str) -> Service:
    """Returns the service of an agent."""
    if name.split() != [name]:
        raise InvalidError(f"agent {name!r}: expected a name of one word")
    return Service(agent=name)


class AgentCore(Core):
    """The messages to an agent."""

    def ask(self, message: str) -> Steps[str]:
        """Sends a message of one line, without white space at its ends, and returns the answer.

        Agents have no sessions, so it is sent once: without an answer this raises
        `UncertainError`. An answer that begins with `error` is a `RejectedError`.
        """
        line = _one_line(message).encode().strip()
        if line.startswith(b"agent ") or line in {b"codes", b"status"}:
            raise InvalidError(f"{message!r} is a command of the server: expected a message")
        return (yield from self.link.ask(line + b"\n", Repeat.NEVER)).decode(errors="replace")


class ChatCore(Core):
    """The commands of a chat."""

    def say(self, text: str) -> Steps[None]:
        """Broadcasts a line, without white space at its end.

        Returns once it is in the server's log, which in total order means that it is never lost.
        Chats have no sessions, so it is sent once: without a confirmation this raises
        `UncertainError`.
        """
        # A broadcast has no reply, but the next command waits for it.
        yield from self._ask(f"broadcast {_one_line(text)}\nalive\n", Repeat.NEVER, b"alive ")

    def log(self) -> Steps[str]:
        """Returns all texts in the server's log, joined by commas."""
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


class EventsCore(Core):
    """The events of a chat."""

    held = 1.0

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        # What arrived while the watch began: the past events, of which a server keeps 10,000.
        self._received: deque[Event] = deque()
        self._subscribed: Connection | None = None

    def cancel(self) -> None:
        """Keeps a connection that watches, so that no event is lost."""
        if self.link.connection is not self._subscribed:
            super().cancel()

    def subscribe(self, past: int) -> Steps[None]:
        """Begins to watch, and waits until the server has confirmed that."""

        def attempt(connection: Connection) -> Steps[deque[Event]]:
            request = b"watch %d\nalive\n" % past if past else b"watch\nalive\n"
            deadline = self.link.call.attempt()
            events: deque[Event] = deque()
            while True:
                line = connection.accept((yield from connection.receive(request, deadline)))
                if line.startswith(b"alive "):
                    return events
                events.extend(filter(None, [_event(line)]))
                request = b""

        self._received = yield from self.link.retry(Repeat.FREELY, attempt)
        self._subscribed = self.link.connection

    def poll(self) -> Steps[Event | None]:
        """Returns the next event, or None if there was none for about a second.

        That second is added to the time limit.
        """
        if self._received:
            return self._received.popleft()
        if self.link.connection is None:
            yield from self.subscribe(0)
            return Event("reconnected")
        try:
            return _event((yield from self._listen(self.link.connection)))
        except Error:
            self.link.leave()
            return None

    def _listen(self, connection: Connection) -> Steps[bytes]:
        """Returns the next line, which is the reply to `alive` if nothing else comes."""
        silent_at = monotonic() + self.held
        try:
            line = yield from connection.receive(b"", silent_at)
        except Error:
            if monotonic() < silent_at:
                raise
            line = yield from connection.receive(b"alive\n", silent_at + self.link.call.timeout / 2)
        return connection.accept(line)
