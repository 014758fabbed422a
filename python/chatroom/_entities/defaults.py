"""Distinguishes constant defaults from generated ones, such as a token or a date.

Sampling would not work, since `date.today` looks constant all day. Instead, this module inspects what a factory refers
to, and assumes that anything unknown generates new values. At worst, a state is then stored unnecessarily.
"""

from __future__ import annotations

import builtins
import contextlib
import dataclasses
import dis
import enum
import functools
from collections.abc import Iterable, Iterator
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

_PURE_MODULES = ("builtins", "collections", "copy", "dataclasses", "math", "string")
# Their instances never change. `date` and `datetime` also have methods that read the clock.
_VALUES = ("datetime.timedelta", "datetime.timezone", "datetime.time", "decimal.Decimal", "uuid.UUID")
_DATES = ("datetime.date", "datetime.datetime")
_IMPURE_BUILTINS = (__import__, eval, exec, globals, hash, id, input, next, open)
_SETTERS = frozenset(["setattr", "__setattr__", "__dict__", "vars"])
_UNKNOWN = object()


def is_constant(factory: object) -> bool:
    """Returns whether a function can reach only data, and code that builds data."""
    pending = [factory]
    seen: dict[int, object] = {}
    while pending:
        source = pending.pop()
        if source is _UNKNOWN:
            return False
        if id(source) not in seen:
            seen[id(source)] = source
            pending.extend(_inputs(source))
    return True


def assigned_attributes(kind: type, hooks: Iterable[object]) -> set[str]:
    """Returns the attributes that some functions may assign, also through the other methods of a class."""
    found: set[str] = set()
    pending = [code for hook in hooks if (code := getattr(hook, "__code__", None))]
    for code in pending:
        found.update(step.argval for step in dis.get_instructions(code) if step.opname == "STORE_ATTR")
        if not _SETTERS.isdisjoint(code.co_names):
            found.update(text for text in code.co_consts if isinstance(text, str) and text.isidentifier())
        methods = (vars(base).get(name) for base in kind.__mro__ for name in code.co_names)
        for inner in (*code.co_consts, *(getattr(method, "__code__", None) for method in methods)):
            if isinstance(inner, CodeType) and inner not in pending:
                pending.append(inner)
    return found


def closure(function: FunctionType) -> Iterator[object]:
    """Yields the values that a function has captured."""
    for cell in function.__closure__ or ():
        # The variable may have no value yet.
        with contextlib.suppress(ValueError):
            yield cell.cell_contents


def _inputs(source: object) -> Iterator[object]:
    """Yields what a value consists of, or what the result of a function or a class depends on."""
    if isinstance(source, (list, tuple, set, frozenset)):
        yield from source
    elif isinstance(source, dict):
        yield from source.items()
    elif isinstance(source, functools.partial):
        yield from (source.func, source.args, source.keywords)
    elif isinstance(source, BuiltinFunctionType):
        yield _UNKNOWN if source in _IMPURE_BUILTINS else source.__self__
    elif _is_pure(source):
        return
    elif isinstance(source, FunctionType):
        yield from (source.__defaults__, source.__kwdefaults__)
        yield from closure(source)
        yield from _globals(source.__code__, {**vars(builtins), **source.__globals__})
    elif isinstance(source, type) and hasattr(source, "__pydantic_decorators__") and hasattr(source, "model_fields"):
        yield from _model_construction(source)
    elif hasattr(type(source), "model_fields"):
        yield from (type(source), vars(source))
    elif not dataclasses.is_dataclass(source):
        yield _UNKNOWN
    elif isinstance(source, type):
        yield from _construction(source)
    else:
        yield type(source)
        yield from (getattr(source, field.name, None) for field in dataclasses.fields(source))


def _is_pure(source: object) -> bool:
    if isinstance(source, ModuleType):
        return source.__name__ in _PURE_MODULES
    if _full_name(source) in _VALUES or _full_name(type(source)) in (*_VALUES, *_DATES):
        return True
    if isinstance(source, (type, FunctionType)):
        return source.__module__ in _PURE_MODULES or isinstance(source, enum.EnumMeta)
    return source is None or source is dataclasses.MISSING or isinstance(source, (int, float, str, bytes, enum.Enum))


def _full_name(cls: object) -> str:
    return f"{cls.__module__}.{cls.__qualname__}" if isinstance(cls, type) else ""


def _globals(code: CodeType, scope: dict[str, object]) -> Iterator[object]:
    for instruction in dis.get_instructions(code):
        if instruction.opname == "LOAD_GLOBAL":
            yield scope.get(instruction.argval, _UNKNOWN)
        elif instruction.opname == "IMPORT_NAME":
            yield _UNKNOWN
        elif isinstance(instruction.argval, CodeType):
            yield from _globals(instruction.argval, scope)


def _construction(cls: type) -> Iterator[object]:
    for field in dataclasses.fields(cls):
        yield from (field.default, field.default_factory)
    members = [(name, member) for base in cls.__mro__[:-1] for name, member in vars(base).items()]
    hooks = [
        member
        for name, member in members
        if name in ("__init__", "__post_init__") and not is_generated_init(member)
    ]
    if hooks:
        # They can reach every other member through `self`.
        yield from hooks
        yield from (member for name, member in members if not name.startswith("__"))


def _model_construction(model: Any) -> Iterator[object]:
    for field in model.model_fields.values():
        if not field.is_required():
            yield field.default_factory or field.default
    if model.__pydantic_decorators__.model_validators or model.__pydantic_post_init__ or model.__pydantic_custom_init__:
        yield _UNKNOWN


def is_generated_init(method: object) -> bool:
    """Recognizes the `__init__` that `dataclass` writes, which only assigns the fields."""
    # `dataclass` compiles that method from a string.
    return isinstance(method, FunctionType) and method.__code__.co_filename == "<string>"
