"""Puts the stand-ins for the system's clock wherever code keeps it, for as long as a `Harness` runs that code.

Between runs the process is as it was, so libraries that freeze the time find what they expect. What such a
library or a mock has replaced is left alone.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import gc
import inspect
import operator
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from types import BuiltinFunctionType, ModuleType
from typing import Any, NamedTuple

from ..definition import EntityType
from .clock import METHODS, REAL, STAND_INS


class _Place(NamedTuple):
    """A variable that has held a function of the clock."""

    get: Callable[[], object]
    set: Callable[[object], object]
    real: object
    stand_in: object


def _is_clock(value: object) -> bool:
    return type(value) is BuiltinFunctionType and value in STAND_INS


def _entry(namespace: dict[str, Any], name: str, real: Any) -> _Place:
    get, put = functools.partial(namespace.get, name), functools.partial(operator.setitem, namespace, name)
    return _Place(get, put, real, STAND_INS[real])


def _member(owner: type, name: str, real: object, stand_in: object) -> _Place:
    # The class rejects assignments, and a subclass in its place would break type checks. So this writes to the
    # dictionary behind its read-only view.
    (members,) = gc.get_referents(vars(owner))

    def put(value: object) -> None:
        members[name] = value
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(owner))

    return _Place(lambda: members[name], put, real, stand_in)


class Patches:
    """Harnesses in several threads share the one instance."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._runs = 0
        self._modules = 0
        # By the identity of what holds the variable, which its place keeps alive.
        self._places: dict[tuple[int, str], _Place] = {}
        if sys.implementation.name == "cpython":
            for owner, name, real, stand_in in METHODS:
                self._places[id(owner), name] = _member(owner, name, real, stand_in)
        for name, real in REAL.items():
            if _is_clock(real):
                self._places[id(vars(time)), name] = _entry(vars(time), name, real)

    def search(self, kinds: Iterable[EntityType]) -> None:
        """Finds the variables of these types, whose file need not be among the imported modules."""
        with self._lock:
            for kind in kinds:
                self._search(kind.factories)
                for record in kind.records:
                    self._search_class(record)
                functions = (inspect.unwrap(getattr(kind.cls, name)) for name in kind.handlers)
                for namespace in {id(it.__globals__): it.__globals__ for it in functions}.values():
                    self._search(namespace)

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        with self._lock:
            if not self._runs:
                self._search_modules()
                for place in self._places.values():
                    if place.get() is place.real:
                        place.set(place.stand_in)
            self._runs += 1
        try:
            yield
        finally:
            with self._lock:
                self._runs -= 1
                if not self._runs:
                    for place in self._places.values():
                        if place.get() is place.stand_in:
                            place.set(place.real)

    def _search_modules(self) -> None:
        if self._modules == len(sys.modules):
            return
        self._modules = len(sys.modules)
        for module in list(sys.modules.values()):
            if issubclass(type(module), ModuleType):
                # `vars` would load a lazy module.
                self._search(object.__getattribute__(module, "__dict__"))

    def _search(self, namespace: dict[str, Any]) -> None:
        for name, value in namespace.copy().items():
            if _is_clock(value):
                self._places[id(namespace), name] = _entry(namespace, name, value)
            elif type(value) is type and "__dataclass_fields__" in vars(value):
                self._search_class(value)

    def _search_class(self, record: type) -> None:
        """Finds each `default_factory` of a dataclass, which its constructor has captured."""
        for cell in getattr(vars(record).get("__init__"), "__closure__", None) or ():
            get = functools.partial(getattr, cell, "cell_contents")
            # A variable may have no value yet.
            with contextlib.suppress(ValueError):
                if _is_clock(real := get()):
                    put = functools.partial(setattr, cell, "cell_contents")
                    self._places[id(cell), ""] = _Place(get, put, real, STAND_INS[real])


PATCHES = Patches()


def warn_of_models(kinds: Iterable[EntityType]) -> None:
    """Names the defaults of these types' pydantic models that read the clock. Native code keeps those functions."""
    pydantic = sys.modules.get("pydantic.main")
    modules = {kind.cls.__module__ for kind in kinds}
    values = [value for name in modules for value in getattr(sys.modules.get(name), "__dict__", {}).values()]
    for model in values if pydantic else ():
        if issubclass(type(model), type) and issubclass(model, getattr(pydantic, "BaseModel", ())):
            for name, field in getattr(model, "model_fields", {}).items():
                if _is_clock(field.default_factory):
                    call = f"{field.default_factory.__qualname__}()"
                    problem = f"the default of {model.__name__}.{name} reads the real clock, not that of the Harness"
                    warnings.warn(f"{problem}: expected default_factory=lambda: {call}", stacklevel=4)
