"""What annotations and classes declare for pydantic."""

from __future__ import annotations

import collections
import dataclasses
import functools
import typing
from collections import abc
from collections.abc import Iterator
from typing import Annotated, Any, TypeVar

from .. import hints
from ..defaults import assigned_attributes, is_generated_init
from .adapters import adapter_for, is_pydantic_type, is_serializer, pydantic
from .core_schemas import Hooks, hooks_of, model_of, nodes_of, own_function

# The class that each kind of collection is read as.
ARRAYS: dict[Any, type] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, collections.deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
DICTS: dict[Any, type] = {
    **{kind: kind for kind in (dict, collections.OrderedDict, collections.Counter)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping, collections.defaultdict), dict),
}
# How many levels of an annotation are inspected. An alias may contain itself.
DEPTH = 4
_ALIASES = ("validation_alias", "serialization_alias")


def metadata_in(hint: Any, depth: int = DEPTH) -> Iterator[Any]:
    """Yields the items of each `Annotated` in an annotation, but not those in the fields of its classes."""
    if hints.is_alias(typing.get_origin(hint) or hint):
        hint, depth = hints.unalias(hint), depth - 1
    arguments = [hint.__supertype__] if hasattr(hint, "__supertype__") else typing.get_args(hint)
    if typing.get_origin(hint) is Annotated:
        yield from arguments[1:]
        arguments = arguments[:1]
    for argument in arguments if depth else ():
        yield from metadata_in(argument, depth)


def without_options(hint: Any) -> Any:
    """Leaves out what pydantic takes only within a class: `NotRequired`, and all of a `Field` but its constraints."""
    if typing.get_origin(hint) is not Annotated:
        return without_options(typing.get_args(hint)[0]) if hints.qualifiers(hint) else hint
    plain, *items = typing.get_args(hint)
    plain = without_options(plain)
    items = [part for item in items for part in (item.metadata if hints.is_pydantic_field(item) else [item])]
    return Annotated[(plain, *items)] if items else plain


def is_encoder(item: object) -> bool:
    """Recognizes what makes `Base64Bytes` and the like."""
    return type(item).__name__ in ("EncodedBytes", "EncodedStr")


def hooks_in(hint: Any, metadata: list[Any]) -> Hooks | None:
    """Returns the application's code in an annotation that has these items, if it includes a serializer."""
    if not any(is_pydantic_type(item) and not type(item).__name__.endswith("Validator") for item in metadata):
        return None
    try:
        hooks = Hooks(adapter_for(hint).core_schema, is_class=False)
    except TypeError:
        # Pydantic does not know every type that has a codec.
        if any(map(is_serializer, metadata)):
            raise
        return None
    if any(is_encoder(item) and not item.encoder.__module__.startswith("pydantic.") for item in metadata):
        hooks.validates = hooks.serializes = True
    return hooks if hooks.serializes else None


@functools.lru_cache(maxsize=1024)
def class_hooks(kind: Any) -> Hooks | None:
    """Returns the code of a dataclass or a `TypedDict`, if pydantic would run any that its annotations do not show."""
    if hasattr(kind, "__pydantic_validator__"):
        return hooks_of(kind) or Hooks(adapter_for(kind).core_schema)
    members = [member for base in kind.__mro__ for member in vars(base).values()]
    is_decorated = any(type(member).__name__ in ("PydanticDescriptorProxy", "DecoratorInfos") for member in members)
    # A `__post_init__` may undo a serializer.
    own = hints.of_class(kind).values() if hasattr(kind, "__post_init__") else ()
    if (
        is_decorated
        or hasattr(kind, "__pydantic_config__")
        or any(is_serializer(i) for h in own for i in metadata_in(h))
    ):
        return Hooks(adapter_for(kind).core_schema)
    return None


def assigned_by_hooks(kind: Any, hooks: Hooks | None) -> set[str]:
    """Returns the attributes that a class's constructor and its own validators may assign."""
    functions = [getattr(kind, name, None) for name in ("__post_init__", "model_post_init")]
    functions += [getattr(function, "__wrapped__", None) for function in functions]
    functions += map(own_function, hooks.around if hooks else ())
    is_own = not kind.__init__.__qualname__.startswith("BaseModel") and not hasattr(kind, "__is_pydantic_dataclass__")
    return assigned_attributes(
        kind, [*functions, *([kind.__init__] if is_own and not is_generated_init(kind.__init__) else [])]
    )


