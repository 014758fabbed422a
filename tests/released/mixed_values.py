"""Takes one turn at the stored values of generated classes, on whichever `chatroom` is importable.

Usage: mixed_values.py SEEDS < STATES. Prints each state as this package stores it, and the text that it has read. An
empty state is created. test_mixed_values.py passes the states from one release to another.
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
from typing import Annotated, Optional
from urllib.parse import unquote

import pydantic

import chatroom
from chatroom._entities.definition import type_of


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


VALIDATORS = [lambda text: text, str.lower, lambda text: re.sub("<[^>]*>", "", text), checked, html.escape, unquote,
              without_unit]
TEXTS = ["plain kg", "A&B kg", "<b>x</b> kg", "%2541 kg", "bad kg", "far too long for the constraint kg"]
SERIALIZERS = [
    [],
    [],
    [pydantic.PlainSerializer(lambda text: "**" + text[-2:])],
    [pydantic.BeforeValidator(unseal), pydantic.PlainSerializer(seal)],
]


def record(rng):
    """Returns a class whose `text` has a validator, and perhaps a constraint and a serializer."""
    function = rng.choice(VALIDATORS)

    def validate(self):
        self.text = function(self.text)
        return self

    if rng.random() < 0.2:
        return dataclasses.make_dataclass("Record", [("text", str)], namespace={"__post_init__": validate})
    metadata = rng.choice([[], [pydantic.Field(max_length=30)]])
    members = {"__module__": __name__}
    hook = rng.choice([pydantic.AfterValidator, pydantic.BeforeValidator, None])
    if hook:
        metadata.append(hook(lambda text: function(text)))
    else:
        members["whole"] = pydantic.model_validator(mode="after")(validate)
    metadata += rng.choice(SERIALIZERS)
    members["__annotations__"] = {"text": Annotated[(str, *metadata)] if metadata else str}
    return type("Record", (pydantic.BaseModel,), members)


def turn(rng, state):
    hint = record(rng)

    @chatroom.entity
    class Keeper:
        kept: Optional[hint] = None

    kind, unknown = type_of(Keeper), {}
    try:
        instance = kind.load(state, unknown)
        instance.kept = instance.kept or hint(text=rng.choice(TEXTS))
        return {"text": instance.kept.text, "state": kind.dump(instance, unknown)}
    except ValueError:
        return {"text": None, "state": state}


if __name__ == "__main__":
    logging.disable()
    states = json.load(sys.stdin) or [""] * int(sys.argv[1])
    print(json.dumps([turn(random.Random(seed), state) for seed, state in enumerate(states)]))
