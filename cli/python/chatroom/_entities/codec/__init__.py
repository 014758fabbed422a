"""Conversion between Python values and JSON data, directed by type annotations.

Both directions check types, and `decode` returns what `encode` was given. An invalid value therefore fails the call
that produced it, and never reaches a later call.

There are two validation modes, and `modes` chooses between them. The *default mode* (`validate="always"`) reruns the
application's validators on every read. The *exact mode* (`validate="input"`) runs them only on input, and restores
stored values exactly as they were written.
"""

from .base import Codec, Extra, Schemas, Unknown
from .builder import ANY, INFERRED, Builder, Checks, codec_for
from .model_reader import without_defaults
from .modes import Either, Mode, Modes, infer
from .parts import difference
from .received import receiving
from .records import Fields, default_of
from .scalars import NONE, STRING, loads_exactly

__all__ = [
    "ANY",
    "INFERRED",
    "NONE",
    "STRING",
    "Builder",
    "Checks",
    "Codec",
    "Either",
    "Extra",
    "Fields",
    "Mode",
    "Modes",
    "Schemas",
    "Unknown",
    "codec_for",
    "default_of",
    "difference",
    "infer",
    "loads_exactly",
    "receiving",
    "without_defaults",
]
