"""A union of models in a parameter gets the member that pydantic chooses, and a passed value keeps its own."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import dataclasses
import json
import random
import unittest
from typing import Annotated, Any, Literal, Optional, Union

import chatroom

try:
    import pydantic
    from pydantic import BaseModel, Field
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

SEEDS = 150


class Small(BaseModel):
    x: int = 0


class Large(Small):
    y: int = 0


# Each type of a field with its default, and data that some of them accept.
TYPES = [(int, 0), (str, ""), (float, 0.5), (Small, Small()), (Large, Large())]
DATA = [1, "1", "text", 1.5, {"x": 1}, {"x": 1, "y": 2}]
NESTINGS = [
    (lambda hint: hint, lambda data: data),
    (lambda hint: list[hint], lambda data: [data]),
    (lambda hint: Optional[hint], lambda data: data),
    (lambda hint: dict[str, Optional[list[hint]]], lambda data: {"key": [data]}),
]


def generate(chance):
    """Returns a union of models within another type, and what makes data for it."""
    is_tagged, members = chance.random() < 0.3, []
    for tag in "pqr"[: chance.randint(2, 3)]:
        fields = {"kind": (Literal[tag], tag)} if is_tagged else {}
        for name in chance.sample("abc", chance.randint(0, 3)):
            kind, default = chance.choice(TYPES)
            fields[name] = kind, chance.choice([default, ...])
        base = chance.choice([BaseModel, *members])
        members.append(pydantic.create_model(tag.upper(), __base__=base, **fields))
    union = Union[tuple(members)]
    nest_hint, nest_data = chance.choice(NESTINGS)

    def data():
        given = {name: chance.choice(DATA) for name in chance.sample("abc", chance.randint(0, 3))}
        return nest_data({**given, chance.choice(["kind", "kind", "type"]): chance.choice("pqr")} if is_tagged else given)

    return nest_hint(Annotated[union, Field(discriminator="kind")] if is_tagged else union), data


def application(hint, seen):
    @chatroom.task
    def work(task, value: hint) -> None:
        seen["task"] = value

    @chatroom.entity
    class Taker:
        def take(self, ctx, way: str, value: hint) -> None:
            seen[way] = value

        def pass_on(self, ctx, value: hint) -> None:
            ctx.send(Taker, "b").take("send", value)
            ctx.after(1).take("timer", value)
            ctx.start(work)(value)

    return Taker


class Unions(unittest.TestCase):
    def test_input_gets_the_member_that_pydantic_chooses(self):
        accepted = 0
        for seed in range(SEEDS):
            hint, make = generate(random.Random(seed))
            seen = {}
            taker = chatroom.Harness(application(hint, seen)).client.get("Taker", "a")
            for data in [make() for _ in range(6)]:
                with self.subTest(seed=seed, data=data):
                    try:
                        expected = pydantic.TypeAdapter(hint).validate_json(json.dumps(data))
                    except pydantic.ValidationError:
                        self.assertRaises(chatroom.InvalidError, taker.take, way="input", value=data)
                        continue
                    taker.take(way="input", value=data)
                    self.assertEqual(repr(seen["input"]), repr(expected))
                    accepted += 1
        self.assertGreater(accepted, SEEDS * 2)

    def test_a_passed_value_arrives_as_it_was_or_fails_its_sender(self):
        arrived = refused = 0
        for seed in range(SEEDS):
            hint, make = generate(random.Random(seed))
            seen = {}
            harness = chatroom.Harness(kind := application(hint, seen))
            for data in [make() for _ in range(3)]:
                with self.subTest(seed=seed, data=data):
                    try:
                        value = pydantic.TypeAdapter(hint).validate_json(json.dumps(data))
                    except pydantic.ValidationError:
                        continue
                    seen.clear()
                    try:
                        harness.client.get(kind, "a").take("client", value)
                        harness.client.get(kind, "a").pass_on(value)
                    except (chatroom.InvalidError, chatroom.FailedError, ValueError, TypeError) as error:
                        self.assertIn("a value that the union can tell from", f"{error} {error.__cause__}")
                        refused += 1
                        continue
                    harness.advance(1)
                    ways = ("client", "send", "timer", "task")
                    self.assertEqual({way: repr(seen[way]) for way in ways}, dict.fromkeys(ways, repr(value)))
                    arrived += 1
        self.assertGreater(arrived, 4 * refused)

    def test_unions_of_other_shapes(self):
        class Text(BaseModel):
            x: str

        class Tagged(BaseModel):
            kind: Literal["new"] = "new"
            size: int

        class Other(BaseModel):
            kind: Literal["old"] = "old"

        supply = pydantic.BeforeValidator(lambda data: {"kind": "old", **data} if isinstance(data, dict) else data)
        for hint, data in [
            (Union[Small, dict[str, Any]], {"x": 1, "z": 1}),
            (Union[list[Small], list[Text]], [{"x": "1"}]),
            (Annotated[Union[Tagged, Other], Field(discriminator="kind"), supply], {}),
        ]:
            with self.subTest(hint):
                seen = {}
                chatroom.Harness(application(hint, seen)).get("Taker", "a").take(way="input", value=data)
                self.assertEqual(seen["input"], pydantic.TypeAdapter(hint).validate_json(json.dumps(data)))

    @unittest.skipUnless(hasattr(pydantic, "Discriminator"), "this needs pydantic 2.5")
    def test_typed_code_need_not_send_a_tag_that_is_no_field(self):
        def tag(value):
            return value.get("type") if isinstance(value, dict) else type(value).__name__

        members = tuple(Annotated[kind, pydantic.Tag(kind.__name__)] for kind in (Small, Large))
        seen = {}
        kind = application(Annotated[Union[members], pydantic.Discriminator(tag)], seen)
        chatroom.Harness(kind).client.get(kind, "a").pass_on(Large(y=1))
        self.assertEqual(seen["send"], Large(y=1))

    def test_a_missing_tag_is_invalid_for_dataclasses_too(self):
        @dataclasses.dataclass
        class Deposit:
            kind: Literal["deposit"] = "deposit"

        @dataclasses.dataclass
        class Withdrawal:
            kind: Literal["withdrawal"] = "withdrawal"

        entry = Annotated[Union[Deposit, Withdrawal], Field(discriminator="kind")]

        @chatroom.entity
        class Account:
            def book(self, ctx, value: entry) -> str:
                return value.kind

        account = chatroom.Harness(Account).client.get("Account", "a")
        self.assertEqual(account.book(value={"kind": "withdrawal"}), "withdrawal")
        self.assertRaisesRegex(chatroom.InvalidError, "discriminator 'kind'", account.book, value={})
