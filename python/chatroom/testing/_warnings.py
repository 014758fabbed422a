"""Buffers the worker's warnings until the simulator has received them."""

from __future__ import annotations

from collections.abc import Iterable

from .._entities.warning import NamedWarning


class Warnings:
    """They outlast a run, since a survey or a sample may end without the message `rest`."""

    def __init__(self, at_start: Iterable[NamedWarning]) -> None:
        self._all = dict.fromkeys(at_start)
        self._unsent: list[NamedWarning] = []

    def add(self, warning: NamedWarning) -> None:
        if warning not in self._all:
            self._all[warning] = None
            self._unsent.append(warning)

    def take_unsent(self) -> list[NamedWarning]:
        unsent, self._unsent = self._unsent, []
        return unsent

    def all(self) -> list[NamedWarning]:
        return list(self._all)
