"""Fails a call that keeps data in its class or in a dataclass of its state.

All keys would share that data, and no server would store it.
Reading such an attribute is harmless, so it can't be refused when the class is defined. Instead, a
`Guard` takes its place. It gives each call that reads the attribute a copy, which is inspected when
the call ends. A copy keeps a mistake from reaching other keys, and from being blamed on them.

Only data is guarded. A *resource*, such as a connection, a lock or a logger, is meant to be shared and
changes when it is used, and so does whatever holds one.
"""

from __future__ import annotations

import array
import collections
import copy
import dataclasses
import functools
import inspect
import itertools
import math
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any

from .wire import Mismatch

# A value with more parts is a table to look things up in, which would be too slow to copy for each call.
_MAX_PARTS = 1000
_SCALARS = (int, float, str, bytes)
_COLLECTIONS = (list, set, frozenset, collections.deque)
_MAPPINGS = (dict, collections.OrderedDict, collections.Counter)

# Each container within a value, with what it holds.
_Survey = list[tuple[object, list[Any]]]

_READS: ContextVar[Reads | None] = ContextVar("chatroom.reads", default=None)


class Guard:
    """Stands for a class attribute. Outside the calls of its entity type, it just returns the value."""

    def __init__(self, name: str, value: object) -> None:
        self.name = name
        self.value = value
        self.is_mutable = bool(_survey(value, _MAX_PARTS))

    def __get__(self, instance: object, owner: type) -> object:
        reads = _READS.get()
        if reads is None or owner not in reads.classes:
            return self.value
        return reads.read(self, owner, is_through_class=instance is None)


def guard(cls: type, name: str) -> None:
    """Guards an attribute of a class or its bases, if that is data."""
    home = _home(cls, name)
    if home is None:
        return
    value = vars(home)[name]
    if hasattr(type(value), "__get__") or isinstance(value, type) or _survey(value, _MAX_PARTS) is None:
        return
    guarded = Guard(name, value)
    # To assign a private name in the class is the usual way to initialize something lazily.
    if guarded.is_mutable or not name.startswith("_"):
        setattr(home, name, guarded)


def unguarded(member: object) -> Any:
    """Returns an entry of a class's `__dict__` as the class defined it."""
    return member.value if isinstance(member, Guard) else member


class Reads:
    """The guarded attributes that one call has read. It applies to the context in which it is created."""

    def __init__(self, classes: tuple[type, ...]) -> None:
        self.classes = classes
        self._copies: dict[Guard, tuple[object, _Survey, type]] = {}
        # What `Class.name` stood for when it was read, as it is before `Class.name += 1`.
        self._bindings: dict[tuple[type, str], tuple[type, object]] = {}
        _READS.set(self)

    def read(self, guarded: Guard, owner: type, *, is_through_class: bool) -> object:
        """Returns the call's own copy of an attribute, which it reads through a class or else through `self`."""
        if is_through_class and not guarded.name.startswith("_") and (home := _home(owner, guarded.name)):
            self._bindings.setdefault((owner, guarded.name), (home, vars(home)[guarded.name]))
        if not guarded.is_mutable:
            return guarded.value
        if guarded not in self._copies:
            self._copies.setdefault(guarded, (*_copy(guarded.value), owner))
        return self._copies[guarded][0]

    def end(self) -> Mismatch | None:
        """Stops guarding, and returns the error if the call has changed data."""
        classes = self.classes
        self.classes = ()
        if not classes or not (self._copies or self._bindings):
            return None
        changed = self._changed_copies() + self._undo_assignments()
        if not changed:
            return None
        return Mismatch(
            "expected no change of a class attribute, which all keys share and no server stores: "
            "use an annotated field of `self` for state, or annotate it as a ClassVar to share it",
            changed[0],
        )

    def _changed_copies(self) -> list[str]:
        names = []
        for guarded, (value, survey, owner) in list(self._copies.items()):
            if all(_still_holds(container, parts) for container, parts in survey):
                continue
            if _survey(value) is None:
                # It has turned out to hold resources, as a pool does after its first connection.
                guarded.value = value
            else:
                names.append(f"{owner.__name__}.{guarded.name}")
        return names

    def _undo_assignments(self) -> list[str]:
        names = []
        for (cls, name), (home, before) in list(self._bindings.items()):
            now = vars(cls).get(name, before)
            if now is before or _survey(now) is None:
                continue
            names.append(f"{cls.__name__}.{name}")
            if cls is home:
                setattr(cls, name, before)
            else:
                delattr(cls, name)
        return names


