"""Stops handlers from using `sqlite3` connections opened at import, as on servers, whichever thread runs them.

Any later connection may be shared with mocks and invariants, which servers do not have.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable
from typing import Any

from ._services import IS_IN_MOCK, TRAFFIC

# The position of `check_same_thread` among the arguments of `sqlite3.connect`.
_CHECK_SAME_THREAD = 4


class Connections:
    """Stands in for `sqlite3.connect`."""

    def __init__(self) -> None:
        # Whether new connections work on all threads.
        self.are_shared = False

    def install(self) -> None:
        # Python may be built without it.
        with contextlib.suppress(ImportError):
            import sqlite3

            vars(sqlite3)["connect"] = vars(sqlite3.dbapi2)["connect"] = functools.partial(self._open, sqlite3.connect)

    def _open(self, connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> object:
        if len(args) > _CHECK_SAME_THREAD:
            is_bound = args[_CHECK_SAME_THREAD] and not self.are_shared
            args = (*args[:_CHECK_SAME_THREAD], is_bound, *args[_CHECK_SAME_THREAD + 1 :])
        else:
            is_bound = kwargs.get("check_same_thread", True) and not self.are_shared
            kwargs["check_same_thread"] = is_bound
        connection = connect(*args, **kwargs)
        if is_bound:
            # A reference would keep it open.
            connection.set_trace_callback(functools.partial(self._note_statement, id(connection)))
        return connection

    def _note_statement(self, connection: int, _statement: str) -> None:
        # Only a global variable is sure to be the same on another thread: a pool may have a connection for each.
        if self.are_shared and not IS_IN_MOCK.get():
            caller = sys._getframe(1)
            for name in caller.f_code.co_names:
                if id(caller.f_globals.get(name)) == connection:
                    TRAFFIC.attempt.imported_connection = name


CONNECTIONS = Connections()
