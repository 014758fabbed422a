"""Turns a function's outcome into an answer. Shared by handlers, background tasks and the hook."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Coroutine, Iterator
from types import CoroutineType
from typing import Any, Union

from . import protocol, wire
from .host import Host
from .protocol import Task
from .results import Refused, Retry

# A `done` or `again`. For an `async def`, a coroutine returns it.
Answer = Union[str, Coroutine[Any, Any, str]]


def result(task: Task, code: str, text: str) -> str:
    """Returns the answer that has no effect but a result."""
    return protocol.done(task, protocol.encode_effects([protocol.Return(code, text)]))


def failure(task: Task, code: str, cause: object) -> str:
    """Returns the answer with an error."""
    return result(task, code, wire.reason(cause) or code)


def again(task: Task, cause: object) -> str:
    """Returns the answer that leaves a task for later."""
    return protocol.again(task, wire.reason(cause) or "the handler asked for a retry")


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yields the exceptions in a group, such as a `TaskGroup` raises, or else the exception itself."""
    # Before Python 3.11, the class comes from the package `exceptiongroup`.
    if any(base.__name__ == "BaseExceptionGroup" for base in type(error).__mro__):
        for member in getattr(error, "exceptions", ()):
            yield from _causes(member)
    else:
        yield error


def gravest(error: BaseException) -> BaseException:
    """Returns the exception that decides how a run ends."""
    # A retry loses nothing: if the refusal stands, the next run repeats it.
    return min(_causes(error), key=lambda cause: 2 if isinstance(cause, Refused) else isinstance(cause, Retry))


class Run(ABC):
    """One call of a function of the application, which may be a `def` or an `async def`."""

    _failure_code = protocol.FAILED

    def __init__(self, host: Host, task: Task) -> None:
        self._host, self._task = host, task

    def start(self) -> Answer:
        """Calls the function."""
        try:
            value = self._call()
            if isinstance(value, CoroutineType):
                return self._await(value)
            return self._done(value)
        except BaseException as error:  # noqa: BLE001 (even `sys.exit` must fail only this call)
            return self._failed(error)

    async def _await(self, function: Coroutine[Any, Any, object]) -> str:
        try:
            return self._done(await function)
        except BaseException as error:  # noqa: BLE001 (even a cancellation must be answered)
            return self._failed(error)

    @abstractmethod
    def _call(self) -> object: ...

    @abstractmethod
    def _done(self, value: object) -> str:
        """Returns the answer for what the function has returned, or raises if that is wrong."""

    def _failed(self, error: BaseException) -> str:
        cause = gravest(error)
        if isinstance(cause, Refused):
            return failure(self._task, protocol.REFUSED, cause)
        if isinstance(cause, Retry):
            return again(self._task, cause)
        self._report(error)
        return failure(self._task, self._failure_code, wire.describe(cause))

    def _report(self, error: BaseException) -> None:
        self._host.report(self._task, error)
