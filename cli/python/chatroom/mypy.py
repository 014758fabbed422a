"""A plugin with which mypy checks the names, arguments and results of calls to entities.

    [tool.mypy]
    plugins = ["chatroom.mypy"]

Annotations alone can't express "the methods of this class, without their parameter `ctx`".
"""

from __future__ import annotations

import functools
from collections.abc import Callable

from mypy import errorcodes
from mypy.checker import TypeChecker
from mypy.nodes import Decorator, FuncDef
from mypy.plugin import AttributeContext, MethodContext, Plugin
from mypy.types import AnyType, CallableType, Instance, NoneType, Type, TypeOfAny, get_proper_type

__all__ = ["plugin"]

_REF, _ASYNC_REF, _SENDER = (f"chatroom._entities.proxy.{name}" for name in ("Ref", "AsyncRef", "Sender"))
_TIMERS = [f"chatroom._entities.context.Context.{name}" for name in ("after", "at", "every")]
_COROUTINE = "typing.Coroutine"


class _EntityPlugin(Plugin):
    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        proxy, _, name = fullname.rpartition(".")
        return functools.partial(_method, proxy, name) if proxy in (_REF, _ASYNC_REF, _SENDER) else None

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        return _timer if fullname in _TIMERS else None


def _method(proxy: str, name: str, context: AttributeContext) -> Type:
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
    if proxy == _SENDER:
        result = NoneType()
    elif proxy == _ASYNC_REF:
        anything = AnyType(TypeOfAny.special_form)
        result = context.api.named_generic_type(_COROUTINE, [anything, anything, result])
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


def plugin(version: str) -> type[Plugin]:
    """The entry point that mypy calls."""
    return _EntityPlugin
