"""The interface that all codecs implement."""

from __future__ import annotations

import enum
import itertools
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from typing import Any, Optional


class Extra(dict[str, Any]):
    """The unknown fields of an object."""

    # The declared fields that its data lacked.
    missing: tuple[str, ...] = ()


# The fields that `decode` found in no annotation, by the `id` of the object that they belong to, for
# `encode` to write back. An entry holds the object so that its id is not reused. With `None` in place
# of this table, an unknown field is an error.
Unknown = Optional[dict[int, tuple[object, Extra]]]
Convert = Callable[[Any, Unknown], Any]
Schema = dict[str, Any]

# How a schema's reference to a named one begins.
REFERENCE = "#/components/schemas/"
NO_SECRET = (
    "expected no secret, which pydantic would replace with asterisks: store its `get_secret_value()` "
    "in a field of the plain type, if disks and backups may hold that"
)


class Role(enum.Enum):
    """What a codec is for."""

    # JSON from outside, which validators check and convert.
    INPUT = enum.auto()
    # A value that is stored or passed on, and comes back as it was.
    STORED = enum.auto()
    # The same from a typed client, whose arguments are normalized and checked as input.
    CLIENT = enum.auto()
    # Output that anyone may read, in which serializers and `exclude` hide what they are meant to.
    SHOWN = enum.auto()


class Codec(ABC):
    """Converts the values of one annotation, and raises `Mismatch` for others."""

    # What an error says was expected.
    name: str
    # How an index orders the values, if it can.
    collation: str | None = None

    @abstractmethod
    def decode(self, data: Any, unknown: Unknown) -> Any:
        """Returns the value for parsed JSON."""

    @abstractmethod
    def encode(self, value: Any, unknown: Unknown) -> Any:
        """Returns data that `json` can write."""

    @abstractmethod
    def schema(self, schemas: Schemas) -> Schema:
        """Returns the JSON schema of the data."""

    def tags(self) -> dict[str, Collection[Any]]:
        """Returns the values of each `Literal` field, by which a union tells its members apart."""
        return {}

    def passes(self, items: Collection[Any]) -> bool:
        """Returns True only if both directions leave all these as they are, which spares a call for each."""
        return False

    def decode_all(self, items: list[Any]) -> list[Any] | None:
        """Reads many items faster than one by one, or returns None if any of them is unusual or wrong."""
        return items if self.passes(items) else None

    def encode_all(self, values: list[Any], unknown: Unknown) -> list[Any] | None:
        """The reverse of `decode_all`."""
        return values if self.passes(values) else None

    def as_key(self) -> Codec | None:
        """Returns the codec for these values as keys of an object, where JSON allows only strings."""
        return None


class Wrapper(Codec):
    """Adds to what another codec does."""

    def __init__(self, plain: Codec) -> None:
        self.plain = plain
        self.name, self.collation = plain.name, plain.collation

    def decode(self, data: Any, unknown: Unknown) -> Any:
        return self.plain.decode(data, unknown)

    def encode(self, value: Any, unknown: Unknown) -> Any:
        return self.plain.encode(value, unknown)

    def schema(self, schemas: Schemas) -> Schema:
        return self.plain.schema(schemas)

    def tags(self) -> dict[str, Collection[Any]]:
        return self.plain.tags()

    def as_key(self) -> Codec | None:
        return self if self.plain.as_key() is self.plain else self.plain.as_key()


class Schemas:
    """The named schemas to which others refer."""

    def __init__(self) -> None:
        self.named: dict[str, Schema] = {}
        # Whether the objects that are being described may have unknown fields.
        self.is_open = False
        # Whether a result is being described.
        self.is_result = False
        self._names: dict[tuple[object, bool, bool], str] = {}

    def portable(self, schema: Schema) -> Schema:
        """Lets each item of a tuple in a result have any of its types: schemathesis fails on positions there."""
        if not self.is_result or not isinstance(items := schema.get("prefixItems"), list):
            return schema
        return {**{word: value for word, value in schema.items() if word != "prefixItems"}, "items": {"anyOf": items}}

    def refer(self, subject: object, title: str, describe: Callable[[], Schema]) -> Schema:
        """Returns a reference to the schema of a subject, which may contain itself. Different ones get numbers."""
        key = subject, self.is_open, self.is_result
        if key not in self._names:
            title = re.sub("[^A-Za-z0-9]+", "_", title).strip("_") or "Value"
            names = itertools.chain([title], (f"{title}{number}" for number in itertools.count(2)))
            earlier = []
            while (name := next(names)) in self.named:
                earlier.append(name)
            self._names[key], self.named[name] = name, {}
            self.named[name] = describe()
            for other in earlier:
                text = repr(self.named[name]).replace(repr(REFERENCE + name), repr(REFERENCE + other))
                if self.named[other] and text == repr(self.named[other]):
                    self._names[key] = other
                    del self.named[name]
                    break
        return {"$ref": REFERENCE + self._names[key]}
