"""Reads pydantic's types: input by pydantic's rules, and other data as it was written."""

from __future__ import annotations

import contextlib
import contextvars
import itertools
from collections.abc import Callable
from typing import Any

from .. import wire
from ..wire import Mismatch
from . import marks, trust
from .adapters import DUMP_OPTIONS, checking, dump, pydantic
from .base import Codec
from .parts import changed_fields, difference, layout_of, rewrite
from .scalars import Number
from .validators import Validators

_COPIED = frozenset([dict, list, Number])


class StoredFields(set[str]):
    """The `model_fields_set` of a model that was read, which copies of the model inherit.

    Whatever its validators change in such a model was assigned since, and has not been through them.
    """

    # What they made of each verbatim field.
    discarded: dict[str, Any]

    def has_discarded(self, name: str, part: Any) -> bool:
        return name in self.discarded and not difference(self.discarded[name], part)

    def __repr__(self) -> str:
        return repr(set(self))


class ModelReader:
    def __init__(self, name: str, adapter: Any, bare: Callable[[type, str], Codec]) -> None:
        self._name = name
        self._adapter = adapter
        self._bare = bare
        self.validators = Validators(adapter.core_schema, self._read_model)

    def read_input(self, data: Any, *, is_open: bool = False) -> Any:
        with checking(self._name):
            value = _validate(self._validate_json, data, is_open)
            if (exact := rewrite(value, data, _keep_digits, leaf=Number)) != data:
                value = _validate(self._validate_json, exact, is_open)
            rewrite(value, data, _unset_defaults)
            return value

    def read(self, data: Any, *, is_open: bool = False) -> Any:
        with checking(self._name):
            value = self._read(data, is_open)
            # An agent may spell a decimal as a number.
            if trust.current() is trust.ACCEPTED and (exact := rewrite(value, data, _keep_digits, leaf=Number)) != data:
                return self._read(exact, is_open)
            return value

    def _read(self, data: Any, is_open: bool) -> Any:
        try:
            return _validate(self._validate_plain if self.validators.is_plain else self._validate_marked, data, is_open)
        except ValueError:
            if trust.current() is not trust.NONE and (self.validators.has_validators or self.validators.reads_clock):
                with contextlib.suppress(ValueError):
                    return _validate(self._validate_marked, data, is_open, is_lenient=True)
        # Pydantic has a few rules that hold only for JSON text. Otherwise this raises the error as it words it.
        return _validate(self._validate_plain, data, is_open)

    def _validate_json(self, data: Any, **options: Any) -> Any:
        return self._adapter.validate_json(wire.spell(data), **options)

    def _validate_plain(self, data: Any, **options: Any) -> Any:
        """Without validators, each instance is where its data is, and needs no hook."""
        value = self._validate_json(data, **options)
        if marks.Key.exists:
            rewrite(value, data, self._apply_marks)
        return value

    def _validate_marked(self, data: Any, **options: Any) -> Any:
        return self.validators.validate(_copy(data), **options)

    def _read_model(self, kind: Any, data: Any, validate: Callable[[Any], Any]) -> Any:
        # A validator may change its argument.
        value = validate(_copy(data) if self.validators.has_validators else data)
        is_root = layout_of(kind).is_root
        if not isinstance(value, kind) or isinstance(data, kind) or not (is_root or type(data) is dict):
            return value
        if self.validators.has_validators:
            stored = StoredFields(value.model_fields_set)
            stored.discarded = {}
            object.__setattr__(value, "__pydantic_fields_set__", stored)
            # A root has no key that could bear a mark.
            if is_root or trust.current() is trust.STORED:
                for name, item in _converted_twice(value, data, validate).items():
                    self._restore(value, name, item)
        if not is_root:
            self._apply_marks(value, data)
        return value

    def _apply_marks(self, value: Any, data: Any) -> Any:
        if type(data) is dict and (layout := layout_of(type(value))) and layout.is_model:
            for key in data:
                if type(key) is marks.Key and (name := layout.names.get(key)):
                    if key.marks & marks.UNSET and key.item == data[key]:
                        value.__pydantic_fields_set__.discard(name)
                    if key.marks & marks.VERBATIM:
                        self._restore(value, name, data[key])
                        if not key.marks & marks.UNSET:
                            value.__pydantic_fields_set__.add(name)
        return data

    def _restore(self, value: Any, name: str, item: Any) -> None:
        """Sets a field to its data, unless that has an earlier type, from which a validator has migrated it."""
        with contextlib.suppress(Mismatch):
            part = self._bare(type(value), name).decode(item, {})
            if isinstance(value.model_fields_set, StoredFields):
                value.model_fields_set.discarded.setdefault(name, getattr(value, name))
            vars(value)[name] = part


