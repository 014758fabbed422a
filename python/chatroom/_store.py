"""The calls of the replicated key-value store."""

from __future__ import annotations

import math
import os
from dataclasses import dataclass
from typing import NamedTuple

from ._errors import Error, UncertainError, unexpected
from ._pipeline import Caller
from ._request import Kind
from ._steps import Steps
from ._words import Data, Words, command, counted


class Stat(NamedTuple):
    """A value, and the revision at which it was written."""

    value: bytes
    revision: int


@dataclass(frozen=True)
class Lock:
    """A lock that `try_lock` has acquired. `owner` is the key's value, which is unique.

    `token` is the fencing token, which is higher than that of every earlier holder. A resource
    outside the store is safe from a stalled holder if the resource refuses tokens below the highest it has seen.
    """

    key: Data
    owner: str
    seconds: float
    token: int


def _millis(seconds: float) -> int:
    return math.ceil(seconds * 1000)


class Txn:
    """A transaction: a set of conditions, and writes that are applied atomically if all conditions hold.

    It has 1 to 128 conditions and writes in total, and may write each key at most once. Each method returns `self`.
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

    def if_revision(self, key: Data, revision: int) -> Txn:
        """Requires that a key was last written at this revision. Revision 0 requires that the key has no value."""
        self._conditions.append(command(b"rev", key) + b" %d" % revision)
        return self

    def if_locked(self, lock: Lock) -> Txn:
        """Requires that a lock is still held."""
        return self.if_equal(lock.key, lock.owner)

    def put_with_ttl(self, key: Data, value: Data, seconds: float) -> Txn:
        """Sets a key that is deleted after a TTL of 0.1 s to one day, unless it is written again."""
        self._writes.append(command(b"ttl %d" % _millis(seconds), key, value))
        return self

    def put(self, key: Data, value: Data) -> Txn:
        """Sets the value of a key."""
        self._writes.append(command(b"put", key, value))
        return self

    def hold(self, lease: int, key: Data, value: Data) -> Txn:
        """Sets a key and attaches it to a lease, so that the key is deleted when the lease ends."""
        self._writes.append(command(b"hold %d" % lease, key, value))
        return self

    def delete(self, key: Data) -> Txn:
        """Deletes a key."""
        self._writes.append(command(b"delete", key))
        return self

    def __bytes__(self) -> bytes:
        return self._command(b"txn")

    def _command(self, head: bytes) -> bytes:
        return b" ".join([head, *self._conditions, *self._writes])


class StoreCaller(Caller):
    """The store's commands."""

    def get(self, key: Data) -> Steps[bytes | None]:
        """Returns the value of a key, or None."""
        words = Words((yield from self._read(command(b"get", key))))
        return words.counted() if words.expect(b"value", b"none") == b"value" else None

    def put(self, key: Data, value: Data) -> Steps[None]:
        """Sets the value of a key, and detaches the key from any lease."""
        yield from self._decide(command(b"put", key, value))

    def stat(self, key: Data) -> Steps[Stat | None]:
        """Returns the value of a key with its revision, or None."""
        words = Words((yield from self._read(command(b"stat", key))))
        if words.expect(b"stat", b"none") == b"none":
            return None
        return Stat(revision=words.number(), value=words.counted())

    def put_with_ttl(self, key: Data, value: Data, seconds: float) -> Steps[None]:
        """Sets a key that is deleted after a TTL of 0.1 s to one day, unless it is written again."""
        yield from self.txn(Txn().put_with_ttl(key, value, seconds))

    def cas(self, key: Data, old: Data, new: Data) -> Steps[bool]:
        """Sets a key if its current value is `old`. Returns whether the key was set."""
        return self._decide(command(b"cas", key, old, new))

    def create(self, key: Data, value: Data) -> Steps[bool]:
        """Sets a key if it does not exist. Returns whether the key was created."""
        return self._decide(command(b"cas", key) + command(b" -", value))

    def delete(self, key: Data) -> Steps[bool]:
        """Deletes a key. Returns whether it had a value."""
        return self._decide(command(b"delete", key))

    def delete_if(self, key: Data, old: Data) -> Steps[bool]:
        """Deletes a key if its value is `old`. Returns whether the key was deleted."""
        return self._decide(command(b"cad", key, old))

    def txn(self, txn: Txn) -> Steps[bool]:
        """Applies all writes atomically if all conditions hold. Returns whether the writes were applied."""
        return self._decide(bytes(txn))

    def commit(self, txn: Txn) -> Steps[int | None]:
        """Like `txn`, but returns the revision of the writes, or None if a condition fails."""
        reply = yield from self._change(txn._command(b"commit"))
        try:
            return None if reply == b"differs" else Words(reply).named(b"revision")
        except Error as error:
            raise UncertainError(str(error)) from None

    def try_lock(self, key: Data, seconds: float) -> Steps[Lock | None]:
        """Acquires a lock that expires `seconds` after its last renewal. Returns None if the key exists."""
        owner = os.urandom(16).hex()
        token = yield from self.commit(Txn().if_absent(key).put_with_ttl(key, owner, seconds))
        return None if token is None else Lock(key, owner, seconds, token)

    def renew_lock(self, lock: Lock) -> Steps[bool]:
        """Restarts a lock's TTL. Returns False if the lock has been lost."""
        return self.txn(Txn().if_locked(lock).put_with_ttl(lock.key, lock.owner, lock.seconds))

    def unlock(self, lock: Lock) -> Steps[bool]:
        """Releases a lock. Returns False if it had already been lost."""
        return self.delete_if(lock.key, lock.owner)

    def lease(self, seconds: float) -> Steps[int]:
        """Creates a lease with a TTL of 0.1 s to one day, and returns its id, which any client can use.

        The lease lasts at least that long after its last renewal. Once it ends, calls that use it raise `ExpiredError`.
        """
        reply = yield from self._change(b"lease %d" % _millis(seconds))
        return Words(reply).named(b"lease")

    def hold(self, lease: int, key: Data, value: Data) -> Steps[None]:
        """Sets a key and attaches it to a lease, so that the key is deleted when the lease ends."""
        yield from self._decide(command(b"hold %d" % lease, key, value))

    def renew(self, lease: int) -> Steps[None]:
        """Restarts a lease's TTL."""
        yield from self._decide(b"renew %d" % lease)

    def revoke(self, lease: int) -> Steps[None]:
        """Ends a lease now, which deletes its keys."""
        yield from self._decide(b"revoke %d" % lease)

    def revision(self) -> Steps[int]:
        """Returns the revision of the latest change, which a watch can start after."""
        return Words((yield from self._read(b"revision"))).named(b"revision")

    def command(self, *words: Data) -> Steps[bytes]:
        """Sends a raw command in the client's session, so that it takes effect once, and returns the reply."""
        return self._change(b" ".join(map(counted, words)))

    def page(self, *prefix_and_after: Data) -> Steps[tuple[list[tuple[bytes, bytes]], bool]]:
        """Returns the pairs of one `scan`, and whether there are more."""
        words = Words((yield from self._read(command(b"scan", *prefix_and_after))))
        count, total = words.named(b"pairs"), words.named(b"of")
        return [(words.counted(), words.counted()) for _ in range(count)], 0 < count < total

    def _read(self, query: bytes) -> Steps[bytes]:
        return self._ask(Kind.READ, query)

    def _decide(self, change: bytes) -> Steps[bool]:
        reply = yield from self._change(change)
        if reply not in {b"ok", b"differs", b"none"}:
            raise UncertainError(str(unexpected(reply)))
        return reply == b"ok"

    def _change(self, change: bytes) -> Steps[bytes]:
        return self._ask(Kind.WRITE, change)
