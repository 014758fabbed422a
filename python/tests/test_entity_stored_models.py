"""What pydantic's models and other classes with hooks store, and how they read what earlier code has stored."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import collections
import copy
import dataclasses
import enum
import functools
import html
import ipaddress
import itertools
import json
import pickle
import re
import unittest
from collections.abc import Sequence
from datetime import datetime, time, timedelta, tzinfo
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, Optional, TypeVar, Union

from test_entity_round_trip import Keeping, application, loaded, stored

# isort: split
import pydantic
from generated import BERLIN, DATE, Cents, Escaped, Tags, contents
from pydantic import AfterValidator, BaseModel, Field, PlainSerializer
from typing_extensions import Self, TypedDict

import chatroom
from chatroom._entities.definition import type_of

VERSION = tuple(map(int, pydantic.VERSION.split(".")[:2]))


class Colour(enum.Enum):
    RED = 1


def model(hint: Any, **config: Any) -> Any:
    return pydantic.create_model("Holder", __config__=config, part=(hint, ...))


class Card(BaseModel):
    value: int = Field(gt=0)
    remaining: int = 0
    owner: Annotated[str, AfterValidator(html.escape)] = ""

    def model_post_init(self, _: Any) -> None:
        self.remaining = self.value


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


class Models(Keeping):
    def test_input_is_validated_and_output_is_serialized(self) -> None:
        class User(Card):
            digest: str = Field("", exclude=True)
            number: Annotated[str, PlainSerializer(lambda text: "**" + text[-2:])] = ""

        self.start(User)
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

    def test_an_upgrade_and_a_move_into_a_map_run_no_validator(self) -> None:
        def upgrade(state: Any, version: int) -> Any:
            return {"kept": {name: item for name, item in state["kept"].items()}, "items": {"a": spent(9, 1)}}

        new = type_of(application(Card, {}, version=2, upgrade=upgrade))
        instance = new.load(stored(Card, spent(100, 30)))
        self.assertEqual((instance.kept, instance.items["a"]), (spent(100, 30), spent(9, 1)))

    def test_fields_that_other_code_has_added_or_lacks_survive(self) -> None:
        class Later(Card):
            colour: str = "red"
            tags: list[str] = Field(default_factory=list)

        old = type_of(application(Card, {}))
        state = stored(Later, Later(value=5, colour="blue"))
        instance = old.load(state, unknown := {})
        instance.kept.remaining = 1
        later = type_of(application(Later, {}))
        self.assertEqual(later.load(old.dump(instance, unknown)).kept.colour, "blue")
        self.assertEqual(later.load(stored(Card, spent(5, 1))).kept.tags, [])

    def test_a_copy_keeps_the_fields_that_other_code_has_added_and_a_new_model_does_not(self) -> None:
        class Line(BaseModel, validate_assignment=True):
            count: int
            note: str = ""

        def assigned(line: Line) -> Line:
            line.count = 2
            return line.model_copy().model_copy()

        kind = type_of(application(list[Line], {}))
        for make, added in [
            (lambda line: line.model_copy(update={"count": 2}), {"colour": "blue"}),
            (lambda line: line.model_copy(update={"count": 2}, deep=True), {"colour": "blue"}),
            (lambda line: assigned(copy.copy(line)), {"colour": "blue"}),
            (lambda line: assigned(copy.deepcopy(line)), {"colour": "blue"}),
            (lambda line: Line(count=2), {}),
        ]:
            # A longer list is written by columns.
            for length in (1, 5):
                instance = kind.load(json.dumps({"kept": [{"count": 1, "colour": "blue"}] * length}), unknown := {})
                line, *_ = instance.kept = list(map(make, instance.kept))
                written = json.loads(kind.dump(instance, unknown))["kept"]
                self.assertEqual(written, [{"count": 2, "note": "", **added}] * length)
                self.assertEqual((line, line.model_dump(exclude_unset=True)), (Line(count=2), {"count": 2}))
                self.assertEqual(repr(line.model_fields_set), "{'count'}")
                self.assertNotIn(b"chatroom", pickle.dumps(line.model_fields_set))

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
        inner = pydantic.create_model("Inner", cards=(dict[Optional[int], Card], ...))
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

        self.start(Gift)
        for given in ({}, {"left": 1}):
            self.assertEqual(self.by_name.enter(value={"value": 9, **given})["left"], 9)

    def test_a_wrong_option_is_named(self) -> None:
        self.assertRaisesRegex(TypeError, "validate='never': expected 'input'", application, int, {}, validate="never")
        self.assertRaisesRegex(TypeError, "From 0.1.6.* CHANGELOG", application, int, {}, validate="always")
        self.assertRaisesRegex(TypeError, "in_clear='a.b': expected a list", application, int, {}, in_clear="a.b")

    def test_a_typed_client_may_omit_a_field_whose_validator_expects_no_default(self) -> None:
        class Contact(BaseModel):
            name: Escaped
            phone: Annotated[Optional[str], AfterValidator(lambda text: text.strip())] = None

        self.start(list[Contact])
        self.assertEqual(contents(self.keeper.enter([Contact(name="&")])), contents([Contact(name="&")]))
        self.assertRaises(chatroom.InvalidError, self.keeper.enter, [Contact.model_construct(name="", phone=None)])

    def test_input_gains_nothing_by_marks(self) -> None:
        class User(BaseModel):
            name: Escaped
            role: str = "guest"

        enter = type_of(application(User, {})).handlers["enter"]
        arguments = enter.receive('{"value"    :{"name"  :"<","role" :"admin"}}', "client")
        self.assertEqual(contents(arguments["value"]), contents(User(name="<", role="admin")))

    def test_what_json_can_not_tell_apart_comes_back(self) -> None:
        twins = [pydantic.create_model(name, text=(str, ...)) for name in ("First", "Second")]
        for hint, part in [
            (Union[tuple(twins)], twins[1](text="a")),
            (Union[str, Decimal], Decimal("1.10")),
            (dict[tuple[int, str], Card], {(1, "a,b"): spent(9, 1)}),
            (bytes, b"\xff"),
        ]:
            with self.subTest(hint):
                self.keep(kind := model(hint), value := kind.model_construct(part=part))
                self.assertEqual(list(self.readings()), [value] * 12)

    def test_a_mapping_keeps_the_default_of_its_field(self) -> None:
        @dataclasses.dataclass
        class Tally:
            words: dict[str, int] = dataclasses.field(default_factory=collections.Counter)
            stock: dict[str, int] = dataclasses.field(default_factory=lambda: collections.defaultdict(lambda: 42))

        self.keep(Tally, Tally(collections.Counter("aa")))
        self.assertEqual({(it.words["a"], it.words["b"], it.stock["c"]) for it in self.readings()}, {(2, 0, 42)})
        other = collections.defaultdict(int)
        self.assertRaisesRegex(ValueError, "kept.stock", self.change, lambda tally: setattr(tally, "stock", other))

    def test_a_deep_tree_does_not_take_exponential_time(self) -> None:
        class Reply(BaseModel):
            text: Escaped
            to: "Optional[Reply]" = None

        reply = functools.reduce(lambda to, _: Reply(text="&", to=to), range(25), None)
        self.assertEqual(loaded(Reply, state := stored(Reply, reply)), reply)
        self.assertRaisesRegex(ValueError, r"(\.to){25}: ", loaded, Reply, state.replace("null", "1"))


class Derived(Keeping):
    def test_what_a_hook_derives_is_derived_again_and_what_else_it_does_is_not_repeated(self) -> None:
        def derive(self: Any, _: Any = None) -> Any:
            self.words.append("by the hook")
            self._compiled = re.compile(self.pattern)
            return self

        def initialize(self: Any, **fields: Any) -> None:
            BaseModel.__init__(self, **fields)
            derive(self)

        fields = {"pattern": str, "words": list[str]}
        after = pydantic.model_validator(mode="after")(lambda self: derive(self))
        hooks = [{"model_post_init": derive}, {"__init__": initialize}, {"check": after}]
        kinds = [type("Rule", (BaseModel,), {"__annotations__": fields, "_compiled": None, **hook}) for hook in hooks]
        for decorate in (lambda kind: kind, pydantic.dataclasses.dataclass):
            kinds.append(decorate(dataclasses.make_dataclass("Rule", fields.items(), namespace={"__post_init__": derive})))
        for kind in kinds:
            with self.subTest(kind):
                self.keep(kind, rule := kind(pattern="a+", words=[]))
                self.assert_comes_back(rule)
                self.assertEqual(self.change(lambda rule: setattr(rule, "pattern", "b"))._compiled.pattern, "b")
                with self.assertRaisesRegex(ValueError, r"kept\._compiled"):
                    self.change(lambda rule: setattr(rule, "_compiled", None))

    def test_a_change_after_which_the_hook_would_stop_early_is_refused(self) -> None:
        @dataclasses.dataclass
        class Name:
            text: str

            def __post_init__(self) -> None:
                self.initial = self.text[0]

        self.keep(Name, Name("ann"))
        self.assertRaisesRegex(ValueError, r"kept\.initial", self.change, lambda name: setattr(name, "text", ""))

    def test_a_derived_index_refers_to_the_stored_items(self) -> None:
        class Deck(BaseModel):
            cards: list[Card]
            _by_value: dict[int, Card] = {}

            def model_post_init(self, _: Any) -> None:
                self._by_value = {card.value: card for card in self.cards}

        self.keep(Deck, Deck(cards=[spent(100, 30)]))
        self.assertEqual(self.change(lambda deck: setattr(deck._by_value[100], "remaining", 5)).cards, [spent(100, 5)])


class Constraints(Keeping):
    def test_each_write_meets_them_wherever_they_are_declared(self) -> None:
        def checked(number: int) -> int:
            return number

        positive = Annotated[int, Field(gt=0)]
        for hint in (positive, Optional[positive], Union[positive, str], Annotated[positive, AfterValidator(checked)]):
            plain = dataclasses.make_dataclass("Holder", [("part", hint)])
            for kind in (model(hint), plain, pydantic.dataclasses.dataclass(plain), TypedDict("Holder", {"part": hint})):
                with self.subTest(hint=hint, kind=kind):
                    self.keep(kind, kind(part=1))
                    with self.assertRaisesRegex(ValueError, "kept.part: .* greater than 0, got -1"):
                        self.change(lambda it: (it if isinstance(it, dict) else vars(it)).update(part=-1))
            self.assertRaisesRegex(ValueError, r"items\['a'\]\[2\]: .* greater than 0", self.keep, list[hint], [1, 1, -1])

    def test_a_model_may_limit_all_its_strings(self) -> None:
        kind = model(list[Optional[str]], str_max_length=1)
        self.keep(kind, kind(part=["a", None]))
        self.assertRaisesRegex(ValueError, r"kept.part\[2\]", self.change, lambda kept: kept.part.append("ab"))

    def test_what_was_stored_before_a_constraint_may_stay_but_not_grow(self) -> None:
        @chatroom.entity
        class Account:
            balance: int = Field(10, ge=0)
            name: Annotated[str, Field(min_length=1)] = ""
            debts: chatroom.Map[list[pydantic.PositiveInt]] = chatroom.Map()

            def add(self, ctx: Any, amount: int) -> int:
                self.balance += amount
                return self.balance

            def owe(self, ctx: Any, amount: int) -> None:
                self.debts["a"].append(amount)

        harness = chatroom.Harness(Account)
        account = harness.get(Account, "a")
        self.assertRaisesRegex(ValueError, "Account.balance: .* got -15", account.add, -25)
        harness.set_state(Account, "a", {"balance": -5, "debts": {"a": [-1]}})
        for _ in range(2):
            account.owe(1)
        self.assertRaisesRegex(ValueError, "Account.debts", account.owe, -2)
        self.assertRaisesRegex(ValueError, "Account.balance", account.add, -1)
        self.assertEqual([account.add(0), account.add(5)], [-5, 0])

    def test_one_that_is_about_input_does_not_hold_for_what_a_validator_makes_of_it(self) -> None:
        class Login(BaseModel):
            password: str = Field(max_length=8)
            pin: str = Field(pattern="^[0-9]+$")
            fee: Annotated[int, Field(le=10), AfterValidator(lambda euros: euros * 100)]
            hashed = pydantic.field_validator("password")(classmethod(lambda _, text: f"the hash of {text}"))

            def model_post_init(self, _: Any) -> None:
                self.pin = f"the hash of {self.pin}"

        self.keep(Login, login := Login(password="a", pin="1", fee=10))
        self.assert_comes_back(login)


class Zones(Keeping):
    def test_a_zone_comes_back_also_from_a_client_but_output_has_only_the_offset(self) -> None:
        moments = [datetime(2030, 10, 27, 2, 30, fold=fold, tzinfo=zone) for fold in (0, 1) for zone in (BERLIN, None)]
        moments += [datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN), datetime(1800, 1, 1, tzinfo=BERLIN)]
        for moment, is_model in itertools.product(moments, (False, True)):
            with self.subTest(moment=moment, is_model=is_model):
                self.start(kind := model(datetime) if is_model else dict[str, datetime])
                self.keeper.enter(kind(part=moment))
                self.assertEqual({repr(dict(value)["part"]) for value in self.readings()}, {repr(moment)})
                self.assertNotIn("[", self.by_name.show()["part"])
        self.keep(time, nine := time(9, tzinfo=BERLIN))
        self.assert_comes_back(nine)

    def test_a_zone_without_a_name_is_refused(self) -> None:
        class Summer(tzinfo):
            def utcoffset(self, moment: Any) -> Any:
                return moment and timedelta(hours=2)

        self.assertRaisesRegex(ValueError, "items.*ZoneInfo", self.keep, datetime, DATE.replace(tzinfo=Summer()))

    def test_an_index_gets_the_instant(self) -> None:
        @chatroom.entity(index=["at"])
        class Lesson:
            at: Optional[datetime] = None

            def plan(self, ctx: Any, at: datetime) -> None:
                self.at = at

        harness = chatroom.Harness(Lesson)
        harness.get(Lesson, "a").plan(at := DATE.astimezone(BERLIN))
        self.assertIs(harness.state(Lesson, "a").at.tzinfo, BERLIN)
        for bound in (at, DATE):
            self.assertEqual(list(harness.client.find(Lesson, at=bound)), ["a"])


class EarlierData(unittest.TestCase):
    def read(self, hint: Any, data: Any, **options: Any) -> Any:
        return loaded(hint, json.dumps({"kept": data}), **options)

    def test_what_pydantic_has_written_opens_whole(self) -> None:
        class Address(TypedDict, total=False):
            zip_code: Annotated[str, Field(alias="zip")]

        class Order(BaseModel):
            title: Escaped
            price: Cents
            tags: Tags
            quoted: pydantic.Json[Any]
            address: Address
            sent: Annotated[datetime, PlainSerializer(lambda at: at.timestamp())]
            due: pydantic.FutureDate = Field(alias="dueOn")
            count: int = None

        data = {"title": "Q&amp;A", "price": 5, "tags": "a,b", "quoted": '"a"', "sent": 86400.0, "dueOn": "2001-02-03"}
        order = self.read(Order, {**data, "count": None, "address": {"zip": "1"}})
        self.assertEqual((order.title, order.price, order.tags, order.quoted), ("Q&amp;A", 500, ["a", "b"], "a"))
        self.assertEqual((order.sent.day, order.due, order.count), (2, DATE.date(), None))
        if VERSION >= (2, 9):
            self.assertEqual(order.address, {"zip_code": "1"})

    def test_a_validator_supplies_what_the_data_lacks_and_changes_nothing_else(self) -> None:
        class Old(Card):
            text: Escaped = ""
            tags: str = ""
            limit: int = 1

        class New(Card):
            body: Escaped = ""
            tags: Tags = []
            limit: int = 2
            size: int = 0

            @pydantic.model_validator(mode="before")
            @classmethod
            def rename(cls, data: Any) -> Any:
                if "text" in data:
                    data["body"] = data.pop("text")
                return data

            @pydantic.model_validator(mode="after")
            def measure(self) -> Any:
                self.size = len(self.body)
                return self

        old = Old(value=100, owner="&", text="<", tags="a,b")
        old.remaining = 30
        kind = type_of(application(New, {}, version=2, upgrade=lambda state, _: copy.deepcopy(state)))
        instance = kind.load(stored(Old, old), unknown := {})
        new = instance.kept
        self.assertEqual((new.remaining, new.owner, new.body, new.tags, new.limit), (30, "&amp;", "&lt;", ["a", "b"], 1))
        self.assertGreater(new.size, 0)
        self.assertNotIn("text", kind.dump(instance, unknown))

    def test_a_validator_around_an_object_may_rename_its_field(self) -> None:
        def rename(data: Any) -> Any:
            return {"value": 100, "remaining": data["left"]} if "left" in data else data

        class Gift(Card):
            value: int = 0

        renamed = Annotated[Gift, pydantic.BeforeValidator(rename)]
        self.assertEqual(self.read(model(list[renamed]), {"part": [{"left": 30}]}).part[0].remaining, 30)
        self.assertEqual(self.read(pydantic.RootModel[renamed], {"left": 30}).root.remaining, 30)

    def test_an_enum_may_know_an_earlier_value(self) -> None:
        class Spelling(enum.Enum):
            NEW = "new"

            @classmethod
            def _missing_(cls, _: object) -> Any:
                return cls.NEW

        self.assertIs(self.read(model(Spelling), {"part": "old"}).part, Spelling.NEW)

    def test_a_field_is_unreadable_rather_than_its_default_if_its_migration_fails(self) -> None:
        class Account(BaseModel):
            cents: int = 0

            @pydantic.model_validator(mode="before")
            @classmethod
            def migrate(cls, data: Any) -> Any:
                return {"cents": rates[data["currency"]] * data["amount"]} if "amount" in data else data

        rates = {"EUR": 100}
        self.assertEqual(self.read(Account, {"amount": 5, "currency": "EUR"}).cents, 500)
        self.assertRaisesRegex(ValueError, "kept.cents: missing", self.read, Account, {"amount": 5, "currency": "DEM"})

    def test_checks_tell_similar_members_of_a_union_apart(self) -> None:
        coming = pydantic.create_model("Coming", at=(pydantic.FutureDatetime, ...))
        over = pydantic.create_model("Over", at=(datetime, ...))
        hint = Union[coming, over]
        self.assertIs(type(self.read(hint, {"at": DATE.isoformat()})), over)
        for value in (over(at=DATE), coming.model_construct(at=DATE)):
            self.assertEqual(self.read(hint, json.loads(stored(hint, value))["kept"]), value)
