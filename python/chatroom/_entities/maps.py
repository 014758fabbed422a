"""A field whose items are stored individually and loaded on demand."""

from __future__ import annotations

import contextvars
import copy
import functools
import itertools
import re
from bisect import bisect_right
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from typing import Any, NoReturn, Protocol, TypeVar, overload

from . import protocol, wire
from .codec import Builder, Codec, Stored, Unknown, Whole, infer, marks, unchecked
from .key_order import END, NEXT, KeyOrder
from .read_ahead import ReadAhead
from .wire import Mismatch

V = TypeVar("V")
Upgrade = Callable[[Any, int], Any]
# Takes the codec, the key and the data of an item, and tells whether decoding it can wait until it is used.
MayDefer = Callable[[Codec, str, Any], bool]

# An item above version 1 is stored as `[_MARK, version, value]`. A field in the value would not do: that need not be
# an object, and code that knows of no versions would take it for one of its own.
_MARK = "$item_version"
# The items in the first page of an iteration. Each further page has twice as many.
_FIRST_PAGE = 32
# What follows a control character in a bound can't matter, since no key has one.
_CONTROL = re.compile("[\x00-\x1f]")
_IMMUTABLE = frozenset([str, int, float, bool, type(None)])
_UNTYPED = Whole(Stored(functools.partial(Builder.codec, hint=Any)))


class Source(Protocol):
    """The run of a handler, as its maps see it."""

    # Whether a change of an item would be stored.
    keeps_changes: bool
    # Whether `check_change` would pass.
    may_change: bool

    def read(self, *request: str) -> list[str]:
        """Returns the data for the fields of a `read`."""

    def read_ahead(self, name: str) -> ReadAhead:
        """Returns what looks up the keys of a map."""

    def check_change(self, what: str) -> None:
        """Raises unless the run may have effects now."""

    def give_up(self, error: Mismatch) -> NoReturn:
        """Leaves the call to code that can read the stored data."""


class Versioned(Whole):
    """The values of a map, each stored with its version."""

    def __init__(self, stored: Stored[Codec], declared: object) -> None:
        super().__init__(stored)
        # A field's default may also be `{}`.
        items = declared if isinstance(declared, Map) else Map()
        self._version = items._version
        self._upgrade = items._upgrade
        self.is_upgraded = items._upgrade is not None

    def read(self, data: Any, unknown: Unknown, is_exact: bool) -> Any:
        if self._version == 1 and type(data) is not list:
            return super().read(data, unknown, is_exact)
        version = 1
        if _has_version(data):
            _, version, data = data
        if type(version) is not int or not 1 <= version <= self._version:
            raise wire.expected(f"a version up to {self._version}", version)
        if version < self._version and self._upgrade is not None:
            data, is_exact = marks.spread(data) if is_exact else data, False
            try:
                upgraded = infer(self._upgrade(data, version))
            except Exception as error:
                raise Mismatch(f"the `upgrade` from version {version} failed: {wire.describe(error)}") from error
            # Where the values are optional, a forgotten `return` would otherwise empty every item.
            if upgraded is None and data is not None:
                raise Mismatch(f"the `upgrade` from version {version} returned None: expected the item's data")
            data = upgraded
        return super().read(data, unknown, is_exact)

    def encode(self, value: Any, unknown: Unknown, earlier: Callable[[], Any] | None = None) -> Any:
        return self.with_version(super().encode(value, unknown, earlier))

    def with_version(self, data: Any) -> Any:
        """Returns what is stored for a value's data. One that only looks as if it had a version gets one too."""
        return [_MARK, self._version, data] if self._version > 1 or _has_version(data) else data


def _has_version(data: object) -> bool:
    return type(data) is list and len(data) == 3 and data[0] == _MARK


class _Deferred(functools.partial[Any]):
    """Takes the place of a value that is decoded on its first use."""


