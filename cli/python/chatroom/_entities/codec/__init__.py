"""Conversion between Python values and JSON data, directed by type annotations.

Both directions validate, and `decode` returns what `encode` was given. So a wrong value fails the
call that produced it, and never reaches a later call.
"""

from .base import Codec, Extra, Schemas, Unknown
from .builder import ANY, INFERRED, Builder, Checks, codec_for
from .constraints import receiving
from .model_reader import without_defaults
from .modes import Either, Mode, Modes, infer
from .parts import difference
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
