"""Finds keys by indexed fields: the conditions, their request, and the pages of the result."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from .._errors import InvalidError
from . import protocol, wire
from .codec import INFERRED, Codec
from .definition import EntityType, index_data, type_of
from .proxy import type_name
from .wire import Mismatch

_MAX_CONDITIONS = 64
EQUAL = "eq"
# The protocol's comparison for each suffix of a keyword.
_COMPARISONS = {"in": EQUAL, "lt": "lt", "lte": "le", "gt": "gt", "gte": "ge"}


@dataclass(frozen=True)
class Page:
    """One page of the keys returned by `find`."""

    keys: list[str]
    next: str | None
    """What to pass as `after` for the next page, or None if there is none."""


class Condition(NamedTuple):
    field: str
    comparison: str
    json: str


@dataclass(frozen=True)
class Query:
    """What to find, checked and encoded. It has no `kind` if its type was given by name."""

    type: str
    kind: EntityType | None
    conditions: tuple[Condition, ...] = ()
    # Whether a field must be in an empty list. The protocol can't say that.
    is_impossible: bool = False
    order: str = ""
    is_descending: bool = False

    def codec(self, field: str) -> Codec:
        """Returns the codec of a field, which must have an index."""
        if self.kind is None:
            wire.name(field, "field")
            return INFERRED
        if field not in self.kind.indexes:
            known = " or ".join(self.kind.indexes) or "a field in @chatroom.entity(index=[...])"
            raise Mismatch(f"{self.type}.{field} has no index: expected {known}")
        return self.kind.indexes[field]

    def ordered(self, field: str) -> Query:
        """Returns the query in the order of a field, which may follow a minus sign. Without one, keys order it."""
        with checking():
            if not isinstance(field, str):
                raise wire.expected("the name of a field", field, "order_by")
            if name := field.removeprefix("-"):
                self.codec(name)
        return replace(self, order=name, is_descending=field.startswith("-"))

    def request(self, limit: int, after: str) -> list[str]:
        """Returns the fields after the tag of a `find`."""
        direction = "desc" if self.is_descending else "asc"
        conditions = [field for condition in self.conditions for field in condition]
        return [self.type, self.order, direction, str(limit), after, *conditions]


@contextlib.contextmanager
def checking() -> Iterator[None]:
    """Turns a wrong argument of a client into the error that a server would send."""
    try:
        yield
    except Mismatch as error:
        raise InvalidError(str(error)) from None


def parse_query(entity: type[Any] | str, keywords: Mapping[str, object]) -> Query:
    """Reads the arguments of `find`, or raises `InvalidError`."""
    with checking():
        query = Query(type_name(entity), None if isinstance(entity, str) else type_of(entity))
        for keyword, given in keywords.items():
            field, _, suffix = keyword.rpartition("__")
            indexes = query.kind.indexes if query.kind else {}
            if field in indexes and keyword not in indexes and suffix not in _COMPARISONS:
                raise Mismatch(f"expected {field}, or {field}__{' or __'.join(_COMPARISONS)}", keyword)
            if not field or suffix not in _COMPARISONS or keyword in indexes:
                field, suffix = keyword, ""
            elif suffix == "in" and field in keywords:
                raise Mismatch(f"expected either this or {field}", keyword)
            codec = query.codec(field)
            comparison = _COMPARISONS.get(suffix, EQUAL)
            try:
                texts = [_dump(codec, comparison, value) for value in (_listed(given) if suffix == "in" else [given])]
            except Mismatch as error:
                raise error.within(keyword) from None
            conditions = (*query.conditions, *(Condition(field, comparison, text) for text in texts))
            query = replace(query, conditions=conditions, is_impossible=query.is_impossible or not texts)
        if len(query.conditions) > _MAX_CONDITIONS:
            raise wire.expected(f"at most {_MAX_CONDITIONS} values in all", len(query.conditions), "find")
    return query


def _listed(values: object) -> Iterable[object]:
    if isinstance(values, (str, bytes)) or not isinstance(values, Iterable):
        raise wire.expected("a list of values", values)
    return values


def _dump(codec: Codec, comparison: str, value: object) -> str:
    if value is None and comparison != EQUAL:
        raise Mismatch("expected a bound, got None")
    return wire.dumps(index_data(codec, value), "", protocol.MAX_CONTEXT)


def _check_page(limit: int, after: str | None) -> None:
    with checking():
        wire.count(limit, "limit", 1, protocol.MAX_PAGE)
        if after is not None and not (isinstance(after, str) and after.isprintable()):
            raise wire.expected("the `next` of a page, or None", after, "after")


class Found:
    """The keys that match a search. Each iteration fetches them again, page by page, so it is not a snapshot."""

    def __init__(self, query: Query, fetch: Callable[[Query, int, str], Page]) -> None:
        self._query, self._fetch = query, fetch

    def order_by(self, field: str) -> Found:
        """Returns the keys sorted by an indexed field. Use `"-field"` for descending order.

        `None` is lowest. Decimals are ordered by value, dates chronologically, enums by their values, and strings by
        their UTF-8 bytes. Ties are broken by key in the same direction, and the default order is by key too.
        """
        return Found(self._query.ordered(field), self._fetch)

    def page(self, limit: int = 50, after: str | None = None) -> Page:
        """Returns `limit` keys, from the start or after an earlier page's `next`. Only the last page has fewer."""
        _check_page(limit, after)
        keys: list[str] = []
        if self._query.is_impossible:
            return Page(keys, None)
        while True:
            part = self._fetch(self._query, limit - len(keys), after or "")
            keys += part.keys
            after = part.next
            if after is None or len(keys) >= limit:
                return Page(keys, after)

    def __iter__(self) -> Iterator[str]:
        page = self.page(protocol.MAX_PAGE)
        yield from page.keys
        while page.next is not None:
            page = self.page(protocol.MAX_PAGE, page.next)
            yield from page.keys


class AsyncFound:
    """Like `chatroom.Found`, for `async for`."""

    def __init__(self, query: Query, fetch: Callable[[Query, int, str], Awaitable[Page]]) -> None:
        self._query, self._fetch = query, fetch

    def order_by(self, field: str) -> AsyncFound:
        """Returns the keys sorted by an indexed field. Use `"-field"` for descending order."""
        return AsyncFound(self._query.ordered(field), self._fetch)

    async def page(self, limit: int = 50, after: str | None = None) -> Page:
        """Returns `limit` keys, from the start or after an earlier page's `next`. Only the last page has fewer."""
        _check_page(limit, after)
        keys: list[str] = []
        if self._query.is_impossible:
            return Page(keys, None)
        while True:
            part = await self._fetch(self._query, limit - len(keys), after or "")
            keys += part.keys
            after = part.next
            if after is None or len(keys) >= limit:
                return Page(keys, after)

    async def __aiter__(self) -> AsyncIterator[str]:
        after = None
        while True:
            page = await self.page(protocol.MAX_PAGE, after)
            for key in page.keys:
                yield key
            if (after := page.next) is None:
                return
