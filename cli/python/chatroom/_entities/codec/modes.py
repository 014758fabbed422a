"""Chooses the validation mode. The type's option selects the writer, and the data selects the reader.

The exact mode (`validate="input"`) marks the data that it writes, and neither mode runs validators on marked data. An
application can therefore switch modes in either direction, and different hosts may use different modes.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from ..warning import NamedWarning
from ..wire import Mismatch
from . import changes, marks
from .base import Codec, Schema, Schemas, Unknown
from .builder import INFERRED, INFERRED_EXACT, INFERRED_OUTPUT, INFERRED_WHOLE, Builder, Checks
from .parts import may_probe
from .scalars import loads_with_digits

T = TypeVar("T")


class Mode(NamedTuple):
    is_exact: bool = False
    # The fields that may be stored without their serializers, although validators may undo those.
    in_clear: Sequence[str] = ()
    # Whether the decorator has the option `validate`.
    is_chosen: bool = True

    @classmethod
    def of(cls, place: str, validate: object, in_clear: object) -> Mode:
        """Checks the options of an entity type or a task."""
        if validate not in ("always", "input", None):
            raise TypeError(f"{place}: validate={validate!r}: expected 'input' or 'always'")
        if not isinstance(in_clear, (list, tuple)) or not all(isinstance(name, str) for name in in_clear):
            raise TypeError(f"{place}: in_clear={in_clear!r}: expected a list of fields, such as ['Entry.at']")
        return cls(validate == "input", tuple(in_clear), validate is not None)

    @property
    def output(self) -> Codec:
        """The codec for output without an annotation."""
        return INFERRED_OUTPUT if self.is_exact else INFERRED

    def refusal(self, builder: Builder) -> str:
        """Returns why the codecs of a builder must not write anything, or else an empty string."""
        if names := sorted(builder.pairs.difference(self.in_clear)):
            return (
                f"{names[0]} has a serializer, and it or its model has a validator. The two may encrypt it, but "
                f'validate="input" stores a field as it is: expected in_clear={[*self.in_clear, *names]!r}, '
                "or a field that holds the ciphertext"
            )
        return ""


def infer(value: object, is_exact: bool) -> Any:
    """Returns the data to store for a value without an annotation, such as the result of an `upgrade`."""
    return (INFERRED_EXACT if is_exact else INFERRED_WHOLE).encode(value, None)


class Modes(Generic[T]):
    """Has what `build` makes for each mode, such as a codec. That of the other mode is made when data needs it."""

    def __init__(self, mode: Mode, build: Callable[[Builder], T], checks: Checks = Checks.NONE) -> None:
        self._mode, self._build, self._checks = mode, build, checks
        self.builder = self._builder(mode.is_exact)
        self.own = build(self.builder)
        self.refusal = mode.refusal(self.builder)
        # Without classes, both modes have the same data.
        self._marks = mode.is_exact and self.builder.has_classes
        self.loads = loader_for([self])

    def _builder(self, is_exact: bool) -> Builder:
        checks = Checks.CONSTRAINTS if is_exact and self._checks is Checks.PASSED else self._checks
        return Builder(checks=checks, is_exact=is_exact, keeps_history=not self._mode.is_exact)

    @functools.cached_property
    def _other(self) -> T:
        try:
            return self._build(self._builder(not self._mode.is_exact))
        except TypeError as error:
            raise Mismatch(f"the data was written with another `validate`: {error}") from None

    def is_exact(self, data: Any) -> bool:
        """Returns which mode has written some data, and removes the mark."""
        is_marked = marks.take_exact(data) if marks.Key.exists or self._marks else False
        return self._mode.is_exact if is_marked is None else is_marked

    def reader(self, is_exact: bool) -> T:
        return self.own if is_exact == self._mode.is_exact or not self.builder.has_classes else self._other

    def advise(self, error: Mismatch, value: object, write: Callable[[T], object]) -> Mismatch:
        """Completes the error that `write` has raised with `own`, if the other mode would accept the value."""
        if self.builder.has_classes and "validate=" not in error.args[0] and may_probe(value):
            with contextlib.suppress(Mismatch, TypeError):
                advice = contextvars.copy_context().run(self._try_other, write)
                return Mismatch(error.args[0] + advice, error.path)
        return error

    @functools.cached_property
    def _switched(self) -> Modes[T]:
        return Modes(self._mode._replace(is_exact=not self._mode.is_exact), self._build, self._checks)

    def _try_other(self, write: Callable[[T], object]) -> str:
        if self._mode.is_exact and (self.builder.has_hooks() or self._switched.builder.has_converters):
            # The exact mode promises to run no validators and no serializers.
            return ""
        warnings: list[NamedWarning] = []
        changes.WITHHELD.set(warnings)
        self._switched.mark(write(self._switched.own))
        option = "always" if self._mode.is_exact else "input"
        return f'; validate="{option}" accepts it' + (f", but warns that {warnings[0].text}" if warnings else "")

    def mark(self, data: Any) -> Any:
        """Completes what `own` has written."""
        if self.refusal:
            raise Mismatch(self.refusal)
        return marks.make_exact(data) if self._marks else data


def loader_for(parts: Iterable[Modes[Any]]) -> Callable[[str, str], Any]:
    """Returns what parses JSON with these parts. An import or an agent may spell a decimal as a number."""
    return loads_with_digits if any(part.builder.has_decimals for part in parts) else marks.loads


class Either(Codec):
    """A whole value that either mode may have written, such as a result."""

    def __init__(self, modes: Modes[Codec]) -> None:
        self.modes = modes
        self.name = modes.own.name

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self.read(data, unknown, self.modes.is_exact(data))

    def read(self, data: Any, unknown: Unknown, is_exact: bool) -> Any:
        if is_exact and self.modes.builder.pairs and not marks.first_object(data):
            # No key says who wrote it, and a serializer's output needs its parser.
            with contextlib.suppress(Mismatch):
                return self.modes.reader(False).decode(data, unknown)
        return self.modes.reader(is_exact).decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        try:
            data = self.modes.own.encode(value, unknown)
        except Mismatch as error:
            raise self.modes.advise(error, value, lambda codec: codec.encode(value, None)) from None
        return self.modes.mark(data)

    def schema(self, schemas: Schemas) -> Schema:
        return self.modes.own.schema(schemas)
