"""Generates small applications with validators, runs them on whichever `chatroom` is importable, and prints JSON.

Usage: value_programs.py SEEDS. It uses only what b91f4b6 offered. test_values.py compares the releases.
"""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import base64
import dataclasses
import html
import json
import logging
import random
import re
import sys
from typing import Annotated, Any, Optional
from urllib.parse import unquote

import pydantic

import chatroom


def checked(text):
    if "bad" in text:
        raise ValueError("bad")
    return text


def without_unit(text):
    if not text.endswith("kg"):
        raise ValueError("no unit")
    return text[:-2]


def seal(text):
    return "sealed:" + base64.b64encode(text.encode()).decode()


def unseal(text):
    return base64.b64decode(text[7:]).decode() if text.startswith("sealed:") else text


# Each function, and whether it accepts its own output.
VALIDATORS = {
    "none": (lambda text: text, True),
    "lower": (lambda text: text.lower(), True),
    "strip tags": (lambda text: re.sub("<[^>]*>", "", text), True),
    "check": (checked, True),
    "escape": (html.escape, False),
    "unquote": (unquote, False),
    "unit": (without_unit, False),
}
TEXTS = ["plain kg", "A&B kg", "<b>x</b> kg", "%2541 kg", "bad kg", "far too long for the constraint kg"]
MAX_LENGTH = 30
CHOICES = {
    "owner": ["model", "model", "model", "nested", "dataclass", "parameter"],
    "validator": list(VALIDATORS),
    "hook": ["after", "before", "whole"],
    "serializer": ["none", "none", "mask", "seal"],
    "action": ["construct", "input", "omit", "assign new", "assign stored", "copy", "append"],
    "way": ["state", "item", "timer"],
    "constrained": [False, True],
    "text": TEXTS,
}


def describe(seed):
    rng = random.Random(seed)
    program = {name: rng.choice(choices) for name, choices in CHOICES.items()}
    if program["owner"] == "dataclass":
        program.update(hook="whole", serializer="none", constrained=False)
    if program["owner"] == "parameter":
        action = rng.choice(["input", "client", "pass"])
        program.update(hook=rng.choice(["after", "before"]), serializer="none", action=action, way="timer")
    return program


def annotation(program):
    function = VALIDATORS[program["validator"]][0]
    metadata = [pydantic.Field(max_length=MAX_LENGTH)] if program["constrained"] else []
    if program["hook"] != "whole":
        kind = pydantic.AfterValidator if program["hook"] == "after" else pydantic.BeforeValidator
        metadata.append(kind(lambda text: function(text)))
    if program["serializer"] == "mask":
        metadata.append(pydantic.PlainSerializer(lambda text: "**" + text[-2:]))
    if program["serializer"] == "seal":
        metadata += [pydantic.BeforeValidator(unseal), pydantic.PlainSerializer(seal)]
    return Annotated[(str, *metadata)] if metadata else str


def record(program):
    """Returns a class whose `texts` have the validators."""
    function = VALIDATORS[program["validator"]][0]
    is_list = program["action"] == "append"

    def validate(self):
        if program["hook"] == "whole" and self.texts is not None:
            self.texts = list(map(function, self.texts)) if is_list else function(self.texts)
        return self

    if program["owner"] == "dataclass":
        fields = [("texts", list[str] if is_list else Optional[str], None)]
        return dataclasses.make_dataclass("Record", fields, namespace={"__post_init__": validate})
    hint = list[annotation(program)] if is_list else annotation(program)
    members = {"__annotations__": {"texts": hint}, "texts": None, "__module__": __name__}
    if program["hook"] == "whole":
        members["whole"] = pydantic.model_validator(mode="after")(validate)
    return type("Record", (pydantic.BaseModel,), members)


def run_parameter(program, seen):
    hint = annotation(program)

    @chatroom.entity
    class Keeper:
        def enter(self, ctx, value: hint) -> None:
            ctx.after(1).note(value)

        def forward(self, ctx, text: str) -> None:
            ctx.after(1).note(text)

        def note(self, ctx, value: hint) -> None:
            seen.append(value)

    harness = chatroom.Harness(Keeper)
    if program["action"] == "client":
        harness.get(Keeper, "a").note(program["text"])
    elif program["action"] == "input":
        harness.get("Keeper", "a").enter(value=program["text"])
    else:
        harness.get("Keeper", "a").forward(text=program["text"])
    harness.advance(2)


def run_record(program, seen):
    kind, action, text = record(program), program["action"], program["text"]
    is_nested = program["owner"] == "nested"
    hint = pydantic.create_model("Outer", parts=(list[kind], ...)) if is_nested else kind

    def make(**fields):
        return hint(parts=[fields]) if is_nested else kind(**fields)

    def inner(value):
        return value.parts[0] if is_nested else value

    @chatroom.entity
    class Keeper:
        kept: Optional[hint] = None
        items: chatroom.Map[hint] = chatroom.Map()
        calls: int = 0

        def enter(self, ctx, value: hint) -> None:
            self._keep(ctx, value)

        def create(self, ctx) -> None:
            first = {"construct": text, "append": []}.get(action, "first kg")
            value = make(texts=first)
            if action == "assign new":
                inner(value).texts = text
            elif action == "append":
                inner(value).texts.append(text)
            elif action == "copy" and dataclasses.is_dataclass(kind):
                value = dataclasses.replace(value, texts=text)
            elif action == "copy":
                copy = inner(value).model_copy(update={"texts": text})
                value = value.model_copy(update={"parts": [copy]}) if is_nested else copy
            self._keep(ctx, value)

        def _keep(self, ctx, value: Any) -> None:
            if program["way"] == "timer":
                ctx.after(1).arrive(value)
            else:
                self.arrive(ctx, value)

        def arrive(self, ctx, value: hint) -> None:
            if program["way"] == "item":
                self.items["a"] = value
            else:
                self.kept = value

        def _stored(self) -> Any:
            return inner(self.items["a"] if program["way"] == "item" else self.kept)

        def assign(self, ctx) -> None:
            self._stored().texts = text

        def read(self, ctx) -> None:
            self.calls += 1
            texts = self._stored().texts
            seen.append(texts[0] if action == "append" else texts)

    harness = chatroom.Harness(Keeper)
    keeper = harness.get("Keeper", "a")
    if action in ("input", "omit"):
        data = {"texts": text} if action == "input" else {}
        keeper.enter(value={"parts": [data]} if is_nested else data)
    else:
        keeper.create()
    harness.advance(2)
    if action == "assign stored":
        keeper.assign()
    keeper.read()
    keeper.read()


def outcome(program):
    seen, warnings = [], []
    handler = logging.Handler()
    handler.emit = lambda entry: warnings.append(entry.getMessage())
    logging.getLogger("chatroom").handlers[:] = [handler]
    for name, module in list(sys.modules.items()):
        if name.endswith("codec.changes"):
            (getattr(module, "log_once", None) or module.warn_once).cache_clear()
    try:
        (run_parameter if program["owner"] == "parameter" else run_record)(program, seen)
    except Exception as error:  # noqa: BLE001 (each release has its own errors)
        return {"seen": "error", "error": str(error), "warnings": warnings}
    return {"seen": seen, "warnings": warnings}


if __name__ == "__main__":
    print(json.dumps([outcome(describe(seed)) for seed in range(int(sys.argv[1]))]))
