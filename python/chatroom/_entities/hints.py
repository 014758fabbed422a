"""Evaluates annotations, with the same outcome from Python 3.9 to 3.14.

Postponed annotations are evaluated once their class is complete. By then, a handler named `set` or the default of a
field named `date` would shadow the type of that name. This module therefore exposes only class members that are types.
"""

from __future__ import annotations

import builtins
import inspect
import sys
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, TypeVar

UNIONS = (typing.Union, getattr(types, "UnionType", typing.Union))
_QUALIFIERS = ("Required", "NotRequired", "ReadOnly", "Final")
# The variable through which Python 3.14's annotations see their class.
_CLASS_SCOPE = "__classdict__"

# The value of each type variable.
Bindings = Mapping[Any, Any]


def of_class(cls: type, arguments: Sequence[Any] = ()) -> dict[str, Any]:
    """Returns the annotations of a class and its bases. `arguments` are those of a generic class."""
    hints = {}
    bindings = bindings_of(cls, arguments)
    for base in reversed(cls.__mro__):
        if sys.version_info >= (3, 14):
            _unhide(base)
            annotations = getattr(base, "__annotations__", {})
        else:
            annotations = vars(base).get("__annotations__")
        if not annotations or not isinstance(annotations, dict):
            continue
        module = getattr(sys.modules.get(base.__module__), "__dict__", {})
        scope = {**_visible(vars(base), module), **module, **_type_parameters(base)}
        alone = type(base.__name__, (), {"__annotations__": annotations})
        for name, hint in typing.get_type_hints(alone, module, scope, include_extras=True).items():
            hints[name] = _substitute(hint, bindings.get(base, {}))
    return hints


def of_function(function: Callable[..., Any], owner: type | None = None) -> dict[str, Any]:
    """Returns the annotations of a function, or of a method of `owner`."""
    if sys.version_info >= (3, 14):
        _unhide(inspect.unwrap(function))
        _unhide(function)
    bases = owner.__mro__ if owner else ()
    home = next((base for base in bases for member in vars(base).values() if member is function), None)
    scope = {**_type_parameters(home), **_type_parameters(function)}
    hints = typing.get_type_hints(function, None, scope or None, include_extras=True)
    bindings = bindings_of(owner).get(home, {}) if owner and home else {}
    return {name: _substitute(hint, bindings) for name, hint in hints.items()}


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Returns a signature whose annotations need not be defined. Python 3.14 would evaluate them."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)


def _type_parameters(generic: object) -> dict[str, Any]:
    return {parameter.__name__: parameter for parameter in getattr(generic, "__type_params__", ())}


def _visible(members: Mapping[str, Any], module: Mapping[str, Any]) -> dict[str, Any]:
    """Leaves out the members of a class that are no types, and would hide a global name."""
    return {
        name: member
        for name, member in members.items()
        if isinstance(member, type)
        or typing.get_origin(member)
        or type(member).__module__ in ("typing", "typing_extensions")
        or not (name in module or hasattr(builtins, name))
    }


def _unhide(annotated: Any) -> None:
    """Evaluates Python 3.14's lazy annotations with only the visible members, for `inspect.signature` too."""
    annotate = getattr(annotated, "__annotate__", None)
    if not isinstance(annotate, types.FunctionType) or _CLASS_SCOPE not in annotate.__code__.co_freevars:
        return
    cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or ()))
    members = cells[_CLASS_SCOPE].cell_contents
    visible = _visible(members, annotate.__globals__)
    if (members.keys() - visible.keys()).isdisjoint(annotate.__code__.co_names):
        return
    cells[_CLASS_SCOPE] = types.CellType(visible)
    evaluate = types.FunctionType(annotate.__code__, annotate.__globals__, closure=tuple(cells.values()))
    # 1 is `annotationlib.Format.VALUE`.
    annotated.__annotations__ = evaluate(1)


def bindings_of(cls: type, arguments: Sequence[Any] = ()) -> dict[type, Bindings]:
    """Returns the values of the type variables of a class, and of each of its bases."""
    own = dict(zip(getattr(cls, "__parameters__", ()), arguments))
    bindings: dict[type, Bindings] = {}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        if isinstance(kind := typing.get_origin(base) or base, type):
            bindings.update(bindings_of(kind, [_substitute(argument, own) for argument in typing.get_args(base)]))
    if hasattr(cls, "__total__"):
        # A `TypedDict` has the annotations of its bases as its own.
        own = {**{variable: value for each in bindings.values() for variable, value in each.items()}, **own}
    return {**bindings, cls: own}


def _substitute(hint: Any, bindings: Bindings) -> Any:
    if isinstance(hint, TypeVar):
        return bindings.get(hint, hint)
    variables = getattr(hint, "__parameters__", ()) if bindings and typing.get_origin(hint) else ()
    return hint[tuple(bindings.get(variable, variable) for variable in variables)] if variables else hint


def is_alias(hint: object) -> bool:
    """Recognizes what the statement `type` defines."""
    return type(hint).__name__ == "TypeAliasType"


def evaluate(hint: Any, module: str, scope: dict[str, Any] | None = None) -> Any:
    """Returns an annotation without quotes."""
    alone = type("Alone", (), {"__annotations__": {"value": hint}})
    names = getattr(sys.modules.get(module), "__dict__", {})
    return typing.get_type_hints(alone, names, scope or {}, include_extras=True)["value"]


def unalias(hint: Any) -> Any:
    """Returns what an alias stands for, or any other annotation as it is."""
    while is_alias(alias := typing.get_origin(hint) or hint):
        # A value in quotes, or one from `typing_extensions`, is not evaluated yet.
        value = evaluate(alias.__value__, alias.__module__, _type_parameters(alias))
        hint = _substitute(value, dict(zip(alias.__type_params__, typing.get_args(hint))))
    return hint


def qualifiers(hint: Any) -> list[str]:
    """Returns the names of the marks around a type, such as `NotRequired`."""
    origin = typing.get_origin(hint)
    if origin is Annotated:
        return qualifiers(typing.get_args(hint)[0])
    name = getattr(origin, "_name", None)
    return [name, *qualifiers(typing.get_args(hint)[0])] if name in _QUALIFIERS else []


def is_pydantic_field(default: object) -> bool:
    """Recognizes `pydantic.Field(...)`."""
    return type(default).__name__ == "FieldInfo" and hasattr(default, "is_required")


def title_of(hint: Any) -> str:
    """Returns a type's name, without modules."""
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind is Annotated:
        return title_of(arguments[0])
    name = getattr(kind, "__name__", None) or getattr(kind, "_name", None) or repr(kind)
    return f"{name}[{', '.join(map(title_of, arguments))}]" if arguments else name
