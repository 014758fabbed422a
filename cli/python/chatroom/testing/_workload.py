"""The calls of a run, from the user's workloads or from the handlers' annotations."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Sequence
from typing import Any

from .._entities import wire
from .._entities.definition import E, Handler, type_of
from .._entities.host import Types
from .._entities.proxy import Invocation, Sender
from ._values import NAMES, generate

# How often a workload may make no call, or a dataclass reject generated data, before that is an error.
_MAX_TRIES = 1000
_DEFAULT_PROBABILITY = 0.3


class Client:
    """Records a workload's calls. They run later and may overlap, so they return nothing here."""

    def __init__(self, types: Types) -> None:
        self._types = types
        self._calls: list[dict[str, Any]] = []

    def get(self, entity: type[E], key: str, *, caller: str = "") -> Sender[E]:
        """Returns an entity whose methods record calls: `client.get(Account, "ann").deposit(5)`."""
        return Sender(type_of(entity).cls, key, lambda call: self._record(call, caller))

    def generate(self, *entities: type[Any], caller: str = "") -> None:
        """Records a random call to one of these types, or to any, with arguments that fit the annotations."""
        kinds = [type_of(entity) for entity in entities] or list(self._types.values())
        public = [(kind, handler) for kind in kinds for handler in kind.handlers.values() if not handler.is_internal]
        if not public:
            raise TypeError(f"{', '.join(kind.name for kind in kinds)}: expected a handler that clients can call")
        kind, handler = random.choice(public)
        self._record(Invocation(kind.name, random.choice(NAMES), handler.name, _arguments(handler), handler), caller)

    def _record(self, call: Invocation, caller: str) -> None:
        if call.type not in self._types:
            raise TypeError(f"the application has no type {call.type}: expected {' or '.join(self._types)}")
        if self._types[call.type].handlers[call.handler].is_internal:
            raise TypeError(f"{call.type}.{call.handler} is internal: expected a handler that clients can call")
        arguments = json.loads(call.arguments)
        self._calls.append({"type": call.type, "key": call.key, "handler": call.handler, "arguments": arguments})
        if caller:
            self._calls[-1]["caller"] = wire.name(caller, "caller")


def make_calls(types: Types, workloads: Sequence[Callable[[Client], object]], count: int) -> list[dict[str, Any]]:
    """Returns at least `count` calls. Without workloads, all are generated from the annotations."""
    client, idle = Client(types), 0
    while (before := len(client._calls)) < count:
        workload = random.choice(workloads or [Client.generate])
        workload(client)
        idle = idle + 1 if len(client._calls) == before else 0
        if idle == _MAX_TRIES:
            raise ValueError(f"the workload {workload.__name__} makes no call: expected client.get(...).HANDLER(...)")
    return client._calls


def _arguments(handler: Handler) -> str:
    parameters = handler.parameters
    for _ in range(_MAX_TRIES):
        try:
            data = {
                name: generate(codec)
                for name, codec in parameters.codecs.items()
                if name not in parameters.defaults or random.random() >= _DEFAULT_PROBABILITY
            }
            text = wire.dumps(data, "arguments")
            handler.load_arguments(text)
            return text
        except (wire.Mismatch, RecursionError) as error:
            problem = str(error)
    raise ValueError(f"can't generate arguments for {handler.place} ({problem}): expected a @workload that calls it")
