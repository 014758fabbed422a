"""Detects a field that may have been renamed: a stored object has an unknown field, and lacks a declared one."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator

from .._entities.codec import Extra, Unknown, marks
from .._entities.definition import EntityType
from .._entities.warning import NamedWarning
from ._isolation import NetworkUse
from ._versions import Version
from ._world import inspecting, read_state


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
        objects = list(_objects(kind, instance, unknown))
        added = _added_fields(kind, state, instance) if any(extra for _, extra in objects) else []
        for owner, extra in objects:
            prefix = "" if type(owner) in (dict, kind.cls) else f"{type(owner).__name__}."
            for field, data in extra.items():
                heirs = [prefix + name for name in extra.missing if data or _contradicts(owner, name, data)]
                # A validator may have moved the value along.
                if not heirs and data and any(name == field and value != data for name, value in added):
                    heirs = [f"{field} in another place"]
                if not heirs and data and owner is instance and isinstance(data, (dict, list)):
                    heirs = self._new_maps(kind, instance)
                if not heirs or (place := (kind.name, type(owner), field, *heirs)) in self._seen:
                    continue
                self._seen.add(place)
                if field not in self._unknown_to_old(kind.name, state):
                    text = (
                        f"a stored {kind.name} has data in {prefix}{field}, which the code does not know, and lacks "
                        f"{' and '.join(heirs)}: if the field was renamed, {_remedy(owner, unknown)}"
                    )
                    warnings.append(NamedWarning("renamed-field", f"{kind.name}.{prefix}{field}", text))
        return warnings

    def _new_maps(self, kind: EntityType, instance: object) -> list[str]:
        """Returns the maps that have no items, unless the old code is known to have them too."""
        old = self._old and self._old.code.types.get(kind.name)
        return [name for name in kind.maps if not (old and name in old.maps) and not vars(instance)[name]]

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


def _contradicts(owner: object, name: str, empty: object) -> bool:
    """Whether the default of a missing field would replace an empty value of its kind, as 100 would replace 0."""
    default = getattr(owner, name, None)
    if isinstance(default, (list, tuple, set, frozenset)):
        return isinstance(empty, list) and bool(default)
    return isinstance(empty, type(default)) and bool(default)


def _added_fields(kind: EntityType, state: str, instance: object) -> list[tuple[str, object]]:
    """Returns the fields, at any depth, that reading a state has added to its objects."""

    def added(stored: object, written: object) -> Iterator[tuple[str, object]]:
        if isinstance(stored, dict) and isinstance(written, dict):
            for name, value in written.items():
                yield from added(stored[name], value) if name in stored else [(name, value)]
        elif isinstance(stored, list) and isinstance(written, list):
            for pair in zip(stored, written):
                yield from added(*pair)

    with contextlib.suppress(Exception, NetworkUse):
        stored = marks.loads(state, kind.name)
        marks.take_exact(stored)
        written = json.loads(inspecting(kind.dump, instance, {}, state))
        return list(added(inspecting(kind.upgraded, stored), written))
    return []


def _remedy(owner: object, in_state: Unknown) -> str:
    if id(owner) in (in_state or {}):
        return "raise the version and write an `upgrade`"
    return "raise the map's version and write an `upgrade`, as in chatroom.Map(version=2, upgrade=...)"
