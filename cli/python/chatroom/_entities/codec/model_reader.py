"""Decodes pydantic types. Input follows pydantic's rules, and data written by the default mode follows its marks."""

from __future__ import annotations

import contextlib
import contextvars
import copy
import functools
import itertools
from collections.abc import Callable
from typing import Any

from .. import wire
from ..wire import Mismatch
from . import changes, history, marks, trust
from .adapters import DUMP_OPTIONS, checking, dump, pydantic
from .base import Codec
from .core_schemas import NO_HOOKS, core
from .items import serializing
from .parts import changed_fields, difference, layout_of, rewrite
from .scalars import SCALARS, Number
from .validators import Skipped, Validators

_COPIED = frozenset([dict, list, Number])

# Returns the codec for the type of a model's field, without the field's validators and serializers.
Bare = Callable[[type, str], Codec]


class ModelReader:
    """`exact` returns a codec that reads the type without running the application's code."""

    def __init__(self, name: str, adapter: Any, bare: Bare, exact: Callable[[], Codec]) -> None:
        self._name = name
        self._adapter = adapter
        self._bare = bare
        self._exact = functools.cache(exact)
        self.validators = Validators(adapter.core_schema, self._read_model)

    def read_input(self, data: Any, *, is_open: bool = False) -> Any:
        with checking(self._name):
            value = _validate(self._validate_json, data, is_open)
            if (exact := rewrite(value, data, _keep_digits, leaf=Number)) != data:
                value = _validate(self._validate_json, exact, is_open)
            rewrite(value, data, _unset_defaults)
            if self.validators.has_validators:
                history.snapshot(value)
            return value

    def read(self, data: Any, *, is_open: bool = False) -> Any:
        with checking(self._name):
            value = self._read(data, is_open)
            # An agent or an import may spell a decimal as a number.
            may_have_digits = self.validators.has_decimals or trust.current() is trust.ACCEPTED
            if may_have_digits and (exact := rewrite(value, data, _keep_digits, leaf=Number)) != data:
                try:
                    return self._read(exact, is_open)
                except ValueError:
                    if trust.current() is trust.ACCEPTED:
                        raise
                    # Only the nearest float meets a constraint, as with 19.989999999999998 and two decimal places.
                    changes.replaced(type(value).__name__)
            return value

    def _read(self, data: Any, is_open: bool) -> Any:
        validators = self.validators
        first = self._validate_plain if validators.is_plain else self._validate_marked
        # The lenient validator would convert types that a strict model refuses.
        is_lenient = validators.has_validators or validators.reads_clock or not validators.is_strict
        if is_lenient and trust.current() is not trust.NONE:
            with contextlib.suppress(Exception):
                return _validate(first, data, is_open)
            first = functools.partial(self._validate_marked, is_lenient=True)
        try:
            return _validate(first, data, is_open)
        except Exception as error:
            # Pydantic has a few rules that hold only for JSON text.
            with contextlib.suppress(Exception):
                return _validate(self._validate_plain, data, is_open)
            if validators.has_validators and not validators.code.pairs() and trust.overrules(error):
                # Such as a `PlainValidator` or an `__init__`, without which pydantic can't go on.
                with contextlib.suppress(Mismatch, TypeError):
                    return self._exact().decode(data, {} if is_open else None)
            raise

    def _validate_json(self, data: Any, **options: Any) -> Any:
        return self._adapter.validate_json(wire.spell(data), **options)

    def _validate_plain(self, data: Any, **options: Any) -> Any:
        """Without validators, each instance is where its data is, and needs no hook."""
        value = self._validate_json(data, **options)
        if marks.Key.exists:
            rewrite(value, data, self._apply_marks)
        return value

    def _apply_marks(self, value: Any, data: Any) -> Any:
        if type(data) is dict and (layout := layout_of(type(value))) and layout.is_model:
            _restore(value, data, self._verbatim(type(value), data))
        return data

    def _validate_marked(self, data: Any, *, is_lenient: bool = False, **options: Any) -> Any:
        return self.validators.validate(_copy(data), is_lenient=is_lenient, **options)

    def _read_model(self, kind: Any, data: Any, validate: Callable[[Any], Any]) -> Any:
        has_marks = type(data) is dict and marks.Key in map(type, data)
        verbatim = self._verbatim(kind, data) if has_marks else {}
        marked = set(verbatim)
        value = self._validate_model(kind, validate, data, verbatim)
        parsed = verbatim.keys() - marked
        is_root = layout_of(kind).is_root
        if not isinstance(value, kind) or isinstance(data, kind) or not (is_root or type(data) is dict):
            return value
        # A root has no key that could bear a mark.
        if self.validators.has_validators and (is_root or trust.current() is trust.STORED):
            verbatim.update(self._unconverted(value, data, functools.partial(self._validate_model, kind, validate)))
        if has_marks or verbatim:
            _restore(value, {} if is_root else data, verbatim)
        if self.validators.has_validators or verbatim:
            history.begin(value, verbatim.keys() - parsed)
        return value

    def _verbatim(self, kind: Any, data: Any) -> dict[str, Any]:
        """Returns the values of the verbatim fields, unless one has an earlier type, which a validator migrates."""
        values = {}
        if type(data) is dict and marks.Key in map(type, data) and not (layout := layout_of(kind)).is_root:
            for key, item in data.items():
                if marks.has(key, marks.VERBATIM) and (name := layout.names.get(key)):
                    with contextlib.suppress(Mismatch):
                        values[name] = self._bare(kind, name).decode(item, {})
        return values

    def _validate_model(self, kind: Any, validate: Callable[[Any], Any], data: Any, verbatim: Any = None) -> Any:
        """Validates the data of one model, apart from the fields that are unset or already converted."""
        # A validator may change its argument.
        given = _copy(data) if self.validators.has_validators else data
        if type(data) is not dict or marks.Key not in map(type, data) or (layout := layout_of(kind)).is_root:
            return validate(given)
        verbatim = self._verbatim(kind, data) if verbatim is None else verbatim
        unset = [key for key in marks.unset_keys(data) if not _validates_default(kind, layout.names.get(key))]

        def skipped(key: str) -> str:
            name = layout.names.get(key)
            if name not in verbatim and not (name and (key in unset or marks.has(key, marks.PARSED))):
                return key
            new = Skipped(key)
            new.name, new.item, new.make = name, data[key], None
            if name in verbatim:
                new.make = functools.partial(history.snapshot, verbatim[name])
            elif marks.has(key, marks.PARSED):
                new.keep = lambda part: verbatim.update({name: history.snapshot(part)})
            else:
                new.make = functools.partial(self._default, kind, name, data[key])
            return new

        return validate({skipped(key): item for key, item in given.items()})

    def _default(self, kind: Any, name: str, item: Any) -> Any:
        """Returns the value of an unset field, unless it may have been changed in place, or need its parser."""
        is_serialized = name in self.validators.code.models.get(kind, NO_HOOKS).serialized
        default = _constant_default(kind, name)
        with contextlib.suppress(ValueError):
            if (item is None or not is_serialized) and core().to_jsonable_python(default) == item:
                return copy.deepcopy(default)
        if is_serialized or type(item) not in SCALARS:
            raise Mismatch("expected the default")
        return self._bare(kind, name).decode(item, {})

    def _unconverted(self, value: Any, data: Any, validate: Callable[[Any], Any]) -> dict[str, Any]:
        """Returns the stored values of unmarked fields that validation has converted, and reports other changes."""
        try:
            if serializing(value.__pydantic_serializer__.to_python, value, mode="json", **DUMP_OPTIONS) == data:
                return {}
            written = _dump(value)
        except ValueError:
            return {}
        kind, layout = type(value), layout_of(type(value))
        given, once = _by_name(kind, data), _by_name(kind, written)
        marked = [] if layout.is_root else [key for key in data if marks.has(key, marks.VERBATIM | marks.PARSED)]
        changed = [name for name in once if once[name] != given.get(name, once[name])]
        changed = [name for name in changed if layout.keys[name] not in marked]
        # A migration may have moved a verbatim field.
        moved = [data[key] for key in marked if key not in layout.names]
        if not changed and not moved:
            return {}
        serialized = self.validators.code.models.get(kind, NO_HOOKS).serialized
        values = {}
        for name, item in _converted_twice(value, given, written, changed, moved, validate).items():
            with contextlib.suppress(ValueError):
                part = self._bare(kind, name).decode(item, {})
                # Otherwise the data needs its parser.
                if name not in serialized or _by_name(kind, _dump(value.model_copy(update={name: part})))[name] == item:
                    values[name] = part
        for name in changed if trust.current() is trust.STORED else ():
            if name not in values and self._is_replaced(value, name, given[name], once[name], name in serialized):
                changes.replaced(f"{kind.__name__}.{name}")
        return values

    def _is_replaced(self, value: Any, name: str, stored: Any, written: Any, is_serialized: bool) -> bool:
        """Returns whether a field that is no longer written as it was stored has another value."""
        part = getattr(value, name)
        # The models within report their own fields.
        if rewrite(part, stored, _without_models) == rewrite(part, written, _without_models):
            return False
        try:
            if not difference(self._bare(type(value), name).decode(stored, {}), part):
                return False
        except Mismatch:
            # A validator has migrated an earlier type, or parsed what the serializer wrote.
            if not is_serialized:
                return False
        # A cipher may write the same value differently each time.
        return not is_serialized or _by_name(type(value), _dump(value)).get(name) == written


