"""What a serializer encrypts stays encrypted, and what pydantic hides stays hidden, in each kind of class."""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100, RUF012

import dataclasses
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
from typing_extensions import TypedDict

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
