"""The arguments and the result of a handler or a task."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
from collections.abc import Mapping, Sequence
from typing import Any

from . import protocol, wire
from .codec import (
    ANY,
    NONE,
    STRING,
    Builder,
    Checks,
    Codec,
    Either,
    Fields,
    Mode,
    Modes,
    Schemas,
    default_of,
    difference,
    loads_exactly,
    marks,
    receiving,
    trust,
    without_defaults,
)
from .wire import Mismatch


class _Parameters(Fields):
    """Converts the arguments of a function, with the checks of one `Builder`."""

    def __init__(
        self, place: str, parameters: Sequence[inspect.Parameter], hints: Mapping[str, Any], builder: Builder
    ) -> None:
        super().__init__()
        self.rest: Codec | None = None
        for parameter in parameters:
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL):
                raise TypeError(f"{place}({parameter}): expected a parameter that takes one argument by name")
            codec = builder.field(hints.get(parameter.name, Any), f"{place}({parameter.name})", parameter.default)
            if parameter.kind is parameter.VAR_KEYWORD:
                self.rest = codec
                continue
            self.codecs[parameter.name] = codec
            if parameter.default is not parameter.empty and (default := default_of(parameter.default)):
                self.defaults[parameter.name] = default


# What writes arguments, and what marks them.
_Writer = tuple[_Parameters, Modes[_Parameters]]


class Signature:
    """Converts what passes in and out of a function. `leading` are the parameters before those of a call's arguments.

    A function with `**rest` takes any further arguments, and ignores unknown fields within the others.

    Arguments are either input, which is JSON from outside, or values that typed code has passed. Validators convert
    only input. A passed value that they reject, or that violates a constraint, fails the code that passes it.
    """

    def __init__(
        self,
        place: str,
        parameters: Sequence[inspect.Parameter],
        hints: Mapping[str, Any],
        leading: Sequence[inspect.Parameter],
        mode: Mode,
    ) -> None:
        self.place, self._mode = place, mode
        returns = hints.get("return", Any)
        builder = Builder(is_shown=True, is_exact=mode.is_exact)
        self.returns = mode.output if returns is Any else builder.field(returns, place)
        self._result_hint = returns
        # Only a result with models or checks may hold more than is shown.
        self._has_whole_result = builder.has_checks or (mode.is_exact and builder.has_classes)
        self._positional = [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
        # Python can't pass a further argument with one of these names.
        self._taken = {parameter.name for parameter in leading if parameter.kind is not parameter.POSITIONAL_ONLY}
        self._build = functools.partial(_Parameters, place, parameters, hints)
        builder = Builder(checks=Checks.ALL, may_set_derived=not mode.is_exact)
        self.parameters = self._build(builder)
        # Without checks, input and passed values are read alike.
        self.has_checks = builder.has_checks or (mode.is_exact and builder.has_classes)
        if not mode.is_exact and self.has_checks:
            # The default mode must see how the application makes its models, before the first call.
            _ = self._passed

    @functools.cached_property
    def _passed(self) -> Modes[_Parameters]:
        return Modes(self._mode, self._build, Checks.PASSED)

    @functools.cached_property
    def _plain(self) -> Modes[_Parameters]:
        return Modes(self._mode, self._build)

    @functools.cached_property
    def _whole_result(self) -> Either:
        return Either(Modes(self._mode, lambda builder: builder.field(self._result_hint, self.place)))

    @functools.cached_property
    def _from_client(self) -> _Writer:
        """A client's arguments must be valid as input too, so a parser may need what its serializer writes."""
        with contextlib.suppress(TypeError):
            if self._mode.is_exact and not self._passed.builder.pairs:
                return self._build(Builder(checks=Checks.PASSED, is_exact=True)), self._passed
        return self._serializing

    @functools.cached_property
    def _serializing(self) -> _Writer:
        modes = Modes(Mode(), self._build, Checks.PASSED) if self._mode.is_exact else self._passed
        return modes.own, modes

    def _exact(self) -> Modes[_Parameters]:
        """Few handlers get their arguments from other handlers, so only then must the exact mode support them."""
        try:
            return self._passed
        except TypeError as error:
            raise Mismatch(str(error)) from None

    def stored(self) -> list[Modes[Any]]:
        """Returns the codecs with which the arguments and the result are stored."""
        return [self._passed, self._whole_result.modes]

    def check_stored(self) -> None:
        """Raises `TypeError` unless the arguments and the result can be stored in this mode."""
        for modes in self.stored():
            if modes.refusal:
                raise TypeError(f"{self.place}: {modes.refusal}")

    def dump_arguments(
        self,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        limit: int = protocol.MAX_PAYLOAD,
        *,
        is_client: bool = False,
    ) -> str:
        """Checks the arguments of a call, and returns their JSON. The receiver fills in defaults."""
        if not self.has_checks:
            return marks.dumps(self._encode(self.parameters, args, kwargs), self.place, limit)
        writer, modes = self._from_client if is_client else (self._exact().own, self._passed)
        # A client's context outlives the call, and must not keep what is overruled.
        try:
            data = contextvars.copy_context().run(self._encode, writer, args, kwargs)
        except Mismatch as error:
            if is_client:
                raise
            raise modes.advise(error, [args, kwargs], lambda other: self._encode(other, args, kwargs)) from None
        try:
            return marks.dumps(modes.mark(data), self.place, limit)
        except Mismatch as error:
            raise (error if error.path else error.within(self.place)) from None

    def _encode(self, writer: _Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        if len(args) > len(self._positional):
            raise wire.expected(f"at most {len(self._positional)} positional arguments", len(args), self.place)
        given, data = dict(zip(self._positional, args)), {}
        codecs = writer.codecs
        for name, value in kwargs.items():
            if name not in codecs:
                if writer.rest is None:
                    raise self.parameters.unknown_field(name).within(self.place)
                codecs = {**codecs, name: writer.rest}
            if name in given:
                raise Mismatch("expected one value, got two", f"{self.place}.{name}")
            given[name] = value
        try:
            for name, codec in codecs.items():
                if name in given:
                    data[name] = codec.encode(given[name], None)
                elif name not in self.parameters.defaults:
                    raise Mismatch(f"missing, expected {codec.name}")
        except Mismatch as error:
            raise error.within(f"{self.place}.{name}") from None
        return data

    def as_typed(self, text: str) -> str:
        """Checks what `dump_arguments` has returned as a worker checks a client's call, and marks it as passed."""
        if self.has_checks:
            try:
                self._check(self.parameters, text)
            except Mismatch:
                if not (text := contextvars.copy_context().run(self._respell, text)):
                    raise
        return self._begin(protocol.TYPED, text) if self.has_checks or self._has_whole_result else text

    def _respell(self, text: str) -> str:
        """Returns other JSON for the same arguments that is valid as input, or else an empty string.

        Validators may not expect a default, and input may need pydantic's format, as with `Json`.
        """
        for writer, modes in (self._from_client, self._serializing):
            with contextlib.suppress(Mismatch):
                arguments, names = self.load_passed(text, trust.WRITTEN), wire.loads(text, self.place)
                given = {name: value for name, value in arguments.items() if name in names}
                data = without_defaults(given, self._encode(writer, (), given))
                other = marks.dumps(modes.mark(data), self.place)
                self._check(self.parameters, other)
                read = self.load_passed(other, trust.WRITTEN)
                if not difference(given, {name: read[name] for name in given}):
                    return other
        return ""

    def for_callback(self, text: str, result_hint: object) -> str:
        """Asks for the whole result if a callback takes it as the same type, which keeps hiding what it hides."""
        is_whole = self._has_whole_result and result_hint == self._result_hint
        return self._begin(protocol.WHOLE, text) if is_whole else text

    def dump_result(self, value: object, task: protocol.Task) -> str:
        """Checks what the function has returned, and returns its JSON."""
        if task.origin in (protocol.CLIENT, protocol.QUERY):
            # Whoever has the call's id can fetch this over HTTP, so even a typed client gets only what is shown.
            dumps = marks.dumps if task.arguments.startswith(protocol.TYPED) else wire.dumps
            return dumps(self.returns.encode(value, None), "")
        if self._has_whole_result and task.arguments.startswith(protocol.WHOLE):
            return marks.dumps(self._whole_result.encode(value, None), "")
        return marks.dumps(self.returns.encode(value, None), "")

    def _begin(self, opening: str, text: str) -> str:
        return wire.bounded(opening + text[1:], protocol.MAX_PAYLOAD, self.place)

    def receive(self, text: str, origin: str) -> dict[str, Any]:
        """Returns the arguments of a call by their names, with the defaults."""
        if text == "{}" and not self.parameters.codecs:
            return {}
        return receiving(self._receive, text, origin) if self.has_checks else self._load(self.parameters, text)

    def _receive(self, text: str, origin: str) -> dict[str, Any]:
        if origin not in (protocol.CLIENT, protocol.QUERY):
            return self.load_passed(text, trust.ACCEPTED if origin == protocol.ENTITY else trust.STORED)
        # Whatever a client says of itself, its call must pass the checks of this code.
        arguments = self.load_arguments(text)
        return self.load_passed(text, trust.ACCEPTED) if text.startswith(protocol.TYPED) else arguments

    def load_arguments(self, text: str) -> dict[str, Any]:
        """Validates input."""
        return self._load(self.parameters, text)

    def load_passed(self, text: str, level: trust.Trust = trust.STORED) -> dict[str, Any]:
        """Reads what typed code has passed. It may be older than a constraint, and nobody could pass it again."""
        if not self.has_checks:
            return self._load(self.parameters, text)
        # Constraints choose among the alternatives of a union, and some normalize, as `to_lower` does.
        with contextlib.suppress(Mismatch):
            return trust.run(level, self._load, self._reader(Checks.PASSED, text), text)
        return trust.run(level, self._load, self._reader(Checks.NONE, text), text)

    def _reader(self, checks: Checks, text: str) -> _Parameters:
        is_exact = bool(" :" in text and marks.take_exact(marks.loads(text, "")))
        try:
            modes = self._passed if checks is Checks.PASSED else self._plain
        except TypeError:
            # The exact mode can't have written it.
            return self._serializing[0] if checks is Checks.PASSED else self._build(Builder())
        return modes.reader(is_exact)

    def _load(self, parameters: _Parameters, text: str) -> dict[str, Any]:
        try:
            return self._decode(parameters, loads_exactly(text or "{}", ""))
        except Mismatch:
            # Only now may 2.0 be an integer, so that it remains a float wherever a union allows one.
            return self._decode(parameters, loads_exactly(text or "{}", "", with_wholes=True))

    def _decode(self, parameters: _Parameters, data: Any) -> dict[str, Any]:
        if parameters.rest is None:
            return parameters.decode(data, None)
        arguments = parameters.decode(data, {})
        try:
            for name, item in data.items():
                if name not in parameters.codecs:
                    arguments[STRING.decode(name, None)] = parameters.rest.decode(item, {})
        except Mismatch as error:
            raise error.within(f".{name}") from None
        return {name: value for name, value in arguments.items() if name not in self._taken}

    def check_passed(self, text: str) -> str:
        """Returns JSON that a handler passes as the function's arguments as validators have it, or raises."""
        if not self.has_checks:
            self._check(self.parameters, text)
            return text
        reader = self._reader(Checks.PASSED, text)
        arguments = self._check(reader, text)
        if not self._exact().builder.has_converters:
            return text
        given = wire.loads(text, self.place)
        return self.dump_arguments((), {name: value for name, value in arguments.items() if name in given})

    def _check(self, parameters: _Parameters, text: str) -> dict[str, Any]:
        try:
            return self._load(parameters, text)
        except Mismatch as error:
            raise error.within(self.place) from None

    def arguments_schema(self, schemas: Schemas) -> dict[str, Any]:
        """Returns the JSON schema of what `load_arguments` accepts."""
        schemas.is_open = self.parameters.rest is not None
        schema = self.parameters.schema(schemas)
        if self.parameters.rest is not None:
            schema["additionalProperties"] = self.parameters.rest.schema(schemas)
        schemas.is_open = False
        return schema

    def result_schema(self, schemas: Schemas) -> dict[str, Any]:
        """Returns the JSON schema of what the function returns."""
        schemas.is_result = True
        schema = self.returns.schema(schemas)
        schemas.is_result = False
        return schema

    def load_value(self, text: str) -> Any:
        """Parses the handler's reply, ignoring fields that newer code has added."""
        # A handler that returns None may have deferred a reply of any type.
        codec = ANY if self.returns is NONE else self.returns
        # A client's context outlives the call, and must not keep what is overruled.
        return contextvars.copy_context().run(trust.run, trust.ACCEPTED, codec.decode, marks.loads(text, "result"), {})
