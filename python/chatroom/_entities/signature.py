"""The arguments and the result of a handler or a task."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Mapping, Sequence
from dataclasses import MISSING
from typing import Any

from . import protocol, wire
from .codec import (
    ANY,
    INFERRED,
    NONE,
    STRING,
    Builder,
    Codec,
    Fields,
    Role,
    Schemas,
    Stored,
    Whole,
    default_of,
    difference,
    for_anyone,
    loads_exactly,
    marks,
    without_defaults,
)
from .codec.texts import split_suffix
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
            given = MISSING if parameter.default is parameter.empty else parameter.default
            codec = builder.field(hints.get(parameter.name, Any), f"{place}({parameter.name})", given)
            if parameter.kind is parameter.VAR_KEYWORD:
                self.rest = codec
                continue
            self.codecs[parameter.name] = codec
            if default := default_of(given):
                self.defaults[parameter.name] = default


def _as_input(data: Any) -> Any:
    """Returns a typed client's data without the tags and the zones, which pydantic does not know."""
    if marks.is_tagged(data):
        return _as_input(*data[1].values())
    if type(data) is dict:
        return {split_suffix(key)[0]: _as_input(item) for key, item in data.items()}
    return [_as_input(item) for item in data] if type(data) is list else split_suffix(data)[0]


class Signature:
    """Converts what passes in and out of a function. `leading` are the parameters before those of a call's arguments.

    A function with `**rest` takes any further arguments, and ignores unknown fields within the others.

    Arguments are either input, which is JSON from outside, or values that typed code has passed. Validators convert
    only input. A passed value that violates a constraint fails the code that passes it.
    """

    def __init__(
        self,
        place: str,
        parameters: Sequence[inspect.Parameter],
        hints: Mapping[str, Any],
        leading: Sequence[inspect.Parameter],
        in_clear: Sequence[str],
    ) -> None:
        self.place, self._in_clear = place, in_clear
        self._result_hint = returns = hints.get("return", Any)
        builder = Builder(Role.SHOWN)
        self.returns = INFERRED if returns is Any else builder.field(returns, place)
        # Whether the result may hold more than is shown.
        self._has_whole_result = builder.has_checks or builder.has_details
        self._hides = builder.hides
        self._positional = [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
        # Python can't pass a further argument with one of these names.
        self._taken = {parameter.name for parameter in leading if parameter.kind is not parameter.POSITIONAL_ONLY}
        self._build = functools.partial(_Parameters, place, parameters, hints)
        builder = Builder(Role.INPUT)
        self.parameters = self._build(builder)
        # Without checks, input and passed values are read alike.
        self.has_checks = builder.has_checks

    @functools.cached_property
    def _passed(self) -> Stored[_Parameters]:
        return self._storing(Role.STORED)

    @functools.cached_property
    def _from_client(self) -> Stored[_Parameters]:
        return self._storing(Role.CLIENT)

    @functools.cached_property
    def _by_name(self) -> Stored[_Parameters]:
        return self._storing(Role.STORED, reads_output=True)

    def _storing(self, role: Role, *, reads_output: bool = False) -> Stored[_Parameters]:
        """Many handlers get only input, so only others must have parameters that can be stored."""
        try:
            return Stored(self._build, self._in_clear, role, reads_output=reads_output)
        except TypeError as error:
            raise Mismatch(str(error)) from None

    @functools.cached_property
    def _shown(self) -> _Parameters:
        return self._build(Builder(Role.SHOWN))

    @functools.cached_property
    def _whole_result(self) -> Whole:
        return Whole(
            Stored(lambda builder: builder.field(self._result_hint, self.place), self._in_clear, reads_output=True)
        )

    def check_stored(self) -> None:
        """Raises `TypeError` unless the arguments and the result can be stored."""
        _ = Stored(self._build, self._in_clear), self._whole_result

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
        stored = self._from_client if is_client else self._passed
        data = stored.write(lambda given, _: self._encode(stored.parts, args, given), kwargs, None)
        return marks.dumps(data, self.place, limit)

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
                self._check_typed(text)
            except Mismatch as error:
                if not (text := self._respell(text)):
                    raise error.within(self.place) from None
        return self._begin(protocol.TYPED, text) if self.has_checks or self._has_whole_result else text

    def _respell(self, text: str) -> str:
        """Returns other JSON for the same arguments that is valid as input, or else an empty string.

        Validators may not expect a default, and input may need pydantic's format, as with `Json`.
        """
        arguments, names = self.load_passed(text), wire.loads(text, self.place)
        given = {name: value for name, value in arguments.items() if name in names}
        for spell in (lambda: marks.loads(text, ""), lambda: self._encode(self._shown, (), given)):
            with contextlib.suppress(Mismatch):
                other = marks.dumps(without_defaults(given, spell()), self.place)
                self._check_typed(other)
                read = self.load_passed(other)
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
            if not task.arguments.startswith(protocol.TYPED):
                return wire.dumps(for_anyone(self.returns, value), "")
        elif self._has_whole_result and task.arguments.startswith(protocol.WHOLE):
            return self.dump_whole(value)
        return marks.dumps(self.returns.encode(value, None), "")

    def would_hide(self, task: protocol.Task) -> bool:
        """Returns whether the caller has asked for the whole result, and output would keep some of it back."""
        return self._hides and task.origin == protocol.ENTITY and task.arguments.startswith(protocol.WHOLE)

    def dump_whole(self, value: object) -> str:
        return marks.dumps(self._whole_result.encode(value, None), "")

    def _begin(self, opening: str, text: str) -> str:
        return wire.bounded(opening + text[1:], protocol.MAX_PAYLOAD, self.place)

    def receive(self, text: str, origin: str) -> dict[str, Any]:
        """Returns the arguments of a call by their names, with the defaults."""
        if text == "{}" and not self.parameters.codecs:
            return {}
        if not self.has_checks:
            return self._load(self.parameters, text)
        if origin not in (protocol.CLIENT, protocol.QUERY):
            return self.load_passed(text)
        if not text.startswith(protocol.TYPED):
            return self.load_arguments(text)
        # Whatever a client says of itself, its call must pass the checks of this code.
        self._check_typed(text)
        return self.load_passed(text)

    def _check_typed(self, text: str) -> None:
        try:
            self.load_arguments(text)
        except Mismatch:
            data = loads_exactly(text, "")
            if (plain := _as_input(data)) == data:
                raise
            self._decode(self.parameters, plain)

    def load_arguments(self, text: str) -> dict[str, Any]:
        """Validates input."""
        return self._load(self.parameters, text)

    def load_passed(self, text: str) -> dict[str, Any]:
        """Reads what typed code has passed. It may be older than a constraint, and nobody could pass it again."""
        if not self.has_checks:
            return self._load(self.parameters, text)
        is_exact = " :" in text and marks.take_exact(marks.loads(text, ""))
        arguments: dict[str, Any] = self._passed.read(self._load, is_exact, self._passed.parts, text)
        return arguments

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
        """Checks JSON that a handler passes as the function's arguments, and returns what is stored for them."""
        try:
            arguments = self._load(self._by_name.parts if self.has_checks else self.parameters, text)
        except Mismatch as error:
            raise error.within(self.place) from None
        if not self.has_checks:
            return text
        given = wire.loads(text, self.place)
        return self.dump_arguments((), {name: value for name, value in arguments.items() if name in given})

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
        return codec.decode(marks.loads(text, "result"), {})
