"""State shared by a running handler's `ctx` and maps: whether effects are allowed, and access to stored data."""

from __future__ import annotations

import threading
from typing import NoReturn

from . import protocol
from .host import Host
from .read_ahead import ReadAhead
from .results import Retry
from .wire import Mismatch

# `threading.RLock` is a function in Python that takes longer than the class.
_RLock = type(threading.RLock())


class Scope:
    """Lasts for one run. It does not refer to the entity's instance, which is inspected when nothing else does."""

    def __init__(self, host: Host, task: protocol.Task, is_query: bool) -> None:
        self.host, self.task, self.is_query = host, task, is_query
        self.keeps_changes = not is_query
        # Whether `check_change` would pass.
        self.may_change = not is_query
        # With this lock, an effect from another thread either precedes the end or raises.
        self.lock = _RLock()
        # Why the run can't commit, even if the handler catches the exception that has told it so.
        self.obstacle: str | None = None
        self._has_ended = False
        self._has_succeeded = False
        # A task may have one open `read`.
        self._reading = threading.Lock()

    def end(self, *, has_succeeded: bool) -> None:
        with self.lock:
            self.may_change = False
            self._has_ended, self._has_succeeded = True, has_succeeded

    def check_change(self, what: str) -> None:
        """Raises unless the run may have effects now."""
        if self._has_ended:
            self._fail_late(what)
        if self.is_query:
            place = f"{self.task.type}.{self.task.handler}"
            raise Mismatch(f"expected a query to have no effect, got {what}", place)

    def read(self, *request: str) -> list[str]:
        """Returns the data for the fields of a `read`."""
        with self._reading:
            if self._has_ended:
                self._fail_late(f"a read of {request[0]}")
            if self.obstacle is None:
                code, *data = self.host.read(self.task, request)
                if code == protocol.OK:
                    return data
                self.obstacle = f"can't read {request[0]}: {': '.join([code, *data])}"
            raise Retry(self.obstacle)

    def read_ahead(self, name: str) -> ReadAhead:
        """Returns what looks up the keys of a map."""
        return ReadAhead(self.read, name, self.host.access_pattern(self.task, name))

    def give_up(self, error: Mismatch) -> NoReturn:
        """Leaves the call to code that can read the stored data."""
        self.obstacle = f"an item is unreadable: {error}"
        self.host.report(self.task, error)
        raise Retry(self.obstacle)

    def _fail_late(self, what: str) -> NoReturn:
        error = RuntimeError(
            f"{self.task.type}({self.task.key!r}): {what} came after its handler had ended, and is lost: "
            "expected the handler to wait for the task or thread that uses its `ctx` or `self`"
        )
        # Nobody may ever look at the exception of a task in the background. After a failure, nothing more is lost.
        if self._has_succeeded:
            self.host.report(self.task, error)
        raise error
