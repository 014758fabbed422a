"""The ways in which a call of an entity can end."""

from __future__ import annotations

from typing import Generic, TypeVar

from .. import _errors
from .protocol import FAILED, NOT_FOUND, OK, REFUSED

T_co = TypeVar("T_co", covariant=True)


class Refused(_errors.Error):
    """A handler raises this to refuse its call, which then has no effect. The client raises it in turn."""

    code = REFUSED


class FailedError(_errors.Error):
    """The handler raised an exception or exceeded a limit, or an operator skipped the call.

    The error carries the exception's message, and the worker logs the type, key and traceback. `sys.exit()` counts as
    an exception, even in an asyncio task that the handler awaits. An exception group, such as one from
    `asyncio.TaskGroup`, counts as its most severe member: `Refused` is the least severe, then `Retry`, then any other
    exception.
    """

    code = FAILED


class NotFoundError(_errors.Error):
    """There is no such entity type, or it has no such handler for clients."""

    code = NOT_FOUND


class Retry(Exception):
    """A handler raises this to discard its effects and retry after a delay. Later calls to the same key wait.

    The delay starts at 100 ms and doubles up to 10 s. `Retry` in a task uses these delays too, instead of `backoff`.
    """


def error_for(code: str, reason: str) -> _errors.Error:
    """Returns the exception for the code of a result or of a server."""
    for kind in (Refused, FailedError, NotFoundError):
        if kind.code == code:
            return kind(reason)
    return _errors.parse(f"{code} {reason}")


class Result(Generic[T_co]):
    """The outcome of `Context.send`, `Context.start` or `Context.ask`, as a callback receives it."""

    def __init__(self, value: T_co, *, code: str = OK, error: str = "") -> None:
        self._value = value
        self.code = code
        """`ok`, or an error's code such as `refused`, `failed`, `cancelled` or `timeout`."""
        self.error = error
        """Why the call failed. Empty if it succeeded."""

    @property
    def ok(self) -> bool:
        """Whether the call succeeded."""
        return self.code == OK

    @property
    def value(self) -> T_co:
        """What the call returned. Raises `ValueError` if the call failed."""
        if not self.ok:
            raise ValueError(f"the result has no value ({self.code}: {self.error}): expected a check of `ok` first")
        return self._value

    def __repr__(self) -> str:
        return f"Result({self._value!r})" if self.ok else f"Result(None, code={self.code!r}, error={self.error!r})"