def _home(cls: type, name: str) -> type | None:
    return next((base for base in cls.__mro__ if name in vars(base)), None)


def _copy(value: object) -> tuple[object, _Survey]:
    survey = _survey(value, _MAX_PARTS)
    if survey is None:
        return value, []
    # What is hashable is immutable, or is known by its identity. The latter is inspected in place.
    everything = [value, *(part for _, parts in survey for part in parts)]
    kept = {id(part): part for part in everything if _is_hashable(part) or _parts(part) is None}
    copied = copy.deepcopy(value, kept)
    return copied, _survey(copied) or []


def _still_holds(container: object, parts: list[Any]) -> bool:
    now = _parts(container)
    if now is None or len(now) != len(parts):
        return False
    # The `==` of other types may be slow, or raise.
    return all(a is b or (type(a) in _SCALARS and type(b) in _SCALARS and a == b) for a, b in zip(now, parts))


def _is_hashable(value: object) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True


def _survey(value: object, limit: float = math.inf) -> _Survey | None:
    """Returns None if a value holds a resource, or has more than `limit` parts."""
    containers: dict[int, tuple[object, list[Any]]] = {}
    pending = [value]
    while pending:
        value = pending.pop()
        if id(value) in containers:
            continue
        parts = _parts(value, limit)
        if parts is None:
            if _is_resource(value):
                return None
            continue
        limit -= len(parts)
        if limit < 0:
            return None
        containers[id(value)] = value, parts
        pending += parts
    return list(containers.values())


def _is_resource(leaf: object) -> bool:
    """Judges a value without parts. Data, such as a date, is not compared by its identity."""
    if leaf is None or inspect.isroutine(leaf) or isinstance(leaf, type):
        return False
    kind: Any = type(leaf)
    return kind.__hash__ is object.__hash__ or (kind.__hash__ is None and _is_record(kind))


def _parts(value: Any, limit: float = math.inf) -> list[Any] | None:
    """Returns what a container holds, or enough of it to exceed `limit`. Other values have no parts."""
    kind: Any = type(value)
    count = None if limit == math.inf else int(limit) + 1
    if kind in _COLLECTIONS or isinstance(value, tuple):
        return list(itertools.islice(value, count))
    if kind in _MAPPINGS:
        return list(itertools.islice(itertools.chain.from_iterable(value.items()), count))
    if kind in (bytearray, array.array):
        return [bytes(value)]
    if kind is itertools.count:
        return [repr(value)]
    if not _is_record(kind):
        return None
    names = list(vars(value)) if hasattr(value, "__dict__") else [field.name for field in dataclasses.fields(value)]
    # An object with private attributes looks after itself, and may change them when it is merely read.
    if any(name.startswith("_") for name in names):
        return None
    return [part for name in names for part in (name, getattr(value, name, None))]


@functools.lru_cache(maxsize=1024)
def _is_record(kind: Any) -> bool:
    """Returns whether the instances of a class are nothing but their attributes."""
    if kind is SimpleNamespace:
        return True
    if kind.__new__ is not object.__new__ or hasattr(kind, "__del__") or hasattr(kind, "__getattr__"):
        return False
    members = [member for base in kind.__mro__ for member in vars(base).values()]
    if any(isinstance(member, functools.cached_property) for member in members):
        return False
    has_slots = any(map(inspect.ismemberdescriptor, members))
    return dataclasses.is_dataclass(kind) or (kind.__dictoffset__ != 0 and not has_slots)
