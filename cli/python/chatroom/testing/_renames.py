"""Detects a field that may have been renamed: a stored object has an unknown field, and lacks a declared one."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from .._entities.codec import Extra, Unknown
from .._entities.definition import EntityType
from .._entities.warning import NamedWarning
from ._isolation import NetworkUse
from ._versions import Version
from ._world import read_state


class Renames:
    """Finds the warnings of one run."""

    def __init__(self, old: Version | None) -> None:
        self._old = old
        self._seen: set[tuple[object, ...]] = set()

    def warnings(self, kind: EntityType, state: str, instance: object, unknown: Unknown) -> list[NamedWarning]:
        """Returns the warnings that are new in this run, for a state that was read into `instance` and `unknown`."""
        warnings: list[NamedWarning] = []
        if Version.active is self._old:
            return warnings
        for owner, extra in _objects(kind, instance, unknown):
            for field, data in extra.items():
                if not data or (place := (kind.name, type(owner), field, extra.missing)) in self._seen:
                    continue
                self._seen.add(place)
                if extra.missing and field not in self._unknown_to_old(kind.name, state):
                    prefix = "" if type(owner) in (dict, kind.cls) else f"{type(owner).__name__}."
                    missing = " and ".join(prefix + name for name in extra.missing)
                    text = (
                        f"a stored {kind.name} has data in {prefix}{field}, which the code does not know, and lacks "
                        f"{missing}: if the field was renamed, {_remedy(owner, unknown)}"
                    )
                    warnings.append(NamedWarning("renamed-field", f"{kind.name}.{prefix}{field}", text))
        return warnings

    def _unknown_to_old(self, type_name: str, state: str) -> set[str]:
        """Returns the fields that were given up before this deploy."""
        if self._old is not None and (kind := self._old.code.types.get(type_name)):
            unknown: Unknown = {}
            with self._old.visit(), contextlib.suppress(Exception, NetworkUse):
                instance = read_state(kind, state, unknown)
                return {field for _, extra in _objects(kind, instance, unknown) for field in extra}
        return set()


def _objects(kind: EntityType, instance: object, unknown: Unknown) -> Iterator[tuple[object, Extra]]:
    """Yields each object of a state and its maps that has unknown fields, with those."""
    for table in (unknown, *(vars(instance)[name]._unknown for name in kind.maps)):
        yield from (table or {}).values()


def _remedy(owner: object, in_state: Unknown) -> str:
    if id(owner) in (in_state or {}):
        return "raise the version and write an `upgrade`"
    return "raise the map's version and write an `upgrade`, as in chatroom.Map(version=2, upgrade=...)"
