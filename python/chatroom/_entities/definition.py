"""The decorators that define an entity type, and what they learn from its class."""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import itertools
import os
import re
import sys
import typing
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from typing import Any, ClassVar, Literal, TypeVar, overload

from . import maps, protocol, wire
from .codec import ANY, NONE, Builder, Codec, Fields, Stored, Unknown, Whole, clear_fields, default_of, infer, marks
from .codec.constraints import unchecked
from .codec.pairs import Paired
from .codec.stored import loader_for
from .codec.texts import split_suffix
from .codec.unions import Union
from .defaults import closure, is_constant
from .hints import of_class, of_function, unalias
from .maps import MayDefer
from .results import Result
from .signature import Signature
from .wire import Mismatch

E = TypeVar("E")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])
Upgrade = Callable[[dict[str, Any], int], dict[str, Any]]

_TYPE_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_]*")
# The attributes that the decorators set on a class and on a function.
_TYPE, _INTERNAL = "__chatroom_entity__", "__chatroom_internal__"
_QUERY = "__chatroom_query__"
_VERSION, _ZONES = "$version", "$zones"
_ORDERED = "str, int, float, bool, an Enum, Literal, UUID, date, datetime or Decimal, which may be Optional"


@overload
def entity(cls: type[E], /) -> type[E]: ...
@overload
def entity(
    *,
    version: int = 1,
    upgrade: Upgrade | None = None,
    index: Sequence[str] = (),
    io: bool = True,
    validate: Literal["input"] = "input",
    in_clear: Sequence[str] = (),
) -> Callable[[type[E]], type[E]]: ...
def entity(
    cls: type[E] | None = None,
    /,
    *,
    version: int = 1,
    upgrade: Upgrade | None = None,
    index: Sequence[str] = (),
    io: bool = True,
    validate: Literal["input"] = "input",
    in_clear: Sequence[str] = (),
) -> Any:
    """Makes a class an entity type, with one durable instance for each key.

    The annotated attributes are the state, and each needs a default. Each method whose name does not begin with `_`
    is a handler, and takes a `Context` after `self`. docs/entities/types.md lists the supported annotations.

    - `version`: code with a lower version never runs on a state that this code has stored.
    - `upgrade(state, version)` receives an older state's JSON object and version number, and returns the object for
      this version.
    - `index` names the fields by which clients can `find` keys. Each is a `str`, `int`, `float`, `bool`, `Decimal`,
      `date`, `datetime`, `UUID`, `Enum` or `Literal`, and may be `Optional`. A stored state that lacks the field is
      listed under its default, or under `None` if the default is generated. After a deploy of a lower `version`, `find`
      is unavailable for a field that the newer states lack.
    - `io=False` declares that the handlers and `upgrade` do no I/O. Servers then run a key's calls in batches and
      speculatively, before the log commits them, and may discard any run of a handler.
    - `validate="input"` says what always holds: validators and `__post_init__` check only input, and stored values come
      back unchanged.
    - `in_clear` lists fields, such as `"Entry.at"`, that are stored by their types although they have a serializer and
      a validator. Otherwise, such a field is stored as its serializer writes it, because the two may encrypt it.

    **Fields.** A handler gets exactly the annotated type, so in a `dict` field a `defaultdict` or `Counter` becomes
    a plain `dict`, even as a default. Assigning to an undeclared attribute of the entity, or of a dataclass in it,
    fails the call, and so does leaving a value that violates a constraint. A `Decimal` must be finite, with an exponent
    below 1,000, a `deque` must have no `maxlen`, and a time zone from a library such as pytz can't be stored.

    **Defaults.** If a call leaves a new entity at its defaults, no state is stored. The exception is a default whose
    value may vary, such as `field(default_factory=secrets.token_hex)`, even in a nested dataclass. In that case, the
    first successful call other than a query stores the state. Use a factory for such values, because Python evaluates
    `= secrets.token_hex()` once per worker, and all keys would share the result.

    **Other class attributes**, including those of a dataclass in the state or a map, are shared by all keys, and are
    not stored. That suits a client object or a cache, but not state. An unannotated `list`, `dict` or `set` is rejected
    when an entity class is defined, and `chatroom test` rejects a class-level collection that retains a call's
    argument. Other changes to class-level data, such as `Wallet.count += 1`, cause a warning if they are detected. To
    share something on purpose, annotate it as a `ClassVar` or give it an upper-case name.

    **Arguments.** A call with an unknown argument is invalid, unless the handler has `**rest`, as a webhook handler
    should: `def notify(self, ctx, id: str, data: Charge, **rest)`. Extra arguments are then collected in `rest`, and
    checked against its annotation if it has one. Unknown fields within `data` are ignored. Arguments called `self` or
    `ctx` are dropped, unless a `/` follows those two parameters.

    A pending timer or send stores its arguments with all their fields, except those of a pydantic model that were never
    set, and `upgrade` does not apply to them. So when you remove a field from an argument's class, give the handler
    `**rest` until the old work has run. That also frees a key that is already blocked by an unknown field.

    **Threads.** Each call starts with empty context variables and the default `decimal` context, regardless of what an
    import, a test or another call has set. Threads serve many keys, so a `threading.local` suits a connection, but not
    per-call data. CPU-bound handlers share the GIL, so they run a few at a time, and other calls queue behind them. A
    long computation delays that queue for 20 ms, or for up to 0.5 s if many handlers run that long.

    **Processes.** A handler's subprocess has no terminal. It survives a deploy, but is killed when the worker crashes
    or is killed, or when the supervisor stops. A task's subprocess always ends with the task's worker. To keep either
    alive, pass `start_new_session=True`. A child created with `fork` exits when it leaves the handler. On shutdown or
    during a deploy, a worker gets 5 s to exit, so `atexit` functions run, which they don't after a fault.

    **I/O.** With `io=False`, any I/O is a `no-io` violation under `chatroom test`, and raises `RuntimeError` in a
    `Harness`, even if the handler catches exceptions.

    - I/O means using a file, socket or database, even one that is already open; starting a program; sleeping; handing
      work to another thread or waiting for one; and calling a `chatroom.testing.mock`.
    - A handler may log, trace and print; use clocks and randomness; import a module; read time zones or the files
      of an installed library; and use `ctx` and maps.
    - The check can't detect I/O done directly by native code, as when `csv.writer` or `print` is given an open file.
      Under a profiler, the check also misses threads, and any use of resources that are already open.
    """

    def define(cls: type[E]) -> type[E]:
        kind = EntityType(cls, version, upgrade, index, io=io, in_clear=clear_fields(repr(cls), validate, in_clear))
        # An annotation may name a class further down in its file. Then the first use checks it.
        with contextlib.suppress(NameError):
            kind.check()
        setattr(cls, _TYPE, kind)
        return cls

    return define if cls is None else define(cls)


