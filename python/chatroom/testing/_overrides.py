"""Gives each of two versions its own value for a library's setting that the later import has overwritten."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from ._modules import file_of


class Overrides:
    """What an import only adds stays for both versions, since that may be a library's own start-up."""

    def __init__(self) -> None:
        # A class or a dict, a name in it, and the value of the version that is not active.
        self._others: list[tuple[Any, Any, object]] = []

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """The active version is imported within this block."""
        before = [(holder, _entries(holder).copy()) for holder in _holders()]
        try:
            yield
        finally:
            for holder, entries in before:
                now = _entries(holder)
                self._others += [(holder, key, was) for key, was in entries.items() if now.get(key, was) is not was]

    def swap(self) -> None:
        """Puts the other version's values in place."""
        for index, (holder, key, value) in enumerate(self._others):
            self._others[index] = holder, key, _entries(holder).get(key, value)
            if type(holder) is dict:
                holder[key] = value
            else:
                setattr(holder, key, value)


def _entries(holder: Any) -> Any:
    return holder if type(holder) is dict else type.__getattribute__(holder, "__dict__")


def _holders() -> list[Any]:
    """Returns the libraries' namespaces, and their global classes, dicts and attributes of objects."""
    holders: dict[int, Any] = {}
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] != "chatroom" and (file_of(module) or name in sys.builtin_module_names):
            for value in (module, *object.__getattribute__(module, "__dict__").values()):
                if type(value) is dict or issubclass(type(value), type):
                    holders[id(value)] = value
                elif type(value).__dictoffset__ and (value is module or not issubclass(type(value), ModuleType)):
                    # Unlike `vars`, this wakes no lazy object.
                    with contextlib.suppress(AttributeError, TypeError, RuntimeError):
                        if type(attributes := object.__getattribute__(value, "__dict__")) is dict:
                            holders[id(attributes)] = attributes
    holders.pop(id(sys.modules), None)
    return list(holders.values())
