"""Conversion between Python values and JSON data, directed by type annotations.

Both directions check types, and `decode` returns what `encode` was given. An invalid value therefore fails the call
that produced it, and never reaches a later call.

The same annotation has a codec for each `Role`. Input goes through the application's validators, and output through its
serializers. What is stored goes through neither, with two exceptions: `pairs` keeps an encrypted field encrypted, and
`restoring` lets a class supply what the data lacks.
"""

from .base import Codec, Extra, Role, Schemas, Unknown
from .builder import Builder, codec_for
from .constraints import unchecked
from .containers import ANY
from .fields import Fields, default_of
from .inferred import INFERRED
from .models import for_anyone, without_defaults
from .parts import difference
from .scalars import NONE, STRING, loads_exactly
from .stored import Stored, Whole, clear_fields, infer, loader_for

__all__ = [
    "ANY",
    "INFERRED",
    "NONE",
    "STRING",
    "Builder",
    "Codec",
    "Extra",
    "Fields",
    "Role",
    "Schemas",
    "Stored",
    "Unknown",
    "Whole",
    "clear_fields",
    "codec_for",
    "default_of",
    "difference",
    "for_anyone",
    "infer",
    "loader_for",
    "loads_exactly",
    "unchecked",
    "without_defaults",
]
