"""Input is validated once, where it enters as JSON. What typed code passes on arrives as it was passed."""

from __future__ import annotations

import dataclasses
import json
import random
import unittest
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from typing import Annotated, Any, NamedTuple, NewType, Optional, TypedDict, Union

import chatroom
from chatroom._entities import protocol
from chatroom._entities.definition import type_of

try:
    import pydantic
    from pydantic import AfterValidator, BeforeValidator, Field, WrapValidator
except ImportError:
    raise unittest.SkipTest("pydantic is not installed") from None

DATE = datetime(2030, 1, 1, tzinfo=timezone.utc)
# Input is at most 1,000 euros, and the code has cents.
Cents = Annotated[int, Field(gt=0, le=1000), AfterValidator(lambda euros: euros * 100)]


class Sample(NamedTuple):
    """An annotation, some input for it, and the value that validation makes of that."""

    hint: Any
    data: Any
    value: Any


def leaf(rng: random.Random) -> Sample:
    number = rng.randint(1, 1000)
    text = f"a&{number}"
    return rng.choice(
        [
            Sample(int, number, number),
            Sample(pydantic.PositiveInt, number, number),
            Sample(Cents, number, number * 100),
            Sample(Annotated[int, BeforeValidator(lambda n: n + 1), Field(gt=0)], number, number + 1),
            Sample(Annotated[int, WrapValidator(lambda n, inner: 2 * inner(n)), Field(gt=0)], number, 2 * number),
            Sample(Annotated[str, AfterValidator(lambda s: s.replace("&", "&amp;"))], text, f"a&amp;{number}"),
            Sample(pydantic.constr(to_upper=True), text, text.upper()),
        ]
    )


def sample(rng: random.Random, depth: int) -> Sample:
    if depth == 0:
        return leaf(rng)
    hint, data, value = sample(rng, depth - 1)
    fields = [("item", hint)]
    box = dataclasses.make_dataclass("Box", fields)
    row = NamedTuple("Row", fields)
    form = TypedDict("Form", {"item": hint})
    return rng.choice(
        [
            Sample(list[hint], [data], [value]),
            Sample(tuple[hint, bool], [data, True], (value, True)),
            Sample(dict[str, hint], {"k": data}, {"k": value}),
            Sample(Optional[hint], data, value),
            Sample(Union[bool, hint], data, value),
            Sample(NewType("Name", hint), data, value),
            Sample(box, {"item": data}, box(value)),
            Sample(row, [data], row(value)),
            Sample(form, {"item": data}, {"item": value}),
            Sample(Annotated[hint, Field(description="described")], data, value),
            Sample(Annotated[list[hint], Field(min_length=1)], [data], [value]),
            Sample(Annotated[list[hint], BeforeValidator(lambda a: a * 2)], [data], [value] * 2),
            Sample(Annotated[list[hint], Field(max_length=1), AfterValidator(lambda a: a * 2)], [data], [value] * 2),
        ]
    )


def application(hint: Any, seen: dict[str, Any]) -> type[Any]:
    """Returns an entity that passes a value on in every way, and notes what arrives by each."""

    def annotated(function: Callable[..., Any]) -> Callable[..., Any]:
        known = {"value": hint, "rest": hint, "result": chatroom.Result[hint], "way": str}
        code = function.__code__
        function.__annotations__ = {name: known[name] for name in code.co_varnames if name in known}
        function.__annotations__["return"] = hint
        return function

    @chatroom.task
    @annotated
    def work(_: Any, value: Any) -> Any:
        seen["task"] = value
        return value

    @chatroom.entity
    class Relay:
        @annotated
        def enter(self, ctx: Any, value: Any) -> Any:
            seen["call"] = value
            ctx.send(Relay, "b").note("send", value)
            ctx.send(Relay, "b", delay=1).note("delayed send", value)
            ctx.send("Relay", "b").note(way="send by name", value=value)
            ctx.send(Relay, "b").collect(more=value)
            ctx.after(1).note("timer", value)
            ctx.at(DATE).note("date", value)
            ctx.every(60).note("schedule", value)
            ctx.start(work, then=self.resume, context={"value": value})(value)
            return value

        @annotated
        def note(self, ctx: Any, way: str, value: Any) -> Any:
            seen[way] = value
            return value

        @chatroom.query
        @annotated
        def look(self, ctx: Any, value: Any) -> Any:
            return value

        @annotated
        def collect(self, ctx: Any, **rest: Any) -> Any:
            seen["rest"] = rest["more"]
            return rest["more"]

        @annotated
        def resume(self, ctx: Any, result: Any, value: Any) -> Any:
            seen.update(result=result.value, context=value)
            return value

    return Relay


@chatroom.entity
class Till:
    def pay(self, ctx: Any, amount: Cents = 250) -> int:
        return amount

    def add(self, ctx: Any, count: Annotated[int, Field(gt=0)]) -> int:
        return count

    def remind(self, ctx: Any, due: Annotated[datetime, pydantic.FutureDatetime]) -> None: ...

    def forward(self, ctx: Any, count: int) -> None:
        ctx.send(Till, "b").add(count)

    def export(self, ctx: Any) -> None:
        ctx.send("Remote", "b").pay(amount=5)


def receive(handler: str, text: str, origin: str) -> dict[str, Any]:
    return type_of(Till).handlers[handler].receive(text, origin)