def internal(handler: F) -> F:
    """Hides a handler, and those that override it, from clients. Entities, timers and agents can still call it."""
    setattr(handler, _INTERNAL, True)
    return handler


def query(handler: F) -> F:
    """Declares a handler read-only. A client's call to it then bypasses both the replicated log and the mailbox.

    A query may read the state, maps and events, but fails if it changes anything or requests an effect. It observes
    every call that completed before the query began, and works even if the shard is full. After `Retry`, it is retried
    with the same backoff as a call, for as long as the client waits. A query runs as an ordinary call if an entity
    sends it, or if the servers can't serve it directly.
    """
    setattr(handler, _QUERY, True)
    return handler


def is_entity(value: object) -> bool:
    """Returns whether a value is a class that has the decorator `entity` itself."""
    return isinstance(value, type) and _TYPE in vars(value)


def type_of(cls: object) -> EntityType:
    """Returns the definition of an entity class."""
    if not is_entity(cls):
        raise TypeError(f"{cls!r}: expected a class with the decorator @chatroom.entity")
    kind: EntityType = getattr(cls, _TYPE)
    return kind


def hints_of(annotated: Any, place: str, owner: type | None = None) -> dict[str, Any]:
    """Returns the evaluated annotations of a class, a function, or a method of `owner`."""
    try:
        found = of_class(annotated) if isinstance(annotated, type) else of_function(annotated, owner)
        # An alias may stand for `Context`, `Result` or `Map`.
        return {name: unalias(hint) for name, hint in found.items()}
    except (NameError, TypeError) as error:
        raise type(error)(f"{place}: expected annotations that can be evaluated in their module: {error}") from None


