"""The constraints and validators in a parameter's `Annotated`."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Sequence
from typing import Annotated, Any

from ..wire import Mismatch
from . import changes, guesses, received
from .adapters import adapter_for, checking, is_converter, is_pydantic_type, pydantic, schema_of
from .base import Codec, Schema, Schemas, Unknown
from .parts import difference

# The keywords of a schema that `Annotated` can add.
_KEYWORDS = (
    "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", "minLength", "maxLength", "pattern",
    "minItems", "maxItems", "minProperties", "maxProperties", "description", "examples",
)


def has_constraints(metadata: Sequence[object]) -> bool:
    """Returns whether the rest of an `Annotated` has something for pydantic, and version 2 is there to check it."""
    packages = {base.__module__.partition(".")[0] for item in metadata for base in type(item).__mro__}
    if packages.isdisjoint(["pydantic", "annotated_types"]) and not any(map(is_pydantic_type, metadata)):
        return False
    try:
        return hasattr(pydantic(), "TypeAdapter")
    except ImportError:
        return False


def is_parser(item: object) -> bool:
    """Returns whether an item of `Annotated` converts input before the type and the constraints are checked."""
    return type(item).__name__ == "BeforeValidator"


class Constrained(Codec):
    """A type that has a codec of its own, with validators, or constraints such as `Field(gt=0)`.

    With `is_exact`, no validator runs, and constraints don't normalize a value as `to_lower` would.
    """

    def __init__(self, plain: Codec, outline: Any, metadata: Sequence[Any], *, is_exact: bool = False) -> None:
        self._plain, self._metadata, self._is_exact = plain, metadata, is_exact
        if is_exact:
            metadata = [item for item in metadata if not is_converter(item)] or [None]
        self.name, self.collation = plain.name, plain.collation
        others = [item for item in metadata if not is_parser(item)]
        self._without_parsers: Codec | None = None
        # With `Any`, only the parser says what the handler expects.
        if len(others) < len(metadata) and outline is not Any:
            self._without_parsers = Constrained(plain, outline, others) if others else plain
        try:
            self._adapter = adapter_for(Annotated[(outline, *metadata)])
        except TypeError:
            # Pydantic does not know every type that has a codec.
            self._adapter = adapter_for(Annotated[(Any, *metadata)])

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = self._plain.decode(data, unknown)
        if self._is_exact and received.is_argument(self._metadata, received.note(self._metadata, value)):
            return value
        with checking(self.name):
            try:
                valid = self._adapter.validate_python(value)
                return value if self._is_exact else received.note(self._metadata, valid)
            except (AttributeError, TypeError) as error:
                if self._without_parsers is None or not guesses.is_parsed_already(value, error):
                    raise
        return self._without_parsers.decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        data = self._plain.encode(value, unknown)
        self.decode(data, {})
        return data

    def tags(self) -> dict[str, Collection[Any]]:
        return self._plain.tags()

    def schema(self, schemas: Schemas) -> Schema:
        # Each keyword applies only to its own type, so those of all alternatives can stand side by side.
        theirs = schema_of(self._adapter)
        parts = [*theirs.get("anyOf", ()), theirs]
        keywords = {word: part[word] for part in parts for word in _KEYWORDS if word in part}
        return {**keywords, **self._plain.schema(schemas)}

    def as_key(self) -> Codec | None:
        return self if self._plain.as_key() is self._plain else self._plain.as_key()


class Passed(Codec):
    """An argument with validators that typed code passes. They apply unless they would convert it again.

    `plain` runs none of them. `checked` runs them with the constraints, and `unchecked` without.
    """

    def __init__(
        self, plain: Codec, checked: Codec, unchecked: Codec, metadata: Sequence[Any], place: str | None
    ) -> None:
        self._plain, self._checked, self._unchecked = plain, checked, unchecked
        self._metadata = metadata
        # What a warning calls the argument, if a change deserves one.
        self._place = place
        self.name, self.collation = plain.name, plain.collation

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return received.note(self._metadata, self._plain.decode(data, unknown))

    def encode(self, value: Any, unknown: Unknown) -> Any:
        data = self._plain.encode(value, unknown)
        value = self._plain.decode(data, {})
        if received.is_argument(self._metadata, value) or received.is_field(self._metadata, value):
            return data
        try:
            once = self._unchecked.decode(data, {})
        except Mismatch as error:
            # A parser need not expect its own output.
            if isinstance(error.__cause__, (AttributeError, TypeError)):
                return data
            raise
        is_converted = bool(difference(value, once)) and self._converts(value, once)
        try:
            valid = self._checked.decode(data, {})
        except Mismatch as error:
            if not is_converted:
                raise
            # The constraints may be about the input, such as euros, and not about the value, such as cents.
            if self._place:
                text = f"{self._place} was passed a value that would be invalid as input: {error}"
                changes.warn("invalid-argument", self._place, text)
            return data
        if is_converted or not difference(value, valid):
            return data
        if self._place:
            changes.replaced(self._place)
        return self._plain.encode(valid, unknown)

    def _converts(self, value: Any, once: Any) -> bool:
        def validate(value: Any) -> Any:
            return self._unchecked.decode(self._plain.encode(value, None), {})

        with contextlib.suppress(Mismatch):
            return bool(difference(once, validate(once))) or guesses.divides(value, once, validate)
        return True

    def tags(self) -> dict[str, Collection[Any]]:
        return self._plain.tags()

    def schema(self, schemas: Schemas) -> Schema:
        return self._plain.schema(schemas)

    def as_key(self) -> Codec | None:
        return self if self._plain.as_key() is self._plain else self._plain.as_key()
