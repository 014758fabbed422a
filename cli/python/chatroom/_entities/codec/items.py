"""The value of a field that is annotated as `Iterable`. It is a list, which can also act as pydantic's iterator."""

from __future__ import annotations

import functools
import inspect
import itertools
import sys
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, NamedTuple, Optional, TypeVar

T = TypeVar("T")
_Loop = Optional[Iterator[Any]]

# These loop over the field only because it is a list, and would leave pydantic's iterator alone.
_WRITERS = frozenset(["chatroom", "dataclasses", "json", "pprint"])
# `chatroom test` replaces this, to repeat each warning as a note in its report.
note: Callable[[str], object] = lambda _: None  # noqa: E731
_IS_STORED = ContextVar("chatroom.is_stored", default=False)


class Items(list[Any]):
    """A loop over a stored field starts at its first item.

    Released programs read arguments in pieces, so over any other field a loop continues the last one.
    """

    def __init__(self, items: Iterable[Any] = (), is_stored: bool = False) -> None:
        super().__init__(items)
        self._is_stored = is_stored or _IS_STORED.get()
        self._loop: _Loop = None
        # The file and the line of the latest loop.
        self._place = "", 0

    def __iter__(self) -> Iterator[Any]:
        reader = sys._getframe(1)
        module = str(reader.f_globals.get("__name__"))
        if module.partition(".")[0] in _WRITERS and module != __name__:
            return super().__iter__()
        self._lend()
        place = reader.f_code.co_filename, reader.f_lineno
        if self._is_stored:
            self.warn_if_partly_read()
            self._loop = None
        elif self._loop and self and module != __name__:
            _warn(*place, "skips the items that this call has read before: to get all of them, read `field[:]`")
        self._place = place
        # `yield from` would close the generator itself.
        return itertools.chain(self._current_loop())

    def __next__(self) -> Any:
        """Before the first loop, this removes the item, since released programs keep queues in this way."""
        loan = self._lend()
        if self and not self._loop and not (loan and loan.is_read_only):
            return self.pop(0)
        return next(self._current_loop())

    def __reduce__(self) -> tuple[Any, ...]:
        return Items, (self[:], self._is_stored)

    def warn_if_partly_read(self) -> None:
        """Warns that the next reader starts at the first item, whereas in 0.1.3 it got only the rest."""
        if inspect.isgenerator(self._loop) and inspect.getgeneratorstate(self._loop) == inspect.GEN_SUSPENDED:
            text = "that this loop has partly read keeps all its items when it is read again, stored or passed on"
            _warn(*self._place, f"{text}: make it a `list`, and slice that")

    def _current_loop(self) -> Iterator[Any]:
        self._loop = self._loop or (item for item in super().__iter__())
        return self._loop

    def _lend(self) -> _Loan | None:
        if (loan := _LOAN.get()) and id(self) not in loan.loops:
            loan.loops[id(self)] = self, self._loop
            self._loop = None
        return loan


def listed(value: Iterable[T]) -> list[T]:
    """Returns all items of a field, or the rest of any other iterator, such as a `chain` that leads into a field."""
    if not isinstance(value, Items):
        return list(value)
    value.warn_if_partly_read()
    return value[:]


def reading_stored(read: Callable[..., T], *arguments: Any) -> T:
    """Reads a state, or an item of a map."""
    token = _IS_STORED.set(True)
    try:
        return read(*arguments)
    finally:
        _IS_STORED.reset(token)


class _Loan(NamedTuple):
    is_read_only: bool
    # The loops that were running before.
    loops: dict[int, tuple[Items, _Loop]]


_LOAN: ContextVar[_Loan | None] = ContextVar("chatroom.loan", default=None)


def _lending(is_read_only: bool, function: Callable[..., Any], value: Any, **options: Any) -> Any:
    token = _LOAN.set(loan := _Loan(is_read_only, {}))
    try:
        return function(value, **options)
    finally:
        _LOAN.reset(token)
        for items, loop in loan.loops.values():
            if is_read_only or items._is_stored or not getattr(items._loop, "gi_frame", None):
                items._loop = loop


# A validator that has read to the end leaves all items to the handler. One that has read a header leaves the rest.
validating = functools.partial(_lending, False)
# A serializer starts at the first item and takes nothing away, since a value is written more than once.
serializing = functools.partial(_lending, True)


@functools.lru_cache(maxsize=1024)
def _warn(path: str, line: int, text: str) -> None:
    # This is no named warning, which would fail the tests of a program that means to read in pieces.
    import logging

    logging.getLogger("chatroom").warning("warning: %s", text := f"{path}:{line}: an Iterable field {text}")
    note(text)