class Handler(Signature):
    """A method of an entity class that calls can reach."""

    def __init__(self, owner: type, name: str, function: Callable[..., Any], in_clear: Sequence[str]) -> None:
        self.name, self.function = name, function
        self.place = place = f"{owner.__name__}.{name}"
        hints = hints_of(function, place, owner)
        parameters = self._after_context(hints)
        try:
            # The codec of the value in a callback's `Result`. Other handlers have none.
            self.result = _result_codec(parameters[0].name, hints, in_clear) if parameters else None
        except TypeError as error:
            raise TypeError(f"{place}: {error}") from None
        self.result_hint = next(iter(typing.get_args(hints.get(parameters[0].name))), Any) if self.result else None
        everything = list(inspect.signature(function).parameters.values())
        leading = 2 if self.result is None else 3
        super().__init__(place, everything[leading:], hints, everything[:leading], in_clear)
        self.is_internal = self.result is not None or any(
            _is_hidden(vars(base).get(name), name) for base in owner.__mro__
        )
        self.is_query = hasattr(function, _QUERY)
        # Numbers its calls in this process.
        self.calls = itertools.count()
        if self.is_query and self.result is not None:
            raise TypeError(f"{place} is a callback: expected no @chatroom.query, which could not keep the result")

    def _after_context(self, hints: dict[str, Any]) -> list[inspect.Parameter]:
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"{self.place}: expected a handler that returns, not a generator")
        parameters = list(inspect.signature(self.function).parameters.values())
        for second in parameters[1:2]:
            is_annotated = getattr(hints.get(second.name), "__name__", "") == "Context"
            is_named = second.name.lstrip("_") in ("ctx", "context", "")
            if (is_annotated or is_named) and second.kind <= second.POSITIONAL_OR_KEYWORD:
                return parameters[2:]
        raise TypeError(
            f"{self.place}: expected the parameters (self, ctx, ...) of a handler, or a name that begins with _"
        )


def _is_hidden(method: Any, name: str) -> bool:
    """Returns whether one definition of a handler is internal or a callback."""
    if not inspect.isfunction(method):
        return False
    # A decorator without `functools.wraps` does not copy the mark of the function that it wraps.
    wrapped = [cell for cell in closure(method) if inspect.isfunction(cell) and cell.__name__ == name]
    if any(hasattr(function, _INTERNAL) for function in (method, *wrapped)):
        return True
    # An overridden method never had to be a valid handler.
    with contextlib.suppress(AttributeError, IndexError, NameError, TypeError):
        hints = {name: _plain(hint) for name, hint in hints_of(method, name).items()}
        return _result_codec(list(inspect.signature(method).parameters)[2], hints, ()) is not None
    return False


def _plain(hint: Any) -> Any:
    return typing.get_args(hint)[0] if typing.get_origin(hint) is typing.Annotated else hint


def _result_codec(parameter: str, hints: dict[str, Any], in_clear: Sequence[str]) -> Codec | None:
    hint = hints.get(parameter, Result if parameter == "result" else Any)
    if (typing.get_origin(hint) or hint) is not Result:
        return None
    stored = Stored(
        lambda builder: builder.field((*typing.get_args(hint), Any)[0], parameter), in_clear, reads_output=True
    )
    # A callback that wants no value need not wait for new code when the handler begins to return one.
    return ANY if stored.parts is NONE else Whole(stored)


def index_data(codec: Codec, value: object) -> Any:
    """Returns a value as an index compares it."""
    data = unchecked(codec.encode, value, None)
    return split_suffix(data)[0] if codec.collation == "instant" else data


def _members(cls: type) -> dict[str, Any]:
    return {name: member for base in reversed(cls.__mro__[:-1]) for name, member in vars(base).items()}


def _data_attributes(cls: type) -> Iterator[tuple[type, str, object]]:
    """Yields the attributes of a class that are neither code nor shared on purpose."""
    try:
        hints = of_class(cls)
    except (NameError, TypeError):
        # Within a model, pydantic may have found names that the module lacks.
        return
    for name, member in _members(cls).items():
        hint = unalias(hints.get(name))
        is_declared = (typing.get_origin(hint) or hint) is ClassVar or name.isupper() or name.startswith("__")
        is_lazy = name.startswith("_") and member is None
        if not (is_declared or is_lazy or isinstance(member, type) or hasattr(type(member), "__get__")):
            yield cls, name, member


