"""The external services of a test: decides which mock serves which version, and which mocks miss some requests."""

from __future__ import annotations

import contextlib
import inspect
import re
import sys
import typing
from typing import Any

from .._entities.codec import default_of
from .._entities.hints import of_function, signature_of
from .._entities.warning import NamedWarning
from ._converter import Converter, fields_of
from ._mocks import Mocks, Place, resolve
from ._modules import is_users
from ._services import TRAFFIC, Service
from ._versions import Version


class Outside:
    """The mocks of all versions. Old code uses the new tests' mocks where they fit, and else its own tests'."""

    def __init__(self, new: Version, old: Version | None) -> None:
        self._new = new
        self.warnings: list[NamedWarning] = []
        TRAFFIC.has_two_versions = old is not None
        new.activate()
        places = {target: resolve(target) for target in new.suite.mocks}
        # What each version's code calls, and each mock of the old tests that one of the new tests stands in for.
        self._services = {new: _services(new, places)}
        self._successors: dict[object, Service] = {}
        # Whether such a mock has the same text as its successor.
        self._is_copy: dict[object, bool] = {}
        old_places = [] if old is None else old.run(self._pair, old, places)
        # Only now are the real functions changed.
        new.activate()
        new.mocks = Mocks([(*place, new.suite.mocks[target]) for target in places for place in places[target]])
        self.warnings += new.mocks.warnings
        if old is not None:
            old.activate()
            old.mocks = Mocks(old_places, is_guest=True)
            self.warnings += old.mocks.warnings

    def reset(self, seed: str) -> None:
        """Gives a run new instances of the mocks."""
        TRAFFIC.reset(seed)
        for version, services in self._services.items():
            version.activate()
            for service in services:
                if service.version is version:
                    version.run(service.reset)
            # A constant may be an instance of one of the application's classes.
            version.mocks.install({
                each.mock: each.stand_in if each.version is version else each.converter().convert(each.stand_in)
                for each in services
            })
        self._new.activate()

    def instance(self, mock: type) -> object | None:
        """Returns this run's instance of a mock class for an invariant of the active version."""
        service = self._service(mock)
        if service is None or not isinstance(mock, type):
            return None
        TRAFFIC.inspected.add(service)
        if service.mock is mock:
            return typing.cast(object, service.stand_in)
        return typing.cast(object, Converter(service.version).copy_as(mock, service.stand_in))

    def doubt(self, service: Service) -> str | None:
        """Tells why the active version's invariants can't rely on what a mock remembers of this run."""
        version = Version.active
        if service.version is not version:
            alike = [mock for mock, successor in self._successors.items() if successor is service]
            if not alike or not all(self._is_copy[mock] for mock in alike):
                return f"the mock of {service.name} is that of the new tests, which differs"
        for other, services in self._services.items():
            if other is not version and service not in services:
                for each in services:
                    if each not in self._services[version] and each.may_have_served():
                        return f"the other version has used its own mock of {each.name}"
        return None

    def usage(self) -> list[tuple[str, int, int]]:
        """Returns the calls and failures of the new tests' mocks that may fail."""
        services = self._services[self._new]
        return [(each.name, each.calls, each.failures) for each in services if each.is_watched and each.fails != ()]

    def _service(self, mock: object) -> Service | None:
        own = (service for service in self._services[Version.active] if service.mock is mock)
        return next(own, None) or self._successors.get(mock)

    def _pair(self, old: Version, new_places: dict[str, list[Place]]) -> list[tuple[object, str, Any]]:
        """Returns the old code's places with their mocks."""
        new = self._new
        by_mock = {service.mock: service for service in self._services[new]}
        own_places = {target: resolve(target) for target in old.suite.mocks}
        own = {_key(place): old.suite.mocks[target] for target, places in own_places.items() for place in places}
        found = {target: self._old_places(old, target, places[0]) for target, places in new_places.items()}
        taken = {_key(place) for places in found.values() for place in places}
        for target, mock in new.suite.mocks.items():
            # A mock that has kept its name has followed a function that was renamed.
            name = getattr(mock, "__name__", "")
            for earlier, places in own_places.items():
                is_namesake = name.isidentifier() and getattr(old.suite.mocks[earlier], "__name__", "") == name
                if is_namesake and not found[target] and _key(places[0]) not in taken:
                    found[target] = places
        # The old tests' mocks that fit the old code better.
        kept = set()
        offers = []
        for target, places in found.items():
            mock, real = new.suite.mocks[target], getattr(*new_places[target][0])
            for place in places:
                own_mock = own.get(_key(place))
                offers.append((place, mock, own_mock))
                if _fits(getattr(*place), real, mock, new):
                    continue
                if own_mock is not None:
                    kept.add(own_mock)
                else:
                    text = (
                        f"{target} has changed its signature, and the old version has no mock of its own: "
                        "let the mock serve both versions"
                    )
                    self.warnings.append(NamedWarning("mock-signature", target, text))
        shared = [(place, mock) for place, mock, own_mock in offers if own_mock not in kept]
        for _, mock, own_mock in offers:
            if own_mock is not None and own_mock not in kept:
                self._successors[own_mock] = by_mock[mock]
                self._is_copy[own_mock] = _source(own_mock, old) == _source(mock, new)
        taken = {_key(place) for place, _ in shared}
        placed = []
        unshared = {}
        for target, places in own_places.items():
            mock = old.suite.mocks[target]
            if left := [place for place in places if _key(place) not in taken]:
                # One service may have several names.
                if self._is_copy.get(mock):
                    mock = self._successors[mock].mock
                else:
                    unshared[target] = left
                placed += [(*place, mock) for place in left]
        self._services[old] = [*dict.fromkeys(by_mock[mock] for _, mock in shared), *_services(old, unshared)]
        return [*placed, *((*place, mock) for place, mock in shared)]

    def _old_places(self, old: Version, target: str, new_place: Place) -> list[Place]:
        """Finds in the old code what a target of the new tests names, even if it has moved to another module."""
        new = self._new
        modules = [name for name, module in new.modules.items() if module is new.module]
        renamed = [old.module.__name__ + target[len(name) :] for name in modules if target.startswith(f"{name}.")]
        places: list[Place] = []
        with contextlib.suppress(ValueError):
            places = resolve(renamed[0] if renamed else target)
        owner, name = new_place
        real = getattr(owner, name)
        if not is_users(owner):
            return places
        is_missing = not places
        for module in filter(is_users, list(sys.modules.values())):
            value = vars(module).get(name)
            if getattr(value, "__module__", None) != module.__name__ or module.__name__ in old.test_modules:
                continue
            successor = new.module_for(module.__name__, old)
            has_moved = is_missing if successor is None else vars(successor).get(name, real) is real
            if has_moved and (module, name) not in places:
                places.append((module, name))
        return places


