"""Remembers a model's values after validation, so that the default mode knows which fields have changed since.

Pydantic itself can't distinguish `Post(text="&amp;")` from an assignment of that text, which bypasses the validators.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import weakref
from collections.abc import Callable, Collection
from typing import Any

from . import received
from .core_schemas import complete
from .items import Items
from .parts import changed_fields, layout_of
from .scalars import SCALARS

_set = object.__setattr__
_COPIED = frozenset([list, Items, tuple, set, frozenset, collections.deque, bytearray])
_WATCHED: weakref.WeakSet[type] = weakref.WeakSet()


class History(set[str]):
    """Takes the place of a model's `model_fields_set`, which copies of the model inherit."""

    # A copy of the model as validation left it.
    model: Any
    # The fields that were read without their validators, which would have converted them again.
    verbatim: Collection[str]

    def __repr__(self) -> str:
        return repr(set(self))

    def __copy__(self) -> History:
        twin = History(self)
        twin.model, twin.verbatim = self.model, self.verbatim
        return twin

    def __reduce__(self) -> Any:
        # A pickle must neither hold the model's earlier values nor need this package.
        return set, (list(self),)


def of(model: Any) -> History | None:
    given = getattr(model, "__pydantic_fields_set__", None)
    return given if type(given) is History else None


def assigned(model: Any) -> list[str]:
    """Returns the fields that have changed since validation. Without a history, any may have."""
    names, history = layout_of(type(model)).keys, of(model)
    return list(names) if history is None else changed_fields(history.model, model, names)


def begin(model: Any, verbatim: Collection[str] = ()) -> None:
    """Notes that a model has just been validated."""
    history = History(model.__pydantic_fields_set__)
    _set(model, "__pydantic_fields_set__", set(history))
    history.model, history.verbatim = _copy_fields(model, as_validated), verbatim
    _set(model, "__pydantic_fields_set__", history)


def snapshot(part: Any) -> Any:
    """Returns a copy that later changes do not reach. The models in it that lack a history begin one."""
    return _copy(part, lambda record: _copy_fields(record, snapshot))


def as_validated(part: Any) -> Any:
    """As `snapshot`, but shares the copies that the models in it have, so that a constructor's cost stays small."""
    return _copy(part, lambda record: past.model if (past := of(record)) is not None else snapshot(record))


def _copy(part: Any, copy_record: Callable[[Any], Any]) -> Any:
    kind = type(part)
    if kind in SCALARS:
        return part
    if kind in _COPIED:
        return kind([_copy(item, copy_record) for item in part])
    if isinstance(part, dict):
        return {key: _copy(item, copy_record) for key, item in part.items()}
    if isinstance(part, tuple) and hasattr(part, "_make"):
        return part._make(_copy(item, copy_record) for item in part)
    if not layout_of(kind):
        return part
    if kind in _WATCHED and of(part) is None:
        begin(part)
    return copy_record(part)


def _copy_fields(record: Any, copy_part: Callable[[Any], Any]) -> Any:
    layout = layout_of(type(record))
    if layout.is_model:
        # This is several times faster than `model_copy`, which the application may also have overridden.
        twin = object.__new__(type(record))
        _set(twin, "__dict__", {name: copy_part(part) for name, part in vars(record).items()})
        _set(twin, "__pydantic_fields_set__", copy.copy(record.__pydantic_fields_set__))
        if not layout.is_root:
            _set(twin, "__pydantic_extra__", copy_part(record.__pydantic_extra__))
            _set(twin, "__pydantic_private__", record.__pydantic_private__ and dict(record.__pydantic_private__))
        return twin
    twin = copy.copy(record)
    for name in layout.keys:
        with contextlib.suppress(AttributeError):
            _set(twin, name, copy_part(getattr(record, name)))
    return twin


class _Watcher:
    """Takes the place of a model's validator, as pydantic's plugins do. Unlike a method, it is never inherited."""

    def __init__(self, validator: Any) -> None:
        self._validator = validator

    def __getattr__(self, name: str) -> Any:
        return getattr(self._validator, name)

    def __reduce__(self) -> Any:
        return self._validator.__reduce__()

    def validate_python(self, *args: Any, **kwargs: Any) -> Any:
        return _validated(self._validator.validate_python(*args, **kwargs))

    def validate_json(self, *args: Any, **kwargs: Any) -> Any:
        return _validated(self._validator.validate_json(*args, **kwargs))


def _validated(model: Any) -> Any:
    # The application's constructor call must succeed, even if the model contains a cycle or can't be copied.
    with contextlib.suppress(Exception):
        if of(model) is None:
            begin(model)
        received.note_built(as_validated(model))
    return model


def watch(kind: Any) -> None:
    """Makes each new instance of a model's class begin a history."""
    if kind not in _WATCHED:
        _WATCHED.add(kind)
        # Completing the class replaces its validator.
        if complete(kind):
            kind.__pydantic_validator__ = _Watcher(kind.__pydantic_validator__)