def later_validators(kind: Any, name: str) -> list[Any]:
    """Returns the decorated validators that get a field after its constraints, as items of an `Annotated`."""
    decorators = getattr(kind, "__pydantic_decorators__", None)
    forms = {"after": "AfterValidator", "wrap": "WrapValidator", "plain": "PlainValidator"}
    return [
        getattr(pydantic(), forms[each.info.mode])(each.func)
        for each in ((*decorators.field_validators.values(), *decorators.validators.values()) if decorators else ())
        if each.info.mode in forms and {name, "*"} & set(each.info.fields)
    ]


def exclusion(kind: Any, name: str, hint: Any) -> Any:
    """Returns True if output never has a field, or else what tells that from its value, or None."""
    while hints.qualifiers(hint) and typing.get_origin(hint) is not Annotated:
        hint = typing.get_args(hint)[0]
    hint = hints.unalias(hint)
    found = [*typing.get_args(hint)[1:]] if typing.get_origin(hint) is Annotated else []
    found.append((getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})).get(name))
    field = getattr(kind, "__dataclass_fields__", {}).get(name)
    options = [{word: getattr(each, word, None) for word in ("exclude", "exclude_if")}
               for each in (*found, getattr(field, "default", None)) if hints.is_pydantic_field(each)]
    options.append(getattr(field, "metadata", {}))
    if any(each.get("exclude") is True for each in options):
        return True
    return next(filter(None, (each.get("exclude_if") for each in options)), None)


def aliases_in(model: Any) -> dict[type, dict[str, str]]:
    """Returns the field for each alias of the dataclasses and `TypedDict`s in a model, which may generate them."""
    found = {}
    for node in nodes_of(model.__pydantic_core_schema__):
        if node["type"] in ("dataclass", "typed-dict") and "cls" in node:
            fields = Hooks(node).fields
            pairs = ((field.get(word), name) for name, field in fields.items() for word in _ALIASES)
            found[node["cls"]] = {key: name for key, name in pairs if isinstance(key, str) and key not in fields}
    return found


def resolved(hint: Any, model: Any) -> Any:
    """Returns the type that pydantic takes for a placeholder among the annotations of a model."""
    if getattr(hint, "_name", None) == "Self":
        return model
    if type(hint).__name__ == "PydanticRecursiveRef":
        nodes = nodes_of(adapter_for(model).core_schema)
        return next(filter(None, (model_of(node) for node in nodes if node.get("ref") == hint.type_ref)), hint)
    if not isinstance(hint, TypeVar):
        return hint
    if getattr(hint, "has_default", bool)():
        return getattr(hint, "__default__", hint)
    return typing.Union[hint.__constraints__] if hint.__constraints__ else hint.__bound__ or hint


def extra_of(model: type) -> Any:
    """Returns the type of a model's further fields, which it may declare as `__pydantic_extra__: dict[str, int]`."""
    for base in model.__mro__[:-2]:
        hint = getattr(base, "__annotations__", {}).get("__pydantic_extra__")
        if hint is not None and not base.__module__.startswith("pydantic."):
            return hints.evaluate(hint, base.__module__)
    return dict[str, Any]


def chooses(item: object) -> bool:
    """Returns whether an item of `Annotated` tells pydantic how to choose the member of a union."""
    has_mode = any(hasattr(part, "union_mode") for part in getattr(item, "metadata", ()))
    return has_mode or bool(getattr(item, "discriminator", None))


def has_record(hint: Any) -> bool:
    kind = typing.get_origin(hint) or hint
    return (
        dataclasses.is_dataclass(kind) or hasattr(kind, "model_fields") or any(map(has_record, typing.get_args(hint)))
    )


def outline_of(hint: Any, depth: int) -> Any:
    """Returns a type with `depth` levels of parts, but not their checks, which their own codecs have applied."""
    hint = hints.unalias(hint)
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind is Annotated or hints.qualifiers(hint):
        return outline_of(arguments[0], depth)
    if hasattr(hint, "__supertype__"):
        return outline_of(hint.__supertype__, depth)
    if kind in hints.UNIONS:
        return typing.Union[tuple(outline_of(argument, depth) for argument in arguments)]
    if not isinstance(kind, type):
        return hint
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return Any
    container: Any = dict if hasattr(kind, "__total__") else ARRAYS.get(kind) or DICTS.get(kind)
    if container and arguments and depth and not hasattr(kind, "__total__"):
        return container[tuple(outline_of(argument, depth - 1) for argument in arguments)]
    return container or hint


def factory_of(hint: Any) -> Any:
    """Returns the `default_factory` that pydantic gives a `defaultdict` with such values."""
    declared = (item.default_factory for item in metadata_in(hint) if hints.is_pydantic_field(item))
    kind = outline_of(hint, 0)
    return next(filter(None, declared), kind if isinstance(kind, type) else None)
