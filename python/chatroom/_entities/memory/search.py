"""Emulates the servers' indexes by scanning every state."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from datetime import timezone
from typing import Any

from ..._errors import InvalidError, UnavailableError
from ..codec import Codec
from ..finding import EQUAL, Condition, Page, Query
from ..wire import Mismatch


def search(states: Mapping[str, str], query: Query, limit: int, after: str) -> Page:
    """Returns a page, given the JSON of each key's state. A cursor holds a value and its key."""
    assert query.kind is not None
    kind = query.kind

    def rank(field: str, data: Any) -> tuple[int, Any]:
        return _rank(kind.indexes[field], data) if field else (0, 0)

    def meets(fields: dict[str, Any], condition: Condition) -> bool:
        value, bound = (rank(condition.field, data) for data in (fields[condition.field], json.loads(condition.json)))
        if condition.comparison == EQUAL:
            return value == bound
        holds = {"lt": value < bound, "le": value <= bound, "gt": value > bound, "ge": value >= bound}
        return fields[condition.field] is not None and holds[condition.comparison]

    def indexed(state: str) -> dict[str, Any]:
        try:
            return {**kind.index_defaults, **kind.upgraded(json.loads(state))}
        except Exception as error:
            raise UnavailableError(
                f"a state can't be upgraded to version {kind.version}, so the answer could lack keys"
            ) from error

    # One of the equalities of a field is enough.
    groups: dict[tuple[str, str], list[Condition]] = {}
    for condition in query.conditions:
        groups.setdefault(condition[:2], []).append(condition)
    found = []
    for key, state in states.items():
        fields = indexed(state) if groups or query.order else {}
        if all(any(meets(fields, condition) for condition in group) for group in groups.values()):
            found.append((rank(query.order, fields.get(query.order)), key, fields.get(query.order)))
    found.sort(reverse=query.is_descending)
    if after:
        try:
            data, last = json.loads(bytes.fromhex(after))
        except (ValueError, TypeError):
            raise InvalidError(f"after: expected the `next` of a page, got {after!r}") from None
        start = rank(query.order, data), last
        found = [entry for entry in found if (entry[:2] < start if query.is_descending else entry[:2] > start)]
    keys = [key for _, key, _ in found[:limit]]
    return Page(keys, json.dumps([found[limit - 1][2], keys[-1]]).encode().hex() if len(found) > limit else None)


def _rank(codec: Codec, data: Any) -> tuple[int, Any]:
    """Returns the place of a value in its index: null, then booleans, numbers, dates and strings."""
    if data is not None and codec.collation != "plain":
        with contextlib.suppress(Mismatch):
            value = codec.decode(data, None)
            if codec.collation == "decimal":
                return 2, value
            return 3, value if value.tzinfo else value.replace(tzinfo=timezone.utc)
    kinds = {bool: 1, int: 2, float: 2, str: 4}
    return (kinds[type(data)], data) if type(data) in kinds else (0, 0)
