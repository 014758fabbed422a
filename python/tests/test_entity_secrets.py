"""What a serializer encrypts stays encrypted, and what pydantic hides stays hidden, in each kind of class."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import dataclasses
import functools
import html
import itertools
import json
import re
import typing
from typing import Annotated, Any

from test_entity_round_trip import Keeping, application, loaded, stored

# isort: split
import pydantic
from generated import SECRET, Cents, Masked, Sealed, seal, unseal, unseal_strictly
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainSerializer
from typing_extensions import NotRequired, TypedDict

import chatroom
from chatroom._entities.definition import type_of


def holders(hint, **members):
    """Yields each kind of class with a field `part`. Decorated members can't be shared, so each is given by a function."""
    for form in ("model", "dataclass", "pydantic dataclass", "dict"):
        namespace = {"__annotations__": {"part": hint}, **{name: make() for name, make in members.items()}}
        if form == "model":
            yield type("Holder", (BaseModel,), namespace)
        elif form != "dict":
            decorate = dataclasses.dataclass if form == "dataclass" else pydantic.dataclasses.dataclass
            yield decorate(type("Holder", (), namespace))
        elif not members:
            yield TypedDict("Holder", {"part": hint})


def holding(kind, part):
    """Returns a value as an assignment would leave it."""
    if issubclass(kind, dict):
        return {"part": part}
    value = kind.model_construct(part=part) if issubclass(kind, BaseModel) else object.__new__(kind)
    vars(value)["part"] = part
    return value


def part_of(value):
    return value["part"] if isinstance(value, dict) else value.part


def ciphers(decrypt):
    """Yields classes that encrypt `part` in each way that pydantic has."""

    def open_all(self):
        self.part = decrypt(self.part)
        return self

    def serializer():
        return pydantic.field_serializer("part")(lambda self, text: seal(text))

    for validator in (BeforeValidator, AfterValidator, pydantic.PlainValidator):
        yield from holders(Annotated[str, validator(decrypt), PlainSerializer(seal)])
    yield from holders(Annotated[str, BeforeValidator(decrypt), AfterValidator(html.escape), PlainSerializer(seal)])
    for validator in (
        lambda: pydantic.field_validator("part")(classmethod(lambda _, text: decrypt(text))),
        lambda: pydantic.model_validator(mode="after")(open_all),
        lambda: pydantic.model_validator(mode="before")(classmethod(lambda _, data: {"part": decrypt(data["part"])})),
    ):
        yield from holders(str, write=serializer, read=validator)
    yield from holders(
        str,
        write=lambda: pydantic.model_serializer(lambda self: {"box": seal(self.part)}),
        read=lambda: pydantic.model_validator(mode="before")(classmethod(lambda _, data: {"part": decrypt(data["box"])})),
    )