def _dump(model: Any) -> Any:
    return dump(model.__pydantic_serializer__, model)


def _by_name(kind: type, data: Any) -> dict[str, Any]:
    if (layout := layout_of(kind)).is_root:
        return {"root": data}
    return {layout.names[key]: data[key] for key in data if key in layout.names} if type(data) is dict else {}


def _without_models(part: Any, data: Any) -> Any:
    return None if hasattr(type(part), "model_fields") else data


def _converted_twice(
    value: Any, given: dict[str, Any], written: Any, changed: list[str], moved: list[Any], validate: Callable[..., Any]
) -> dict[str, Any]:
    """Returns the data of the fields that every validation changes anew. A migration changes them once."""
    layout, once = layout_of(type(value)), _by_name(type(value), written)
    # Asking the same of the models within at each level would take exponential time.
    level = trust.current() if any(type(given[name]) in (dict, list) for name in changed) else trust.ACCEPTED
    if not layout.is_root and type(written) is dict:
        # An excluded field may be required.
        written = {**{layout.keys[name]: item for name, item in given.items()}, **written}
    try:
        again = contextvars.copy_context().run(trust.run, level, validate, written)
        twice = _by_name(type(value), _dump(again))
    except Exception:  # noqa: BLE001 (validators need not expect their own output)
        # They have converted it beyond its constraints, or a mask violates those.
        return {name: given[name] for name in changed}
    unstable = [name for name in changed_fields(value, again, once) if twice.get(name) != once[name]]
    converted = {name: given[name] for name in unstable if name in changed}
    for name, item in itertools.product([name for name in unstable if name not in given], moved):
        with contextlib.suppress(Exception):
            if not changed_fields(value, validate({**written, layout.keys[name]: item}), [name]):
                converted[name] = item
    return converted


