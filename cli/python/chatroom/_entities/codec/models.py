"""Types and constraints that pydantic checks. It is imported only once an annotation needs it."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import dis
import importlib
import json
import math
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Annotated, Any

from ..hints import title_of
from ..wire import Mismatch, expected, message
from .base import REFERENCE, Codec, Extra, Schema, Schemas, Unknown
from .containers import in_order
from .scalars import Number

# What pydantic writes in place of a secret.
_MASK = "**********"
_SEQUENCES = (list, tuple, collections.deque)
# Those of a schema that `Annotated` can add.
_KEYWORDS = (
    "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", "minLength", "maxLength", "pattern",
    "minItems", "maxItems", "minProperties", "maxProperties", "description", "examples",
)


def _pydantic() -> Any:
    return importlib.import_module("pydantic")


def is_pydantic_type(hint: object) -> bool:
    """Returns whether a class tells pydantic how to read it, as models do."""
    return hasattr(hint, "__get_pydantic_core_schema__")


def has_constraints(metadata: Sequence[object]) -> bool:
    """Returns whether the rest of an `Annotated` has something for pydantic, and version 2 is there to check it."""
    packages = {base.__module__.partition(".")[0] for item in metadata for base in type(item).__mro__}
    if packages.isdisjoint(["pydantic", "annotated_types"]) and not any(map(is_pydantic_type, metadata)):
        return False
    try:
        return hasattr(_pydantic(), "TypeAdapter")
    except ImportError:
        return False


def is_converter(item: object) -> bool:
    """Returns whether an item of `Annotated` runs code of its own on input, and so may make anything of it."""
    return is_pydantic_type(item) and type(item).__name__ not in ("PlainSerializer", "WrapSerializer")


def is_parser(item: object) -> bool:
    """Returns whether an item of `Annotated` converts input before the type and the constraints are checked."""
    return type(item).__name__ == "BeforeValidator"


def _adapter(hint: Any) -> Any:
    if not getattr(hint, "__pydantic_complete__", True):
        # This raises `NameError` as long as the model names a class that is not defined.
        hint.model_rebuild()
    try:
        return _pydantic().TypeAdapter(hint)
    except _pydantic().PydanticUserError as error:
        raise TypeError(f"unsupported type {hint!r}: {error.message}") from None


@contextlib.contextmanager
def _checking(name: str) -> Iterator[None]:
    """Turns an error of pydantic, or of the application's validators, into one that names the field."""
    try:
        yield
    except Mismatch:
        raise
    except _pydantic().ValidationError as error:
        first = error.errors()[0]
        path = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in first["loc"])
        raise Mismatch(first["msg"], path) from None
    except Exception as error:
        raise Mismatch(f"expected {name}: {message(error)}") from error


def _schema(adapter: Any) -> Schema:
    try:
        schema: Schema = adapter.json_schema(ref_template=REFERENCE + "{model}")
    except Exception:  # noqa: BLE001 (a type that has no schema can still be served)
        return {}
    return schema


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


class Constrained(Codec):
    """A type that has a codec of its own, with validators, or constraints such as `Field(gt=0)`."""

    def __init__(self, plain: Codec, outline: Any, metadata: Sequence[Any]) -> None:
        self._plain = plain
        self.name, self.collation = plain.name, plain.collation
        others = [item for item in metadata if not is_parser(item)]
        self._without_parsers: Codec | None = None
        # With `Any`, only the parser says what the handler expects.
        if len(others) < len(metadata) and outline is not Any:
            self._without_parsers = Constrained(plain, outline, others) if others else plain
        try:
            self._adapter = _adapter(Annotated[(outline, *metadata)])
        except TypeError:
            # Pydantic does not know every type that has a codec.
            self._adapter = _adapter(Annotated[(Any, *metadata)])

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = self._plain.decode(data, unknown)
        with _checking(self.name):
            try:
                return self._adapter.validate_python(value)
            except (AttributeError, TypeError) as error:
                if self._without_parsers is None or not _is_parsed_already(value, error):
                    raise
        return self._without_parsers.decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        data = self._plain.encode(value, unknown)
        self.decode(data, {})
        return data

    def schema(self, schemas: Schemas) -> Schema:
        # Each keyword applies only to its own type, so those of all alternatives can stand side by side.
        theirs = _schema(self._adapter)
        parts = [*theirs.get("anyOf", ()), theirs]
        keywords = {word: part[word] for part in parts for word in _KEYWORDS if word in part}
        return {**keywords, **self._plain.schema(schemas)}

    def as_key(self) -> Codec | None:
        return self if self._plain.as_key() is self._plain else self._plain.as_key()