class Validation(unittest.TestCase):
    def test_generated_input_is_converted_once_and_then_arrives_as_it_is(self) -> None:
        ways = ["call", "send", "delayed send", "send by name", "rest", "timer", "date", "schedule"]
        ways += ["task", "result", "context"]
        for seed in range(150):
            hint, data, value = sample(random.Random(seed), seed % 4)
            with self.subTest(seed=seed, hint=hint):
                seen: dict[str, Any] = {}
                relay = application(hint, seen)
                harness = chatroom.Harness(relay, date=DATE - timedelta(seconds=1))
                harness.get("Relay", "a").enter(value=data)
                harness.advance(61)
                self.assertEqual(seen, dict.fromkeys(ways, value))
                unconverted = type_of(relay).handlers["look"].load_passed(json.dumps({"value": data}))["value"]
                # Only a normalizer applies to a typed client's argument.
                self.assertEqual(repr(harness.get(relay, "a").look(unconverted)).upper(), repr(unconverted).upper())

    def test_a_typed_client_is_checked_but_not_converted(self) -> None:
        till = chatroom.Harness(Till).get(Till, "a")
        self.assertEqual([till.pay(500), till.pay()], [500, 250])
        self.assertRaisesRegex(chatroom.InvalidError, "Till.pay.amount: Input should be greater", till.pay, -5)

    def test_a_parser_of_another_type_leaves_a_value_as_it_is(self) -> None:
        for kind, parse, value in [
            (int, lambda text: int(text.replace(",", "")), 500),
            (list[str], lambda text: text.split(","), ["a", "b"]),
            (datetime, lambda text: datetime.strptime(text, "%d.%m.%Y %z"), DATE),
        ]:
            with self.subTest(kind):
                seen: dict[str, Any] = {}
                relay = application(Annotated[kind, BeforeValidator(parse)], seen)
                harness = chatroom.Harness(relay)
                self.assertEqual(harness.get(relay, "a").look(value), value)
                harness.get("Relay", "a").note(way="input", value=value)
                self.assertEqual(seen, {"input": value})

    def test_a_check_before_validation_still_rejects(self) -> None:
        def reject(number: int) -> int:
            raise ValueError("no int will do")

        def reject_type(number: int) -> int:
            raise TypeError("no int will do")

        for hint, value in [
            (Annotated[int, BeforeValidator(reject_type)], 1),
            (Annotated[int, BeforeValidator(reject)], 1),
            (Annotated[int, Field(gt=0), BeforeValidator(lambda text: text.strip())], -1),
            (Annotated[int, AfterValidator(lambda text: text.strip())], 1),
            (Annotated[dict[str, Any], BeforeValidator(lambda form: {"name": form["name"].strip()})], {"name": {}}),
            (Annotated[list[Any], BeforeValidator(lambda names: [name.strip() for name in names])], [[]]),
            (Annotated[Any, BeforeValidator(lambda number: int(number) + 1)], [1]),
            (Annotated[Union[int, str], BeforeValidator(lambda number: max(number, 0))], "-5"),
            (Annotated[datetime, BeforeValidator(lambda date: max(date, DATE))], DATE.replace(tzinfo=None)),
        ]:
            with self.subTest(hint):
                relay = application(hint, {})
                self.assertRaises(chatroom.InvalidError, chatroom.Harness(relay).get(relay, "a").look, value)
                self.assertRaises(chatroom.InvalidError, chatroom.Harness(relay).get("Relay", "a").look, value=value)

    def test_the_parts_that_a_parser_returns_get_their_types(self) -> None:
        def split(value: Any) -> Any:
            return value.split(",") if isinstance(value, str) else value

        for parser in (BeforeValidator(split), WrapValidator(lambda value, inner: inner(split(value)))):
            relay = application(Annotated[Union[list[int], str], parser], {})
            self.assertEqual(type_of(relay).handlers["look"].load_arguments('{"value":"1,2"}'), {"value": [1, 2]})

    def test_no_client_escapes_the_checks(self) -> None:
        for origin in (protocol.CLIENT, protocol.QUERY):
            self.assertEqual(receive("pay", ' {"amount":500}', origin), {"amount": 500})
            self.assertRaisesRegex(ValueError, "greater than 0", receive, "pay", ' {"amount":-5}', origin)

    def test_a_send_that_violates_a_constraint_fails_its_sender(self) -> None:
        till = chatroom.Harness(Till).get(Till, "a")
        self.assertRaisesRegex(chatroom.InvalidError, "Till.add.count", till.forward, -5)

    def test_a_constraint_before_a_normalizer_holds_for_a_sender(self) -> None:
        money = Annotated[float, Field(gt=0), AfterValidator(lambda amount: round(amount, 2))]
        seen = []

        @chatroom.entity
        class Account:
            def deposit(self, ctx: Any, amounts: Any) -> None:
                seen.append(amounts)

            def forward(self, ctx: Any, amount: float, by_name: bool) -> None:
                ctx.send("Account" if by_name else Account, "b").deposit(amounts=[amount])

            deposit.__annotations__["amounts"] = list[money]

        account = chatroom.Harness(Account).get(Account, "a")
        account.deposit([0.129])
        for by_name in (False, True):
            account.forward(0.129, by_name)
            with self.assertRaisesRegex((ValueError, chatroom.InvalidError), "amounts.*greater than 0"):
                account.forward(-4, by_name)
        self.assertEqual(seen, [[0.13], [0.129], [0.129]])

    def test_pending_work_of_any_release_runs_as_it_was_passed(self) -> None:
        for origin in (protocol.ENTITY, protocol.TIMER, protocol.CALLBACK):
            self.assertEqual(receive("pay", '{"amount":5000}', origin), {"amount": 5000})
            self.assertEqual(receive("add", '{"count":0}', origin), {"count": 0})
            self.assertEqual(receive("remind", json.dumps({"due": "2001-01-01T00:00:00Z"}), origin)["due"].year, 2001)

    def test_a_send_by_name_to_another_application_has_its_arguments(self) -> None:
        harness = chatroom.Harness(Till)
        harness.get(Till, "a").export()
        self.assertEqual([sent.arguments for sent in harness.sent], [{"amount": 5}])
