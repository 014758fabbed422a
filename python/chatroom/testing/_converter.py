"""Converts values passed between a mock and the other version of the application, which has its own classes."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import types
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from typing import Any

from .._entities.codec import default_of
from ._versions import Version

_SEQUENCES = (list, tuple, set, frozenset, deque)
_MAPPINGS = (dict, OrderedDict, defaultdict)
_BASES: tuple[Any, ...] = (str, int, float, bytes, dict, *_SEQUENCES)


class Converter:
    """Carries values from a version to the active one. What needs no change keeps its identity.

    An object of the tests' own stays as it is, since it may have state. `adopt` is told of each.
    """

    def __init__(self, source: Version, adopt: Callable[[object], None] = lambda _: None) -> None:
        self._source = source
        self._adopt = adopt
        self._mocks = list(source.suite.mocks.values())
        # Each value with its conversion, by its id.
        self._seen: dict[int, tuple[object, Any]] = {}
        # Each object that was copied, its copy, and the attributes that this had at first.
        self._copies: list[tuple[object, object, dict[str, Any]]] = []

    def convert(self, value: Any) -> Any:
        """Returns the value with the active version's classes."""
        if id(value) not in self._seen:
            # A value may contain itself.
            self._seen[id(value)] = value, value
            self._seen[id(value)] = value, self._convert(value)
        return self._seen[id(value)][1]

    def copy_as(self, cls: type[Any], value: object) -> Any:
        """Returns an instance of a class with the converted attributes of an object."""
        if isinstance(value, BaseException):
            # `Exception.args` is no attribute, and a constructor may want other arguments.
            builtin: Any = next(base for base in cls.__mro__ if base.__module__ == "builtins")
            copy = builtin.__new__(cls, *self.convert(value.args))
            copy.args = self.convert(value.args)
            copy.__traceback__ = value.__traceback__
        else:
            copy = object.__new__(cls)
        self._seen[id(value)] = value, copy
        attributes = _attributes(value)
        fields = fields_of(cls)
        for name in fields_of(type(value)).keys() - fields.keys() if fields else ():
            attributes.pop(name, None)
        defaults = {name: default_of(field) for name, field in fields.items() if name not in attributes}
        for name, item in attributes.items():
            with contextlib.suppress(AttributeError):
                object.__setattr__(copy, name, self.convert(item))
        for name, default in defaults.items():
            if default is not None:
                object.__setattr__(copy, name, default())
        self._copies.append((value, copy, _attributes(copy)))
        return copy

    def write_back(self, outbound: Converter) -> None:
        """Repeats the assignments to the copies that another crossing has made in their originals."""
        for original, copy, _ in outbound._copies:
            self._seen[id(copy)] = copy, original
        for original, copy, before in outbound._copies:
            for name, item in _attributes(copy).items():
                if name in before and item is not before[name]:
                    object.__setattr__(original, name, self.convert(item))

    def _convert(self, value: Any) -> Any:
        kind: Any = type(value)
        if kind in _SEQUENCES:
            items = [self.convert(item) for item in value]
            return value if all(a is b for a, b in zip(items, value)) else kind(items)
        if kind in _MAPPINGS:
            pairs = [(self.convert(key), self.convert(item)) for key, item in value.items()]
            if all(a[0] is b[0] and a[1] is b[1] for a, b in zip(pairs, value.items())):
                return value
            return defaultdict(value.default_factory, pairs) if kind is defaultdict else kind(pairs)
        if isinstance(value, type):
            return self._counterpart(value) or value
        if isinstance(value, BaseException):
            return self._convert_exception(value)
        if kind is types.SimpleNamespace:
            attributes = self.convert(vars(value))
            return value if attributes is vars(value) else kind(**attributes)
        if kind.__module__ not in self._source.modules or any(kind is mock for mock in self._mocks):
            return value
        cls = self._counterpart(kind)
        if cls is None:
            return self._convert_stranger(value)
        # The class may have changed too much.
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(value, enum.Enum):
                return cls[value.name] if value.name in getattr(cls, "__members__", ()) else cls(value.value)
            if isinstance(value, tuple) and hasattr(cls, "_fields"):
                named = zip(kind._fields, value)
                return cls(**{name: self.convert(item) for name, item in named if name in cls._fields})
            for base in _BASES:
                if isinstance(value, base):
                    return cls(self.convert(base(value)))
            return self.copy_as(cls, value)
        return value

    def _convert_stranger(self, value: Any) -> Any:
        """Converts an instance of a class that only the source has, such as a fake response."""
        if dataclasses.is_dataclass(value):
            if any(self.convert(item) is not item for item in _attributes(value).values()):
                value = self.copy_as(type(value), value)
        elif isinstance(value, tuple) and hasattr(value, "_make"):
            return value._make(map(self.convert, value))
        self._adopt(value)
        return value

    def _convert_exception(self, error: Any) -> Any:
        kind: Any = type(error)
        if any(base.__name__ == "BaseExceptionGroup" for base in kind.__mro__):
            return error.derive(self.convert(list(error.exceptions)))
        theirs = tuple(filter(None, map(self._counterpart, kind.__mro__)))
        return self.copy_as(_both(kind, theirs), error) if theirs else error

    def _counterpart(self, cls: type) -> Any:
        """Returns the active version's class of the same name, which may have moved to another module."""
        home = self._source.modules.get(cls.__module__)
        if home is None or any(cls is mock for mock in self._mocks) or cls.__module__ in self._source.test_modules:
            return None
        target = Version.active
        # A module that imports the class has led to it in both versions.
        importers = [name for name, module in self._source.modules.items() if _find(module, cls.__qualname__) is cls]
        modules = [target.module_for(name, self._source) for name in (cls.__module__, *importers)]
        for module in (*modules, *target.modules.values()):
            found = _find(module, cls.__qualname__)
            if isinstance(found, type) and found is not cls:
                return found
        return None


def fields_of(cls: type) -> dict[str, Any]:
    """Returns the declarations of the fields of a dataclass or a model of pydantic."""
    if dataclasses.is_dataclass(cls):
        return {field.name: field for field in dataclasses.fields(cls)}
    return dict(getattr(cls, "model_fields", {}))


def _find(module: object, name: str) -> object:
    return functools.reduce(lambda owner, part: getattr(owner, "__dict__", {}).get(part), name.split("."), module)


def _attributes(value: object) -> dict[str, Any]:
    attributes = dict(getattr(value, "__dict__", {}))
    for cls in type(value).__mro__:
        for name, member in vars(cls).items():
            is_slot = isinstance(member, types.MemberDescriptorType) and name != "__dict__" and hasattr(value, name)
            # An `OSError` tells a missing file name from None.
            if is_slot and (cls is not OSError or getattr(value, name) is not None):
                attributes[name] = getattr(value, name)
    return attributes


@functools.cache
def _both(own: type, theirs: tuple[type, ...]) -> type:
    """Returns an exception class that either version catches. The code may get the class from the mock itself."""
    for bases in ((own, *theirs), (own, theirs[0])):
        with contextlib.suppress(TypeError):
            return type(own.__name__, bases, {"__module__": own.__module__})
    return theirs[0]
