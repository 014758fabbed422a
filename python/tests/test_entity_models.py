"""Models and constraints of pydantic. `.ci/pythons` installs it."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import dataclasses
import json
import random
import re
import unittest
import uuid
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Generic, Literal, Optional, TypeVar, Union
from unittest import mock

import chatroom
from chatroom._entities.codec import codec_for
from chatroom._entities.definition import type_of
from chatroom._entities.manifest import manifest
from chatroom.testing._workload import make_calls

try:
    import jsonschema
    import pydantic
    from pydantic import BaseModel, Field
except ImportError:
    pydantic = None

T = TypeVar("T")

if pydantic:

    class Item(BaseModel):
        sku: str = Field("AB-100", pattern=r"^[A-Z]{2}-\d{3,}$")
        count: int = Field(1, gt=0)
        price: Decimal = Field(Decimal(1), ge=1, decimal_places=2)

    class Parcel(BaseModel, extra="forbid"):
        items: list[Item] = Field([], max_length=2)
        tags: set[str] = set()
        sent_at: Optional[pydantic.AwareDatetime] = Field(None, validation_alias="sentAt")
        inner: "Optional[Parcel]" = None

    class Paged(BaseModel, Generic[T]):
        first: T
        keep: timedelta
        link: pydantic.HttpUrl

    class Cat(BaseModel):
        kind: Literal["cat"]

    class Dog(BaseModel):
        kind: Literal["dog"]

    @dataclasses.dataclass
    class Line:
        count: Annotated[int, Field(ge=1000, multiple_of=7)]

    @pydantic.dataclasses.dataclass
    class Size:
        width: int = Field(gt=0)
        depth: int = Field(2, gt=0)

    @chatroom.entity
    class Cart:
        parcel: Parcel = Parcel()
        legacy: pydantic.PositiveInt = 1

        def add(self, ctx, item: Item) -> Parcel:
            self.parcel.items = [*self.parcel.items[-1:], item]
            ctx.publish({"added": item})
            return self.parcel

        def tune(
            self,
            ctx,
            name: pydantic.constr(min_length=8, to_lower=True) = "anything",
            share: Optional[Annotated[float, Field(gt=0, lt=0.05)]] = None,
            lines: Annotated[list[Line], Field(min_length=1)] = (),
            limit: int = Field(10, le=100),
        ):
            return [name, limit]

        def take(
            self,
            ctx,
            parcel: Parcel,
            page: Paged[date],
            pet: Annotated[Union[Cat, Dog], Field(discriminator="kind")],
            size: Size,
        ) -> None: ...


@unittest.skipUnless(pydantic, "pydantic or jsonschema is not installed")
class Models(unittest.TestCase):
    def load(self, handler, text):
        return type_of(Cart).handlers[handler].load_arguments(text)

    def test_a_model_is_an_argument_a_field_a_result_and_an_event(self):
        harness, item = chatroom.Harness(Cart), Item(count=2, price=Decimal("1.50"))
        self.assertEqual(harness.get(Cart, "a").add(item), Parcel(items=[item]))
        self.assertEqual(harness.state(Cart, "a").parcel.items, [item])
        self.assertEqual(harness.events(Cart, "a"), [{"added": {"sku": "AB-100", "count": 2, "price": "1.50"}}])

    def test_an_error_names_the_field(self):
        for handler, text, message in [
            ("add", '{"item": {"count": 0}}', "item.count: Input should be greater than 0"),
            ("take", '{"parcel": {"items": [{}, {"sku": "a"}]}}', "parcel.items[1].sku: String should match"),
            ("take", '{"parcel": {"new": 1}}', "parcel.new: Extra inputs"),
            ("tune", '{"name": "short"}', "name: String should have at least 8"),
            ("tune", '{"lines": [{"count": 7}]}', "lines[0].count: Input should be greater"),
            ("tune", '{"limit": 101}', "limit: Input should be less"),
            ("tune", '{"limit": "1"}', "limit: expected an integer"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(ValueError, re.escape(message)):
                self.load(handler, text)

    def test_constraints_of_parameters_hold_for_the_sender_too(self):
        cart = chatroom.Harness(Cart).get(Cart, "a")
        self.assertEqual(cart.tune("SHOUTING"), ["shouting", 10])
        self.assertRaisesRegex(chatroom.InvalidError, "Cart.tune.limit", cart.tune, limit=101)

    def test_a_state_that_was_stored_without_constraints_is_read(self):
        self.assertEqual(type_of(Cart).load('{"legacy": -1}').legacy, -1)

    def test_a_model_ignores_further_fields_and_keeps_digits(self):
        item = self.load("add", '{"item": {"price": 12345678901234567890.10, "new": 1}}')["item"]
        self.assertEqual(str(item.price), "12345678901234567890.10")

    def test_what_would_not_be_read_back_is_not_written(self):
        class Login(BaseModel):
            password: pydantic.SecretStr

        class Gift(Item):
            pass

        item, size = Item(), Size(1)
        item.count = size.width = 0
        for hint, value, message in [
            (Item, item, "count: Input should be greater"),
            (Item, Gift(), "expected an instance of Item"),
            (Size, size, "greater than 0"),
            (Login, Login(password="x"), "expected no secret"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(ValueError, message):
                codec_for(hint).encode(value, None)

    def test_what_would_be_read_back_as_something_else_is_not_written(self):
        class Gift(Item):
            note: str = ""

        class Mixed(BaseModel):
            ratio: Optional[float] = None
            free: object = None

        for value, message in [
            (Parcel(inner=Parcel(items=[Gift(note="x")])), "inner.items[0].__class__: expected an instance of Item"),
            (Mixed(ratio=float("inf")), "ratio: expected a finite number"),
            (Mixed(free={1: "a", "1": "b"}), "free[1]: expected a string"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(ValueError, re.escape(message)):
                codec_for(type(value)).encode(value, None)

    def test_an_excluded_field_is_left_out_of_a_result_but_not_lost_from_a_state(self):
        class User(BaseModel):
            digest: str = Field("", exclude=True)

        @chatroom.entity
        class Account:
            user: User = User()

            def show(self, ctx) -> User:
                return User(digest="x")

            def register(self, ctx) -> None:
                self.user.digest = "x"

        harness = chatroom.Harness(Account)
        account = harness.get(Account, "a")
        self.assertEqual(account.show(), User())
        account.register()
        self.assertEqual(harness.state(Account, "a").user.digest, "x")

    def test_aliases_and_sets_are_written_as_they_are_read(self):
        parcel = Parcel(sentAt=datetime(2031, 3, 4, tzinfo=timezone.utc), tags=set("fedcba"))
        data = codec_for(Parcel).encode(parcel, None)
        self.assertEqual(data["tags"], list("abcdef"))
        self.assertEqual(codec_for(Parcel).decode(data, None), parcel)

    def test_fields_that_newer_code_has_added_survive(self):
        kind, unknown = type_of(Cart), {}
        cart = kind.load('{"parcel": {"items": [{"count": 1, "a": 1}, {"count": 2, "b": 2}], "c": 3}}', unknown)
        del cart.parcel.items[0]
        cart.parcel.items[0].count = 5
        parcel = json.loads(kind.dump(cart, unknown))["parcel"]
        self.assertEqual((parcel["items"], parcel["c"]), ([{"sku": "AB-100", "count": 5, "price": "1", "b": 2}], 3))

    def test_a_field_that_a_validator_has_renamed_does_not_return(self):
        class Renamed(BaseModel):
            new: int

            @pydantic.model_validator(mode="before")
            @classmethod
            def rename(cls, data):
                return {"new": data["old"]} if "old" in data else data

        codec, unknown = codec_for(Renamed), {}
        value = codec.decode({"old": 1}, unknown)
        value.new = 2
        self.assertEqual(codec.encode(value, unknown), {"new": 2})

    def test_only_a_generated_default_makes_a_new_entity_worth_storing(self):
        class Ticket(BaseModel):
            id: uuid.UUID = Field(default_factory=uuid.uuid4)

        for model, is_generated in [(Item, False), (Ticket, True)]:
            members = {"__annotations__": {"n": model}, "n": dataclasses.field(default_factory=model)}
            self.assertEqual(type_of(chatroom.entity(type("New", (), members))).has_generated_default, is_generated)

    def test_a_harness_with_a_date_names_a_default_that_keeps_the_real_clock(self):
        class Note(BaseModel):
            at: datetime = Field(default_factory=datetime.now)

        with mock.patch.dict(globals(), Note=Note), self.assertWarnsRegex(UserWarning, r"Note.at .* datetime.now\(\)"):
            chatroom.Harness(Cart, date=datetime(2040, 1, 1, tzinfo=timezone.utc))

    def test_generated_calls_meet_the_constraints_and_the_schemas(self):
        random.seed(0)
        types = {"Cart": type_of(Cart)}
        described, calls = json.loads(manifest(types, {}, False)), make_calls(types, [], 60)
        for call in calls:
            self.load(call["handler"], json.dumps(call["arguments"]))
            schema = described["types"]["Cart"]["handlers"][call["handler"]]["arguments"]
            jsonschema.validate(call["arguments"], {**schema, "components": {"schemas": described["schemas"]}})
        given = {name for call in calls for name in call["arguments"]}
        self.assertEqual(given, {"item", "name", "share", "lines", "limit", "parcel", "page", "pet", "size"})
        limit = described["types"]["Cart"]["handlers"]["tune"]["arguments"]["properties"]["limit"]
        self.assertEqual(limit, {"type": "integer", "maximum": 100})
