"""Annotations: the JSON form of each type, and the errors for wrong values and wrong classes."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import dataclasses
import enum
import json
import re
import sys
import unittest
from typing import Annotated, Any, ClassVar, Literal, NewType, Optional, Union

import chatroom
from chatroom._entities.codec import Builder, Role, codec_for
from chatroom._entities.definition import type_of


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass(frozen=True)
class Point:
    x: int = 0


@dataclasses.dataclass
class Twin:
    x: int = 0


@dataclasses.dataclass
class Tree:
    children: "list[Tree]" = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Positive:
    number: int

    def __post_init__(self):
        if self.number <= 0:
            raise ValueError("not positive")


@dataclasses.dataclass
class Left:
    next: "Union[Left, Right, None]"
    side: Literal["left"] = "left"


@dataclasses.dataclass
class Right:
    next: "Union[Left, Right, None]"
    side: Literal["right"] = "right"


@dataclasses.dataclass
class Rows:
    cells: "Union[list[Rows], list[Union[Rows, int]]]"


@dataclasses.dataclass
class Vandal:
    next: "Union[Left, Right, None]"

    def __post_init__(self):
        self.next.next.side = "spoiled"
        raise ValueError("never valid")


class Unions(unittest.TestCase):
    """Each of these would take years if every alternative started afresh."""

    def test_a_deep_value_is_written_and_read(self):
        chain, rows = None, Rows([])
        for _ in range(60):
            chain = Right(chain)
        for _ in range(30):
            rows = Rows([rows, 1])
        for value in (chain, rows):
            codec = codec_for(type(value))
            for unknown in (None, {}):
                self.assertEqual(codec.decode(codec.encode(value, unknown), unknown), value)

    def test_a_deep_mistake_is_found_and_unknown_fields_are_kept(self):
        codec, unknown = codec_for(Union[Left, Right]), {}
        grown = json.loads('{"next":' * 60 + "null" + ',"side":"right","new":1}' * 60)
        self.assertEqual(codec.encode(codec.decode(grown, unknown), unknown), grown)
        with self.assertRaisesRegex(ValueError, r"expected an object \(Left\)"):
            codec.decode(json.loads('{"next":' * 60 + "1" + "}" * 60), None)

    def test_many_classes_may_contain_each_other(self):
        classes = [dataclasses.make_dataclass(f"Node{number}", ["next"]) for number in range(30)]
        for cls in classes:
            cls.__annotations__["next"] = Union[(None, *classes)]
        self.assertEqual(codec_for(classes[0]).decode({"next": None}, None), classes[0](None))

    def test_a_rejected_alternative_leaves_no_trace(self):
        data = {"next": {"next": {"next": None}}}
        self.assertEqual(codec_for(Union[Vandal, Left]).decode(data, None), Left(Left(Left(None))))


class Values(unittest.TestCase):
    def test_each_type_has_its_json_and_returns_from_it(self):
        cases = [
            (None, None, "null"),
            (bool, True, "true"),
            (int, 1 << 70, str(1 << 70)),
            (float, 0.5, "0.5"),
            (Optional[str], None, "null"),
            (Optional[Point], Point(1), '{"x": 1}'),
            (Union[float, int], 1, "1"),
            (Union[Point, Tree], Tree(), '{"children": []}'),
            (Literal[1, True], True, "true"),
            (Annotated[NewType("Id", int), "note"], 3, "3"),
            (set[int], {10, 9, -1}, "[-1, 9, 10]"),
            (frozenset[Point], frozenset([Point()]), '[{"x": 0}]'),
            (tuple[int, Colour], (1, Colour.RED), '[1, "red"]'),
            (tuple[int, ...], (1, 2), "[1, 2]"),
            (dict[int, dict[Colour, int]], {-1: {Colour.RED: 2}}, '{"-1": {"red": 2}}'),
            (Tree, Tree([Tree()]), '{"children": [{"children": []}]}'),
            (Any, {"a": [1, None]}, '{"a": [1, null]}'),
        ]
        if sys.version_info >= (3, 10):
            cases.append((int | None, 1, "1"))
        for hint, value, text in cases:
            with self.subTest(hint):
                self.assertEqual(json.dumps(codec_for(hint).encode(value, None)), text)
                read = codec_for(hint).decode(json.loads(text), {})
                self.assertEqual((type(read), read), (type(value), value))

    def test_wrong_json_is_named_with_its_place(self):
        for hint, text, message in [
            (int, "true", "expected an integer, got True"),
            (int, "1.0", "expected an integer, got 1.0"),
            (float, "1e999", "expected a finite number"),
            (float, "9" * 400, "expected a finite number"),
            (Any, "[NaN]", "[0]: expected a finite number"),
            (str, r'"\ud800"', "unpaired surrogates"),
            (Colour, '"blue"', "expected 'red', got 'blue'"),
            (Optional[int], '""', "expected an integer or null"),
            (Optional[list[Point]], '[{}, {"x": ""}]', "[1].x: expected an integer"),
            (Point, '{"y": 1}', "y: unknown field, expected x"),
            (Positive, "{}", "number: missing"),
            (Positive, '{"number": 0}', "not positive"),
            (dict[int, int], '{"01": 1}', "an integer as the key"),
            (tuple[int, int], "[1]", "2 items"),
            (set, "[[]]", "hashable"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(ValueError, re.escape(message)):
                Builder(Role.INPUT).codec(hint).decode(json.loads(text), None)

    def test_a_value_that_would_not_be_read_back_is_not_written(self):
        for hint, value in [
            (int, 0.5),
            (float, float("nan")),
            (Colour, "red"),
            (list[int], (1,)),
            (Point, Twin()),
            (Union[Point, Twin, list[Any]], Twin()),
            (float, 2**53 + 1),
            (Any, Point()),
            (Any, {1: 2}),
        ]:
            with self.subTest(hint), self.assertRaisesRegex(ValueError, "expected"):
                codec_for(hint).encode(value, None)

    def test_unknown_fields_stay_with_their_objects(self):
        @chatroom.entity
        class Drawing:
            shapes: list[Union[Tree, Point]] = []
            added: int = 7

        kind, unknown = type_of(Drawing), {}
        drawing = kind.load('{"shapes":[{"x":1,"y":2},{"x":3,"y":4}],"title":"a"}', unknown)
        drawing.shapes = [Point(5), drawing.shapes[1]]
        self.assertEqual(kind.dump(drawing, unknown), '{"shapes":[{"x":5},{"x":3,"y":4}],"added":7,"title":"a"}')


class Classes(unittest.TestCase):
    def test_mistakes_are_explained(self):
        for hints, members, message in [
            ({"n": int}, {}, "Bad.n: expected a default"),
            ({"n": int}, {"n": None}, "the default of Bad.n: expected an integer, got None"),
            ({"n": complex}, {"n": 0j}, "Bad.n: unsupported type <class 'complex'>"),
            ({"n": dict[float, int]}, {"n": {}}, "Bad.n: unsupported type of keys"),
            ({"n": int}, {"n": lambda self, ctx: 0}, "Bad.n is a field and a handler"),
            ({}, {"items": []}, "Bad.items would be shared by all keys"),
            ({}, {"__init__": lambda self: None}, "Bad has __init__"),
            ({}, {"add": lambda self, amount: 0}, "Bad.add: expected the parameters (self, ctx, ...)"),
            ({}, {"add": lambda self, ctx, *more: 0}, "Bad.add(*more): expected a parameter"),
            ({}, {"add": lambda self, ctx: (yield)}, "not a generator"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(TypeError, re.escape(message)):
                chatroom.entity(type("Bad", (), {"__annotations__": hints, **members}))

    def test_an_undefined_annotation_is_reported_at_the_first_use(self):
        bad = chatroom.entity(type("Bad", (), {"__annotations__": {"n": "Missing"}, "n": 0}))
        with self.assertRaisesRegex(NameError, "Bad: .*'Missing'"):
            chatroom.Harness(bad)

    def test_fields_are_inherited_and_constants_are_not_stored(self):
        @chatroom.entity
        @dataclasses.dataclass
        class Forest(Tree):
            limit: ClassVar[int] = 3
            name: str = ""

        kind = type_of(Forest)
        self.assertEqual(kind.dump(kind.load("")), '{"children":[],"name":""}')
