"""The calls of a run, from the user's workloads or from the handlers' annotations."""

from __future__ import annotations

import inspect
import random
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from .._entities import protocol, wire
from .._entities.codec import marks
from .._entities.definition import E, EntityType, Handler, type_of
from .._entities.host import Types
from .._entities.proxy import Invocation, Sender
from .._entities.warning import NamedWarning
from ._values import NAMES, generate

# How often a workload may make no call, or a dataclass reject generated data, before that is an error.
_MAX_TRIES = 1000
_DEFAULT_PROBABILITY = 0.3
# For how many calls a session counts.
_SESSION_CALLS = 4
# A plan keeps no space before a call's arguments, so this member stands for `protocol.TYPED` there.
_TYPED = "$typed"


class Client:
    """Records a workload's calls. They run later and may overlap, so they return nothing here."""

    def __init__(self, types: Types) -> None:
        self._types = types
        # The calls, waits and sessions, and for how many calls they count.
        self._steps: list[dict[str, Any]] = []
        self._count = 0

    def get(self, entity: type[E], key: str, *, caller: str = "") -> Sender[E]:
        """Returns a proxy whose methods record calls: `client.get(Account, "ann").deposit(5)`."""
        return Sender(type_of(entity).cls, key, lambda call: self._record(call.from_client(), caller))

    def generate(self, *entities: type[Any], caller: str = "") -> None:
        """Records a random call to one of these types, or to any, with arguments that fit the annotations.

        A test without a workload makes only generated calls. Their keys are `ann`, `bob` and `cat`, and one number or
        string in ten is an edge value:

        - A `str` is one of the keys, so that it can name an entity. Its edge values are empty, blank, capitalised,
          not ASCII, 300 characters long, or have control characters.
        - An `int` is 1 to 10, with the edge values 0, -1, 100, `2**31`, `2**63 - 1` and `-2**63`.
        - A `float` is 0.1, 0.5, 1, 2.5 or 10, with the edge values 0, -1, 1e-9 and 1e18.
        - Dates, times, durations, decimals, UUIDs and bytes have a few values each, with dates in January 2030.
          Their edge values include 1970, a leap day, a negative duration and 0.001.
        - A `bool`, `Literal`, enum or union takes each alternative, and a collection has up to 3 items.
        - A dataclass has fields that its `__post_init__` accepts.
        - A parameter with `Any` or no annotation gets an `int` or a `str`.
        """
        self._record(random_call(self._types, entities), caller)

    def wait(self, seconds: float | timedelta) -> None:
        """Lets this much simulated time pass before subsequent calls. Timers fire in the meantime."""
        self._steps.append({"wait": wire.milliseconds(seconds, "wait")})

    def _record(self, call: Invocation, caller: str) -> None:
        self._steps.append(describe_call(self._types, call, caller))
        self._count += 1


def make_calls(types: Types, workloads: Sequence[Callable[..., object]], count: int) -> list[dict[str, Any]]:
    """Returns at least `count` calls, or sessions in their place. Without workloads, all are generated."""
    client, idle = Client(types), 0
    names = {workload: name for name, workload in sessions_by_name(workloads).items()}
    while (before := client._count) < count:
        workload = random.choice(workloads or [Client.generate])
        if workload in names:
            client._steps.append({"session": names[workload]})
            client._count += _SESSION_CALLS
        else:
            workload(client)
        idle = idle + 1 if client._count == before else 0
        if idle == _MAX_TRIES:
            raise ValueError(f"the workload {workload.__name__} makes no call: expected client.get(...).HANDLER(...)")
    return client._steps


def add_generated(
    steps: list[dict[str, Any]], types: Types, known: Types, warn: Callable[[NamedWarning], None]
) -> list[dict[str, Any]]:
    """Mixes calls to the other `types` into the steps of workloads that know only some."""
    others = [kind for name, kind in types.items() if name not in known]
    public = _public_handlers(others)
    client = Client(types)
    for step in steps:
        if "wait" not in step and random.random() < len(others) / len(types) and public:
            kind, handler = random.choice(public)
            try:
                client._record(_call_of(kind, handler), "")
            except (TypeError, ValueError):
                # Nobody can add a workload to the old version any more.
                place = f"{kind.name}.{handler.name}"
                text = f"no workload calls the old code's {place}, and its arguments can't be generated"
                warn(NamedWarning("old-code-not-called", place, text))
        client._steps.append(step)
    return client._steps


def sessions_by_name(workloads: Sequence[Callable[..., object]]) -> dict[str, Callable[..., object]]:
    """Returns the `async def` workloads, by the names under which plans list them."""
    named: dict[str, Callable[..., object]] = {}
    for workload in filter(inspect.iscoroutinefunction, workloads):
        name = workload.__name__
        while name in named:
            name += "'"
        named[name] = workload
    return named


def random_call(types: Types, entities: Sequence[type[Any]]) -> Invocation:
    """Returns a call to one of `entities`, or to any type, with arguments that fit the annotations."""
    kinds = [type_of(entity) for entity in entities] or list(types.values())
    public = _public_handlers(kinds)
    if not public:
        raise TypeError(f"{', '.join(kind.name for kind in kinds)}: expected a handler that clients can call")
    return _call_of(*random.choice(public))


def _public_handlers(kinds: Sequence[EntityType]) -> list[tuple[EntityType, Handler]]:
    return [(kind, handler) for kind in kinds for handler in kind.handlers.values() if not handler.is_internal]


def _call_of(kind: EntityType, handler: Handler) -> Invocation:
    return Invocation(kind.name, random.choice(NAMES), handler.name, _arguments(handler), handler)


def describe_call(types: Types, call: Invocation, caller: str) -> dict[str, Any]:
    """Checks that a client can make a call, and returns it as the simulator reads it."""
    if call.type not in types:
        raise TypeError(f"the application has no type {call.type}: expected {' or '.join(types)}")
    if types[call.type].handlers[call.handler].is_internal:
        raise TypeError(f"{call.type}.{call.handler} is internal: expected a handler that clients can call")
    arguments = marks.loads(call.arguments, "arguments")
    if call.arguments.startswith(protocol.TYPED):
        arguments[_TYPED] = True
    step = {"type": call.type, "key": call.key, "handler": call.handler, "arguments": arguments}
    if caller:
        step["caller"] = wire.name(caller, "caller")
    return step


def as_sent(text: str) -> str:
    """Returns the arguments of a call that `describe_call` has described, as a real client sends them."""
    if _TYPED not in text or not (arguments := marks.loads(text, "arguments")).pop(_TYPED, False):
        return text
    return protocol.TYPED + marks.dumps(arguments, "arguments")[1:]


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
