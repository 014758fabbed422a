"""Answers `check` and `rest` for the active version."""

from __future__ import annotations

import collections
import contextlib
import inspect
import json
from collections.abc import AsyncIterator, Awaitable, Iterator, Mapping
from typing import Any

from .._entities import wire
from .._entities.codec import Unknown, marks
from .._entities.warning import NamedWarning
from ._explain import explain
from ._isolation import NetworkUse
from ._outside import Outside
from ._renames import Renames
from ._services import TRAFFIC
from ._session import SESSIONS
from ._stored import CheckedItems, write_back
from ._suite import Function
from ._versions import Version
from ._warnings import Warnings
from ._world import Reads, World, read_state

# The type in a `check` that asks only how the last task has gone.
_NO_TYPE = "-"


class Invariants:
    """Evaluates the invariants of one run, and counts how often."""

    def __init__(self, outside: Outside, warnings: Warnings, old: Version | None, *, is_rehearsal: bool) -> None:
        self._outside = outside
        self._warnings = warnings
        self._old = old
        self._is_rehearsal = is_rehearsal
        self._renames = Renames(old)
        self._items = CheckedItems()
        self._evaluations: collections.Counter[Function] = collections.Counter()

    def check_entity(self, type_name: str, key: str, state: str) -> str:
        """Reads a state, and checks its invariants."""
        version = Version.active
        kind = version.code.types.get(type_name)
        if kind is None:
            return TRAFFIC.attempt.report(version.suite.accepted) if type_name == _NO_TYPE else "holds"
        unknown: Unknown = {}
        failure = "is unreadable"
        may_defer = self._items.has_passed
        try:
            with self._items.checking() if kind.maps else contextlib.nullcontext() as noting:
                instance = read_state(kind, state, unknown, noting)
                failure = "can't be stored again"
                generated = write_back(kind, state, instance, unknown, may_defer) if self._is_rehearsal else []
        except BaseException as error:  # noqa: BLE001 (the application's `upgrade` may raise anything)
            name = "no-network" if isinstance(error, NetworkUse) else "servable"
            return violated(name, f"the state of {type_name}({key!r}) {failure}: {explain(error)}")
        warnings = self._renames.warnings(kind, state, instance, unknown) if unknown or kind.maps else []
        for name, function, count in version.suite.invariants:
            if name == type_name:
                self._evaluations[function] += 1
                if instance is None:
                    instance = read_state(kind, state, None, may_defer)
                if (problem := _evaluate(function, *(instance, key)[:count])) is not None:
                    return violated(function.__name__, problem)
                # An invariant may have changed it.
                instance = None
        if version is not self._old:
            for warning in generated:
                self._warnings.add(warning)
            warnings += self._warnings.take_unsent()
        return "holds\t" + json.dumps([warning.encode() for warning in warnings]) if warnings else "holds"

    def check_world(self, text: str) -> str:
        """Checks the invariants over all entities, and sums up the run."""
        version = Version.active
        rest = marks.attach(json.loads(text), text)
        has_two_versions = TRAFFIC.has_two_versions or bool(rest.get("own_mocks"))
        set_aside = []
        for function in version.suite.at_rest:
            reads = Reads()
            TRAFFIC.inspected.clear()
            problem = _evaluate(function, World(rest, self._outside.instance, reads, has_two_versions=has_two_versions))
            if problem is None:
                self._evaluations[function] += 1
            elif excuse := self._excuse(rest, reads):
                why = f"the invariant {function.__name__} failed and was set aside, since {excuse}"
                set_aside.append(NamedWarning("invariant-set-aside", function.__name__, why).encode())
            else:
                return violated(function.__name__, problem)
        declared = dict.fromkeys([*(function for _, function, _ in version.suite.invariants), *version.suite.at_rest])
        handlers = [f"{name}.{handler}" for name, kind in version.code.types.items() for handler in kind.handlers]
        summary = {
            "invariants": [(function.__name__, self._evaluations[function]) for function in declared],
            "warnings": [warning.encode() for warning in self._warnings.all() + SESSIONS.warnings()],
            "set_aside": set_aside,
            "handlers": [*handlers, *(f"task {name}" for name in version.code.tasks)],
            "mocks": self._outside.usage(),
            "fallible": [target for target, mock in version.suite.mocks.items() if version.suite.failures.get(mock)],
        }
        return "holds\t" + json.dumps(summary)

    def _excuse(self, rest: Mapping[str, Any], reads: Reads) -> str | None:
        """Tells why an invariant that has failed could not know better, and what to do about it."""
        start = rest.get("start") or {}
        has_past = any(keys for part in ("entities", "events") for keys in start.get(part, {}).values())
        if has_past and not reads.has_start:
            if reads.has_history or TRAFFIC.inspected:
                return "calls, events and mocks lack what came before the backup: compare with world.start"
            if rest.get("sample") and len(reads.types) > 1:
                return "it relates several types, and a run has only a sample of the backup: compare with world.start"
        if TRAFFIC.inspected and rest.get("own_mocks"):
            return "it reads a mock, and the other version's process has its own: check states or events instead"
        if doubts := sorted(filter(None, map(self._outside.doubt, TRAFFIC.inspected))):
            return f"it reads a mock, and {doubts[0]}: check states or events instead"
        if reads.foreign_call:
            call = reads.foreign_call
            return f"world.calls lacks a call of {call} that only the other version can read: check states or events"
        return None


def violated(name: str, reason: str) -> str:
    """Returns the answer for a violation."""
    return f"violated\t{name}\t{wire.reason(reason)}"


def _evaluate(invariant: Function, *arguments: object) -> str | None:
    """Returns why an invariant fails, if it does."""
    try:
        returned = invariant(*arguments)
        if returned is None or returned is True:
            return None
        # Such a value is true, whatever it would compute.
        if isinstance(returned, (Iterator, AsyncIterator, Awaitable)) or inspect.isroutine(returned):
            return f"it returned an unevaluated {type(returned).__name__}: expected a bool, as from all(...)"
        return None if returned else f"it returned {returned!r}"
    except BaseException as error:  # noqa: BLE001 (what `pytest.fail` raises is no `Exception`)
        return explain(error)
