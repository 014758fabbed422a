"""Takes one turn at the stored values of generated classes, on whichever `chatroom` is importable.

Usage: mixed_values.py SEEDS [VALIDATE] < STATES. Without states, it stores each seed's value. It prints each state as
this package stores it, and the contents that it has read, or null. test_mixed_values.py passes the states on.
"""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import json
import logging
import sys
from typing import Optional

from generated import contents, generate

import chatroom
from chatroom._entities.definition import type_of


def turn(seed, state, options):
    hint, value, _ = generate(seed)
    try:

        @chatroom.entity(**options)
        class Keeper:
            kept: Optional[hint] = None

        kind, unknown = type_of(Keeper), {}
        if state is None:
            instance = kind.load("")
            instance.kept = value
            state = kind.dump(instance, {})
        instance = kind.load(state, unknown)
    except (TypeError, ValueError):
        return {"read": None, "state": state or ""}
    return {"read": contents(instance.kept), "state": state}


if __name__ == "__main__":
    logging.disable()
    options = {"validate": "input", "in_clear": [f"Generated.field_{at}" for at in range(3)]} if sys.argv[2:] else {}
    states = json.load(sys.stdin) or [None] * int(sys.argv[1])
    print(json.dumps([turn(seed, state, options) for seed, state in enumerate(states)]))
