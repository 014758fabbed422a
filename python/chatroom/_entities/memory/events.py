"""The events of one entity."""

from __future__ import annotations

from collections.abc import Sequence

from ..protocol import DEFAULT_HISTORY, EVENT_OVERHEAD


class Events:
    """A test sees all that were published. Handlers and subscribers see those that servers would retain."""

    def __init__(self) -> None:
        self.published: list[str] = []
        # How many of them are no longer retained.
        self.trimmed = 0
        # How many of them are a deleted entity's, and hidden from handlers.
        self.deleted = 0
        self._bytes = 0

    @property
    def newest(self) -> int:
        """The number of the last event, or 0 if none is retained."""
        return len(self.published) if self.trimmed < len(self.published) else 0

    def publish(self, events: Sequence[str]) -> None:
        """Appends the events of one call, which are retained even if they exceed the history."""
        earlier = len(self.published)
        self.published += events
        self._bytes += sum(map(_size, events))
        while events and self._bytes > DEFAULT_HISTORY and self.trimmed < earlier:
            self.trim(self.trimmed + 1)

    def trim(self, last: int) -> None:
        """Ceases to retain the events up to the number `last`."""
        self._bytes -= sum(map(_size, self.published[self.trimmed : last]))
        self.trimmed = max(self.trimmed, last)

    def read(self, after: int, limit: int) -> list[str]:
        after = max(after, self.trimmed, self.deleted)
        return [str(self.newest), str(after + 1), *self.published[after : after + limit]]


def _size(event: str) -> int:
    return len(event.encode()) + EVENT_OVERHEAD