def _restore(value: Any, data: dict[str, Any], verbatim: dict[str, Any]) -> None:
    """Undoes what validation has done to the verbatim fields, and to the set of fields that were given."""
    names = layout_of(type(value)).names
    vars(value).update(verbatim)
    value.__pydantic_fields_set__.update(verbatim)
    value.__pydantic_fields_set__.difference_update(map(names.get, marks.unset_keys(data)))


def _constant_default(kind: Any, name: str) -> Any:
    field = kind.model_fields[name]
    return field.default_factory() if field.default_factory in (list, dict, set) else field.default


def _validates_default(kind: Any, name: str | None) -> bool:
    own = getattr(kind.model_fields.get(name), "validate_default", None)
    return bool(kind.model_config.get("validate_default") if own is None else own)


def _validate(validate: Callable[..., Any], data: Any, is_open: bool) -> Any:
    try:
        return validate(data)
    except pydantic().ValidationError as error:
        if not is_open or all(each["type"] != "extra_forbidden" for each in error.errors()):
            raise
    # Newer code has added a field to a model that forbids further ones. This needs pydantic 2.12.
    return validate(data, extra="ignore")


def _copy(data: Any) -> Any:
    if type(data) is dict:
        return {key: _copy(item) if type(item) in _COPIED else item for key, item in data.items()}
    if type(data) is list:
        return [_copy(item) for item in data]
    return float(data) if type(data) is Number else data


def _keep_digits(part: Any, data: Any) -> Any:
    if type(data) is list and isinstance(part, (set, frozenset)) and len(set(map(type, part))) == 1:
        return [_keep_digits(next(iter(part)), item) for item in data]
    return data.text if type(data) is Number and type(part).__name__ == "Decimal" else data


def _defaults(part: Any, data: Any) -> dict[str, str]:
    """Returns the keys and names of the fields that are marked as unset, if leaving them out would say the same."""
    if not (type(data) is dict and (layout := layout_of(type(part))) and layout.is_model):
        return {}
    unset = {key: layout.names[key] for key in data if marks.has(key, marks.UNSET) and key in layout.names}
    return {key: name for key, name in unset.items() if getattr(part, name) == _constant_default(type(part), name)}


def _unset_defaults(part: Any, data: Any) -> Any:
    for name in _defaults(part, data).values():
        part.model_fields_set.discard(name)
    return data


def without_defaults(value: Any, data: Any) -> Any:
    """Returns the data of a value without the fields that its models fill in again."""

    def drop(part: Any, data: Any) -> Any:
        keys = _defaults(part, data)
        return {key: item for key, item in data.items() if key not in keys} if keys else data

    return rewrite(value, data, drop)
