"""The client's exceptions: one class for each error code of the protocol."""

from __future__ import annotations

from typing import ClassVar


class Error(Exception):
    """A call failed. It had no effect, unless this is an `UncertainError`."""

    code: ClassVar[str]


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
# How a server of an earlier release, or a group with one, refuses a newer command.
UNSUPPORTED = (InvalidError, RejectedError)
_BY_CODE = {kind.code: kind for kind in Error.__subclasses__()}
# Part of the protocol in every release: with the session's id, it begins the message for a session that is gone.
_NO_SESSION = "no session"


def parse(text: str, *, has_codes: bool) -> Error:
    """Parses what follows `error`. Servers of the first release send no codes, nor do agents."""
    if not has_codes:
        return _translate(text)
    code, _, message = text.partition(" ")
    return _BY_CODE[code](message) if code in _BY_CODE else RejectedError(text)


def is_low_disk(error: Error) -> bool:
    """Whether a server has refused for lack of disk space, without asking the log. The quota has the same code."""
    return isinstance(error, FullError) and "low on disk space" in str(error)


def is_loss_of(session: int, error: ExpiredError) -> bool:
    """Returns whether the servers no longer have this session. A lease expires with the same code."""
    return str(error).startswith(f"{_NO_SESSION} {session}")


def _translate(text: str) -> Error:
    """The one translation of English: finds the code for a message of the first release, whose words are fixed."""
    if text.startswith(_NO_SESSION):
        return ExpiredError(text)
    if text.startswith(("no quorum", "the reply is lost")):
        return UncertainError(text)
    return RejectedError(text)


def unexpected(reply: bytes | bytearray) -> Error:
    """Returns the error for a reply that the command does not have."""
    begin = bytes(reply[:40])
    return InvalidError(f"unexpected reply {begin!r}: is this the right kind of server?")
