"""Takes one turn at each stored value of value_programs.py, on whichever `chatroom` is importable.

Usage: mixed_values.py SEEDS < STATES. Prints each state as this package stores it, and the text that it has read. An
empty state is created. test_mixed_values.py passes the states from one release to another.
"""

# These spellings are evaluated at run time, also by Python 3.9.
# ruff: noqa: FA100

import json
import logging
import sys
from typing import Optional

import value_programs

import chatroom
from chatroom._entities.definition import type_of


def turn(program, state):
    hint = value_programs.record({**program, "action": "construct"})

    @chatroom.entity
    class Keeper:
        kept: Optional[hint] = None

    kind, unknown = type_of(Keeper), {}
    try:
        instance = kind.load(state, unknown)
        instance.kept = instance.kept or hint(texts=program["text"])
        return {"text": instance.kept.texts, "state": kind.dump(instance, unknown)}
    except ValueError:
        return {"text": None, "state": state}


if __name__ == "__main__":
    logging.disable()
    states = json.load(sys.stdin) or [""] * int(sys.argv[1])
    print(json.dumps([turn(value_programs.describe(seed), state) for seed, state in enumerate(states)]))
