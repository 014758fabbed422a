"""The default mode's heuristics about validators. They exist only for compatibility with released programs.

The default mode applies a validator that accepts its own output, and skips one that would convert a value again. These
functions decide the cases in which running the validator twice can't distinguish the two kinds. Do not add heuristics:
`validate="input"` needs none.
"""

from __future__ import annotations

import contextlib
import dis
import numbers
import re
from collections.abc import Callable
from typing import Any

from .parts import COLLECTIONS, difference

# More than the usual ratio of two units.
_MAGNIFICATION = 1 << 20


def divides(written: Any, read: Any, validate: Callable[[Any], Any]) -> bool:
    """Returns whether `read` is all that a division, as by `cents // 100`, has left of `written`.

    Another division would leave that as it is, like a normalizer. A larger number tells them apart.
    """
    if _are_numbers(written, read) and abs(read) <= 1 and abs(read) < abs(written):
        with contextlib.suppress(Exception):
            once = validate(written * _MAGNIFICATION)
            return bool(validate(once) != once)
    return False


def is_tidied(written: Any, read: Any) -> bool:
    """Returns whether a change is typical of a normalizer: of case, punctuation or order, a cap, or a rounding.

    It is asked only about a model that has no history, such as one that is older than its entity type.
    """
    if isinstance(written, str) and isinstance(read, str):
        return _letters(written) == _letters(read)
    if isinstance(written, COLLECTIONS) and isinstance(read, COLLECTIONS):
        return bool(read) and {_letters(repr(item)) for item in read} <= {_letters(repr(item)) for item in written}
    if _are_numbers(written, read):
        return bool(1 < read < written or written < 0 == read or (read and abs(written - read) * 100 < 1))
    return False


def _letters(text: str) -> str:
    return "".join(filter(str.isalnum, text.casefold()))


def _are_numbers(written: Any, read: Any) -> bool:
    kind = type(written)
    return kind is type(read) and kind not in (bool, complex) and issubclass(kind, numbers.Number)


def is_misread(written: Any, read: Any) -> bool:
    """Returns whether the same data may have been taken for another alternative of a union."""
    found = difference(written, read)
    kinds = {type(found.written), type(found.read)} if found else set()
    return len(kinds - {type(None)}) > 1


def is_parsed_already(value: object, error: Exception) -> bool:
    """Returns whether a parser of text has failed only for a value's type: "'int' object has no attribute 'split'"."""
    # Otherwise a check may have tripped over a text, or over a part.
    if isinstance(value, (str, dict)) or (isinstance(value, list) and any(isinstance(p, (list, dict)) for p in value)):
        return False
    last = error.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    # What the application raises itself is a rejection, whatever it says.
    if last is None or dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS":
        return False
    return type(value).__name__ in re.findall(r"\w+", str(error))
