"""Prevents user-supplied text in the log from forging a log record or controlling a terminal."""

from __future__ import annotations

import re
from traceback import TracebackException

_UNPRINTABLE = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028\u2029]")
_MARGIN = "  | "


def escape(text: str) -> str:
    """Returns any text as one printable line."""
    return _UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def format_traceback(summary: TracebackException) -> str:
    """Returns the usual traceback, with a margin before each further line of a message or a note."""
    quoted: set[str] = set()
    # Python itself gives the members of a group a margin.
    link: TracebackException | None = summary
    while link is not None:
        quoted.update("".join(link.format_exception_only()).split("\n")[1:])
        link = link.__cause__ or link.__context__
    lines = "".join(summary.format()).split("\n")
    return "\n".join(escape(_MARGIN + line if line and line in quoted else line) for line in lines)
