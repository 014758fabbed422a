"""A value that has both a serializer and a validator. The two may encrypt and decrypt it, so it is stored through them.

They may also be unrelated, as a mask and a check are. Only running them tells: a pair is one whose validators give the
value back. The writer reads its data as a reader would, and adds a tag if the two forms could be confused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date
from typing import Any, NamedTuple

from ..wire import Mismatch
from . import marks
from .base import Codec, Extra, Unknown, Wrapper
from .constraints import Violation, is_unchecked
from .parts import difference, track_copies, unknown_fields, with_unknown

# The labels of the tags. `SHOWN` is never stored: it says that output may be in either form.
PLAIN, SERIALIZED, SHOWN = "plain", "serialized", "shown"


class Site(NamedTuple):
    """The application's code for one value, which may need the other fields of its object."""

    show: Callable[[Any], Any]
    # Each runs more validators than the last, and says whether it skips the `after` validators.
    parsers: Sequence[tuple[Callable[[Any], Any], bool]]


# The parser for each data that has been seen within the outermost pair. Each pair reads its data several times, which
# would take exponential time if it is nested in itself.
_RECOGNIZED: ContextVar[dict[object, int | None] | None] = ContextVar("chatroom.recognized", default=None)


def _remembering(function: Callable[..., Any], *arguments: Any) -> Any:
    known = _RECOGNIZED.get()
    token = _RECOGNIZED.set({} if known is None else known)
    try:
        return function(*arguments)
    finally:
        _RECOGNIZED.reset(token)


def _keep_unknown(value: Any, data: Any, shown: Any, unknown: dict[int, tuple[object, Extra]]) -> None:
    """Records the keys in serialized data that are no fields, unless the serializer writes them itself."""
    own = unknown_fields(value, shown)
    for key, (part, extra) in unknown_fields(value, data).items():
        if key not in own:
            unknown[key] = part, extra
            track_copies(part)


