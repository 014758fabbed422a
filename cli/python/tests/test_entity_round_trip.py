"""What is read is what was written, for generated types and values, and for the data of earlier code."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import copy
import dataclasses
import enum
import html
import itertools
import json
import pickle
import random
import unittest
from collections.abc import Callable
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, NamedTuple, Optional, Union
from urllib.parse import unquote

import chatroom
from chatroom._entities.codec import Mode, Modes, changes, history
from chatroom._entities.definition import type_of
from chatroom._entities.maps import Versioned

try:
    import pydantic
    from annotated_types import MinLen
    from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainSerializer, WrapValidator
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

SEEDS = 60
# In JSON, its strict mode refuses integers as keys.
IS_OLDEST = pydantic.VERSION.split(".")[1] == "0"
DATE = datetime(2001, 2, 3, 4, 5, 6, 7, tzinfo=timezone.utc)
SERIALS = itertools.count()
MASK = PlainSerializer(lambda text: "**" + text[-2:])
Escaped = Annotated[str, AfterValidator(html.escape)]
Masked = Annotated[str, MASK]
Lower = Annotated[str, AfterValidator(lambda text: text.lower())]
Cents = Annotated[int, AfterValidator(lambda euros: euros * 100), PlainSerializer(lambda cents: cents // 100)]
Tags = Annotated[
    list[str],
    BeforeValidator(lambda tags: tags.split(",") if isinstance(tags, str) else tags),
    PlainSerializer(lambda tags: ",".join(tags)),
]


class Colour(enum.Enum):
    RED = 1


class Login(BaseModel):
    name: Lower = ""


class Sample(NamedTuple):
    hint: Any
    # Returns an argument for the constructor of a model with such a field.
    make: Callable[[], Any]
    # Whether JSON can't hold it, so that the writer may fail.
    is_lossy: bool = False


def holder(hint: Any, **config: Any) -> Any:
    return pydantic.create_model("Holder", __config__=config, part=(hint, ...))


def leaf(rng: random.Random) -> Sample:
    def number() -> int:
        return rng.randint(1, 9999)

    def text() -> str:
        return "".join(rng.choices(["A", "b", "&", "é", '" :', "\\", " :"], k=5))

    return rng.choice([
        *(Sample(hint, text) for hint in (str, Escaped, Masked, Lower, Annotated[Escaped, MASK])),
        Sample(Annotated[Masked, MinLen(5)], text),
        Sample(Annotated[str, AfterValidator(lambda text: f"{next(SERIALS)}${text}")], text),
        Sample(Annotated[str, pydantic.PlainValidator(lambda text: text[::-1])], text),
        Sample(Annotated[int, AfterValidator(lambda n: n // 100)], number),
        Sample(Annotated[int, BeforeValidator(lambda n: n + 1)], number),
        Sample(Annotated[int, WrapValidator(lambda n, inner: -inner(n))], number),
        Sample(Annotated[float, PlainSerializer(lambda x: round(x, 1))], rng.random),
        Sample(Annotated[datetime, PlainSerializer(lambda at: at.strftime("%d.%m.%Y"))], lambda: DATE),
        Sample(Cents, number),
        Sample(Tags, lambda: [text(), rng.choice(["a", "a,b"])]),
        Sample(Union[float, Decimal], lambda: rng.choice([1.5, Decimal("1.10")])),
        Sample(Union[datetime, str], lambda: DATE),
        Sample(Union[tuple[int, ...], list[int]], lambda: (number(),)),
        Sample(datetime, lambda: DATE),
        Sample(timedelta, lambda: timedelta(days=number())),
        Sample(bytes, lambda: text().encode()),
        Sample(Colour, lambda: Colour.RED),
        Sample(set[int], lambda: {number(), number()}),
        Sample(pydantic.HttpUrl, lambda: "https://example.org/a"),
        Sample(Any, lambda: {text(): [number(), None]}),
        rng.choice([
            Sample(Any, lambda: rng.choice([(1, float("nan")), {1: 2, "1": 3}]), is_lossy=True),
            Sample(Any, lambda: holder(Masked)(part="1234"), is_lossy=True),
            Sample(Optional[float], lambda: float("inf"), is_lossy=True),
            Sample(pydantic.SecretStr, lambda: pydantic.SecretStr("x"), is_lossy=True),
        ]),
    ])


def part(rng: random.Random, depth: int) -> Sample:
    hint, make, is_lossy = model(rng, depth - 1) if depth and rng.random() < 0.6 else leaf(rng)
    shapes = [
        (hint, make),
        (hint, make),
        (Optional[hint], lambda: rng.choice([None, make()])),
        (list[hint], lambda: [make(), make()]),
        (dict[int, hint], lambda: {1: make()}),
        (tuple[hint, bool], lambda: (make(), True)),
        (Annotated[list[hint], AfterValidator(lambda items: items[::-1])], lambda: [make(), make()]),
    ]
    return Sample(*rng.choice(shapes), is_lossy)


def model(rng: random.Random, depth: int) -> Sample:
    parts = {f"field_{at}": part(rng, depth) for at in range(rng.randint(1, 3))}
    fields: dict[str, Any] = {}
    for name, sample in parts.items():
        aliases = [{kind: name.upper()} for kind in ("alias", "validation_alias", "serialization_alias")]
        fields[name] = sample.hint, Field(**rng.choice([{}, {}, {}, {}, {"exclude": True}, *aliases]))
    fields["note"] = Optional[str], None
    fields["serial"] = int, Field(default_factory=lambda: next(SERIALS))
    options = [{}, {"extra": "forbid"}, {"extra": "allow"}, {"frozen": True}, {"strict": not IS_OLDEST}]
    config = {"populate_by_name": True, **rng.choice([*options, {"use_enum_values": True}])}
    serializer = pydantic.model_serializer(mode="wrap")(
        lambda self, inner: {key: item for key, item in inner(self).items() if item is not None}
    )
    members = {"model_config": config, **rng.choice([{}, {}, {}, {"without_none": serializer}])}
    kind = pydantic.create_model("Generated", __base__=type("Base", (BaseModel,), members), **fields)

    def make() -> Any:
        optional = rng.choice([{}, {"note": None}, {"note": "a", "serial": 0}])
        return kind(**{name: sample.make() for name, sample in parts.items()}, **optional)

    return Sample(kind, make, any(sample.is_lossy for sample in parts.values()))


def contents(value: Any) -> Any:
    """Returns all that must come back, including which fields were set."""
    if isinstance(value, BaseModel):
        return type(value), sorted(value.model_fields_set), contents(dict(value))
    if isinstance(value, dict):
        return {key: contents(item) for key, item in value.items()}
    return type(value)(map(contents, value)) if isinstance(value, (list, tuple)) else value


def application(hint: Any, seen: dict[str, Any], **options: Any) -> type[Any]:
    """Returns an entity that stores and passes a value in every way, and notes what comes back by each."""

    @chatroom.task
    def work(task: Any, value: hint) -> hint:
        return value

    @chatroom.entity(**options)
    class Keeper:
        kept: Optional[hint] = None
        items: chatroom.Map[hint] = chatroom.Map()
        reads: int = 0

        def put(self, ctx: Any, value: hint) -> None:
            seen["argument"] = self.kept = self.items["a"] = value

        def read(self, ctx: Any) -> None:
            self.reads += 1
            seen.update(state=self.kept, item=self.items["a"])
            ctx.after(1).note("timer", self.kept)
            ctx.send(Keeper, "b", then=self.resume, context={"way": "result"}).echo(self.kept)
            ctx.start(work, then=self.resume, context={"way": "task"})(self.kept)

        def note(self, ctx: Any, way: str, value: hint) -> None:
            seen[way] = value

        def echo(self, ctx: Any, value: hint) -> hint:
            return value

        def resume(self, ctx: Any, result: chatroom.Result[hint], way: str) -> None:
            seen[way] = result.value

        def change(self, ctx: Any) -> None:
            seen["change"](self.kept)

    return Keeper


class RoundTrip(unittest.TestCase):
    def start(self, hint: Any, **options: Any) -> None:
        self.seen: dict[str, Any] = {}
        self.entity = application(hint, self.seen, **options)
        self.harness = chatroom.Harness(self.entity)
        self.keeper = self.harness.get(self.entity, "a")

    def store(self, data: Any) -> None:
        self.harness.set_state(self.entity, "a", {"kept": data, "items": {"a": data}})

    def assert_comes_back(self, value: Any) -> None:
        for _ in range(2):
            self.keeper.read()
            self.harness.advance(2)
            for way in ("state", "item", "timer", "result", "task"):
                self.assertEqual(contents(self.seen.pop(way)), contents(value), way)

    def change(self, change: Callable[[Any], None]) -> Any:
        self.seen["change"] = change
        self.keeper.change()
        return self.harness.state(self.entity, "a").kept

    def deploy(self, value: Any, hint: Any, **options: Any) -> Any:
        """Returns what later code reads of a value."""
        old = type_of(application(type(value), {}))
        instance = old.load("")
        instance.kept = value
        return type_of(application(hint, {}, **options)).load(old.dump(instance, {})).kept

    def test_a_generated_value_comes_back_or_its_writer_is_told_the_field(self) -> None:
        for seed in range(SEEDS):
            with self.subTest(seed=seed):
                hint, make, is_lossy = model(random.Random(seed), seed % 3)
                value = make()
                self.start(hint)
                try:
                    self.keeper.put(value)
                except chatroom.InvalidError as error:
                    self.assertTrue(is_lossy, error)
                    self.assertIn("value.field_", str(error).lower())
                else:
                    self.assertEqual(contents(self.seen["argument"]), contents(value))
                    self.assert_comes_back(value)

    def test_a_nested_field_that_a_serializer_leaves_out_stays_set(self) -> None:
        class Change(BaseModel):
            city: Optional[str] = None

            @pydantic.model_serializer
            def without_none(self) -> Any:
                return {name: item for name, item in self if item is not None}

        value = pydantic.create_model("Changes", all=(list[Change], ...))(all=[Change(city=None), Change()])
        self.start(type(value))
        self.keeper.put(value)
        self.assert_comes_back(value)

    def test_a_value_that_loses_only_its_type_is_written_with_a_warning(self) -> None:
        free = [DATE, (1, DATE), {1: 2}, {1}, Decimal("1.10"), Colour.RED, b"a", holder(datetime)(part=DATE)]
        for value in [
            *(holder(Optional[dict[str, Any]])(part={"a": item}) for item in free),
            holder(Annotated[Any, PlainSerializer(lambda part: str(part))])(part=object()),
            holder(Any, ser_json_timedelta="float")(part=timedelta(1)),
            holder(Union[str, date])(part=DATE.date()),
            holder(dict[Union[int, str], int])(part={1: 2}),
            holder(int, extra="allow")(part=1, at=DATE),
        ]:
            changes.log_once.cache_clear()
            with self.subTest(value), self.assertLogs("chatroom") as logs:
                outer = pydantic.create_model("Outer", all=(list[type(value)], ...), title=(Escaped, ...))
                self.start(outer)
                self.keeper.put(outer(all=[value], title="&"))
                self.assert_comes_back(outer(all=[value.model_dump(mode="json")], title="&"))
                self.assertEqual(len(logs.output), 1)
                self.assertRegex(logs.output[0], "Holder.part|extra field of Holder")

    def test_a_converter_that_passes_for_a_normalizer_is_named(self) -> None:
        @dataclasses.dataclass
        class Link:
            path: str

            def __post_init__(self) -> None:
                self.path = unquote(self.path)

        with self.assertLogs("chatroom") as logs:
            self.start(Link)
            self.keeper.put(Link(path="%2541"))
        self.assertIn("validation replaced the value of Link.path", logs.output[0])

    def test_a_strict_field_refuses_an_assignment_of_another_type(self) -> None:
        checked = Annotated[pydantic.StrictInt, AfterValidator(lambda n: abs(n))]
        for kind in (holder(pydantic.StrictInt), holder(int, strict=True), holder(checked)):
            self.start(kind)
            self.keeper.put(kind(part=1))
            self.assertRaisesRegex(ValueError, "kept.part", self.change, lambda kept: setattr(kept, "part", "5"))

    def test_a_change_of_a_new_model_is_normalized(self) -> None:
        for normalize, assigned in [
            (lambda text: text.strip().lower(), " A@b"),
            (lambda items: sorted(items)[-2:], [3, 2, 1]),
            (lambda n: min(n, 10), 50),
            (lambda n: max(n, 0), -5),
            (lambda x: round(x, 2), 0.129),
        ]:
            kind = holder(Annotated[type(assigned), AfterValidator(normalize)])
            value = kind(part=assigned)
            value.part = assigned
            self.start(kind)
            self.keeper.put(value)
            self.assert_comes_back(kind(part=assigned))

    def test_a_division_that_would_leave_nothing_takes_effect_once(self) -> None:
        def convert(self: Any) -> Any:
            self.price //= 100
            self.total = sum(self.fees)
            return self

        @dataclasses.dataclass
        class Plain:
            price: int
            fees: list[int]
            total: int = 0
            __post_init__ = convert

        class Whole(BaseModel):
            price: int
            fees: list[int]
            total: int = 0
            check = pydantic.model_validator(mode="after")(convert)

        for kind, price in itertools.product((Plain, Whole), (100, 500, -500)):
            with self.subTest(kind=kind, price=price):
                self.start(kind)
                self.keeper.put(kind(price=price, fees=[5]))
                self.assert_comes_back(kind(price=price, fees=[5]))
                self.assertEqual(self.change(lambda kept: kept.fees.clear()), kind(price=price, fees=[]))

    def test_an_upgrade_keeps_what_is_unset_or_converted_in_a_state_and_an_item(self) -> None:
        class Price(BaseModel):
            euros: Annotated[int, AfterValidator(lambda cents: cents // 100)]
            note: str = ""

        value = Price(euros=500)
        options = {"version": 2, "upgrade": lambda data, version: copy.deepcopy(data)}
        self.assertEqual(contents(self.deploy(value, Price, **options)), contents(value))
        old, new = (Versioned(Modes(Mode(), lambda b: b.codec(Price)), chatroom.Map(**each)) for each in ({}, options))
        item = new.decode(old.encode(value, {}), {})
        self.assertEqual(contents(item), contents(value))

    def test_what_b91f4b6_stored_opens_whole(self) -> None:
        class Order(BaseModel):
            title: Escaped
            card: Masked
            email: Lower
            price: Cents
            tags: Tags
            due: pydantic.FutureDate = Field(alias="dueOn")

        self.start(list[Order])
        texts = {"title": "Q&amp;A", "card": "**90", "email": "a@b"}
        self.store([{**texts, "price": 5, "tags": "a,b", "dueOn": "2001-02-03"}])
        self.assert_comes_back([Order.model_construct(**texts, price=500, tags=["a", "b"], due=DATE.date())])

    def test_other_records_convert_their_input_once(self) -> None:
        @dataclasses.dataclass
        class Plain:
            title: str

            def __post_init__(self) -> None:
                self.title = html.escape(self.title)

        @pydantic.dataclasses.dataclass
        class Checked:
            title: Escaped

        class Whole(BaseModel):
            title: str

            @pydantic.model_validator(mode="after")
            def escape(self) -> "Whole":
                self.title = html.escape(self.title)
                return self

        # Pydantic 2.0 itself runs the validators of its dataclasses twice.
        checked = [Checked] if Checked(title="&").title == "&amp;" else []
        for kind in (Plain, *checked, Whole, pydantic.RootModel[dict[str, Escaped]]):
            with self.subTest(kind):
                self.start(kind)
                self.harness.get("Keeper", "a").put(value={"title": "&"})
                self.assert_comes_back(kind(title="&"))
                self.store({"title": "&amp;"})
                self.assert_comes_back(kind(title="&"))

    def test_a_check_of_the_present_holds_only_for_input(self) -> None:
        def check(day: int) -> int:
            if day < today:
                raise ValueError(f"it is over, says check {next(SERIALS)}")
            return day

        class Model(BaseModel):
            day: Annotated[int, AfterValidator(check)]

        @pydantic.dataclasses.dataclass
        class Checked:
            day: Annotated[int, AfterValidator(check)]

        @dataclasses.dataclass
        class Plain:
            day: int

            def __post_init__(self) -> None:
                check(self.day)

        for kind in (Model, Checked, Plain):
            with self.subTest(kind):
                today = 1
                value = kind(day=1)
                self.start(Union[kind, str])
                self.keeper.put(value)
                self.assertRaisesRegex(ValueError, "kept", self.change, lambda kept: setattr(kept, "day", 0))
                today = 2
                self.assert_comes_back(value)
                self.assertRaises(chatroom.InvalidError, self.harness.get("Keeper", "a").put, value={"day": 1})

    def test_checks_still_tell_the_alternatives_of_a_union_apart(self) -> None:
        coming = pydantic.create_model("Coming", at=(pydantic.FutureDatetime, ...))
        over = pydantic.create_model("Over", at=(datetime, ...))
        self.start(Union[coming, over])
        self.keeper.put(over(at=DATE))
        self.assert_comes_back(over(at=DATE))

    def test_later_code_migrates_and_normalizes_but_does_not_convert_again(self) -> None:
        class Old(BaseModel):
            title: Escaped
            text: Escaped
            email: str
            tags: str
            limit: int = 1
            size: int = 1

        class New(BaseModel):
            title: Escaped
            body: Escaped
            email: Lower
            tags: Tags
            limit: int = 2
            size: int = 1

            @pydantic.model_validator(mode="before")
            @classmethod
            def rename(cls, data: Any) -> Any:
                if "text" in data:
                    data["body"] = data.pop("text")
                return data

        def upgrade(state: Any, version: int) -> Any:
            state["kept"]["size"] += 1
            return state

        new = self.deploy(Old(title="&", text="<", email="A", tags="a,b"), New, version=2, upgrade=upgrade)
        self.assertEqual(new, New(title="&", body="<", email="a", tags=["a", "b"], limit=1, size=2))
        self.assertEqual(New.model_fields.keys() - new.model_fields_set, {"limit"})

    def test_a_change_of_a_stored_model_is_normalized(self) -> None:
        class Post(BaseModel):
            text: Escaped

        class Feed(BaseModel):
            posts: Annotated[list[Post], AfterValidator(lambda posts: posts[-2:])] = []

        self.start(Feed)
        self.keeper.put(Feed(posts=[Post(text="&"), Post(text="<")]))
        feed = self.change(lambda feed: feed.posts.append(Post(text=">")))
        self.assertEqual([post.text for post in feed.posts], ["&lt;", "&gt;"])

    def test_a_derived_field_follows_a_change(self) -> None:
        class Cart(BaseModel):
            title: Escaped
            prices: list[int] = []
            total: int = 0

            @pydantic.model_validator(mode="after")
            def add_up(self) -> "Cart":
                self.total = sum(self.prices)
                return self

        cart = Cart(title="&")
        cart.prices.append(2)
        self.start(Cart)
        self.keeper.put(cart)
        self.assertEqual(self.seen["argument"].total, 2)
        self.assertEqual(self.change(lambda cart: cart.prices.append(3)), Cart(title="&", prices=[2, 3]))

    def test_a_field_follows_one_that_is_normalized_later(self) -> None:
        def measure(self: Any) -> Any:
            self.words = len(self.text.split(" "))
            self.text = self.text.strip()
            return self

        @dataclasses.dataclass
        class Plain:
            text: str
            words: int = 0
            __post_init__ = measure

        class Whole(BaseModel):
            text: str
            words: int = 0
            check = pydantic.model_validator(mode="after")(measure)

        # Only a model has a history, which tells that validation has run on the assigned text already.
        for kind, text in ((Plain, "a b"), (Whole, "a b ")):
            self.start(kind)
            self.keeper.put(kind(text="a"))
            self.assertEqual(self.change(lambda note: setattr(note, "text", "a b ")), kind(text=text))

    def test_a_default_that_pydantic_validates_keeps_its_validators(self) -> None:
        check = pydantic.field_validator("gross")(classmethod(lambda _, gross, info: info.data["net"] * 2))
        for config, default in (({"validate_default": True}, 0), ({}, Field(0, validate_default=True))):
            members = {"model_config": config, "gross": default, "check": check}
            kind = type("Bill", (BaseModel,), {"__annotations__": {"net": int, "gross": int}, **members})
            self.start(kind)
            self.keeper.put(kind(net=1))
            self.assertEqual(self.change(lambda bill: setattr(bill, "net", 5)).gross, 10)

    def test_a_typed_client_may_omit_a_field_whose_validator_expects_no_default(self) -> None:
        class Contact(BaseModel):
            name: Escaped
            phone: Annotated[Optional[str], AfterValidator(lambda text: text.strip())] = None

        for validate in ("always", "input"):
            self.start(list[Contact], validate=validate)
            self.keeper.put([Contact(name="&")])
            self.assertEqual(contents(self.seen["argument"]), contents([Contact(name="&")]))
            self.assertRaises(chatroom.InvalidError, self.keeper.put, [Contact.model_construct(name="", phone=None)])

    def test_storing_a_model_changes_neither_its_subclasses_nor_its_pickles(self) -> None:
        class Audited(BaseModel):
            by: str = ""

            def __init__(self, **fields: Any) -> None:
                super().__init__(**{"by": "system", **fields})

        class Earlier(Login, Audited):
            pass

        self.start(Login)

        class Later(Login, Audited):
            pass

        self.assertEqual((Earlier().by, Later().by, holder(Later)(part={}).part.by), ("system",) * 3)
        login = Login(name="secret")
        login.name = "a"
        self.assertNotRegex(pickle.dumps(login), b"secret|_entities")
        self.assertEqual(pickle.loads(pickle.dumps(login)), login)

    def test_a_replaced_value_is_stored_as_it_is_read_and_is_named(self) -> None:
        class Invoice(BaseModel):
            net: int
            gross: int = 0

            @pydantic.model_validator(mode="after")
            def add_tax(self) -> Any:
                self.gross = self.net + tax
                return self

        tax, kind = 1, type_of(application(list[Invoice], {}))
        instance = kind.load("")
        instance.kept = [Invoice(net=10)]
        instance.kept[0].net = 20
        state = ""
        for expected in (21, 22):
            changes.log_once.cache_clear()
            with self.assertLogs("chatroom") as logs:
                state = kind.dump(kind.load(state) if state else instance, {})
            self.assertEqual(json.loads(state)["kept"], [{"net": 20, "gross": expected}])
            self.assertRegex(logs.output[0], 'Invoice.gross: .* validate="input"')
            tax = 2

    def test_no_exception_of_a_validator_makes_stored_data_unreadable(self) -> None:
        def look_up(value: Any) -> Any:
            return [value][catalogue["tea"]]

        class Whole(BaseModel):
            part: str
            check = pydantic.model_validator(mode="before")(classmethod(lambda _, data: look_up(data)))

        class Custom(BaseModel):
            part: str

            def __init__(self, **fields: Any) -> None:
                super().__init__(**look_up(fields))

        kinds = (AfterValidator, BeforeValidator, pydantic.PlainValidator)
        for kind in (Whole, Custom, *(holder(Annotated[str, each(look_up)]) for each in kinds)):
            with self.subTest(kind):
                catalogue = {"tea": 0}
                self.start(kind)
                self.keeper.put(value := kind(part="a"))
                catalogue.clear()
                with self.assertLogs("chatroom"):
                    changes.log_once.cache_clear()
                    self.assert_comes_back(value)

    def test_a_converted_field_runs_no_validator_until_it_changes(self) -> None:
        runs = []
        hashed = Annotated[str, AfterValidator(lambda text: runs.append(text) or f"#{text}")]
        kind = pydantic.create_model("Login", password=(hashed, ...), name=(Lower, ""))
        self.start(list[kind])
        self.keeper.put([kind(password="a")])
        runs.clear()
        login = self.change(lambda logins: setattr(logins[0], "name", "B"))[0]
        self.assertEqual((login.password, login.name, runs), ("#a", "b", []))

    def test_a_serializer_with_a_parser_is_never_bypassed(self) -> None:
        def unseal(text: str) -> str:
            return bytes.fromhex(text[1:]).decode()

        seal = PlainSerializer(lambda text: "$" + text.encode().hex())
        parsers = (unseal, lambda text: unseal(text) if text.startswith("$") else text)
        for parse, other, later in itertools.product(
            parsers, (str, Annotated[Masked, Field(min_length=5)]), (lambda text: text.strip(), html.escape)
        ):
            sealed = Annotated[str, BeforeValidator(parse), AfterValidator(later), seal]
            with self.subTest(parse=parse, other=other, later=later):
                kind = pydantic.create_model("Grant", token=(sealed, ...), other=(other, ...))
                keeper = type_of(application(kind, {}))
                instance = keeper.load("")
                instance.kept = kind(token="$61", other="12345")
                instance.kept.token = "secret& "
                state = keeper.dump(instance, {})
                self.assertNotIn("secret", state)
                read = keeper.load(state).kept
                self.assertEqual((read.token.strip(), read.other), ("secret&", "12345"))

    def test_a_format_that_drops_fractions_of_a_second_is_kept(self) -> None:
        parse = BeforeValidator(lambda text: datetime.strptime(text, "%Y %z") if isinstance(text, str) else text)
        kind = holder(Annotated[datetime, parse, PlainSerializer(lambda at: at.strftime("%Y %z"))])
        self.start(kind)
        self.keeper.put(kind(part=DATE))
        self.assert_comes_back(kind(part="2001 +0000"))

    def test_a_constructor_does_not_copy_the_models_that_it_is_given(self) -> None:
        class Node(BaseModel):
            text: Escaped
            children: "list[Node]" = []

        self.start(Node)
        node = Node(text="&")
        # This has 2**40 paths.
        for _ in range(40):
            node = Node(text="&", children=[node, node])
        self.assertIs(history.of(node).model.children[0], history.of(node.children[0]).model)

    def test_a_deep_tree_does_not_take_exponential_time(self) -> None:
        class Reply(BaseModel):
            text: Escaped
            to: "Optional[Reply]" = None

        self.start(Reply)
        reply = None
        for _ in range(25):
            reply = Reply(text="&", to=reply)
        self.store(reply.model_dump())
        self.assertEqual(self.keeper.echo(self.change(lambda _: None)), reply)

    def test_clients_see_what_serializers_show(self) -> None:
        class User(BaseModel):
            name: Escaped
            card: Masked
            digest: str = Field("", exclude=True)
            city: str = "Oslo"

        self.start(User)
        data = {"name": "&", "card": "1234", "digest": "x"}
        shown = {"name": "&amp;", "card": "**34", "city": "Oslo"}
        self.assertEqual(self.harness.get("Keeper", "a").echo(value=data), shown)
        for client in (self.harness, self.harness.client):
            result = client.get(self.entity, "a").echo(User(**data))
            self.assertEqual(contents(result), contents(User(name="&", card="**34")))

    def test_older_workers_get_the_same_data_and_input_gains_nothing_by_marks(self) -> None:
        class User(BaseModel):
            name: Escaped
            price: Cents = 500
            role: str = "guest"

        put = type_of(application(User, {})).handlers["put"]
        text = put.dump_arguments([User(name="&")], {})
        self.assertEqual(json.loads(text), {"value": {"name": "&amp;", "price": 5, "role": "guest"}})
        arguments = put.receive('{"value":{"name"  :"<","price" :5,"role" :"admin"}}', "client")
        self.assertEqual(contents(arguments["value"]), contents(User(name="<", role="admin")))
