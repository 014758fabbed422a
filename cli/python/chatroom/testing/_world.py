"""What an invariant sees at the end of a run."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from .._entities.definition import Handler, type_of
from .._entities.protocol import OK

T = TypeVar("T")


@dataclass(frozen=True)
class Call:
    """A client's call, and its result. A call that the client had to repeat is one call."""

    key: str
    handler: str
    arguments: dict[str, Any]
    """Every argument by name, including defaults."""
    code: str
    """`ok`, or an error's code such as `refused`."""
    value: Any
    """The handler's reply, or None after an error."""
    error: str
    """The reason for an error, or empty."""
    caller: str = ""
    """The `caller` that the workload has given."""

    @property
    def ok(self) -> bool:
        """Whether the call has succeeded."""
        return self.code == OK


class World:
    """The entities, the clients' calls and the mocks at the end of a run. `chatroom test` creates it."""

    def __init__(self, rest: Mapping[str, Any], mocks: Mapping[object, object]) -> None:
        self._rest, self._mocks = rest, mocks

    def states(self, entity: type[T]) -> dict[str, T]:
        """Returns an instance for each key with a stored state. Deleted and never changed entities have none."""
        kind = type_of(entity)
        return {key: kind.load(json.dumps(state)) for key, state in self._rest["entities"].get(kind.name, {}).items()}

    def events(self, entity: type[Any], key: str) -> list[Any]:
        """Returns the events of one entity as JSON data, oldest first."""
        return list(self._rest["events"].get(type_of(entity).name, {}).get(key, []))

    def calls(self, entity: type[Any], handler: str | None = None) -> list[Call]:
        """Returns the clients' calls to a type, or to one of its handlers. They may have run in another order."""
        kind = type_of(entity)
        public = [name for name, signature in kind.handlers.items() if not signature.is_internal]
        if handler is not None and handler not in public:
            raise ValueError(f"clients can't call {kind.name}.{handler}: expected {' or '.join(public) or 'no name'}")
        return [
            _decode(call, kind.handlers[call["handler"]])
            for call in self._rest["calls"]
            if call["type"] == kind.name and handler in (None, call["handler"])
        ]

    def mock(self, cls: type[T]) -> T:
        """Returns this run's instance of a class that has the decorator `mock`."""
        if cls not in self._mocks:
            raise ValueError(f"{cls!r}: expected a class with the decorator @mock")
        return cast(T, self._mocks[cls])


def _decode(call: Mapping[str, Any], signature: Handler) -> Call:
    arguments = signature.load_arguments(json.dumps(call["arguments"]))
    value = signature.load_value(json.dumps(call.get("value"))) if call["code"] == OK else None
    reason, caller = call.get("reason", ""), call.get("caller", "")
    return Call(call["key"], call["handler"], arguments, call["code"], value, reason, caller)
