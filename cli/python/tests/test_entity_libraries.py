"""Values as libraries and databases make them: iterables, attributes that are no fields, and decimals as numbers."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import dataclasses
import itertools
import json
import pickle
import random
import unittest
from collections.abc import Generator, Iterable
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, Optional, TypeVar, Union
from unittest import mock

import chatroom
from chatroom._entities.definition import type_of

try:
    import pydantic
    from pydantic import AfterValidator, BaseModel, Field, PlainSerializer
    from typing_extensions import TypedDict
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

from test_entity_input_mode import application

MODES = ("always", "input")
WAYS = ("state", "item", "timer", "result", "task", "context")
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


class Stored(unittest.TestCase):
    def start(self, hint, validate, value=None):
        self.seen = {"value": value}
        entity = application(hint, self.seen, validate)
        self.harness = chatroom.Harness(entity)
        self.keeper = self.harness.get("Keeper", "a")

    def readings(self):
        """Yields what two calls get from the state, a map, and each kind of pending work."""
        for _ in range(2):
            self.keeper.read()
            self.harness.advance(2)
            yield from (self.seen.pop(way) for way in WAYS)


class Iterables(Stored):
    def test_reading_leaves_the_items(self):
        for seed, validate, is_input in itertools.product(range(24), MODES, (True, False)):
            with self.subTest(seed=seed, validate=validate, is_input=is_input):
                hint, data, find = nested(Union[int, Iterable[str]] if seed % 2 else Iterable[str], ["a", "b"], seed)
                self.start(hint, validate)
                if is_input:
                    self.assertEqual(self.keeper.enter(value=data), data)
                else:
                    self.seen["value"] = hint(**data)
                    self.assertEqual(list(find(self.seen["value"])), ["a", "b"])
                    self.keeper.put()
                for way, value in zip(WAYS * 2, self.readings()):
                    for _ in range(2 if way in ("state", "item") else 1):
                        self.assertEqual(list(find(value)), ["a", "b"])

    def test_a_validator_may_read_the_items(self):
        class Basket(BaseModel):
            prices: Iterable[int]

            @pydantic.model_validator(mode="after")
            def check(self):
                assert sum(self.prices) < 10
                return self

        for validate in MODES:
            self.start(Basket, validate)
            self.keeper.enter(value={"prices": [1, 2]})
            self.assertEqual({tuple(value.prices) for value in self.readings()}, {(1, 2)})
            self.assertRaisesRegex(chatroom.InvalidError, r"prices\[1\]", self.keeper.enter, value={"prices": [1, "x"]})

    def test_next_takes_an_item_as_from_the_iterator_of_pydantic(self):
        for seed, hint in enumerate([Iterable[str], Generator[str, None, None], Union[int, Iterable[str]]] * 8):
            hint, data, find = nested(hint, ["a", "b"], seed)
            self.start(hint, "always")
            self.keeper.enter(value=data)
            for value in (hint(**data), next(self.readings())):
                self.assertEqual((next(find(value)), list(find(value))), ("a", ["b"]))
                self.assertIsNone(next(find(value), None))

    def test_an_argument_is_read_in_pieces_as_in_pydantic_and_stored_whole(self):
        for seed, validate in itertools.product(range(24), MODES):
            with self.subTest(seed=seed, validate=validate):
                self.read_in_pieces(seed, validate)

    def read_in_pieces(self, seed, validate):
        rng = random.Random(seed)
        items, sizes = list(range(rng.randrange(6))), rng.choices([1, 2, 100], k=6)
        hint, data, find = nested(Iterable[int], items, seed)

        def read(field):
            return [list(itertools.islice(field, size)) for size in sizes]

        pieces = read(find(hint(**data)))

        @chatroom.entity(validate=validate)
        class Reader:
            kept: Optional[hint] = None

            def keep(self, ctx, value: hint) -> list:
                self.kept = value
                return read(find(value))

            def recall(self, ctx) -> list:
                return read(find(self.kept))

        reader = chatroom.Harness(Reader).get("Reader", "a")
        self.assertEqual(reader.keep(value=data), pieces)
        self.assertEqual([reader.recall(), reader.recall()], [read(items)] * 2)

    def test_a_second_loop_warns_and_a_new_model_gets_all_items(self):
        self.start(kind := model(Iterable[int]), "always")
        items = kind(part=[1, 2]).part
        self.assertEqual(list(items), [1, 2])
        with self.assertLogs("chatroom") as logs:
            self.assertEqual(list(items), [])
        self.assertRegex(logs.output[0], r"test_entity_libraries.py:\d+: .* `field\[:\]`")
        self.assertEqual(list(kind(part=items).part), [1, 2])

    def test_a_partly_read_field_warns_when_it_is_stored_or_read_again(self):
        # The exact mode has always read a stored field as a plain list.
        ways = [("always", True), ("always", False), ("input", False)]
        for seed, (validate, is_stored) in itertools.product(range(12), ways):
            hint, data, find = nested(Iterable[int], [1, 2, 3], seed)
            self.start(hint, validate)
            value = self.seen["value"] = hint(**data)
            self.keeper.put()
            field = find(next(self.readings()) if is_stored else value)
            with self.subTest(seed=seed, validate=validate), mock.patch("chatroom._entities.codec.items._warn") as warn:
                next(iter(field))
                warn.assert_not_called()
                list(field) if is_stored else self.keeper.put()
                self.assertRegex("{} {} {}".format(*warn.call_args.args), "test_entity_libraries.py .* a `list`")

    def test_printing_a_field_does_not_read_it(self):
        self.start(kind := model(Iterable[int]), "always")
        value = kind(part=[1, 2])
        self.assertEqual(json.dumps(dict(value), default=str), '{"part": [1, 2]}')
        self.assertEqual(list(value.part), [1, 2])

    def test_an_item_that_is_put_back_is_stored_once(self):
        def peek(items):
            return itertools.chain([next(iter(items))], items)

        for validate in MODES:
            self.start(kind := model(Iterable[int]), validate)
            self.seen["value"] = kind(part=peek(kind(part=[1, 2, 3]).part))
            self.keeper.put()
            self.assertEqual([value.part for value in self.readings()], [[1, 2, 3]] * 12)

    def test_a_validator_that_reads_a_header_leaves_the_rest_of_an_argument(self):
        class Table(BaseModel):
            rows: Iterable[int]
            head: int = 0

            @pydantic.model_validator(mode="after")
            def split(self):
                self.head = next(iter(self.rows))
                return self

        for validate, rows in itertools.product(MODES, [[1], [1, 2, 3]]):
            @chatroom.entity(validate=validate)
            class Reader:
                def read(self, ctx, table: Table) -> list:
                    return [table.head, *table.rows]

            self.assertEqual(chatroom.Harness(Reader).get("Reader", "a").read(table={"rows": rows}), rows)

    def test_next_within_a_loop_advances_that_loop(self):
        self.start(kind := model(Iterable[int]), "always")
        items = kind(part=range(5)).part
        self.assertEqual([(item, next(items, None)) for item in items], [(0, 1), (2, 3), (4, None)])
        self.assertEqual(pickle.loads(pickle.dumps(items)), [0, 1, 2, 3, 4])

    def test_publishing_a_model_does_not_disturb_a_loop_over_its_items(self):
        serializer = pydantic.PlainSerializer(lambda items: [next(items), *items])
        for validate, hint in itertools.product(MODES, [Iterable[int], Annotated[Iterable[int], serializer]]):
            kind = model(hint)

            @chatroom.entity(validate=validate)
            class Pairs:
                def go(self, ctx, value: kind):
                    pairs = []
                    for item in value.part:
                        ctx.publish(value)
                        pairs.append([item, next(value.part)])
                    return pairs, value.part

                def replace(self, ctx, value: kind) -> kind:
                    return value.model_copy(update={"part": iter([7, 8])})

            entity = chatroom.Harness(Pairs).get("Pairs", "a")
            self.assertEqual(entity.go(value={"part": [0, 1, 2, 3]}), [[[0, 1], [2, 3]], [0, 1, 2, 3]])
            self.assertEqual(entity.replace(value={"part": [0]}), {"part": [7, 8]})

    def test_a_serializer_that_calls_next_takes_nothing_away(self):
        for seed, validate in itertools.product(range(12), MODES):
            hint = Annotated[Iterable[str], pydantic.PlainSerializer(lambda items: [next(items), *items])]
            if seed % 2 and validate == "always":
                hint = Annotated[hint, pydantic.AfterValidator(lambda items: items)]
            hint, data, find = nested(hint, ["a", "b"], seed)
            with self.subTest(seed=seed, validate=validate):
                self.start(hint, validate)
                self.assertEqual(self.keeper.enter(value=data), data)
                self.assertEqual([find(value) for value in self.readings()], [["a", "b"]] * 12)

    def test_each_member_of_a_union_gets_all_items_of_an_iterator(self):
        numbers, texts = (TypedDict("Message", {"parts": Iterable[item]}) for item in (int, str))
        for validate, (hint, make) in itertools.product(MODES, [
            (Union[Iterable[int], Iterable[str]], lambda items: items),
            (list[Union[numbers, texts]], lambda items: [{"parts": items}]),
        ]):
            self.start(kind := model(hint), validate)
            self.seen["value"] = kind(part=make(iter("ab")))
            self.keeper.put()
            self.assertEqual([value.part for value in self.readings()], [make(["a", "b"])] * 12)

    def test_a_constructor_takes_any_iterable_unless_a_union_has_its_type(self):
        for validate, given in itertools.product(MODES, [{"a": 1, "b": 2}, "ab", ("a", "b"), {"a": 1, "b": 2}.keys()]):
            kind = model(Iterable[str])
            self.start(kind, validate)
            self.seen["value"] = kind(part=given)
            self.keeper.put()
            self.assertEqual([value.part for value in self.readings()], [["a", "b"]] * 12)
        kind = model(Union[Iterable[str], str])
        self.start(kind, "always")
        self.assertEqual(kind(part="ab").part, "ab")
        self.assertEqual(kind.model_validate({"part": ("a",)}, strict=True).part, ["a"])

    def test_an_assigned_iterator_is_stored_whole_or_refused(self):
        for kind in map(model, [Iterable[int], list[int], set[int]]):
            self.start(kind, "always", kind.model_construct(part=filter(None, [0, 1, 2])))
            self.keeper.put()
            self.assertEqual({tuple(value.part) for value in self.readings()}, {(1, 2)})
            self.start(kind, "input", kind.model_construct(part=iter([1, 2])))
            self.assertRaisesRegex(chatroom.FailedError, "part: expected a (list|set)", self.keeper.put)

    def test_the_iterator_of_another_validator_is_stored_unless_it_has_been_read(self):
        message = TypedDict("Message", {"calls": Iterable[str]})
        validate = pydantic.TypeAdapter(message).validate_python
        for mode in MODES:
            self.start(message, mode, validate({"calls": ["a"]}))
            self.keeper.put()
            self.assertEqual(list(self.readings()), [{"calls": ["a"]}] * 12)
            self.seen["value"] = validate({"calls": ["a"]})
            next(self.seen["value"]["calls"])
            self.assertRaisesRegex(chatroom.FailedError, "calls: .* has been read", self.keeper.put)

    def test_an_excluded_field_of_a_result_may_lead_back_to_its_parent(self):
        class Node(BaseModel):
            children: list["Node"] = Field(default_factory=list)
            parent: Optional["Node"] = Field(None, exclude=True)

        for validate in MODES:
            @chatroom.entity(validate=validate)
            class Tree:
                def show(self, ctx) -> Node:
                    root = Node()
                    root.children.append(Node(parent=root))
                    return root

            self.assertEqual(chatroom.Harness(Tree).get("Tree", "a").show(), {"children": [{"children": []}]})


class Decimals(unittest.TestCase):
    def test_a_stored_number_keeps_its_digits(self):
        for seed, validate in itertools.product(range(40), MODES):
            rng = random.Random(seed)
            digits = f"{rng.randrange(10 ** rng.randint(1, 18))}.{rng.randrange(10 ** rng.randint(1, 9))}0"
            hint, data, find = nested(Decimal, "NUMBER", seed) if seed > 3 else (Decimal, "NUMBER", lambda value: value)
            text = json.dumps(data).replace('"NUMBER"', digits)
            kind = type_of(application(hint, {}, validate, version=2, upgrade=lambda state, _: state))
            with self.subTest(seed=seed, validate=validate):
                instance = kind.load(f'{{"kept":{text},"items":{{"a":{text}}},"$version":{1 + seed % 2}}}')
                self.assertEqual([str(find(value)) for value in (instance.kept, instance.items["a"])], [digits] * 2)
                self.assertIn(f'"{digits}"', kind.dump(instance, {}))

    def test_a_number_that_is_valid_only_as_a_float_is_read_with_a_warning(self):
        kind = type_of(application(model(Annotated[Decimal, Field(decimal_places=2)]), {}, "always"))
        with self.assertLogs("chatroom"):
            self.assertEqual(kind.load('{"kept":{"part":19.989999999999998}}').kept.part, Decimal("19.99"))


class Attributes(Stored):
    def test_a_model_is_stored_without_what_its_equality_ignores(self):
        kind = model(str)
        reply = kind(part="a")
        vars(reply)["_request_id"] = "7"
        self.start(kind, "input", reply)
        if reply != kind(part="a"):
            self.skipTest("needs a later pydantic")
        self.keeper.put()
        self.assertEqual(list(self.readings()), [reply] * 12)

    def test_a_generic_model_need_not_name_its_arguments(self):
        class Parsed(BaseModel, Generic[T]):
            parsed: T
            anything: Optional[BaseModel] = None

        kind = model(int)
        self.start(Parsed[kind], "input", Parsed(parsed=kind(part=1)))
        self.keeper.put()
        self.assertEqual([value.parsed for value in self.readings()], [kind(part=1)] * 12)

    def test_a_dataclass_gets_the_constants_that_its_constructor_assigns(self):
        @dataclasses.dataclass
        class Call:
            name: str

            def __post_init__(self):
                if not self.name:
                    raise ValueError("no name")
                self.trace = None
                self.tries = 0

        self.start(list[Call], "input", [Call("a"), Call("b"), Call("c")])
        self.keeper.put()
        for calls in self.readings():
            self.assertEqual(vars(calls[2]), {"name": "c", "trace": None, "tries": 0})
        self.seen["change"] = lambda calls: setattr(calls[0], "tries", 1)
        self.assertRaisesRegex(chatroom.FailedError, r"kept\[0\].tries: expected 0", self.keeper.change)

    def test_a_property_that_the_constructor_sets_keeps_its_stored_value(self):
        @dataclasses.dataclass
        class Ticket:
            code: str = ""
            status = property(lambda self: self.code, lambda self, code: setattr(self, "code", code))

            def __post_init__(self):
                self.status = "open"

        self.start(Ticket, "input", ticket := Ticket())
        ticket.status = "closed"
        self.keeper.put()
        self.assertEqual({value.status for value in self.readings()}, {"closed"})

    def test_each_refusal_names_a_way_out(self):
        def derived(self):
            self.size = 0
            self.size += len(self.name)

        def conditional(self):
            if self.name:
                self.is_named = True

        def chosen(self):
            self.size = 1 if self.name else 0

        class Private(BaseModel):
            _size: int = 0

        private, base = Private(), model(Any)
        private._size = 1
        classes = [
            dataclasses.make_dataclass("Named", [("name", str)], namespace={"__post_init__": hook})
            for hook in (derived, conditional, chosen)
        ]
        for hint, value, way_out in [
            *((kind, kind("a"), 'validate="always"') for kind in classes),
            (Private, private, 'validate="always"'),
            (base, base(part=Decimal(1)), "model_dump"),
            (base, base.model_construct(), "model_dump"),
            (base, type("Derived", (base,), {})(part=1), "its subclass Derived: annotate that class"),
        ]:
            with self.subTest(value):
                self.start(hint, "input", value)
                self.assertRaisesRegex(chatroom.FailedError, way_out, self.keeper.put)


class Advice(Stored):
    def refusal(self, hint, validate, value):
        self.start(hint, validate, value)
        with self.assertRaises(chatroom.FailedError) as raised:
            self.keeper.put()
        return str(raised.exception)

    def test_no_dump_is_advised_that_would_lose_data(self):
        class Private(BaseModel):
            _size: int = 0

        private, base = Private(), model(int)
        private._size = 1
        derived = pydantic.create_model("Derived", __base__=base, more=(int, 1))(part=1)
        for hint, part in [(pydantic.SecretStr, "t"), (base, derived), (Private, private)]:
            # The refusal may also be for another field, beside the one that a dump would lose.
            for other in [1] if hint is Private else [1, Decimal(1)]:
                kind = pydantic.create_model("Pair", other=(Any, ...), part=(hint, ...))
                value = model(kind)(part=kind(other=other, part=part))
                with self.subTest(value):
                    self.assertNotIn("model_dump", self.refusal(type(value), "input", value))

    def test_an_advised_dump_can_be_validated_again(self):
        for options in ({}, {"alias": "userId"}, {"validation_alias": "userId"}, {"serialization_alias": "userId"}):
            kind = pydantic.create_model("User", other=(Any, ...), user_id=(int, pydantic.Field(0, **options)))
            key = options.get("alias") or options.get("validation_alias") or "user_id"
            value = model(kind)(part=kind(other=Decimal(1), **{key: 7}))
            with self.subTest(options):
                dumped = value.model_dump(mode="json", by_alias=True)
                is_safe = type(value).model_validate(dumped).part.user_id == 7
                self.assertEqual("by_alias=True" in self.refusal(type(value), "input", value), is_safe)

    def test_the_refusal_of_a_secret_names_its_place(self):
        secret = pydantic.SecretStr("t")
        for hint, validate in itertools.product((pydantic.SecretStr, Optional[pydantic.SecretStr]), MODES):
            login = pydantic.create_model("Login", count=(int, 1), token=(hint, ...))
            outer, wrong = model(list[login]), login(token=secret)
            wrong.count = "x"
            with self.subTest(hint=hint, validate=validate):
                self.assertIn("expected no secret", self.refusal(hint, validate, secret))
                refusal = self.refusal(outer, validate, outer(part=[login(token=secret)]))
                self.assertIn(".part[0].token: expected no secret", refusal)
                self.assertIn(".count: expected an integer", self.refusal(login, validate, wrong))

    def test_a_refusal_uses_up_no_iterator_and_masks_no_key(self):
        kind, numbers = model(Any), iter(range(3))
        self.assertNotIn("accepts it", self.refusal(kind, "input", kind(part=numbers)))
        self.assertEqual(list(numbers), [0, 1, 2])
        kind = model(dict[pydantic.SecretStr, int])
        for validate in MODES:
            self.assertRegex(self.refusal(kind, validate, kind(part={"t": 1})), "expected no secret.* hold that$")

    def test_a_tag_chooses_the_member_whose_error_is_shown(self):
        for make, validate in itertools.product((TypedDict, self.model_with), MODES):
            members = [make(role, {"text": str, "role": Literal[role]}) for role in "abc"]
            self.start(Union[tuple(members)], validate)
            value = {"text": 1, "role": "b"}
            self.assertRaisesRegex(chatroom.InvalidError, r"value\.text: ", self.keeper.enter, value=value)
        members = [TypedDict(role, {"role": Literal[role]}) for role in "abc"]
        self.assertIn(".more: unknown field", self.refusal(Union[tuple(members)], "input", {"role": "c", "more": 1}))

    @staticmethod
    def model_with(name, hints):
        return pydantic.create_model(name, **{field: (hint, ...) for field, hint in hints.items()})

    def test_the_other_mode_is_named_only_if_it_accepts_the_value(self):
        anything, positive = model(Any), model(pydantic.PositiveInt)
        negative, wrong = positive(part=1), positive(part=1)
        negative.part, wrong.part = -1, "x"
        with mock.patch("chatroom._entities.codec.changes.report") as report:
            self.assertIn('"always" accepts it, but warns', self.refusal(anything, "input", anything(part=Decimal(1))))
            report.assert_not_called()
        self.assertIn('"input" accepts it', self.refusal(positive, "always", negative))
        for validate in MODES:
            self.assertNotIn("validate=", self.refusal(positive, validate, wrong))


def without_prefix(text):
    if not text.startswith("ID-"):
        raise ValueError("no prefix")
    return text[3:]


Id = Annotated[str, AfterValidator(without_prefix)]


class ReleasedPrograms(Stored):
    def passer(self, hint, find):
        seen = []

        @chatroom.entity
        class Passer:
            kept: Optional[hint] = None

            def receive(self, ctx, value: hint) -> None:
                ctx.after(1).take(find(value))

            def keep(self, ctx, value: hint) -> None:
                self.kept = value

            def recall(self, ctx) -> None:
                ctx.after(1).take(find(self.kept))

            def build(self, ctx, data: dict) -> None:
                ctx.after(1).take(find(hint(**data)))

            def invent(self, ctx) -> None:
                ctx.after(1).take(find(self.kept) + "0")

            def take(self, ctx, id: Id) -> None:
                seen.append(id)

        return chatroom.Harness(Passer), seen

    def test_a_validated_field_passes_the_same_validator_unchanged(self):
        for seed in range(40):
            with self.subTest(seed=seed):
                hint, data, find = nested(Union[int, Id] if seed % 2 else Id, "ID-7", seed)
                harness, seen = self.passer(hint, find)
                passer = harness.get("Passer", "a")
                passer.receive(value=data)
                passer.keep(value=data)
                passer.recall()
                passer.build(data=data)
                self.assertRaisesRegex(chatroom.FailedError, "no prefix", passer.invent)
                harness.advance(2)
                self.assertEqual(seen, ["7"] * 3)

    def test_a_field_without_that_validator_is_validated_when_it_is_passed(self):
        for hint in (str, Annotated[str, AfterValidator(lambda text: text)], Union[Id, str]):
            harness, _ = self.passer(model(hint), lambda value: value.part)
            receive = harness.get("Passer", "a").receive
            self.assertRaisesRegex(chatroom.FailedError, "no prefix", receive, value={"part": "7"})

    def test_a_field_of_a_pydantic_dataclass_passes_too(self):
        kind = pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Checked", [("part", Id)]))
        harness, seen = self.passer(kind, lambda value: value.part)
        harness.get("Passer", "a").receive(value={"part": "ID-7"})
        harness.advance(2)
        self.assertEqual(seen, ["7"])

    def test_a_passed_field_must_meet_the_constraints_and_a_check_that_now_fails(self):
        banned = set()

        def check(text):
            assert text not in banned, "banned"
            return text

        address = Annotated[str, AfterValidator(check)]
        kind = model(address)

        @chatroom.task(validate="input")
        def abbreviate(task, to: Annotated[address, Field(max_length=1)]) -> None: ...

        @chatroom.entity
        class Mailer:
            kept: kind = kind(part="ann")

            def touch(self, ctx) -> None:
                self.kept = kind(part="bob")

            def start(self, ctx) -> None:
                ctx.start(abbreviate)(self.kept.part)

            def send(self, ctx) -> None:
                ctx.after(1).mail(self.kept.part)

            def mail(self, ctx, to: address) -> None: ...

        mailer = chatroom.Harness(Mailer).get("Mailer", "a")
        mailer.touch()
        self.assertRaisesRegex(chatroom.FailedError, "at most 1", mailer.start)
        mailer.send()
        banned.add("bob")
        self.assertRaisesRegex(chatroom.FailedError, "banned", mailer.send)

    def assign(self, hint, first, assigned):
        kind = model(hint)
        self.start(kind, "always", kind(part=first))
        self.keeper.put()
        self.seen["change"] = lambda kept: setattr(kept, "part", assigned)
        self.keeper.change()
        return next(self.readings()).part

    def test_a_serializer_may_round_off_the_digits_that_a_constraint_rejects(self):
        cents = PlainSerializer(lambda price: f"{price:.2f}")
        price = Annotated[Decimal, Field(decimal_places=2, ge=0), cents]
        with self.assertLogs("chatroom") as logs:
            self.assertEqual(self.assign(price, 1, Decimal("17.991")), Decimal("17.99"))
        self.assertIn("Holder.part", logs.output[0])
        self.assertEqual(self.assign(list[price], [], [Decimal("0.126")]), [Decimal("0.13")])
        self.assertEqual(self.assign(Annotated[Decimal, cents], 1, Decimal("17.991")), Decimal("17.991"))
        self.assertRaisesRegex(chatroom.FailedError, "kept.part", self.assign, price, 1, Decimal("-1.001"))
        masked = Annotated[Decimal, Field(decimal_places=2), PlainSerializer(lambda _: "0.00")]
        self.assertRaisesRegex(chatroom.FailedError, "decimal places", self.assign, masked, 1, Decimal("17.991"))
