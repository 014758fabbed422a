"""Maps and queries in a `Harness`, beyond the cases that the SDK in Rust passes too."""

import asyncio
import contextlib
import dataclasses
import itertools
import json
import random
import secrets
import sys
import unittest
import weakref
from typing import Any, Optional
from unittest import mock

import chatroom


@dataclasses.dataclass
class Line:
    words: list[str]
    stars: int = 0


@dataclasses.dataclass
class Mark:
    token: str = dataclasses.field(default_factory=secrets.token_hex)


@chatroom.entity
class Book:
    lines: chatroom.Map[Line] = chatroom.Map()
    numbers: chatroom.Map[int] = chatroom.Map()
    marks: chatroom.Map[Mark] = chatroom.Map()
    # What `act` and `look` do.
    _action = None

    def act(self, ctx):
        return self._action(ctx)

    @chatroom.query
    def look(self, ctx):
        return self._action(ctx)


class Maps(unittest.TestCase):
    def setUp(self):
        self.harness = chatroom.Harness(Book)
        self.stored = self.harness._servers.entities["Book", "a"]

    def act(self, action, handler="act"):
        Book._action = action
        return getattr(self.harness.get(Book, "a"), handler)()

    def test_an_object_keeps_its_unknown_fields_as_it_moves_between_the_state_and_maps(self):
        instances = []

        @chatroom.entity
        class Desk:
            line: Line = Line([])
            inbox: chatroom.Map[Line] = chatroom.Map()
            archive: chatroom.Map[Line] = chatroom.Map()

            def rotate(self, ctx):
                instances.append(weakref.ref(self))
                self.line, self.inbox["a"], self.archive["a"] = self.archive["a"], self.line, self.inbox["a"]

        harness = chatroom.Harness(Desk)
        a, b, c = ({"words": [], "stars": 0, "colour": colour} for colour in "abc")
        harness.set_state(Desk, "a", {"line": a, "inbox": {"a": b}, "archive": {"a": c}, "title": "unknown too"})
        for expected in (c, b, a):
            harness.get(Desk, "a").rotate()
            state = json.loads(harness._servers.entities["Desk", "a"].state)
            self.assertEqual(state, {"line": expected, "title": "unknown too"})
        self.assertEqual([instance() for instance in instances], [None] * 3)

    def test_it_behaves_as_a_sorted_dict(self):
        chance, model = random.Random(1), {}

        def key():
            return chance.choice(["", "a", "é"]) + str(chance.randrange(60))

        def step(numbers):
            some, value = key(), chance.randrange(100)
            start, stop = (chance.choice([None, "", key(), key() + "\0", key() + "\tx"]) for _ in range(2))
            reverse, limit = chance.random() < 0.5, chance.choice([None, 0, 1, 40])
            selected = [item for item in sorted(model.items(), reverse=reverse) if (start or "") <= item[0]]
            selected = [item for item in selected if stop is None or item[0] < stop][:limit]
            roll = chance.random()
            if roll < 0.4:
                numbers[some] = model[some] = value
            elif roll < 0.55:
                self.assertEqual(numbers.pop(some, None), model.pop(some, None))
            elif roll < 0.7:
                self.assertEqual((numbers.get(some), len(numbers)), (model.get(some), len(model)))
            elif roll < 0.998:
                self.assertEqual(list(numbers.items(start=start, stop=stop, reverse=reverse, limit=limit)), selected)
            else:
                numbers.clear()
                model.clear()

        for _ in range(150):
            self.act(lambda book, ctx: [step(book.numbers) for _ in range(20)])
            self.assertEqual(list(self.harness.state(Book, "a").numbers.items()), sorted(model.items()))

    def test_a_call_reads_only_what_it_needs_and_only_once(self):
        self.act(lambda book, ctx: book.numbers.update({f"{n:05}": n for n in range(5000)}))
        for action, limits in [
            (lambda numbers: numbers.update(a=1), []),
            (lambda numbers: [numbers["00007"], numbers["00007"], "x" in numbers, numbers.get("x")], [1, 1]),
            (lambda numbers: [len(numbers), len(numbers)], [0]),
            (lambda numbers: [list(numbers.values(reverse=True, limit=3)) for _ in range(2)], [3]),
            (lambda numbers: [next(reversed(numbers)), len(numbers)], [32]),
            (lambda numbers: sum(numbers[key] for key in numbers), [32, 64, 128, 256, 512, *[1000] * 5]),
            (lambda numbers: [numbers.pop(*numbers.keys(start=f"0{n}", limit=1)) for n in range(4)], [1] * 4),
            (lambda numbers: numbers.clear() or list(numbers), []),
        ]:
            with mock.patch.object(self.stored, "read", wraps=self.stored.read) as read:
                self.act(lambda book, ctx, action=action: action(book.numbers))
            self.assertEqual([int(call.args[0][-1]) for call in read.call_args_list], limits)

    def test_a_loop_skips_the_keys_that_are_added_meanwhile(self):
        def extend(book, ctx):
            numbers = book.numbers
            numbers["000a"] = numbers["z"] = 0
            return [numbers.update({key + "x": 0, "099": 0, "z": numbers.pop("z")}) or key for key in numbers]

        keys = [f"{n:03}" for n in range(100)]
        self.act(lambda book, ctx: book.numbers.update(dict.fromkeys(keys, 1)))
        self.assertEqual(self.act(extend), sorted([*keys, "000a", "z"]))

    def test_alternating_changes_and_range_reads_take_linear_work(self):
        def work(step, count):
            calls = itertools.count()

            def run(book, ctx):
                sys.setprofile(lambda *_: next(calls))
                for number in range(count):
                    step(book.numbers, number)
                sys.setprofile(None)

            self.act(lambda book, ctx: book.numbers.clear() or book.numbers.update({f"{n:04}": n for n in range(999)}))
            self.act(run)
            return next(calls)

        for step in [
            lambda numbers, _: numbers.popitem(),
            lambda numbers, _: numbers.pop(next(reversed(numbers))),
            lambda numbers, _: numbers.pop(list(numbers.keys(limit=2))[1]),
            lambda numbers, n: numbers.pop(next(numbers.keys(stop=f"{n + 5:04}", limit=1))),
            lambda numbers, n: (numbers.update({f"x{n}": n}), next(iter(numbers))),
        ]:
            self.assertLess(work(step, 800), 10 * work(step, 100))

    def test_a_loop_may_remove_items(self):
        def halve(book, ctx):
            for key, number in book.numbers.items():
                del book.numbers[key], book.numbers[f"{number + 1:03}"]
            return len(book.numbers)

        self.act(lambda book, ctx: book.numbers.update({f"{n:03}": n for n in range(100)}))
        self.assertEqual(self.act(halve), 0)

    def test_only_a_changed_value_is_stored_and_it_keeps_the_fields_of_newer_code(self):
        self.act(lambda book, ctx: book.lines.setdefault("a", Line([])).words.append("x"))
        self.assertEqual(self.harness.state(Book, "a").lines, {"a": Line(["x"])})
        items, text = self.stored.maps["lines"], '{"new": 1, "words": []}'
        items.put("a", text)
        for handler in ("act", "look"):
            self.act(lambda book, ctx: book.lines["a"].words, handler)
        self.assertEqual(items.values["a"], text)
        with self.assertRaisesRegex(ValueError, "Book.lines: expected no change in a query"):
            self.act(lambda book, ctx: book.lines["a"].words.append("y"), "look")
        self.act(lambda book, ctx: book.lines["a"].words.append("y"))
        self.assertEqual(items.values["a"], '{"words":["y"],"stars":0,"new":1}')

    def test_a_generated_default_is_no_change_unless_the_call_can_store_it(self):
        def token(book, ctx):
            return book.marks["a"].token + "".join(book.marks)

        self.stored.maps["marks"].put("a", "{}")
        self.assertTrue(self.act(token, "look"))
        self.assertEqual(self.act(token), self.act(token, "look"))
        self.stored.maps["marks"].put("a", "{}")
        self.assertTrue(self.act(lambda book, ctx: ctx.delete() or token(book, ctx)))
        self.assertIsNone(self.harness.state(Book, "a"))

    def test_an_unreadable_item_leaves_the_call_waiting_even_if_it_is_caught(self):
        def swallow(book, ctx):
            try:
                return book.numbers["a"]
            except chatroom.Retry:
                return ctx.publish("went on")

        self.stored.maps["numbers"].put("a", '"one"')
        self.assertRaisesRegex(ValueError, r"Book.numbers\['a'\]: expected an integer", self.act, swallow)
        self.assertEqual((len(self.stored.mailbox), self.stored.events.published), (1, []))

    def test_a_query_overtakes_a_stuck_call(self):
        self.act(lambda book, ctx: book.numbers.update(a=1))
        Book._action = mock.Mock(side_effect=chatroom.Retry)
        self.harness.start(Book, "a").act()
        self.assertEqual(self.act(lambda book, ctx: dict(book.numbers), "look"), {"a": 1})

    def test_a_mistake_fails_its_call(self):
        for message, mistake in {
            r"Book.numbers\['a'\]: expected an integer, got 'x'": lambda book, ctx: book.numbers.update(a="x"),
            r"Book.lines\['a'\].words\[0\]": lambda book, ctx: book.lines.setdefault("a", Line([])).words.append(1),
            "a key of Book.numbers: expected a string .* got 1": lambda book, ctx: book.numbers.update({1: 1}),
            "Book.numbers: expected a string as the key, got 1": lambda book, ctx: book.numbers.get(1),
            "Book.numbers: limit: .* got -1": lambda book, ctx: book.numbers.keys(limit=-1),
            "Book.numbers: start: expected a string, got 1": lambda book, ctx: book.numbers.keys(start=1),
            "Book.numbers: expected no assignment": lambda book, ctx: setattr(book, "numbers", {}),
            "the result of Book.act.* got <the Map Book.numbers>": lambda book, ctx: book.numbers,
        }.items():
            with self.subTest(message):
                self.assertRaisesRegex(ValueError, message, self.act, mistake)
        self.assertIsNone(self.harness.state(Book, "a"))

    def test_a_change_after_the_end_raises_and_is_reported(self):
        kept = []
        self.act(lambda book, ctx: kept.append(book.numbers))
        self.assertRaisesRegex(RuntimeError, "a change of Book.numbers came after", kept[0].update, a=1)
        self.assertRaises(RuntimeError, self.harness.advance, 0)

    def test_a_change_in_place_after_the_end_is_reported(self):
        tasks = []

        def later(work):
            async def background(book):
                await asyncio.sleep(60)
                work(book.lines["a"].words)

            async def handler(book, ctx):
                book.lines.setdefault("a", Line([]))
                tasks.append(asyncio.create_task(background(book)))

            return handler

        self.act(later(len))
        with self.assertRaisesRegex(RuntimeError, "the state of Book changed after its handler had ended"):
            self.act(later(lambda words: words.append("lost")))

    def test_a_wrong_declaration_is_explained(self):
        filled = chatroom.Map()
        filled["a"] = 1
        for message, hints, default in [
            ("T.items: .*only as a field of an entity", {"items": list[chatroom.Map[int]]}, []),
            ("T.items: .*only as a field of an entity", {"items": Optional[chatroom.Map[int]]}, None),
            ("T.items: .*only as a field of an entity", {"items": chatroom.Map[chatroom.Map[int]]}, chatroom.Map()),
            ("T.items: .*keys are always strings", {"items": chatroom.Map[str, int]}, chatroom.Map()),
            ("T.items: expected the default chatroom.Map", {"items": chatroom.Map[int]}, filled),
            ("T.items would be shared", {}, chatroom.Map()),
        ]:
            with self.subTest(message), self.assertRaisesRegex(TypeError, message):
                chatroom.entity(type("T", (), {"__annotations__": hints, "items": default}))