class Model(Codec):
    """A type that pydantic reads and writes by its own rules."""

    def __init__(self, hint: Any) -> None:
        self._hint = hint
        self._adapter = _adapter(hint)
        self.name = f"a valid {title_of(hint)}"

    def decode(self, data: Any, unknown: Unknown) -> Any:
        def keep_digits(part: Any, data: Any) -> Any:
            return data.text if type(data) is Number and type(part).__name__ == "Decimal" else data

        def keep_unknown(part: Any, data: Any) -> Any:
            if unknown is not None and type(data) is dict and (known := _parts(part, data)) is not None:
                extra = Extra({key: item for key, item in data.items() if key not in known})
                if extra:
                    # A model also counts what an alias or a validator has filled.
                    filled = getattr(part, "model_fields_set", data)
                    extra.missing = tuple(name for name in _fields(part) or known if name not in filled)
                    unknown[id(part)] = part, extra
            return data

        with _checking(self.name):
            value = self._read(data, is_open=unknown is not None)
            if (exact := _rewrite(value, data, keep_digits)) != data:
                value = self._read(exact, is_open=unknown is not None)
        if unknown is not None:
            _rewrite(value, data, keep_unknown)
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        def add_unknown(part: Any, data: Any) -> Any:
            if unknown and id(part) in unknown and type(data) is dict:
                return {**unknown[id(part)][1], **data}
            return data

        # A subclass would lose its type and its own fields.
        if hasattr(self._hint, "model_fields") and type(value) is not self._hint:
            raise expected(f"an instance of {title_of(self._hint)}", value)
        with _checking(self.name):
            data = self._write(value)
            # By default, pydantic does not check an assignment. The next reader would.
            reread = self._read(data, is_open=False)
            _check_kept(value, reread, "", is_stored=unknown is not None)
            if unknown and (whole := _rewrite(value, data, add_unknown)) != data:
                # A validator may take a former field for its successor, whose changes it would then undo.
                is_inert = self._write(self._read(whole, is_open=True)) == self._write(reread)
                return whole if is_inert else data
        return data

    def schema(self, schemas: Schemas) -> Schema:
        def renamed(part: Any) -> Any:
            if isinstance(part, list):
                return [renamed(item) for item in part]
            if isinstance(part, dict):
                # A set accepts duplicates.
                kept = {key: renamed(item) for key, item in part.items() if (key, item) != ("uniqueItems", True)}
                return schemas.portable(kept)
            if isinstance(part, str) and (title := part.removeprefix(REFERENCE)) != part and title in definitions:
                return schemas.refer((self._hint, title), title, lambda: renamed(definitions[title]))["$ref"]
            return part

        schema = _schema(self._adapter)
        definitions = schema.pop("$defs", {})
        if "properties" in schema:
            return schemas.refer(self._hint, title_of(self._hint), lambda: renamed(schema))
        return dict(renamed(schema))

    def _read(self, data: Any, *, is_open: bool) -> Any:
        text = json.dumps(data, allow_nan=False)
        try:
            return self._adapter.validate_json(text)
        except _pydantic().ValidationError as error:
            if not is_open or all(each["type"] != "extra_forbidden" for each in error.errors()):
                raise
        # Newer code has added a field to a model that forbids further ones. This needs pydantic 2.12.
        return self._adapter.validate_json(text, extra="ignore")

    def _write(self, value: Any) -> Any:
        text = self._adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False)
        return _rewrite(value, json.loads(text), _readable, is_written=True)


