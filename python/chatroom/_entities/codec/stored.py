"""Reads and writes a whole stored value: a state, an item of a map, the arguments of pending work, or a result."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Generic, TypeVar

from ..wire import Mismatch
from . import marks
from .base import Codec, Convert, Role, Schema, Schemas, Unknown
from .builder import Builder
from .constraints import tolerating, unchecked, violations
from .inferred import INFERRED_WHOLE
from .scalars import loads_with_digits

T = TypeVar("T")


def clear_fields(place: str, validate: object, in_clear: object) -> Sequence[str]:
    """Checks the options of an entity type or a task, and returns the fields that must not be encrypted."""
    if validate == "always":
        raise TypeError(
            f"{place}: validate='always': expected no such option, since validators run only on input. "
            'Remove it, and follow the steps for Python values under "From 0.1.6" in CHANGELOG.md'
        )
    if validate != "input":
        raise TypeError(f"{place}: validate={validate!r}: expected 'input'")
    if not isinstance(in_clear, (list, tuple)) or not all(isinstance(name, str) for name in in_clear):
        raise TypeError(f"{place}: in_clear={in_clear!r}: expected a list of fields, such as ['Entry.at']")
    return tuple(in_clear)


def infer(value: object) -> Any:
    """Returns the data to store for a value without an annotation, such as the result of an `upgrade`."""
    return unchecked(INFERRED_WHOLE.encode, value, None)


class Stored(Generic[T]):
    """Has what `build` makes, such as a codec, and does what must be done once around its use."""

    def __init__(
        self,
        build: Callable[[Builder], T],
        in_clear: Sequence[str] = (),
        role: Role = Role.STORED,
        *,
        reads_output: bool = False,
    ) -> None:
        self.builder = builder = Builder(role, in_clear, reads_output=reads_output)
        self.parts = build(builder)
        # A worker of 0.1.6 runs validators unless marks stop it: one for the whole value, or else one for each field.
        self._is_exact = builder.has_checks and not builder.needs_validators
        if builder.needs_validators:
            builder.mark_fields()

    def read(self, decode: Callable[..., Any], is_exact: bool, *arguments: Any) -> Any:
        """`is_exact` is what `marks.take_exact` has said of the data."""
        if not (is_exact and self.builder.has_checks):
            return decode(*arguments)
        token = marks.IS_EXACT.set(True)
        try:
            return decode(*arguments)
        finally:
            marks.IS_EXACT.reset(token)

    def write(self, encode: Convert, value: Any, unknown: Unknown, earlier: Callable[[], Any] | None = None) -> Any:
        """`earlier` returns the value that this one replaces. Its violations of constraints may stay."""
        try:
            data = encode(value, unknown)
        except Mismatch:
            if not self.builder.has_constraints:
                raise
            known: set[object] = set()
            if earlier is not None:
                with contextlib.suppress(Mismatch):
                    known = violations(encode, earlier(), None)
            data = tolerating(known, encode, value, unknown)
        return marks.make_exact(data) if self._is_exact else data


def loader_for(wholes: Iterable[Stored[Any]]) -> Callable[[str, str], Any]:
    """Returns what parses JSON with these values. An import or an agent may spell a decimal as a number."""
    return loads_with_digits if any(whole.builder.has_decimals for whole in wholes) else marks.loads


class Whole(Codec):
    """A stored value that has one annotation, such as a result."""

    def __init__(self, stored: Stored[Codec]) -> None:
        self.stored = stored
        self.name = stored.parts.name
        self.loads, self.has_checks = loader_for([stored]), stored.builder.has_checks

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self.read(data, unknown, marks.take_exact(data))

    def read(self, data: Any, unknown: Unknown, is_exact: bool) -> Any:
        return self.stored.read(self.stored.parts.decode, is_exact, data, unknown)

    def encode(self, value: Any, unknown: Unknown, earlier: Callable[[], Any] | None = None) -> Any:
        return self.stored.write(self.stored.parts.encode, value, unknown, earlier)

    def schema(self, schemas: Schemas) -> Schema:
        return self.stored.parts.schema(schemas)
