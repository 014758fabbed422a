"""Chooses the alternative of a union that some data belongs to."""

from __future__ import annotations

import contextlib
import enum
import functools
import typing
from collections.abc import Callable, Collection, Sequence
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

from ..wire import Mismatch, expected
from . import marks
from .base import NO_SECRET, Codec, Convert, Schema, Schemas, Unknown
from .constraints import Violation
from .scalars import FLOAT, NONE, SCALARS, Choice, Flags
from .texts import split_suffix

T = TypeVar("T")


def _copy(error: Mismatch) -> Mismatch:
    """Returns an error without the traceback, whose frames would keep an entity alive after its call."""
    return type(error)(error.args[0], error.path)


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
                entry = subject, _copy(error)
            self._answers[key, id(subject)] = entry
        else:
            self.has_shared_answers = True
        if isinstance(entry[1], Mismatch):
            # Whoever catches an error extends its path.
            raise _copy(entry[1])
        return typing.cast(T, entry[1])


_SEARCH: ContextVar[_Search | None] = ContextVar("chatroom.search", default=None)


class _Fit(NamedTuple):
    """How an alternative of a union reads some data."""

    member: Codec
    value: Any
    unknown: Unknown
    # Whether an earlier member fits as well, but fails its checks.
    is_second: bool = False


class Union(Codec):
    """Data belongs to the first alternative that knows most of its fields. A value of another one gets a tag.

    `labels` has a name for each member, which is what a tag says. Output has no tags, and so no labels.
    `is_valid` tells whether data passes a member's checks. In older data, only those tell similar classes apart.
    """

    def __init__(
        self,
        members: list[Codec],
        has_checks: Callable[[], bool],
        labels: Sequence[str] = (),
        is_valid: Callable[[Codec, Any], bool] | None = None,
    ) -> None:
        # Whether a member may be a model. That is known only once all codecs are built.
        self._has_checks = has_checks
        self._is_valid = is_valid
        self.labels = dict(zip(labels, members))
        self._declared = members
        # A float accepts integers, and a Decimal all numbers. They must remain what they are if the union allows it.
        self._members = sorted(members, key=lambda member: (member.collation == "decimal", member is FLOAT))
        collations = {member.collation for member in members if member is not NONE}
        self.collation = collations.pop() if len(collations) == 1 else None
        self.is_optional = len(members) == 2 and NONE in members
        # An `Optional` leaves nothing to choose.
        self._only = members[1 - members.index(NONE)] if self.is_optional else None
        self.name = " or ".join(member.name for member in members)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if self._only is not None:
            return None if data is None else self._convert(self._only.decode, data, unknown)
        label, content = marks.untag(data, self.labels)
        if label is not None:
            return self.labels[label].decode(content, unknown)
        search = _SEARCH.get()
        if search is None and type(data) not in SCALARS:
            return self._decode_outermost(data, unknown)
        fit = self._choose(data, unknown is None)
        if search is not None and search.is_complete:
            return fit.member.decode(data, unknown)
        if unknown is not None and fit.unknown:
            unknown.update(fit.unknown)
        return fit.value

    def _convert(self, convert: Convert, subject: Any, unknown: Unknown) -> Any:
        try:
            return convert(subject, unknown)
        except Mismatch as error:
            if error.path or not any(error.args[0].startswith(f"expected {each.name}, ") for each in self._members):
                raise
        raise expected(self.name, subject)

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
        if self._only is not None:
            return None if value is None else self._convert(self._only.encode, value, unknown)
        if type(value) in SCALARS:
            return self._encode(value, unknown)
        search = _SEARCH.get() or _Search()
        token = _SEARCH.set(search)
        try:
            return search.answer(functools.partial(self._encode, unknown=unknown), value, self)
        finally:
            _SEARCH.reset(token)

    def passes(self, items: Collection[Any]) -> bool:
        return self._only is not None and self._only.passes([item for item in items if item is not None])

    def schema(self, schemas: Schemas) -> Schema:
        return {"anyOf": [member.schema(schemas) for member in self._declared]}

    def _encode(self, value: Any, unknown: Unknown) -> Any:
        errors, members = {}, self._members
        if self.labels and isinstance(value, enum.Enum):
            # A string or an integer would accept it too, and forget its class.
            members = sorted(members, key=lambda member: not isinstance(member, (Choice, Flags)))
        for member in members:
            try:
                data = member.encode(value, unknown)
            except Mismatch as error:
                errors[member] = _copy(error)
                continue
            if not self._needs_tag(member, value, data):
                return data
            for label in (label for label, other in self.labels.items() if other is member):
                try:
                    self._choose(tagged := marks.tagged(label, data), is_strict=False)
                except Mismatch:
                    return tagged
            reader = self._choose(data, is_strict=False).member
            raise expected(f"a value that the union can tell from {reader.name}, as by a Literal field", value)
        raise self._mismatch(errors, value)

    def _needs_tag(self, member: Codec, value: Any, data: Any) -> bool:
        if marks.untag(data, self.labels)[0] is not None:
            return True
        # A worker of 0.1.6 knows no zones, and might take such a date for a string.
        if self.labels and not isinstance(value, str) and split_suffix(data)[1]:
            return True
        # Output is for those who see only JSON, where a date and its text are the same.
        if not self.labels and type(data) is not dict:
            return False
        fit = self._choose(data, is_strict=False)
        return fit.is_second or (fit.member is not member and not _is_alike(fit.value, member, data))

    def _choose(self, data: Any, is_strict: bool) -> _Fit:
        search = _SEARCH.get()
        if search is None or type(data) in SCALARS:
            return self._best_fit(data, is_strict)
        key = self, is_strict
        return search.answer(functools.partial(self._best_fit, is_strict=is_strict), data, key)

    def _best_fit(self, data: Any, is_strict: bool) -> _Fit:
        members = self._members
        if is_strict and type(data) not in SCALARS and self._has_checks():
            # A model ignores the fields that it does not know, so the first member that fits may lose some.
            with contextlib.suppress(Mismatch):
                if not (best := self._choose(data, is_strict=False)).unknown:
                    return best
                members = sorted(members, key=lambda member: member is not best.member)
        errors, fits = {}, []
        for member in members:
            found: Unknown = None if is_strict else {}
            try:
                value = member.decode(data, found)
            except Mismatch as error:
                errors[member] = _copy(error)
                continue
            fit = _Fit(member, value, found)
            if not found:
                return self._valid_fit(fit, data)
            # The members are ranked by their own fields first: nested objects may have grown too.
            own = len(found[id(value)][1]) if id(value) in found else 0
            fits.append(((own, sum(len(fields) for _, fields in found.values())), fit))
        if not fits:
            raise self._mismatch(errors, data)
        return min(fits, key=lambda ranked: ranked[0])[1]

    def _valid_fit(self, first: _Fit, data: Any) -> _Fit:
        if self._is_valid is None or type(data) is not dict or marks.IS_EXACT.get() or first.member.tags():
            return first
        for member in self._members[self._members.index(first.member) + 1 :] if self._has_checks() else ():
            found: Unknown = {}
            with contextlib.suppress(Mismatch):
                value = member.decode(data, found)
                if not found and not self._is_valid(first.member, data) and self._is_valid(member, data):
                    return _Fit(member, value, found, is_second=True)
        return first

    def _mismatch(self, errors: dict[Codec, Mismatch], found: object) -> Mismatch:
        """Returns the error of the only member that has got as far as a field or a check, or that a Literal names."""
        nested = [
            error for error in errors.values() if error.path or error.args[0] == NO_SECRET or type(error) is Violation
        ]
        if len(nested) > 1 and isinstance(found, dict):
            tags = [(member.tags(), error) for member, error in errors.items()]
            for key in (key for key, item in found.items() if isinstance(item, (str, int, enum.Enum))):
                named = [error for tag, error in tags if found[key] in tag.get(key, ())]
                if len(named) == 1 and sum(key in tag for tag, _ in tags) > 1:
                    return _copy(named[0])
        return _copy(nested[0]) if len(nested) == 1 else expected(self.name, found)


