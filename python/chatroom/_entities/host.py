"""The environment that runs application code: a `chatroom run` worker, a `chatroom test` worker, or a `Harness`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from .definition import EntityType
from .logs import escape
from .protocol import Task
from .read_ahead import AccessPattern
from .warning import NamedWarning

if TYPE_CHECKING:
    from .background_tasks import TaskFunction
    from .hook import Hook

Types = Mapping[str, EntityType]


class Code(NamedTuple):
    """All that an application has defined."""

    types: Types
    tasks: dict[str, TaskFunction]
    hook: Hook | None


class Host(ABC):
    """Serves the runs of an application's code. Any thread may call its methods."""

    # Whether the host cancels the asyncio tasks that a handler leaves behind, and expects background tasks to fail at
    # times.
    is_test = False
    has_spans = True

    def __init__(self, code: Code) -> None:
        self.code = code
        self._warned: set[NamedWarning] = set()

    @abstractmethod
    def report(self, task: Task, error: BaseException) -> None:
        """Is told of each exception that points to a bug in the application, unlike `Refused` and `Retry`.

        That may happen after the task's answer, and during a garbage collection.
        """

    def report_attempt(self, task: Task, error: BaseException, *, is_mistake: bool) -> None:
        """Is told of each exception that ends an attempt of a background task."""
        if is_mistake or not self.is_test:
            self.report(task, error)

    def warn(self, task: Task, warning: NamedWarning, *, fails_test: bool) -> None:
        """Logs once what may be a mistake or be meant. With `fails_test`, `chatroom test` refuses the application."""
        if warning not in self._warned:
            self._warned.add(warning)
            # Most workers never need this module, and should start quickly.
            import logging

            text = escape(warning.text)
            logging.getLogger("chatroom").warning("warning in %s.%s: %s", task.type, task.handler, text)

    @abstractmethod
    def read(self, task: Task, request: Sequence[str]) -> list[str]:
        """Waits for the answer to a `read`, and returns its code and the fields after that."""

    def access_pattern(self, task: Task, name: str) -> AccessPattern | None:
        """Returns how a task's handler reads a map, if it should read ahead. In a test, no run depends on another."""
        return None

    @abstractmethod
    def emit(self, task: Task, event: str) -> None:
        """Passes on an event of a running background task."""

    def check_serves(self, function: TaskFunction) -> None:
        """Raises `TypeError` unless a background task with the name of this function would run it."""
        served = self.code.tasks.get(function.name)
        if served is None:
            raise TypeError(f"the task {function.name} was defined too late: expected it when the application loads")
        served.check_stands_for(function)
