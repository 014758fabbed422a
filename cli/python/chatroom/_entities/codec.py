"""Conversion between Python values and JSON data, directed by type annotations.

Both directions validate, and `decode` accepts whatever `encode` returns. So a wrong value fails the
call that produced it, and never reaches a later call.
"""

from __future__ import annotations

import copy
import dataclasses
import enum
import functools
import inspect
import itertools
import math
import re
import types
import typing
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Annotated, Any, Literal, NamedTuple, Optional, TypeVar, Union

from .wire import Mismatch, expected, message

# The fields that `decode` found in no annotation, by the `id` of the object that they belong to, for
# `encode` to write back. An entry holds the object so that its id is not reused. With `None` in place
# of this table, an unknown field is an error.
Unknown = Optional[dict[int, tuple[object, dict[str, Any]]]]
Convert = Callable[[Any, Unknown], Any]
T = TypeVar("T")

_SURROGATE = re.compile("[\ud800-\udfff]")
_INTEGER = re.compile("0|-?[1-9][0-9]{0,99}")
_UNIONS = (Union, getattr(types, "UnionType", Union))
_SUPPORTED = "None, bool, int, float, str, Literal, an Enum, a dataclass, list, tuple, set, dict, a union or Any"


class Codec(ABC):
    """Converts the values of one annotation, and raises `Mismatch` for others."""

    # What an error says was expected.
    name: str

    @abstractmethod
    def decode(self, data: Any, unknown: Unknown) -> Any:
        """Returns the value for parsed JSON."""

    @abstractmethod
    def encode(self, value: Any, unknown: Unknown) -> Any:
        """Returns data that `json` can write."""


class _Exact(Codec):
    """None, bool or int. Python takes `True` for an int, but JSON does not."""

    def __init__(self, kind: type, name: str) -> None:
        self._kind, self.name = kind, name

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is not self._kind:
            raise expected(self.name, data)
        return data

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is self._kind:
            return value
        return self.decode(value.value if isinstance(value, enum.IntEnum) else value, unknown)