class Map(MutableMapping[str, V]):
    """An entity field that can hold millions of items: `notes: chatroom.Map[str] = chatroom.Map()`.

    Its keys are strings, in ascending order. A call fetches only the items that it reads, and sees its own changes.
    Changes commit with the state, including in-place changes to a value.

    Code with a lower `version` never reads an item that this code has stored. Whenever a call reads an older item,
    `upgrade(item, version)` receives the item's JSON data and version, and returns the data for this version.

    An item stays at its version until a call changes it, so `upgrade` must keep handling all earlier versions, and its
    result must depend only on the item. Items migrated from a `dict` field have version 1. A call waits if it reads an
    item of a higher version, or an item for which `upgrade` raises.

    Keys are ordered by their UTF-8 bytes. You may change the map while iterating over it: the loop skips keys that are
    added or removed in the meantime.

    | operation | cost |
    | --- | --- |
    | `map[key] = value`, `clear()` | no read |
    | `map[key]`, `key in map`, `del map[key]` | at most one read; a call's neighbouring keys share reads |
    | `len(map)` | one read, and one for each key that the call has assigned without reading it |
    | iterating, in either direction | one read for each page of 32 to 1,000 items, when the loop gets to it |

    A read is a round trip to the handler's server. If the read fails, or the code can't decode an item, the call is
    retried later, even if the handler catches the exception. An `async def` reads without `await`, which blocks the
    event loop, so run long scans in a `def` or with `asyncio.to_thread`.
    """

    _not_a_value = "chatroom.Map is stored item by item: expected it only as a field of an entity class, or a dict here"

    def __init__(self, *, version: int = 1, upgrade: Upgrade | None = None) -> None:
        lowest = 1 if upgrade is None else 2
        if type(version) is not int or version < lowest:
            raise TypeError(f"chatroom.Map: version {version!r}: expected an integer, at least {lowest}")
        self._version = version
        self._upgrade = upgrade
        self._name, self._place = "", "Map"
        self._codec: Whole = _UNTYPED
        # Outside a call there is none, and nothing is stored.
        self._source: Source | None = None
        self._unknown: Unknown = {}
        # What has been fetched: the number of stored items, and each item's JSON, or None if it is missing.
        self._count: int | None = None
        self._stored: dict[str, str | None] = {}
        self._read_ahead: ReadAhead | None = None
        # What reads each item that the state had under the map's name.
        self._moved: dict[str, Callable[[], V]] = {}
        # The values that the call has read, and may change in place.
        self._read: dict[str, V] = {}
        self._assigned: dict[str, V] = {}
        self._removed: dict[str, None] = {}
        self._order = KeyOrder(self._removed)
        # When each key has entered and left `_assigned`, so that a loop can tell whether it was there at its start.
        self._moves: dict[str, list[int]] = {}
        self._clock = 0
        # The keys that may need an effect, each with its JSON if the value can't change in place.
        self._touched: dict[str, str | None] = {}
        self._is_cleared = False
        # The length at the last count, and whether it included each key that has changed since, if that is known.
        self._length: int | None = None
        self._uncounted: dict[str, bool | None] = {}

    def __getitem__(self, key: str) -> V:
        if not self.__contains__(key):
            raise KeyError(key)
        if key in self._assigned:
            if isinstance(deferred := self._assigned[key], _Deferred):
                self._assigned[key] = contextvars.Context().run(deferred)
            return self._assigned[key]
        if key in self._read:
            return self._read[key]
        value, is_constant = self._decode(key, self._unknown)
        if not is_constant:
            self._touched.setdefault(key, None)
            if self._source is not None and not self._source.keeps_changes:
                # A default that the decoding has generated is no change of the handler's.
                self._stored[key] = self._encode(key, value, self._unknown)
        # Another thread may have got the value meanwhile, and be changing it.
        return self._read.setdefault(key, value)

    def __contains__(self, key: object) -> bool:
        if not isinstance(key, str):
            raise wire.expected("a string as the key", key, self._place)
        return key in self._assigned or (key not in self._removed and self._is_stored(key))

    def __setitem__(self, key: str, value: V) -> None:
        self._check_change()
        text = self._encode(wire.name(key, f"a key of {self._place}"), value, self._unknown)
        self._assign(key, value)
        self._touched[key] = text if type(value) in _IMMUTABLE else None

    def _assign(self, key: str, value: V) -> None:
        self._before_change(key)
        if key not in self._assigned:
            self._order.add(key)
            self._note_move(key)
        self._assigned[key] = value

    def __delitem__(self, key: str) -> None:
        self._check_change()
        if key not in self:
            raise KeyError(key)
        self._before_change(key)
        if key in self._assigned:
            del self._assigned[key]
            self._note_move(key)
        self._removed[key] = self._touched[key] = None
        self._order.discard(key)

    def __len__(self) -> int:
        stored = self._page("", END, False, 0)[0] if self._count is None else self._count
        if self._length is None:
            self._length = stored
        for key, was_counted in list(self._uncounted.items()):
            if was_counted is None:
                was_counted = stored > 0 and self._is_stored(key)
            self._length += (key in self._assigned) - was_counted
            del self._uncounted[key]
        return self._length

    def __iter__(self) -> Iterator[str]:
        return self._keys("", END, False, None)

    def __reversed__(self) -> Iterator[str]:
        return self._keys("", END, True, None)

    def __repr__(self) -> str:
        return f"Map({dict(self)!r})" if self._source is None else f"<the Map {self._place}>"

    def clear(self) -> None:
        """Removes all items, without reading them."""
        self._check_change()
        self._is_cleared = True
        self._length = self._count = 0
        self._order.clear()
        for key in self._assigned:
            self._note_move(key)
        for table in (self._read, self._assigned, self._removed, self._touched, self._uncounted):
            table.clear()

    @overload
    def keys(self) -> KeysView[str]: ...
    @overload
    def keys(
        self, *, start: str | None = None, stop: str | None = None, reverse: bool = False, limit: int | None = None
    ) -> Iterator[str]: ...
    def keys(self, **selection: Any) -> KeysView[str] | Iterator[str]:
        """Iterates over at most `limit` keys with `start <= key < stop`, from the highest if `reverse` is true."""
        return self._select(**selection) if selection else KeysView(self)

    @overload
    def values(self) -> ValuesView[V]: ...
    @overload
    def values(
        self, *, start: str | None = None, stop: str | None = None, reverse: bool = False, limit: int | None = None
    ) -> Iterator[V]: ...
    def values(self, **selection: Any) -> ValuesView[V] | Iterator[V]:
        """Iterates over the values of the keys that `keys` selects."""
        return (self[key] for key in self._select(**selection)) if selection else ValuesView(self)

    @overload
    def items(self) -> ItemsView[str, V]: ...
    @overload
    def items(
        self, *, start: str | None = None, stop: str | None = None, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[str, V]]: ...
    def items(self, **selection: Any) -> ItemsView[str, V] | Iterator[tuple[str, V]]:
        """Iterates over the keys that `keys` selects, each with its value."""
        return ((key, self[key]) for key in self._select(**selection)) if selection else ItemsView(self)

    def _select(
        self, start: str | None = None, stop: str | None = None, reverse: bool = False, limit: int | None = None
    ) -> Iterator[str]:
        if limit is not None:
            wire.count(limit, f"{self._place}: limit", 0)
        low = "" if start is None else self._bound(start, "start")
        high = END if stop is None else self._bound(stop, "stop")
        return itertools.islice(self._keys(low, high, reverse, limit), limit)

    def _bound(self, key: str, name: str) -> str:
        place = f"{self._place}: {name}"
        if not isinstance(key, str):
            raise wire.expected("a string", key, place)
        prefix = wire.bounded(_CONTROL.split(key)[0], 2 * protocol.MAX_NAME, place)
        return prefix if prefix == key else prefix + NEXT

    def _keys(self, start: str, stop: str, reverse: bool, limit: int | None) -> Iterator[str]:
        """Skips the keys that are removed meanwhile, and those that are added."""
        began = self._clock

        def has_existed(key: str) -> bool:
            is_stored = not self._is_cleared and self._stored.get(key) is not None
            return is_stored or bisect_right(self._moves.get(key, ()), began) % 2 == 1

        return filter(has_existed, self._order.walk(start, stop, reverse, limit or _FIRST_PAGE, self._page))

    def _note_move(self, key: str) -> None:
        self._clock += 1
        self._moves.setdefault(key, []).append(self._clock)

    def _page(self, start: str, stop: str, reverse: bool, size: int) -> tuple[int, list[str]]:
        """Returns how many stored keys a range has, and the first of them."""
        if self._source is None or stop == NEXT:
            return 0, []
        low = "(" + start[:-1] if start.endswith(NEXT) else start and "[" + start
        high = "[" + stop[:-1] if stop.endswith(NEXT) else "" if stop == END else "(" + stop
        count, *page = self._source.read("items", self._name, low, high, "desc" if reverse else "asc", str(size))
        for key, text in zip(page[::2], page[1::2]):
            self._stored.setdefault(key, text)
        if not (low or high):
            self._count = int(count)
        return int(count), page[::2]

    def _is_stored(self, key: str) -> bool:
        if self._is_cleared:
            return False
        if key in self._stored:
            return self._stored[key] is not None
        if self._source is None or not wire.is_name(key):
            return False
        if self._read_ahead is None:
            self._read_ahead = self._source.read_ahead(self._name)
        return self._stored.setdefault(key, self._read_ahead.get(key)) is not None

    def _check_change(self) -> None:
        if self._source is not None and not self._source.may_change:
            self._source.check_change(f"a change of {self._place}")

    def _before_change(self, key: str) -> None:
        was_counted = True if key in self._assigned else False if key in self._removed else None
        self._uncounted.setdefault(key, was_counted)
        self._read.pop(key, None)
        self._removed.pop(key, None)

    def _decode(self, key: str, unknown: Unknown) -> tuple[V, bool]:
        """Returns a stored value, and whether it is sure to remain what is stored."""
        assert self._source is not None
        try:
            data = self._codec.loads(self._stored[key] or "", "")
            value: V = self._codec.decode(data, unknown)
        except Mismatch as error:
            self._source.give_up(error.within(f"{self._place}[{key!r}]"))
        return value, value is data and type(data) in _IMMUTABLE

    def _encode(self, key: str, value: V, unknown: Unknown) -> str:
        try:
            return marks.dumps(self._codec.encode(value, unknown, lambda: self._earlier(key)), "")
        except Mismatch as error:
            raise error.within(f"{self._place}[{key!r}]") from None

    def _earlier(self, key: str) -> Any:
        """Returns the value that an item had before the call, or raises `Mismatch`."""
        if key in self._moved:
            return self._moved[key]()
        if self._source is None or not self._is_stored(key):
            raise Mismatch("expected a stored item")
        return self._decode(key, {})[0]

    def _is_changed(self, key: str, text: str) -> bool:
        if text == self._stored[key]:
            return False
        # Other code may have spelled the same value differently, and so does a cipher.
        unknown: Unknown = {}
        stored = unchecked(self._encode, key, self._decode(key, unknown)[0], unknown)
        return stored != (unchecked(self._encode, key, self[key], self._unknown) if self._codec.has_checks else text)