def _converted_twice(value: Any, data: Any, validate: Callable[[Any], Any]) -> dict[str, Any]:
    """Returns the data of the unmarked fields that every validation changes anew. A migration changes them once."""
    with contextlib.suppress(ValueError):
        if value.__pydantic_serializer__.to_python(value, mode="json", **DUMP_OPTIONS) == data:
            return {}
    layout = layout_of(type(value))

    def by_name(whole: Any) -> dict[str, Any]:
        if layout.is_root:
            return {"root": whole}
        return {layout.names[key]: whole[key] for key in whole if key in layout.names} if type(whole) is dict else {}

    try:
        written = dump(value.__pydantic_serializer__, value)
    except ValueError:
        return {}
    given = by_name(data)
    once = by_name(written)
    verbatim = [] if layout.is_root else [key for key in data if marks.has(key, marks.VERBATIM)]
    changed = [name for name in once if name in given and once[name] != given[name]]
    changed = [name for name in changed if layout.keys[name] not in verbatim]
    # A migration may have moved a verbatim field.
    moved = [data[key] for key in verbatim if key not in layout.names]
    if not changed and not moved:
        return {}
    # Asking the same of the models within at each level would take exponential time.
    level = trust.current() if any(type(given[name]) in (dict, list) for name in changed) else trust.ACCEPTED
    if not layout.is_root and type(written) is dict:
        # An excluded field may be required.
        written = {**{layout.keys[name]: item for name, item in given.items()}, **written}
    try:
        again = contextvars.copy_context().run(trust.run, level, validate, _copy(written))
        twice = by_name(dump(value.__pydantic_serializer__, again))
    except Exception:  # noqa: BLE001 (validators need not expect their own output)
        # They have converted it beyond its constraints, or a mask violates those.
        return {name: given[name] for name in changed}
    unstable = [name for name in changed_fields(value, again, once) if twice.get(name) != once[name]]
    converted = {name: given[name] for name in unstable if name in changed}
    for name, item in itertools.product([name for name in unstable if name not in given], moved):
        with contextlib.suppress(Exception):
            if not changed_fields(value, validate(_copy({**written, layout.keys[name]: item})), [name]):
                converted[name] = item
    return converted


def _validate(validate: Callable[..., Any], data: Any, is_open: bool, **options: Any) -> Any:
    try:
        return validate(data, **options)
    except pydantic().ValidationError as error:
        if not is_open or all(each["type"] != "extra_forbidden" for each in error.errors()):
            raise
    # Newer code has added a field to a model that forbids further ones. This needs pydantic 2.12.
    return validate(data, extra="ignore", **options)


def _copy(data: Any) -> Any:
    if type(data) is dict:
        return {key: _copy(item) if type(item) in _COPIED else item for key, item in data.items()}
    if type(data) is list:
        return [_copy(item) for item in data]
    return float(data) if type(data) is Number else data


def _keep_digits(part: Any, data: Any) -> Any:
    return data.text if type(data) is Number and type(part).__name__ == "Decimal" else data


def _unset_defaults(part: Any, data: Any) -> Any:
    """Believes the marks of input only where leaving the field out would have said the same."""
    if type(data) is dict and (layout := layout_of(type(part))) and layout.is_model:
        for name in [layout.names[key] for key in data if marks.has(key, marks.UNSET) and key in layout.names]:
            field = type(part).model_fields[name]
            default = field.default_factory() if field.default_factory in (list, dict, set) else field.default
            if getattr(part, name) == default:
                part.model_fields_set.discard(name)
    return data