def _readable(part: Any, data: Any) -> Any:
    """Mends what pydantic writes differently each time, or can't read."""
    if data == _MASK and hasattr(part, "get_secret_value"):
        raise Mismatch("expected no secret, which pydantic would replace with asterisks")
    if isinstance(part, (set, frozenset)) and type(data) is list:
        return in_order(data)
    if type(data) is dict and (fields := _fields(part)):
        keys = {field.serialization_alias or name: _keys(name, field)[0] for name, field in fields.items()}
        return {keys.get(key, key): item for key, item in data.items()}
    return data


def _check_kept(value: Any, reread: Any, path: str, *, is_stored: bool) -> None:
    """Raises for what pydantic loses in silence. The two need not be equal, since it converts what was assigned."""
    parts: list[tuple[str, Any, Any]] = []
    if isinstance(value, float) and reread is None and not math.isfinite(value):
        raise expected("a finite number", value, path)
    if isinstance(value, bytes) and isinstance(reread, bytes) and value != reread:
        raise expected("bytes that are read as they are written", value, path)
    if (names := _names(value)) is not None and _names(reread) is not None:
        if not isinstance(reread, type(value)):
            raise expected(f"a value that is not read as {type(reread).__name__}", value, path)
        given, fields = getattr(reread, "model_fields_set", names), _fields(value)
        for name in names:
            part, again = getattr(value, name, None), getattr(reread, name, None)
            if name in given:
                parts.append((f".{name}", part, again))
            # A result may hide a field on purpose.
            elif (is_stored or not fields[name].exclude) and part != again:
                problem = f"expected a field that {type(value).__name__} reads as it writes it, and does not exclude"
                raise Mismatch(problem, f"{path}.{name}")
    elif isinstance(value, dict) and isinstance(reread, dict):
        parts = [(f"[{key!r}]", part, reread[key]) for key, part in value.items() if key in reread]
    elif isinstance(value, _SEQUENCES) and isinstance(reread, _SEQUENCES) and len(value) == len(reread):
        for at, (part, again) in enumerate(zip(value, reread)):
            try:
                _check_kept(part, again, f"{path}[{at}]", is_stored=is_stored)
            except Mismatch:
                # A validator may have sorted them.
                if part not in reread:
                    raise
    for step, part, again in parts:
        _check_kept(part, again, path + step, is_stored=is_stored)


def _names(part: Any) -> list[str] | None:
    """Returns the fields of a model or a dataclass."""
    if dataclasses.is_dataclass(part):
        return [field.name for field in dataclasses.fields(part)]
    return list(_fields(part)) if hasattr(type(part), "model_fields") else None


def _fields(part: object) -> dict[str, Any]:
    return getattr(type(part), "model_fields", None) or getattr(type(part), "__pydantic_fields__", {})


def _keys(name: str, field: Any) -> list[str]:
    """Returns the keys that may hold a field, beginning with one that is read."""
    choices = getattr(field.validation_alias, "choices", [field.validation_alias])
    return [key for key in (*choices, name, field.serialization_alias) if isinstance(key, str)]


def _parts(value: Any, data: dict[str, Any]) -> dict[str, Any] | None:
    """Returns the parts of a value by their keys in its data, if it can tell them."""
    if fields := _fields(value):
        parts = {key: getattr(value, name, None) for name, field in fields.items() for key in _keys(name, field)}
        return {**(getattr(value, "__pydantic_extra__", None) or {}), **parts}
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    if not isinstance(value, dict):
        return None
    if value.keys() <= data.keys():
        return value
    return dict(zip(data, value.values())) if len(value) == len(data) else None


def _rewrite(value: Any, data: Any, visit: Callable[[Any, Any], Any], *, is_written: bool = False) -> Any:
    """Walks a value and its data side by side, and returns what `visit` makes of the data, from the leaves up."""
    if getattr(value, "__pydantic_root_model__", False):
        return _rewrite(value.root, data, visit, is_written=is_written)
    # Only data that was just written has the order of its set.
    sequences = (*_SEQUENCES, *((set, frozenset) if is_written else ()))
    if type(data) is list and isinstance(value, sequences) and len(value) == len(data):
        data = [_rewrite(part, item, visit, is_written=is_written) for part, item in zip(value, data)]
    elif type(data) is dict and (parts := _parts(value, data)):
        data = {
            key: _rewrite(parts[key], item, visit, is_written=is_written) if key in parts else item
            for key, item in data.items()
        }
    return visit(value, data)