def load(owner: str, name: str, codec: Versioned, data: object, is_exact: bool, may_defer: MayDefer | None) -> Map[Any]:
    """Returns a field's map, into which the items that a state has under its name are moved. It may be exact."""
    items: Map[Any] = Map()
    items._name, items._place, items._codec = name, f"{owner}.{name}", codec
    if not isinstance(data, (dict, Mapping)):
        raise wire.expected("an object", data, items._place)

    def read(key: str, item: Any, is_exact: bool) -> Any:
        try:
            # An `upgrade` may change its argument.
            return codec.read(copy.deepcopy(item) if codec.is_upgraded else item, items._unknown, is_exact)
        except Mismatch as error:
            raise error.within(f"{items._place}[{key!r}]") from None

    for key, item in data.items():
        is_deferred = may_defer is not None and may_defer(codec, key, item)
        items._moved[key] = moved = _Deferred(read, key, item, marks.take_exact(item) or is_exact)
        if is_deferred:
            items._assign(key, moved)
        else:
            items[key] = moved()
    return items


def connect(items: Map[Any], source: Source) -> None:
    """Gives a map its stored items."""
    items._source = source


def share_unknown(items: Map[Any], unknown: Unknown) -> None:
    """Makes a map use the state's table of unknown fields, so that an object keeps them wherever a handler moves it."""
    assert unknown is not None
    unknown.update(items._unknown or {})
    items._unknown = unknown


def changes(items: Map[Any]) -> list[protocol.Effect]:
    """Returns the effects that store what has been done to a map."""
    effects: list[protocol.Effect] = [protocol.Clear(items._name)] if items._is_cleared else []
    for key in sorted(items._touched):
        if key in items._removed:
            effects.append(protocol.Remove(items._name, key))
            continue
        text = items._touched[key] or items._encode(key, items[key], items._unknown)
        if key in items._assigned or items._is_changed(key, text):
            effects.append(protocol.Put(items._name, key, text))
    return effects
