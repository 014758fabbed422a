"""The keys of a map in order, as one call sees them. A step costs the same however many keys the call has changed."""

from __future__ import annotations

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterator

from .protocol import MAX_NAME, MAX_PAGE

# Ranges here include their start and exclude their stop. No key has a control character, so a key followed by `NEXT`
# comes right after it. `END` is longer than any key or bound, and comes after all of them.
NEXT = "\0"
END = "\U0010ffff" * (2 * MAX_NAME + 1)

# Takes a start, a stop, whether to descend, and a limit. Returns the number of stored keys there, and the first ones.
Fetch = Callable[[str, str, bool, int], tuple[int, list[str]]]

# A call may read in several threads. One lock serves all maps, so that a map can be copied.
_LOCK = threading.RLock()


class KeyOrder:
    """`removed` has the keys that the call has removed so far."""

    def __init__(self, removed: Collection[str]) -> None:
        self._removed = removed
        self._keys: list[str] = []
        # The start and the stop of each range whose stored keys have all been fetched.
        self._edges: list[str] = []
        # The size of the page that has ended at an edge. The next one there is twice as large, even in another loop.
        self._sizes: dict[str, int] = {}

    def add(self, key: str) -> None:
        with _LOCK:
            at = bisect_left(self._keys, key)
            if key not in self._keys[at : at + 1]:
                self._keys.insert(at, key)

    def discard(self, key: str) -> None:
        with _LOCK:
            del self._keys[bisect_left(self._keys, key) : bisect_right(self._keys, key)]

    def clear(self) -> None:
        with _LOCK:
            self._keys, self._edges = [], ["", END]

    def walk(self, start: str, stop: str, reverse: bool, size: int, fetch: Fetch) -> Iterator[str]:
        """Yields the keys that exist when it gets to them. A page has at least `size` keys."""
        while start < stop:
            key = None
            with _LOCK:
                edge = bisect_left(self._edges, stop) if reverse else bisect_right(self._edges, start)
                if is_fetched := edge % 2:
                    low, high = max(start, self._edges[edge - 1]), min(stop, self._edges[edge])
                    at = bisect_left(self._keys, high) - 1 if reverse else bisect_left(self._keys, low)
                    if 0 <= at < len(self._keys) and low <= self._keys[at] < high:
                        key = self._keys[at]
                        low, high = key, key + NEXT
            if not is_fetched:
                limit = min(max(size, 2 * self._sizes.get(stop if reverse else start, 0)), MAX_PAGE)
                self._learn(start, stop, reverse, *fetch(start, stop, reverse, limit))
                continue
            start, stop = (start, low) if reverse else (high, stop)
            if key is not None:
                yield key

    def _learn(self, start: str, stop: str, reverse: bool, count: int, page: list[str]) -> None:
        if len(page) < count:
            start, stop = (page[-1], stop) if reverse else (start, page[-1] + NEXT)
        with _LOCK:
            self._sizes[start if reverse else stop] = len(page)
            within = slice(bisect_left(self._keys, start), bisect_left(self._keys, stop))
            kept = [key for key in page if key not in self._removed]
            self._keys[within] = sorted(dict.fromkeys(kept + self._keys[within]))
            first, last = bisect_left(self._edges, start), bisect_right(self._edges, stop)
            self._edges[first:last] = [edge for edge, at in ((start, first), (stop, last)) if at % 2 == 0]
