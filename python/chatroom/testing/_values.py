"""Random data for the JSON schemas of codecs, and so for any annotation and its constraints."""

from __future__ import annotations

import functools
import math
import random
from collections.abc import Mapping, Sequence
from typing import Any

from .._entities.codec.base import REFERENCE, Codec, Schema, Schemas
from .._entities.codec.scalars import NUMERAL
from .._entities.codec.texts import BYTES, DECIMAL, DURATION, TIME
from ._patterns import matching

# Keys and strings share a few names, so that calls collide and an argument names an entity that exists.
NAMES = ("ann", "bob", "cat")
# Ordinary values and edge values.
_Values = tuple[Sequence[Any], Sequence[Any]]
_SCALARS: dict[str, _Values] = {
    "null": ([None], [None]),
    "boolean": ([False, True], [False, True]),
    "integer": (range(1, 11), [0, -1, 100, 2**31, 2**63 - 1, -(2**63)]),
    "number": ([0.1, 0.5, 1.0, 2.5, 10.0], [0.0, -1.0, 1e-9, 1e18]),
    "string": (NAMES, ["", " ", "Ann", "ä😀", 'a"\t\n/', "x" * 300]),
}
_TIMES: _Values = (["09:00:00", "12:30:00", "18:00:00"], ["00:00:00", "23:59:59.999999"])
_DURATIONS: _Values = (["PT1S", "PT10S", "PT1M"], ["PT0S", "-PT1S", "PT0.000001S", "P1D"])
# Strings by their format or pattern.
_TEXTS: dict[str, _Values] = {
    "date-time": (
        ["2030-01-01T00:00:10Z", "2030-01-01T00:01:00Z", "2030-01-02T09:00:00+02:00"],
        ["1970-01-01T00:00:00Z", "2028-02-29T23:59:59.999999-08:00"],
    ),
    "date": (["2030-01-01", "2030-01-02", "2030-01-31"], ["1970-01-01", "2028-02-29"]),
    "time": _TIMES,
    TIME: _TIMES,
    "duration": _DURATIONS,
    DURATION: _DURATIONS,
    "uuid": ([f"00000000-0000-4000-8000-00000000000{n}" for n in (1, 2, 3)], ["ffffffff-ffff-4fff-bfff-ffffffffffff"]),
    "email": ([f"{name}@example.com" for name in NAMES], ["Ann+x@example.com"]),
    "uri": ([f"https://example.com/{name}" for name in NAMES], ["http://example.com:8080/?a=%20"]),
    DECIMAL: (["1", "2.50", "9.99", "10"], ["0", "-1", "0.001", "12345678901234567890.10"]),
    BYTES: (["YW5u", "Ym9i", "Y2F0"], ["", "AP8="]),
    NUMERAL.pattern: (list(map(str, _SCALARS["integer"][0])), list(map(str, _SCALARS["integer"][1]))),
}
_TEXTS["uuid4"] = _TEXTS["uuid"]
_EDGE_PROBABILITY = 0.1
_MAX_ITEMS = 3
# From this depth on, collections are empty and optional values are None, which ends a recursive dataclass.
_MAX_DEPTH = 4


def generate(codec: Codec) -> Any:
    """Returns data for a codec. The application's own validation may reject it."""
    return _generate(*_describe(codec))


@functools.lru_cache(maxsize=1024)
def _describe(codec: Codec) -> tuple[Schema, Mapping[str, Schema]]:
    schemas = Schemas()
    return codec.schema(schemas), schemas.named


def _generate(schema: Schema, named: Mapping[str, Schema], depth: int = 0) -> Any:
    if "$ref" in schema:
        return _generate(named[schema["$ref"].removeprefix(REFERENCE)], named, depth)
    if "const" in schema:
        return schema["const"]
    if choices := schema.get("enum") or schema.get("examples"):
        return random.choice(choices)
    # Early versions of pydantic wrap a single reference in `allOf`.
    if members := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf"):
        if depth >= _MAX_DEPTH:
            members = [member for member in members if _is_scalar(member)] or members
        bounds = {word: value for word, value in schema.items() if word not in ("anyOf", "oneOf", "allOf")}
        return _generate({**bounds, **random.choice(members)}, named, depth)
    kind = schema.get("type") or random.choice(["integer", "string"])
    if kind == "array":
        items = schema.get("prefixItems") or [schema.get("items", {})] * _size(schema, "Items", depth)
        return [_generate(item, named, depth + 1) for item in items]
    if kind == "object":
        return _object(schema, named, depth)
    if kind == "string":
        return _string(schema)
    value = _pick(_SCALARS[kind])
    return _bounded(value, schema) if kind in ("integer", "number") else value


def _is_scalar(schema: Schema) -> bool:
    return schema.get("type") in _SCALARS and "enum" not in schema


def _pick(values: _Values) -> Any:
    ordinary, edges = values
    return random.choice(edges if random.random() < _EDGE_PROBABILITY else ordinary)


def _size(schema: Schema, unit: str, depth: int) -> int:
    least: int = schema.get(f"min{unit}", 0)
    most = min(least + _MAX_ITEMS, schema.get(f"max{unit}", math.inf))
    return random.randint(least, most) if depth < _MAX_DEPTH else least


def _object(schema: Schema, named: Mapping[str, Schema], depth: int) -> dict[str, Any]:
    if "properties" in schema:
        return {name: _generate(field, named, depth + 1) for name, field in schema["properties"].items()}
    key, item = {"type": "string", **schema.get("propertyNames", {})}, schema.get("additionalProperties")
    for pattern, item in schema.get("patternProperties", {}).items():
        key["pattern"] = pattern
    return {
        str(_generate(key, named)): _generate(item if isinstance(item, dict) else {}, named, depth + 1)
        for _ in range(_size(schema, "Properties", depth))
    }


def _string(schema: Schema) -> str:
    if values := _TEXTS.get(schema.get("format", "")) or _TEXTS.get(schema.get("pattern", "")):
        return str(_pick(values))
    if "pattern" in schema:
        return matching(schema["pattern"], schema.get("minLength", 0))
    text: str = _pick(_SCALARS["string"])
    return text.ljust(schema.get("minLength", 0), "x")[: schema.get("maxLength")]


def _bounded(value: float, schema: Schema) -> float:
    """Moves a number that is out of bounds to one of them, or between them."""
    low = max(schema.get("minimum", -math.inf), schema.get("exclusiveMinimum", -math.inf))
    high = min(schema.get("maximum", math.inf), schema.get("exclusiveMaximum", math.inf))
    if not low <= value <= high:
        low, high = (high - 10 if low == -math.inf else low), (low + 10 if high == math.inf else high)
        value = type(value)(random.choice([low, high, random.uniform(low, high)]))
    step = schema.get("multipleOf")
    return round(value / step) * step if step else value
