"""The constraints and validators in an `Annotated`: on input, on a typed client's arguments, and at each write."""

from __future__ import annotations

import contextlib
import dis
import numbers
import re
from collections.abc import Callable, Collection, Sequence
from contextvars import ContextVar
from typing import Annotated, Any, NamedTuple, TypeVar

from ..hints import is_pydantic_field
from ..wire import Mismatch
from .adapters import adapter_for, checking, is_converter, is_pydantic_type, pydantic, schema_of
from .base import Codec, Schema, Schemas, Unknown, Wrapper
from .parts import difference

T = TypeVar("T")

# The keywords of a schema that `Annotated` can add.
_KEYWORDS = (
    "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", "minLength", "maxLength", "pattern",
    "minItems", "maxItems", "minProperties", "maxProperties", "description", "examples",
)
# The items of `Annotated` that limit a value have one of these attributes.
_LIMITS = (
    "gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "max_digits", "decimal_places",
    "uuid_version", "ascii_only",
)
# More than the usual ratio of two units.
_MAGNIFICATION = 1 << 20


def has_constraints(metadata: Sequence[object]) -> bool:
    """Returns whether the rest of an `Annotated` has something for pydantic, and version 2 is there to check it."""
    packages = {base.__module__.partition(".")[0] for item in metadata for base in type(item).__mro__}
    if packages.isdisjoint(["pydantic", "annotated_types"]) and not any(map(is_pydantic_type, metadata)):
        return False
    try:
        return hasattr(pydantic(), "TypeAdapter")
    except ImportError:
        return False


def is_parser(item: object) -> bool:
    """Returns whether an item of `Annotated` converts input before the type and the constraints are checked."""
    return type(item).__name__ == "BeforeValidator"


def limits_of(metadata: Sequence[Any]) -> tuple[list[Any], list[Any]]:
    """Returns the constraints in an `Annotated`, and the validators that may change a value after it has met them."""
    limits, later = [], []
    for item in (part for each in metadata for part in (each.metadata if is_pydantic_field(each) else [each])):
        if type(item).__name__ in ("Predicate", "Not") or any(
            getattr(item, name, None) is not None for name in _LIMITS
        ):
            limits.append(item)
        elif limits and is_converter(item) and not is_parser(item):
            later.append(item)
    return limits, later


def _adapter(outline: Any, metadata: Sequence[Any], config: Any = None) -> Any:
    try:
        return adapter_for(Annotated[(outline, *metadata)], config)
    except TypeError:
        # Pydantic does not know every type that has a codec.
        return adapter_for(Annotated[(Any, *metadata)])


def _converts(value: Any, validate: Callable[[Any], Any]) -> bool:
    """Returns whether validators change a value anew at each run, as a hash does, and unlike `str.lower` or a check."""
    once = validate(value)
    try:
        if not difference(value, once):
            return False
        if difference(once, validate(once)):
            return True
    except ValueError:
        return True
    # A second `cents // 100` leaves 0 as it is. A larger number tells it from a normalizer.
    with contextlib.suppress(Exception):
        if abs(once) <= 1 and abs(once) < abs(value):
            return bool(difference(large := validate(value * _MAGNIFICATION), validate(large)))
    return False


class Validated(Wrapper):
    """Input of a type that has a codec of its own, with validators, or constraints such as `Field(gt=0)`."""

    def __init__(self, plain: Codec, outline: Any, metadata: Sequence[Any]) -> None:
        super().__init__(plain)
        others = [item for item in metadata if not is_parser(item)]
        self._without_parsers: Codec | None = None
        # With `Any`, only the parser says what the handler expects.
        if len(others) < len(metadata) and outline is not Any:
            self._without_parsers = Validated(plain, outline, others) if others else plain
        self._adapter = _adapter(outline, metadata)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = self.plain.decode(data, unknown)
        with checking(self.name):
            try:
                return self._adapter.validate_python(value)
            except (AttributeError, TypeError) as error:
                if self._without_parsers is None or not _is_parsed_already(value, error):
                    raise
        return self._without_parsers.decode(data, unknown)

    def schema(self, schemas: Schemas) -> Schema:
        # Each keyword applies only to its own type, so those of all alternatives can stand side by side.
        theirs = schema_of(self._adapter)
        parts = [*theirs.get("anyOf", ()), theirs]
        keywords = {word: part[word] for part in parts for word in _KEYWORDS if word in part}
        return {**keywords, **self.plain.schema(schemas)}


def _is_parsed_already(value: object, error: Exception) -> bool:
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


