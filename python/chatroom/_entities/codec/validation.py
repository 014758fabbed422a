"""Runs chosen validators and serializers of one class, by deriving a schema from the one that pydantic has for it."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

from ..wire import Mismatch
from .adapters import checking, dump
from .base import Unknown
from .core_schemas import (
    EXCLUDING,
    NORMALIZING,
    Hooks,
    Node,
    classes_of,
    core,
    map_children,
    model_of,
    own_function,
    rebuilding,
)
from .pairs import Site

# Takes the class and the data of a nested model, which must not be validated again.
ReadModel = Callable[[Any, Any, Unknown], Any]

# Stored data may be older than a constraint, or converted beyond it.
_CONSTRAINTS = frozenset([
    "gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "max_digits", "decimal_places",
    "now_op", "str_min_length", "str_max_length",
])
_PASSING = ("function-before", "function-wrap", "function-after", "default", "nullable", "list", "dict")


class Stage(NamedTuple):
    """Which validators run, besides those that parse a field."""

    # Those that get a value of the right type, such as `after` validators and `model_post_init`.
    has_afters: bool
    # Those of the class as a whole.
    has_whole: bool
    # Whether the class's own `after` validators run only for what they assign, and may fail.
    is_lenient: bool = False
    # Whether its own `before` validators run, which only prepare data.
    has_befores: bool = True
    # Whether fields keep their data as the `before` validators leave it.
    is_raw: bool = False


LENIENT = Stage(has_afters=True, has_whole=True, is_lenient=True)
RAW = Stage(has_afters=False, has_whole=True, is_raw=True)
DERIVING = LENIENT._replace(has_befores=False)


class Run:
    """One validation. The `given` fields skip their validators, and the `spared` ones may fail them."""

    def __init__(self, data: Any, given: Mapping[str, Any], spared: Collection[str] = ()) -> None:
        self.data, self.given, self.spared = data, given, spared
        # The data as the class's `before` validators have left it.
        self.seen = data
        self.failed: set[str] = set()
        # Whether a hook of the class has raised before its end.
        self.has_stopped = False


_RUN: ContextVar[Run] = ContextVar("chatroom.run")


class Validation:
    """`keys` has the key of each field in stored data."""

    def __init__(self, hooks: Hooks, keys: Mapping[str, str], read_model: ReadModel) -> None:
        self.hooks, self._keys, self._read_model = hooks, keys, read_model
        self._validator = functools.lru_cache(maxsize=64)(self._build)
        self.stages = [
            Stage(afters, whole) for whole in (False, True)[: 1 + hooks.validates] for afters in (False, True)
        ]

    def run(self, stage: Stage, run: Run) -> Any:
        """Returns an instance, or raises `Mismatch`. The class's hooks may change the given values."""
        token = _RUN.set(run)
        try:
            with checking("data that its validators accept"):
                validator = self._validator(stage, frozenset(run.given), frozenset(run.spared))
                # Validators must see the mode "json", but pydantic's parser would drop the marks.
                return validator.validate_json("null", strict=False)
        finally:
            _RUN.reset(token)

    def show(self, owner: Any, name: str | None = None) -> Any:
        """Returns what serializers make of a value, or of one of its fields even if that is excluded."""
        with checking("a value that its serializer accepts"):
            if name is None:
                return dump(self._whole_serializer, owner)
            return next(iter(dump(self._serializer, owner, include={name}).values()))

    @functools.cached_property
    def _serializer(self) -> Any:
        hooks = self.hooks
        fields = {name: _without(field, EXCLUDING) for name, field in hooks.fields.items()}
        around = [_without(node, ["serialization"]) for node in hooks.around]
        return self._compile(core().SchemaSerializer, _nest(around, hooks.with_fields(fields)), hooks.definitions)

    @functools.cached_property
    def _whole_serializer(self) -> Any:
        return self._compile(core().SchemaSerializer, _without(self.hooks.root, ["ref"]), self.hooks.definitions)

    def whole_site(self, finish: Callable[[Any], Any] = lambda value: value) -> Site:
        """Returns the code for a value that is serialized and parsed as a whole."""

        def parse(stage: Stage, data: Any) -> Any:
            return finish(self.run(stage, Run(data, {})))

        stages = [Stage(afters, has_whole=True) for afters in (False, True)]
        return Site(self.show, [(functools.partial(parse, stage), not stage.has_afters) for stage in stages])

    def _compile(self, compiler: Any, root: Node, definitions: list[Node]) -> Any:
        schema = {"type": "definitions", "schema": root, "definitions": definitions} if definitions else root
        with rebuilding(classes_of(schema)):
            return compiler(schema)

    def _build(self, stage: Stage, given: frozenset[str], spared: frozenset[str]) -> Any:
        hooks, schemas = self.hooks, core().core_schema
        if hooks.fields:
            table = hooks.with_fields({name: self._field(name, stage, given, spared) for name in hooks.fields})
            if table.get("extra_behavior") == "forbid":
                table["extra_behavior"] = "ignore"
            inner = schemas.no_info_before_validator_function(_note_data, table)
        else:
            inner = self._derive(hooks.inner, stage)
        root = _nest([_around(node, stage) for node in hooks.around], inner)
        root = schemas.no_info_before_validator_function(lambda _: _copy(_RUN.get().data), root)
        return self._compile(core().SchemaValidator, root, [self._derive(node, stage) for node in hooks.definitions])

    def _field(self, name: str, stage: Stage, given: frozenset[str], spared: frozenset[str]) -> Node:
        field, schemas = self.hooks.fields[name], core().core_schema
        if name in given:
            get = functools.partial(_given, name)
            schema = schemas.with_default_schema(schemas.no_info_plain_validator_function(get), default_factory=get)
            return {**field, "schema": schema, **({"required": False} if "required" in field else {})}
        schema = self._derive(field["schema"], stage)
        if name in spared:
            wrap = functools.partial(schemas.no_info_wrap_validator_function, functools.partial(_spare, name))
            schema = {**schema, "schema": wrap(schema["schema"])} if schema["type"] == "default" else wrap(schema)
        alias = field.get("validation_alias", name)
        paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
        return {**field, "schema": schema, "validation_alias": [[self._keys.get(name, name)], *paths, [name]]}

    def _derive(self, original: Node, stage: Stage, *, is_member: bool = False) -> Node:
        if stage.is_raw and (original["type"] not in _PASSING or model_of(original)):
            return dict(core().core_schema.any_schema(ref=original.get("ref")))
        if kind := model_of(original):
            read = functools.partial(self._nested, kind, is_member)
            return dict(core().core_schema.no_info_plain_validator_function(read, ref=original.get("ref")))
        node = map_children(original, lambda child: self._derive(child, stage, is_member=original["type"] == "union"))
        return _staged(node, stage)

    def _nested(self, kind: Any, is_member: bool, data: Any) -> Any:
        if isinstance(data, kind):
            return data
        unknown: dict[int, Any] = {}
        value = self._read_model(kind, data, unknown)
        if is_member and id(value) in unknown and unknown[id(value)][1]:
            raise Mismatch(f"expected only the fields of {kind.__name__}")
        return value


