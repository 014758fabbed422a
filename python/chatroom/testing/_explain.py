"""Describes an exception on one line, with its location in the user's code."""

from __future__ import annotations

import linecache
import os
import re
import traceback
from types import FrameType

from .._entities.wire import Mismatch, describe, message
from ._debugger import NoDebugger
from ._isolation import NetworkUse
from ._modules import LIBRARIES

# A variable, with any attributes after it.
_VARIABLE = re.compile(r"(?<![\w.\"'])[A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*")
_MAX_VALUE = 200


def explain(error: BaseException) -> str:
    """Returns the message and place of an exception. An `assert` without a message is shown with its variables."""
    speaks_for_itself = isinstance(error, (AssertionError, Mismatch, NetworkUse, NoDebugger)) and error.args
    text = message(error) if speaks_for_itself else describe(error)
    for frame, line in _users_frames(error):
        if isinstance(error, AssertionError) and not error.args:
            text = _with_values(linecache.getline(frame.f_code.co_filename, line).strip(), frame)
        return f"{text} ({place_of(error)})"
    return text


def place_of(error: BaseException) -> str:
    """Returns the last file and line of the user's code that an exception has passed, if there is one."""
    return next((f"{os.path.basename(frame.f_code.co_filename)}:{line}" for frame, line in _users_frames(error)), "")


def _users_frames(error: BaseException) -> list[tuple[FrameType, int]]:
    frames = reversed(list(traceback.walk_tb(error.__traceback__)))
    return [(frame, line) for frame, line in frames if not frame.f_code.co_filename.startswith(LIBRARIES)]


def _with_values(source: str, frame: FrameType) -> str:
    values = {}
    for variable in _VARIABLE.findall(source):
        name, *attributes = variable.split(".")
        if name not in frame.f_locals:
            continue
        value = frame.f_locals[name]
        while attributes and attributes[0] in getattr(value, "__dict__", {}):
            name, value = f"{name}.{attributes[0]}", vars(value)[attributes.pop(0)]
        # An address says nothing, and would differ between two runs of one seed.
        if " at 0x" not in (shown := repr(value)):
            values[name] = shown if len(shown) <= _MAX_VALUE else shown[:_MAX_VALUE] + "…"
    where = ", ".join(f"{name} = {shown}" for name, shown in values.items())
    return f"{source}, where {where}" if where else source
