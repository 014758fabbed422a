"""Reports how a value that was read back differs from the one that was written."""

from __future__ import annotations

import functools
import importlib
import reprlib
from collections.abc import Callable, Collection, Iterator
from contextvars import ContextVar
from typing import Any, TypeVar

from ..warning import NamedWarning
from ..wire import Mismatch, expected
from .base import Convert, Unknown
from .parts import COLLECTIONS, Difference, differences, kind_of, layout_of

T = TypeVar("T")

# A field may be derived from one that validation replaces afterwards, and then follows one round later.
_MAX_ROUNDS = 4
_GUIDE = "docs/entities/types.md"
_REPLACED: ContextVar[list[str] | None] = ContextVar("chatroom.replaced", default=None)
# Within a trial, this takes the warnings.
WITHHELD: ContextVar[list[NamedWarning] | None] = ContextVar("chatroom.withheld", default=None)


@functools.lru_cache(maxsize=1024)
def log_once(warning: NamedWarning) -> None:
    # Most workers never need this module, and should start quickly.
    import logging

    logging.getLogger("chatroom").warning("warning: %s", warning.text)


# `chatroom test` replaces this, to list the warnings in its report.
report: Callable[[NamedWarning], None] = log_once


def warn(name: str, place: str, text: str) -> None:
    """Warns about the value of a field or parameter."""
    withheld = WITHHELD.get()
    (report if withheld is None else withheld.append)(NamedWarning(name, place, text))


def replaced(place: str) -> None:
    """Reports that validation has replaced a value that was stored or assigned."""
    if (places := _REPLACED.get()) is not None:
        places.append(place)
    else:
        text = f'validation replaced the value of {place}: it leaves alone what validate="input" has stored ({_GUIDE})'
        warn("value-replaced", place, text)


def collect(function: Callable[..., T], *arguments: Any) -> tuple[T, list[str]]:
    """Calls a function, and returns the places that it has passed to `replaced` instead of reporting them."""
    places: list[str] = []
    token = _REPLACED.set(places)
    try:
        return function(*arguments), places
    finally:
        _REPLACED.reset(token)


def settled(encode: Convert, decode: Convert, value: Any, unknown: Unknown, pairs: Collection[str] = ()) -> Any:
    """Returns the data of the value that the next reader will see, so that exports and indexes agree with it.

    `pairs` are the fields that have a serializer and a parser, so that no mark can stop their conversion.
    """
    data, places = collect(encode, value, unknown)
    for _ in range(_MAX_ROUNDS):
        if not places:
            break
        for place in places:
            replaced(place)
        unknown = None if unknown is None else {}
        data, places = collect(encode, decode(data, unknown), unknown)
        if place := next((place for place in places if place in pairs), ""):
            problem = f"expected that only an `after` validator converts {place}"
            raise Mismatch(f"{problem}, since it has a serializer and a parser", f".{place.rpartition('.')[2]}")
    return data


def loss(found: Difference) -> Mismatch:
    return expected(f"a value that is not read as {reprlib.repr(found.read)}", found.written, found.path)


def is_retyped(written: Any, read: Any) -> bool:
    """Returns whether at most types are lost, as when a UUID under `Any` is read as its text."""
    return all(_has_same_data(found.written, found.read) for found in differences(written, read))


def is_rounded(written: Any, read: Any) -> bool:
    """Returns whether two values differ, but only in numbers that are the same up to the last place that is `read`."""
    from decimal import Decimal

    def is_close(found: Difference) -> bool:
        if type(found.written) is not type(found.read) or type(found.read) not in (float, Decimal):
            return False
        exact, rounded = Decimal(str(found.written)), Decimal(str(found.read))
        place = rounded.as_tuple().exponent
        return exact.is_finite() and isinstance(place, int) and abs(exact - rounded) < Decimal(1).scaleb(place)

    all_found = list(differences(written, read))
    return bool(all_found) and all(map(is_close, all_found))


def _has_same_data(written: Any, read: Any) -> bool:
    if layout := layout_of(type(written)):
        if layout_of(type(read)):
            return False
        fields = {key: getattr(written, name) for name, key in layout.keys.items() if hasattr(written, name)}
        fields.update(getattr(written, "__pydantic_extra__", None) or {})
        return is_retyped(written.root if layout.is_root else fields, read)
    if isinstance(written, dict) and isinstance(read, dict):
        return is_retyped(list(written.values()), list(read.values()))
    if kind_of(written) is kind_of(read) or read is None:
        return False
    if isinstance(written, COLLECTIONS) and isinstance(read, COLLECTIONS):
        is_set = isinstance(written, (set, frozenset))
        return len(written) == len(read) if is_set else is_retyped(list(written), list(read))
    if isinstance(written, Iterator):
        return False
    as_data = importlib.import_module("pydantic_core").to_jsonable_python
    try:
        return bool(as_data(written) == as_data(read))
    except ValueError:
        return False
