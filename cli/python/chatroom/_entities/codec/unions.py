"""Chooses the alternative of a union that some data belongs to."""

from __future__ import annotations

import contextlib
import enum
import functools
import typing
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

from ..wire import Mismatch, expected
from . import trust
from .base import NO_SECRET, Codec, Schema, Schemas, Unknown
from .scalars import FLOAT, NONE, SCALARS

T = TypeVar("T")


def _copy(error: Mismatch) -> Mismatch:
    """Returns an error without the traceback, whose frames would keep an entity alive after its call."""
    return Mismatch(error.args[0], error.path)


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


class Union(Codec):
    """JSON has no tag for the alternative, so data belongs to the first one that knows most of its fields."""

    def __init__(self, members: list[Codec], has_checks: Callable[[], bool]) -> None:
        # Whether a member may have checks that `trust` overrules. That is known only once all codecs are built.
        self._has_checks = has_checks
        self._declared = members
        # A float accepts integers, and a Decimal all numbers. They must remain what they are if the union allows it.
        self._members = sorted(members, key=lambda member: (member.collation == "decimal", member is FLOAT))
        collations = {member.collation for member in members if member is not NONE}
        self.collation = collations.pop() if len(collations) == 1 else None
        self.is_optional = len(members) == 2 and NONE in members
        # What reads the scalars of an `Optional`, which leave nothing to choose.
        self._only = members[1 - members.index(NONE)] if self.is_optional else None
        self.name = " or ".join(member.name for member in members)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if data is None and self.is_optional:
            return None
        if self._only is not None and type(data) in SCALARS:
            try:
                return self._only.decode(data, unknown)
            except Mismatch as error:
                raise self._mismatch({self._only: error}, data) from None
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
        if value is None and self.is_optional:
            return None
        if not self._branches(value):
            return self._encode(value, unknown)
        search = _SEARCH.get() or _Search()
        token = _SEARCH.set(search)
        try:
            return search.answer(functools.partial(self._encode, unknown=unknown), value, self)
        finally:
            _SEARCH.reset(token)

    def schema(self, schemas: Schemas) -> Schema:
        return {"anyOf": [member.schema(schemas) for member in self._declared]}

    def _branches(self, subject: object) -> bool:
        """Returns whether several alternatives may look inside a value."""
        return not self.is_optional and type(subject) not in SCALARS

    def _encode(self, value: Any, unknown: Unknown) -> Any:
        errors = {}
        for member in self._members:
            try:
                data = member.encode(value, unknown)
            except Mismatch as error:
                errors[member] = _copy(error)
                continue
            if not self.is_optional and (reader := self._choose(data, is_strict=False).member) is not member:
                raise expected(f"a value that the union can tell from {reader.name}, as by a Literal field", value)
            return data
        raise self._mismatch(errors, value)

    def _choose(self, data: Any, is_strict: bool) -> _Fit:
        search = _SEARCH.get()
        if search is None or type(data) in SCALARS:
            return self._best_fit(data, is_strict)
        key = self, is_strict, trust.current()
        return search.answer(functools.partial(self._best_fit, is_strict=is_strict), data, key)

    def _best_fit(self, data: Any, is_strict: bool) -> _Fit:
        members = self._members
        if is_strict and self._branches(data) and self._has_checks():
            # A model ignores the fields that it does not know, so the first member that fits may lose some.
            with contextlib.suppress(Mismatch):
                if not (best := self._choose(data, is_strict=False)).unknown:
                    return best
                members = sorted(members, key=lambda member: member is not best.member)
        elif not self.is_optional and trust.current() is not trust.NONE and self._has_checks():
            # Only their checks may tell the alternatives apart.
            with contextlib.suppress(Mismatch):
                members = [trust.run(trust.NONE, self._choose, data, is_strict).member]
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
                return fit
            # The members are ranked by their own fields first: nested objects may have grown too.
            own = len(found[id(value)][1]) if id(value) in found else 0
            fits.append(((own, sum(len(fields) for _, fields in found.values())), fit))
        if not fits:
            raise self._mismatch(errors, data)
        return min(fits, key=lambda ranked: ranked[0])[1]

    def _mismatch(self, errors: dict[Codec, Mismatch], found: object) -> Mismatch:
        """Returns the error of the only member that has got as far as a field or a secret, or that a tag names."""
        nested = [error for error in errors.values() if error.path or error.args[0] == NO_SECRET]
        if len(nested) > 1 and isinstance(found, dict):
            tags = [(member.tags(), error) for member, error in errors.items()]
            for key in (key for key, item in found.items() if isinstance(item, (str, int, enum.Enum))):
                named = [error for tag, error in tags if found[key] in tag.get(key, ())]
                if len(named) == 1 and sum(key in tag for tag, _ in tags) > 1:
                    return _copy(named[0])
        return _copy(nested[0]) if len(nested) == 1 else expected(self.name, found)


class ChosenByPydantic(Union):
    """A union of models in a parameter. `whole` reads it as pydantic reads a model's field."""

    def __init__(self, union: Union, whole: Codec, *, is_tagged: bool) -> None:
        super().__init__(union._declared, union._has_checks)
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