def _services(version: Version, places: dict[str, list[Place]]) -> list[Service]:
    """Returns a service for each mock, named after its first target."""
    first: dict[object, str] = {}
    for target in places:
        first.setdefault(version.suite.mocks[target], target)
    return [Service(version, target, getattr(*places[target][0])) for target in first.values()]


def _key(place: Place) -> object:
    """Identifies what a place holds. A function is the same under each of its names."""
    real = getattr(*place)
    return id(real) if inspect.isfunction(real) or isinstance(real, type) else (id(place[0]), place[1])


def _source(mock: Any, version: Version) -> object:
    """Returns the text of a mock, without its decorators."""
    try:
        with version.visit():
            return re.sub(r"(?ms)\A.*?^(?=class |def |async )", "", inspect.getsource(mock))
    except (OSError, TypeError):
        return mock


def _fits(old: Any, new: Any, mock: Any, new_version: Version) -> bool:
    """Whether a mock that was written for the real thing `new` can also serve the callers of `old`."""
    if old is new:
        return True
    if inspect.isfunction(old) and inspect.isfunction(new):
        stand_in = _member(mock, "__call__") if isinstance(mock, type) else mock
        return _accepts(old, new, stand_in, new_version)
    old_class, new_class = (each if isinstance(each, type) else type(each) for each in (old, new))
    if old_class is new_class:
        return True
    for name in dir(old_class):
        if name.startswith("_") or (before := _member(old_class, name)) is None:
            continue
        after, stand_in = _member(new_class, name), _member(mock, name)
        if not (stand_in if after is None else _accepts(before, after, stand_in, new_version)):
            return False
    return True


def _member(cls: Any, name: str) -> Any:
    member = getattr(cls, name, None)
    return member if inspect.isfunction(member) or inspect.ismethod(member) else None


def _accepts(old: Any, new: Any, stand_in: Any, new_version: Version) -> bool:
    """Whether each call of the function `old` means the same to the mock of `new`."""
    if inspect.iscoroutinefunction(old) != inspect.iscoroutinefunction(new):
        return False
    before, after = (list(signature_of(function).parameters.values()) for function in (old, new))
    names = [parameter.name for parameter in after]
    for position, parameter in enumerate(before):
        may_move = parameter.kind > parameter.VAR_POSITIONAL
        if parameter.name not in (names if may_move else names[position : position + 1]):
            return False
    known = {parameter.name for parameter in before}
    mocked = signature_of(stand_in).parameters if inspect.isfunction(stand_in) else {}
    for added in after:
        is_added = added.name not in known and added.kind not in (added.VAR_POSITIONAL, added.VAR_KEYWORD)
        if is_added and mocked.get(added.name, added).default is added.empty:
            return False
    old_hints = _hints(old)
    with new_version.visit():
        new_hints = _hints(new)
    return all(old_hints[name] == new_hints[name] for name in old_hints.keys() & new_hints.keys())


def _hints(function: Any) -> dict[str, object]:
    try:
        return {name: _shape(hint) for name, hint in of_function(function).items()}
    except (NameError, TypeError, AttributeError):
        return {}


def _shape(hint: Any) -> object:
    """Describes an annotation without its modules, and with the fields that a record needs."""
    if arguments := typing.get_args(hint):
        origin = typing.get_origin(hint)
        is_union = getattr(origin, "__name__", "") in ("Union", "UnionType") or origin is typing.Union
        return frozenset(map(_shape, arguments)) if is_union else (origin, *map(_shape, arguments))
    if not isinstance(hint, type):
        return re.sub(r"\w+\.", "", repr(hint))
    return hint.__name__, frozenset(name for name, field in fields_of(hint).items() if default_of(field) is None)
