"""The calls of the replicated key-value store."""

from __future__ import annotations

import math
from typing import NamedTuple

from ._errors import Error, ExpiredError, RejectedError, UncertainError, unexpected
from ._link import Core, Link, Repeat
from ._steps import Steps
from ._stream import StreamCore
from ._words import Data, Words, command, counted


class Change(NamedTuple):
    """A key that was written, or deleted if `value` is None.

    All changes of a transaction, or of a lease's end, have the same revision.
    """

    revision: int
    key: bytes
    value: bytes | None


class Txn:
    """Conditions, and the writes that are made at once if all of them hold.

    It has 1 to 128 steps, which write each key at most once. Each method returns the transaction.
    """

    def __init__(self) -> None:
        self._conditions: list[bytes] = []
        self._writes: list[bytes] = []

    def if_equal(self, key: Data, value: Data) -> Txn:
        """Requires that a key has this value."""
        self._conditions.append(command(b"is", key, value))
        return self

    def if_absent(self, key: Data) -> Txn:
        """Requires that a key has no value."""
        self._conditions.append(command(b"absent", key))
        return self

    def put(self, key: Data, value: Data) -> Txn:
        """Sets the value of a key."""
        self._writes.append(command(b"put", key, value))
        return self

    def hold(self, lease: int, key: Data, value: Data) -> Txn:
        """Sets the value of a key, which is deleted when the lease ends."""
        self._writes.append(command(b"hold %d" % lease, key, value))
        return self

    def delete(self, key: Data) -> Txn:
        """Deletes a key."""
        self._writes.append(command(b"delete", key))
        return self

    def __bytes__(self) -> bytes:
        return b" ".join([b"txn", *self._conditions, *self._writes])


