"""Installs mocks in place of their targets, however the application imported those targets."""

from __future__ import annotations

import functools
import inspect
import itertools
import pkgutil
import sys
import types
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from .._entities.background_tasks import is_task
from .._entities.definition import is_entity
from .._entities.warning import NamedWarning
from ._modules import file_of, is_library, is_users, loaded_from
from ._suite import Function

# An object, and the name of one of its attributes.
Place = tuple[object, str]

# Equal values of these types may be one object without being one thing.
_PLAIN = (type(None), bool, int, float, str, bytes, tuple, frozenset)
# How far below a global a real thing is looked for, and in how many items of a collection.
_MAX_DEPTH = 3
_MAX_ITEMS = 200


class Mocks:
    """The places of a version's mocks. They are found once, while they still hold the real things.

    A *guest* has its mocks in the libraries, which all versions share, only while it is active.
    """

    def __init__(self, named: Sequence[tuple[object, str, Function]], *, is_guest: bool = False) -> None:
        self._is_guest = is_guest
        self._is_suspended = False
        # What a guest has displaced in the libraries.
        self._displaced: list[tuple[object, str, object]] = []
        # What stands in for each mock in this run.
        self._current: Mapping[object, Any] = {}
        self._places: list[tuple[object, str, Function]] = []
        self._borrowed: list[tuple[object, str, Function]] = []
        self._caches: list[Any] = []
        self.warnings: list[NamedWarning] = []
        functions: dict[types.FunctionType, Function] = {}
        for owner, name, mock in named:
            real = getattr(owner, name)
            if real is mock or not (is_task(real) or _is_replaced_everywhere(owner, name)):
                continue
            if isinstance(real, types.FunctionType):
                functions[real] = mock
            else:
                self._places += [(module, alias, mock) for module, alias in _aliases(real, mock)]
                if cached := _cached_function(real):
                    functions[cached] = mock
                    self._caches.append(real)
                else:
                    self.warnings += _instances(real, named) + _holders(real, name, mock, named)
        for function, mock in functions.items():
            self._divert(function, mock)
        # A name that a mock gives has precedence over another mock's alias. `ctx.start` needs a task's own function.
        for owner, name, mock in named:
            if not is_task(getattr(owner, name)):
                (self._borrowed if is_guest and _is_shared(owner) else self._places).append((owner, name, mock))

    def install(self, stand_ins: Mapping[object, Any]) -> None:
        """Puts what stands in for each mock in its places."""
        self.suspend()
        self._current = stand_ins
        for cache in self._caches:
            cache.cache_clear()
        for owner, name, mock in self._places:
            setattr(owner, name, stand_ins[mock])
        self.resume()

    def suspend(self) -> None:
        """Gives the libraries back, if this is a guest."""
        self._is_suspended = self._is_guest
        while self._displaced:
            setattr(*self._displaced.pop())

    def resume(self) -> None:
        """Reverses `suspend`."""
        self._is_suspended = False
        for owner, name, mock in self._borrowed if self._current else ():
            self._displaced.append((owner, name, inspect.getattr_static(owner, name, getattr(owner, name))))
            setattr(owner, name, self._current[mock])

    def _divert(self, function: types.FunctionType, mock: Function) -> None:
        """Makes a function call its mock, which reaches it in aliases, defaults, tables and decorators too."""
        code = function.__code__
        real = types.FunctionType(code, function.__globals__, None, function.__defaults__, function.__closure__)
        real.__kwdefaults__ = function.__kwdefaults__
        members = [mock, *(member for cls in getattr(mock, "__mro__", ()) for member in vars(cls).values())]
        own_code = {getattr(inspect.unwrap(each), "__code__", None) for each in members if inspect.isfunction(each)}

        is_shared = is_library(code.co_filename) and not is_users(sys.modules.get(function.__module__))

        def choose() -> Any:
            if is_shared and self._is_suspended:
                return real
            # A mock may wrap the real function.
            frame = inspect.currentframe()
            while frame is not None and frame.f_code not in own_code:
                frame = frame.f_back
            return self._current.get(mock, real) if frame is None else real

        with warnings.catch_warnings():
            # Python 3.13 warns if the function was a coroutine or a generator. It still returns one.
            warnings.simplefilter("ignore", DeprecationWarning)
            function.__code__ = _forwarder(code)
        function.__defaults__ = None
        function.__kwdefaults__ = {"_chatroom_choose": choose}


def _forwarder(replaced: types.CodeType) -> types.CodeType:
    """Returns code that calls the function which its keyword argument chooses."""
    # A function accepts only code with as many free variables as it has.
    free = ", ".join(f"free{number}" for number in range(len(replaced.co_freevars)))
    source = f"""
def outer({free}):
    def forward(*args, _chatroom_choose, **kwargs):
        return _chatroom_choose()(*args, **kwargs)
        [{free}]
"""
    code = compile(source, "<mock>", "exec")
    while code.co_name != "forward":
        code = next(constant for constant in code.co_consts if isinstance(constant, types.CodeType))
    return code


