"""Finds the codec for an annotation, or for a value that has none."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import enum
import functools
import typing
from collections import abc
from datetime import date, datetime, timedelta
from typing import Annotated, Any, Literal, TypeVar

from .. import hints
from ..wire import Mismatch, expected
from .adapters import adapter_for, is_converter, is_pydantic_type
from .base import Codec, Role, Schema, Schemas, Unknown
from .constraints import Constrained, Passed, has_constraints, is_parser
from .containers import Array, Dict, Tuple
from .core_schemas import UserCode, complete, model_of, nodes_of, own_function, serializes, validates
from .exact import Atom, ExactModel
from .iterables import use_lists_in
from .models import Model
from .records import Dataclass, ExactDataclass, NamedTuple, Record, TypedDict
from .scalars import NONE, SCALARS, STRING, Choice, Flags, Number
from .texts import text_codec
from .unions import ChosenByPydantic, Union

# How many levels of a parser's result get their types. An alias may contain itself.
_PARSED_DEPTH = 4
# The class that each kind of collection is read as.
_ARRAYS: dict[Any, type] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, collections.deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_DICTS: dict[Any, type] = {
    **{kind: kind for kind in (dict, collections.OrderedDict, collections.Counter)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}
_SUPPORTED = (
    "None, bool, int, float, str, bytes, Decimal, UUID, a date, time or duration, Literal, an Enum, a dataclass, "
    "TypedDict, NamedTuple, a pydantic model, list, tuple, set, dict, a union or Any"
)


class _Any(Codec):
    """Plain JSON data, which is read back as it was written."""

    name = "None, a bool, a number, a string, a list or a dict"

    def __init__(self) -> None:
        self._codecs = {**SCALARS, list: Array(list, self), dict: Dict(STRING, self)}

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._codec(data).decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._codec(value).encode(value, unknown)

    def schema(self, schemas: Schemas) -> Schema:
        return {}

    def as_key(self) -> Codec:
        return STRING

    def _codec(self, value: Any) -> Codec:
        for kind in type(value).__mro__:
            if kind in self._codecs:
                return self._codecs[kind]
        raise expected(self.name, value)


class _Inferred(_Any):
    """Writes any supported value by its own type. It is for output without an annotation, such as events."""

    name = "JSON data, or a value of a type that an annotation could name"

    def __init__(self, *, is_shown: bool, is_exact: bool = False) -> None:
        super().__init__()
        self.is_shown, self.is_exact = is_shown, is_exact
        self._codecs.update({kind: Array(kind, self) for kind in (tuple, set, frozenset)})
        self._codecs[collections.deque] = Array(list, self, collections.deque)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if type(value) is Number:
            # An `upgrade` has passed it on.
            return value
        if isinstance(value, dict):
            keys = [self.encode(key, unknown) for key in value]
            value = dict(zip([str(key) if type(key) is int else key for key in keys], value.values()))
        return super().encode(value, unknown)

    def _codec(self, value: Any) -> Codec:
        kind: type = type(value)
        return self._codecs.get(kind) or _codec_for_class(kind, self) or super()._codec(value)


ANY = _Any()
INFERRED = _Inferred(is_shown=True)
# For what is going to be stored, such as the result of an `upgrade`.
INFERRED_WHOLE = _Inferred(is_shown=False)
INFERRED_OUTPUT = _Inferred(is_shown=True, is_exact=True)
INFERRED_EXACT = _Inferred(is_shown=False, is_exact=True)


@functools.lru_cache(maxsize=1024)
def _codec_for_class(kind: type, inferred: _Inferred) -> Codec | None:
    is_plain = issubclass(kind, (*SCALARS, list, tuple, set, frozenset, dict))
    if issubclass(kind, enum.Enum) or dataclasses.is_dataclass(kind) or (is_pydantic_type(kind) and not is_plain):
        return Builder(unbound=inferred, is_shown=inferred.is_shown, is_exact=inferred.is_exact).codec(kind)
    return next(filter(None, map(text_codec, kind.__mro__)), None)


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


class Checks(enum.Enum):
    """What a codec applies of the rest of an `Annotated`."""

    NONE = enum.auto()
    CONSTRAINTS = enum.auto()
    VALIDATORS = enum.auto()
    ALL = enum.auto()
    # A reader applies the constraints that hold for every value that validation yields, and a writer is `Passed`.
    PASSED = enum.auto()


class Builder:
    """Makes codecs. It makes only one for each class and alias, which lets those contain each other.

    `checks` are only for arguments: version 0.1.0 has stored states without them.
    `unbound` is the codec for a type variable that has no value.
    `is_shown` is for output that anyone may read, in which serializers and `exclude` hide what they are meant to.
    `is_exact` is for `validate="input"`. With `keeps_history`, the default mode can write what its codecs read.
    """

    def __init__(
        self,
        *,
        checks: Checks = Checks.NONE,
        unbound: Codec = ANY,
        is_shown: bool = False,
        is_exact: bool = False,
        keeps_history: bool = False,
        role: Role | None = None,
        may_set_derived: bool = True,
    ) -> None:
        if is_shown:
            role = Role.UNCHECKED if is_exact else Role.SHOWN
        self._role = role or (Role.INPUT if checks is Checks.ALL else Role.STORED)
        self._is_shown = is_shown
        self._is_exact = is_exact and not is_shown
        self._keeps_history = keeps_history
        # Whether input may set a field with `init=False`, as in the releases before `validate="input"`.
        self._may_set_derived = may_set_derived
        self._models: list[Model] = []
        self._checks = checks
        # Whether some codec so far has a check or a model, and so reads input in another way than a passed value.
        self.has_checks = False
        # Whether one has a validator in an `Annotated`, and whether one is for a dataclass or a type of pydantic.
        self.has_converters = self.has_classes = False
        # Whether one is for a `Decimal`, which needs all digits of a number.
        self.has_decimals = False
        # The fields that an exact codec would store without a serializer that may encrypt them.
        self.pairs: set[str] = set()
        self._unbound = unbound
        # Whether it is at the fields of a dataclass of pydantic, whose constructor runs their validators.
        self._is_validated_later = False
        # Whether it is within a type whose validator sees the input first, and may supply a missing tag.
        self._is_parsed = False
        # The model at whose fields it is, and its configuration. Their data is as pydantic writes it.
        self._owner: Any = None
        self._config: dict[str, Any] | None = None
        self._place = ""
        self._known: dict[object, Codec] = {}

    def dataclasses(self) -> list[type]:
        """Returns those that were met so far."""
        within = [kind for model in self._models for kind in model.classes() if dataclasses.is_dataclass(kind)]
        return [*within, *(codec.kind for codec in self._known.values() if isinstance(codec, ExactDataclass))]

    def validated(self) -> list[type]:
        """Returns the classes so far whose validators run at each read."""
        records = [codec.kind for codec in self._known.values() if isinstance(codec, Dataclass) and codec.validates]
        return [*records, *(kind for model in self._models for kind in model.validated())]

    def has_hooks(self) -> bool:
        """Returns whether a class that the exact mode has met so far has a validator or a serializer."""
        kinds = [codec.kind for codec in self._known.values() if isinstance(codec, Record)]
        schemas = filter(None, (getattr(kind, "__pydantic_core_schema__", None) for kind in kinds))
        nodes = (node for schema in schemas for node in nodes_of(schema))
        return any(hasattr(kind, "__post_init__") for kind in kinds) or any(validates(n) or serializes(n) for n in nodes)

    def field(self, hint: Any, place: str, default: object = None) -> Codec:
        """Returns the codec of a field or a parameter, or raises a `TypeError` that names its place."""
        outer, self._place = self._place, place
        try:
            return self.codec(Annotated[hint, default] if hints.is_pydantic_field(default) else hint)
        except TypeError as error:
            raise TypeError(f"{place}: {error}") from None
        finally:
            self._place = outer

    @contextlib.contextmanager
    def within(self, model: Any) -> abc.Iterator[Builder]:
        """Within this block, it makes the codecs for the fields of a model."""
        outer = self._owner, self._config, self._checks
        self._owner, self._config, self._checks = model, {**model.model_config, "defer_build": False}, Checks.NONE
        try:
            yield self
        finally:
            self._owner, self._config, self._checks = outer

    def codec(self, hint: Any) -> Codec:
        """Returns the codec of an annotation, or raises `TypeError`."""
        if self._config is None:
            return self._codec(hint)
        hint = _resolved(hint, self._owner)
        as_values = bool(self._config.get("use_enum_values"))
        if as_values and self._is_exact and typing.get_origin(hint) is Literal:
            return Choice(typing.get_args(hint), as_values=True)
        if hint in (bytes, bytearray, timedelta) or (as_values and isinstance(hint, enum.EnumMeta)):
            return self._model(hint, self._config, is_custom=True)
        known = dict(self._known)
        try:
            return self._codec(hint)
        except TypeError as error:
            # The codecs that were begun meanwhile lack fields.
            self._known = known
            try:
                return self._model(hint, self._config)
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
            models = len(self._models)
            union = Union([self.codec(member) for member in arguments], lambda: self.has_checks)
            has_choice = self._role is Role.INPUT and len(self._models) > models and not union.is_optional
            return self._chosen(union, hint, is_tagged=False) if has_choice else union
        if hints.is_alias(kind):
            return self._alias(hint)
        if isinstance(kind, type) and (codec := self._container(kind, arguments) or self._class(hint, kind)):
            return codec
        if isinstance(hint, str):
            problem = f"Python before 3.11 can't resolve {hint!r} here"
            raise TypeError(f"{problem}: expected quotes around the whole annotation")
        raise TypeError(getattr(kind, "_not_a_value", f"unsupported type {hint!r}: expected {_SUPPORTED}"))

    def _annotated(self, hint: Any, plain: Any, metadata: tuple[Any, ...]) -> Codec:
        # Such as `Base64Bytes`, which need not be text without its encoder. An encoder may also encrypt.
        encoders = [item for item in metadata if type(item).__name__ in ("EncodedBytes", "EncodedStr")]
        if encoders and self._is_exact and self._config is not None:
            return self._model(Annotated[(plain, *encoders)], is_custom=True)
        builder, checks = self._select(metadata)
        # What such a validator hands to pydantic has not been through the codecs of the parts.
        is_parsed = any(is_parser(item) or type(item).__name__ == "WrapValidator" for item in checks)
        known, outer = dict(self._known), self._is_parsed
        is_within_parser = self._is_parsed = outer or is_parsed
        try:
            codec = builder.codec(plain)
        except TypeError:
            if not has_constraints(metadata):
                raise
            self._known = known
            return self._model(hint, is_custom=True)
        finally:
            self._is_parsed = outer
        self.has_classes |= builder.has_classes
        self.pairs |= builder.pairs
        if self._checks is Checks.NONE or not has_constraints(metadata):
            return codec
        self.has_checks = True
        # A discriminator needs the fields of its alternatives.
        is_tagged = any(getattr(item, "discriminator", None) for item in checks)
        if isinstance(codec, Union) and not self._is_exact and (choosers := list(filter(_chooses, checks))):
            codec = self._chosen(codec, Annotated[(plain, *choosers)], is_tagged=is_tagged and not is_within_parser)
        is_exact = self._checks is Checks.CONSTRAINTS
        outline = plain if is_tagged else _outline(plain, _PARSED_DEPTH if is_parsed and not is_exact else 0)
        # Pydantic runs some validators of a class even on an instance.
        if has_constraints(checks) and not (is_exact and _has_class(outline)):
            codec = Constrained(codec, outline, checks, is_exact=is_exact)
        if self._checks is Checks.PASSED and not self._is_validated_later:
            return self._passed(hint, codec, metadata) if self._is_exact or any(map(is_converter, metadata)) else codec
        return codec

    def _chosen(self, union: Union, hint: Any, *, is_tagged: bool) -> Codec:
        try:
            return ChosenByPydantic(union, self._model(hint), is_tagged=is_tagged)
        except TypeError:
            # Pydantic does not know every type that has a codec.
            return union

    def _select(self, metadata: tuple[Any, ...]) -> tuple[Builder, list[Any]]:
        """Returns the builder for the type in an `Annotated`, and the items that apply to it."""
        if self._is_validated_later and (self._is_exact or self._checks is not Checks.PASSED):
            return self, [] if self._is_exact or any(map(is_converter, metadata)) else list(metadata)
        if self._checks is Checks.VALIDATORS:
            return self, list(filter(is_converter, metadata))
        if self._checks is not Checks.PASSED:
            return self, list(metadata)
        builder, checks = self, []
        for item in metadata:
            if not is_converter(item):
                checks.append(item)
            elif not is_parser(item):
                # The constraints so far are about what it takes, and not about what it returns.
                builder, checks = Builder(is_exact=self._is_exact), []
        return builder, [] if self._is_exact else checks

    def _passed(self, hint: Any, plain: Codec, metadata: tuple[Any, ...]) -> Codec:
        self.has_converters = True
        checked, unchecked = (
            Builder(checks=checks, is_exact=self._is_exact, role=Role.STORED).codec(hint)
            for checks in (Checks.ALL, Checks.VALIDATORS)
        )
        # Only clients have exact codecs of this kind, and their arguments are input.
        return Passed(plain, checked, unchecked, metadata, None if self._is_exact else self._place)

    def _model(self, hint: Any, config: Any = None, *, is_custom: bool = False) -> Codec:
        self.has_checks = self.has_classes = True
        if self._is_exact:
            is_model = isinstance(hint, type) and hasattr(hint, "model_fields")
            return self._exact_model(hint) if is_model else _atom(hint, config or self._config, is_custom=is_custom)
        bare = functools.partial(_bare_field, self._is_shown)
        model = Model(hint, config, self._role, bare, lambda: Builder(is_exact=True, keeps_history=True).codec(hint))
        self._models.append(model)
        self.has_decimals |= model.has_decimals
        return model

    def _exact_model(self, kind: Any) -> Codec:
        if kind in self._known:
            return self._known[kind]
        if self._config is None:
            self.pairs.update(UserCode(adapter_for(kind).core_schema).pairs())
        else:
            complete(kind)
        model = self._known[kind] = ExactModel(kind, hints.title_of(kind), kind)
        model.keeps_history = self._keeps_history
        with self.within(kind):
            for name, field in kind.model_fields.items():
                hint = Annotated[(field.annotation, *field.metadata)] if field.metadata else field.annotation
                model.fields.codecs[name] = self.field(hint, f"{kind.__name__}.{name}")
            if kind.model_config.get("extra") == "allow":
                model.extra = self.codec(_extra_of(kind))
        return model

    def _alias(self, hint: Any) -> Codec:
        key = self._identity(hint)
        if key not in self._known:
            recursion = self._known[key] = _Recursion(hints.title_of(hint), key)
            recursion.target = self._known[key] = self.codec(hints.unalias(hint))
        return self._known[key]

    def _container(self, kind: type, arguments: tuple[Any, ...]) -> Codec | None:
        if kind is tuple and arguments and arguments[-1] is not ...:
            return Tuple([self.codec(item) for item in arguments])
        if kind in _ARRAYS:
            # An iterator would be used up by its first check.
            accepted = abc.Collection if kind is abc.Iterable else kind
            if self._is_exact and self._config is not None and _ARRAYS[kind] is list:
                # A model with a list does not equal one with a tuple.
                accepted = list
            return Array(_ARRAYS[kind], self.codec(arguments[0]) if arguments else ANY, accepted)
        if kind is collections.Counter:
            arguments = (*(arguments or [str]), int)
        if kind not in _DICTS or len(arguments) not in (0, 2):
            return None
        key_hint, item = arguments or (str, Any)
        if (key := self.codec(key_hint).as_key()) is None:
            raise TypeError(f"unsupported type of keys {key_hint!r}: expected one whose JSON is a string or an integer")
        return Dict(key, self.codec(item), _DICTS[kind], abc.Mapping if _DICTS[kind] is not kind else dict)

    def _class(self, hint: Any, kind: type[Any]) -> Codec | None:
        if kind in SCALARS:
            return SCALARS[kind]
        if issubclass(kind, enum.Enum):
            return Flags(kind) if issubclass(kind, enum.Flag) else Choice(kind)
        if dataclasses.is_dataclass(kind):
            self.has_classes = True
            use_lists_in(kind)
            return self._record(ExactDataclass if self._is_exact else Dataclass, hint, kind)
        if is_pydantic_type(kind):
            return self._model(hint, is_custom=True)
        if issubclass(kind, dict) and hasattr(kind, "__total__"):
            return self._record(TypedDict, hint, kind)
        if issubclass(kind, tuple) and hasattr(kind, "_fields"):
            return self._record(NamedTuple, hint, kind)
        codec = text_codec(kind)
        self.has_decimals |= codec is not None and codec.collation == "decimal"
        return codec

    def _record(self, form: type[Record], hint: Any, kind: type[Any]) -> Codec:
        key = self._identity(hint)
        if key in self._known:
            return self._known[key]
        annotations = hints.of_class(kind, typing.get_args(hint))
        record = self._known[key] = form(kind, hints.title_of(hint), key)
        if isinstance(record, Dataclass):
            record.role = self._role
            if self._role is Role.INPUT:
                record.take_input(may_set_derived=self._may_set_derived)
            self.has_checks |= record.validates
        if isinstance(record, ExactDataclass):
            defaults = {field.name: field.default for field in dataclasses.fields(kind)}
        else:
            defaults = dict.fromkeys(getattr(kind, "_fields", annotations))
        outer = self._is_validated_later
        if isinstance(record, ExactDataclass):
            self._is_validated_later = hasattr(kind, "__pydantic_validator__")
        for name, default in defaults.items():
            annotation = annotations.get(name, Any)
            record.fields.codecs[name] = self.field(annotation, f"{kind.__name__}.{name}", default)
            # A `TypedDict` does not see the marks within postponed annotations.
            marks = hints.qualifiers(annotation)
            if "NotRequired" in marks or ("Required" not in marks and name in getattr(kind, "__optional_keys__", ())):
                record.fields.optional.add(name)
        self._is_validated_later = outer
        return record

    def _identity(self, hint: Any) -> object:
        # The arguments need not be hashable, and unions are equal even if their order differs.
        kind = typing.get_origin(hint) or hint
        return kind, repr(typing.get_args(hint)), self._checks, self._is_validated_later, repr(self._config)


@functools.lru_cache(maxsize=1024)
def _bare_field(is_shown: bool, model: Any, name: str) -> Codec:
    try:
        with Builder(is_shown=is_shown, role=Role.PART).within(model) as builder:
            return builder.codec(model.model_fields[name].annotation)
    except (TypeError, NameError) as error:
        raise Mismatch(f"expected a value that is read as it is written: {error}") from None


def _resolved(hint: Any, model: Any) -> Any:
    """Returns the type that pydantic takes for a placeholder among the annotations of a model."""
    if getattr(hint, "_name", None) == "Self":
        return model
    if type(hint).__name__ == "PydanticRecursiveRef":
        nodes = nodes_of(adapter_for(model).core_schema)
        return next(filter(None, (model_of(node) for node in nodes if node.get("ref") == hint.type_ref)), hint)
    if not isinstance(hint, TypeVar):
        return hint
    if getattr(hint, "has_default", bool)():
        return getattr(hint, "__default__", hint)
    return typing.Union[hint.__constraints__] if hint.__constraints__ else hint.__bound__ or hint


def _atom(hint: Any, config: Any, *, is_custom: bool) -> Codec:
    """With `is_custom`, the hint itself tells pydantic how to make its values, which nothing else can."""
    adapter = adapter_for(hint, config)
    schema = adapter.core_schema
    # Such as `FutureDate`, whose constraint holds only for input.
    if moment := {"date": date, "datetime": datetime}.get(schema["type"]):
        return Builder().codec(moment)
    nodes = list(nodes_of(schema))
    has_class = schema["type"] == "is-instance" or any(node["type"] in ("model", "dataclass") for node in nodes)
    # Pydantic makes some types, such as an IP address, by calling them.
    if has_class or (not is_custom and any(own_function(node) not in (None, hint) for node in nodes)):
        raise TypeError(f'unsupported type {hint!r} under validate="input": expected {_SUPPORTED}')
    return Atom(hints.title_of(hint), adapter)


def _extra_of(model: type) -> Any:
    """Returns the type of a model's further fields, which it may declare as `__pydantic_extra__: dict[str, int]`."""
    for base in model.__mro__[:-2]:
        hint = getattr(base, "__annotations__", {}).get("__pydantic_extra__")
        if hint is not None and not base.__module__.startswith("pydantic."):
            return hints.evaluate(hint, base.__module__)
    return dict[str, Any]


