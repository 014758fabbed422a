"""Generates types and values that have validators, serializers and constraints. A seed gives the same in each process.

tests/released lets another release take turns at them, so this imports nothing of the package.
"""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import dataclasses
import enum
import html
import itertools
import random
import uuid
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, Optional, Union
from zoneinfo import ZoneInfo

import pydantic
from annotated_types import Ge, MaxLen
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainSerializer, WrapValidator
from typing_extensions import TypedDict

DATE = datetime(2001, 2, 3, 4, 5, 6, 7, tzinfo=timezone.utc)
BERLIN = ZoneInfo("Europe/Berlin")
# Each encrypted value has this, and stored data must not.
SECRET = "SECRET"
_NONCES = itertools.count()


def seal(text):
    """Like a real cipher, it writes the same text differently each time."""
    return f"${next(_NONCES)}${text.encode().hex()}"


def unseal_strictly(text):
    return bytes.fromhex(text.split("$")[2]).decode()


def unseal(text):
    return unseal_strictly(text) if text.startswith("$") else text


Escaped = Annotated[str, AfterValidator(html.escape)]
Masked = Annotated[str, PlainSerializer(lambda text: "**" + text[-2:])]
Sealed = Annotated[str, BeforeValidator(unseal), PlainSerializer(seal)]
Cents = Annotated[int, AfterValidator(lambda euros: euros * 100), PlainSerializer(lambda cents: cents // 100)]
Tags = Annotated[
    list[str],
    BeforeValidator(lambda tags: tags.split(",") if isinstance(tags, str) else tags),
    PlainSerializer(lambda tags: ",".join(tags)),
]
Day = Annotated[
    datetime,
    BeforeValidator(lambda at: datetime.strptime(at, "%d.%m.%Y %z") if isinstance(at, str) else at),
    PlainSerializer(lambda at: at.strftime("%d.%m.%Y %z")),
]


class Colour(str, enum.Enum):
    RED = "red"


class Sample(NamedTuple):
    hint: Any
    # Returns a value of that type, as an assignment would leave it.
    make: Callable[[], Any]
    # Whether its writer may refuse it.
    is_lossy: bool = False


def leaf(rng):
    def number():
        return rng.randint(1, 9999)

    def text():
        return "".join(rng.choices(["A", "b", "&", "é", '"    :', "\\", " :"], k=4))

    def secret():
        return SECRET + text()

    def reject(_):
        raise KeyError("never valid")

    def one_of(*values):
        return lambda: rng.choice(values)

    return rng.choice([
        *(Sample(hint, text) for hint in (str, Escaped, Masked, Annotated[str, pydantic.PlainValidator(reject)])),
        Sample(Annotated[str, AfterValidator(lambda text: text.strip()), PlainSerializer(lambda _: "***")], text),
        Sample(Annotated[str, MaxLen(5), AfterValidator(lambda text: f"hash of {text}")], lambda: f"hash of {text()}"),
        Sample(Sealed, secret),
        Sample(Annotated[Sealed, AfterValidator(html.escape)], secret),
        Sample(Annotated[str, AfterValidator(unseal_strictly), PlainSerializer(seal)], secret),
        Sample(Annotated[int, BeforeValidator(lambda n: n + 1), Ge(0)], number),
        Sample(Annotated[int, WrapValidator(lambda n, inner: -inner(n))], number),
        Sample(Annotated[float, PlainSerializer(lambda x: round(x, 1))], rng.random),
        Sample(Cents, lambda: number() * rng.choice([1, 100])),
        Sample(Tags, lambda: [text(), text()]),
        Sample(Day, one_of(DATE, datetime(2001, 2, 3, tzinfo=timezone.utc))),
        Sample(Union[float, Decimal], one_of(1.5, Decimal("1.10"))),
        Sample(Union[str, date, Colour], one_of("a", DATE.date(), Colour.RED)),
        Sample(Union[list[int], tuple[int, ...]], lambda: rng.choice([tuple, list])([number()])),
        Sample(Literal["a", 1], one_of("a", 1)),
        Sample(datetime, one_of(DATE, DATE.astimezone(BERLIN), datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=BERLIN))),
        Sample(time, one_of(time(9), time(9, tzinfo=timezone.utc))),
        Sample(pydantic.FutureDatetime, lambda: DATE),
        Sample(uuid.UUID, lambda: uuid.UUID(int=rng.getrandbits(128))),
        Sample(set[int], lambda: {number()}),
        Sample(Any, lambda: {text(): [number(), None]}),
        rng.choice([
            Sample(Any, one_of((1,), {1: 2}, DATE, timedelta(1)), is_lossy=True),
            Sample(Optional[float], one_of(float("inf"), 2**53 + 1), is_lossy=True),
            Sample(Annotated[int, Ge(0)], lambda: -number(), is_lossy=True),
            Sample(Tags, lambda: ["a,b"], is_lossy=True),
            Sample(Annotated[Sealed, BeforeValidator(lambda text: text + "00")], secret, is_lossy=True),
        ]),
    ])


def sample(rng, depth):
    hint, make, is_lossy = record(rng, depth - 1) if depth and rng.random() < 0.7 else leaf(rng)
    shapes = [
        (hint, make),
        (hint, make),
        (Optional[hint], lambda: rng.choice([None, make()])),
        (list[hint], lambda: [make() for _ in range(rng.randint(0, 4))]),
        (dict[int, hint], lambda: {1: make()}),
        (tuple[hint, bool], lambda: (make(), True)),
    ]
    return Sample(*rng.choice(shapes), is_lossy)


def _refill(self, _=None):
    self.left = 100


def _derive(self, _=None):
    self._label = f"note {self.note}"


def record(rng, depth):
    parts = {f"field_{at}": sample(rng, depth) for at in range(rng.randint(1, 3))}
    hints = {name: rng.choice([part.hint] * 4 + [Annotated[part.hint, Field(exclude=True)]]) for name, part in parts.items()}
    is_lossy = any(part.is_lossy for part in parts.values())
    hook = rng.choice([None, _refill, _derive])

    def fields():
        return {name: part.make() for name, part in parts.items()}

    form = rng.choice(["model", "model", "dataclass", "pydantic dataclass", "dict"])
    if form == "dict":
        return Sample(TypedDict("Generated", hints), fields, is_lossy)
    if form == "model":
        members = {"__annotations__": {**hints, "left": int, "note": Optional[str]}, "left": 0, "note": None}
        members["model_config"] = rng.choice([{}, {"extra": "forbid"}, {"extra": "allow"}, {"alias_generator": str.upper}])
        members.update({"model_post_init": hook} if hook else {}, **({"_label": ""} if hook is _derive else {}))
        kind = type("Generated", (BaseModel,), members)
    else:
        declared = [*hints.items(), ("left", int, 0), ("note", Optional[str], None)]
        kind = dataclasses.make_dataclass("Generated", declared, namespace={"__post_init__": hook} if hook else {})
        kind = pydantic.dataclasses.dataclass(kind) if form == "pydantic dataclass" else kind

    def make():
        value = kind.model_construct() if form == "model" else object.__new__(kind)
        given = {**fields(), "left": 30, **rng.choice([{}, {"note": "a"}])}
        vars(value).update({"note": None, **given})
        if form == "model":
            value.model_fields_set.update(given)
            # Before 2.10, `model_construct` may leave this out.
            object.__setattr__(value, "__pydantic_private__", getattr(value, "__pydantic_private__", None))
        if hook is _derive:
            _derive(value)
        return value

    return Sample(kind, make, is_lossy)


def generate(seed):
    """Returns an annotation, a value, and whether that may be refused."""
    hint, make, is_lossy = sample(random.Random(seed), seed % 3)
    return hint, make(), is_lossy


def contents(value):
    """Returns all that must come back, as plain data: types, zones, attributes, and which fields were set."""
    if isinstance(value, BaseModel):
        return ["model", sorted(value.model_fields_set), contents(dict(value)), value.__pydantic_private__]
    if dataclasses.is_dataclass(value):
        return ["dataclass", contents({name: item for name, item in vars(value).items() if not name.startswith("__")})]
    if isinstance(value, dict):
        return {repr(key): contents(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [type(value).__name__, *map(contents, value)]
    if isinstance(value, (datetime, time)):
        return [value.isoformat(), getattr(value.tzinfo, "key", None)]
    return repr(value)
