"""Codecs for JSON's native scalar types, and for enums of them."""

from __future__ import annotations

import contextlib
import enum
import functools
import json
import math
import operator
import re
from collections.abc import Collection, Iterable
from typing import Any

from .. import wire
from ..wire import expected
from . import marks
from .base import Codec, Schema, Schemas, Unknown

_SURROGATE = re.compile("[\ud800-\udfff]")
NUMERAL = re.compile("^(?:0|-?[1-9][0-9]{0,99})$")
# The most combinations of flags that a schema lists.
_MAX_COMBINATIONS = 1024


class Number(float):
    """A parsed number that remembers its digits, for a `Decimal`. No codec passes one on."""

    text: str
    # The integer that it may stand for.
    whole: int | None = None

    def __str__(self) -> str:
        # An `upgrade` may make a decimal of it.
        return self.text


def _number(text: str) -> Number:
    number = Number(text)
    number.text = text
    return number


def _float_or_number(text: str) -> float:
    """Most floats were written by Python, and have their fast paths."""
    number = float(text)
    return number if repr(number) == text else _number(text)


def _whole_number(text: str) -> Number:
    from decimal import Decimal

    number = _number(text)
    # The float rules out an exponent that is too large to expand.
    with contextlib.suppress(ArithmeticError):
        if number.is_integer() and (exact := Decimal(text)) == exact.to_integral_value():
            number.whole = int(exact)
    return number


_DECODERS = {False: json.JSONDecoder(parse_float=_number), True: json.JSONDecoder(parse_float=_whole_number)}
_STORED_DECODER = json.JSONDecoder(parse_float=_float_or_number)


def loads_with_digits(text: str, place: str) -> Any:
    """Parses JSON, with a `Number` for each float that would lose digits."""
    return marks.attach(wire.loads(text, place, _STORED_DECODER), text)


def loads_exactly(text: str, place: str, *, with_wholes: bool = False) -> Any:
    """Parses JSON, with a `Number` for each float. `with_wholes` lets `2.0` be an integer too, as JSON schemas do."""
    return marks.attach(wire.loads(text, place, _DECODERS[with_wholes]), text)


def _integer(data: Any) -> Any:
    return data.whole if type(data) is Number and data.whole is not None else data


def are_all(kind: type, items: Collection[Any]) -> bool:
    return operator.countOf(map(type, items), kind) == len(items)


class _Scalar(Codec):
    collation = "plain"

    def __init__(self, name: str, json_type: str) -> None:
        self.name = name
        self._json_type = json_type

    def schema(self, schemas: Schemas) -> Schema:
        return {"type": self._json_type}


