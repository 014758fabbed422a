"""Remembers which values have come out of which validators during a call, so that they can be passed on unchanged."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import typing
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Annotated, Any, TypeVar

from .. import hints
from .adapters import is_converter
from .parts import COLLECTIONS, layout_of

T = TypeVar("T")

# Beyond this many in one call, the oldest model is forgotten, and its values are validated when they are passed.
_MAX_MODELS = 100_000


class _Call:
    is_receiving = False

    @functools.cached_property
    def values(self) -> set[object]:
        """At most one entry for each part of the call's arguments and models."""
        return set()

    @functools.cached_property
    def models(self) -> collections.deque[Any]:
        """Few calls pass a value to a validator, so only they look into these."""
        return collections.deque(maxlen=_MAX_MODELS)


_CALL: ContextVar[_Call | None] = ContextVar("chatroom.received", default=None)


def begin_call() -> _Call:
    """Begins a call, which has a context of its own."""
    _CALL.set(call := _Call())
    return call


def receiving(load: Callable[..., T], *arguments: Any) -> T:
    """Begins a call, and reads its arguments."""
    call = begin_call()
    call.is_receiving = True
    try:
        return load(*arguments)
    finally:
        call.is_receiving = False


def note(metadata: Sequence[object], value: T) -> T:
    """Notes a value that the validators of an `Annotated` have yielded, if it is in the arguments."""
    if (call := _CALL.get()) and call.is_receiving:
        _add(call.values, metadata, value)
    return value


def note_model(model: Any) -> None:
    """Notes a copy of a model as validation has left it."""
    if call := _CALL.get():
        call.models.append(model)


def has(metadata: Sequence[object], value: object) -> bool:
    if not (call := _CALL.get()):
        return False
    while call.models:
        model = call.models.pop()
        for name in layout_of(type(model)).keys.keys() & model.model_fields_set:
            field = type(model).model_fields[name]
            _add(call.values, field.metadata, getattr(model, name, None))
            _add_parts(call.values, field.annotation, getattr(model, name, None))
    return bool(call.values) and _fingerprint(metadata, value) in call.values


def _fingerprint(metadata: Sequence[object], value: object) -> object:
    return *(id(getattr(item, "func", item)) for item in metadata if is_converter(item)), repr(value)


def _add(values: set[object], metadata: Sequence[object], value: object) -> None:
    if any(map(is_converter, metadata)):
        values.add(_fingerprint(metadata, value))


def _add_parts(values: set[object], hint: Any, value: Any) -> None:
    """Walks an annotation and its value side by side. The models within were noted themselves."""
    hint = hints.unalias(getattr(hint, "__supertype__", hint))
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    pairs: list[tuple[Any, Any]] = []
    if kind is Annotated or hints.qualifiers(hint):
        _add(values, arguments[1:], value)
        pairs = [(arguments[0], value)]
    elif kind in hints.UNIONS:
        # With several alternatives, nothing says whose validators have run.
        others = [member for member in arguments if member is not type(None)]
        pairs = [(others[0], value)] if len(others) == 1 and value is not None else []
    elif dataclasses.is_dataclass(kind) or hasattr(kind, "__total__"):
        get = value.get if isinstance(value, dict) else functools.partial(getattr, value)
        with contextlib.suppress(NameError):
            pairs = [(part, get(name, None)) for name, part in hints.of_class(kind, arguments).items()]
    elif isinstance(value, dict) and len(arguments) == 2:
        pairs = [pair for item in value.items() for pair in zip(arguments, item)]
    elif isinstance(value, COLLECTIONS) and arguments:
        is_fixed = kind is tuple and arguments[-1] is not ...
        pairs = list(zip(arguments, value)) if is_fixed else [(arguments[0], item) for item in value]
    for part, item in pairs:
        if item is not None:
            _add_parts(values, part, item)
