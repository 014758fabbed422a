"""The client-facing side of the servers: admits calls, stores results by idempotency key, and waits for replies."""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from fractions import Fraction

from ..._errors import Error, ExpiredError, FullError, RejectedError
from ..._steps import Steps, sleep
from .. import protocol
from ..calls import Message
from ..definition import EntityType
from ..results import NotFoundError, error_for
from .agenda import Agenda
from .entity import Address, Call
from .queues import AGAIN
from .search import Indexes
from .servers import Servers

# The clock follows a client that waits in steps of this many milliseconds.
_STEP = 10


@dataclass
class _Kept:
    fingerprint: str
    reply: Future[str]
    # When it was last asked for, or has ended.
    used: int


def _fingerprint(handler: str, arguments: str) -> str:
    """Spells a call in one way, whatever the order of its fields and the form of its numbers."""
    ordered = json.dumps([handler, json.loads(arguments)], sort_keys=True)
    return repr(json.loads(ordered, parse_int=Fraction, parse_float=Fraction))


class Frontend:
    """A reply is the JSON of a result, or an `Error`. `retention` is in milliseconds."""

    def __init__(self, servers: Servers, agenda: Agenda, retention: int) -> None:
        self.servers, self.agenda, self._retention = servers, agenda, retention
        self._kept: dict[tuple[Address, str, str], _Kept] = {}
        self.indexes = Indexes()

    def kind(self, name: str) -> EntityType:
        """Returns the type with this name."""
        types = self.servers.code.types
        if name not in types:
            raise NotFoundError(f"there is no entity type {name!r}: expected {' or '.join(types) or 'none'}")
        return types[name]

    def admit(self, message: Message, origin: str) -> Future[str]:
        """Runs a `call` or `submit` with all that it sets off, unless it is a repetition."""
        type_name, entity_key, name, arguments = message.fields
        caller, trace = message.lineage
        address, key = (type_name, entity_key), message.idempotency_key
        handler = self.kind(type_name).handlers.get(name)
        is_query = handler is not None and handler.is_query
        with self.agenda.turn():
            self.agenda.raise_error()
            kept = _Kept(_fingerprint(name, arguments), Future(), self.agenda.now)
            identity = None if key is None or (is_query and message.verb == protocol.CALL) else (address, caller, key)
            if identity and (earlier := self._find(identity)):
                if earlier.fingerprint != kept.fingerprint:
                    problem = "the idempotency key was used for another call"
                    raise RejectedError(f"{problem}: expected the same handler and arguments")
                earlier.used = self.agenda.now
                return earlier.reply

            def finish(code: str, result: str) -> None:
                kept.used = self.agenda.now
                if code == protocol.OK:
                    kept.reply.set_result(result)
                else:
                    kept.reply.set_exception(self._error(origin, code, result))

            task = self.servers.task(address, origin, name, arguments, caller, trace)
            # A query overtakes the mailbox, unless it can't run now.
            code, result = self.servers.query(task._replace(origin=protocol.QUERY)) if is_query else (AGAIN, "")
            if code != AGAIN:
                finish(code, result)
            elif len(self.servers.entities[address].mailbox) >= protocol.MAX_MAILBOX:
                raise FullError(f"{protocol.MAX_MAILBOX} calls already wait for the key {entity_key!r}: expected fewer")
            else:
                self.servers.enqueue(Call(task, finish))
            if identity:
                self._kept[identity] = kept
            self.agenda.settle()
            return kept.reply

    def earlier(self, address: Address, caller: str, key: str) -> Future[str]:
        """Returns the reply to the call with an idempotency key."""
        self.kind(address[0])
        if (kept := self._find((address, caller, key))) is None:
            raise ExpiredError(f"{address[0]}({address[1]!r}) knows no call of this caller with the id {key!r}")
        return kept.reply

    def wait(self, is_done: Callable[[], bool], seconds: float) -> Steps[None]:
        """Lets time pass at its real pace, as on servers, so that the test's other threads and tasks can act."""
        begin = self.agenda.now
        while not is_done() and self.agenda.now - begin < seconds * 1000:
            # Clients that wait together share their steps.
            end = self.agenda.now + _STEP
            yield from sleep(_STEP / 1000)
            with self.agenda.turn():
                if not is_done():
                    self.agenda.advance(max(0, end - self.agenda.now))

    def _find(self, identity: tuple[Address, str, str]) -> _Kept | None:
        kept = self._kept.get(identity)
        is_expired = kept is not None and kept.reply.done() and self.agenda.now - kept.used > self._retention
        return None if is_expired else kept

    def _error(self, origin: str, code: str, reason: str) -> Error:
        error = error_for(code, reason)
        if origin == protocol.CLIENT and code == protocol.FAILED and self.agenda.errors:
            # The exception of the run that has just ended reaches the test in the form that a client knows.
            error.__cause__ = self.agenda.errors.pop(0)
        return error