def resolve(target: str) -> list[Place]:
    """Returns the owner and name of a target, in each module that its file has."""
    path, _, name = target.rpartition(".")
    try:
        # The name of an application's file need not be an identifier.
        owner = sys.modules.get(path) or pkgutil.resolve_name(path)
        getattr(owner, name)
    except (ImportError, AttributeError, ValueError) as error:
        raise ValueError(f"@mock({target!r}): expected the name of something that exists: {error}") from None
    module = path
    attributes: list[str] = []
    while module and module not in sys.modules:
        module, _, attribute = module.rpartition(".")
        attributes.insert(0, attribute)
    copies = loaded_from(file_of(sys.modules[module])) if is_users(sys.modules.get(module)) else []
    return [(each, name) for each in (owner, *(functools.reduce(getattr, attributes, copy) for copy in copies))]


def _is_shared(owner: object) -> bool:
    """Whether a module, a class or an object may belong to a library."""
    module = owner if isinstance(owner, types.ModuleType) else sys.modules.get(getattr(owner, "__module__", ""))
    return not is_users(module)


def _is_replaced_everywhere(owner: object, name: str) -> bool:
    real = getattr(owner, name)
    if isinstance(real, _PLAIN):
        return False
    if isinstance(owner, type):
        # Other subclasses keep an inherited method.
        return name in vars(owner)
    # After `from time import sleep` in shop.py, the mock of `shop.sleep` is not meant for other modules.
    libraries = [module for module in _modules() if not is_users(module)]
    is_from_library = any(real is value for module in libraries for value in (module, *vars(module).values()))
    return not (is_users(owner) and is_from_library)


def _aliases(real: object, mock: Function) -> list[tuple[object, str]]:
    """Returns the global names that the user's modules have for a class, an object or a built-in function."""
    return [
        (module, alias)
        for module in _served_by(mock)
        for alias, value in vars(module).items()
        # Each look-up of a method makes a new object.
        if value is real or (type(value) is type(real) and inspect.isroutine(real) and value == real)
    ]


def _served_by(mock: Function) -> list[types.ModuleType]:
    # The mock's own file keeps the real thing, which the mock may use, unless it also has handlers.
    return [each for each in filter(is_users, _modules()) if each.__name__ != mock.__module__ or _has_handlers(each)]


def _cached_function(real: Any) -> types.FunctionType | None:
    """Returns the function below `@functools.lru_cache`, unless that has a name of its own."""
    inner = real.__wrapped__ if isinstance(real, functools._lru_cache_wrapper) else None
    if not isinstance(inner, types.FunctionType):
        return None
    return inner if getattr(sys.modules.get(inner.__module__), inner.__name__, None) is real else None


def _holders(
    real: object, target: str, mock: Function, named: Sequence[tuple[object, str, Function]]
) -> list[NamedWarning]:
    """Warns of each global through which the real thing can still be called."""
    mocked = {id(getattr(owner, name)) for owner, name, _ in named}

    def holds(value: object, depth: int) -> bool:
        if depth == 0 or id(value) in mocked:
            return value is real
        return any(holds(part, depth - 1) for part in itertools.islice(_parts(value), _MAX_ITEMS))

    return [
        _bypassed(
            f"{module.__name__}.{name}",
            f"holds the real {target}, which its mock does not replace there: "
            f"mock this name too, or look {target} up at each call",
        )
        for module in _served_by(mock)
        for name, value in vars(module).items()
        if not name.startswith("__") and value is not real and holds(value, _MAX_DEPTH)
    ]


def _parts(value: Any) -> Iterable[object]:
    """Returns what a value has captured. This runs none of its code."""
    kind = type(value)
    if kind in (dict, list, tuple, set):
        return itertools.chain(value.values() if kind is dict else value)
    if kind is types.FunctionType:
        return [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
    if kind is types.MethodType:
        return [value.__self__]
    if kind is functools.partial:
        return [value.func, *value.args, *value.keywords.values()]
    if issubclass(kind, type):
        return [*value.__bases__, *vars(value).values()] if is_users(sys.modules.get(value.__module__)) else ()
    has_attributes = kind.__dictoffset__ and is_users(sys.modules.get(kind.__module__))
    return list(object.__getattribute__(value, "__dict__").values()) if has_attributes else ()


def _instances(real: object, named: Sequence[tuple[object, str, Function]]) -> list[NamedWarning]:
    """Warns of each global that was made from a class before its mock took effect."""
    return [
        _bypassed(
            f"{module.__name__}.{name}",
            f"is a real {type(value).__name__}, made before the mock of its class: mock this name",
        )
        for module in filter(is_users, _modules())
        for name, value in vars(module).items()
        if type(value) is real and not any(owner is module and mocked == name for owner, mocked, _ in named)
    ]


def _bypassed(variable: str, problem: str) -> NamedWarning:
    return NamedWarning("mock-bypassed", variable, f"{variable} {problem}")


def _has_handlers(module: types.ModuleType) -> bool:
    return any(is_entity(value) and value.__module__ == module.__name__ for value in vars(module).values())


def _modules() -> list[types.ModuleType]:
    return [module for module in list(sys.modules.values()) if type(module) is types.ModuleType]
