"""Standard library types that are encoded as JSON strings: dates, durations, decimals, UUIDs and bytes.

What `fromisoformat` and similar parsers accept varies between Python versions, so a regex checks the string first.
"""

from __future__ import annotations

import binascii
import re
from abc import abstractmethod
from datetime import date, datetime, time, timedelta, timezone
from typing import Any, ClassVar

from ..wire import Mismatch, expected
from .base import Codec, Schema, Schemas, Unknown
from .scalars import Number

_DATE = "([0-9]{4})-([0-9]{2})-([0-9]{2})"
_HOUR = "([01][0-9]|2[0-3])"
_TIME = f"{_HOUR}:([0-5][0-9]):([0-5][0-9]|60)(?:\\.([0-9]+))?([Zz]|[+-]{_HOUR}:([0-5][0-9]))?"
_COUNT = "[0-9]{1,8}"
_SECONDS = f"{_COUNT}(?:\\.[0-9]{{1,9}})?S"
_CLOCK = f"T(?:{_COUNT}H(?:{_COUNT}M)?(?:{_SECONDS})?|{_COUNT}M(?:{_SECONDS})?|{_SECONDS})"
_UNITS = {"W": "weeks", "D": "days", "H": "hours", "M": "minutes", "S": "seconds"}
_MINUTE = timedelta(minutes=1)
# In the hour that summer time repeats, this is all that tells the second from the first for a time without an offset.
_FOLD = "[_fold=1]"
_SUFFIXED = re.compile(f"((?:{_DATE}[Tt ])?{_TIME})(?P<suffix>\\[[^][]+])")


class _Text(Codec):
    pattern: ClassVar[str]
    # What the schema says in place of the pattern.
    keywords: ClassVar[Schema] = {}

    def __init__(self, kind: type[Any]) -> None:
        self._kind = kind
        self._match = re.compile(self.pattern).fullmatch

    @abstractmethod
    def _parse(self, text: re.Match[str]) -> Any: ...

    @abstractmethod
    def _format(self, value: Any) -> str: ...

    def _accepts(self, value: object) -> bool:
        return isinstance(value, self._kind)

    def decode(self, data: Any, unknown: Unknown) -> Any:
        try:
            if isinstance(data, str) and (text := self._match(data)):
                return self._parse(text)
        except (ValueError, OverflowError):
            pass
        raise expected(self.name, data)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        if not self._accepts(value):
            raise expected(f"an instance of {self._kind.__name__}", value)
        if not self._match(text := self._format(value)):
            raise expected(self.name, value)
        return text

    def schema(self, schemas: Schemas) -> Schema:
        return {"type": "string", **(self.keywords or {"pattern": f"^{self.pattern}$"})}

    def as_key(self) -> Codec:
        return self


def _microseconds(fraction: str | None) -> int:
    return int((fraction or "")[:6].ljust(6, "0"))


def _time(hour: str, minute: str, second: str, fraction: str | None, offset: str | None, *parts: str | None) -> time:
    zone = None
    if offset:
        hours, minutes = (int(part or 0) for part in parts)
        zone = timezone(timedelta(hours=hours, minutes=minutes) * (-1 if offset[0] == "-" else 1))
    # Python has no leap seconds.
    return time(int(hour), int(minute), min(int(second), 59), _microseconds(fraction), zone)


def suffix_of(moment: datetime | time) -> str:
    """Returns what follows a date or a time to keep its zone, as in RFC 9557, or an empty string for a fixed offset."""
    zone = moment.tzinfo
    if zone is None:
        return _FOLD if moment.fold else ""
    return "" if zone.utcoffset(None) is not None else f"[{getattr(zone, 'key', None)}]"


def split_suffix(data: Any) -> tuple[Any, str]:
    """Separates the suffix from the data of a date or a time. Other data has none."""
    match = _SUFFIXED.fullmatch(data) if isinstance(data, str) and data.endswith("]") else None
    return (match[1], match["suffix"]) if match else (data, "")


class _Moment(_Text):
    """A date or a time, whose zone is stored with it. Output has only the offset, since few parsers take a suffix."""

    is_shown = False

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) is str and not data.endswith("]"):
            return super().decode(data, unknown)
        data, suffix = split_suffix(data)
        value = super().decode(data.replace(" ", "T") if suffix else data, unknown)
        if suffix in ("", _FOLD):
            return value.replace(fold=int(bool(suffix)))
        from zoneinfo import ZoneInfo

        try:
            zone = ZoneInfo(suffix[1:-1])
            for fold in (0, 1):
                if value.utcoffset() in (None, (local := value.replace(tzinfo=zone, fold=fold)).utcoffset()):
                    return local
            return value.astimezone(zone)
        except (KeyError, ValueError, OSError, AttributeError, OverflowError):
            raise expected("a time zone that this machine knows", suffix[1:-1]) from None

    def encode(self, value: Any, unknown: Unknown) -> Any:
        text = super().encode(value, unknown)
        if value.tzinfo is timezone.utc or not (suffix := suffix_of(value)):
            return text
        if self.is_shown and (value.tzinfo is None or value.utcoffset() is not None):
            return text
        if suffix == "[None]":
            kind = type(value.tzinfo)
            problem = (
                f"expected a fixed offset or a zoneinfo.ZoneInfo with a key, got {kind.__module__}.{kind.__name__}"
            )
            raise Mismatch(f"{problem}, whose rules would be lost")
        return text + suffix


