"""The constraints and validators in a parameter's `Annotated`."""

from __future__ import annotations

import dis
import re
from collections.abc import Sequence
from typing import Annotated, Any

from .adapters import adapter_for, checking, is_pydantic_type, pydantic, schema_of
from .base import Codec, Schema, Schemas, Unknown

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


def is_converter(item: object) -> bool:
    """Returns whether an item of `Annotated` runs code of its own on input, and so may make anything of it."""
    return is_pydantic_type(item) and type(item).__name__ not in ("PlainSerializer", "WrapSerializer")


def is_parser(item: object) -> bool:
    """Returns whether an item of `Annotated` converts input before the type and the constraints are checked."""
    return type(item).__name__ == "BeforeValidator"


def _is_parsed_already(value: object, error: Exception) -> bool:
    """Returns whether a parser of text has failed only for a value's type: "'int' object has no attribute 'split'"."""
    # Otherwise a check may have tripped over a text, or over a part.
    if isinstance(value, (str, dict)) or (isinstance(value, list) and any(isinstance(p, (list, dict)) for p in value)):
        return False
    last = error.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    # What the application raises itself is a rejection, whatever it says.
    if last is None or dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS":
        return False
    return type(value).__name__ in re.findall(r"\w+", str(error))


class Constrained(Codec):
    """A type that has a codec of its own, with validators, or constraints such as `Field(gt=0)`."""

    def __init__(self, plain: Codec, outline: Any, metadata: Sequence[Any]) -> None:
        self._plain = plain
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
        with checking(self.name):
            try:
                return self._adapter.validate_python(value)
            except (AttributeError, TypeError) as error:
                if self._without_parsers is None or not _is_parsed_already(value, error):
                    raise
        return self._without_parsers.decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        data = self._plain.encode(value, unknown)
        self.decode(data, {})
        return data

    def schema(self, schemas: Schemas) -> Schema:
        # Each keyword applies only to its own type, so those of all alternatives can stand side by side.
        theirs = schema_of(self._adapter)
        parts = [*theirs.get("anyOf", ()), theirs]
        keywords = {word: part[word] for part in parts for word in _KEYWORDS if word in part}
        return {**keywords, **self._plain.schema(schemas)}

    def as_key(self) -> Codec | None:
        return self if self._plain.as_key() is self._plain else self._plain.as_key()
