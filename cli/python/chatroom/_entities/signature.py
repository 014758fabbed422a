"""The arguments and the result of a handler or a task."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence
from typing import Any

from . import protocol, wire
from .codec import ANY, INFERRED, NONE, STRING, Builder, Codec, Fields, Schemas, default_of, loads_exactly
from .wire import Mismatch


class Signature:
    """Converts what passes in and out of a function. `leading` are the parameters before those of a call's arguments.

    A function with `**rest` takes any further arguments, and ignores unknown fields within the others.
    """

    def __init__(
        self,
        place: str,
        parameters: Sequence[inspect.Parameter],
        hints: Mapping[str, Any],
        leading: Sequence[inspect.Parameter] = (),
    ) -> None:
        self.place = place
        returns = hints.get("return", Any)
        self.returns = INFERRED if returns is Any else Builder().field(returns, place)
        self.parameters = Fields()
        self._positional = []
        self._rest: Codec | None = None
        # Python can't pass a further argument with one of these names.
        self._taken = {parameter.name for parameter in leading if parameter.kind is not parameter.POSITIONAL_ONLY}
        builder = Builder(checks_constraints=True)
        for parameter in parameters:
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL):
                raise TypeError(f"{place}({parameter}): expected a parameter that takes one argument by name")
            codec = builder.field(hints.get(parameter.name, Any), f"{place}({parameter.name})", parameter.default)
            if parameter.kind is parameter.VAR_KEYWORD:
                self._rest = codec
                continue
            self.parameters.codecs[parameter.name] = codec
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                self._positional.append(parameter.name)
            if parameter.default is not parameter.empty and (default := default_of(parameter.default)):
                self.parameters.defaults[parameter.name] = default

    def dump_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any], limit: int = protocol.MAX_PAYLOAD) -> str:
        """Checks the arguments of a call, and returns their JSON. The receiver fills in defaults."""
        if len(args) > len(self._positional):
            raise wire.expected(f"at most {len(self._positional)} positional arguments", len(args), self.place)
        given, data = dict(zip(self._positional, args)), {}
        codecs = self.parameters.codecs
        for name, value in kwargs.items():
            if name not in codecs:
                if self._rest is None:
                    raise self.parameters.unknown_field(name).within(self.place)
                codecs = {**codecs, name: self._rest}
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
        return wire.dumps(data, self.place, limit)

    def load_arguments(self, text: str) -> dict[str, Any]:
        """Returns the arguments in a call's JSON by their names, with the defaults."""
        try:
            return self._decode(loads_exactly(text or "{}", ""))
        except Mismatch:
            # Only now may 2.0 be an integer, so that it remains a float wherever a union allows one.
            return self._decode(loads_exactly(text or "{}", "", with_wholes=True))

    def _decode(self, data: Any) -> dict[str, Any]:
        if self._rest is None:
            return self.parameters.decode(data, None)
        arguments = self.parameters.decode(data, {})
        try:
            for name, item in data.items():
                if name not in self.parameters.codecs:
                    arguments[STRING.decode(name, None)] = self._rest.decode(item, {})
        except Mismatch as error:
            raise error.within(f".{name}") from None
        return {name: value for name, value in arguments.items() if name not in self._taken}

    def check_arguments(self, text: str) -> None:
        """Raises `Mismatch` unless the function accepts this JSON as its arguments."""
        try:
            self.load_arguments(text)
        except Mismatch as error:
            raise error.within(self.place) from None

    def arguments_schema(self, schemas: Schemas) -> dict[str, Any]:
        """Returns the JSON schema of what `load_arguments` accepts."""
        schemas.is_open = self._rest is not None
        schema = self.parameters.schema(schemas)
        if self._rest is not None:
            schema["additionalProperties"] = self._rest.schema(schemas)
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
        return (ANY if self.returns is NONE else self.returns).decode(wire.loads(text, "result"), {})
