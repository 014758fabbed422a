"""Converting a plain model field by field gives the same bytes, values and errors as the general way."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import contextlib
import copy
import enum
import json
import logging
import random
import re
import unittest
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, Optional, Union
from unittest import mock
from uuid import UUID

from chatroom._entities.codec import Builder, Checks, loads_exactly, marks, trust
from chatroom._entities.codec.model_reader import ModelReader

try:
    from pydantic import BaseModel, Field, HttpUrl, computed_field, create_model
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

SEEDS = 40
DATE = datetime(2001, 2, 3, 4, 5, 6, 7, tzinfo=timezone.utc)
Sample = tuple[Any, Callable[[random.Random], Any]]


class Colour(str, enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


class Tree(BaseModel):
    below: "list[Tree]" = []

    @computed_field
    def width(self) -> int:
        return len(self.below)


KEYS = [(str, ["", 'é" :', " :\\"]), (int, [0, -7]), (UUID, [UUID(int=5)]), (date, [DATE.date()]), (Colour, [*Colour])]
ATOMS = [
    *KEYS,
    (bool, [True]),
    (float, [-0.0, 1e22, 0.1]),
    (bytes, [b"a"]),
    (Level, [*Level]),
    (Literal["red", 1], ["red", 1]),
    (Union[int, str], [1, "1"]),
    (datetime, [DATE, DATE.replace(tzinfo=None), DATE.astimezone(timezone(timedelta(hours=2)))]),
    (time, [DATE.time()]),
    (timedelta, [timedelta(400, 1)]),
    (HttpUrl, [HttpUrl("https://example.org/a")]),
    (Annotated[Decimal, Field(decimal_places=2)], [Decimal("1.10")]),
    (Annotated[int, Field(gt=0)], [1]),
    (Annotated[float, Field(lt=1)], [0.5]),
    (Annotated[str, Field(pattern="^r")], ["r"]),
]
LEAVES = [*ATOMS, (Any, [None, {"a": [1, 1.5]}]), (dict, [{"a": 1}]), (Tree, [{"below": [{}]}])]
WRONG = [None, 3, 2**53 + 1, 2**70, float("inf"), "\ud800", (1,), {1}, {1: 2}, [], Decimal("1.001"), b"\xff"]
WRONG += [value for _, values in ATOMS for value in values]
WRONG_TEXTS = ["null", "true", "0", "1", "1.0", "1.10", "NaN", '"1"', '"01"', '"red"', '"\\ud800"', "[]", "{}", "1,1,1"]
TOKEN = re.compile(r'"(?:\\.|[^"\\])*"|[-+.\w]+|[{:]')


def leaf(rng: random.Random, leaves: list[Any]) -> Sample:
    hint, values = rng.choice(leaves)
    return hint, lambda rng: copy.deepcopy(rng.choice(values))


def part(rng: random.Random, depth: int) -> Sample:
    hint, make = model(rng, depth - 1) if depth and rng.random() < 0.5 else leaf(rng, LEAVES)
    key, make_key = leaf(rng, KEYS)
    return rng.choice([
        *[(hint, make)] * 4,
        (Optional[hint], lambda rng: rng.choice([None, make(rng)])),
        (Annotated[list[hint], Field(min_length=1, max_length=2)], lambda rng: [make(rng), make(rng)]),
        (dict[key, hint], lambda rng: {make_key(rng): make(rng)}),
        (tuple[hint, key], lambda rng: (make(rng), make_key(rng))),
        (tuple[hint, ...], lambda rng: (make(rng),)),
        (rng.choice([set, frozenset])[key], lambda rng: {make_key(rng), make_key(rng)}),
    ])


def model(rng: random.Random, depth: int) -> Sample:
    parts = {f"field_{at}": part(rng, depth) for at in range(rng.randint(1, 3))}
    config = rng.choice([{}, {"extra": "forbid"}, {"frozen": True}, {"strict": True}, {"validate_assignment": True}])
    fields = {name: (hint, ...) for name, (hint, _) in parts.items()}
    kind = create_model("Generated", __config__=config, **fields, rate=(float, 0), tags=(list[str], []))

    def make(rng: random.Random) -> Any:
        given = {name: make_part(rng) for name, (_, make_part) in parts.items()}
        return kind.model_validate({**given, **rng.choice([{}, {"rate": 0}, {"tags": ["a"]}])}, strict=False)

    return kind, make


def containers(value: Any) -> Iterator[Any]:
    inner = vars(value) if isinstance(value, BaseModel) else value
    if isinstance(inner, (dict, list)) and inner:
        yield inner
        for item in inner.values() if isinstance(inner, dict) else inner:
            yield from containers(item)


def spoil(rng: random.Random, value: Any) -> Any:
    container = rng.choice(list(containers(value)))
    at = rng.choice(list(container) if isinstance(container, dict) else range(len(container)))
    if rng.random() < 0.1:
        del container[at]
    else:
        container[at] = rng.choice([*WRONG, iter([1]), Tree(), [container[at]] * 3])
    return value


def spoil_text(rng: random.Random, text: str) -> str:
    while True:
        token = rng.choice(list(TOKEN.finditer(text)))
        other = rng.choice({"{": ['{"new":1,'], ":": [" :", "  :"]}.get(token[0], WRONG_TEXTS))
        spoiled = text[: token.start()] + other + text[token.end() :]
        with contextlib.suppress(ValueError):
            json.loads(spoiled)
            return spoiled


def contents(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return type(value), contents(value.__getstate__())
    if isinstance(value, dict):
        return [(contents(key), contents(item)) for key, item in value.items()]
    if isinstance(value, (list, tuple)):
        return type(value)(map(contents, value))
    return type(value), sorted(map(repr, value)) if isinstance(value, (set, frozenset)) else repr(value)


def write(codec: Any, value: Any, unknown: Any = None) -> str:
    return marks.spell(codec.encode(value, unknown))


def read(codec: Any, text: str, level: trust.Trust) -> Any:
    unknown = {} if level is trust.STORED else None
    data = marks.loads(text, "") if level is trust.STORED else loads_exactly(text, "")
    value = trust.run(level, codec.decode, data, unknown)
    return contents(value), outcome(write, codec, value, unknown)


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except ValueError as error:
        return re.sub(r"\w+>", "", f"{type(error).__name__}: {error}")


def outcomes(codec: Any, make: Callable[[random.Random], Any], seed: int) -> Iterator[Any]:
    rng = random.Random(seed)
    for level in [trust.STORED, trust.ACCEPTED] * 4:
        text = write(codec, make(rng))
        yield text, read(codec, text, level)
        yield outcome(write, codec, spoil(rng, make(rng)))
        yield outcome(read, codec, spoil_text(rng, text), level)


class PlainModels(unittest.TestCase):
    def test_right_and_wrong_values_fare_as_on_the_general_way(self) -> None:
        self.addCleanup(logging.disable, logging.NOTSET)
        logging.disable()
        for seed in range(SEEDS):
            rng = random.Random(seed)
            kind, make = model(rng, seed % 3)
            options = rng.choice([{}, {}, {"checks": Checks.ALL}, {"is_shown": True}])
            with mock.patch("chatroom._entities.codec.models.Model._plain", None):
                general = list(outcomes(Builder(**options).codec(kind), make, seed))
            for found, expected in zip(outcomes(Builder(**options).codec(kind), make, seed), general):
                self.assertEqual(found, expected, f"seed {seed}")

    def test_an_ordinary_value_does_not_take_the_general_way(self) -> None:
        for seed in range(SEEDS):
            rng = random.Random(seed)
            kind, make = model(rng, seed % 3)
            codec = Builder().codec(kind)
            value = make(rng)
            with self.subTest(seed=seed), mock.patch.object(ModelReader, "read", side_effect=AssertionError):
                self.assertEqual(codec.decode(marks.loads(write(codec, value), ""), {}), value)

    def test_an_early_pydantic_writes_computed_fields_itself(self) -> None:
        general = mock.patch("chatroom._entities.codec.models.Model._encode", return_value={"width": 0})
        with general, mock.patch("pydantic.VERSION", "2.0.3"):
            self.assertEqual(write(Builder().codec(Tree), Tree()), '{"width":0}')
