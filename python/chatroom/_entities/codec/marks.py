"""What stored JSON says about its values beyond their annotations.

A *tag*, such as `["$as", {"Decimal": "1.5"}]`, says how to read data that could be read in two ways. It is an array, so
that a reader which does not know it fails.

A *mark* is a number of spaces between a key and its colon: `{"city" :null}`. Other parsers ignore them, so they reach
neither HTTP callers nor an `upgrade`, and an export spells them out. No value that this code writes depends on a mark.
`UNSET` keeps a model's `model_fields_set`. The others say which fields of older data are in clear, and keep a worker of
0.1.6 from validating a value again.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from contextvars import ContextVar
from json.encoder import encode_basestring
from typing import Any, ClassVar

from .. import wire
from ..protocol import MAX_PAYLOAD

# The marks are bits of the number of spaces. The field is not among pydantic's `model_fields_set`.
UNSET = 1
# The field is stored by its type, and no validator may change it.
VERBATIM = 2
# On the first key of a whole state, item, list of arguments or result: that holds for all fields.
EXACT = 4
# The data is the field's serializer's. The reader parses it, and skips the validators that run after that.
PARSED = 8

_COLON = re.compile(r'"(\s*:\s?)')
_MARKS = {" " * marks + ":": marks for marks in range(1, 2 * PARSED)}
_NESTED = frozenset([list, dict])
_TAG = "$as"

# Whether the value that is being read has the mark `EXACT`.
IS_EXACT = ContextVar("chatroom.is_exact", default=False)


def tagged(label: str, data: Any) -> list[Any]:
    return [_TAG, {label: data}]


def is_tagged(data: Any) -> bool:
    return type(data) is list and len(data) == 2 and data[0] == _TAG and type(data[1]) is dict and len(data[1]) == 1


def untag(data: Any, labels: Collection[str]) -> tuple[str | None, Any]:
    """Returns the label and the content of a tag that has one of these labels, or else None and the data."""
    if is_tagged(data) and (label := next(iter(data[1]))) in labels:
        return label, data[1][label]
    return None, data


class Key(str):
    """A key with marks. It equals the key without them."""

    __slots__ = ("item", "marks")

    marks: int
    # The data for which they were made. An `upgrade` or a validator may have replaced it since.
    item: Any
    # Until there is one, `dumps` need not look at each string.
    exists: ClassVar[bool] = False


def marked(name: str, marks: int, item: Any) -> str:
    """Returns a key with further marks."""
    if not Key.exists:
        Key.exists = True
    key = Key(name)
    key.marks = marks | name.marks if type(name) is Key else marks
    key.item = item
    return key


def has(key: str, mark: int) -> bool:
    return type(key) is Key and bool(key.marks & mark)


def holds(key: str, mark: int, item: Any) -> bool:
    """Returns whether a key has a mark, and its data has not been replaced since."""
    return type(key) is Key and bool(key.marks & mark) and key.item == item


def spread(data: Any) -> Any:
    """Returns exact data with a mark on each key instead, which will not hold for what an `upgrade` replaces."""
    if type(data) is dict:
        items = map(spread, data.values())
        return {marked(key, VERBATIM, item): item for key, item in zip(data, items)}
    return list(map(spread, data)) if type(data) is list else data


def with_mark(mark: int, data: dict[str, Any], keys: Collection[str]) -> dict[str, Any]:
    return {marked(key, mark, item) if key in keys else key: item for key, item in data.items()}


def unset_keys(data: dict[str, Any]) -> list[str]:
    """Returns the keys that are marked as unset, unless their data has been replaced."""
    if Key not in map(type, data):
        return []
    return [key for key, item in data.items() if type(key) is Key and key.marks & UNSET and key.item == item]


def _first_object(data: Any) -> dict[str, Any] | None:
    if type(data) is list:
        return next(filter(None, map(_first_object, data)), None)
    return data if type(data) is dict else None


def make_exact(data: Any) -> Any:
    """Marks the first key of new data, in place."""
    if first := _first_object(data):
        (key, item), *rest = first.items()
        first.clear()
        first[marked(key, EXACT, item)] = item
        first.update(rest)
    return data


def take_exact(data: Any) -> bool:
    """Returns whether data is exact. The mark is removed, since keys may move."""
    if not (Key.exists and (first := _first_object(data))):
        return False
    if type(key := next(iter(first))) is not Key or not key.marks & EXACT:
        return False
    key.marks &= ~EXACT
    return True


def _quote(text: str) -> str:
    return encode_basestring(text) + " " * text.marks if type(text) is Key else encode_basestring(text)


_encode = wire.encoder(_quote)


def dumps(data: object, place: str, limit: int = MAX_PAYLOAD) -> str:
    """As `wire.dumps`, with the marks."""
    return wire.dumps(data, place, limit, _encode) if Key.exists else wire.dumps(data, place, limit)


def spell(data: object) -> str:
    """Returns JSON with the marks, of any size."""
    return "".join(_encode(data, 0))


def loads(text: str, place: str) -> Any:
    """As `wire.loads`, with the marks."""
    return attach(wire.loads(text, place), text)


def attach(data: Any, text: str) -> Any:
    """Returns parsed JSON with the marks of its text."""
    if (last := text.rfind(" :")) < 0:
        return data
    text = text[: last + 3]
    if "\\" in text:
        text = text.replace("\\\\", "").replace('\\"', "")
    # One quote stands for each string.
    outline = '"'.join(text.split('"')[::2])
    return _attach(data, [_MARKS.get(colon) for colon in reversed(_COLON.findall(outline))])


def _attach(data: Any, colons: list[int | None]) -> Any:
    """`colons` has the marks of the keys in reverse order, up to the last key that has any."""
    if type(data) is list:
        return [_attach(item, colons) if colons else item for item in data]
    if type(data) is not dict:
        return data
    fields = {}
    for key, parsed in data.items():
        marks = colons.pop() if colons else None
        item = _attach(parsed, colons) if colons and type(parsed) in _NESTED else parsed
        fields[marked(key, marks, item) if marks else key] = item
    return fields
