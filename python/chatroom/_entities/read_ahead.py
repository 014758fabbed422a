"""Prefetches map items, so that a call needs few reads to look up neighbouring keys.

The first key is read alone, unless earlier calls of the handler went on to read neighbouring keys. The second read
fetches a page in the same direction, and the hits on each page determine the size of the next. Scattered keys produce
no hits, so another page is fetched only when the number of keys has doubled. No item outlives the call, so none can be
stale.
"""

from __future__ import annotations

from collections.abc import Callable

from .protocol import MAX_PAGE

_FIRST_PAGE = 16
_ITEMS_PER_HIT = 3
# A page of this many characters costs a fraction of a round trip.
_PAGE_SIZE = 8 << 10
_MAX_CREDIT = 64


class AccessPattern:
    """How a handler has lately read a map. An update that is lost in a race costs at most a read."""

    def __init__(self) -> None:
        # Each hit lets one later call begin with a page.
        self.credit = 0
        self.is_ascending = True
        # The size of the largest item in the latest read. Until there is one, they may all be huge.
        self.item_size = _PAGE_SIZE


class ReadAhead:
    """`read` returns the data for the fields of a `read`. Without a `pattern`, each key is read alone."""

    def __init__(self, read: Callable[..., list[str]], name: str, pattern: AccessPattern | None) -> None:
        self._read = read
        self._name = name
        self._pattern = pattern
        # All stored items from one key to another. It is replaced as a whole, since a call may have several threads.
        self._page: tuple[str, str, dict[str, str]] = ("", "", {})
        self._hits = 0
        self._misses = 0
        self._last_miss = ""

    def get(self, key: str) -> str | None:
        """Returns the JSON of an item, if it is stored."""
        # A member of a `(str, Enum)` is stored under its value, but formatted as its name.
        key = str.__str__(key)
        pattern = self._pattern
        if pattern is None:
            return self._read_item(key)
        low, high, items = self._page
        if low <= key <= high:
            self._hits += 1
            if pattern.credit < _MAX_CREDIT:
                pattern.credit += 1
            return items.get(key)
        limit = self._note_miss(key, pattern)
        if limit > 1:
            return self._read_page(key, limit, pattern)
        if text := self._read_item(key):
            pattern.item_size = len(text)
        return text

    def _note_miss(self, key: str, pattern: AccessPattern) -> int:
        """Returns how many items to read."""
        self._misses += 1
        previous = self._last_miss
        self._last_miss = key
        if previous:
            pattern.is_ascending = key > previous
        elif pattern.credit > 0:
            pattern.credit -= 1
        else:
            return 1
        has_doubled = self._misses & (self._misses - 1) == 0
        wanted = max(_ITEMS_PER_HIT * self._hits, _FIRST_PAGE if has_doubled else 1)
        self._hits = 0
        return min(wanted, _PAGE_SIZE // pattern.item_size, MAX_PAGE)

    def _read_item(self, key: str) -> str | None:
        bound = f"[{key}"
        data = self._read("items", self._name, bound, bound, "asc", "1")
        return data[2] if len(data) > 1 else None

    def _read_page(self, key: str, limit: int, pattern: AccessPattern) -> str | None:
        selection = (f"[{key}", "", "asc") if pattern.is_ascending else ("", f"[{key}", "desc")
        data = self._read("items", self._name, *selection, str(limit))
        items = dict(zip(data[1::2], data[2::2]))
        if items:
            pattern.item_size = max(map(len, items.values()))
            last = data[-2]
            self._page = min(key, last), max(key, last), items
        return items.get(key)