class Encrypted(Keeping):
    def test_a_secret_is_stored_and_passed_only_as_ciphertext(self):
        for number, kind in enumerate(itertools.chain(ciphers(unseal), ciphers(unseal_strictly))):
            with self.subTest(number):
                self.keep(kind, value := holding(kind, f"{SECRET} &"))
                self.assertEqual({part_of(value) for value in self.readings()}, {f"{SECRET} &"})
                arguments = type_of(self.entity).handlers["echo"].dump_arguments([value], {})
                self.assertNotIn(SECRET, stored(kind, value) + arguments + json.dumps(self.by_name.show()))
                self.assertEqual(part_of(self.keeper.show()), f"{SECRET} &")

    def test_ciphertext_is_unreadable_without_its_key(self):
        def decrypt(text):
            if text == lost:
                raise ValueError("no key")
            return unseal(text)

        for number, kind in enumerate(ciphers(decrypt)):
            with self.subTest(number):
                lost = None
                state = stored(kind, holding(kind, SECRET))
                lost = "$" + state.split('"$')[-1].split('"')[0]
                self.assertRaisesRegex(ValueError, "Keeper.kept.* no key", loaded, kind, state)

    def test_the_own_fields_and_items_of_an_entity_are_encrypted_too(self):
        self.keep(Sealed, SECRET)
        self.assertEqual({*self.readings()}, {SECRET})
        self.assertNotIn(SECRET, stored(Sealed, SECRET))
        with self.assertRaisesRegex(TypeError, r"Keeper.kept .* in_clear=\['Keeper.kept'\]"):
            application(Sealed, {}, index=["kept"])
        self.assertIn(SECRET, stored(Sealed, SECRET, index=["kept"], in_clear=["Keeper.kept"]))

    def test_in_clear_may_come_and_go(self):
        for hint, part in [(Sealed, SECRET), (Cents, 500)]:
            for kind, before, after in itertools.product(holders(hint), *[[[], ["Holder.part"]]] * 2):
                with self.subTest(kind=kind, before=before, after=after):
                    state = stored(kind, holding(kind, part), in_clear=before)
                    self.assertEqual(str(part) in re.sub(r"\$\d+\$\w+", "", state), bool(before))
                    self.assertEqual(part_of(loaded(kind, json.dumps(json.loads(state)), in_clear=after)), part)

    def test_a_cipher_that_would_lose_something_is_refused_rather_than_skipped(self):
        for kind in holders(Annotated[str, BeforeValidator(unseal), PlainSerializer(lambda text: seal(text[:8]))]):
            with self.assertRaisesRegex(ValueError, r"kept.part: .* in_clear=\['Holder.part'\]"):
                stored(kind, holding(kind, f"{SECRET} and more"))

    def test_a_serializer_and_its_validator_may_use_other_fields(self):
        class Note(BaseModel):
            owner: str
            text: str

            @pydantic.field_serializer("text")
            def write(self, text):
                return seal(self.owner + text)

            @pydantic.field_validator("text")
            @classmethod
            def read(cls, text, info):
                return unseal(text).removeprefix(info.data["owner"])

        self.keep(Note, note := Note(owner="ann", text=SECRET))
        self.assert_comes_back(note)
        self.assertNotIn(SECRET, stored(Note, note))

    def test_fields_that_newer_code_has_added_survive_beside_a_secret(self):
        def classes(*more):
            inner = dataclasses.make_dataclass("Inner", [("part", Sealed), *more])
            return inner, pydantic.create_model("Outer", inner=(inner, ...))

        (_, old), (inner, new) = classes(), classes(("credit", int, 0))
        kind = type_of(application(old, {}))
        state = kind.dump(kind.load(stored(new, new(inner=inner(SECRET, 50))), unknown := {}), unknown)
        self.assertEqual(loaded(new, state).inner, inner(SECRET, 50))

    def test_they_survive_a_copy_of_a_model_that_its_serializer_writes(self):
        def classes(**more):
            class Whole(BaseModel):
                text: str

                @pydantic.model_serializer(mode="wrap")
                def write(self, write):
                    return {**write(self), "text": seal(self.text)}

                @pydantic.model_validator(mode="before")
                @classmethod
                def read(cls, data):
                    return {**data, "text": unseal(data["text"])}

            return pydantic.create_model("Note", __base__=Whole, **more)

        old, new = classes(), classes(credit=(int, 0))
        kind = type_of(application(old, {}))
        instance = kind.load(stored(new, note := new(text=SECRET, credit=50)), unknown := {})
        instance.kept = instance.kept.model_copy()
        self.assertEqual(loaded(new, state := kind.dump(instance, unknown)), note)
        self.assertNotIn(SECRET, state)

    def test_further_fields_and_those_that_an_outer_validator_opens_are_encrypted(self):
        class Open(BaseModel, extra="allow"):
            __pydantic_extra__: dict[str, Sealed]

        class Inner(BaseModel):
            part: Annotated[str, PlainSerializer(seal)]

        class Outer(BaseModel):
            inner: Annotated[Inner, BeforeValidator(lambda data: {"part": unseal(dict(data)["part"])})]

        optional = TypedDict("Optional", {"part": NotRequired[Sealed]})
        for kind, value in [(Open, Open(a=SECRET)), (Outer, Outer(inner={"part": SECRET})), (optional, {"part": SECRET})]:
            with self.subTest(kind):
                self.assertNotIn(SECRET, state := stored(kind, value))
                self.assertEqual(loaded(kind, state), value)

    def test_an_upgrade_may_encrypt_a_field(self):
        def upgrade(state, _):
            state["kept"]["part"] = seal(state["kept"]["part"])
            return state

        old, new = next(holders(str)), next(holders(Sealed))
        self.assertEqual(loaded(new, stored(old, old(part=SECRET)), version=2, upgrade=upgrade).part, SECRET)

    def test_a_model_that_contains_itself_does_not_take_exponential_time(self):
        class Node(BaseModel):
            name: Annotated[str, AfterValidator(lambda name: name.strip())] = ""
            below: "list[Node]" = []
            show = pydantic.model_serializer(mode="wrap")(lambda self, inner: {**inner(self), "name": self.name})

        tree = functools.reduce(lambda node, _: Node(below=[node]), range(20), Node())
        self.assertEqual(loaded(Node, stored(Node, tree)), tree)

    def test_a_callback_gets_the_value_however_it_was_replied(self):
        hidden = dataclasses.make_dataclass("Hidden", [("part", Annotated[str, Field(exclude=True)])])
        for hint, value, target in [(Sealed, SECRET, "Source"), (Sealed, SECRET, None), (hidden, hidden(SECRET), None)]:
            for handler in ("now", "later"):
                with self.subTest(hint=hint, target=target, handler=handler):
                    self.assertEqual(self.replied(hint, value, target, handler), [value])

    def replied(self, hint, value, target, handler):
        results = []

        @chatroom.entity
        class Source:
            def ask(self, ctx) -> None:
                getattr(ctx.send(target or Source, "b", then=self.hear), handler)()

            def hear(self, ctx, result: chatroom.Result[hint]) -> None:
                results.append(result.value)

            def now(self, ctx) -> hint:
                return value

            def later(self, ctx) -> hint:
                ctx.after(1).answer(ctx.defer())
                return chatroom.LATER

            def answer(self, ctx, token: str) -> None:
                ctx.reply(token, value)

        harness = chatroom.Harness(Source)
        harness.get(Source, "a").ask()
        harness.advance(2)
        return results