def _is_alike(read: Any, member: Codec, data: Any) -> bool:
    """Returns whether two members read the same, as in `Literal["a"] | str`."""
    return type(data) in SCALARS and type(value := member.decode(data, {})) is type(read) and bool(value == read)


class ChosenByPydantic(Union):
    """A union of models in a parameter. `whole` reads it as pydantic reads a model's field."""

    def __init__(self, union: Union, whole: Codec, *, is_tagged: bool) -> None:
        super().__init__(union._declared, union._has_checks, list(union.labels))
        self._whole, self._is_tagged = whole, is_tagged

    def decode(self, data: Any, unknown: Unknown) -> Any:
        try:
            value = self._whole.decode(data, unknown)
        except Mismatch as error:
            if not self._is_tagged or self._needs_no_tag(data):
                return super().decode(data, unknown)
            if error.path:
                # The tag is valid, and its member's own error is more precise.
                super().decode(data, unknown)
            raise
        # Other types have rules of their own.
        return value if _has_only_models(value) else super().decode(data, unknown)

    def _needs_no_tag(self, data: Any) -> bool:
        """Returns whether the data is of a member whose fields never hold its tag, so that typed code can't send one."""
        try:
            written = self.encode(super().decode(data, {}), None)
        except Mismatch:
            return False
        with contextlib.suppress(Mismatch):
            self._whole.decode(written, {})
            return False
        return True


def _has_only_models(value: object) -> bool:
    items = list(value.values()) if type(value) is dict else value if type(value) is list else []
    return hasattr(type(value), "model_fields") or (bool(items) and all(map(_has_only_models, items)))
