"""For generated types and values, what is stored comes back or is refused, and output is what pydantic shows."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import importlib.util
import json
import os
import re
import unittest
from typing import Any, Optional

import chatroom
from chatroom._entities.definition import type_of

if not importlib.util.find_spec("pydantic"):
    raise unittest.SkipTest("pydantic is not installed")

import pydantic
from generated import SECRET, contents, generate, unseal

SEEDS = int(os.environ.get("VALUE_SEEDS", "150"))
WAYS = ("state", "item", "timer", "result", "task", "context")


def application(hint, seen, **options):
    """Returns an entity that stores and passes a value in every way, and notes what comes back by each."""

    @chatroom.task(in_clear=options.get("in_clear", ()))
    def work(task: Any, value: hint) -> hint:
        return value

    @chatroom.entity(**options)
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

        @chatroom.query
        def show(self, ctx: Any) -> hint:
            return self.items["a"]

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


class Keeping(unittest.TestCase):
    def start(self, hint, value=None, **options):
        self.seen = {"value": value}
        self.entity = application(hint, self.seen, **options)
        self.harness = chatroom.Harness(self.entity)
        self.keeper, self.by_name = self.harness.get(self.entity, "a"), self.harness.get("Keeper", "a")

    def keep(self, hint, value, **options):
        self.start(hint, value, **options)
        self.keeper.put()

    def readings(self):
        """Yields what two calls get from the state, a map, and each kind of pending work."""
        for _ in range(2):
            self.keeper.read()
            self.harness.advance(2)
            yield from (self.seen.pop(way) for way in WAYS)

    def assert_comes_back(self, value):
        for way, read in zip(WAYS * 2, self.readings()):
            self.assertEqual(contents(read), contents(value), way)

    def change(self, change):
        self.seen["change"] = change
        self.keeper.change()
        return self.harness.state(self.entity, "a").kept


def stored(hint, value, **options):
    kind = type_of(application(hint, {}, **options))
    instance = kind.load("")
    instance.kept = value
    return kind.dump(instance, {})


def loaded(hint, state, **options):
    return type_of(application(hint, {}, **options)).load(state).kept


def unsealed(data):
    return re.sub(r"\$\d+\$[0-9a-f]*", lambda match: unseal(match[0]).encode().hex(), json.dumps(data, sort_keys=True))


def without_unset(read):
    """Only an export spells out which fields of a model were set."""
    if isinstance(read, list):
        return [without_unset(part) for part in (read[2:] if read[:1] == ["model"] else read)]
    return {key: without_unset(part) for key, part in read.items()} if isinstance(read, dict) else read


class Generated(Keeping):
    def each_stored(self):
        """Yields the annotation and the value of each seed that is not refused, once an entity keeps it."""
        refused = 0
        for seed in range(SEEDS):
            hint, value, is_lossy = generate(seed)
            try:
                self.keep(hint, value)
            except ValueError as error:
                refused += 1
                with self.subTest(seed=seed):
                    self.assertTrue(is_lossy, error)
                    self.assertRegex(str(error), r"^Keeper\.(kept|items)")
            else:
                yield seed, hint, value
        self.assertIn(refused, range(1, SEEDS // 4))

    def test_a_value_comes_back_in_every_way_or_is_refused(self):
        for seed, _, value in self.each_stored():
            with self.subTest(seed=seed):
                self.assert_comes_back(value)

    def test_stored_json_has_no_secret_and_means_the_same_in_any_spelling(self):
        for seed, hint, value in self.each_stored():
            with self.subTest(seed=seed):
                self.assertNotIn(SECRET, state := stored(hint, value))
                read = loaded(hint, json.dumps(json.loads(state), sort_keys=True, indent=1))
                self.assertEqual(without_unset(contents(read)), without_unset(contents(value)))

    def test_output_is_what_pydantic_shows(self):
        for seed, hint, value in self.each_stored():
            with self.subTest(seed=seed):
                expected = pydantic.TypeAdapter(hint).dump_json(value, by_alias=True, warnings=False)
                self.assertEqual(unsealed(self.by_name.show()), unsealed(json.loads(expected)))
