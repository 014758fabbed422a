"""Decides when a reader accepts data that fails the application's own checks.

A check that passed once may fail later, for example if it compares with the clock. Data that was already accepted can't
be resubmitted, so the reader overrides the failure. So do writers that pass the data on during the same call.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from . import changes

T = TypeVar("T")


class Trust(enum.Enum):
    # Every check holds. A union looks for such an alternative first.
    NONE = enum.auto()
    # A writer reads its own data back.
    WRITTEN = enum.auto()
    # A message or a result, which untyped code may have written for the validators to convert.
    ACCEPTED = enum.auto()
    # Typed code has written it, but a release without marks has not said what is converted already.
    STORED = enum.auto()


# A member of an enum is slow to look up.
NONE, WRITTEN, ACCEPTED, STORED = Trust

_TRUST = ContextVar("chatroom.trust", default=WRITTEN)
# At most one entry for each check in the application's code.
_OVERRULED: ContextVar[frozenset[object]] = ContextVar("chatroom.overruled", default=frozenset())

current = _TRUST.get


def run(trust: Trust, read: Callable[..., T], *arguments: Any) -> T:
    token = _TRUST.set(trust)
    try:
        return read(*arguments)
    finally:
        _TRUST.reset(token)


def has_overruled() -> bool:
    """Returns whether this call has read data that failed a check."""
    return bool(_OVERRULED.get())


def overrules(error: Any) -> bool:
    """Returns whether data is read although the application's code has raised this, or has made pydantic raise it."""
    if current() is NONE or error is None:
        return False
    if type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors"):
        return all(map(_overrules_part, error.errors()))
    # A message may hold the time, so a check is known by its place.
    last = getattr(error, "__traceback__", None)
    if last is None:
        return False
    while last.tb_next is not None:
        last = last.tb_next
    check = last.tb_frame.f_code, last.tb_lineno
    if current() is not WRITTEN and not isinstance(error, (ValueError, AssertionError)):
        place = f"{check[0].co_filename}:{check[1]}"
        text = f"data was read although its validation raised {type(error).__name__} at {place}"
        changes.warn("validator-raised", check[0].co_name, text)
    return _is_overruled(check)


def _overrules_part(error: dict[str, Any]) -> bool:
    cause = error.get("ctx", {}).get("error")
    if isinstance(cause, str) and error["type"] in ("value_error", "assertion_error"):
        # Pydantic 2.0 keeps only the message.
        return _is_overruled(error["loc"])
    return error["type"].endswith(("_future", "_past")) or overrules(cause)


def _is_overruled(check: object) -> bool:
    if current() is not WRITTEN:
        _OVERRULED.set(_OVERRULED.get() | {check})
    return check in _OVERRULED.get()