class Hidden(Keeping):
    def test_results_and_events_lack_what_the_state_has(self):
        for hint, shown in [(Masked, {"part": "**ET"}), (Annotated[str, Field(exclude=True)], {})]:
            for kind in [*holders(hint), typing.TypedDict("Holder", {"part": hint})]:
                with self.subTest(hint=hint, kind=kind):
                    outer = dataclasses.make_dataclass("Outer", [("items", list[kind])])
                    self.keep(outer, value := outer([holding(kind, SECRET)] * 3))
                    self.assertEqual({part_of(read.items[2]) for read in self.readings()}, {SECRET})
                    self.assertEqual(self.by_name.show(), {"items": [shown] * 3})
                    self.assertEqual(self.published(value), [{"items": [shown] * 3}])

    def published(self, event):
        @chatroom.entity
        class Source:
            def publish(self, ctx: Any) -> None:
                ctx.publish(event)

        harness = chatroom.Harness(Source)
        harness.get(Source, "a").publish()
        return harness.events(Source, "a")

    def test_a_typed_client_gets_an_object_without_its_excluded_field(self):
        for kind in holders(Annotated[str, Field(exclude=True)]):
            self.keep(kind, holding(kind, SECRET))
            self.assertRaises((AttributeError, KeyError), part_of, self.keeper.show())

    def test_an_error_shows_no_field(self):
        for kind in holders(Masked):
            hint = Annotated[list[kind], Field(max_length=1)] if issubclass(kind, dict) else list[int]
            with self.assertRaises(ValueError) as raised:
                self.keep(hint, [holding(kind, SECRET)] * 2)
            self.assertNotIn(SECRET, str(raised.exception))