def _chooses(item: object) -> bool:
    """Returns whether an item of `Annotated` tells pydantic how to choose the member of a union."""
    has_mode = any(hasattr(part, "union_mode") for part in getattr(item, "metadata", ()))
    return has_mode or bool(getattr(item, "discriminator", None))


def _has_class(hint: Any) -> bool:
    kind = typing.get_origin(hint) or hint
    return dataclasses.is_dataclass(kind) or is_pydantic_type(kind) or any(map(_has_class, typing.get_args(hint)))


def _outline(hint: Any, depth: int) -> Any:
    """Returns a type with `depth` levels of parts, but not their checks, which their own codecs have applied."""
    hint = hints.unalias(hint)
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind is Annotated or hints.qualifiers(hint):
        return _outline(arguments[0], depth)
    if hasattr(hint, "__supertype__"):
        return _outline(hint.__supertype__, depth)
    if kind in hints.UNIONS:
        return typing.Union[tuple(_outline(argument, depth) for argument in arguments)]
    if not isinstance(kind, type):
        return hint
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return Any
    container: Any = dict if hasattr(kind, "__total__") else _ARRAYS.get(kind) or _DICTS.get(kind)
    if container and arguments and depth and not hasattr(kind, "__total__"):
        return container[tuple(_outline(argument, depth - 1) for argument in arguments)]
    return container or hint


def codec_for(hint: Any) -> Codec:
    """Returns the codec of an annotation, or raises `TypeError`."""
    return Builder().codec(hint)
