"""What is stored for one key."""

from __future__ import annotations

import bisect
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from .. import protocol
from .agenda import Action
from .events import Events

# An entity's type and key.
Address = tuple[str, str]
# Takes the code of a result, and its value or reason.
Listener = Callable[[str, str], None]


def nothing() -> None:
    """The action for when there is nothing to do."""


@dataclass(eq=False)
class Call:
    """An entry of a mailbox."""

    task: protocol.Task
    listener: Listener
    # Follows its commit.
    then: Action = nothing
    pause: int = protocol.MIN_BACKOFF
    # Whether a client or a callback gets its result.
    is_heard: bool = True


@dataclass(eq=False)
class Timer:
    """A timer of any kind, until its last call has ended."""

    effect: protocol.Timer | protocol.At | protocol.Every
    # The call that has set it.
    cause: protocol.Task
    # Whether it is a schedule whose name a pending request may have too.
    is_unnamed: bool
    stop: Action = nothing
    call: Call | None = None


@dataclass(eq=False)
class PendingRequest:
    """A send or a background task, until its callback has ended."""

    name: str
    callback: str
    context: str
    # The call that has begun it.
    cause: protocol.Task
    has_begun: bool = False
    has_result: bool = False
    # Whether it is a background task whose delay is over.
    is_queued: bool = False
    # Ends whatever could bring about a further result.
    stop: Action = nothing
    call: Call | None = None


class Items:
    """One map."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self._keys: list[str] = []

    def put(self, key: str, value: str) -> None:
        if key not in self.values:
            bisect.insort(self._keys, key)
        self.values[key] = value

    def remove(self, key: str) -> None:
        if self.values.pop(key, None) is not None:
            del self._keys[bisect.bisect_left(self._keys, key)]

    def read(self, low: str, high: str, direction: str, limit: str) -> list[str]:
        begin = (bisect.bisect_right if low.startswith("(") else bisect.bisect_left)(self._keys, low[1:])
        end = (bisect.bisect_right if high.startswith("[") else bisect.bisect_left)(self._keys, high[1:])
        positions = range(begin, end if high else len(self._keys))[:: -1 if direction == "desc" else 1]
        keys = [self._keys[position] for position in positions[: int(limit)]]
        return [str(len(positions)), *(text for key in keys for text in (key, self.values[key]))]


@dataclass
class Entity:
    state: str = ""
    maps: defaultdict[str, Items] = field(default_factory=lambda: defaultdict(Items))
    mailbox: deque[Call] = field(default_factory=deque)
    deferred: dict[str, Listener] = field(default_factory=dict)
    # The deferred calls whose result nobody gets. They have no limit, but the oldest are forgotten.
    unheard: dict[str, Listener] = field(default_factory=dict)
    events: Events = field(default_factory=Events)
    deletions: int = 0
    timers: dict[str, Timer] = field(default_factory=dict)
    # The pending requests that have a name.
    pending_requests: dict[str, PendingRequest] = field(default_factory=dict)

    def read(self, request: Sequence[str]) -> list[str]:
        """Returns the data for the fields of a `read`."""
        if request[0] == "items":
            return self.maps[request[1]].read(*request[2:])
        return self.events.read(*map(int, request[1:]))

    def defer(self, call: Call) -> None:
        (self.deferred if call.is_heard else self.unheard)[call.task.id] = call.listener
        if len(self.unheard) > protocol.MAX_PENDING:
            del self.unheard[next(iter(self.unheard))]

    def excess(self, call: Call, effects: Sequence[protocol.Effect]) -> str:
        """Returns why a call's effects would leave too many timers or deferred replies, or else nothing."""
        if len(self.timers) + len(self.deferred) + len(effects) <= protocol.MAX_PENDING:
            return ""
        # A timer ends with its call, unless it is a schedule.
        timers = {
            name
            for name, timer in self.timers.items()
            if timer.call is not call or isinstance(timer.effect, protocol.Every)
        }
        deferred = set(self.deferred)
        for effect in effects:
            if isinstance(effect, (protocol.Timer, protocol.At, protocol.Every)):
                timers.add(effect.name)
            elif isinstance(effect, (protocol.Post, protocol.Start)) and self.has_unnamed(effect.name):
                continue
            elif isinstance(effect, (protocol.Cancel, protocol.Post, protocol.Start)):
                timers.discard(effect.name)
            elif isinstance(effect, protocol.Defer):
                deferred.add(call.task.id)
            elif isinstance(effect, protocol.Reply):
                deferred.discard(effect.id)
        for what, count in (("timers", len(timers)), ("deferred replies", len(deferred))):
            if count > protocol.MAX_PENDING:
                return f"the entity would have {count} {what}: expected at most {protocol.MAX_PENDING}"
        return ""

    def has_unnamed(self, handler: str) -> bool:
        """Returns whether a handler has a schedule that was given no name."""
        return handler in self.timers and self.timers[handler].is_unnamed

    def release(self, name: str, holder: Timer | PendingRequest) -> None:
        """Frees a name, unless it has a new holder."""
        names = self.timers if isinstance(holder, Timer) else self.pending_requests
        if names.get(name) is holder:
            del names[name]