class EntityType:
    """The state and the handlers of an entity class."""

    def __init__(
        self,
        cls: type[Any],
        version: int,
        upgrade: Upgrade | None,
        index: Sequence[str],
        *,
        io: bool,
        in_clear: Sequence[str],
    ) -> None:
        if not isinstance(cls, type):
            raise TypeError(f"@chatroom.entity on {cls!r}: expected a class")
        self.cls, self.name, self.version, self._upgrade = cls, cls.__name__, version, upgrade
        if not _TYPE_NAME.fullmatch(self.name) or len(self.name) > protocol.MAX_TYPE_NAME:
            rest = f"up to {protocol.MAX_TYPE_NAME - 1} ASCII letters, digits or _"
            raise TypeError(f"class {self.name}: expected a letter, then {rest}")
        lowest = 1 if upgrade is None else 2
        if type(version) is not int or version < lowest:
            raise TypeError(f"{self.name}: version {version!r}: expected an integer, at least {lowest}")
        if not isinstance(index, (list, tuple)) or len(index) > protocol.MAX_INDEXES:
            raise TypeError(f"{self.name}: index={index!r}: expected a list of at most {protocol.MAX_INDEXES} fields")
        if type(io) is not bool:
            raise TypeError(f"{self.name}: io={io!r}: expected True or False")
        self._index, self.io, self._in_clear = index, io, in_clear
        self._members = _members(cls)
        module = sys.modules.get(cls.__module__)
        file = getattr(module, "__file__", None)
        # Where the class is written, and the run of that file which defined it.
        self._source = (os.path.realpath(file), cls.__qualname__) if file else object()
        self._import = getattr(module, "__spec__", None) or module
        # What makes the default of each field.
        self.factories: dict[str, Callable[[], Any]] = {}
        # The dataclasses within the state and the maps. `fields` and `maps` find them.
        self.records: list[type] = []
        # The class attributes that a call is not expected to change. They find those too.
        self.shared: list[tuple[type, str, object]] = []
        constructor = "__post_init__" if dataclasses.is_dataclass(cls) else "__init__"
        for name in (constructor, "__slots__"):
            if self._members.get(name):
                raise TypeError(f"{self.name} has {name}: expected only fields with defaults, such as `count: int = 0`")
        for name, member in self._members.items():
            if not io and not name.startswith("_") and inspect.iscoroutinefunction(member):
                raise self.awaiting(name)

    def awaiting(self, handler: str) -> TypeError:
        """Returns the error for a coroutine among the handlers of a type without I/O."""
        return TypeError(f"{self.name}.{handler} is an `async def`: expected a plain `def`, or a type without io=False")

    def check(self) -> None:
        """Raises `TypeError` for a mistake in the class, or `NameError` for an undefined annotation."""
        if clashes := sorted(self.handlers.keys() & self._attributes):
            raise TypeError(f"{self.name}.{clashes[0]} is a field and a handler: expected different names")
        try:
            self.dump(self.load(""))
            for name, default in self.index_defaults.items():
                wire.dumps(default, f"{self.name}.{name}, which has an index", protocol.MAX_CONTEXT)
        except Mismatch as error:
            raise TypeError(f"the default of {error}") from None

    def stands_for(self, other: EntityType) -> bool:
        """Returns whether calls that are meant for another class of this name are certainly meant for this one too."""
        is_imported_twice = self._source == other._source and self._import is not other._import
        return other.cls in self.cls.__mro__ or is_imported_twice

    def is_unrelated_to(self, other: EntityType) -> bool:
        """Returns whether two classes have fields, as an interface or a stub need not, and none in common."""
        return bool(self.factories and other.factories) and self.factories.keys().isdisjoint(other.factories)

    @cached_property
    def fields(self) -> Fields:
        """The fields of the state."""
        return self._stored.parts

    @cached_property
    def _stored(self) -> Stored[Fields]:
        return self._storing(self._build_fields)

    def _storing(self, build: Callable[[Builder], T]) -> Stored[T]:
        stored = Stored(build, self._in_clear)
        self.records = list(dict.fromkeys([*self.records, *stored.builder.known_dataclasses()]))
        self.shared = [attribute for cls in (self.cls, *self.records) for attribute in _data_attributes(cls)]
        return stored

    def _build_fields(self, builder: Builder) -> Fields:
        fields, hints = Fields(), hints_of(self.cls, self.name)
        declared = {**getattr(self.cls, "__dataclass_fields__", {}), **self._members}
        for name, hint in hints.items():
            if (typing.get_origin(hint) or hint) in (ClassVar, maps.Map):
                continue
            given = declared.get(name, dataclasses.MISSING)
            fields.codecs[name] = codec = builder.field(hint, f"{self.name}.{name}", given)
            if name in self._index and isinstance(codec, Union):
                # An index can't order a value that has a tag.
                codec.labels.clear()
            default = default_of(given)
            if default is None:
                raise TypeError(f"{self.name}.{name}: expected a default, which is the value in a new entity")
            self.factories.setdefault(name, default)
            fields.defaults[name] = partial(self._default, name)
        for name, member in self._members.items():
            is_exempt = name in hints or name.isupper() or name.startswith("__")
            if not is_exempt and isinstance(member, (list, dict, set, maps.Map, dataclasses.Field)):
                raise TypeError(f"{self.name}.{name} would be shared by all keys: expected a type annotation")
        return fields

    def _default(self, name: str) -> Any:
        """Returns a default as later calls will read it, such as a plain dict for a `defaultdict`."""
        codec = self.fields.codecs[name]
        # A `Harness` replaces a factory that reads the clock.
        return codec.decode(unchecked(codec.encode, self.factories[name](), None), None)

    @cached_property
    def maps(self) -> dict[str, maps.Versioned]:
        """The codec for the values of each `Map`. They are not among `fields`."""
        codecs = {}
        declared = {**getattr(self.cls, "__dataclass_fields__", {}), **self._members}
        for name, hint in hints_of(self.cls, self.name).items():
            if (typing.get_origin(hint) or hint) is not maps.Map:
                continue
            place, arguments = f"{self.name}.{name}", typing.get_args(hint) or (Any,)
            if len(arguments) > 1:
                raise TypeError(f"{place}: {hint!r}: expected Map[VALUE], whose keys are always strings")
            default = default_of(declared.get(name, dataclasses.MISSING))
            if default is None or default() != {}:
                raise TypeError(f"{place}: expected the default chatroom.Map(), since a new entity has no items")
            codecs[name] = maps.Versioned(
                self._storing(partial(Builder.field, hint=arguments[0], place=place)), default()
            )
        return codecs

    @cached_property
    def _loads(self) -> Callable[[str, str], Any]:
        return loader_for([self._stored, *(codec.stored for codec in self.maps.values())])

    @cached_property
    def _attributes(self) -> set[str]:
        return {*self.fields.codecs, *self.maps}

    @cached_property
    def indexes(self) -> dict[str, Codec]:
        """The codec of each field that has an index."""
        codecs = self.fields.codecs
        for name in self._index:
            if not isinstance(name, str) or name not in codecs:
                raise TypeError(f"{self.name}: the index {name!r}: expected {' or '.join(codecs) or 'a field'}")
            if codecs[name].collation is None and isinstance(codecs[name], Paired):
                problem = "has a serializer and a validator, which may encrypt it, but an index needs its value"
                raise TypeError(f"{self.name}.{name} {problem}: expected in_clear=['{self.name}.{name}']")
            if codecs[name].collation is None:
                raise TypeError(f"{self.name}.{name} can't have an index: expected {_ORDERED}")
        return {name: codecs[name] for name in self._index}

    @cached_property
    def index_defaults(self) -> dict[str, Any]:
        """The data under which each index lists a state that lacks its field. All workers must agree on it."""
        return {
            name: index_data(codec, self.factories[name]()) if is_constant(self.factories[name]) else None
            for name, codec in self.indexes.items()
        }

    @cached_property
    def has_generated_default(self) -> bool:
        """Whether two new entities may differ, so that even an unchanged one must be stored."""
        if not all(is_constant(default) for default in self.factories.values()):
            return True
        # A factory may count in a global variable.
        return self.dump(self.load("")) != self.dump(self.load(""))

    @cached_property
    def handlers(self) -> dict[str, Handler]:
        """The handlers by name, including internal ones and callbacks."""
        return {
            name: Handler(self.cls, name, member, self._in_clear)
            for name, member in self._members.items()
            if inspect.isfunction(member) and not name.startswith("_")
        }

    def callable_handler(self, name: str) -> Handler:
        """Returns a handler that is no callback, or raises `AttributeError`."""
        handler = self.handlers.get(name)
        if handler is None or handler.result is not None:
            known = [other.name for other in self.handlers.values() if other.result is None]
            problem = "does not exist" if handler is None else "is a callback"
            raise AttributeError(f"{self.name}.{name} {problem}: expected {' or '.join(known)}")
        return handler

    def load(
        self, state: str, unknown: Unknown = None, *, has_items: bool = False, may_defer: MayDefer | None = None
    ) -> Any:
        """Returns an instance for a state's JSON, which is empty for a new entity.

        With `has_items`, a test has added the items of the maps, each as it is stored.
        """
        instance = object.__new__(self.cls)
        data, is_exact = {}, False
        if state:
            data = self._loads(state, self.name)
            is_exact = marks.take_exact(data)
            if is_exact and self._upgrade is not None and type(data) is dict and data.get(_VERSION) != self.version:
                data, is_exact = marks.spread(data), False
            data = self.upgraded(data)
        items = {}
        for name, codec in self.maps.items():
            items[name] = maps.load(self.name, name, codec, data.pop(name, {}), is_exact and not has_items, may_defer)
        try:
            table = {} if unknown is None else unknown
            instance.__dict__ = self._stored.read(self.fields.decode, is_exact, data, table, instance)
        except Mismatch as error:
            raise error.within(self.name) from None
        if items:
            instance.__dict__.update(items)
        return instance

    def map_changes(self, instance: object) -> list[protocol.Effect]:
        """Returns the effects that store what has been done to the maps of an instance."""
        changes = []
        for name in self.maps:
            changes += maps.changes(vars(instance)[name])
        return changes

    def check_attributes(self, instance: object) -> None:
        """Raises `Mismatch` if an instance has an attribute that would not be stored."""
        if not self._attributes.issuperset(instance.__dict__):
            name = min(vars(instance).keys() - self._attributes)
            raise Mismatch("expected a field that the class declares with a type annotation", f"{self.name}.{name}")

    def dump(self, instance: object, unknown: Unknown = None, earlier: str = "") -> str:
        """Checks the state of an instance, and returns its JSON, without the maps. It replaces the state `earlier`."""
        self.check_attributes(instance)
        try:
            data = self._stored.write(self.fields.encode, instance, unknown, lambda: self.load(earlier))
        except Mismatch as error:
            raise error.within(self.name) from None
        for name in self._indexed_dates:
            # An index takes no suffix. It takes a space, at which a worker of 0.1.6 stops rather than lose the zone.
            text, suffix = split_suffix(data[name])
            if suffix:
                data[name], data.setdefault(_ZONES, {})[name] = text.replace("T", " "), suffix
        if self.version > 1:
            data[_VERSION] = self.version
        return marks.dumps(data, f"the state of {self.name}")

    @cached_property
    def _indexed_dates(self) -> list[str]:
        return [name for name, codec in self.indexes.items() if codec.collation == "instant"]

    def upgraded(self, data: Any) -> Any:
        """Upgrades a stored state to this version."""
        if type(data) is not dict:
            raise wire.expected("an object", data, self.name)
        zones = data.pop(_ZONES, None)
        for name, suffix in zones.items() if type(zones) is dict else ():
            if isinstance(data.get(name), str):
                data[name] = f"{data[name].replace(' ', 'T')}{suffix}"
        version = data.pop(_VERSION, 1)
        if type(version) is not int or version > self.version:
            raise wire.expected(f"a version up to {self.version}", version, self.name)
        if version == self.version or self._upgrade is None:
            return data
        upgraded = self._upgrade(data, version)
        if not isinstance(upgraded, dict):
            raise wire.expected("a dict from `upgrade`", upgraded, self.name)
        return infer(upgraded)
