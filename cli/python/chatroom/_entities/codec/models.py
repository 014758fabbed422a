"""Types that pydantic reads and writes. What is read is what was written, or the writer fails.

The writer lets pydantic write the value, and reads it back. A field that differs is written again by its type alone,
without its serializer or `exclude`. If it still differs, a validator converts it, and it is marked as verbatim.
If only a type is lost, which the annotation does not tell a reader, the writer is warned.
Most values of plain models need none of this, and `plain` converts them.
"""

from __future__ import annotations

import contextlib
import functools
import math
import reprlib
from collections.abc import Callable
from typing import Any

from ..hints import title_of
from ..wire import Mismatch, expected, spell
from . import marks, plain, trust
from .adapters import adapter_for, checking, dump, pydantic, schema_of
from .base import REFERENCE, Codec, Extra, Schema, Schemas, Unknown
from .changes import is_retyped, is_tidied, magnified, warn_once, warn_unless_tidied
from .model_reader import ModelReader, StoredFields
from .parts import Difference, changed_fields, difference, dropped_fields, layout_of, parts_of, rewrite


class Model(Codec):
    """`bare` returns the codec for the type of a model's field, without the field's validators and serializers."""

    def __init__(
        self, hint: Any, bare: Callable[[type, str], Codec], config: Any = None, *, is_input: bool, is_shown: bool
    ) -> None:
        self._hint = hint
        self._bare = bare
        self._is_input = is_input
        self._is_shown = is_shown
        self._adapter = adapter_for(hint, config)
        self._layout: Any = layout_of(hint) if isinstance(hint, type) else None
        self.name = f"a valid {title_of(hint)}"
        self._reader = ModelReader(self.name, self._adapter, bare)
        self._is_plain = self._reader.validators.is_plain

    @functools.cached_property
    def _plain(self) -> plain.Converter | None:
        if not (self._is_plain and self._layout):
            return None
        return plain.converter_for(self._adapter.core_schema, is_input=self._is_input)

    def classes(self) -> list[type]:
        """Returns the models and dataclasses within the type."""
        return self._reader.validators.classes

    def decode(self, data: Any, unknown: Unknown) -> Any:
        value = _attempt(self._plain.read, data) if self._plain else None
        return self._decode(data, unknown) if value is None else value

    def _decode(self, data: Any, unknown: Unknown) -> Any:
        read = self._reader.read_input if self._is_input else self._reader.read
        value = read(data, is_open=unknown is not None)

        def keep_unknown(part: Any, data: Any) -> Any:
            layout = layout_of(type(part))
            if unknown is None or type(data) is not dict or (layout and data.keys() <= layout.names.keys()):
                return data
            known = parts_of(part, data)
            if known is not None and (extra := Extra({key: item for key, item in data.items() if key not in known})):
                # A model also counts what an alias or a validator has filled.
                filled = {*getattr(part, "model_fields_set", ()), *data}
                keys = layout.keys if layout else {}
                extra.missing = tuple(name for name, key in keys.items() if filled.isdisjoint([name, key]))
                unknown[id(part)] = part, extra
            return data

        if unknown is not None:
            rewrite(value, data, keep_unknown)
        return value

    def encode(self, value: Any, unknown: Unknown) -> Any:
        # A subclass would lose its type and its own fields.
        if self._layout and type(value) is not self._hint:
            raise expected(f"an instance of {title_of(self._hint)}", value)
        data = _attempt(self._plain.write, value) if self._plain else None
        if data is None:
            data = trust.run(trust.WRITTEN, self._write, value)
        return self._with_unknown(value, data, unknown) if unknown else data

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

        schema = schema_of(self._adapter)
        definitions = schema.pop("$defs", {})
        if "properties" in schema:
            return schemas.refer(self._hint, title_of(self._hint), lambda: renamed(schema))
        return dict(renamed(schema))

    def _with_unknown(self, value: Any, data: Any, unknown: dict[int, tuple[object, Extra]]) -> Any:
        def add(part: Any, data: Any) -> Any:
            if id(part) not in unknown or type(data) is not dict:
                return data
            return {**{key: item for key, item in unknown[id(part)][1].items() if key not in data}, **data}

        whole = rewrite(value, data, add)
        # A validator may take a former field for its successor, whose changes it would then undo.
        if whole == data or difference(self._reader.read(data), self._reader.read(whole, is_open=True)):
            return data
        return whole

    def _write(self, value: Any) -> Any:
        try:
            with checking(self.name):
                data = dump(self._adapter.serializer, value)
            # By default, pydantic does not check an assignment. The next reader would.
            read = self._reader.read(data)
        except Mismatch as error:
            if self._is_shown or not self._layout:
                raise
            # A mask may violate the field's constraints, and an excluded field may be required.
            try:
                return self._write_fields(value, {}, list(self._layout.keys))
            except Mismatch as other:
                raise (other if other.path else error) from None
        with contextlib.suppress(TypeError, ValueError):
            if self._is_plain and value == read:
                return data
        found = difference(value, read)
        if self._is_shown:
            return self._show(value, data, read, found) if found else data
        if not self._layout:
            with checking(self.name):
                # Text may stand for a URL.
                if found and (type(value) is type(read) or difference(self._adapter.validate_python(value), read)):
                    raise _loss(found)
            return data
        names = changed_fields(value, read, self._layout.keys)
        names += [name for name in dropped_fields(value, read) if name not in names]
        if found and not names:
            if not is_retyped(value, read):
                raise _loss(found)
            _warn_of_type(f"an extra field of {title_of(self._hint)}")
        return self._write_fields(value, data, names, read) if names else data

    def _show(self, value: Any, data: Any, read: Any, found: Difference) -> Any:
        """Returns output as its serializers have it, with the marks that keep a reader from converting it again."""
        is_infinite = isinstance(found.written, float) and not math.isfinite(found.written)
        if (is_infinite and found.read is None) or (layout_of(type(found.written)) and layout_of(type(found.read))):
            raise _loss(found)
        if not self._layout or self._layout.is_root or type(data) is not dict:
            return data
        meant = value.model_copy()
        names = []
        for name in changed_fields(value, read, self._layout.keys):
            key = self._layout.keys[name]
            with contextlib.suppress(Mismatch):
                codec = self._bare(self._hint, name)
                if key in data and (item := codec.encode(getattr(value, name), None)) == data[key]:
                    vars(meant)[name] = codec.decode(item, None)
                    data[key] = item
                    names.append(name)
        return self._mark(meant, data, names) if names else data

    def _write_fields(self, value: Any, data: Any, names: list[str], read: Any = None) -> Any:
        """Writes the fields again that did not come back when `data` was `read`."""
        keys = self._layout.keys
        fields = {"root": data} if self._layout.is_root else data
        if type(fields) is not dict or not fields:
            fields = self._write_extra(value.model_extra) if value.model_extra else {}
            names = list(keys)
        # The value as a reader should get it, which has a list for any `Sequence`.
        meant = value.model_copy()
        for name in names:
            try:
                item = self._write_field(value, name, read if keys[name] in fields else None)
                vars(meant)[name] = self._bare(self._hint, name).decode(item, None)
            except Mismatch as error:
                raise error.within(f".{name}") from None
            # A validator may need what its serializer has written.
            is_serialized = self._reader.validators.has_serializers and keys[name] in fields
            if not is_serialized or changed_fields(meant, read, [name]):
                is_set = name in value.model_fields_set
                fields[keys[name] if is_set else marks.marked(keys[name], marks.UNSET, item)] = item
        fields = {marks.renewed(key, item): item for key, item in fields.items()}
        return self._mark(meant, fields, list(keys))

    def _write_extra(self, extra: dict[str, Any]) -> Any:
        with checking(self.name):
            data = dump(adapter_for(Any).serializer, extra)
        if (found := difference(extra, data)) and not is_retyped(extra, data):
            raise _loss(found)
        return data

    def _mark(self, meant: Any, fields: dict[str, Any], names: list[str]) -> Any:
        """Returns the data in which those of the named fields that validators convert are verbatim."""
        if converted := self._converted_fields(meant, fields, names):
            fields = marks.with_verbatim(fields, [self._layout.keys[name] for name in converted])
            read = self._read_fields(fields)
            for name in converted:
                if found := difference(getattr(meant, name), getattr(read, name)):
                    raise _loss(found).within(f".{name}")
        return fields["root"] if self._layout.is_root else fields

    def _write_field(self, value: Any, name: str, read: Any) -> Any:
        codec = self._bare(self._hint, name)
        part = getattr(value, name, None)
        try:
            return codec.encode(part, None)
        except Mismatch as error:
            self._check_strictly(value, name)
            # What was assigned may lack the field's type: a dict for a model, or text for a validator to parse.
            try:
                with checking(self.name):
                    part = _field_adapter(self._hint, name).validate_python(part)
            except Mismatch:
                if read is None or layout_of(type(part)):
                    raise error from None
                part = getattr(read, name)
        try:
            return codec.encode(part, None)
        except Mismatch:
            with contextlib.suppress(Mismatch):
                if (retyped := self._retyped(part, name, read)) is not None:
                    item = codec.encode(retyped, None)
                    _warn_of_type(f"{title_of(self._hint)}.{name}")
                    return item
            raise

    def _retyped(self, part: Any, name: str, read: Any) -> Any:
        """Returns what a reader gets for a type that `Any` or a union does not tell it, or None if data is lost."""
        try:
            data = dump(_field_adapter(self._hint, name).serializer, part)
        except Mismatch:
            return None
        except (TypeError, ValueError):
            # Only the model's own serializer can write it.
            return getattr(read, name, None)
        retyped = self._bare(self._hint, name).decode(data, None)
        if not is_retyped(part, retyped):
            return None
        # The model's configuration may choose another format.
        return getattr(read, name, retyped) if self._is_plain else retyped

    def _check_strictly(self, value: Any, name: str) -> None:
        """Raises if pydantic refuses the type of what a field holds. Neither its bare codec nor a reader is strict."""
        if not self._reader.validators.is_strict:
            return
        with checking(self.name):
            try:
                self._adapter.validate_json(spell(dump(self._adapter.serializer, value)))
            except pydantic().ValidationError as error:
                for each in error.errors():
                    is_within = self._layout.is_root or each["loc"][:1] == (self._layout.keys[name],)
                    if is_within and each["type"].endswith("_type"):
                        raise Mismatch(each["msg"]) from None

    def _converted_fields(self, meant: Any, fields: dict[str, Any], names: list[str]) -> list[str]:
        """Returns the fields that validation changes, unless it only catches up with a change of the model."""
        read = self._read_fields(fields)
        changed = changed_fields(meant, read, names)
        given = meant.model_fields_set
        if isinstance(given, StoredFields):
            outdated = [name for name in changed if not given.has_discarded(name, getattr(read, name))]
        else:
            # A new model does not tell what was assigned. What is derived from other fields may be outdated too.
            outdated = [
                name
                for name in changed
                if not self._reader.validators.validates_field(self._hint, name)
                or is_tidied(getattr(meant, name), getattr(read, name))
            ]
        outdated = [name for name in outdated if not self._divides(meant, read, fields, name)]
        outdated = [name for name in outdated if not _is_misread(getattr(meant, name), getattr(read, name))]
        if outdated and self._reader.validators.has_validators and given <= read.model_fields_set:
            with contextlib.suppress(Mismatch):
                again = {self._layout.keys[name]: self._write_field(read, name, None) for name in changed}
                unstable = changed_fields(read, self._read_fields({**fields, **again}), changed)
                settled = [name for name in outdated if name not in unstable]
                if not isinstance(given, StoredFields):
                    for name in settled:
                        warn_unless_tidied(meant, read, name)
                return [name for name in changed if name not in settled]
        return changed

    def _divides(self, meant: Any, read: Any, fields: dict[str, Any], name: str) -> bool:
        def validated(number: Any) -> Any:
            item = self._bare(self._hint, name).encode(number, None)
            return getattr(self._read_fields({**fields, self._layout.keys[name]: item}), name)

        if larger := magnified(getattr(meant, name), getattr(read, name)):
            with contextlib.suppress(Mismatch):
                once = validated(larger)
                return bool(validated(once) != once)
        return False

    def _read_fields(self, fields: dict[str, Any]) -> Any:
        return self._reader.read(fields["root"] if self._layout.is_root else fields)


def _attempt(convert: plain.Function, subject: Any) -> Any:
    """Returns None if a converter of plain models declines."""
    try:
        return convert(subject)
    except Exception:  # noqa: BLE001 (the general way decides whether that is an error)
        return None


@functools.lru_cache(maxsize=1024)
def _field_adapter(model: Any, name: str) -> Any:
    return adapter_for(model.model_fields[name].annotation)


def _warn_of_type(place: str) -> None:
    """Only warns, since the readers may well expect JSON data."""
    warn_once(f"{place} holds a value that is read as another type, such as a date as text: annotate its exact type")


def _is_misread(written: Any, read: Any) -> bool:
    """Returns whether the same data may have been taken for another alternative of a union."""
    found = difference(written, read)
    kinds = {type(found.written), type(found.read)} if found else set()
    return len(kinds - {type(None)}) > 1


def _loss(found: Difference) -> Mismatch:
    return expected(f"a value that is not read as {reprlib.repr(found.read)}", found.written, found.path)
