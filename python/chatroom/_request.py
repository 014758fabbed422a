"""A request on a shared connection, and its session."""

from __future__ import annotations

import enum

from ._errors import Error, UncertainError
from ._steps import Driver


class Kind(enum.Enum):
    """How a request is sent."""

    CONNECT = "not at all: its outcome is the server's address"
    READ = "any number of times"
    WRITE = "in a session, or like an unrepeatable one if the server opens none"
    UNREPEATABLE = "once, and alone because it may get no reply"


class Session:
    """The servers remember only the last reply of a session, so it serves one write at a time."""

    def __init__(self, session_id: int) -> None:
        self.id = session_id
        self.number = 0
        self.user: Request | None = None

    def is_idle(self) -> bool:
        return self.user is None or not self.user.is_pending()

    def assign(self, request: Request) -> None:
        # In this order, an interrupt can skip a number but can't give it to two writes.
        self.number += 1
        self.user = request
        request.session = self


class Request:
    """Its caller sets `is_withdrawn`. Only the call that has the turn changes anything else."""

    def __init__(self, kind: Kind, command: bytes, driver: Driver) -> None:
        self.kind, self.command, self.driver = kind, command, driver
        self.session: Session | None = None
        # The connection that owes it a reply or a session.
        self.awaited: object = None
        # How many attempts may have taken effect.
        self.doubts = 0
        self.outcome: bytes | Error | None = None
        self.is_withdrawn = False

    def is_pending(self) -> bool:
        return self.outcome is None and not self.is_withdrawn and not self.driver.has_ended()

    def may_have_effect(self) -> bool:
        return self.doubts > 0 and self.kind is not Kind.READ

    def can_retry(self) -> bool:
        return self.outcome is None and (self.session is not None or not self.may_have_effect())

    def failure(self, error: Error) -> Error:
        """Returns the outcome after an error that says nothing about the other attempts."""
        return UncertainError(str(error)) if self.may_have_effect() else error

    def finish(self, outcome: bytes | Error) -> None:
        self.outcome = outcome
        if self.session is not None and self.session.user is self:
            self.session.user = None
