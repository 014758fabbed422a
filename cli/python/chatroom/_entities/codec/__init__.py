"""Conversion between Python values and JSON data, directed by type annotations.

Both directions validate, and `decode` returns what `encode` was given. So a wrong value fails the
call that produced it, and never reaches a later call.
"""

from .base import Codec, Extra, Schemas, Unknown
from .builder import ANY, INFERRED, INFERRED_WHOLE, Builder, Checks, codec_for
from .records import Fields, default_of
from .scalars import NONE, STRING, loads_exactly

__all__ = [
    "ANY",
    "INFERRED",
    "INFERRED_WHOLE",
    "NONE",
    "STRING",
    "Builder",
    "Checks",
    "Codec",
    "Extra",
    "Fields",
    "Schemas",
    "Unknown",
    "codec_for",
    "default_of",
    "loads_exactly",
]
