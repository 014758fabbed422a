"""Writes a value that has no annotation, such as an event, by its own type."""

from __future__ import annotations

import collections
import dataclasses
import enum
import functools
from typing import Any

from .. import hints
from . import declarations
from .adapters import is_pydantic_type
from .base import Codec, Role, Unknown
from .builder import Builder
from .containers import Array, Json
from .scalars import SCALARS, Number
from .texts import text_codec


class _Inferred(Json):
    name = "JSON data, or a value of a type that an annotation could name"

    def __init__(self, role: Role) -> None:
        super().__init__()
        self.role = role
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


INFERRED = _Inferred(Role.SHOWN)
# For what is going to be stored, such as the result of an `upgrade`.
INFERRED_WHOLE = _Inferred(Role.STORED)


@functools.lru_cache(maxsize=1024)
def _codec_for_class(kind: type, inferred: _Inferred) -> Codec | None:
    is_plain = issubclass(kind, (*SCALARS, list, tuple, set, frozenset, dict)) and inferred.role is not Role.SHOWN
    # The fields of a `NamedTuple` may have serializers.
    fields = hints.of_class(kind).values() if issubclass(kind, tuple) else ()
    is_row = any(is_pydantic_type(item) for hint in fields for item in declarations.metadata_in(hint))
    if (
        issubclass(kind, enum.Enum)
        or dataclasses.is_dataclass(kind)
        or is_row
        or (is_pydantic_type(kind) and not is_plain)
    ):
        return Builder(inferred.role, unbound=inferred).codec(kind)
    return next(filter(None, (text_codec(base, is_shown=inferred.role is Role.SHOWN) for base in kind.__mro__)), None)
