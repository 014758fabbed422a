"""Writes pydantic's types in the default mode, whose readers run the validators again.

Pydantic serializes the value, and the writer reads it back. A field that differs is encoded again using only its type,
ignoring its serializer and `exclude`, unless a validator reverses that serializer. If the field still differs, there
are two cases. Either validation converts the value a second time, and the field is marked as verbatim; or validation is
catching up with a later change to the field, which is reported.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import math
import re
from collections.abc import Callable, Collection
from typing import Any

from ..hints import title_of
from ..wire import Mismatch, spell
from . import changes, guesses, history, marks, trust
from .adapters import adapter_for, checking, dump, pydantic
from .changes import is_retyped, is_rounded, loss
from .core_schemas import NO_HOOKS, Hooks
from .model_reader import Bare, ModelReader
from .parts import Difference, changed_fields, difference, dropped_fields, has_record, layout_of

_REJECTED: Any = object()
_FIRST_STEP = re.compile(r"^\.([^.[]*).*", re.DOTALL)


class ModelWriter:
    def __init__(self, name: str, hint: Any, adapter: Any, reader: ModelReader, bare: Bare) -> None:
        self._name = name
        self._hint = hint
        self._adapter = adapter
        self._reader = reader
        self._bare = bare
        self._layout: Any = layout_of(hint) if isinstance(hint, type) else None
        self._is_plain = reader.validators.is_plain
        self._hooks = self._hooks_of(hint) if self._layout else NO_HOOKS

    def _hooks_of(self, kind: type) -> Hooks:
        return self._reader.validators.code.models.get(kind, NO_HOOKS)

    def _dump(self, value: Any, verbatim: Callable[[Any], Collection[str]]) -> Any:
        with checking(self._name):
            return dump(self._adapter.serializer, value, verbatim)

    def _still_verbatim(self, model: Any) -> list[str]:
        """Returns the fields that were read without their validators, and have not changed."""
        if (past := history.of(model)) is None or not past.verbatim:
            return []
        hooks = self._hooks_of(type(model))
        names = (hooks.validated - hooks.serialized).intersection(past.verbatim)
        return [name for name in names if not changed_fields(past.model, model, [name])]

    def _unserialized(self, model: Any) -> Collection[str]:
        is_validated = self._reader.validators.has_validators
        return layout_of(type(model)).keys.keys() - self._hooks_of(type(model)).serialized if is_validated else ()

    def output(self, value: Any) -> Any:
        """Returns what serializers show, without validating it. A typed reader takes the other fields as they are."""
        return self._dump(value, self._unserialized)

    def show(self, value: Any) -> Any:
        """Returns what serializers show, with the marks that keep a reader from converting it again."""
        data = self._dump(value, self._still_verbatim)
        try:
            read = self._reader.read(data)
        except Mismatch:
            # If the whole value is valid, the reader needs no validators, which may reject their own output.
            self.write(value)
            self._reader.read(data := self.output(value))
            return data
        found = None if self._is_equal(value, read) else difference(value, read)
        return self._show(value, data, read, found) if found else data

    def write(self, value: Any) -> Any:
        """Returns data that is read as the whole value."""
        data = None
        try:
            data = self._dump(value, self._still_verbatim)
            # By default, pydantic does not check an assignment. The next reader would.
            read = self._reader.read(data)
        except Mismatch as error:
            if not self._layout:
                raise
            # A mask may violate the field's constraints, and an excluded field may be required.
            try:
                return self._write_fields(value, data, list(self._layout.keys))
            except Mismatch as other:
                raise (other if other.path else error) from None
        if self._is_equal(value, read) or not (found := difference(value, read)):
            return data
        if not self._layout:
            with checking(self._name):
                # Text may stand for a URL.
                if type(value) is type(read) or difference(self._adapter.validate_python(value), read):
                    raise loss(found)
            return data
        names = changed_fields(value, read, self._layout.keys)
        names += [name for name in dropped_fields(value, read) if name not in names]
        if not names:
            if not is_retyped(value, read):
                raise loss(found)
            _warn_of_type(title_of(self._hint), "an extra field of ")
            return data
        if self._is_envelope(value, data, read, names):
            for name in names:
                changes.replaced(self._place(name))
            return data
        try:
            return self._write_fields(value, data, names, read)
        except Mismatch as error:
            # A constraint rejects the digits that the serializer rounds off, as those of a tenth off 19.99.
            name = self._layout.names.get(_FIRST_STEP.sub(r"\1", error.path), "root")
            if name not in names or not is_rounded(getattr(value, name, None), getattr(read, name, None)):
                raise
        changes.replaced(self._place(name))
        return self.write(value.model_copy(update={name: getattr(read, name)}))

    def _is_equal(self, value: Any, read: Any) -> bool:
        with contextlib.suppress(TypeError, ValueError):
            return self._is_plain and bool(value == read)
        return False

    def _place(self, name: str) -> str:
        return f"{self._hint.__name__}.{name}"

    def _is_envelope(self, value: Any, data: Any, read: Any, names: list[str]) -> bool:
        """Returns whether the model's serializer has wrapped up these fields, and its validator has undone that."""
        keys = self._layout.keys
        if self._layout.is_root or not (self._hooks.serializes and self._hooks.validates):
            return False
        if type(data) is dict and (data.keys() <= self._layout.names.keys() or any(keys[n] in data for n in names)):
            return False
        direct = _attempt(self._read_fields, {key: self._write_field(value, name, read) for name, key in keys.items()})
        return direct is _REJECTED or not difference(direct, read)

    def _show(self, value: Any, data: Any, read: Any, found: Difference) -> Any:
        """Returns output as its serializers have it, with the marks that keep a reader from converting it again."""
        is_infinite = isinstance(found.written, float) and not math.isfinite(found.written)
        if (is_infinite and found.read is None) or (layout_of(type(found.written)) and layout_of(type(found.read))):
            raise loss(found)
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
        return self._mark(value, meant, data, names, self._hooks.serialized) if names else data

    def _write_fields(self, value: Any, data: Any, names: list[str], read: Any = None) -> Any:
        """Writes the fields again that did not come back when `data` was `read`. Without `read`, that has failed."""
        keys, given = self._layout.keys, value.model_fields_set
        shown = {"root": data} if self._layout.is_root else data if type(data) is dict else {}
        fields = dict(shown)
        if read is None or not fields:
            fields = self._write_extra(value.model_extra) if value.model_extra else {}
            names = list(keys)
        # The value as a reader should get it, which has a list for any `Sequence`.
        meant = value.model_copy()
        for name in names:
            item = None
            # Pydantic does not check defaults, as in `count: int = None`.
            if name in given or getattr(value, name, None) is not None:
                try:
                    item = self._write_field(value, name, read if keys[name] in fields else None)
                    vars(meant)[name] = self._bare(self._hint, name).decode(item, None)
                except Mismatch as error:
                    raise error.within(f".{name}") from None
            # A validator may need what its serializer has written.
            is_serialized = self._reader.validators.has_serializers and keys[name] in fields
            if not is_serialized or changed_fields(meant, read, [name]):
                fields[keys[name] if name in given else marks.marked(keys[name], marks.UNSET, item)] = item
        sealed = set(self._hooks.pairs)
        for name in [name for name in names if name in sealed]:
            key, mark = keys[name], None
            if fields[key] != shown.get(key, fields[key]):
                others = marks.with_mark(marks.VERBATIM, fields, fields.keys() - {key}) if read is None else shown
                mark = self._keep_serialized(value, meant, name, others, shown[key])
            if mark is None:
                sealed.remove(name)
            else:
                fields = marks.with_mark(mark, {**fields, key: shown[key]}, [key] if mark else [])
        fields = {marks.renewed(key, item): item for key, item in fields.items()}
        return self._mark(value, meant, fields, list(keys), sealed)

    def _keep_serialized(self, value: Any, meant: Any, name: str, fields: dict[str, Any], shown: Any) -> int | None:
        """Returns the marks for a field whose serializer a validator undoes, or None if none does, as with a mask."""
        key, part, bare = self._layout.keys[name], getattr(meant, name), self._bare(self._hint, name)

        def parse(item: Any, mark: int = 0) -> Any:
            data = marks.with_mark(mark, {**fields, key: item}, [key] if mark else [])
            read = contextvars.copy_context().run(_attempt, trust.run, trust.ACCEPTED, self._read_fields, data)
            return getattr(read, name, _REJECTED)

        def is_stable(part: Any) -> bool:
            data = _attempt(self._dump, meant.model_copy(update={name: part}), lambda _: ())
            item = data if self._layout.is_root else data.get(key) if type(data) is dict else _REJECTED
            return item is not _REJECTED and not difference(part, parse(item))

        parsed, unparsed = parse(shown), _attempt(bare.decode, shown, None)
        if unparsed is not _REJECTED and not (difference(unparsed, parsed) and difference(unparsed, part)):
            return None
        if not difference(part, parsed):
            return 0
        is_outdated = name in history.assigned(value) and (parsed is _REJECTED or is_stable(parsed))
        if not is_outdated and not difference(part, parse(shown, marks.PARSED)):
            if name not in getattr(history.of(value), "verbatim", ()) or name in history.assigned(value):
                return marks.PARSED
            # Only version 0.1.2 stores it in this way, and its workers would take the serializer's output for the value.
            text = f"{self._place(name)} was stored without its serializer, and stays so until its value changes"
            changes.warn("serializer-skipped", self._place(name), text)
            return None
        direct = parse(bare.encode(part, None))
        if parsed is _REJECTED:
            return 0 if direct is _REJECTED else None
        if direct is _REJECTED:
            # Either this value is invalid, or the parser takes only what the serializer writes.
            if parse(_attempt(bare.encode, parsed, None)) is not _REJECTED:
                return None
            if not is_stable(parsed):
                raise Mismatch("expected validators that accept what its serializer writes", f".{name}")
        elif difference(direct, parsed):
            text = f"{self._place(name)} is stored without its serializer, which would lose part of its value"
            changes.warn("serializer-skipped", self._place(name), text)
            return None
        changes.replaced(self._place(name))
        vars(meant)[name] = parsed
        return 0

    def _write_extra(self, extra: dict[str, Any]) -> Any:
        with checking(self._name):
            data = dump(adapter_for(Any).serializer, extra)
        if (found := difference(extra, data)) and not is_retyped(extra, data):
            raise loss(found)
        return data

    def _write_field(self, value: Any, name: str, read: Any) -> Any:
        codec = self._bare(self._hint, name)
        part = getattr(value, name, None)
        try:
            return codec.encode(part, None)
        except Mismatch as error:
            self._check_strictly(value, name)
            # What was assigned may lack the field's type: a dict for a model, or text for a validator to parse.
            try:
                with checking(self._name):
                    part = _field_adapter(self._hint, name).validate_python(part)
            except Mismatch:
                if read is None or has_record(part):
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
        with checking(self._name):
            try:
                self._adapter.validate_json(spell(dump(self._adapter.serializer, value)))
            except Mismatch:
                # Some field holds a secret, and reports that itself.
                return
            except pydantic().ValidationError as error:
                for each in error.errors():
                    is_within = self._layout.is_root or each["loc"][:1] == (self._layout.keys[name],)
                    if is_within and each["type"].endswith("_type"):
                        raise Mismatch(each["msg"]) from None

    def _mark(self, value: Any, meant: Any, fields: dict[str, Any], names: list[str], sealed: set[str]) -> Any:
        """Returns the data in which those of the named fields that validators would convert again are verbatim.

        The `sealed` fields need their validators, to undo their serializers.
        """
        try:
            read = self._read_fields(fields)
        except Mismatch:
            if (excused := self._excuse(value, fields, sealed)) is None:
                raise
            read = self._read_fields(fields := excused)
        changed = changed_fields(meant, read, names)
        outdated = self._outdated(value, meant, read, fields, changed)
        for name in outdated:
            changes.replaced(self._place(name))
        if converted := [name for name in changed if name not in outdated]:
            fields = marks.with_mark(marks.VERBATIM, fields, [self._layout.keys[name] for name in converted])
            read = self._read_fields(fields)
            for name in converted:
                if found := difference(getattr(meant, name), getattr(read, name)):
                    raise loss(found).within(f".{name}")
        return fields["root"] if self._layout.is_root else fields

    def _as_validated(self, value: Any, fields: dict[str, Any]) -> dict[str, Any] | None:
        """Returns the data without the changes since the model's validation, if those are known."""
        if (past := history.of(value)) is None:
            return None
        try:
            earlier, _ = changes.collect(
                lambda: {self._layout.keys[n]: self._write_field(past.model, n, None) for n in history.assigned(value)}
            )
        except Mismatch:
            return None
        return marks.with_mark(marks.VERBATIM, {**fields, **earlier}, earlier)

    def _excuse(self, value: Any, fields: dict[str, Any], sealed: set[str]) -> dict[str, Any] | None:
        """Returns data that skips validators which reject their own output. They must still accept each change."""
        before = self._as_validated(value, fields)
        if before is None or _attempt(self._read_fields, before) is not _REJECTED:
            return None
        unchanged = self._layout.keys.keys() - sealed - set(history.assigned(value))
        # Skipping further fields would keep a derived one from following a change.
        for names in (unchanged & self._hooks.validated, unchanged):
            keys = [self._layout.keys[name] for name in names]
            skipping = marks.with_mark(marks.VERBATIM, before, keys)
            # The model's own validators can't be skipped, so they are overruled as if the model had been stored.
            if _attempt(trust.run, trust.ACCEPTED, self._read_fields, skipping) is not _REJECTED:
                return marks.with_mark(marks.VERBATIM, fields, keys)
        return None

    def _outdated(self, value: Any, meant: Any, read: Any, fields: dict[str, Any], changed: list[str]) -> list[str]:
        """Returns the changed fields in which validation only catches up with an assignment, once and for all."""
        # A root has no key whose mark could keep such a value.
        assigned = ["root"] if self._layout.is_root else history.assigned(value)
        if not (changed and assigned and self._reader.validators.has_validators):
            return []
        names = [name for name in changed if name in assigned]
        data = self._as_validated(value, fields) if len(names) < len(changed) else None
        # A field that is derived from others would have been given another value without those assignments.
        if data is not None and (before := _attempt(self._read_fields, data)) is not _REJECTED:
            names += changed_fields(before, read, [name for name in changed if name not in assigned])

        def validate(name: str, number: Any) -> Any:
            item = self._bare(self._hint, name).encode(number, None)
            return getattr(self._read_fields({**fields, self._layout.keys[name]: item}), name)

        def is_meant(name: str) -> bool:
            pair = getattr(meant, name), getattr(read, name)
            return guesses.divides(*pair, functools.partial(validate, name)) or guesses.is_misread(*pair)

        names = [name for name in names if not is_meant(name)]
        if not (names and meant.model_fields_set <= read.model_fields_set):
            return []
        try:
            again = {self._layout.keys[name]: self._write_field(read, name, None) for name in changed}
            unstable = changed_fields(read, self._read_fields({**fields, **again}), changed)
        except Mismatch:
            return []

        def only_follows(name: str) -> bool:
            """A derived field changes again if its source has been normalized meanwhile, but not by its own value."""
            key = self._layout.keys[name]
            alone = _attempt(self._read_fields, {**fields, key: again[key]})
            return alone is not _REJECTED and not changed_fields(read, alone, [name])

        names = [name for name in names if name not in unstable or (name not in assigned and only_follows(name))]
        for name in [] if history.of(value) is not None else self._hooks.validated.intersection(names):
            if not guesses.is_tidied(getattr(meant, name), getattr(read, name)):
                text = f"{self._place(name)} is stored as it is, although its validators would change it"
                changes.warn("validator-skipped", self._place(name), text)
                names.remove(name)
        return names

    def _read_fields(self, fields: dict[str, Any]) -> Any:
        return self._reader.read(fields["root"] if self._layout.is_root else fields)


def _attempt(read: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return read(*arguments)
    except Mismatch:
        return _REJECTED


@functools.lru_cache(maxsize=1024)
def _field_adapter(model: Any, name: str) -> Any:
    return adapter_for(model.model_fields[name].annotation)


def _warn_of_type(place: str, part: str = "") -> None:
    """Only warns, since the readers may well expect JSON data."""
    text = f"{part}{place} holds a value that is read as another type, such as a date as text: annotate its exact type"
    changes.warn("value-retyped", place, text)
