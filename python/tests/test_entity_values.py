"""The types of the standard library, generics, further arguments, and the schemas and generated values of all."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012, DTZ001

import asyncio
import collections
import dataclasses
import enum
import importlib.util
import json
import random
import re
import sys
import textwrap
import types
import unittest
import uuid
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Any, Generic, Literal, NamedTuple, Optional, TypedDict, TypeVar, Union
from unittest import mock

import chatroom
from chatroom._entities.background_tasks import Policy, TaskFunction
from chatroom._entities.codec import INFERRED, Schemas, codec_for, loads_exactly
from chatroom._entities.definition import type_of
from chatroom._entities.manifest import manifest
from chatroom.testing._values import generate

T = TypeVar("T")
EAST = timezone(timedelta(hours=2))
ID = "00000000-0000-0000-0000-0000000000ab"


class Zone(tzinfo):
    """Like a `ZoneInfo`, it needs a date, and has an odd offset for old ones."""

    def utcoffset(self, moment):
        return moment and timedelta(seconds=3600 if moment.year > 1900 else 3208)

    def dst(self, moment):
        return None


class Access(enum.Flag):
    READ = 1
    WRITE = 4


class Name(TypedDict):
    first: str


class Person(Name, total=False):
    born: date


class Span(NamedTuple):
    begin: date
    days: int = 1


@dataclasses.dataclass
class Box(Generic[T]):
    item: T
    more: "Optional[Box[T]]" = None


@dataclasses.dataclass
class Purse(Box[Decimal]):
    pass


# An annotation, a value, and its data.
CASES = [
    (datetime, datetime(2031, 3, 4, 9, 0, 0, 5, EAST), "2031-03-04T09:00:00.000005+02:00"),
    (datetime, datetime(31, 3, 4, tzinfo=timezone.utc), "0031-03-04T00:00:00Z"),
    (datetime, datetime(2031, 3, 4, 9), "2031-03-04T09:00:00"),
    (datetime, datetime(1800, 3, 4, 9, tzinfo=timezone(timedelta(minutes=53, seconds=28))), "1800-03-04T08:06:32Z"),
    (date, date(2031, 3, 4), "2031-03-04"),
    (time, time(9, 30), "09:30:00"),
    (time, time(9, 30, 0, 100, EAST), "09:30:00.000100+02:00"),
    (timedelta, timedelta(), "PT0S"),
    (timedelta, timedelta(days=3, seconds=10), "P3DT10S"),
    (timedelta, -timedelta(hours=1, microseconds=500), "-PT1H0.0005S"),
    (timedelta, timedelta.max, "P999999999DT23H59M59.999999S"),
    (Decimal, Decimal("12345678901234567890123456789012.10"), "12345678901234567890123456789012.10"),
    (Decimal, Decimal("-1e-9"), "-1E-9"),
    (uuid.UUID, uuid.UUID(ID), ID),
    (bytes, b"\x00\xff", "AP8="),
    (Access, Access.READ | Access.WRITE, 5),
    (Access, Access(0), 0),
    (Person, {"first": "Ann"}, {"first": "Ann"}),
    (Person, {"first": "Ann", "born": date(2000, 1, 2)}, {"first": "Ann", "born": "2000-01-02"}),
    (Span, Span(date(2031, 3, 4)), ["2031-03-04", 1]),
    (Box[bytes], Box(b"a", Box(b"b")), {"item": "YQ==", "more": {"item": "Yg==", "more": None}}),
    (Purse, Purse(Decimal(1)), {"item": "1", "more": None}),
    (Sequence[date], [date(2031, 3, 4)], ["2031-03-04"]),
    (AbstractSet[int], {2, 1}, [1, 2]),
    (collections.deque[int], collections.deque([2, 1]), [2, 1]),
    (collections.Counter[str], collections.Counter(a=2), {"a": 2}),
    (Mapping[uuid.UUID, dict[date, int]], {uuid.UUID(ID): {date(2031, 3, 4): 1}}, {ID: {"2031-03-04": 1}}),
    (dict[Access, int], {Access.WRITE: 1}, {"4": 1}),
    (Union[Decimal, float, int], 1, 1),
    (Union[Decimal, float, int], Decimal(1), "1"),
    (Union[date, datetime, None], datetime(2031, 3, 4, 9, tzinfo=EAST), "2031-03-04T09:00:00+02:00"),
]
# An annotation, and JSON that it refuses.
WRONG = [
    (datetime, '"2031-03-04"'),
    (datetime, '"2031-02-30T09:00:00Z"'),
    (datetime, '"2031-03-04T09:00:00+24:00"'),
    (datetime, "1900000000"),
    (date, '"20310304"'),
    (time, '"24:00:00"'),
    (timedelta, '"P1M"'),
    (timedelta, '"PT"'),
    (Decimal, '"NaN"'),
    (Decimal, '"1_0"'),
    (Decimal, '"1e999999"'),
    (Decimal, "true"),
    (uuid.UUID, f'"{ID.replace("-", "")}"'),
    (bytes, '"AP8"'),
    (Access, "2"),
    (Person, "{}"),
    (Person, '{"first": "Ann", "last": "A"}'),
    (Span, "[]"),
    (Span, '["2031-03-04", 1, 2]'),
    (Box[int], '{"item": 1, "more": {"item": "1"}}'),
    (dict[int, int], '{"one": 1}'),
    (Literal["a", 1], "2"),
]


def module_of(test, source, *, is_postponed=False):
    """Runs source that not every version of Python can parse."""
    module = types.ModuleType("written_in_a_test")
    patch = mock.patch.dict(sys.modules, written_in_a_test=module)
    patch.start()
    test.addCleanup(patch.stop)
    head = "from __future__ import annotations\n" * is_postponed + "import chatroom, dataclasses\n"
    exec(head + textwrap.dedent(source), vars(module))  # noqa: S102 (it is the test's own text)
    return module


class Values(unittest.TestCase):
    def test_each_type_has_its_json_and_returns_from_it(self):
        for hint, value, data in CASES:
            with self.subTest(data):
                self.assertEqual(codec_for(hint).encode(value, None), data)
                read = codec_for(hint).decode(data, None)
                self.assertEqual((type(read), read), (type(value), value))
                self.assertEqual(codec_for(hint).encode(read, None), data)

    def test_a_value_without_an_annotation_has_the_same_json(self):
        for _, value, data in CASES:
            with self.subTest(data):
                self.assertEqual(INFERRED.encode(value, None), data)

    def test_other_spellings_are_read(self):
        for hint, text, value in [
            (datetime, '"2031-03-04t23:59:60.123456789z"', datetime(2031, 3, 4, 23, 59, 59, 123456, timezone.utc)),
            (timedelta, '"P2W"', timedelta(days=14)),
            (timedelta, '"PT90M"', timedelta(hours=1.5)),
            (Decimal, "12345678901234567890.10", Decimal("12345678901234567890.10")),
            (Decimal, "7", Decimal(7)),
            (Span, '["2031-03-04"]', Span(date(2031, 3, 4), 1)),
            (list[Any], "[0.10]", [0.1]),
        ]:
            self.assertEqual(repr(codec_for(hint).decode(loads_exactly(text, ""), None)), repr(value))

    def test_an_argument_without_a_fraction_is_an_integer_where_it_must_be(self):
        Size = Union[int, float]

        @chatroom.entity
        class Sum:
            def add(self, ctx, count: int, access: Access, level: Literal[1]): ...
            def grow(self, ctx, size: Size): ...

        add, grow = (type_of(Sum).handlers[name].load_arguments for name in ("add", "grow"))
        arguments = add('{"count": 1e23, "access": 4.0, "level": 1.00}')
        self.assertEqual(repr(arguments), repr({"count": 10**23, "access": Access.WRITE, "level": 1}))
        self.assertIs(type(grow('{"size": 2.0}')["size"]), float)
        for count in ("1.5", "1.0000000000000000001", "1e999999999", "1e-999999999", "1e-99999999999999999999"):
            self.assertRaisesRegex(ValueError, "count: expected an integer", add, f'{{"count": {count}}}')

    def test_wrong_json_is_refused(self):
        for hint, text in WRONG:
            with self.subTest(text), self.assertRaisesRegex(ValueError, "expected"):
                codec_for(hint).decode(json.loads(text), None)

    def test_a_value_that_would_not_be_read_back_is_not_written(self):
        for hint, value in [
            (date, datetime(2031, 3, 4, 9)),
            (time, time(9, tzinfo=Zone())),
            (datetime, datetime(2031, 3, 4, 9, tzinfo=Zone())),
            (Decimal, 0.1),
            (Decimal, Decimal("Infinity")),
            (bytes, "AP8="),
            (Union[str, date, list[Any]], date(2031, 3, 4)),
            (Person, {"first": "Ann", "last": "A"}),
            (Person, {}),
            (Span, (date(2031, 3, 4), 1)),
            (Sequence[str], "abc"),
            (Iterable[int], iter([1])),
            (collections.deque[int], collections.deque([], 5)),
        ]:
            with self.subTest(hint), self.assertRaisesRegex(ValueError, "expected"):
                codec_for(hint).encode(value, None)

    def test_what_newer_code_has_added_is_kept(self):
        codec, unknown = codec_for(tuple[Person, Span]), {}
        data = [{"first": "Ann", "last": "A"}, ["2031-03-04", 1, "new"]]
        value = codec.decode(data, unknown)
        self.assertEqual(value, ({"first": "Ann"}, Span(date(2031, 3, 4))))
        self.assertEqual(codec.encode(value, unknown), data)

    def test_only_a_generated_default_makes_a_new_entity_worth_storing(self):
        for hint, default, is_generated in [
            (Decimal, Decimal(0), False),
            (Decimal, dataclasses.field(default_factory=lambda: Decimal(0)), False),
            (date, date(2031, 3, 4), False),
            (date, dataclasses.field(default_factory=date.today), True),
            (uuid.UUID, dataclasses.field(default_factory=uuid.uuid4), True),
        ]:
            cls = chatroom.entity(type("New", (), {"__annotations__": {"n": hint}, "n": default}))
            self.assertEqual(type_of(cls).has_generated_default, is_generated, default)


class Annotations(unittest.TestCase):
    def test_a_member_does_not_hide_the_type_of_its_name(self):
        for is_postponed in (True, False) if sys.version_info >= (3, 14) else (True,):
            module = module_of(self, is_postponed=is_postponed, source="""
                from datetime import date
                @dataclasses.dataclass
                class Entry:
                    date: date = date.min
                @chatroom.entity
                class Tags:
                    class Kind(__import__("enum").Enum):
                        PLAIN = 1
                    kind: Kind = Kind.PLAIN
                    names: set[str] = set()
                    last: Entry = Entry()
                    def set(self, ctx, name: str, day: date) -> list[str]:
                        self.names.add(name)
                        self.last = Entry(day)
                        return self.list(ctx)
                    def list(self, ctx) -> list[str]:
                        return sorted(self.names)
                """)
            harness = chatroom.Harness(module.Tags)
            self.assertEqual(harness.get(module.Tags, "a").set("red", date.max), ["red"])
            self.assertEqual(harness.state(module.Tags, "a").last.date, date.max)

    def test_the_handlers_of_a_generic_base_get_its_arguments(self):
        class Stack(Generic[T]):
            items: list[T] = []

            def push(self, ctx, item: T) -> list[T]:
                return [*self.items, item]

        @chatroom.entity
        class Days(Stack[date]):
            pass

        self.assertEqual(chatroom.Harness(Days).get(Days, "a").push(date.max), [date.max])

    @unittest.skipIf(sys.version_info < (3, 12), "the statement `type` needs Python 3.12")
    def test_aliases_and_type_parameters(self):
        for is_postponed in (True, False):
            module = module_of(self, is_postponed=is_postponed, source="""
                from decimal import Decimal
                from typing import NotRequired, TypedDict
                type Tree[T] = T | list[Tree[T]]
                type Cents = int
                type Paid = chatroom.Result[Cents]
                class Note[T](TypedDict):
                    tree: Tree[T]
                    text: NotRequired[str]
                @chatroom.entity(index=["saved"])
                class Jar:
                    saved: Cents | None = 0
                    coins: dict[Cents, Cents] = {}
                    def echo(self, ctx, note: Note[Decimal]) -> Note[Decimal]:
                        return note
                    def paid(self, ctx, outcome: Paid): ...
                """)
            note = {"tree": [Decimal(1), [[Decimal("2.0")]]]}
            self.assertEqual(chatroom.Harness(module.Jar).get(module.Jar, "a").echo(note), note)
            handlers = type_of(module.Jar).handlers
            self.assertTrue(handlers["paid"].is_internal)
            handlers["echo"].returns.decode(generate(handlers["echo"].returns), None)


@chatroom.entity
class Hook:
    def notify(self, ctx, id: str, box: Optional[Box[int]] = None, **rest):
        return [id, rest]

    def price(self, ctx, /, **prices: Decimal):
        return prices


class FurtherArguments(unittest.TestCase):
    def test_they_reach_the_handler(self):
        hook = chatroom.Harness(Hook).get(Hook, "a")
        self.assertEqual(hook.notify("e1", live=False), ["e1", {"live": False}])
        self.assertEqual(hook.price(self=Decimal(1), ctx=Decimal(2)), {"self": "1", "ctx": "2"})
        with self.assertRaisesRegex(chatroom.InvalidError, "Hook.price.lamp: expected"):
            hook.price(lamp=0.5)

    def test_a_sender_may_add_fields_anywhere(self):
        handlers = type_of(Hook).handlers
        text = '{"id": "e1", "box": {"item": 1, "new": 2}, "self": "a link", "live": false}'
        self.assertEqual(handlers["notify"].load_arguments(text), {"id": "e1", "box": Box(1), "live": False})
        self.assertEqual(str(handlers["price"].load_arguments('{"lamp": 1.10}')["lamp"]), "1.10")
        with self.assertRaisesRegex(ValueError, "lamp: expected a decimal"):
            handlers["price"].load_arguments('{"lamp": "cheap"}')


class Loops(unittest.TestCase):
    def test_a_semaphore_of_the_module_serves_every_call_of_a_harness(self):
        if sys.version_info < (3, 10):
            # Stands for the loop that an import finds.
            asyncio.set_event_loop(loop := asyncio.new_event_loop())
            self.addCleanup(asyncio.set_event_loop, None)
            self.addCleanup(loop.close)
        polite = asyncio.Semaphore(1)

        async def fetch():
            async with polite:
                return await asyncio.sleep(0, 1)

        @chatroom.entity
        class Site:
            async def crawl(self, ctx):
                return await asyncio.gather(fetch(), fetch())

        for _ in range(2):
            self.assertEqual(chatroom.Harness(Site).get(Site, "a").crawl(), [1, 1])


class Description(unittest.TestCase):
    def test_generated_values_are_valid(self):
        random.seed(0)
        for hint, _, _ in CASES:
            codec = codec_for(hint)
            with self.subTest(hint):
                values = {repr(codec.decode(generate(codec), None)) for _ in range(100)}
                self.assertGreater(len(values), 2)

    @unittest.skipUnless(importlib.util.find_spec("jsonschema"), "jsonschema is not installed")
    def test_schemas_agree_with_the_codecs(self):
        from jsonschema import Draft202012Validator as Validator

        def accepts(hint, data, is_result=False):
            schemas = Schemas()
            schemas.is_result = is_result
            schema = {**codec_for(hint).schema(schemas), "components": {"schemas": schemas.named}}
            Validator.check_schema(schema)
            self.assertFalse(is_result and "prefixItems" in json.dumps(schema))
            return Validator(schema, format_checker=Validator.FORMAT_CHECKER).is_valid(data)

        for hint, value, data in CASES:
            is_naive = isinstance(value, datetime) and value.tzinfo is None
            self.assertTrue(is_naive or (accepts(hint, data) and accepts(hint, data, is_result=True)), data)
        for hint, text in WRONG:
            # Without a further package, jsonschema checks no `date-time`.
            self.assertTrue(hint is datetime or not accepts(hint, json.loads(text)), text)

    def test_the_manifest(self):
        @chatroom.entity(version=2, upgrade=lambda state, version: state, index=["total", "placed", "token"])
        class Order:
            total: Decimal = Decimal("1.0")
            placed: Optional[datetime] = None
            token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
            notes: chatroom.Map[str] = chatroom.Map()

            @chatroom.query
            def get(self, ctx, box: Box[int], limit: int = 1) -> Box[int]:
                """Reads it."""

            @chatroom.internal
            def hidden(self, ctx): ...

        def charge(task): ...

        tasks = {"charge": TaskFunction(charge, Policy(1, 2, 3, 4), ())}
        data = json.loads(manifest({"Order": type_of(Order), "Hook": type_of(Hook)}, tasks, True))
        options = {"attempts": 1, "timeout": 2, "backoff": 3, "concurrency": 4}
        order = data["types"]["Order"]
        self.assertEqual((data["tasks"], data["authorizes"]), ({"charge": options}, True))
        self.assertEqual((order["upgrades_to"], order["maps"]), (2, ["notes"]))
        self.assertEqual(
            [(index["field"], index["collation"], index["default"]) for index in order["indexes"]],
            [("total", "decimal", "1.0"), ("placed", "instant", None), ("token", "plain", None)],
        )
        box = {"$ref": "#/components/schemas/Box_int"}
        properties = {"box": box, "limit": {"type": "integer"}}
        arguments = {"type": "object", "properties": properties, "required": ["box"], "additionalProperties": False}
        described = {"query": True, "description": "Reads it.", "arguments": arguments, "result": box}
        self.assertEqual(order["handlers"], {"get": described})
        hook = data["types"]["Hook"]["handlers"]["notify"]["arguments"]
        open_box = hook["properties"]["box"]["anyOf"][0]["$ref"].rpartition("/")[2]
        self.assertEqual(hook["additionalProperties"], {})
        are_open = [data["schemas"][name]["additionalProperties"] for name in ("Box_int", open_box)]
        self.assertEqual(are_open, [False, True])

    def test_a_wrong_index_is_explained(self):
        hints = {"n": int, "tags": list[str], "long": str}
        members = {"__annotations__": hints, "n": 0, "tags": [], "long": "x" * 5000}
        for index, message in [
            ("n", "index='n': expected a list"),
            (["n"] * 17, "at most 16"),
            (["m"], "the index 'm': expected n or tags"),
            (["tags"], "Bad.tags can't have an index"),
            (["long"], "Bad.long, which has an index: expected at most 4096 bytes"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(TypeError, re.escape(message)):
                chatroom.entity(index=index)(type("Bad", (), dict(members)))
