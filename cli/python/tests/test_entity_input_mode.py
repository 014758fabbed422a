"""`validate="input"`: what is stored comes back equal without running the application's code, or its writer fails."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import base64
import dataclasses
import enum
import functools
import html
import ipaddress
import random
import unittest
import uuid
from collections.abc import Callable, Sequence
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, Optional, TypeVar, Union

import chatroom
from chatroom._entities.definition import type_of

try:
    import pydantic
    from annotated_types import Gt, MinLen
    from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainSerializer
    from typing_extensions import Self, TypedDict
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

SEEDS = 120
VERSION = tuple(map(int, pydantic.VERSION.split(".")[:2]))
DATE = datetime(2001, 2, 3, 4, 5, 6, 7, tzinfo=timezone.utc)
# Every hook of the generated classes appends to this.
RUNS: list[str] = []


def noting(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def hook(value: Any) -> Any:
        RUNS.append(function.__name__)
        return function(value)

    return hook


class Colour(enum.Enum):
    RED = 1


class Sample(NamedTuple):
    hint: Any
    # Returns a value of that type, which need not be valid.
    make: Callable[[], Any]
    is_lossy: bool = False


def leaf(rng: random.Random) -> Sample:
    def number() -> int:
        return rng.randint(-9999, 9999)

    def text() -> str:
        return "".join(rng.choices(["A", "b", "&", "é", '"    :', "\\", " :"], k=4))

    def refuse(_: object) -> None:
        raise KeyError("never valid")

    return rng.choice([
        Sample(str, text),
        Sample(Annotated[str, AfterValidator(noting(html.escape))], text),
        Sample(Annotated[str, PlainSerializer(noting(lambda text: "**"))], text),
        Sample(Annotated[str, MinLen(50)], text),
        Sample(Annotated[str, pydantic.PlainValidator(noting(refuse))], text),
        Sample(Annotated[int, BeforeValidator(noting(lambda n: min(n, 100))), Gt(0)], number),
        Sample(Union[float, Decimal], lambda: rng.choice([1.5, Decimal("1.10")])),
        Sample(Literal["a", 1], lambda: rng.choice(["a", 1])),
        Sample(pydantic.FutureDatetime, lambda: DATE),
        Sample(timedelta, lambda: timedelta(days=number())),
        Sample(uuid.UUID, lambda: uuid.UUID(int=rng.getrandbits(128))),
        Sample(bytes, lambda: text().encode()),
        Sample(Colour, lambda: Colour.RED),
        Sample(pydantic.Base64Bytes, lambda: b"\xff" + text().encode()),
        Sample(set[int], lambda: {number(), number()}),
        Sample(Any, lambda: {text(): [number(), None]}),
        rng.choice([
            Sample(Any, lambda: rng.choice([(1,), {1: 2}, DATE]), is_lossy=True),
            Sample(Union[str, date], DATE.date, is_lossy=True),
            Sample(Optional[float], lambda: float("inf"), is_lossy=True),
            Sample(int, text, is_lossy=True),
        ]),
    ])


def part(rng: random.Random, depth: int) -> Sample:
    return shaped(rng, *(record(rng, depth - 1) if depth and rng.random() < 0.6 else leaf(rng)))


def shaped(rng: random.Random, hint: Any, make: Callable[[], Any], is_lossy: bool) -> Sample:
    shapes = [
        (hint, make),
        (hint, make),
        (Optional[hint], lambda: rng.choice([None, make()])),
        (list[hint], lambda: [make() for _ in range(rng.randint(0, 4))]),
        (dict[int, hint], lambda: {1: make()}),
        (dict[Literal["a"], hint], lambda: {"a": make()}),
        (tuple[hint, bool], lambda: (make(), True)),
        (Annotated[list[hint], AfterValidator(noting(sorted))], lambda: [make(), make()]),
    ]
    return Sample(*rng.choice(shapes), is_lossy)


def record(rng: random.Random, depth: int) -> Sample:
    """Returns a class with hooks, and what fills it with values as assignments would."""
    parts = {f"field_{at}": part(rng, depth) for at in range(rng.randint(1, 3))}
    is_lossy = any(sample.is_lossy for sample in parts.values())
    if rng.random() < 0.3:
        fields = [(name, sample.hint) for name, sample in parts.items()]
        hooks = {"__post_init__": lambda self: RUNS.append("__post_init__")}
        plain = dataclasses.make_dataclass("Plain", fields, namespace=hooks, frozen=rng.random() < 0.5)

        def fill() -> Any:
            value = object.__new__(plain)
            vars(value).update({name: sample.make() for name, sample in parts.items()})
            return value

        return Sample(plain, fill, is_lossy)
    options = [{}, {}, {"exclude": True}, *({kind: "other"} for kind in ("alias", "serialization_alias"))]
    members = {name: Field(**rng.choice(options if name == "field_0" else options[:3])) for name in parts}
    if "field_1" in parts and rng.random() < 0.2:
        members["field_1"] = Field(validation_alias="field_0")
    members["__annotations__"] = {**{name: sample.hint for name, sample in parts.items()}, "note": int}
    members["note"] = rng.choice([0, None])
    members["model_config"] = rng.choice([{}, {"extra": "forbid"}, {"extra": "allow"}, {"frozen": True}])
    members.update(rng.choice([
        {},
        {"model_post_init": lambda self, _: RUNS.append("model_post_init")},
        {"whole": pydantic.model_validator(mode="after")(noting(lambda self: self))},
    ]))
    kind: Any = type("Generated", (BaseModel,), members)

    def make() -> Any:
        value = kind.model_construct(**rng.choice([{}, {"note": 5}]))
        vars(value).update({name: sample.make() for name, sample in parts.items()})
        value.model_fields_set.update(parts)
        return value

    return Sample(kind, make, is_lossy)


def contents(value: Any) -> Any:
    """Returns all that must come back, including which fields were set."""
    if isinstance(value, BaseModel):
        return type(value), sorted(value.model_fields_set), contents(dict(value))
    if dataclasses.is_dataclass(value):
        return type(value), contents(vars(value))
    if isinstance(value, dict):
        return {key: contents(item) for key, item in value.items()}
    return type(value)(map(contents, value)) if isinstance(value, (list, tuple)) else value


IN_CLEAR = [f"Generated.field_{at}" for at in range(3)]


def application(hint: Any, seen: dict[str, Any], validate: Any = "input", **options: Any) -> type[Any]:
    """Returns an entity that stores and passes a value in every way, and notes what comes back by each."""
    in_clear = options.setdefault("in_clear", IN_CLEAR)

    @chatroom.task(validate=validate, in_clear=in_clear)
    def work(task: Any, value: hint) -> hint:
        return value

    @chatroom.entity(validate=validate, **options)
    class Keeper:
        name: str = ""
        kept: Optional[hint] = None
        items: chatroom.Map[hint] = chatroom.Map()
        reads: int = 0

        def put(self, ctx: Any) -> None:
            self.kept = self.items["a"] = seen["value"]

        def enter(self, ctx: Any, value: hint) -> hint:
            self.kept = self.items["a"] = value
            return value

        def read(self, ctx: Any) -> None:
            self.reads += 1
            seen.update(state=self.kept, item=self.items["a"])
            ctx.after(1).note("timer", self.kept)
            ctx.send(Keeper, "b", then=self.resume, context={"way": "result", "value": self.kept}).echo(self.kept)
            ctx.start(work, then=self.resume, context={"way": "task", "value": self.kept})(self.kept)

        def note(self, ctx: Any, way: str, value: hint) -> None:
            seen[way] = value

        def echo(self, ctx: Any, value: hint) -> hint:
            return value

        def resume(self, ctx: Any, result: chatroom.Result[hint], way: str, value: hint) -> None:
            seen.update({way: result.value, "context": value})

        def change(self, ctx: Any) -> None:
            seen["change"](self.kept)

    return Keeper


class Card(BaseModel):
    value: int = Field(gt=0)
    remaining: int = 0
    owner: Annotated[str, AfterValidator(html.escape)] = ""

    def model_post_init(self, _: Any) -> None:
        self.remaining = self.value


class Grant(BaseModel):
    token: Annotated[
        str,
        BeforeValidator(lambda text: base64.b64decode(text[1:]).decode() if text.startswith("$") else text),
        PlainSerializer(lambda text: "$" + base64.b64encode(text.encode()).decode()),
    ]


T = TypeVar("T", bound=Card)


class Tree(BaseModel, Generic[T]):
    top: T
    below: "list[Tree[T]]" = []


class Stage(str, enum.Enum):
    OPEN = "open"
    PAID = "paid"


def spent(value: int, remaining: int) -> Card:
    card = Card(value=value, owner="&")
    card.remaining = remaining
    return card


class InputMode(unittest.TestCase):
    def start(self, hint: Any, value: Any = None, **options: Any) -> None:
        self.seen: dict[str, Any] = {"value": value}
        self.entity = application(hint, self.seen, **options)
        self.harness = chatroom.Harness(self.entity)
        self.keeper = self.harness.get(self.entity, "a")

    def assert_comes_back(self, value: Any) -> None:
        for _ in range(2):
            self.keeper.read()
            self.harness.advance(2)
            for way in ("state", "item", "timer", "result", "task", "context"):
                self.assertEqual(contents(self.seen.pop(way)), contents(value), way)

    def stored(self, hint: Any, value: Any, **options: Any) -> str:
        kind = type_of(application(hint, {}, **options))
        instance = kind.load("")
        instance.kept = value
        return kind.dump(instance, {})

    def test_a_generated_value_comes_back_without_any_hook_or_its_writer_is_told_the_field(self) -> None:
        refused = 0
        for seed in range(SEEDS):
            with self.subTest(seed=seed):
                rng = random.Random(seed)
                hint, make, is_lossy = shaped(rng, *record(rng, seed % 3))
                self.start(hint, value := make())
                RUNS.clear()
                try:
                    self.keeper.put()
                except ValueError as error:
                    refused += 1
                    self.assertTrue(is_lossy, error)
                    self.assertIn(".field_", str(error))
                else:
                    self.assertEqual(contents(self.harness.state(self.entity, "a").kept), contents(value))
                    try:
                        self.assert_comes_back(value)
                    except chatroom.InvalidError as error:
                        # A parameter's constraints hold, also in its dataclasses.
                        self.assertRegex(str(error), r"\.field_.*(greater than 0|at least 50)")
                self.assertEqual(RUNS, [])
        self.assertIn(refused, range(1, SEEDS // 4))

    def test_input_is_validated_and_output_is_serialized(self) -> None:
        class User(Card):
            digest: str = Field("", exclude=True)
            number: Annotated[str, PlainSerializer(lambda text: "**" + text[-2:])] = ""

        self.start(User, in_clear=["User.number"])
        by_name = self.harness.get("Keeper", "a")
        self.assertRaisesRegex(chatroom.InvalidError, "value.value", by_name.enter, value={"value": 0})
        shown = by_name.enter(value={"value": 5, "owner": "&", "digest": "x", "number": "1234"})
        self.assertEqual(shown, {"value": 5, "remaining": 5, "owner": "&amp;", "number": "**34"})
        self.assert_comes_back(User(value=5, owner="&", digest="x", number="1234"))

    def test_a_typed_client_passes_and_gets_a_value_as_it_is(self) -> None:
        self.start(Card)
        self.assertEqual(self.keeper.enter(spent(100, 30)), spent(100, 30))
        self.assert_comes_back(spent(100, 30))
        self.assertRaises(chatroom.InvalidError, self.keeper.enter, Card.model_construct(value=0))

    def test_a_field_that_may_be_encrypted_is_not_stored_in_clear_unasked(self) -> None:
        with self.assertRaisesRegex(TypeError, r"Grant.token .* in_clear=\['Grant.token'\]"):
            application(list[Grant], {}, in_clear=[])
        self.assertIn("secret", self.stored(Grant, Grant(token="secret"), in_clear=["Grant.token"]))

        @chatroom.entity(validate="input")
        class Relay:
            def take(self, ctx: Any, grant: Grant, is_passed_on: bool = False) -> str:
                if is_passed_on:
                    ctx.after(1).take(grant)
                return grant.token

        relay = chatroom.Harness(Relay).get(Relay, "a")
        self.assertEqual(relay.take(Grant(token="secret")), "secret")
        self.assertRaisesRegex(chatroom.InvalidError, "Grant.token", relay.take, Grant(token="secret"), True)

    def test_either_mode_reads_what_the_other_has_stored(self) -> None:
        default, exact = (type_of(application(Card, {}, validate)) for validate in ("always", "input"))
        self.assertEqual(exact.load(self.stored(Card, Card(value=5, owner="&"), validate="always")).kept, spent(5, 5))
        invalid = spent(100, 30)
        invalid.value = 0
        for card in (spent(100, 30), invalid):
            state = self.stored(Card, card)
            for kind in (default, default, exact, exact):
                self.assertEqual((instance := kind.load(state)).kept, card)
                state = kind.dump(instance, {})

    def test_a_sealed_field_is_opened_once_after_the_switch_and_sealed_after_the_way_back(self) -> None:
        default, exact = (type_of(application(Grant, {}, way, in_clear=["Grant.token"])) for way in ("always", "input"))
        state = exact.dump(exact.load(self.stored(Grant, Grant(token="secret"), validate="always")), {})
        self.assertIn("secret", state)
        self.assertNotIn("secret", default.dump(default.load(state), {}))

    def test_an_upgrade_and_a_move_into_a_map_run_no_validator(self) -> None:
        def upgrade(state: Any, version: int) -> Any:
            return {"kept": {name: item for name, item in state["kept"].items()}, "items": {"a": spent(9, 1)}}

        new = type_of(application(Card, {}, version=2, upgrade=upgrade))
        instance = new.load(self.stored(Card, spent(100, 30)))
        self.assertEqual((instance.kept, instance.items["a"]), (spent(100, 30), spent(9, 1)))

    def test_fields_that_other_code_has_added_or_lacks_survive(self) -> None:
        class Later(Card):
            colour: str = "red"
            tags: list[str] = Field(default_factory=list)

        old = type_of(application(Card, {}))
        state = self.stored(Later, Later(value=5, colour="blue"))
        instance = old.load(state, unknown := {})
        instance.kept.remaining = 1
        later = type_of(application(Later, {}))
        self.assertEqual(later.load(old.dump(instance, unknown)).kept.colour, "blue")
        self.assertEqual(later.load(self.stored(Card, spent(5, 1))).kept.tags, [])

    def test_what_is_no_field_is_refused_unless_it_is_only_a_cache(self) -> None:
        class Page(BaseModel):
            text: str = ""
            lines: Sequence[str] = ()
            secret: Optional[pydantic.SecretStr] = None
            _words: int = 0

            @functools.cached_property
            def size(self) -> int:
                return len(self.text)

        self.start(Page, Page(text="a"))
        self.keeper.put()
        self.seen["change"] = lambda page: page.size
        self.keeper.change()
        for name, item in (("_words", 1), ("lines", ("a",)), ("secret", pydantic.SecretStr("x"))):
            self.seen["change"] = lambda page, name=name, item=item: setattr(page, name, item)
            self.assertRaisesRegex(ValueError, f"kept.{name}", self.keeper.change)

    def test_a_root_and_types_of_pydantic_come_back(self) -> None:
        class Site(BaseModel, use_enum_values=True):
            url: pydantic.HttpUrl
            colour: Colour = Colour.RED

        root = pydantic.RootModel[list[Annotated[str, AfterValidator(html.escape)]]]
        for value in (root(["&"]), Site(url="https://example.org/a"), Site(url="https://example.org/", colour=1)):
            with self.subTest(value):
                self.start(type(value), value)
                self.keeper.put()
                self.assert_comes_back(value)

    @unittest.skipIf(VERSION < (2, 8), "needs a later pydantic")
    def test_annotations_that_pydantic_resolves_itself_come_back(self) -> None:
        class Chain(BaseModel):
            card: Card
            rest: Optional[Self] = None

        class Box(BaseModel, Generic[T]):
            content: T

        class Open(BaseModel, use_enum_values=True):
            stage: Literal[Stage.OPEN] = Stage.OPEN

        class Paid(BaseModel, use_enum_values=True):
            stage: Literal[Stage.PAID] = Stage.PAID

        class Host(BaseModel):
            cards: dict[ipaddress.IPv4Address, Card]
            bills: list[Annotated[Union[Open, Paid], Field(discriminator="stage")]]

        card = spent(100, 30)
        for value in (
            Chain(card=card, rest=Chain(card=card)),
            Box(content=card),
            Tree[Card](top=card, below=[Tree[Card](top=card)]),
            Host(cards={"127.0.0.1": card}, bills=[Paid(), Paid(stage="paid"), Open()]),
        ):
            with self.subTest(value):
                self.start(type(value), value)
                self.keeper.put()
                self.assert_comes_back(value)

    @unittest.skipUnless(
        hasattr(pydantic.PrivateAttr(), "default_factory_takes_validated_data"), "needs a later pydantic"
    )
    def test_the_default_of_a_private_attribute_may_take_the_fields(self) -> None:
        class Page(BaseModel):
            text: str
            _size: int = pydantic.PrivateAttr(default_factory=lambda fields: len(fields["text"]))

        self.start(Page, Page(text="abc"))
        self.keeper.put()
        self.assertEqual(self.harness.state(self.entity, "a").kept._size, 3)

    def test_a_nested_class_with_an_unsupported_field_is_refused_when_the_application_loads(self) -> None:
        inner = pydantic.create_model("Inner", cards=(dict[float, Card], ...))
        outer = pydantic.create_model("Outer", inner=(inner, ...))
        self.assertRaisesRegex(TypeError, "Inner.cards", application, outer, {})

    def test_a_typed_client_passes_and_gets_what_input_spells_in_another_way(self) -> None:
        class Name(TypedDict):
            first: Annotated[str, Field(alias="First")]

        @dataclasses.dataclass
        class Voucher:
            value: int
            remaining: int = 0

            def __post_init__(self) -> None:
                self.remaining = self.value

        for hint, given in ((pydantic.Json[list[int]], "[1]"), (pydantic.Base64Str, "YWJj"), (Name, {"First": "a"})):
            with self.subTest(hint):
                kind = pydantic.create_model("Holder", part=(hint, ...))
                self.start(kind)
                self.assertEqual(self.keeper.enter(kind(part=given)), kind(part=given))
        value = pydantic.create_model("Holder", part=(Voucher, ...))(part=Voucher(100))
        value.part.remaining = 30
        self.start(type(value))
        self.assertEqual(self.keeper.enter(value).part.remaining, 30)

    def test_an_item_without_a_key_for_the_mark_survives_the_switch(self) -> None:
        root = pydantic.RootModel[Grant.__annotations__["token"]]
        options = {"in_clear": [f"{root.__name__}.root"]}
        default, exact = (type_of(application(root, {}, way, **options)).maps["items"] for way in ("always", "input"))
        for writer, reader in ((default, exact), (exact, exact), (exact, default)):
            self.assertEqual(reader.decode(writer.encode(root("secret"), {}), {}).root, "secret")

    def test_a_root_that_validation_would_replace_can_be_written_after_the_way_back(self) -> None:
        root = pydantic.RootModel[Annotated[int, AfterValidator(lambda level: min(level, 100))]]
        default = type_of(application(root, {}, "always"))
        instance = default.load(self.stored(root, root.model_construct(150)))
        with self.assertLogs("chatroom"):
            self.assertEqual(default.load(default.dump(instance, {})).kept.root, 100)

    def test_a_parameter_keeps_its_constraints_and_only_clients_run_its_validators(self) -> None:
        @chatroom.entity(validate="input")
        class Till:
            seen: list[str] = []

            def take(self, ctx: Any, text: Annotated[str, Field(max_length=3), AfterValidator(lambda s: s.lower())]):
                self.seen.append(text)

            def forward(self, ctx: Any, text: str) -> None:
                ctx.after(1).take(text)

        harness = chatroom.Harness(Till)
        till = harness.get(Till, "a")
        till.take("A")
        till.forward("B")
        harness.advance(2)
        self.assertEqual(harness.state(Till, "a").seen, ["a", "B"])
        self.assertRaisesRegex(chatroom.InvalidError, "Till.take.text", till.forward, "long")

    def test_input_leaves_a_field_that_is_not_in_init_to_the_validation(self) -> None:
        @dataclasses.dataclass
        class Gift:
            value: int
            left: int = dataclasses.field(init=False, default=0)

            def __post_init__(self) -> None:
                self.left = self.value

        for validate, given, left in [("always", {}, 9), ("always", {"left": 1}, 1), ("input", {"left": 1}, 9)]:
            self.start(Gift, validate=validate)
            self.assertEqual(self.harness.get("Keeper", "a").enter(value={"value": 9, **given})["left"], left)

    def test_a_wrong_option_is_named(self) -> None:
        self.assertRaisesRegex(TypeError, "validate='never': expected 'input'", application, int, {}, "never")
        self.assertRaisesRegex(TypeError, "in_clear='a.b': expected a list", application, int, {}, in_clear="a.b")
