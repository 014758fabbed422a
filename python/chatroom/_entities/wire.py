"""Turns values into fields of the entity protocol and back, within its limits."""

from __future__ import annotations

import json
import math
import re
import reprlib
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta, timezone
from typing import Any

from .protocol import MAX_DELAY, MAX_DEPTH, MAX_NAME, MAX_PAYLOAD, MAX_REASON

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_UNPRINTABLE = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_DECODER = json.JSONDecoder()
# Takes data and a level of indentation.
_Encoder = Callable[[object, int], Iterable[str]]


def encoder(quote: Callable[[str], str]) -> _Encoder:
    """Returns what writes JSON in parts. `json` makes this anew for each value, which costs more than a small value."""
    plain = json.JSONEncoder(ensure_ascii=False, check_circular=False, allow_nan=False, separators=(",", ":"))
    try:
        make: Callable[..., _Encoder] = vars(json.encoder)["c_make_encoder"]
        return make(None, plain.default, quote, None, ":", ",", False, False, False)
    except (KeyError, TypeError):
        make_slow: Callable[..., _Encoder] = vars(json.encoder)["_make_iterencode"]
        return make_slow(None, plain.default, quote, None, plain.encode, ":", ",", False, False, False)


_encode = encoder(json.encoder.encode_basestring)


class Mismatch(ValueError):
    """A value does not fit its annotation or a limit. `path` leads to the value, as in `items[2].price`."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem)
        self.path = path

    def within(self, step: str) -> Mismatch:
        """Prepends a step to the path."""
        self.path = step + self.path
        return self

    def __str__(self) -> str:
        return f"{self.path.lstrip('.')}: {self.args[0]}" if self.path else str(self.args[0])


class _Brief(reprlib.Repr):
    def repr_instance(self, value: Any, level: int) -> str:
        """An error reaches the caller, who must not see the fields that a class hides."""
        is_record = hasattr(type(value), "__dataclass_fields__") or hasattr(type(value), "model_fields")
        return f"{type(value).__name__}(...)" if is_record else super().repr_instance(value, level)


_BRIEF = _Brief()


def expected(what: str, found: object, path: str = "") -> Mismatch:
    """Returns the error for a wrong value."""
    return Mismatch(f"expected {what}, got {_BRIEF.repr(found)}", path)


def is_name(text: str) -> bool:
    """Returns whether `name` accepts a text."""
    return (text.isprintable() or not _UNPRINTABLE.search(text)) and 0 < len(text.encode()) <= MAX_NAME


def count(number: object, place: str, lowest: int, highest: int = (1 << 63) - 1) -> int:
    """Checks an integer."""
    if type(number) is not int or not lowest <= number <= highest:
        raise expected(f"an integer from {lowest} to {highest}", number, place)
    return number


def milliseconds(time: object, place: str, lowest: float = 0) -> int:
    """Checks a duration, which is seconds or a `timedelta`."""
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    if not isinstance(seconds, (int, float)) or not lowest <= seconds <= MAX_DELAY // 1000:
        raise expected(f"{lowest} to {MAX_DELAY // 1000} seconds, or such a timedelta", seconds, place)
    # Rounding first keeps the error of a float from adding a millisecond.
    return math.ceil(round(seconds * 1000, 3))


def dump_date(date: object, place: str) -> int:
    """Checks a date, and returns its milliseconds since 1970, rounded up. An earlier one counts as 1970."""
    if not isinstance(date, datetime) or date.utcoffset() is None:
        raise Mismatch(f"expected a datetime with a time zone, such as ctx.date, got {date!r}", place)
    return max(0, -((_EPOCH - date) // timedelta(milliseconds=1)))


def load_date(since_1970: int) -> datetime:
    """Reverses `dump_date`, in UTC."""
    return _EPOCH + timedelta(milliseconds=since_1970)


def name(text: object, place: str) -> str:
    """Checks a key, or the name of a route, handler or timer."""
    if not isinstance(text, str) or not text or _UNPRINTABLE.search(text):
        raise expected("a string that is not empty and has no control characters", text, place)
    return bounded(text, MAX_NAME, place)


def message(cause: object) -> str:
    """Returns `str(cause)`, even for an exception whose `__str__` has a bug."""
    try:
        return str(cause)
    except BaseException:  # noqa: BLE001 (`__str__` is the application's code)
        return "<its __str__ failed>"


def describe(error: BaseException) -> str:
    """Returns the type and message of an exception."""
    name = "" if isinstance(error, Mismatch) else f"{type(error).__name__}: "
    return (name + message(error)).removesuffix(": ")


def reason(cause: object) -> str:
    """Turns any message into a field."""
    return _UNPRINTABLE.sub(" ", message(cause)[:MAX_REASON])


def bounded(text: str, limit: int, place: str) -> str:
    """Checks the size of a field."""
    if 4 * len(text) > limit and (size := len(text.encode())) > limit:
        raise Mismatch(f"expected at most {limit} bytes, got {size}", place)
    return text


def spell(data: object) -> str:
    """Returns compact JSON of any size."""
    return "".join(_encode(data, 0))


def dumps(data: object, place: str, limit: int = MAX_PAYLOAD, encode: _Encoder = _encode) -> str:
    """Returns compact JSON."""
    text = str(data) if type(data) is int else "".join(encode(data, 0))
    if len(text) > MAX_DEPTH:
        _check_depth(bounded(text, limit, place), data, place)
    return text


def loads(text: str, place: str, decoder: Any = _DECODER) -> Any:
    """Parses JSON with a `json.JSONDecoder`."""
    try:
        try:
            # The search for white space around a value takes longer than parsing a small one.
            data, end = decoder.scan_once(text, 0)
        except StopIteration:
            end = -1
        if end != len(text):
            data = decoder.decode(text)
    except (ValueError, RecursionError) as error:
        raise Mismatch(f"expected JSON: {error}", place) from None
    if len(text) > MAX_DEPTH:
        _check_depth(text, data, place)
    return data


def _check_depth(text: str, data: object, place: str) -> None:
    if text.count("[") + text.count("{") <= MAX_DEPTH:
        return
    level = [data] if isinstance(data, (list, dict)) else []
    for _ in range(MAX_DEPTH):
        level = [
            child
            for parent in level
            for child in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(child, (list, dict))
        ]
        if not level:
            return
    raise Mismatch(f"expected at most {MAX_DEPTH} levels of nesting", place)
