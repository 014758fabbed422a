"""Values as libraries and databases make them: iterables, attributes that are no fields, and decimals as numbers."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import dataclasses
import itertools
import json
import random
import unittest
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Generic, Literal, Optional, TypeVar, Union

import chatroom
from chatroom._entities.definition import type_of

try:
    import pydantic
    from pydantic import BaseModel, Field
    from typing_extensions import TypedDict
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

from test_entity_round_trip import Keeping, application

T = TypeVar("T")


def model(hint):
    return pydantic.create_model("Holder", part=(hint, ...))


# Each takes a type, and returns one that contains it, with the JSON for a part's JSON and the way to the part.
WRAPPERS = [
    lambda hint: (list[hint], lambda data: [data], lambda value: value[0]),
    lambda hint: (tuple[int, hint], lambda data: [1, data], lambda value: value[1]),
    lambda hint: (dict[str, hint], lambda data: {"a": data}, lambda value: value["a"]),
    lambda hint: (Optional[hint], lambda data: data, lambda value: value),
    lambda hint: (model(hint), lambda data: {"part": data}, lambda value: value.part),
    lambda hint: (TypedDict("Typed", {"part": hint}), lambda data: {"part": data}, lambda value: value["part"]),
    lambda hint: (
        dataclasses.make_dataclass("Plain", [("part", hint)]), lambda data: {"part": data}, lambda value: value.part
    ),
]


def nested(hint, data, seed):
    """Returns a model with `hint` at some depth, its JSON, and a function that finds the part in its value."""
    rng, steps = random.Random(seed), []
    for wrapper in [*rng.choices(WRAPPERS, k=seed % 3), WRAPPERS[4]]:
        hint, wrap, step = wrapper(hint)
        data = wrap(data)
        steps.insert(0, step)

    def find(value):
        for step in steps:
            value = step(value)
        return value

    return hint, data, find


class Iterables(Keeping):
    def test_the_items_are_a_plain_list(self):
        for seed, is_input in itertools.product(range(24), (True, False)):
            with self.subTest(seed=seed, is_input=is_input):
                hint, data, find = nested(Union[int, Iterable[str]] if seed % 2 else Iterable[str], ["a", "b"], seed)
                self.start(hint)
                if is_input:
                    self.assertEqual(self.by_name.enter(value=data), data)
                else:
                    self.seen["value"] = hint(**data)
                    self.assertEqual(list(find(self.seen["value"])), ["a", "b"])
                    self.by_name.put()
                for value in self.readings():
                    self.assertEqual((type(find(value)), find(value)), (list, ["a", "b"]))

    def test_a_validator_may_read_the_items(self):
        class Basket(BaseModel):
            prices: Iterable[int]

            @pydantic.model_validator(mode="after")
            def check(self):
                assert sum(self.prices) < 10
                return self

        self.start(Basket)
        self.by_name.enter(value={"prices": [1, 2]})
        self.assertEqual({tuple(value.prices) for value in self.readings()}, {(1, 2)})
        self.assertRaisesRegex(chatroom.InvalidError, r"prices\[1\]", self.by_name.enter, value={"prices": [1, "x"]})

    def test_each_member_of_a_union_gets_all_items_of_an_iterator(self):
        numbers, texts = (TypedDict("Message", {"parts": Iterable[item]}) for item in (int, str))
        for hint, make in [
            (Union[Iterable[int], Iterable[str]], lambda items: items),
            (list[Union[numbers, texts]], lambda items: [{"parts": items}]),
        ]:
            self.start(kind := model(hint))
            self.seen["value"] = kind(part=make(iter("ab")))
            self.by_name.put()
            self.assertEqual([value.part for value in self.readings()], [make(["a", "b"])] * 12)

    def test_a_constructor_takes_any_iterable_unless_a_union_has_its_type(self):
        for given in [{"a": 1, "b": 2}, "ab", ("a", "b"), {"a": 1, "b": 2}.keys()]:
            kind = model(Iterable[str])
            self.start(kind)
            self.seen["value"] = kind(part=given)
            self.by_name.put()
            self.assertEqual([value.part for value in self.readings()], [["a", "b"]] * 12)
        kind = model(Union[Iterable[str], str])
        self.start(kind)
        self.assertEqual(kind(part="ab").part, "ab")
        self.assertEqual(kind.model_validate({"part": ("a",)}, strict=True).part, ["a"])

    def test_an_assigned_iterator_is_refused(self):
        for kind in map(model, [Iterable[int], list[int], set[int]]):
            self.start(kind, kind.model_construct(part=iter([1, 2])))
            self.assertRaisesRegex(chatroom.FailedError, "part: expected a (list|set)", self.by_name.put)

    def test_the_iterator_of_another_validator_is_stored_unless_it_has_been_read(self):
        message = TypedDict("Message", {"calls": Iterable[str]})
        validate = pydantic.TypeAdapter(message).validate_python
        self.start(message, validate({"calls": ["a"]}))
        self.by_name.put()
        self.assertEqual(list(self.readings()), [{"calls": ["a"]}] * 12)
        self.seen["value"] = validate({"calls": ["a"]})
        next(self.seen["value"]["calls"])
        self.assertRaisesRegex(chatroom.FailedError, "calls: .* has been read", self.by_name.put)

    def test_an_excluded_field_of_a_result_may_lead_back_to_its_parent(self):
        class Node(BaseModel):
            children: list["Node"] = Field(default_factory=list)
            parent: Optional["Node"] = Field(None, exclude=True)

        @chatroom.entity
        class Tree:
            def show(self, ctx) -> Node:
                root = Node()
                root.children.append(Node(parent=root))
                return root

        self.assertEqual(chatroom.Harness(Tree).get("Tree", "a").show(), {"children": [{"children": []}]})


class Decimals(unittest.TestCase):
    def test_a_stored_number_keeps_its_digits(self):
        for seed in range(40):
            rng = random.Random(seed)
            digits = f"{rng.randrange(10 ** rng.randint(1, 18))}.{rng.randrange(10 ** rng.randint(1, 9))}0"
            hint, data, find = nested(Decimal, "NUMBER", seed) if seed > 3 else (Decimal, "NUMBER", lambda value: value)
            text = json.dumps(data).replace('"NUMBER"', digits)
            kind = type_of(application(hint, {}, version=2, upgrade=lambda state, _: state))
            with self.subTest(seed=seed):
                instance = kind.load(f'{{"kept":{text},"items":{{"a":{text}}},"$version":{1 + seed % 2}}}')
                self.assertEqual([str(find(value)) for value in (instance.kept, instance.items["a"])], [digits] * 2)
                self.assertIn(f'"{digits}"', kind.dump(instance, {}))


class Attributes(Keeping):
    def test_a_model_is_stored_without_what_its_equality_ignores(self):
        kind = model(str)
        reply = kind(part="a")
        vars(reply)["_request_id"] = "7"
        self.start(kind, reply)
        if reply != kind(part="a"):
            self.skipTest("needs a later pydantic")
        self.by_name.put()
        self.assertEqual(list(self.readings()), [reply] * 12)

    def test_a_generic_model_need_not_name_its_arguments(self):
        class Parsed(BaseModel, Generic[T]):
            parsed: T
            anything: Optional[BaseModel] = None

        kind = model(int)
        self.start(Parsed[kind], Parsed(parsed=kind(part=1)))
        self.by_name.put()
        self.assertEqual([value.parsed for value in self.readings()], [kind(part=1)] * 12)

    def test_a_property_that_the_constructor_sets_keeps_its_stored_value(self):
        @dataclasses.dataclass
        class Ticket:
            code: str = ""
            status = property(lambda self: self.code, lambda self, code: setattr(self, "code", code))

            def __post_init__(self):
                self.status = "open"

        self.start(Ticket, ticket := Ticket())
        ticket.status = "closed"
        self.by_name.put()
        self.assertEqual({value.status for value in self.readings()}, {"closed"})


class Refusals(Keeping):
    def refusal(self, hint, value):
        self.start(hint, value)
        with self.assertRaises(chatroom.FailedError) as raised:
            self.by_name.put()
        return str(raised.exception)

    def test_the_refusal_of_a_secret_names_its_place(self):
        secret = pydantic.SecretStr("t")
        for hint in (pydantic.SecretStr, Optional[pydantic.SecretStr]):
            login = pydantic.create_model("Login", count=(int, 1), token=(hint, ...))
            outer, wrong = model(list[login]), login(token=secret)
            wrong.count = "x"
            with self.subTest(hint=hint):
                self.assertIn("expected no secret", self.refusal(hint, secret))
                refusal = self.refusal(outer, outer(part=[login(token=secret)]))
                self.assertIn(".part[0].token: expected no secret", refusal)
                self.assertIn(".count: expected an integer", self.refusal(login, wrong))

    def test_a_refusal_uses_up_no_iterator_and_masks_no_key(self):
        kind, numbers = model(Any), iter(range(3))
        self.assertIn(".part: ", self.refusal(kind, kind(part=numbers)))
        self.assertEqual(list(numbers), [0, 1, 2])
        kind = model(dict[pydantic.SecretStr, int])
        self.assertRegex(self.refusal(kind, kind(part={"t": 1})), "expected no secret.* hold that$")

    def test_a_tag_chooses_the_member_whose_error_is_shown(self):
        for make in (TypedDict, self.model_with):
            members = [make(role, {"text": str, "role": Literal[role]}) for role in "abc"]
            self.start(Union[tuple(members)])
            value = {"text": 1, "role": "b"}
            self.assertRaisesRegex(chatroom.InvalidError, r"value\.text: ", self.by_name.enter, value=value)
        members = [TypedDict(role, {"role": Literal[role]}) for role in "abc"]
        self.assertIn(".more: unknown field", self.refusal(Union[tuple(members)], {"role": "c", "more": 1}))

    @staticmethod
    def model_with(name, hints):
        return pydantic.create_model(name, **{field: (hint, ...) for field, hint in hints.items()})
