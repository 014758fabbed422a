"""The dates of a schedule, in Unix milliseconds. protocols/entities/manifest/tests/schedules.rs keeps them consistent with Rust's."""

from __future__ import annotations

import functools
import itertools
import os
import re
from collections.abc import Iterator
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from typing import NamedTuple

from . import wire

_BUILT_IN_ZONES = frozenset(os.environ.get("CHATROOM_TIME_ZONES", "").split())
SHORTEST_INTERVAL = 1000

_NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_PART = re.compile(r"(\w+)(?:-(\w+)(?:/([0-9]+))?)?|\*/([0-9]+)", re.ASCII)
_LONGEST_MONTHS = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
_DAY = timedelta(days=1)
# Servers count through a range in 16 bits.
_HIGHEST_COUNT = 0xFFFF


class _Field(NamedTuple):
    name: str
    lowest: int
    highest: int
    # The names of the values from the lowest on.
    names: str = ""

    def parse(self, text: str) -> list[int]:
        if text == "*":
            return list(range(self.lowest, self.highest + 1))
        return sorted({value for part in text.split(",") for value in self._range(part)})

    def is_fixed(self, text: str) -> bool:
        """Returns whether a valid field names its values. Like servers, it looks only at the last step."""
        steps = re.findall("/([0-9]+)", text)
        return "*" not in text and (not steps or int(steps[-1]) == 1)

    def _range(self, part: str) -> range:
        match = _PART.fullmatch(part)
        if match is None:
            raise ValueError(f"the {self.name} {part!r} is none of A, A-B, A-B/STEP and */STEP")
        first = self._value(match[1]) if match[1] else self.lowest
        last = self._value(match[2] or match[1]) if match[1] else self.highest
        if (match[2] or "").upper() == "SUN" and match[1].upper() != "SUN":
            last = self.highest
        step = int(match[3] or match[4] or 1)
        if first > last or step == 0:
            raise ValueError(f"the {self.name} {part!r} does not ascend")
        if first + step > _HIGHEST_COUNT:
            raise ValueError(f"the step of the {self.name} {part!r} is above {_HIGHEST_COUNT - first}")
        return range(first, last + 1, step)

    def _value(self, word: str) -> int:
        if word.upper() in self.names.split():
            return self.lowest + self.names.split().index(word.upper())
        if not word.isdigit() or not self.lowest <= int(word) <= self.highest:
            raise ValueError(f"the {self.name} {word!r} is not from {self.lowest} to {self.highest}")
        return int(word)


_FIELDS = (
    _Field("second", 0, 59),
    _Field("minute", 0, 59),
    _Field("hour", 0, 23),
    _Field("day of the month", 1, 31),
    _Field("month", 1, 12, "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC"),
    _Field("day of the week", 0, 7, "SUN MON TUE WED THU FRI SAT"),
)


class _Cron:
    def __init__(self, rule: str) -> None:
        texts = _NICKNAMES.get(rule.strip().lower(), rule).split()
        if len(texts) not in (5, 6):
            raise ValueError(f"it has {len(texts)} fields, not 5 or 6")
        texts = ["0", *texts][-6:]
        values = [field.parse(text) for field, text in zip(_FIELDS, texts)]
        self._seconds, self._minutes, self._hours, self._days, self._months, weekdays = values
        self._weekdays = {weekday % 7 for weekday in weekdays}
        self._is_either_day_enough = "*" not in (texts[3], texts[5])
        # A fixed time is due once a day, whatever the clock does.
        self._is_fixed = all(field.is_fixed(text) for field, text in zip(_FIELDS, texts[:3]))
        longest = max(_LONGEST_MONTHS[month - 1] for month in self._months)
        if not self._is_either_day_enough and self._days[0] > longest:
            raise ValueError("none of its months has such a day")

    def next(self, zone: tzinfo, after: int) -> int:
        """Returns the first second since 1970 that is due after another."""
        # When the clock is set back, a later date shows an earlier time.
        offsets = [datetime.fromtimestamp(after + seconds, zone).utcoffset() for seconds in (-86_400, 0, 86_400)]
        lowest = min(offset or timedelta() for offset in offsets)
        earliest = datetime.fromtimestamp(after, timezone(lowest)).replace(tzinfo=None)
        later: list[int] = []
        for shown in self._times(earliest):
            moments = self._moments(shown, zone)
            later += [moment for moment in moments if moment > after]
            if moments and moments[0] > after:
                break
        return min(later)

    def _times(self, earliest: datetime) -> Iterator[datetime]:
        """Yields the matching times of a wall clock."""
        for day in filter(self._has, (earliest.date() + count * _DAY for count in itertools.count())):
            for hour, minute in itertools.product(self._hours, self._minutes):
                if datetime.combine(day, time(hour, minute, 59)) >= earliest:
                    yield from (datetime.combine(day, time(hour, minute, second)) for second in self._seconds)

    def _has(self, day: date) -> bool:
        matches = day.day in self._days, day.isoweekday() % 7 in self._weekdays
        return day.month in self._months and (any(matches) if self._is_either_day_enough else all(matches))

    def _moments(self, shown: datetime, zone: tzinfo) -> list[int]:
        """Returns the seconds since 1970 at which a time of the wall clock is due."""
        first, second = (int(shown.replace(tzinfo=zone, fold=fold).timestamp()) for fold in (0, 1))
        if first <= second:
            return [first] if self._is_fixed else [first, second]
        if not self._is_fixed:
            return []
        # The clock skips this time, at a moment between the two.
        offset = datetime.fromtimestamp(first, zone).utcoffset()
        end = next(at for at in range(second, first + 1) if datetime.fromtimestamp(at, zone).utcoffset() == offset)
        # A gap can end at midnight, and nothing is due on a day that the rule does not have.
        return [end] if self._has(datetime.fromtimestamp(end, zone).date()) else []


@functools.lru_cache(maxsize=1024)
def _cron(rule: str) -> _Cron:
    try:
        return _Cron(rule)
    except ValueError as error:
        raise wire.Mismatch(f'expected a cron expression, such as "0 9 * * *", got {rule!r}: {error}') from None


def _zone(name: str) -> tzinfo:
    if name == "UTC":
        return timezone.utc
    import zoneinfo

    try:
        return zoneinfo.ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        hint = "; if this system lacks that zone, install Python's package tzdata"
        raise wire.Mismatch(f"expected the name of a time zone, such as Europe/Berlin, got {name!r}{hint}") from None


def check(rule: str, zone: str) -> None:
    """Raises `Mismatch` unless a cron expression has dates in a zone."""
    _cron(rule)
    # A worker computes no dates, so it is enough that the program which has started it knows the zone.
    if zone not in _BUILT_IN_ZONES:
        _zone(zone)


def next_date(rule: str, zone: str, since: int, after: int) -> int:
    """Returns the first date after `after` of a cron expression, or of an interval that counts from `since`."""
    if not rule.isdigit():
        return 1000 * _cron(rule).next(_zone(zone), after // 1000)
    interval = wire.count(int(rule), "an interval's milliseconds", SHORTEST_INTERVAL)
    return since + (max(0, after - since) // interval + 1) * interval
