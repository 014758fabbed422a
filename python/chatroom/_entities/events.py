"""Follows the events of one entity, by long polling."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from time import monotonic
from typing import Any

from .._connection import Connection
from .._errors import TRANSIENT, InvalidError, UnavailableError, unexpected
from .._link import Link, Repeat
from .._steps import Steps
from .._stream import StreamCore
from . import wire
from .exchange import Exchange
from .protocol import EVENTS, OK
from .proxy import type_name

_POSITION = re.compile(r"([0-9]{1,20})@([!-~]*)")


@dataclass(frozen=True)
class EntityEvent:
    """An event that a handler published, as parsed JSON. The events of one entity have consecutive numbers."""

    number: int
    value: Any


class SubscriptionCore(StreamCore[EntityEvent]):
    """The events of one entity after a position: a number, and the name of the history in which it counts."""

    def __init__(self, link: Link, entity: type[Any] | str, key: str, after: int | str | None) -> None:
        super().__init__(link)
        # Empty until a server has named it.
        self._history = ""
        if isinstance(after, str) and (position := _POSITION.fullmatch(after)):
            after = int(position[1])
            self._history = position[2]
        try:
            self._head = f"{EVENTS}\tevents\t{type_name(entity)}\t{wire.name(key, 'key')}"
            if after is not None and (type(after) is not int or after < 0):
                raise wire.expected("an event's number, a subscription's position, 0 or None", after, "after")
        except wire.Mismatch as error:
            raise InvalidError(str(error)) from None
        # The number up to which events were received. `None` stands for the entity's latest event.
        self._after: int | None = after
        # Whether a server has said that it can't serve. From then on silence does not mean that there are no events,
        # so the open or next request is a probe, which a working server answers at once.
        self._is_probing = False
        self._exchange: Exchange | None = None

    def cancel(self) -> None:
        """Keeps a connection that waits for events."""
        if self._exchange is None or not self._exchange.is_resumable():
            super().cancel()

    def begin(self) -> Steps[None]:
        """Asks for the number of the latest event, if the subscription begins there."""
        while self._after is None:
            yield from self.link.retry(Repeat.FREELY, self._poll)

    def last(self) -> int:
        """Returns the number up to which all events were returned."""
        return self._received[0].number - 1 if self._received else self._after or 0

    def position(self) -> str:
        """Returns that number with its history."""
        return f"{self.last()}@{self._history}"

    def _fill(self, *, may_wait_longer: bool) -> Steps[None]:
        if self._received:
            # The call that received them may have been interrupted before it noted that.
            self._after = max(self._after or 0, self._received[-1].number)
        else:
            yield from self.link.retry(Repeat.FREELY, self._poll)

    def _poll(self, connection: Connection) -> Steps[None]:
        """Waits a while for the reply to a request, which then stays open for the next call."""
        if self._exchange is None or self._exchange.connection is not connection:
            self._exchange = Exchange(connection)
        exchange, call = self._exchange, self.link.call
        ends = min(call.deadline, monotonic() + self.held)
        while True:
            if not exchange.unanswered:
                yield from exchange.send([self._request()], call)
            while not exchange.replies:
                if self._is_probing and not call.left():
                    raise UnavailableError("it can't reach the entity")
                if not self._is_probing and monotonic() >= ends:
                    return
                yield from exchange.receive(call.deadline if self._is_probing else ends, call)
            reply = exchange.replies.popleft()
            if reply.code != OK and isinstance(error := reply.error(), TRANSIENT):
                self._is_probing = True
                raise error
            if self._is_probing:
                self._is_probing = False
            elif reply.code != OK:
                raise reply.error()
            elif self._accept(reply.body):
                return

    def _request(self) -> bytes:
        if self._is_probing:
            return f"{self._head}\tnow".encode()
        return f"{self._head}\t{'now' if self._after is None else self._after}@{self._history}".encode()

    def _accept(self, reply: str) -> bool:
        """Takes in a reply. Returns false if it has merely named the history, without waiting for events."""
        position, *texts = reply.split("\t")
        last, _, history = position.partition("@")
        is_answer = bool(texts) or not history or self._after is None
        try:
            numbered = enumerate(texts, int(last) - len(texts) + 1)
            self._received.extend([EntityEvent(number, json.loads(text)) for number, text in numbered])
        except ValueError:
            raise unexpected(reply.encode()) from None
        self._after, self._history = int(last), history or self._history
        return is_answer
