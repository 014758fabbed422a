"""What an invariant sees at the end of a run."""

from __future__ import annotations

import contextvars
import copy
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar, cast

from .._entities.codec import Unknown, marks
from .._entities.definition import EntityType, Handler, type_of
from .._entities.maps import MayDefer
from .._entities.protocol import CLIENT, INVALID, NOT_FOUND, OK
from .._entities.wire import Mismatch, expected
from ._services import TRAFFIC, Activity
from ._workload import as_sent

T = TypeVar("T")


@dataclass(frozen=True)
class Call:
    """A client's call, and its result. A call that the client had to retry appears only once."""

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


@dataclass
class Reads:
    """What an invariant has looked at."""

    has_start: bool = False
    # Calls or events, which a run has only from its start on.
    has_history: bool = False
    types: set[str] = field(default_factory=set)
    # A successful call that `World.calls` has left out.
    foreign_call: str | None = None


class Snapshot:
    """The entities at one moment of a run."""

    def __init__(self, data: Mapping[str, Any], reads: Reads) -> None:
        self._data = data
        self._reads = reads

    def states(self, entity: type[T]) -> dict[str, T]:
        """Returns an instance for each key with a stored state. Deleted and never changed entities have none."""
        kind = type_of(entity)
        return {key: read_state(kind, marks.spell(state)) for key, state in self._states(kind.name).items()}

    def stored(self, entity: type[Any]) -> dict[str, dict[str, Any]]:
        """Returns each key's state as JSON data, without an `upgrade` or defaults, and with unknown fields."""
        return copy.deepcopy(self._states(type_of(entity).name))

    def events(self, entity: type[Any], key: str) -> list[Any]:
        """Returns the events of one entity as JSON data, oldest first."""
        self._reads.has_history = True
        return copy.deepcopy(list(self._data.get("events", {}).get(type_of(entity).name, {}).get(key, [])))

    def _states(self, name: str) -> dict[str, dict[str, Any]]:
        self._reads.types.add(name)
        return cast(dict[str, Any], self._data.get("entities", {}).get(name, {}))


class World(Snapshot):
    """The entities, the clients' calls and the mocks at the end of a run. `chatroom test` creates it."""

    def __init__(
        self, rest: Mapping[str, Any], mocks: Callable[[type], object], reads: Reads, *, has_two_versions: bool
    ) -> None:
        super().__init__(rest, reads)
        self._mocks = mocks
        self._has_two_versions = has_two_versions

    @property
    def start(self) -> Snapshot:
        """The `states`, `stored` and `events` with which the run began. They are empty unless it had a backup.

        `states` decodes with the new code, so to check an `upgrade` or a renamed field, use the JSON from `stored`. An
        invariant over two types should compare changes since `start`, because a run uses a sample of the backup, which
        may include a loan without its member:

        ```python
        @testing.at_rest
        def members_count_their_loans(world):
            def surplus(moment):
                counted = sum(member.open_loans for member in moment.states(Member).values())
                return counted - sum(loan.is_open for loan in moment.states(Loan).values())

            assert surplus(world) == surplus(world.start)
        ```

        In a run from a backup, a failing invariant is set aside as not judged if it has read calls, events, a mock or
        several types without also reading `start`.
        """
        self._reads.has_start = True
        return Snapshot(self._data.get("start") or {}, self._reads)

    def calls(self, entity: type[Any], handler: str | None = None) -> list[Call]:
        """Returns the clients' calls to a type, or to one of its handlers. They may have run in another order.

        With `--old`, the list omits the calls that one of the versions does not understand. If an omitted call
        succeeded, a failing invariant that reads that type's calls is set aside too. A run from a backup includes
        the clients' calls that were waiting in a mailbox.
        """
        kind = type_of(entity)
        public = [name for name, signature in kind.handlers.items() if not signature.is_internal]
        if handler is not None and handler not in public:
            raise ValueError(f"clients can't call {kind.name}.{handler}: expected {' or '.join(public) or 'no name'}")
        self._reads.has_history = True
        calls = []
        for call in self._data["calls"]:
            is_wanted = handler in (None, call["handler"])
            is_ignored = call["code"] in (INVALID, NOT_FOUND) if self._has_two_versions else not is_wanted
            if call["type"] != kind.name or is_ignored:
                continue
            try:
                if call["handler"] not in kind.handlers:
                    raise expected(" or ".join(public), call["handler"], f"the handler of a call to {kind.name}")
                decoded = _decode(call, kind.handlers[call["handler"]])
            except Mismatch:
                if call["code"] == OK and not self._has_two_versions:
                    raise
                if call["code"] == OK:
                    self._reads.foreign_call = f"{kind.name}.{call['handler']}"
                continue
            if is_wanted:
                calls.append(decoded)
        return calls

    def mock(self, cls: type[T]) -> T:
        """Returns this run's instance of a class decorated with `mock`."""
        if (instance := self._mocks(cls)) is None:
            raise ValueError(f"{cls!r}: expected a class with the decorator @mock")
        return cast(T, instance)


def read_state(kind: EntityType, state: str, unknown: Unknown = None, may_defer: MayDefer | None = None) -> Any:
    """Reads a state as a call would."""
    return inspecting(kind.load, state, unknown, has_items=True, may_defer=may_defer)


def inspecting(convert: Callable[..., T], *args: Any, **kwargs: Any) -> T:
    """Reads or writes data, but leaves no trace on the mocks that an `upgrade`, a default or a validator calls."""
    TRAFFIC.activity = Activity.READING
    try:
        return contextvars.Context().run(convert, *args, **kwargs)
    finally:
        TRAFFIC.activity = Activity.TESTS


def _decode(call: Mapping[str, Any], signature: Handler) -> Call:
    arguments = signature.receive(as_sent(marks.spell(call["arguments"])), CLIENT)
    value = signature.load_value(marks.spell(call.get("value"))) if call["code"] == OK else None
    reason, caller = call.get("reason", ""), call.get("caller", "")
    return Call(call["key"], call["handler"], arguments, call["code"], value, reason, caller)