class _Exact(_Scalar):
    """None, bool or int. Python takes `True` for an int, but JSON does not."""

    def __init__(self, kind: type, name: str, json_type: str) -> None:
        super().__init__(name, json_type)
        self._kind = kind

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is self._kind:
            return data
        if type(_integer(data)) is not self._kind:
            raise expected(self.name, data)
        return _integer(data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is self._kind:
            return value
        return self.decode(value.value if isinstance(value, enum.IntEnum) else value, unknown)

    def passes(self, items: Collection[Any]) -> bool:
        return are_all(self._kind, items)

    def as_key(self) -> Codec | None:
        return _Numeral(self) if self._kind is int else None


class _Float(_Scalar):
    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is float and math.isfinite(data):
            return data
        try:
            if (type(data) is int or isinstance(data, float)) and math.isfinite(data):
                return float(data)
        except OverflowError:
            pass
        raise expected(self.name, data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is float and math.isfinite(value):
            return value
        if (number := self.decode(value, unknown)) != value:
            raise expected("a number that a float holds exactly", value)
        return number

    def passes(self, items: Collection[Any]) -> bool:
        return are_all(float, items) and math.isfinite(sum(items))


class _String(_Scalar):
    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is str and data.isascii():
            return data
        return self.encode(str(data) if type(data) is marks.Key else data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not isinstance(value, str):
            raise expected(self.name, value)
        if not value.isascii() and _SURROGATE.search(value):
            raise expected("a string without unpaired surrogates", value)
        return value

    def passes(self, items: Collection[Any]) -> bool:
        return are_all(str, items) and all(map(str.isascii, items))

    def as_key(self) -> Codec:
        return self


class Choice(Codec):
    """A `Literal` or an `Enum`. A member of an enum is written as its value, and with `as_values` is read as that."""

    collation = "plain"

    def __init__(self, values: Iterable[Any], *, as_values: bool = False) -> None:
        self._pairs = [(value, value.value if isinstance(value, enum.Enum) else value) for value in values]
        self._written = self._pairs
        self.is_enum = isinstance(values, enum.EnumMeta)
        if as_values:
            self._pairs = [(data, data) for _, data in self._pairs]
            # Pydantic leaves the member in a default or an assignment. That of a `StrEnum` equals its value.
            self._written = [*self._pairs, *((value, data) for value, data in self._written if value == data)]
        for value, data in self._pairs:
            if type(data) not in SCALARS:
                raise TypeError(f"{value!r}: expected a value that is None, a bool, a number or a string")
        self.name = " or ".join(repr(data) for _, data in self._pairs)
        self._kinds = {type(data) for _, data in self._pairs}
        self.choices = [choice for pair in self._pairs for choice in pair]

    def decode(self, data: Any, unknown: Unknown) -> Any:
        kind = str if type(data) is marks.Key else type(data)
        kinds = (float, type(_integer(data))) if kind is Number else (kind,)
        for value, written in self._pairs:
            if type(written) in kinds and written == data:
                return value
        raise expected(self.name, data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        for choice, data in self._written:
            if type(choice) is type(value) and choice == value:
                return data
        raise expected(" or ".join(repr(choice) for choice, _ in self._pairs), value)

    def schema(self, schemas: Schemas) -> Schema:
        schema = SCALARS[next(iter(self._kinds))].schema(schemas) if len(self._kinds) == 1 else {}
        return {**schema, "enum": [data for _, data in self._pairs]}

    def as_key(self) -> Codec | None:
        if self._kinds == {int}:
            return _Numeral(self)
        return self if self._kinds == {str} else None


class Flags(Codec):
    """Any combination of the members of an `enum.Flag`, as an integer."""

    collation = "plain"

    def __init__(self, kind: type[enum.Flag]) -> None:
        self._kind = kind
        self.name = f"an integer that combines flags of {kind.__name__}"
        self._values = [member.value for member in kind.__members__.values()]

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data := _integer(data)) is int:
            contained = [value for value in self._values if value & data == value]
            if functools.reduce(operator.or_, contained, 0) == data:
                return self._kind(data)
        raise expected(self.name, data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is not self._kind:
            raise expected(f"flags of {self._kind.__name__}", value)
        self.decode(value.value, unknown)
        return value.value

    def schema(self, schemas: Schemas) -> Schema:
        combinations = {0}
        for value in self._values:
            combinations |= {value | other for other in combinations}
            if len(combinations) > _MAX_COMBINATIONS:
                return {"type": "integer", "minimum": 0, "maximum": functools.reduce(operator.or_, self._values)}
        return {"type": "integer", "enum": sorted(combinations)}

    def as_key(self) -> Codec:
        return _Numeral(self)


class _Numeral(Codec):
    """An integer as the key of an object."""

    name = "an integer as the key"

    def __init__(self, number: Codec) -> None:
        self._number = number

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._number.decode(int(self._checked(data)), unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._checked(str(self._number.encode(value, unknown)))

    def _checked(self, text: str) -> str:
        if not NUMERAL.fullmatch(text):
            raise expected(self.name, text)
        return text

    def schema(self, schemas: Schemas) -> Schema:
        values = self._number.schema(schemas).get("enum")
        return {"type": "string", **({"enum": list(map(str, values))} if values else {"pattern": NUMERAL.pattern})}


NONE = _Exact(type(None), "null", "null")
FLOAT = _Float("a finite number", "number")
STRING = _String("a string", "string")
SCALARS: dict[type, Codec] = {
    type(None): NONE,
    bool: _Exact(bool, "a boolean", "boolean"),
    int: _Exact(int, "an integer", "integer"),
    float: FLOAT,
    str: STRING,
}