def _attempt(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except Mismatch as error:
        return Mismatch(error.args[0], error.path)


def _failed(result: Any) -> bool:
    return type(result) is Mismatch


def _differ(value: Any, other: Any) -> bool:
    return _failed(value) or _failed(other) or difference(value, other) is not None


@dataclass
class Pair:
    """How one value is stored."""

    # Converts it by its type alone.
    plain: Codec
    # Its name in `in_clear`, and whether that has it.
    place: str
    in_clear: bool
    # Whether data without a tag may be the serializer's, and whether this writes it so. That is how models have always
    # been stored, whereas a worker of 0.1.6 would take another type's ciphertext for its value.
    may_be_bare: bool
    writes_bare: bool = False
    # Whether all its serializers belong to dataclasses or `TypedDict`s in it, whose own pairs `plain` then heeds.
    is_nested: bool = False

    def read(self, site: Site, data: Any, unknown: Unknown) -> Any:
        label, data = marks.untag(data, (PLAIN, SERIALIZED, SHOWN))
        if label == PLAIN or (label is None and (marks.IS_EXACT.get() or not self.may_be_bare)):
            value = _attempt(self.plain.decode, data, unknown)
            if not _failed(value):
                return value
        return _remembering(self._read, site, data, unknown, label == SERIALIZED)

    def _read(self, site: Site, data: Any, unknown: Unknown, is_serialized: bool = False) -> Any:
        if (parser := self._parser_of(site, data, is_serialized)) is None:
            return self.plain.decode(data, unknown)
        value = site.parsers[parser][0](data)
        if unknown is not None and type(data) in (dict, list):
            _keep_unknown(value, data, _attempt(site.show, value), unknown)
        return value

    def _parser_of(self, site: Site, data: Any, is_serialized: bool = False) -> int | None:
        """Returns the number of the parser that data needs, or None if it is plain."""
        known, key = _RECOGNIZED.get(), (id(self), marks.spell(data), is_serialized)
        assert known is not None
        if key not in known:
            known[key] = self._recognize(site, data, is_serialized)
        return known[key]

    def _recognize(self, site: Site, data: Any, is_serialized: bool) -> int | None:
        plain = self._unparsed(data) if is_serialized else _attempt(self.plain.decode, data, {})
        is_touched = is_rejected = False
        for number, (parse, _) in enumerate(site.parsers if data is not None or _failed(plain) else ()):
            value = _attempt(parse, data)
            is_rejected |= _failed(value)
            is_touched |= _differ(value, plain)
            if not _failed(value) and _differ(value, plain) and self._undoes(site, parse, value):
                return number
        if is_serialized and not is_touched:
            raise Mismatch("expected a validator that undoes the serializer through which it was stored")
        is_plain = not (_failed(plain) or is_serialized) and (
            not is_touched or self._is_plain(site, plain, data, is_rejected)
        )
        return None if is_plain else len(site.parsers) - 1

    def _unparsed(self, shown: Any) -> Any:
        """Returns the value that the serializer's output stands for if no validator runs."""
        found: Unknown = {}
        value = shown if _failed(shown) else _attempt(self.plain.decode, shown, found)
        return Mismatch("expected only known fields") if found else value

    def _undoes(self, site: Site, parse: Callable[[Any], Any], value: Any) -> bool:
        shown = _attempt(site.show, value)
        return (
            not _failed(shown) and _differ(value, self._unparsed(shown)) and not _differ(value, _attempt(parse, shown))
        )

    def _is_plain(self, site: Site, value: Any, data: Any, is_rejected: bool) -> bool:
        """Returns whether data that fits the type can't be ciphertext, although the validators change or reject it."""
        if _failed(shown := _attempt(site.show, value)):
            return False
        if not _differ(value, unparsed := self._unparsed(shown)):
            # A serializer may leave alone what is encrypted already, perhaps with a key that is now lost.
            return not (is_rejected and isinstance(value, (str, bytes)))
        return _failed(_attempt(self.plain.decode, shown, {})) or self._only_masks(site, data, shown, unparsed)

    def _only_masks(self, site: Site, plain: Any, shown: Any, unparsed: Any) -> bool:
        """Returns whether no validator makes anything of the serializer's output."""
        results = [_attempt(parse, shown) for parse, _ in site.parsers]
        if any(not _failed(result) and _differ(result, unparsed) for result in results):
            return False
        # A check that rejects both forms may have come after the decryption.
        return not (_failed(results[-1]) and _failed(_attempt(site.parsers[-1][0], plain)))

    def write(self, site: Site, value: Any, unknown: Unknown) -> tuple[Any, int]:
        """Returns the data for a value, and the mark with which a worker of 0.1.6 reads it."""
        written: tuple[Any, int] = _remembering(self._write, site, value, unknown)
        return written

    def _write(self, site: Site, value: Any, unknown: Unknown) -> tuple[Any, int]:
        try:
            plain = self.plain.encode(value, unknown)
        except Violation:
            raise
        except Mismatch as error:
            plain = Mismatch(error.args[0], error.path)
        if _failed(plain) or not (self.in_clear or value is None or is_unchecked()):
            shown = site.show(value)
            if _differ(value, unparsed := self._unparsed(shown)):
                is_direct = not _differ(value, _attempt(site.parsers[0][0], shown))
                if is_direct or not _differ(value, _attempt(self._read, site, shown, None)):
                    parser = 0 if is_direct else self._parser_of(site, shown)
                    mark = marks.PARSED if parser is not None and site.parsers[parser][1] else 0
                    shown = with_unknown(value, shown, unknown) if unknown else shown
                    return (shown, mark) if self.writes_bare else (self._tagged(SERIALIZED, shown), 0)
                is_harmless = _failed(plain) or self.is_nested or _is_format(value, shown)
                if not (is_harmless or self._only_masks(site, plain, shown, unparsed)):
                    raise Mismatch(
                        "expected validators that give back exactly what its serializer was given, since the two may "
                        f"encrypt it. If it is no secret, give the entity type or task in_clear=[{self.place!r}]"
                    )
        if _failed(plain):
            raise plain
        if self.may_be_bare and value is not None:
            if is_unchecked():
                return marks.tagged(PLAIN, plain), 0
            if _attempt(self._parser_of, site, plain) is not None:
                return self._tagged(PLAIN, plain), 0
        return self._tagged(PLAIN, plain) if marks.is_tagged(plain) else plain, marks.VERBATIM

    def _tagged(self, label: str, data: Any) -> Any:
        if not _failed(_attempt(self.plain.decode, data := marks.tagged(label, data), {})):
            raise Mismatch(
                "expected an annotation that is more precise than Any, since it has a serializer and a parser"
            )
        return data


def _is_format(value: Any, shown: Any) -> bool:
    """Returns whether a serializer that loses part of a value, such as a date's seconds, evidently hides nothing."""
    if type(shown) is list and isinstance(value, (list, tuple)):
        return all(map(_is_format, value, shown))
    if type(shown) is dict and isinstance(value, dict):
        return all(map(_is_format, value.values(), shown.values()))
    return type(shown) in (int, float, bool, type(None)) or (isinstance(value, date) and str(value.year) in str(shown))


class Paired(Wrapper):
    """A value whose serializer and validators need nothing but itself."""

    def __init__(self, plain: Codec, pair: Pair, site: Site) -> None:
        super().__init__(plain)
        self._pair, self._site = pair, site
        if not pair.in_clear:
            self.collation = None

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self._pair.read(self._site, data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self._pair.write(self._site, value, unknown)[0]

    def as_key(self) -> Codec | None:
        return None