class _Float(Codec):
    name = "a finite number"

    def decode(self, data: Any, unknown: Unknown) -> Any:
        try:
            if (type(data) is int or isinstance(data, float)) and math.isfinite(data):
                return float(data)
        except OverflowError:
            pass
        raise expected(self.name, data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self.decode(value, unknown)


class _String(Codec):
    name = "a string"

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if not isinstance(data, str):
            raise expected(self.name, data)
        if not data.isascii() and _SURROGATE.search(data):
            raise expected("a string without unpaired surrogates", data)
        return data

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self.decode(value, unknown)


class _Choice(Codec):
    """A `Literal` or an `Enum`. A member of an enum is written as its value."""

    def __init__(self, values: Iterable[Any]) -> None:
        self._pairs = [(value, value.value if isinstance(value, enum.Enum) else value) for value in values]
        for value, data in self._pairs:
            if type(data) not in _SCALARS:
                raise TypeError(f"{value!r}: expected a value that is None, a bool, a number or a string")
        self.name = " or ".join(repr(data) for _, data in self._pairs)
        self.kinds = {type(data) for _, data in self._pairs}

    def decode(self, data: Any, unknown: Unknown) -> Any:
        for value, written in self._pairs:
            if type(written) is type(data) and written == data:
                return value
        raise expected(self.name, data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        for choice, data in self._pairs:
            if type(choice) is type(value) and choice == value:
                return data
        raise expected(" or ".join(repr(choice) for choice, _ in self._pairs), value)


def _each(converters: Iterable[Convert], items: Iterable[Any], unknown: Unknown) -> list[Any]:
    converted: list[Any] = []
    try:
        for convert, item in zip(converters, items):
            converted.append(convert(item, unknown))
    except Mismatch as error:
        raise error.within(f"[{len(converted)}]") from None
    return converted


class _Array(Codec):
    """A list, a set, or a tuple of any length."""

    name = "an array"

    def __init__(self, kind: type[Any], item: Codec) -> None:
        self._kind, self._item = kind, item

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is not list:
            raise expected(self.name, data)
        items = _each(itertools.repeat(self._item.decode), data, unknown)
        try:
            return self._kind(items)
        except TypeError:
            raise expected("hashable items", data) from None

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not isinstance(value, self._kind):
            raise expected(f"a {self._kind.__name__}", value)
        items = _each(itertools.repeat(self._item.encode), value, unknown)
        # Equal sets must have equal JSON in every process.
        return sorted(items, key=_order) if self._kind in (set, frozenset) else items


def _order(data: Any) -> tuple[str, Any]:
    return type(data).__name__, data if isinstance(data, (int, float, str)) else repr(data)


class _Tuple(Codec):
    def __init__(self, items: list[Codec]) -> None:
        self._items = items
        self.name = f"an array of {len(items)} items"

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is not list or len(data) != len(self._items):
            raise expected(self.name, data)
        return tuple(_each([item.decode for item in self._items], data, unknown))

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not isinstance(value, tuple) or len(value) != len(self._items):
            raise expected(f"a tuple of {len(self._items)} items", value)
        return _each([item.encode for item in self._items], value, unknown)


class _Numeral(Codec):
    """An integer as the key of an object, where JSON allows only strings."""

    name = "an integer as the key"

    def __init__(self, number: Codec) -> None:
        self._number = number

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._number.decode(int(self._checked(data)), unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._checked(str(self._number.encode(value, unknown)))

    def _checked(self, text: str) -> str:
        if not _INTEGER.fullmatch(text):
            raise expected(self.name, text)
        return text


class _Dict(Codec):
    name = "an object"

    def __init__(self, key: Codec, item: Codec) -> None:
        self._key, self._item = key, item

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._convert(data, self._key.decode, self._item.decode, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._convert(value, self._key.encode, self._item.encode, unknown)

    def _convert(self, pairs: Any, convert_key: Convert, convert_item: Convert, unknown: Unknown) -> Any:
        if not isinstance(pairs, dict):
            raise expected(self.name, pairs)
        converted = {}
        try:
            for key, item in pairs.items():
                converted[convert_key(key, unknown)] = convert_item(item, unknown)
        except Mismatch as error:
            raise error.within(f"[{key!r}]") from None
        return converted


class _Search:
    """What the unions within one value have found out.

    Each alternative of a union visits the same nested values. Without this memory, the time would grow
    exponentially with their depth.
    """

    def __init__(self) -> None:
        # By question and the `id` of its subject, which an entry holds so that the id is not reused.
        self._answers: dict[tuple[object, int], tuple[object, Any]] = {}
        self.has_shared_answers = False
        # Whether every choice is made, and values are being built from them.
        self.is_complete = False

    def answer(self, question: Callable[[Any], T], subject: object, key: object) -> T:
        """Returns or raises what `question(subject)` does, and asks only once for each `key`."""
        entry = self._answers.get((key, id(subject)))
        if entry is None:
            try:
                entry = subject, question(subject)
            except Mismatch as error:
                entry = subject, error
            self._answers[key, id(subject)] = entry
        else:
            self.has_shared_answers = True
        if isinstance(entry[1], Mismatch):
            # Whoever catches an error extends its path.
            raise Mismatch(entry[1].args[0], entry[1].path)
        return typing.cast(T, entry[1])


_SEARCH: ContextVar[_Search | None] = ContextVar("chatroom.search", default=None)


class _Fit(NamedTuple):
    """How an alternative of a union reads some data."""

    member: Codec
    value: Any
    unknown: Unknown


class _Union(Codec):
    """JSON has no tag for the alternative, so data belongs to the first one that knows most of its fields."""

    def __init__(self, members: list[Codec]) -> None:
        # A float accepts integers, which must remain integers if the union allows them.
        self._members = sorted(members, key=lambda member: isinstance(member, _Float))
        self._is_optional = len(members) == 2 and NONE in members
        self.name = " or ".join(member.name for member in members)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if data is None and self._is_optional:
            return None
        search = _SEARCH.get()
        if search is None and self._branches(data):
            return self._decode_outermost(data, unknown)
        fit = self._choose(data, unknown is None)
        if search is not None and search.is_complete:
            return fit.member.decode(data, unknown)
        if unknown is not None and fit.unknown:
            unknown.update(fit.unknown)
        return fit.value

    def _decode_outermost(self, data: Any, unknown: Unknown) -> Any:
        search = _Search()
        token = _SEARCH.set(search)
        try:
            found: Unknown = None if unknown is None else {}
            value = self.decode(data, found)
            if search.has_shared_answers:
                # The `__post_init__` of a rejected alternative may have changed a part that it shared.
                search.is_complete = True
                return self.decode(data, unknown)
            if unknown is not None and found:
                unknown.update(found)
            return value
        finally:
            _SEARCH.reset(token)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if value is None and self._is_optional:
            return None
        if not self._branches(value):
            return self._encode(value, unknown)
        search = _SEARCH.get() or _Search()
        token = _SEARCH.set(search)
        try:
            return search.answer(functools.partial(self._encode, unknown=unknown), value, self)
        finally:
            _SEARCH.reset(token)

    def _branches(self, subject: object) -> bool:
        """Returns whether several alternatives may look inside a value."""
        return not self._is_optional and type(subject) not in _SCALARS

    def _encode(self, value: Any, unknown: Unknown) -> Any:
        errors = []
        for member in self._members:
            try:
                data = member.encode(value, unknown)
            except Mismatch as error:
                errors.append(error)
                continue
            if not self._is_optional and (reader := self._choose(data, is_strict=False).member) is not member:
                raise expected(f"a value that the union can tell from {reader.name}, as by a Literal field", value)
            return data
        raise self._mismatch(errors, value)

    def _choose(self, data: Any, is_strict: bool) -> _Fit:
        search = _SEARCH.get()
        if search is None or type(data) in _SCALARS:
            return self._best_fit(data, is_strict)
        return search.answer(functools.partial(self._best_fit, is_strict=is_strict), data, (self, is_strict))

    def _best_fit(self, data: Any, is_strict: bool) -> _Fit:
        errors, fits = [], []
        for member in self._members:
            found: Unknown = None if is_strict else {}
            try:
                value = member.decode(data, found)
            except Mismatch as error:
                errors.append(error)
                continue
            fit = _Fit(member, value, found)
            if not found:
                return fit
            # The members are ranked by their own fields first: nested objects may have grown too.
            own = len(found[id(value)][1]) if id(value) in found else 0
            fits.append(((own, sum(len(fields) for _, fields in found.values())), fit))
        if not fits:
            raise self._mismatch(errors, data)
        return min(fits, key=lambda ranked: ranked[0])[1]

    def _mismatch(self, errors: list[Mismatch], found: object) -> Mismatch:
        nested = [error for error in errors if error.path]
        return nested[0] if len(nested) == 1 else expected(self.name, found)


class Fields:
    """The named values of a dataclass, of an entity's state, or of a handler's arguments."""

    def __init__(self) -> None:
        self.hints: dict[str, Any] = {}
        self.codecs: dict[str, Codec] = {}
        # Each function returns a value that shares nothing mutable with an earlier one.
        self.defaults: dict[str, Callable[[], Any]] = {}

    def add(self, name: str, hint: Any, place: str, known: dict[type, Codec] | None = None) -> None:
        """Adds a field, or raises `TypeError` for an unsupported annotation."""
        try:
            self.hints[name], self.codecs[name] = hint, codec_for(hint, known)
        except TypeError as error:
            raise TypeError(f"{place}: {error}") from None

    def decode(self, data: Any, unknown: Unknown, owner: object = None) -> dict[str, Any]:
        """Returns a value for each field, and records the unknown fields as those of `owner`."""
        if type(data) is not dict:
            raise expected("an object", data)
        if not data.keys() <= self.codecs.keys():
            extra = {name: item for name, item in data.items() if name not in self.codecs}
            if unknown is None:
                raise self.unknown_field(next(iter(extra)))
            unknown[id(owner)] = owner, extra
        values = {}
        try:
            for name, codec in self.codecs.items():
                if name in data:
                    values[name] = codec.decode(data[name], unknown)
                elif name in self.defaults:
                    values[name] = self.defaults[name]()
                else:
                    raise Mismatch(f"missing, expected {codec.name}")
        except Mismatch as error:
            raise error.within(f".{name}") from None
        return values

    def encode(self, owner: object, unknown: Unknown) -> dict[str, Any]:
        """Returns the data for the attributes of an object, with the unknown fields that it was read with."""
        data = {}
        try:
            for name, codec in self.codecs.items():
                data[name] = codec.encode(getattr(owner, name), unknown)
        except Mismatch as error:
            raise error.within(f".{name}") from None
        if unknown and id(owner) in unknown:
            data.update(unknown[id(owner)][1])
        return data

    def unknown_field(self, name: str) -> Mismatch:
        """Returns the error for a name that is no field."""
        return Mismatch(f"unknown field, expected {' or '.join(self.codecs) or 'none'}", f".{name}")


def default_of(default: Any) -> Callable[[], Any] | None:
    """Returns what makes fresh copies of a default, which may be a `dataclasses.field`."""
    if isinstance(default, dataclasses.Field):
        factory = default.default_factory
        return default_of(default.default) if factory is dataclasses.MISSING else factory
    if default is dataclasses.MISSING:
        return None
    return (lambda: default) if type(default) in _SCALARS else functools.partial(copy.deepcopy, default)


class _Dataclass(Codec):
    def __init__(self, kind: type[Any], known: dict[type, Codec]) -> None:
        self._kind, self.name = kind, f"an object ({kind.__name__})"
        self._fields = Fields()
        self._not_in_init = [field.name for field in dataclasses.fields(kind) if not field.init]
        known[kind] = self
        hints = typing.get_type_hints(kind)
        for field in dataclasses.fields(kind):
            self._fields.add(field.name, hints[field.name], f"{kind.__name__}.{field.name}", known)
            if default := default_of(field):
                self._fields.defaults[field.name] = default
        try:
            inspect.signature(kind).bind(**dict.fromkeys(self._fields.codecs.keys() - self._not_in_init))
        except TypeError as error:
            raise TypeError(f"{kind.__name__}: expected a constructor that takes its fields: {error}") from None

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = object.__new__(self._kind)
        fields = self._fields.decode(data, unknown, value)
        later = {name: fields.pop(name) for name in self._not_in_init}
        try:
            value.__init__(**fields)
        except Exception as error:
            raise Mismatch(f"expected a valid {self._kind.__name__}: {message(error)}") from error
        for name, item in later.items():
            object.__setattr__(value, name, item)
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if type(value) is not self._kind:
            raise expected(f"an instance of {self._kind.__name__}", value)
        data = self._fields.encode(value, unknown)
        undeclared = getattr(value, "__dict__", {}).keys() - self._fields.codecs.keys()
        if undeclared or hasattr(value, "__post_init__"):
            # The object may have changed since its own validation, which the next reader repeats.
            reread = self.decode(data, {})
            # What the constructor or a cached property derives from the fields is not lost.
            for name in sorted(undeclared - getattr(reread, "__dict__", {}).keys()):
                if not isinstance(getattr(self._kind, name, None), functools.cached_property):
                    raise Mismatch(f"expected a field that {self._kind.__name__} declares", f".{name}")
        return data


class _Any(Codec):
    """Plain JSON data, which is read back as it was written."""

    name = "None, a bool, a number, a string, a list or a dict"

    def __init__(self) -> None:
        self._codecs = {**_SCALARS, list: _Array(list, self), dict: _Dict(STRING, self)}

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._codec(data).decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._codec(value).encode(value, unknown)

    def _codec(self, value: Any) -> Codec:
        for kind in type(value).__mro__:
            if kind in self._codecs:
                return self._codecs[kind]
        raise expected(self.name, value)


class _Inferred(_Any):
    """Writes any supported value by its own type. It is for output without an annotation, such as events."""

    name = "JSON data, a tuple, a set, an Enum or a dataclass"

    def __init__(self) -> None:
        super().__init__()
        self._codecs.update({kind: _Array(kind, self) for kind in (tuple, set, frozenset)})

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if isinstance(value, dict):
            keys = [self.encode(key, unknown) for key in value]
            value = dict(zip([str(key) if type(key) is int else key for key in keys], value.values()))
        return super().encode(value, unknown)

    def _codec(self, value: Any) -> Codec:
        kind = type(value)
        if kind not in self._codecs and (issubclass(kind, enum.Enum) or dataclasses.is_dataclass(kind)):
            return _codec_for_class(kind)
        return super()._codec(value)


NONE, INTEGER, STRING = _Exact(type(None), "null"), _Exact(int, "an integer"), _String()
_SCALARS: dict[type, Codec] = {
    type(None): NONE,
    bool: _Exact(bool, "a boolean"),
    int: INTEGER,
    float: _Float(),
    str: STRING,
}
ANY, INFERRED = _Any(), _Inferred()


def codec_for(hint: Any, known: dict[type, Codec] | None = None) -> Codec:
    """Returns the codec of an annotation, or raises `TypeError`.

    `known` has the one codec of each dataclass that was met so far, which lets dataclasses contain each other.
    """
    known = {} if known is None else known
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if hint is Any or hint is object:
        return ANY
    if hint is None:
        return NONE
    if kind is Annotated:
        return codec_for(arguments[0], known)
    if hasattr(hint, "__supertype__"):
        return codec_for(hint.__supertype__, known)
    if kind is Literal:
        return _Choice(arguments)
    if kind in _UNIONS:
        return _Union([codec_for(member, known) for member in arguments])
    if kind is tuple and arguments and arguments[-1] is not ...:
        return _Tuple([codec_for(item, known) for item in arguments])
    if kind in (list, tuple, set, frozenset):
        return _Array(kind, codec_for(arguments[0], known) if arguments else ANY)
    if kind is dict and len(arguments) in (0, 2):
        key, item = arguments or (str, Any)
        return _Dict(_key_codec(key), codec_for(item, known))
    if isinstance(hint, type) and not arguments:
        if hint in _SCALARS:
            return _SCALARS[hint]
        if issubclass(hint, enum.Enum):
            return _Choice(hint)
        if dataclasses.is_dataclass(hint):
            return known.get(hint) or _Dataclass(hint, known)
    if isinstance(hint, str):
        raise TypeError(f"Python before 3.11 can't resolve {hint!r} here: expected quotes around the whole annotation")
    raise TypeError(f"unsupported type {hint!r}: expected {_SUPPORTED}")


_codec_for_class: Callable[[type], Codec] = functools.lru_cache(maxsize=1024)(codec_for)


def _key_codec(hint: Any) -> Codec:
    codec = codec_for(hint)
    kinds = codec.kinds if isinstance(codec, _Choice) else None
    if codec in (STRING, ANY):
        return STRING
    if kinds == {str}:
        return codec
    if codec is INTEGER or kinds == {int}:
        return _Numeral(codec)
    raise TypeError(f"unsupported type of keys {hint!r}: expected str, int, or an Enum or Literal of either")
