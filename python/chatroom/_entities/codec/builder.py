"""Finds the codec for an annotation."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import enum
import functools
import typing
from collections import abc
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

from .. import hints
from ..wire import Mismatch
from . import declarations, records
from .adapters import adapter_for, is_converter, is_pydantic_type, pydantic
from .base import Codec, Role, Schema, Schemas, Unknown
from .constraints import Limited, Normalized, Validated, has_constraints, is_parser, limits_of
from .containers import ANY, Array, Defaulting, Dict, Spelled, Tuple
from .core_schemas import Hooks, classes_of, hooks_of, nodes_of, validates
from .declarations import ARRAYS, DICTS, outline_of
from .fields import Deferred, Fields, ShownFields, default_of
from .iterables import use_lists_in
from .models import Model, Output
from .pairs import Pair, Paired
from .restoring import Constructor, RestoredFields
from .scalars import FLOAT, NONE, SCALARS, STRING, Choice, Flags
from .stored_models import Atom, Binary, StoredModel
from .texts import text_codec
from .unions import ChosenByPydantic, Union
from .validation import Validation

_SUPPORTED = (
    "None, bool, int, float, str, bytes, Decimal, UUID, a date, time or duration, Literal, an Enum, a dataclass, "
    "TypedDict, NamedTuple, a pydantic model, list, tuple, set, dict, a union or Any"
)


class _Recursion(Codec):
    """Stands for an alias within its own value."""

    target: Codec

    def __init__(self, title: str, identity: object) -> None:
        self.name = title
        self._identity = identity

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self.target.decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self.target.encode(value, unknown)

    def schema(self, schemas: Schemas) -> Schema:
        return schemas.refer(self._identity, self.name, lambda: self.target.schema(schemas))


class _Scope(NamedTuple):
    """Where the builder is."""

    # The field's default, the validators of its class that follow its constraints, and whether a hook may assign it.
    default: Callable[[], Any] | None = None
    later: Sequence[Any] = ()
    is_assigned: bool = False
    # The model at whose fields it is, and its configuration. Their data is as pydantic writes it.
    model: Any = None
    config: dict[str, Any] | None = None
    # The constraints that the model puts on each string.
    lengths: Sequence[Any] = ()
    # Whether the field's class stores it through its serializer, and whether `in_clear` names a field around it.
    is_paired: bool = False
    in_clear: bool = False
    # Whether it is at the fields of a dataclass of pydantic, whose constructor runs their validators.
    is_validated_later: bool = False
    # Whether it is within a type whose validator sees the input first, and may supply a missing tag.
    is_parsed: bool = False


_NEW_FIELD = {"later": (), "is_assigned": False, "is_paired": False}


class Builder:
    """Makes codecs. It makes only one for each class and alias, which lets those contain each other.

    `in_clear` names the fields that are stored by their types even if they have a serializer and a validator.
    `unbound` is the codec for a type variable that has no value.
    With `reads_output`, a field may be as its serializer has written it. With `is_partial`, it may be excluded.
    """

    def __init__(
        self,
        role: Role = Role.STORED,
        in_clear: Sequence[str] = (),
        *,
        unbound: Codec = ANY,
        reads_output: bool = False,
        is_partial: bool = False,
    ) -> None:
        self._is_partial = is_partial
        self._role, self._in_clear, self._unbound, self._reads_output = role, in_clear, unbound, reads_output
        self._is_stored = role in (Role.STORED, Role.CLIENT)
        self._scope = _Scope()
        self._known: dict[object, Codec] = {}
        self._records: list[records.Record] = []
        self._aliases: dict[type, dict[str, str]] = {}
        self._models = 0
        # Whether some codec so far has a model, a check or a hook, and so depends on its role.
        self.has_checks = False
        # Whether a writer checks constraints.
        self.has_constraints = False
        # Whether one is for a `Decimal`, which needs all digits of a number.
        self.has_decimals = False
        # Whether output may say less than stored data, even without checks.
        self.has_details = False
        # Whether output has a serializer, or leaves out a field.
        self.hides = False
        # Whether a reader must run some of the application's code, to decrypt a field or to derive an attribute.
        self.needs_validators = False

    def known_dataclasses(self) -> list[type]:
        """Returns those that were met so far."""
        return [record.kind for record in self._records if isinstance(record, records.Dataclass)]

    def mark_fields(self) -> None:
        """Lets the codecs so far mark each field that a validator might change."""
        for record in self._records:
            record.fields.is_marked = isinstance(record.fields, RestoredFields) and record.fields.has_validators

    @contextlib.contextmanager
    def _within(self, **changes: Any) -> abc.Iterator[None]:
        outer, self._scope = self._scope, self._scope._replace(**changes)
        try:
            yield
        finally:
            self._scope = outer

    def field(self, hint: Any, place: str, default: Any = dataclasses.MISSING, **scope: Any) -> Codec:
        """Returns the codec of a field or a parameter, or raises a `TypeError` that names its place."""
        given = default.default if isinstance(default, dataclasses.Field) else default
        hint = Annotated[hint, given] if hints.is_pydantic_field(given) else hint
        hint = hint if self._role is Role.INPUT else declarations.without_options(hint)
        try:
            in_clear = self._scope.in_clear or place in self._in_clear
            with self._within(**{**_NEW_FIELD, "default": default_of(default), "in_clear": in_clear, **scope}):
                return self._paired(self.codec(hint), hint, place)
        except TypeError as error:
            raise TypeError(f"{place}: {error}") from None

    def _paired(self, plain: Codec, hint: Any, place: str, *, may_be_bare: bool = False) -> Codec:
        """Heeds a serializer and a validator in the annotation of a field, unless its class does."""
        if self._role is not Role.STORED or self._scope.is_paired or isinstance(plain, Atom):
            return plain
        hooks = declarations.hooks_in(hint, list(declarations.metadata_in(hint)))
        if hooks is None or not hooks.validates:
            return plain
        self.has_checks = True
        pair = Pair(plain, place, self._scope.in_clear, may_be_bare=may_be_bare or self._reads_output)
        return Paired(plain, pair, Validation(hooks, {}, self._read_model).whole_site())

    def _read_model(self, kind: Any, data: Any, unknown: Unknown) -> Any:
        try:
            return (self._known.get(kind) or Builder().codec(kind)).decode(data, unknown)
        except TypeError as error:
            raise Mismatch(str(error)) from None

    def codec(self, hint: Any) -> Codec:
        """Returns the codec of an annotation, or raises `TypeError`."""
        if (config := self._scope.config) is None:
            return self._codec(hint)
        hint = declarations.resolved(hint, self._scope.model)
        as_values = bool(config.get("use_enum_values"))
        if as_values and typing.get_origin(hint) is Literal:
            return Choice(typing.get_args(hint), as_values=True)
        if hint is str and self._role is Role.STORED:
            return self._limited(STRING, str, self._scope.lengths, ())
        if hint in (bytes, bytearray):
            return Binary(self._pydantic_type(hint), hint)
        if hint is timedelta or (as_values and isinstance(hint, enum.EnumMeta)):
            return self._pydantic_type(hint)
        known = dict(self._known)
        try:
            return self._codec(hint)
        except TypeError as error:
            # The codecs that were begun meanwhile lack fields.
            self._known = known
            try:
                return self._pydantic_type(hint)
            except TypeError:
                raise error from None

    def _codec(self, hint: Any) -> Codec:
        kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
        if hint is Any or hint is object:
            return ANY
        if hint is None:
            return NONE
        if kind is Annotated:
            return self._annotated(hint, arguments[0], arguments[1:])
        if hints.qualifiers(hint):
            return self.codec(arguments[0])
        if hasattr(hint, "__supertype__"):
            return self.codec(hint.__supertype__)
        if isinstance(hint, TypeVar):
            return self._unbound
        if kind is Literal:
            return Choice(arguments)
        if kind in hints.UNIONS:
            return self._union(hint, arguments)
        if hints.is_alias(kind):
            return self._alias(hint)
        if isinstance(kind, type) and (codec := self._container(kind, arguments) or self._class(hint, kind)):
            return codec
        if isinstance(hint, str):
            problem = f"Python before 3.11 can't resolve {hint!r} here"
            raise TypeError(f"{problem}: expected quotes around the whole annotation")
        raise TypeError(getattr(kind, "_not_a_value", f"unsupported type {hint!r}: expected {_SUPPORTED}"))

    def _union(self, hint: Any, arguments: tuple[Any, ...]) -> Codec:
        models, members = self._models, [self.codec(member) for member in arguments]
        inputs = functools.cache(lambda member: Builder(Role.INPUT).codec(arguments[members.index(member)]))

        def is_valid(member: Codec, data: Any) -> bool:
            with contextlib.suppress(Mismatch, TypeError):
                return inputs(member).decode(data, {}) is not None
            return False

        labels = [] if self._role is Role.SHOWN else list(map(hints.title_of, arguments))
        union = Union(members, lambda: self.has_checks, labels, is_valid if self._is_stored else None)
        self.has_details |= not union.is_optional
        has_choice = self._role is Role.INPUT and self._models > models and not union.is_optional
        return self._chosen(union, hint, is_tagged=False) if has_choice else union

    def _chosen(self, union: Union, hint: Any, *, is_tagged: bool) -> Codec:
        try:
            return ChosenByPydantic(union, self._pydantic_type(hint), is_tagged=is_tagged)
        except TypeError:
            # Pydantic does not know every type that has a codec.
            return union

    def _annotated(self, hint: Any, plain: Any, metadata: tuple[Any, ...]) -> Codec:
        # Such as `Base64Bytes`, which need not be text without its encoder. An encoder may also encrypt.
        if self._scope.config is not None and (encoders := list(filter(declarations.is_encoder, metadata))):
            return self._pydantic_type(Annotated[(plain, *encoders)])
        if self._role is Role.SHOWN and declarations.hooks_in(hint, list(metadata)):
            return self._pydantic_type(hint, mode="serialization")
        checks = [] if self._scope.is_validated_later and any(map(is_converter, metadata)) else list(metadata)
        # What such a validator hands to pydantic has not been through the codecs of the parts.
        is_parsed = any(is_parser(item) or type(item).__name__ == "WrapValidator" for item in checks)
        known, is_within_parser = dict(self._known), self._scope.is_parsed or is_parsed
        afters = [item for item in metadata if is_converter(item) and not is_parser(item)]
        limits, later = limits_of(metadata)
        # A field's own limit replaces the model's.
        lengths = (
            ()
            if any(hasattr(item, "min_length") or hasattr(item, "max_length") for item in limits)
            else self._scope.lengths
        )
        try:
            with self._within(is_parsed=is_within_parser, later=[*afters, *self._scope.later], lengths=lengths):
                codec = self.codec(plain)
        except TypeError:
            if not has_constraints(metadata):
                raise
            self._known = known
            return self._pydantic_type(hint)
        if self._role is Role.SHOWN or not has_constraints(metadata):
            return codec
        # Pydantic runs some validators of a class even on an instance.
        bare = Any if declarations.has_record(outline := outline_of(plain, 0)) else outline
        if self._role is Role.STORED:
            return self._limited(codec, bare, limits, later)
        if self._role is Role.CLIENT:
            is_own = self._scope.config is None and not self._scope.is_validated_later
            own = [item for item in metadata if not declarations.chooses(item)]
            return Normalized(codec, Validated(codec, bare, own)) if is_own and own else codec
        self.has_checks = True
        # A discriminator needs the fields of its alternatives.
        is_tagged = any(getattr(item, "discriminator", None) for item in checks)
        if isinstance(codec, Union) and (choosers := list(filter(declarations.chooses, checks))):
            codec = self._chosen(codec, Annotated[(plain, *choosers)], is_tagged=is_tagged and not is_within_parser)
        outline = plain if is_tagged else outline_of(plain, declarations.DEPTH if is_parsed else 0)
        return Validated(codec, outline, checks) if has_constraints(checks) else codec

    def _limited(self, plain: Codec, outline: Any, limits: Sequence[Any], later: Sequence[Any]) -> Codec:
        if not limits:
            return plain
        self.has_constraints, scope = True, self._scope
        engine = (scope.config or {}).get("regex_engine")
        config = {"regex_engine": engine} if engine else None
        later = [*later, *scope.later]
        return Limited(plain, outline, limits, later, config, scope.default, is_assigned=scope.is_assigned)

    def _pydantic_type(self, hint: Any, mode: str = "validation") -> Codec:
        self.has_checks = True
        self._models += 1
        if not self._is_stored:
            model = Model(hint, mode)
            self.has_decimals |= model.has_decimals
            self.hides |= model.hides
            return self._output(model, hint) if self._role is Role.SHOWN else model
        if isinstance(hint, type) and hasattr(hint, "model_fields"):
            return self._known.get(hint) or self._stored_model(hint)
        adapter = adapter_for(hint, self._scope.config)
        schema = adapter.core_schema
        # Such as `FutureDate`, whose constraint holds only for input.
        if moment := {"date": date, "datetime": datetime}.get(schema["type"]):
            return self._limited(Builder().codec(moment), hint, [None] if "tz_constraint" in schema else [], ())
        # Pydantic would validate such a class at each read.
        if classes_of(schema) and any(map(validates, nodes_of(schema))):
            raise TypeError(f"unsupported type {hint!r}: expected {_SUPPORTED}")
        return Atom(hints.title_of(hint), adapter)

    def _output(self, plain: Codec, hint: Any) -> Codec:
        self.has_checks = True
        return Output(plain, lambda: Builder(reads_output=True, is_partial=True).field(hint, hints.title_of(hint)))

    def _stored_model(self, kind: Any) -> Codec:
        if self._scope.config is None:
            adapter_for(kind)
        hooks = hooks_of(kind) or Hooks({"type": "any"})
        model = StoredModel(kind, hints.title_of(kind), hooks, self._read_model)
        codec = self._add_record(kind, model, model.validation)
        self.needs_validators |= model.derives
        if hooks.fields:
            self._aliases.update(declarations.aliases_in(kind))
        config = {**kind.model_config, "defer_build": False}
        limits = {word: config[f"str_{word}"] for word in ("min_length", "max_length") if config.get(f"str_{word}")}
        lengths = pydantic().Field(**limits).metadata
        declared = {}
        for name, field in kind.model_fields.items():
            hint = Annotated[(field.annotation, *field.metadata)] if field.metadata else field.annotation
            declared[name] = hint, dataclasses.field(default_factory=default_of(field) or dataclasses.MISSING)
        with self._within(
            model=kind, config=config, lengths=lengths, in_clear=False, is_paired=False, is_validated_later=False
        ):
            self._add_fields(model, hooks, declared)
            if config.get("extra") == "allow":
                hint = (*typing.get_args(declarations.extra_of(kind)), Any, Any)[1]
                item = self._paired(self.codec(hint), hint, f"{kind.__name__}.__pydantic_extra__", may_be_bare=True)
                model.extra = Dict(STRING, item)
        return codec

    def _add_record(self, key: object, record: records.Record, validation: Validation | None) -> Codec:
        """Returns the codec of a class, whose fields may then contain it."""
        codec: Codec = record
        hooks = validation.hooks if validation else None
        if validation and hooks and hooks.serializes and (hooks.validates or hooks.validated):
            title = record.kind.__name__
            place = next((name for name in self._in_clear if name.startswith(f"{title}.")), None)
            pair = self._pair(record, record.kind, place or f"{title}.{next(iter(hooks.fields), 'root')}")
            finish = record.with_private if isinstance(record, StoredModel) else lambda value: value
            codec = Paired(record, pair, validation.whole_site(finish))
        self._records.append(record)
        self._known[key] = codec
        return codec

    def _pair(self, plain: Codec, kind: Any, place: str, *, in_clear: bool = False) -> Pair:
        is_model = hasattr(kind, "model_fields")
        # A client's arguments must be valid as input, which has a dataclass's fields by their types.
        in_clear |= place in self._in_clear or (not is_model and (self._scope.in_clear or self._role is Role.CLIENT))
        self.needs_validators |= is_model and not in_clear
        # Pydantic has read the data of its own classes. Within a model, that model's field recognizes what it wrote.
        is_own = is_model or (hasattr(kind, "__pydantic_validator__") and self._scope.config is None)
        return Pair(plain, place, in_clear, may_be_bare=is_own or self._reads_output, writes_bare=is_model)

    def _add_fields(self, record: records.Record, hooks: Hooks | None, declared: dict[str, tuple[Any, Any]]) -> None:
        """`declared` has the annotation and the default of each field."""
        kind, fields = record.kind, record.fields
        paired = {*hooks.pairs, *hooks.quoted} if hooks and isinstance(fields, RestoredFields) else set()
        assigned = declarations.assigned_by_hooks(kind, hooks) if isinstance(fields, RestoredFields) else set()
        for name, (hint, default) in declared.items():
            place, excluded = f"{kind.__name__}.{name}", declarations.exclusion(kind, name, hint)
            self.hides |= isinstance(fields, ShownFields) and bool(excluded or fields.serialized)
            if isinstance(fields, ShownFields) and excluded is True:
                continue
            is_paired = name in paired or isinstance(record, StoredModel)
            later = declarations.later_validators(kind, name)
            codec = self.field(hint, place, default, later=later, is_assigned=name in assigned, is_paired=is_paired)
            fields.codecs[name] = codec = self._defaulting(codec, default_of(default))
            if isinstance(fields, RestoredFields) and hooks and name in paired:
                pair = self._pair(codec, kind, place, in_clear=name not in hooks.pairs)
                pair.is_nested = name in hooks.serialized_within
                fields.add_pair(name, codec, pair)
            elif isinstance(codec, Paired):
                fields.paired.add(name)
            # A `TypedDict` does not see the marks within postponed annotations.
            marks = hints.qualifiers(hint)
            is_optional = "NotRequired" in marks or (
                "Required" not in marks and name in getattr(kind, "__optional_keys__", ())
            )
            if is_optional or (excluded and (self._is_partial or isinstance(fields, ShownFields))):
                fields.optional.add(name)

    def _defaulting(self, codec: Codec, default: Callable[[], Any] | None) -> Codec:
        """Lets a field whose default is a `Counter` or a `defaultdict` remain one."""
        plain = codec.plain if isinstance(codec, Defaulting) else codec
        if default is None or not isinstance(plain, Dict) or self._role is Role.SHOWN:
            return codec
        return (
            Defaulting(plain, default)
            if isinstance(default(), (collections.Counter, collections.defaultdict))
            else codec
        )

    def _alias(self, hint: Any) -> Codec:
        key = self._identity(hint)
        if key not in self._known:
            recursion = self._known[key] = _Recursion(hints.title_of(hint), key)
            recursion.target = self._known[key] = self.codec(hints.unalias(hint))
        return self._known[key]

    def _container(self, kind: type, arguments: tuple[Any, ...]) -> Codec | None:
        is_in_model = self._scope.config is not None
        if kind is tuple and arguments and arguments[-1] is not ...:
            return Tuple([self.codec(item) for item in arguments])
        if kind in ARRAYS:
            # An iterator would be used up by its first check.
            accepted = abc.Collection if kind is abc.Iterable else kind
            if is_in_model and ARRAYS[kind] is list:
                # A model with a list does not equal one with a tuple.
                accepted = list
            return Array(ARRAYS[kind], self.codec(arguments[0]) if arguments else ANY, accepted)
        if kind is collections.Counter:
            arguments = (*(arguments or [str]), int)
        if kind not in DICTS or len(arguments) not in (0, 2):
            return None
        key_hint, item = arguments or (str, Any)
        whole = self.codec(key_hint)
        is_spelled = is_in_model and (isinstance(whole, Tuple) or whole in (FLOAT, SCALARS[bool]))
        if (key := Spelled(whole) if is_spelled else whole.as_key()) is None:
            raise TypeError(f"unsupported type of keys {key_hint!r}: expected one whose JSON is a string or an integer")
        codec = Dict(key, self.codec(item), DICTS[kind], abc.Mapping if DICTS[kind] is not kind else dict)
        if kind is collections.defaultdict:
            return Defaulting(codec, functools.partial(collections.defaultdict, declarations.factory_of(item)))
        return codec

    def _class(self, hint: Any, kind: type[Any]) -> Codec | None:
        if kind in SCALARS:
            return SCALARS[kind]
        if issubclass(kind, enum.Enum):
            return Flags(kind) if issubclass(kind, enum.Flag) else Choice(kind)
        if dataclasses.is_dataclass(kind):
            use_lists_in(kind)
            return self._record(hint, kind, {field.name: field for field in dataclasses.fields(kind)})
        if is_pydantic_type(kind):
            return self._pydantic_type(hint)
        if issubclass(kind, dict) and hasattr(kind, "__total__"):
            return self._record(hint, kind, dict.fromkeys(hints.of_class(kind), dataclasses.MISSING))
        if issubclass(kind, tuple) and hasattr(kind, "_fields"):
            defaults: Any = getattr(kind, "_field_defaults", {})
            return self._record(hint, kind, {name: defaults.get(name, dataclasses.MISSING) for name in kind._fields})
        codec = text_codec(kind, is_shown=self._role is Role.SHOWN)
        self.has_decimals |= codec is not None and codec.collation == "decimal"
        self.has_details |= kind in (datetime, time)
        return codec

    def _record(self, hint: Any, kind: Any, defaults: dict[str, Any]) -> Codec:
        key = self._identity(hint)
        if key in self._known:
            return self._known[key]
        types = hints.of_class(kind, typing.get_args(hint))
        declared = {name: (types.get(name, Any), default) for name, default in defaults.items()}
        is_dataclass = dataclasses.is_dataclass(kind)
        hooks = None if issubclass(kind, tuple) else declarations.class_hooks(kind)
        has_code = hooks is not None or (is_dataclass and records.has_constructor(kind))
        self.has_checks |= has_code
        if hooks and hooks.serializes and self._role is Role.SHOWN:
            return self._pydantic_type(hint, mode="serialization")
        keys = {name: name for name in declared}
        validation = Validation(hooks, keys, self._read_model) if hooks else None
        aliases, fields = self._aliases.get(kind, {}), Fields()
        if self._is_stored and has_code:
            fields = RestoredFields(validation or Constructor(kind), keys, {**aliases, **keys})
        elif self._role is Role.SHOWN and not issubclass(kind, tuple):
            fields = _shown_fields(kind, declared, validation, has_code=has_code)
        fields.aliases = aliases
        record = self._new_record(kind, hints.title_of(hint), key, fields, hooks)
        codec = self._add_record(key, record, validation if self._is_stored else None)
        if isinstance(fields, ShownFields):
            codec = self._known[key] = self._output(record, hint)
            # The class's serializer writes these.
            declared.update(dict.fromkeys(fields.serializers, (Any, dataclasses.MISSING)))
        is_validated_later = hasattr(kind, "__pydantic_validator__") if is_dataclass else self._scope.is_validated_later
        with self._within(is_validated_later=is_validated_later):
            self._add_fields(record, hooks, declared)
        for name in fields.serializers.keys() & fields.codecs.keys() if isinstance(fields, ShownFields) else ():
            fields.codecs[name] = Deferred(ANY)
        return codec

    def _new_record(self, kind: Any, title: str, key: object, fields: Fields, hooks: Hooks | None) -> records.Record:
        if not hasattr(kind, "__dataclass_fields__"):
            return (records.NamedTuple if issubclass(kind, tuple) else records.TypedDict)(kind, title, key, fields)
        if not self._is_stored:
            form = records.InputDataclass if self._role is Role.INPUT else records.ShownDataclass
            return form(kind, title, key, fields)
        derives = bool(declarations.assigned_by_hooks(kind, hooks) - {field.name for field in dataclasses.fields(kind)})
        self.needs_validators |= derives
        return records.Dataclass(kind, title, key, fields, derives=derives)

    def _identity(self, hint: Any) -> object:
        # The arguments need not be hashable, and unions are equal even if their order differs.
        kind, scope = typing.get_origin(hint) or hint, self._scope
        return (
            kind,
            repr(typing.get_args(hint)),
            self._role,
            scope.is_validated_later,
            scope.in_clear,
            repr(scope.config),
        )


def _shown_fields(
    kind: Any, declared: dict[str, tuple[Any, Any]], validation: Validation | None, *, has_code: bool
) -> Fields:
    fields = ShownFields()
    for name, (hint, _) in declared.items():
        if excluded := declarations.exclusion(kind, name, hint):
            has_code = True
            if excluded is not True:
                fields.conditions[name] = excluded
        if validation and name in validation.hooks.serialized and excluded is not True:
            fields.serializers[name] = functools.partial(validation.show, name=name)
        hint = declarations.without_options(hint)
        if name in fields.serializers or declarations.hooks_in(hint, list(declarations.metadata_in(hint))):
            fields.serialized.add(name)
    return fields if has_code or fields.serialized else Fields()


def codec_for(hint: Any) -> Codec:
    """Returns the codec with which the values of an annotation are stored, or raises `TypeError`."""
    return Builder().field(hint, hints.title_of(hint))