def _without(node: Node, words: Collection[str]) -> Node:
    return {word: item for word, item in node.items() if word not in words}


def _nest(around: list[Node], inner: Node) -> Node:
    for node in reversed(around):
        inner = {**_without(node, ["ref"]), "schema": inner}
    return inner


def _calling(node: Node, function: Callable[..., Any]) -> Node:
    return {**node, "function": {**node["function"], "function": function}}


def _staged(node: Node, stage: Stage) -> Node:
    dropped = _CONSTRAINTS if stage.has_afters else _CONSTRAINTS.union(NORMALIZING)
    node = _without(node, dropped)
    if "config" in node:
        node["config"] = _without(node["config"], dropped)
        if node["config"].get("extra_fields_behavior") == "forbid":
            node["config"]["extra_fields_behavior"] = "ignore"
    is_skipped = not stage.has_afters and node["type"] == "function-after" and own_function(node)
    return _calling(node, lambda value, *_: value) if is_skipped else node


def _around(node: Node, stage: Stage) -> Node:
    """Derives the node of a class, or of one of its own validators."""
    node = _staged(node, stage)
    function = own_function(node)
    if not stage.has_whole:
        if node["type"] == "function-wrap" and function:
            return _calling(node, lambda data, validate, *_: validate(data))
        return _calling(node, lambda value, *_: value) if function else _without(node, ["post_init", "custom_init"])
    if not stage.has_befores and node["type"] == "function-before" and function:
        return _calling(node, lambda data, *_: data)
    if stage.is_lenient and node["type"] == "function-after" and function:
        return _calling(node, functools.partial(_attempt, function))
    return node


def _attempt(function: Callable[..., Any], value: Any, *rest: Any) -> Any:
    try:
        return function(value, *rest)
    except Exception:  # noqa: BLE001 (a check that has passed on input may fail later, for example as time passes)
        _RUN.get().has_stopped = True
        return value


def _given(name: str, _: object = None) -> Any:
    return _RUN.get().given[name]


def _note_data(data: Any) -> Any:
    _RUN.get().seen = data
    return data


def _spare(name: str, item: Any, validate: Callable[[Any], Any]) -> Any:
    try:
        return validate(item)
    except Exception:  # noqa: BLE001 (the caller decides whether it needs this field)
        _RUN.get().failed.add(name)
    return item


def _copy(data: Any) -> Any:
    """A validator may change its argument."""
    if type(data) is dict:
        return {key: _copy(item) for key, item in data.items()}
    return [_copy(item) for item in data] if type(data) is list else data
