"""Judges how a value that was read back differs from the one that was written."""

from __future__ import annotations

import functools
import importlib
import numbers
from collections.abc import Iterator
from typing import Any

from .parts import COLLECTIONS, differences, layout_of

# More than the usual ratio of two units.
_MAGNIFICATION = 1 << 20


def is_retyped(written: Any, read: Any) -> bool:
    """Returns whether at most types are lost, as when a UUID under `Any` is read as its text."""
    return all(_has_same_data(found.written, found.read) for found in differences(written, read))


def _has_same_data(written: Any, read: Any) -> bool:
    if layout := layout_of(type(written)):
        if layout_of(type(read)):
            return False
        fields = {key: getattr(written, name, None) for name, key in layout.keys.items()}
        fields.update(getattr(written, "__pydantic_extra__", None) or {})
        return is_retyped(written.root if layout.is_root else fields, read)
    if isinstance(written, dict) and isinstance(read, dict):
        return is_retyped(list(written.values()), list(read.values()))
    if type(written) is type(read) or read is None or isinstance(written, Iterator):
        return False
    if isinstance(written, COLLECTIONS) and isinstance(read, COLLECTIONS):
        is_set = isinstance(written, (set, frozenset))
        return len(written) == len(read) if is_set else is_retyped(list(written), list(read))
    as_data = importlib.import_module("pydantic_core").to_jsonable_python
    try:
        return bool(as_data(written) == as_data(read))
    except ValueError:
        return False


def is_tidied(written: Any, read: Any) -> bool:
    """Returns whether a change is typical of a normalizer: of case, punctuation or order, a cap, or a rounding."""
    if isinstance(written, str) and isinstance(read, str):
        return _letters(written) == _letters(read)
    if isinstance(written, COLLECTIONS) and isinstance(read, COLLECTIONS):
        return bool(read) and {_letters(repr(item)) for item in read} <= {_letters(repr(item)) for item in written}
    if _are_numbers(written, read):
        return bool(1 < read < written or written < 0 == read or (read and abs(written - read) * 100 < 1))
    return False


def warn_unless_tidied(written: Any, read: Any, name: str) -> None:
    """Warns of a field that validation changes once more, and then no longer.

    That may catch up with an assignment, as programs expect, or convert twice, as `unquote` does with "%2541".
    """
    if not is_tidied(getattr(written, name), getattr(read, name)):
        warn_once(
            f"{type(written).__name__}.{name} is read back as another value, since its class validates it again: "
            "convert input in a handler or a field's validator, and derive values in a property"
        )


@functools.lru_cache(maxsize=1024)
def warn_once(warning: str) -> None:
    # Most workers never need this module, and should start quickly.
    import logging

    logging.getLogger("chatroom").warning("warning: %s", warning)


def magnified(written: Any, read: Any) -> Any:
    """Returns a larger number if `read` may be all that a division has left of `written`, and otherwise None.

    Another division would leave that as it is, like a normalizer. A larger number tells them apart.
    """
    is_used_up = _are_numbers(written, read) and abs(read) <= 1 and abs(read) < abs(written)
    return written * _MAGNIFICATION if is_used_up else None


def _letters(text: str) -> str:
    return "".join(filter(str.isalnum, text.casefold()))


def _are_numbers(written: Any, read: Any) -> bool:
    kind = type(written)
    return kind is type(read) and kind not in (bool, complex) and issubclass(kind, numbers.Number)