class StoreCore(Core):
    """The store's commands, and the session in which changes take effect once."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._session: int | None = None
        # The number of the last command.
        self._number = 0

    def __getstate__(self) -> dict[str, object]:
        # A copy would reuse the numbers of the original's commands, and get their replies.
        return {**self.__dict__, "_session": None}

    def forget(self) -> None:
        """Gives up the session too."""
        super().forget()
        self._session = None

    def get(self, key: Data) -> Steps[bytes | None]:
        """Returns the value of a key, or None."""
        words = Words((yield from self._read(command(b"get", key))))
        return words.counted() if words.expect(b"value", b"none") == b"value" else None

    def put(self, key: Data, value: Data) -> Steps[None]:
        """Sets the value of a key, which then belongs to no lease."""
        yield from self._decide(command(b"put", key, value))

    def cas(self, key: Data, old: Data, new: Data) -> Steps[bool]:
        """Sets the value of a key if it is `old`. Returns whether it was."""
        return self._decide(command(b"cas", key, old, new))

    def create(self, key: Data, value: Data) -> Steps[bool]:
        """Sets the value of a key if it has none. Returns whether it had none."""
        return self._decide(command(b"cas", key) + command(b" -", value))

    def delete(self, key: Data) -> Steps[bool]:
        """Deletes a key. Returns whether it had a value."""
        return self._decide(command(b"delete", key))

    def delete_if(self, key: Data, old: Data) -> Steps[bool]:
        """Deletes a key if its value is `old`. Returns whether it was."""
        return self._decide(command(b"cad", key, old))

    def txn(self, txn: Txn) -> Steps[bool]:
        """Makes all writes at once if all conditions hold. Returns whether they did."""
        return self._decide(bytes(txn))

    def lease(self, seconds: float) -> Steps[int]:
        """Begins a lease of 0.1 s to a day, and returns its id, which any client can use.

        It ends no earlier than that after it was last renewed; from then on, calls that use it
        raise `ExpiredError`.
        """
        reply = yield from self._change(b"lease %d" % math.ceil(seconds * 1000))
        return Words(reply).named(b"lease")

    def hold(self, lease: int, key: Data, value: Data) -> Steps[None]:
        """Sets the value of a key, which is deleted when the lease ends."""
        yield from self._decide(command(b"hold %d" % lease, key, value))

    def renew(self, lease: int) -> Steps[None]:
        """Lets the time of a lease begin again."""
        yield from self._decide(b"renew %d" % lease)

    def revoke(self, lease: int) -> Steps[None]:
        """Ends a lease now, which deletes its keys."""
        yield from self._decide(b"revoke %d" % lease)

    def revision(self) -> Steps[int]:
        """Returns the number of the last change, after which one can watch."""
        return Words((yield from self._read(b"revision"))).named(b"revision")

    def command(self, *words: Data) -> Steps[bytes]:
        """Sends any command in the session, so that it takes effect once, and returns the reply."""
        return self._change(b" ".join(map(counted, words)))

    def page(self, *prefix_and_after: Data) -> Steps[tuple[list[tuple[bytes, bytes]], bool]]:
        """Returns the pairs of one `scan`, and whether there are more."""
        words = Words((yield from self._read(command(b"scan", *prefix_and_after))))
        count, total = words.named(b"pairs"), words.named(b"of")
        return [(words.counted(), words.counted()) for _ in range(count)], 0 < count < total

    def _read(self, query: bytes) -> Steps[bytes]:
        return self.link.ask(counted(query), Repeat.FREELY)

    def _decide(self, change: bytes) -> Steps[bool]:
        reply = yield from self._change(change)
        if reply not in {b"ok", b"differs", b"none"}:
            raise UncertainError(str(unexpected(reply)))
        return reply == b"ok"

    def _change(self, change: bytes) -> Steps[bytes]:
        # `expired` is said of the session, or of a lease in the command.
        try:
            return (yield from self._in_session(change))
        except ExpiredError as error:
            if self.link.call.is_in_doubt:
                raise (yield from self._resolve(error)) from None
        self._session = None
        try:
            return (yield from self._in_session(change))
        except ExpiredError as error:
            raise (yield from self._resolve(error)) from None

    def _resolve(self, expired: ExpiredError) -> Steps[Error]:
        """A session that is gone has forgotten whether an earlier attempt took effect."""
        try:
            if self.link.call.is_in_doubt:
                # This writes nothing, and only shows whether the session is still there.
                yield from self._in_session(b"txn absent x")
        except Error:
            self._session = None
            return UncertainError(str(expired))
        return expired

    def _in_session(self, change: bytes) -> Steps[bytes]:
        if self._session is None:
            self._number = 0
            self._session = Words((yield from self._read(b"session"))).named(b"session")
        self._number += 1
        request = counted(b"@%d %d %b" % (self._session, self._number, change))
        try:
            return (yield from self.link.ask(request, Repeat.IN_SESSION))
        except RejectedError:
            # A new group of an earlier release may have given the id to somebody else.
            self._session = None
            raise


class WatchCore(StreamCore[Change]):
    """The changes to keys with a prefix."""

    def __init__(self, link: Link, prefix: Data, after: int) -> None:
        super().__init__(link)
        self._prefix = prefix
        # The revision up to which changes were received.
        self._after = after

    def revision(self) -> int:
        """Returns the revision up to which all changes were returned."""
        return self._received[0].revision - 1 if self._received else self._after

    def _fill(self) -> Steps[None]:
        if self._received:
            # The call that received them may have been interrupted before it noted that.
            self._after = max(self._after, self._received[-1].revision)
            return
        query = counted(command(b"watch %d" % self._after, self._prefix))
        words = Words((yield from self.link.ask(query, Repeat.FREELY)))
        after = words.named(b"changes")
        changes = [_change(words) for _ in range(words.number())]
        self._received.extend(changes)
        self._after = after


def _change(words: Words) -> Change:
    revision, kind, key = words.number(), words.expect(b"put", b"delete"), words.counted()
    return Change(revision, key, words.counted() if kind == b"put" else None)