def ledger(value, **declaration):
    @chatroom.entity
    class Ledger:
        lines: chatroom.Map[value] = chatroom.Map(**declaration)

        def put(self, ctx, key: str, line: value):
            self.lines[key] = line

        def extend(self, ctx, key: str):
            self.lines[key].append(0)

        def find(self, ctx, key: str):
            with contextlib.suppress(Exception):
                return self.lines[key]

        @chatroom.query
        def everything(self, ctx):
            return dict(self.lines)

    return Ledger


class Versions(unittest.TestCase):
    def deploy(self, cls, items):
        """Returns an entity whose map other code has filled."""
        self.harness = chatroom.Harness(cls)
        self.harness.set_state(cls, "a", {})
        self.items = self.harness._servers.entities["Ledger", "a"].maps["lines"]
        for key, text in items.items():
            self.items.put(key, text)
        return self.harness.get(cls, "a")

    def test_each_item_passes_each_upgrade_once(self):
        for seed in range(10):
            chance = random.Random(seed)
            model = {}
            stored = {}
            for version in range(1, 5):
                def upgrade(item, old, new=version):
                    return [*item, *range(old + 1, new + 1)]

                cls = ledger(list[int], version=version, upgrade=upgrade if version > 1 else None)
                entity = self.deploy(cls, stored)
                model = {key: [*line, version] for key, line in model.items()}
                for key in chance.choices("abcdef", k=4):
                    if key in model and chance.random() < 0.7:
                        entity.extend(key)
                        model[key].append(0)
                    else:
                        entity.put(key, [])
                        model[key] = []
                stored = dict(self.items.values)
                self.assertEqual({key: entity.find(key) for key in model}, model)
                self.assertEqual(entity.everything(), model)
                self.assertEqual(dict(self.harness.state(cls, "a").lines), model)
                self.assertEqual(self.items.values, stored)

    def test_a_newer_item_or_a_failed_upgrade_holds_up_only_the_call_that_reads_it(self):
        cls = ledger(int, version=2, upgrade=lambda item, _: item["cents"])
        for text, reason in [('["$item_version",3,1]', "a version up to 2, got 3"), ("{}", "KeyError: 'cents'")]:
            entity = self.deploy(cls, {"good": '{"cents":5}', "bad": text})
            self.assertEqual(entity.find("good"), 5)
            with self.assertRaisesRegex(Exception, rf"Ledger.lines\['bad'\].*{reason}"):
                entity.find("bad")

    def test_an_upgrade_that_returns_nothing_empties_no_item(self):
        entity = self.deploy(ledger(Any, version=2, upgrade=lambda *_: None), {"empty": "null", "fee": "5"})
        self.assertIsNone(entity.find("empty"))
        with self.assertRaisesRegex(Exception, "returned None"):
            entity.find("fee")

    def test_no_value_is_mistaken_for_a_version(self):
        entity = self.deploy(ledger(Any), {"old": '{"$version":7}'})
        entity.put("new", ["$item_version", 7, 0])
        self.assertEqual(entity.everything(), {"old": {"$version": 7}, "new": ["$item_version", 7, 0]})

    def test_a_test_sets_current_or_old_items(self):
        cls = ledger(int, version=2, upgrade=lambda item, _: item * 100)
        entity = self.deploy(cls, {})
        for version, value in [(None, 5), (1, 500)]:
            self.harness.set_state(cls, "a", {"lines": {"fee": 5}}, version=version)
            self.assertEqual(entity.find("fee"), value)
            self.assertEqual(entity.everything(), {"fee": value})

    def test_an_upgrade_needs_a_version(self):
        with self.assertRaisesRegex(TypeError, "version 1: expected an integer, at least 2"):
            chatroom.Map(upgrade=lambda item, _: item)
