"""The client's exceptions: one class for each error code of the protocol."""

from __future__ import annotations

import enum
from typing import ClassVar


class Cause(enum.Enum):
    """Tells apart errors that share a code. Its value ends the reason of such an error."""

    # With `full`: one server has refused without consulting the log, so this says nothing about earlier attempts.
    LOW_DISK = " [low-disk]"
    # With `expired`: the request's session is gone, rather than a lease or revision that it names.
    NO_SESSION = " [no-session]"
    # With an entity's `pending`: the call is a query, so its attempt has left nothing behind.
    QUERY_RETRIED = " [query-retried]"


class Error(Exception):
    """A call failed. It had no effect, unless this is an `UncertainError`."""

    code: ClassVar[str]
    _cause: Cause | None = None


class InvalidError(Error):
    """There is no such command or agent, or an argument is wrong."""

    code = "invalid"


class TooLongError(Error):
    """The command is longer than a server accepts."""

    code = "too-long"


class ForbiddenError(Error):
    """A certificate is not accepted, or its role does not allow the request."""

    code = "forbidden"


class FullError(Error):
    """There is no room for what the command would add."""

    code = "full"


class UnavailableError(Error):
    """No server could answer within the timeout."""

    code = "unavailable"


class UncertainError(Error):
    """The call may have taken effect, or may still do so."""

    code = "uncertain"


class RejectedError(Error):
    """The command conflicts with the current state, or an agent answered with an error."""

    code = "rejected"


class ExpiredError(Error):
    """The lease or the revision has expired."""

    code = "expired"


# After these, another attempt may succeed.
TRANSIENT = (UnavailableError, UncertainError)
_BY_CODE = {kind.code: kind for kind in Error.__subclasses__()}
# Servers of 0.1.6 name no causes, so their sentences stand for them. Nothing else in the client reads an error's text.
_SENTENCES_OF_0_1_6 = {
    Cause.QUERY_RETRIED: "the query is retried: ",
    Cause.LOW_DISK: "the servers are low on disk space",
    Cause.NO_SESSION: ": use session to open a new one;",
}


def sentence_with(cause: Cause, reason: str) -> str | None:
    """Returns the sentence of the reason in an error reply, if the error has this cause."""
    if reason.endswith(cause.value):
        return reason.removesuffix(cause.value)
    return reason if _SENTENCES_OF_0_1_6[cause] in reason else None


def parse(text: str) -> Error:
    """Parses what follows `error`. An agent's own reply need not have a code."""
    code, _, reason = text.partition(" ")
    if code not in _BY_CODE:
        return RejectedError(text)
    # With another code, the words of a cause belong to the sentence, which may be a user's.
    cause = {"full": Cause.LOW_DISK, "expired": Cause.NO_SESSION}.get(code)
    sentence = sentence_with(cause, reason) if cause else None
    if sentence is None:
        return _BY_CODE[code](reason)
    error = _BY_CODE[code](sentence)
    error._cause = cause
    return error


def is_low_disk(error: Error) -> bool:
    """Whether a server has refused for lack of disk space, without asking the log. The quota has the same code."""
    return error._cause is Cause.LOW_DISK


def is_session_lost(error: ExpiredError) -> bool:
    """Returns whether the servers no longer have the request's session."""
    return error._cause is Cause.NO_SESSION


def unexpected(reply: bytes | bytearray) -> Error:
    """Returns the error for a reply that the command does not have."""
    begin = bytes(reply[:40])
    return InvalidError(f"unexpected reply {begin!r}: is this the right kind of server?")
