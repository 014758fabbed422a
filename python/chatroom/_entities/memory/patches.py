"""Patches references to the system clock while a `Harness` runs application code.

The patches are removed between runs, so libraries that freeze time find what they expect. Anything that such a library
or a mock has already replaced is left alone.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
import threading
import warnings
from collections.abc import Iterable, Iterator
from types import BuiltinFunctionType, ModuleType
from typing import Any

from ..clocks import Place, StandIns
from ..definition import EntityType
from .clock import current

_STAND_INS = StandIns(current)


def _is_clock(value: object) -> bool:
    return type(value) is BuiltinFunctionType and value in _STAND_INS.functions


class Patches:
    """Harnesses in several threads share the one instance."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._runs = 0
        self._modules = 0
        self._standard = _STAND_INS.places()
        # By the identity of what holds the variable, which its place keeps alive.
        self._places: dict[tuple[int, str], Place] = {}

    def search(self, kinds: Iterable[EntityType]) -> None:
        """Finds the variables of these types, whose file need not be among the imported modules."""
        with self._lock:
            for kind in kinds:
                self._search(kind.factories)
                for record in kind.records:
                    self._search_class(record)
                functions = (inspect.unwrap(getattr(kind.cls, name)) for name in kind.handlers)
                for namespace in {id(function.__globals__): function.__globals__ for function in functions}.values():
                    self._search(namespace)

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        with self._lock:
            if not self._runs:
                self._search_modules()
                for place in (*self._standard, *self._places.values()):
                    place.patch()
            self._runs += 1
        try:
            yield
        finally:
            with self._lock:
                self._runs -= 1
                if not self._runs:
                    for place in (*self._standard, *self._places.values()):
                        place.restore()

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
                self._places[id(namespace), name] = _STAND_INS.variable(namespace, name, value)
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
                    self._places[id(cell), ""] = Place(get, put, real, _STAND_INS.functions[real])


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
