"""Reads and writes the fields of a stored object whose class has code of its own.

A field that the data has is taken as it is. The class's validation is asked only for the rest: a field that is missing
or has another type, as after a rename, and the attributes that are no fields. Whatever else it assigns is discarded.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from typing import Any

from ..wire import Mismatch, expected
from . import marks
from .base import Codec, Extra, Unknown
from .fields import GAPS, Deferred, Fields, note_gap
from .pairs import PLAIN, SERIALIZED, SHOWN, Pair, Site
from .parts import difference, snapshot
from .scalars import Choice
from .validation import DERIVING, LENIENT, RAW, Run, Stage, Validation

_ABSENT: Any = object()
# A field that no validator can read would otherwise be tried twice as often at each level above it.
_IS_REPAIRING = ContextVar("chatroom.is_repairing", default=False)


class Constructor:
    """Takes the place of `Validation` for a dataclass that pydantic does not know."""

    def __init__(self, kind: Any) -> None:
        self._kind = kind

    def run(self, _: Stage, run: Run) -> Any:
        twin, fields = object.__new__(self._kind), self._kind.__dataclass_fields__
        for name, item in run.given.items():
            object.__setattr__(twin, name, item)
        try:
            twin.__init__(**{name: item for name, item in run.given.items() if fields[name].init})
        except Exception:  # noqa: BLE001 (a check that has passed on input may fail later, for example as time passes)
            run.has_stopped = True
        return twin


def _field_of(owner: Any, name: str) -> Any:
    return owner.get(name, _ABSENT) if isinstance(owner, dict) else getattr(owner, name, _ABSENT)


class RestoredFields(Fields):
    """`keys` has the key under which each field is written, and `names` the field for each key that is read."""

    # Returns an object with these fields, for a serializer that is a method.
    make: Callable[[dict[str, Any]], Any]

    def __init__(self, validation: Validation | Constructor, keys: Mapping[str, str], names: Mapping[str, str]) -> None:
        super().__init__()
        self._validation, self.keys, self.names = validation, keys, names
        self._hooks = validation.hooks if isinstance(validation, Validation) else None
        self._parses = self._hooks is not None and self._hooks.parses
        self._supplies = self._hooks is None or self._hooks.validates or self._parses
        self.has_validators = self._supplies or bool(self._hooks and self._hooks.validated)
        self._parsed = self._hooks.parsed if self._hooks else set()
        self._pairs: dict[str, Pair] = {}

    def add_pair(self, name: str, plain: Codec, pair: Pair) -> None:
        self.codecs[name], self._pairs[name] = Deferred(plain), pair
        self.paired.update(key for key, field in self.names.items() if field == name)

    def decode(self, data: Any, unknown: Unknown, owner: object = None) -> dict[str, Any]:
        values, rest = self.restore(data, unknown, owner)
        return self.complete(values, rest, unknown, owner)

    def restore(self, data: Any, unknown: Unknown, owner: object) -> tuple[dict[str, Any], dict[str, Any]]:
        """Returns the fields that the data has or that validation supplies, and the rest of the data."""
        if type(data) is not dict:
            raise expected("an object", data)
        values, rest, errors = {}, {}, {}
        for key, item in (self._with_tags(data) if self.paired else data).items():
            if (name := self.names.get(key)) is None:
                rest[key] = item
                continue
            try:
                if name in self._parsed:
                    values[name] = self.decode_parsed(name, data, item, unknown)
                else:
                    values[name] = self.codecs[name].decode(item, unknown)
            except Mismatch as error:
                # Pydantic does not check defaults, as in `count: int = None`.
                if name in self.defaults and (default := self.defaults[name]()) == item:
                    values[name] = default
                elif self._may_repair(name):
                    errors[name] = type(error)(error.args[0], f".{name}{error.path}")
                else:
                    raise error.within(f".{name}") from None
        for name in self._pairs and [name for name in self._pairs if name in values]:
            try:
                site = self._site(name, values, lambda: self._without_tags(data), errors)
                values[name] = self._pairs[name].read(site, values[name], unknown)
            except Mismatch as error:
                raise error.within(f".{name}") from None
        is_incomplete = errors or (self._supplies and len(values) < len(self.codecs))
        if is_incomplete and self._repair(self._without_tags(data), values, rest, errors) and unknown is not None:
            # A union then prefers a member that fits the data as it is.
            unknown[id(owner)] = owner, Extra()
        return values, rest

    def decode_parsed(self, name: str, data: Any, item: Any, unknown: Unknown) -> Any:
        """Reads a field. If an object in it lacks something, this class's validators may know where that is."""
        codec, gaps = self.codecs[name], GAPS.get()
        found: Unknown = None if unknown is None else {}
        value = codec.decode(item, found)
        if (lacked := GAPS.get() - gaps) and not _IS_REPAIRING.get():
            try:
                others = dict.fromkeys(self.codecs.keys() - {name})
                twin = self._validation.run(RAW, Run(self._without_tags(data) if type(data) is dict else data, others))
            except Mismatch:
                if any(extra and extra.missing for _, extra in (found or {}).values()):
                    raise
            else:
                if (migrated := _field_of(twin, name)) != item:
                    GAPS.set(gaps)
                    again: Unknown = None if unknown is None else {}
                    other = codec.decode(migrated, again)
                    if GAPS.get() - gaps < lacked:
                        value, found = other, again
        if unknown is not None and found:
            unknown.update(found)
        return value

    def complete(self, values: dict[str, Any], rest: dict[str, Any], unknown: Unknown, owner: object) -> dict[str, Any]:
        """Returns all fields in their order, and records the unknown ones."""
        if rest:
            self._keep_unknown(rest, values, unknown, owner)
        if list(values) == list(self.codecs):
            return values
        for name, codec in self.codecs.items():
            if name not in values and name not in self.defaults and name not in self.optional:
                raise Mismatch(f"missing, expected {codec.name}", f".{name}")
        for _ in self.defaults.keys() - values.keys():
            note_gap()
        present = [name for name in self.codecs if name in values or name in self.defaults]
        return {name: values[name] if name in values else self.defaults[name]() for name in present}

    def _may_repair(self, name: str) -> bool:
        if self._hooks is None or _IS_REPAIRING.get():
            return False
        # Most such errors come from a union that tries its members.
        is_literal = isinstance(codec := self.codecs[name], Choice) and not codec.is_enum
        return self._parses or name in self._hooks.validated or not is_literal

    def _repair(
        self, data: dict[str, Any], values: dict[str, Any], rest: dict[str, Any], errors: dict[str, Mismatch]
    ) -> bool:
        """Adds what validation makes of the missing and the wrong fields, and returns whether that is anything."""
        missing = [name for name in self.codecs if name not in values and name not in errors]
        spared = [name for name in missing if name not in self._pairs]
        run, token = Run(data, snapshot(values), spared), _IS_REPAIRING.set(True)
        try:
            twin = self._validation.run(LENIENT, run)
        except Mismatch as failure:
            if errors:
                raise next(iter(errors.values())) from None
            if rest and self._parses:
                problem = f"missing, and the validation that may take it from {next(iter(rest))} has failed"
                raise Mismatch(f"{problem}: {failure}", f".{missing[0]}") from None
            return False
        finally:
            _IS_REPAIRING.reset(token)
        seen = run.seen if isinstance(run.seen, dict) else data
        moved = {name: item for key, item in seen.items() if (name := self.names.get(key)) in missing}
        supplied, count = {*moved, *getattr(twin, "model_fields_set", ())}, len(values)
        for name in (*errors, *missing):
            item = _field_of(twin, name)
            if name in spared and (name in moved or name in run.failed):
                item = self._moved(name, moved.get(name, item), _ABSENT if name in run.failed else item)
            is_default = name in self.defaults and not difference(item, self.defaults[name]())
            if item is not _ABSENT and (name in errors or name in supplied or not is_default):
                values[name] = item
        if moved:
            self._migrate(data, seen, values, rest)
        return len(values) > count

    def _moved(self, name: str, data: Any, validated: Any) -> Any:
        """Data from another field has been through validators already, so it needs them only if its type is wrong."""
        try:
            return self.codecs[name].decode(data, {})
        except Mismatch as error:
            if validated is _ABSENT:
                raise error.within(f".{name}") from None
        return validated

    def _migrate(
        self, data: dict[str, Any], seen: dict[str, Any], values: dict[str, Any], rest: dict[str, Any]
    ) -> None:
        """A validator that has supplied a field may have taken it from another one, or from part of one."""
        for key, item in data.items():
            name = self.names.get(key)
            if name is None and key not in seen:
                del rest[key]
            is_fixed = name in self._pairs or marks.has(key, marks.VERBATIM) or marks.IS_EXACT.get()
            if name is not None and not is_fixed and seen.get(key, item) != item:
                with contextlib.suppress(Mismatch):
                    values[name] = self.codecs[name].decode(seen[key], {})

    def derive(self, values: dict[str, Any], data: Any, *, is_reading: bool) -> tuple[Any, bool]:
        """Returns an object that the class's hooks have completed from these fields, and whether they ran to their end.

        A reader lets what they derive refer to the fields themselves, and puts back those that they change in place.
        """
        copies = snapshot(values)
        run = Run(self._without_tags(data) if type(data) is dict else {}, dict(values) if is_reading else copies)
        try:
            return self._validation.run(DERIVING, run), not run.has_stopped
        except Mismatch:
            return None, False
        finally:
            if is_reading:
                values.update({name: item for name, item in copies.items() if difference(item, values[name])})

    def encode(self, owner: Any, unknown: Unknown) -> dict[str, Any]:
        return self.finish(owner, super().encode(owner, unknown), unknown)

    def finish(self, owner: Any, data: dict[str, Any], unknown: Unknown) -> dict[str, Any]:
        """Writes the fields that have been left to their pairs, and adds the marks."""
        if not (self._pairs or self.is_marked):
            return data
        values = {name: item for name in self.codecs if (item := _field_of(owner, name)) is not _ABSENT}
        paired = [name for name in self._pairs if name in values]
        found = dict.fromkeys(self.keys.values(), marks.VERBATIM)

        def shown() -> dict[str, Any]:
            assert isinstance(self._validation, Validation)
            return {**data, **{self.keys[name]: self._validation.show(owner, name) for name in paired}}

        for name in paired:
            try:
                key, site = self.keys[name], self._site(name, values, shown, ())
                data[key], found[key] = self._pairs[name].write(site, values[name], unknown)
            except Mismatch as error:
                raise error.within(f".{name}") from None
        # A mark says for which data it was made.
        added = found if self.is_marked else {}
        return {marks.marked(key, added.get(key, 0), item): item for key, item in data.items()}

    def _without_tags(self, data: dict[str, Any]) -> dict[str, Any]:
        labels = PLAIN, SERIALIZED, SHOWN
        return {key: marks.untag(item, labels)[1] for key, item in data.items()}

    def _site(
        self, name: str, values: dict[str, Any], data: Callable[[], dict[str, Any]], wrong: Collection[str]
    ) -> Site:
        validation = self._validation
        assert isinstance(validation, Validation)

        def show(value: Any) -> Any:
            return validation.show(self.make({**values, name: value}), name)

        def parse(stage: Stage, item: Any) -> Any:
            given = {other: part for other, part in values.items() if other != name}
            if not stage.has_whole:
                required = dict.fromkeys(self.codecs.keys() - self.defaults.keys() - {name})
                run = Run({self.keys[name]: item}, {**required, **given})
            else:
                # A validator of the whole class may decrypt several fields at once.
                others = {key: part for key, part in data().items() if self.names.get(key) != name}
                copies = {other: snapshot(part) for other, part in given.items() if other not in self._pairs}
                run = Run({**others, self.keys[name]: item}, copies, {*self._pairs, *wrong} - {name})
            return _field_of(validation.run(stage, run), name)

        return Site(show, [(functools.partial(parse, stage), not stage.has_afters) for stage in validation.stages])
