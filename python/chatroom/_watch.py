"""Watches the store for changes, through a subscription."""

from __future__ import annotations

from time import monotonic
from typing import NamedTuple

from ._channel import check_deadline
from ._connection import Connection
from ._errors import Error, ExpiredError
from ._link import Call, Link, Repeat
from ._steps import Steps
from ._stream import StreamCore
from ._words import Data, Words, command, counted

# The longest that a server is asked to wait, in seconds, or three time limits if that is less. A
# longer wait makes an idle watch cheaper, but a server that hangs is noticed only after the wait.
_MAX_WAIT = 30.0


class Change(NamedTuple):
    """A key that was written, or deleted if `value` is None.

    All changes caused by one transaction, or by the end of one lease, have the same revision.
    """

    revision: int
    key: bytes
    value: bytes | None


class WatchCore(StreamCore[Change]):
    """The changes to keys with a prefix."""

    def __init__(self, link: Link, prefix: Data, after: int) -> None:
        super().__init__(link)
        self._prefix = prefix
        # The revision up to which changes were received.
        self._after = after
        # How long the server may wait before it replies. It doubles while nothing changes, as the
        # server's own wait for a subscription does.
        self._wait = self.held
        # The connection that owes a reply, and when its server is given up.
        self._waits_on: Connection | None = None
        self._reply_due = 0.0

    def __getstate__(self) -> dict[str, object]:
        # A socket can't be copied, even if it is closed.
        return {**self.__dict__, "_waits_on": None}

    def cancel(self) -> None:
        """Keeps a connection that waits for changes."""
        connection = self.link.connection
        if not (connection and connection is self._waits_on and connection.channel.awaits_input):
            super().cancel()

    def revision(self) -> int:
        """Returns the revision up to which all changes were returned."""
        return self._received[0].revision - 1 if self._received else self._after

    def _fill(self, *, may_wait_longer: bool) -> Steps[None]:
        if self._received:
            # The call that received them may have been interrupted before it noted that.
            self._after = max(self._after, self._received[-1].revision)
            return
        ends = monotonic() + self.held
        while connection := self.link.connection:
            try:
                yield from self._listen(connection, ends, may_wait_longer=may_wait_longer)
            except ExpiredError:
                raise
            except Error:
                self.link.leave()
                if may_wait_longer:
                    self.link.call = Call(self.link.call.timeout, self.held)
                break
            if self._received or monotonic() >= ends:
                return
        yield from self._poll()
        # While the caller is busy, only a subscription keeps up with the changes to other keys.
        if connection := self.link.connection:
            try:
                yield from self._subscribe(connection)
            except Error:
                self.link.leave()

    def _poll(self) -> Steps[None]:
        """Waits only briefly, and so finds a server that works within the time limit."""
        request = self._request(b"wait %d watch" % int(self.held * 1000))
        self._handle((yield from self.link.ask(request, Repeat.FREELY)))

    def _subscribe(self, connection: Connection) -> Steps[None]:
        self._wait = min(2 * self.held, self._max_wait())
        head = b"wait %d subscribe" % int(self._max_wait() * 1000)
        self._reply_due = Call(self.link.call.timeout, self._wait).attempt()
        yield from connection.channel.send(self._request(head), self.link.call.attempt())
        self._waits_on = connection

    def _listen(self, connection: Connection, ends: float, *, may_wait_longer: bool) -> Steps[None]:
        """Waits for a reply to a subscription, which goes on if the call `ends` first."""
        if self._waits_on is not connection:
            yield from self._subscribe(connection)
        while (reply := connection.take_reply()) is None:
            until = self._reply_due if may_wait_longer and not self.is_shared else ends
            if not (yield from connection.read_more(min(until, self._reply_due))):
                check_deadline(self._reply_due)
                if monotonic() >= until:
                    return
        self._waits_on = None
        self._handle(connection.accept(reply))
        self._take_pushed(connection)

    def _take_pushed(self, connection: Connection) -> None:
        """Handles the further replies that have arrived, and expects the next."""
        try:
            while (reply := connection.take_reply()) is not None:
                self._handle(reply)
        except Error:
            # The changes so far come first. If the error lasts, the next connection gets it too.
            self.link.leave()
        else:
            self._reply_due = Call(self.link.call.timeout, self._wait).attempt()
            self._waits_on = connection

    def _max_wait(self) -> float:
        return max(self.held, min(3 * self.link.call.timeout, _MAX_WAIT))

    def _request(self, head: bytes) -> bytes:
        return counted(command(b"%b %d" % (head, self._after), self._prefix))

    def _handle(self, reply: bytes) -> None:
        words = Words(reply)
        after = words.named(b"changes")
        changes = [_change(words) for _ in range(words.number())]
        self._received.extend(changes)
        self._after = after
        self._wait = min(2 * (self.held if changes else self._wait), self._max_wait())


def _change(words: Words) -> Change:
    revision, kind, key = words.number(), words.expect(b"put", b"delete"), words.counted()
    return Change(revision, key, words.counted() if kind == b"put" else None)
