"""An extension of Griffe, which reads the Python package for the reference without running it."""

from __future__ import annotations

from typing import Any

import griffe

# The functions that make a client's methods, and the labels of those methods.
WRAPPERS = {"_blocking": set(), "_awaitable": {"async"}}


class ClientMethods(griffe.Extension):
    """Shows `get = _blocking(StoreCaller.get)` as a method, with the signature and docstring that it wraps."""

    def on_class(self, *, cls: griffe.Class, **_: Any) -> None:
        for name, member in list(cls.members.items()):
            call = member.value if isinstance(member, griffe.Attribute) else None
            if not isinstance(call, griffe.ExprCall) or str(call.function) not in WRAPPERS:
                continue
            owner, function = str(call.arguments[0]).split(".")
            steps = cls.module[owner].all_members[function]
            # The wrapper turns `Steps[T]` into `T`.
            result = steps.returns.slice
            method = griffe.Function(name, parameters=steps.parameters, returns=result, docstring=steps.docstring)
            method.labels.update(WRAPPERS[str(call.function)])
            cls.set_member(name, method)
