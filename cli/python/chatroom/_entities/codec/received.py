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
from . import trust
from .adapters import is_converter
from .parts import COLLECTIONS, layout_of

T = TypeVar("T")

# Beyond these in one call, the oldest is forgotten, and its fields are validated when they are passed.
_MAX_READ = 100_000
# A handler may build and discard more than fits into memory.
_MAX_BUILT = 100


class _Call:
    """The sets have at most one fingerprint for each part of the call's arguments and models."""

    is_receiving = False

    @functools.cached_property
    def arguments(self) -> set[object]:
        return set()

    @functools.cached_property
    def fields(self) -> set[object]:
        return set()

    # Few calls pass a value to a validator, so only they look into these pairs of an annotation and its value.
    @functools.cached_property
    def read(self) -> collections.deque[tuple[Any, Any]]:
        return collections.deque(maxlen=_MAX_READ)

    @functools.cached_property
    def built(self) -> collections.deque[tuple[Any, Any]]:
        return collections.deque(maxlen=_MAX_BUILT)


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
        _add(call.arguments, metadata, value)
    return value


def note_read(hint: Any, value: Any) -> None:
    """Notes a copy of a value as validation has left it."""
    if call := _CALL.get():
        call.read.append((hint, value))


def note_built(model: Any) -> None:
    if call := _CALL.get():
        call.built.append((type(model), model))


def is_argument(metadata: Sequence[object], value: object) -> bool:
    call = _CALL.get()
    return call is not None and bool(call.arguments) and _fingerprint(metadata, value) in call.arguments


def is_field(metadata: Sequence[object], value: object) -> bool:
    # A model that was read may hold what its validators reject by now.
    if not (call := _CALL.get()) or trust.has_overruled():
        return False
    for pending in (call.read, call.built):
        while pending:
            _add_parts(call.fields, *pending.pop())
    return _fingerprint(metadata, value) in call.fields


def _fingerprint(metadata: Sequence[object], value: object) -> object:
    return *(id(getattr(item, "func", item)) for item in metadata if is_converter(item)), repr(value)


def _add(values: set[object], metadata: Sequence[object], value: object) -> None:
    if any(map(is_converter, metadata)):
        values.add(_fingerprint(metadata, value))


def _add_parts(values: set[object], hint: Any, value: Any) -> None:
    """Walks an annotation and its value side by side."""
    hint = hints.unalias(getattr(hint, "__supertype__", hint))
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    pairs: list[tuple[Any, Any]] = []
    if kind is Annotated or hints.qualifiers(hint):
        _add(values, arguments[1:], value)
        pairs = [(arguments[0], value)]
    elif (layout := layout_of(type(value))) and layout.is_model:
        for name in layout.keys.keys() & value.model_fields_set:
            field = type(value).model_fields[name]
            _add(values, field.metadata, item := getattr(value, name, None))
            pairs.append((field.annotation, item))
    elif kind in hints.UNIONS:
        # If several alternatives fit, nothing says whose validators have run.
        members = [member for member in arguments if _may_yield(member, value)]
        pairs = [(members[0], value)] if len(members) == 1 else []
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


def _may_yield(hint: Any, value: object) -> bool:
    plain = typing.get_args(hint)[0] if typing.get_origin(hint) is Annotated else hint
    try:
        return isinstance(value, typing.get_origin(plain) or plain)
    except TypeError:
        return True