class Normalized(Wrapper):
    """A typed client's argument. It gets what `validated` makes of it, unless that would convert it a second time."""

    def __init__(self, plain: Codec, validated: Codec) -> None:
        super().__init__(plain)
        self._validated = validated

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # The check of all arguments as input reports a rejection.
        with contextlib.suppress(Mismatch):
            if not _converts(value, self._validate) and difference(value, valid := self._validate(value)):
                value = valid
        return self.plain.encode(value, unknown)

    def _validate(self, value: Any) -> Any:
        return self._validated.decode(self.plain.encode(value, None), {})


class Violation(Mismatch):
    """A value has the right type, but must not be stored."""


class _Tolerance(NamedTuple):
    violations: set[object]
    # Whether every violation passes, and is added.
    is_total: bool


_TOLERANCE: ContextVar[_Tolerance | None] = ContextVar("chatroom.tolerance", default=None)


def _under(tolerance: _Tolerance, function: Callable[..., T], *arguments: Any) -> T:
    token = _TOLERANCE.set(tolerance)
    try:
        return function(*arguments)
    finally:
        _TOLERANCE.reset(token)


def unchecked(encode: Callable[..., T], *arguments: Any) -> T:
    """Returns data that is only compared or read again, so it need not meet constraints, and is not encrypted."""
    return _under(_Tolerance(set(), is_total=True), encode, *arguments)


def is_unchecked() -> bool:
    return (tolerance := _TOLERANCE.get()) is not None and tolerance.is_total


def violations(encode: Callable[..., object], *arguments: Any) -> set[object]:
    """Returns the parts of a value that violate a constraint, for `tolerating`."""
    found: set[object] = set()
    _under(_Tolerance(found, is_total=True), encode, *arguments)
    return found


def tolerating(known: set[object], encode: Callable[..., T], *arguments: Any) -> T:
    """Lets the known violations pass, and those of constraints that turn out to be only about input."""
    return _under(_Tolerance(known, is_total=False), encode, *arguments)


class Limited(Wrapper):
    """A stored value with constraints. Only its writer checks them, since data may be older than a constraint.

    `later` are the validators that run after the constraints. With `is_assigned`, its class may change it too.
    """

    def __init__(
        self,
        plain: Codec,
        outline: Any,
        limits: Sequence[Any],
        later: Sequence[Any],
        config: Any,
        default: Callable[[], Any] | None,
        *,
        is_assigned: bool,
    ) -> None:
        super().__init__(plain)
        self._check = _adapter(outline, limits, config).validator.validate_python
        self._later, self._default = later, default
        self._is_assigned = is_assigned
        # Pydantic checks the pattern before it changes the case.
        self._is_recased = any(getattr(item, name, None) for item in limits for name in ("to_lower", "to_upper"))

    def encode(self, value: Any, unknown: Unknown) -> Any:
        data = self.plain.encode(value, unknown)
        try:
            self._check(value)
        except (ValueError, TypeError) as error:
            first = error.errors()[0] if hasattr(error, "errors") else {"type": "", "msg": str(error)}
            if not self._is_tolerated(value, first["type"]):
                # The error reaches the caller, and anything else may hold a password.
                shown = f", got {value!r}" if isinstance(value, numbers.Number) else ""
                raise Violation(first["msg"] + shown) from None
        return data

    def _is_tolerated(self, value: Any, problem: str) -> bool:
        # Pydantic does not check a default either.
        if value is None or (self._default and not difference(value, self._default())):
            return True
        if (tolerance := _TOLERANCE.get()) is None:
            return False
        violation = self, repr(unchecked(self.plain.encode, value, None))
        if tolerance.is_total:
            tolerance.violations.add(violation)
        return violation in tolerance.violations or self._is_about_input(value, problem)

    def _is_about_input(self, value: Any, problem: str) -> bool:
        """The length of a password does not hold for its hash, nor a limit in euros for cents."""
        is_text = isinstance(value, (str, bytes))
        # A validator such as `strip` may shorten a text, or take its shape away.
        is_lost = problem in ("string_pattern_mismatch", "string_too_short") or (is_text and problem == "too_short")
        if (is_text and self._is_assigned) or (is_lost and self._later) or ("pattern" in problem and self._is_recased):
            return True
        if not self._later:
            return False
        try:
            return _converts(value, _adapter(Any, self._later).validate_python)
        except ValueError:
            return False
        except Exception:  # noqa: BLE001 (it may need the other fields, as a hash needs its salt)
            return is_text

    def passes(self, items: Collection[Any]) -> bool:
        try:
            return self.plain.passes(items) and len(list(map(self._check, items))) == len(items)
        except (ValueError, TypeError):
            return False

    def decode_all(self, items: list[Any]) -> list[Any] | None:
        return self.plain.decode_all(items)
