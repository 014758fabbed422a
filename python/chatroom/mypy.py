"""A plugin with which mypy checks the names, arguments and results of calls to entities, and `find`.

    [tool.mypy]
    plugins = ["chatroom.mypy"]

Annotations alone can't express "the methods of this class, without their parameter `ctx`".
"""

from __future__ import annotations

import functools
from collections.abc import Callable

from mypy import errorcodes
from mypy.checker import TypeChecker
from mypy.nodes import ARG_NAMED_OPT, Decorator, FuncDef, RefExpr, TypeInfo, Var
from mypy.plugin import AttributeContext, MethodContext, MethodSigContext, Plugin
from mypy.types import (
    AnyType,
    CallableType,
    FunctionLike,
    Instance,
    NoneType,
    Type,
    TypeOfAny,
    UnionType,
    get_proper_type,
)

__all__ = ["plugin"]

_PROXY = "chatroom._entities.proxy"
# The generic classes around a handler's result in each proxy, from the inside out. A sender has no result.
_COROUTINE = "typing.Coroutine"
_WRAPPERS = {
    f"{_PROXY}.Ref": [],
    f"{_PROXY}.AsyncRef": [_COROUTINE],
    f"{_PROXY}.Starter": [f"{_PROXY}.Started"],
    f"{_PROXY}.AsyncStarter": [f"{_PROXY}.AsyncStarted", _COROUTINE],
    f"{_PROXY}.Sender": None,
}
_FINDS = [
    f"chatroom.{name}.find"
    for name in ("_blocking.Entities", "aio.Entities", "_entities.harness.Harness", "testing._session.Session")
]
_TIMERS = [f"chatroom._entities.context.Context.{name}" for name in ("after", "at", "every")]


class _EntityPlugin(Plugin):
    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        proxy, _, name = fullname.rpartition(".")
        return functools.partial(_method, self, proxy, name) if proxy in _WRAPPERS else None

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        return _timer if fullname in _TIMERS else None

    def get_method_signature_hook(self, fullname: str) -> Callable[[MethodSigContext], FunctionLike] | None:
        return _find if fullname in _FINDS else None


def _method(plugin: Plugin, proxy: str, name: str, context: AttributeContext) -> Type:
    """Returns the type of a proxy's method."""
    entity = get_proper_type(context.type.args[0]) if isinstance(context.type, Instance) else None
    if not isinstance(entity, Instance):
        return context.default_attr_type
    handler = entity.type.get_method(name)
    function = handler.func if isinstance(handler, Decorator) else handler
    if not isinstance(function, FuncDef) or name.startswith("_"):
        message = f'"{entity.type.name}" has no handler "{name}"'
        context.api.fail(message, context.context, code=errorcodes.ATTR_DEFINED)
        return context.default_attr_type
    signature = function.type
    if not isinstance(signature, CallableType):
        return context.default_attr_type
    result = get_proper_type(signature.ret_type)
    if isinstance(result, Instance) and result.type.fullname == _COROUTINE:
        result = get_proper_type(result.args[2])
    if (wrappers := _WRAPPERS[proxy]) is None:
        result = NoneType()
    for wrapper in wrappers or ():
        before: list[Type] = [AnyType(TypeOfAny.special_form)] * 2 if wrapper == _COROUTINE else []
        symbol = plugin.lookup_fully_qualified(wrapper)
        assert symbol is not None and isinstance(symbol.node, TypeInfo)
        result = Instance(symbol.node, [*before, result])
    return signature.copy_modified(
        arg_types=signature.arg_types[2:],
        arg_kinds=signature.arg_kinds[2:],
        arg_names=signature.arg_names[2:],
        ret_type=result,
    )


def _timer(context: MethodContext) -> Type:
    """Gives `ctx.after(...)` and its like the handlers of the entity class around it."""
    sender = get_proper_type(context.default_return_type)
    owner = context.api.scope.enclosing_class() if isinstance(context.api, TypeChecker) else None
    if owner is None or not isinstance(sender, Instance):
        return sender
    for decorator in owner.defn.decorators:
        if getattr(getattr(decorator, "callee", decorator), "fullname", "") == "chatroom._entities.definition.entity":
            return sender.copy_modified(args=[Instance(owner, [])])
    return sender


def _find(context: MethodSigContext) -> FunctionLike:
    """Gives `find` a keyword for each condition on a field. Which fields have an index is not in mypy's cache."""
    signature = context.default_signature
    entity = next((argument.node for argument in context.args[0] if isinstance(argument, RefExpr)), None)
    if not isinstance(entity, TypeInfo):
        return signature
    keywords: dict[str, Type] = {}
    for base in entity.mro[:-1]:
        for name, symbol in base.names.items():
            if not isinstance(symbol.node, Var) or name.startswith("__") or name in keywords:
                continue
            value = get_proper_type(symbol.node.type or AnyType(TypeOfAny.special_form))
            kinds = [get_proper_type(kind) for kind in value.items] if isinstance(value, UnionType) else [value]
            if any(isinstance(kind, Instance) and kind.type.fullname == "decimal.Decimal" for kind in kinds):
                value = UnionType([*kinds, context.api.named_generic_type("builtins.int", [])])
            keywords.update({name + suffix: value for suffix in ("", "__lt", "__lte", "__gt", "__gte")})
            keywords[f"{name}__in"] = context.api.named_generic_type("typing.Iterable", [value])
    return signature.copy_modified(
        arg_types=[signature.arg_types[0], *keywords.values()],
        arg_kinds=[signature.arg_kinds[0], *[ARG_NAMED_OPT] * len(keywords)],
        arg_names=[None, *keywords],
    )


def plugin(version: str) -> type[Plugin]:
    """The entry point that mypy calls."""
    return _EntityPlugin
