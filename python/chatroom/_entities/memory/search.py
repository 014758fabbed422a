"""Emulates the servers' indexes by scanning every state."""

from __future__ import annotations

import contextlib
import json
import operator
from collections.abc import Mapping
from datetime import timezone
from typing import Any, NamedTuple

from ..._errors import InvalidError, UnavailableError
from ..codec import Codec
from ..definition import EntityType
from ..finding import EQUAL, Page, Query
from ..wire import Mismatch

Rank = tuple[int, Any]


class _Value(NamedTuple):
    """An indexed field of one state."""

    rank: Rank
    data: Any


class Indexes:
    """Remembers the indexed values of the states, since decoding them would be most of the cost of every page."""

    def __init__(self) -> None:
        # By type and field, and then by the JSON of a state, so that nothing can be stale.
        self._known: dict[tuple[str, str], dict[str, _Value]] = {}

    def search(self, states: Mapping[str, str], query: Query, limit: int, after: str) -> Page:
        """Returns a page, given the JSON of each key's state. A cursor holds a value and its key."""
        assert query.kind is not None
        kind = query.kind

        def rank(field: str, data: Any) -> Rank:
            return _rank(kind.indexes[field], data) if field else (0, 0)

        bounds: dict[tuple[str, str], list[Rank]] = {}
        for field, comparison, text in query.conditions:
            bounds.setdefault((field, comparison), []).append(rank(field, json.loads(text)))
        fields = {query.order, *(field for field, _ in bounds)}
        values = {field: self._values(kind, field, states) for field in fields}
        for (field, comparison), group in bounds.items():
            states = _meeting(states, values[field], comparison, group)
        order = values[query.order]
        found = [(order[state].rank, key) for key, state in states.items()]
        if after:
            try:
                data, last = json.loads(bytes.fromhex(after))
            except (ValueError, TypeError):
                raise InvalidError(f"after: expected the `next` of a page, got {after!r}") from None
            start = rank(query.order, data), last
            found = [entry for entry in found if (entry < start if query.is_descending else entry > start)]
        found.sort(reverse=query.is_descending)
        keys = [key for _, key in found[:limit]]
        if len(found) <= limit:
            return Page(keys, None)
        return Page(keys, json.dumps([order[states[keys[-1]]].data, keys[-1]]).encode().hex())

    def _values(self, kind: EntityType, field: str, states: Mapping[str, str]) -> dict[str, _Value]:
        """Returns the field's value in each state, and forgets the states that are gone. Without a field, all tie."""
        if not field:
            return dict.fromkeys(states.values(), _Value((0, 0), None))
        known = self._known.get((kind.name, field), {})
        values = {state: known.get(state) or _read(kind, field, state) for state in states.values()}
        self._known[kind.name, field] = values
        return values


def _read(kind: EntityType, field: str, state: str) -> _Value:
    try:
        data = {**kind.index_defaults, **kind.upgraded(json.loads(state))}.get(field)
    except Exception as error:
        raise UnavailableError(
            f"a state can't be upgraded to version {kind.version}, so the answer could lack keys"
        ) from error
    return _Value(_rank(kind.indexes[field], data), data)


def _meeting(
    states: Mapping[str, str], values: dict[str, _Value], comparison: str, bounds: list[Rank]
) -> dict[str, str]:
    """Returns the states whose value compares as asked with one of the bounds. Null is in no range."""
    if comparison == EQUAL:
        return {key: state for key, state in states.items() if values[state].rank in bounds}
    holds = getattr(operator, comparison)
    return {
        key: state
        for bound in bounds
        for key, state in states.items()
        if values[state].data is not None and holds(values[state].rank, bound)
    }


def _rank(codec: Codec, data: Any) -> Rank:
    """Returns the place of a value in its index: null, then booleans, numbers, dates and strings."""
    if data is not None and codec.collation != "plain":
        with contextlib.suppress(Mismatch):
            value = codec.decode(data, None)
            if codec.collation == "decimal":
                return 2, value
            return 3, value if value.tzinfo else value.replace(tzinfo=timezone.utc)
    kinds = {bool: 1, int: 2, float: 2, str: 4}
    return (kinds[type(data)], data) if type(data) in kinds else (0, 0)