class _Datetime(_Moment):
    name = "a date and time such as '2030-01-31T09:00:00Z'"
    collation = "instant"
    pattern = f"{_DATE}[Tt]{_TIME}"
    keywords: ClassVar[Schema] = {"format": "date-time"}

    def _parse(self, text: re.Match[str]) -> Any:
        try:
            return datetime.fromisoformat(text[0].replace("Z", "+00:00"))
        except ValueError:
            parts = text.groups()
            return datetime.combine(date(*map(int, parts[:3])), _time(*parts[3:]))

    def _format(self, value: Any) -> str:
        # Before they had standard time, zones had offsets with seconds, which RFC 3339 can't express.
        if (offset := value.utcoffset()) and offset % _MINUTE:
            value = value.astimezone(timezone.utc)
        return datetime.isoformat(value).replace("+00:00", "Z")


class _Date(_Text):
    name = "a date such as '2030-01-31'"
    collation = "plain"
    pattern = _DATE
    keywords: ClassVar[Schema] = {"format": "date"}

    def _accepts(self, value: object) -> bool:
        return isinstance(value, date) and not isinstance(value, datetime)

    def _parse(self, text: re.Match[str]) -> Any:
        return date.fromisoformat(text[0])

    def _format(self, value: Any) -> str:
        return date.isoformat(value)


class _Time(_Moment):
    name = "a time such as '09:00:00'"
    pattern = _TIME

    def _parse(self, text: re.Match[str]) -> Any:
        return _time(*text.groups())

    def _format(self, value: Any) -> str:
        return time.isoformat(value).replace("+00:00", "Z")


class _Duration(_Text):
    """Months and years have no fixed length."""

    name = "a duration such as 'P1DT2H30M0.5S', without months or years"
    pattern = f"-?P(?:{_COUNT}W|[0-9]{{1,9}}D(?:{_CLOCK})?|{_CLOCK})"

    def _parse(self, text: re.Match[str]) -> Any:
        total = timedelta()
        for count, fraction, unit in re.findall(r"([0-9]+)\.?([0-9]*)([A-Z])", text[0]):
            total += timedelta(**{_UNITS[unit]: int(count)}, microseconds=_microseconds(fraction))
        return -total if text[0].startswith("-") else total

    def _format(self, value: Any) -> str:
        size = abs(value)
        minutes, seconds = divmod(size.seconds, 60)
        parts = minutes // 60, minutes % 60, f"{seconds}.{size.microseconds:06}".rstrip("0").rstrip(".")
        clock = "".join(f"{part}{unit}" for part, unit in zip(parts, "HMS") if part not in (0, "0"))
        text = (f"{size.days}D" if size.days else "") + (f"T{clock}" if clock else "")
        return f"{'-' if value.days < 0 else ''}P{text or 'T0S'}"


class _Decimal(_Text):
    name = "a decimal number such as '12.50'"
    collation = "decimal"
    # A huge exponent would let a few bytes occupy a handler for minutes.
    pattern = "-?[0-9]+(?:\\.[0-9]+)?(?:[Ee][+-]?[0-9]{1,3})?"

    def _accepts(self, value: object) -> bool:
        # The sum of no decimals is an int.
        return isinstance(value, self._kind) or type(value) is int

    def decode(self, data: Any, unknown: Unknown) -> Any:
        if type(data) in (int, float, Number):
            data = getattr(data, "text", None) or repr(data)
        value = super().decode(data, unknown)
        # Its canonical exponent may be longer.
        self.encode(value, unknown)
        return value

    def _parse(self, text: re.Match[str]) -> Any:
        return self._kind(text[0])

    def _format(self, value: Any) -> str:
        return str(value).upper()

    def schema(self, schemas: Schemas) -> Schema:
        return {"anyOf": [super().schema(schemas), {"type": "number"}]}


class _Uuid(_Text):
    name = "a UUID with hyphens"
    collation = "plain"
    pattern = "-".join(f"[0-9A-Fa-f]{{{count}}}" for count in (8, 4, 4, 4, 12))
    keywords: ClassVar[Schema] = {"format": "uuid"}

    def _parse(self, text: re.Match[str]) -> Any:
        return self._kind(text[0])

    def _format(self, value: Any) -> str:
        return str(value)


class _Bytes(_Text):
    name = "a string in base 64"
    pattern = "(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
    keywords: ClassVar[Schema] = {"contentEncoding": "base64", "pattern": f"^{pattern}$"}

    def _parse(self, text: re.Match[str]) -> Any:
        return self._kind(binascii.a2b_base64(text[0]))

    def _format(self, value: Any) -> str:
        return binascii.b2a_base64(value, newline=False).decode()


# By name, so that a worker imports only the modules that its application uses.
_CODECS: dict[str, type[_Text]] = {
    "datetime.datetime": _Datetime,
    "datetime.date": _Date,
    "datetime.time": _Time,
    "datetime.timedelta": _Duration,
    "decimal.Decimal": _Decimal,
    "uuid.UUID": _Uuid,
    "builtins.bytes": _Bytes,
    "builtins.bytearray": _Bytes,
}


def text_codec(kind: type, *, is_shown: bool = False) -> Codec | None:
    """Returns the codec for exactly this class, if it is one of these."""
    form = _CODECS.get(f"{kind.__module__}.{kind.__qualname__}")
    codec = None if form is None else form(kind)
    if isinstance(codec, _Moment):
        codec.is_shown = is_shown
    return codec


# The patterns in the schemas of the types that have no `format`.
TIME, DURATION, DECIMAL, BYTES = (f"^{codec.pattern}$" for codec in (_Time, _Duration, _Decimal, _Bytes))
